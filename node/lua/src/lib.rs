//! Links Lua 5.1.5, by Lua.org and PUC-Rio (see `NOTICE`), for mlua. A dependent needs `use cairn_lua as _;`.
//!
//! `build.rs` takes the sources from the crate `lua-src` and applies four changes:
//!
//! - `hash.h`. Lua interns all strings, and its hash reads at most 32 bytes of each. Strings that differ only in other
//!   bytes collide, so creating them takes quadratic time. This hash reads every byte. The count hook is also due after
//!   each very large string.
//! - `count_token.h`. Some sources take quadratic time to compile, such as a long chain of `or`. The compiler calls the
//!   count hook, which may abort it.
//! - `compare.h`. Strings are compared by `memcmp`. Lua calls `strcoll` for each zero byte, which takes milliseconds.
//! - `parse_integer.h`. Short integers are parsed without `strtod`, which `tonumber` calls twice for each.
#![forbid(unsafe_code)]
