//! Lua 5.1.5 by Lua.org, PUC-Rio (see `LICENSE`), and the calls by which mlua's build script compiles it.
//!
//! The sources are those of the crate `lua-src` 551.1.1. Three files differ:
//!
//! - `lstring.c`. Lua keeps each string once, in one table, and its hash reads at most 32 bytes of a string. So strings
//!   that differ only in other bytes all collide, and making them takes quadratic time. Here the hash reads every byte.
//!   The count hook is also due after each very long string.
//! - `llex.c`. Some sources take quadratic time to compile, such as a long chain of `or`. Here the compiler calls the
//!   count hook, which may end it.
//! - `lvm.c`. Strings are compared by `memcmp`. Lua calls `strcoll` for each zero byte, which takes milliseconds.

use std::path::Path;
use std::{env, fs};

/// The only version that is here.
pub struct Lua51;

/// A compilation that has not begun.
#[derive(Default)]
pub struct Build(cc::Build);

/// The compiled library.
pub struct Artifacts {
    directory: String,
}

impl Build {
    /// Target and optimisation come from Cargo's environment.
    pub fn new() -> Build {
        Build::default()
    }

    /// Compiles Lua into the output directory of the build script.
    pub fn build(mut self, _: Lua51) -> Artifacts {
        let sources = Path::new(env!("CARGO_MANIFEST_DIR")).join("lua-5.1.5");
        println!("cargo:rerun-if-changed={}", sources.display());
        let entries = fs::read_dir(&sources).expect("the directory of Lua's sources");
        let mut files: Vec<_> = entries.map(|entry| entry.expect("a source file").path()).collect();
        files.retain(|file| file.extension().is_some_and(|extension| extension == "c"));
        // The same order gives the same binary on every machine.
        files.sort();
        self.0.files(files).define("LUA_USE_LINUX", None).flag_if_supported("-fno-common");
        self.0.warnings(false).cargo_metadata(false).compile("lua5.1");
        Artifacts { directory: env::var("OUT_DIR").expect("Cargo names an output directory") }
    }
}

impl Artifacts {
    /// Tells Cargo to link the library.
    pub fn print_cargo_metadata(&self) {
        println!("cargo:rustc-link-search=native={}", self.directory);
        println!("cargo:rustc-link-lib=static=lua5.1");
    }
}
