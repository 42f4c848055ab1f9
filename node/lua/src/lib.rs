//! The Lua environment of EVAL and FCALL, compatible with Redis 7.2.
//!
//! A [`LuaVm`] is one Lua state. It relies on a [`Host`] to execute commands, to decide whether a
//! script may continue, and to log. It knows neither the data nor the log, and need not be
//! deterministic across nodes.
//!
//! A script's resources are bounded: memory by the interpreter's limit, time by the host, which
//! every loop polls, and recursion depth by Lua and the libraries. Only the random seed and the
//! `cjson` settings outlive a script, and only for the same user.
//!
//! Its tests need commands to call, so they are the engine's `script_tests`.
#![deny(unsafe_code)]

mod bits;
mod context;
mod errors;
mod host;
mod interpreter;
mod json;
mod msgpack;
mod native;
mod number;
mod pattern;
mod random;
mod redis;
mod register_function;
mod reply;
mod sandbox;
mod shebang;
mod stack_arguments;
mod strings;
mod struct_library;

use cairn_protocol::resp::{Argv, Proto};

pub use interpreter::LuaVm;
pub use redis::REDIS_VERSION;
pub use shebang::Flags;

/// The stack that a thread needs to run scripts up to their nesting limits. Unoptimized frames are far larger.
pub const STACK_BYTES: usize = if cfg!(unoptimized) { 32 << 20 } else { 2 << 20 };

/// A script's interface to the server.
pub trait Host {
    /// Executes a command for `redis.call` and appends its reply to `out`, encoded in `proto`.
    /// Errors are appended too, as `-ERR ...`. `argv` is never empty, and may contain arbitrary
    /// bytes.
    fn call(&mut self, argv: Argv<'_>, proto: Proto, out: &mut Vec<u8>);

    /// Polled every few thousand instructions, and equally often by slow library functions.
    ///
    /// # Errors
    /// An error that aborts the script, starting with its code (`ERR Script killed by user with
    /// SCRIPT KILL...`). The script cannot catch it.
    fn check(&mut self) -> Result<(), String>;

    /// Logs a `redis.log` message. Levels: 0 debug, 1 verbose, 2 notice, 3 warning.
    fn log(&mut self, level: i64, text: &[u8]);

    /// Returns whether the user may execute a command (`redis.acl_check_cmd`), or `None` if it is
    /// unknown.
    fn permits(&mut self, argv: Argv<'_>) -> Option<bool>;
}

/// A script's SHA1 in lowercase hex, as used by EVALSHA.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sha([u8; 40]);

impl Sha {
    /// Hashes `body`.
    #[must_use]
    pub fn of(body: &[u8]) -> Sha {
        let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, body);
        let mut text = [0; 40];
        for (pair, byte) in text.as_chunks_mut::<2>().0.iter_mut().zip(digest.as_ref()) {
            pair[0] = b"0123456789abcdef"[usize::from(byte >> 4)];
            pair[1] = b"0123456789abcdef"[usize::from(byte & 15)];
        }
        Sha(text)
    }

    /// Parses a digest, ignoring case. Returns `None` unless it has 40 characters.
    #[must_use]
    pub fn parse(text: &[u8]) -> Option<Sha> {
        Some(Sha(<[u8; 40]>::try_from(text).ok()?.map(|b| b.to_ascii_lowercase())))
    }

    /// Returns the 40 hex digits.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 40] {
        &self.0
    }
}

/// A script and its digest. Interpreters cache compiled scripts by digest alone.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// The hash of `body`, from [`Sha::of`].
    pub sha: Sha,
    /// The source code, including any `#!lua ...` line.
    pub body: &'a [u8],
}

impl<'a> Script<'a> {
    /// Creates a script from its source code.
    #[must_use]
    pub fn new(body: &'a [u8]) -> Script<'a> {
        Script { sha: Sha::of(body), body }
    }

    /// Parses the flags in the shebang line, without compiling the script.
    ///
    /// # Errors
    /// The error reply, starting with its code, if the line is invalid.
    pub fn flags(&self) -> Result<Flags, String> {
        shebang::parse_script(self.body).map(|(flags, _)| flags)
    }
}

/// Returns whether a script's shebang has the `no-writes` flag.
#[must_use]
pub fn declares_no_writes(body: &[u8]) -> bool {
    shebang::parse_script(body).is_ok_and(|(flags, _)| flags.no_writes)
}

/// A function library loaded by FUNCTION LOAD.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// The name from the `#!lua name=...` line.
    pub name: String,
    /// The registered functions, sorted by name.
    pub functions: Vec<Function>,
}

/// A function of a [`Library`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// The function's name, which consists of letters, digits and underscores.
    pub name: String,
    /// The description given at registration.
    pub description: Option<Vec<u8>>,
    /// The flags given at registration.
    pub flags: Flags,
}

impl Function {
    /// Returns the approximate memory use.
    pub fn heap_bytes(&self) -> usize {
        size_of::<Function>() + self.name.len() + self.description.as_ref().map_or(0, Vec::len)
    }
}
