//! Lua scripting: EVAL and its variants for client-supplied scripts, FCALL for stored functions.
//!
//! ```no_run
//! # async fn example(client: cairn_client::Client) -> Result<(), cairn_client::Error> {
//! use std::sync::LazyLock;
//!
//! use cairn_client::Script;
//!
//! /// Deletes a lock if it is still ours.
//! static RELEASE: LazyLock<Script> = LazyLock::new(|| {
//!     Script::new("return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0")
//! });
//!
//! let released: bool = client.eval_script(&RELEASE, ["lock"], ["my token"]).await?;
//! # Ok(())
//! # }
//! ```
//!
//! A script's result is converted like any reply: a Lua number is truncated to an `i64`, `nil` and
//! `false` are `None`, and a table is a [`List`](crate::List).

use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::zsets::with_keys;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{FromValue, List};

/// A script that is called by its SHA-1. The source is sent only if the server has not cached it.
/// Create it once and reuse it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Script {
    source: String,
    hash: String,
    read_only: bool,
}

impl Script {
    /// Creates a script from Lua source.
    #[must_use]
    pub fn new(source: impl Into<String>) -> Self {
        let source = source.into();
        let hash = hex::encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, source.as_bytes()));
        Self { source, hash, read_only: false }
    }

    /// Makes the server reject the script's writes (`EVAL_RO`).
    #[must_use]
    pub fn read_only(mut self) -> Self {
        self.read_only = true;
        self
    }

    /// Returns the script's SHA-1 digest in hex.
    #[must_use]
    pub fn hash(&self) -> &str {
        &self.hash
    }

    /// Returns a command that carries the full source, for use in a [`Pipeline`](crate::Pipeline).
    /// Calling by hash is unsafe there, because later commands would run before the client saw a
    /// NOSCRIPT error.
    #[must_use]
    pub fn to_cmd(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Cmd {
        let name = if self.read_only { "EVAL_RO" } else { "EVAL" };
        with_keys(Cmd::new(name).arg(&self.source), keys).args(args)
    }

    fn to_cmd_by_hash(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Cmd {
        let name = if self.read_only { "EVALSHA_RO" } else { "EVALSHA" };
        with_keys(Cmd::new(name).arg(&self.hash), keys).args(args)
    }
}

/// `keys` is the script's `KEYS` (all keys that it accesses), and `args` its `ARGV`. Pass `[""; 0]`
/// for none.
///
/// # Errors
/// All methods: see [`Error`]; an error that the script raises or returns is a server error.
impl Client {
    /// EVALSHA, falling back to EVAL if the script is not cached, as on first use or after a
    /// restart or failover.
    pub async fn eval_script<T: FromValue>(
        &self,
        script: &Script,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<T, Error> {
        let keys: Vec<_> = keys.into_iter().collect();
        let args: Vec<_> = args.into_iter().collect();
        match self.call(script.to_cmd_by_hash(&keys, &args)).await {
            // The script did not run, so it is safe to resend.
            Err(error) if error.code() == Some("NOSCRIPT") => {
                self.call(script.to_cmd(&keys, &args)).await
            }
            outcome => outcome,
        }
    }

    /// EVAL: runs a one-off script. For repeated use, see [`Client::eval_script`].
    pub async fn eval<T: FromValue>(
        &self,
        source: &str,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<T, Error> {
        self.call(with_keys(Cmd::new("EVAL").arg(source), keys).args(args)).await
    }

    /// FCALL: calls a function of a loaded library.
    pub async fn fcall<T: FromValue>(
        &self,
        function: &str,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<T, Error> {
        self.call(with_keys(Cmd::new("FCALL").arg(function), keys).args(args)).await
    }

    /// FCALL_RO: calls a function that is flagged `no-writes`.
    pub async fn fcall_ro<T: FromValue>(
        &self,
        function: &str,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        args: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<T, Error> {
        self.call(with_keys(Cmd::new("FCALL_RO").arg(function), keys).args(args)).await
    }

    /// SCRIPT LOAD: preloads a script into the server's script cache.
    pub async fn script_load(&self, script: &Script) -> Result<(), Error> {
        self.call::<String>(Cmd::new("SCRIPT LOAD").arg(&script.source)).await.map(drop)
    }

    /// SCRIPT EXISTS: returns whether each script is cached on the server.
    pub async fn script_exists(
        &self,
        scripts: impl IntoIterator<Item = &Script>,
    ) -> Result<Vec<bool>, Error> {
        let hashes = scripts.into_iter().map(Script::hash);
        self.call::<List<_>>(Cmd::new("SCRIPT EXISTS").args(hashes)).await.map(|list| list.0)
    }

    /// SCRIPT FLUSH: clears the server's script cache.
    pub async fn script_flush(&self) -> Result<(), Error> {
        self.call(Cmd::new("SCRIPT FLUSH")).await
    }

    /// SCRIPT KILL: stops the running script, unless it has already written.
    pub async fn script_kill(&self) -> Result<(), Error> {
        self.call(Cmd::new("SCRIPT KILL")).await
    }

    /// FUNCTION LOAD: loads a library and returns its name. With `replace`, overwrites a library of
    /// the same name.
    pub async fn function_load(&self, library: &str, replace: bool) -> Result<String, Error> {
        self.call(Cmd::new("FUNCTION LOAD").flag("REPLACE", replace).arg(library)).await
    }

    /// FUNCTION DELETE: removes a library and its functions.
    pub async fn function_delete(&self, name: &str) -> Result<(), Error> {
        self.call(Cmd::new("FUNCTION DELETE").arg(name)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_hash_matches_script_load() {
        // The digest that SCRIPT LOAD returns.
        assert_eq!(Script::new("return 1").hash(), "e0e1f9fabfc9d4800c877a703b823ac0578ff8db");
    }
}
