//! Lua: the environment of EVAL and FCALL, as Redis 7.2 has it.
//!
//! A [`Machine`] is one Lua state. It computes, and asks a [`Host`] for all else: to execute a
//! command, to say whether the script may go on, to log. It knows neither the data nor the log, and
//! nothing here has to come out alike on two nodes.
//!
//! What a script can do to the machine is bounded: its memory by the limit it was made with, its time
//! by the host, whom every loop asks, its depth by Lua and by the libraries. A script leaves nothing
//! behind but its seed and the settings of `cjson`, and these only for scripts of the same user.

mod bits;
mod context;
mod host;
mod json;
mod library;
mod machine;
mod msgpack;
mod native;
mod number;
mod packing;
mod pattern;
mod random;
mod redis;
mod reply;
mod sandbox;
mod shebang;
mod strings;
#[cfg(test)]
mod tests;
mod thrown;

// Links the Lua that mlua calls.
use cairn_lua as _;
use cairn_protocol::resp::{Argv, Proto};

pub use machine::Machine;
pub use redis::REDIS_VERSION;
pub use shebang::Flags;

/// The stack that a thread needs to run scripts up to their nesting limits. Unoptimized frames are far larger.
pub const STACK_BYTES: usize = if cfg!(unoptimized) { 32 << 20 } else { 2 << 20 };

/// What a script may do beside computing.
pub trait Host {
    /// Executes a command as `redis.call` does, and appends its reply to `out`, encoded in `proto`;
    /// an error too, as `-ERR ...`. `argv` has at least one argument, and any bytes in each.
    fn call(&mut self, argv: Argv<'_>, proto: Proto, out: &mut Vec<u8>);

    /// Asked every few thousand instructions, and as often by whatever else takes long.
    ///
    /// # Errors
    /// The text of an error that ends the script, code first (`ERR Script killed by user with SCRIPT
    /// KILL...`). Nothing in the script can catch it.
    fn check(&mut self) -> Result<(), String>;

    /// Takes what `redis.log` says, at one of its levels: 0 debug, 1 verbose, 2 notice, 3 warning.
    fn log(&mut self, level: i64, text: &[u8]);

    /// Whether the user may execute a command (`redis.acl_check_cmd`); `None` when there is no such.
    fn permits(&mut self, argv: Argv<'_>) -> Option<bool>;
}

/// The SHA1 of a script in lower-case hexadecimal, by which EVALSHA names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Sha([u8; 40]);

impl Sha {
    /// That of `body`.
    #[must_use]
    pub fn of(body: &[u8]) -> Sha {
        let digest = ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, body);
        let mut text = [0; 40];
        for (pair, byte) in text.chunks_exact_mut(2).zip(digest.as_ref()) {
            pair[0] = b"0123456789abcdef"[usize::from(byte >> 4)];
            pair[1] = b"0123456789abcdef"[usize::from(byte & 15)];
        }
        Sha(text)
    }

    /// What a client names, in either case; `None` unless it has 40 characters.
    #[must_use]
    pub fn named(text: &[u8]) -> Option<Sha> {
        Some(Sha(<[u8; 40]>::try_from(text).ok()?.map(|b| b.to_ascii_lowercase())))
    }

    /// Its 40 characters.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8; 40] {
        &self.0
    }
}

/// A script with its name. Machines keep what they compiled by the name alone.
#[derive(Clone, Copy, Debug)]
pub struct Script<'a> {
    /// [`Sha::of`] the body.
    pub sha: Sha,
    /// The source, with its first line `#!lua ...` if it has one.
    pub body: &'a [u8],
}

impl<'a> Script<'a> {
    /// The script whose source is `body`.
    #[must_use]
    pub fn new(body: &'a [u8]) -> Script<'a> {
        Script { sha: Sha::of(body), body }
    }

    /// What its first line says of it. Nothing is compiled.
    ///
    /// # Errors
    /// The text of the reply when the line is wrong, code first.
    pub fn flags(&self) -> Result<Flags, String> {
        shebang::of_script(self.body).map(|(flags, _)| flags)
    }
}

/// Whether the first line of a script says that it does not write.
#[must_use]
pub fn says_no_writes(body: &[u8]) -> bool {
    shebang::of_script(body).is_ok_and(|(flags, _)| flags.no_writes)
}

/// A library of functions, as FUNCTION LOAD finds it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Library {
    /// From its first line, `#!lua name=...`.
    pub name: String,
    /// What it registered, by name.
    pub functions: Vec<Function>,
}

/// A function of a [`Library`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Function {
    /// Letters, digits and underscores.
    pub name: String,
    /// What it was registered with.
    pub description: Option<Vec<u8>>,
    /// What it was registered with.
    pub flags: Flags,
}

impl Function {
    /// About the bytes that it takes.
    pub(crate) fn heap_bytes(&self) -> usize {
        size_of::<Function>() + self.name.len() + self.description.as_ref().map_or(0, Vec::len)
    }
}
