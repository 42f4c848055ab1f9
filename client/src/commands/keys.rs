//! Commands on keys of any type and on databases.

use std::time::Duration;

use super::{Expiry, MemberScanOptions, millis};
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::List;

/// A key's time to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ttl {
    /// There is no such key.
    Missing,
    /// The key does not expire.
    Unlimited,
    /// The remaining time.
    Left(Duration),
}

/// The condition under which EXPIRE changes the TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExpireIf {
    /// Always.
    #[default]
    Always,
    /// Only if the key has no TTL (NX).
    Unlimited,
    /// Only if the key has a TTL (XX).
    Limited,
    /// Only if the new TTL is longer (GT).
    Longer,
    /// Only if the new TTL is shorter (LT).
    Shorter,
}

impl ExpireIf {
    pub(super) fn add_to(self, cmd: Cmd) -> Cmd {
        match self {
            Self::Always => cmd,
            Self::Unlimited => cmd.arg("NX"),
            Self::Limited => cmd.arg("XX"),
            Self::Longer => cmd.arg("GT"),
            Self::Shorter => cmd.arg("LT"),
        }
    }
}

/// Options of SCAN.
#[derive(Clone, Copy, Debug, Default)]
pub struct ScanOptions<'a> {
    /// Only keys that match this pattern.
    pub pattern: Option<&'a [u8]>,
    /// Approximate number of keys to examine per call; 0 uses the server's default.
    pub count: u64,
    /// Only keys that hold this type.
    pub key_type: Option<&'a str>,
}

/// # Errors
/// All methods: see [`Error`].
impl Client {
    /// DEL: returns the number of keys deleted.
    pub async fn del(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("DEL").args(keys)).await
    }

    /// UNLINK: like DEL, but frees the memory asynchronously.
    pub async fn unlink(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("UNLINK").args(keys)).await
    }

    /// CAIRN.DELPREFIX: deletes the keys that start with `prefix`, and returns their number.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("CAIRN.DELPREFIX").arg(prefix)).await
    }

    /// EXISTS: returns how many of the keys exist, counting duplicates.
    pub async fn exists(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("EXISTS").args(keys)).await
    }

    /// TOUCH: updates the keys' last access time and returns how many exist.
    pub async fn touch(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("TOUCH").args(keys)).await
    }

    /// TYPE: returns the type name, such as `string` or `list`, or `none` if the key is missing.
    pub async fn key_type(&self, key: impl AsRef<[u8]>) -> Result<String, Error> {
        self.call(Cmd::new("TYPE").arg(key)).await
    }

    /// PTTL: returns the key's TTL, with millisecond precision.
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<Ttl, Error> {
        Ok(match self.call::<i64>(Cmd::new("PTTL").arg(key)).await? {
            ..=-2 => Ttl::Missing,
            -1 => Ttl::Unlimited,
            left => Ttl::Left(Duration::from_millis(left as u64)),
        })
    }

    /// PEXPIRETIME: returns the expiry time in ms since the Unix epoch, or `None` if the key is
    /// missing or has no TTL.
    pub async fn expire_time_ms(&self, key: impl AsRef<[u8]>) -> Result<Option<u64>, Error> {
        let at: i64 = self.call(Cmd::new("PEXPIRETIME").arg(key)).await?;
        Ok(u64::try_from(at).ok())
    }

    /// PEXPIRE and PEXPIREAT: returns whether the TTL was changed.
    pub async fn expire(
        &self,
        key: impl AsRef<[u8]>,
        expiry: Expiry,
        condition: ExpireIf,
    ) -> Result<bool, Error> {
        let cmd = match expiry {
            Expiry::In(time) => Cmd::new("PEXPIRE").arg(key).uint(millis(time)),
            Expiry::AtMs(at) => Cmd::new("PEXPIREAT").arg(key).uint(at),
        };
        self.call(condition.add_to(cmd)).await
    }

    /// PERSIST: returns whether a TTL was removed.
    pub async fn persist(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.call(Cmd::new("PERSIST").arg(key)).await
    }

    /// RENAME: renames `from`, overwriting `to`. Fails if `from` is missing.
    pub async fn rename(&self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(Cmd::new("RENAME").arg(from).arg(to)).await
    }

    /// RENAMENX: renames the key unless `to` exists. Returns whether it was renamed.
    pub async fn rename_nx(
        &self,
        from: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("RENAMENX").arg(from).arg(to)).await
    }

    /// COPY: copies a key, optionally to another database, and returns whether it was copied. An
    /// existing `to` is overwritten only with `replace`.
    pub async fn copy(
        &self,
        from: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
        database: Option<u16>,
        replace: bool,
    ) -> Result<bool, Error> {
        let mut cmd = Cmd::new("COPY").arg(from).arg(to);
        if let Some(database) = database {
            cmd = cmd.arg("DB").uint(database.into());
        }
        self.call(cmd.flag("REPLACE", replace)).await
    }

    /// MOVE: moves the key unless it exists in `database`. Returns whether it was moved.
    pub async fn move_key(&self, key: impl AsRef<[u8]>, database: u16) -> Result<bool, Error> {
        self.call(Cmd::new("MOVE").arg(key).uint(database.into())).await
    }

    /// KEYS: returns all keys that match a pattern. Prefer [`Client::scan`] for a large database.
    pub async fn keys(&self, pattern: impl AsRef<[u8]>) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("KEYS").arg(pattern)).await.map(|list| list.0)
    }

    /// SCAN: returns the next cursor and a page of keys. Iteration starts and ends with cursor 0. A
    /// key that exists throughout is returned at least once.
    pub async fn scan(
        &self,
        cursor: u64,
        options: ScanOptions<'_>,
    ) -> Result<(u64, Vec<Vec<u8>>), Error> {
        let members = MemberScanOptions { pattern: options.pattern, count: options.count };
        let mut cmd = members.add_to(Cmd::new("SCAN").uint(cursor));
        if let Some(key_type) = options.key_type {
            cmd = cmd.arg("TYPE").arg(key_type);
        }
        let (next, List(keys)): (Vec<u8>, List<Vec<u8>>) = self.call(cmd).await?;
        Ok((super::cursor(&next)?, keys))
    }

    /// CLUSTERSCAN: returns the next cursor and a page of the cluster's keys. The request is routed
    /// by its cursor. Iteration starts and ends with cursor `0`.
    pub async fn cluster_scan(
        &self,
        cursor: &str,
        options: ScanOptions<'_>,
    ) -> Result<(String, Vec<Vec<u8>>), Error> {
        let members = MemberScanOptions { pattern: options.pattern, count: options.count };
        let mut cmd = members.add_to(Cmd::new("CLUSTERSCAN").arg(cursor));
        if let Some(key_type) = options.key_type {
            cmd = cmd.arg("TYPE").arg(key_type);
        }
        let (next, List(keys)): (String, List<Vec<u8>>) = self.call(cmd).await?;
        Ok((next, keys))
    }

    /// DUMP: returns the value in Redis's serialisation format, or `None` if the key is missing.
    pub async fn dump(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("DUMP").arg(key)).await
    }

    /// RESTORE: creates the key from a DUMP payload. Without `replace`, an existing key is an
    /// error.
    pub async fn restore(
        &self,
        key: impl AsRef<[u8]>,
        payload: impl AsRef<[u8]>,
        expiry: Option<Expiry>,
        replace: bool,
    ) -> Result<(), Error> {
        let (time, is_absolute) = match expiry {
            None => (0, false),
            // 0 would mean no expiry.
            Some(Expiry::In(time)) => (millis(time).max(1), false),
            Some(Expiry::AtMs(at)) => (at.max(1), true),
        };
        let cmd = Cmd::new("RESTORE").arg(key).uint(time).arg(payload);
        self.call(cmd.flag("REPLACE", replace).flag("ABSTTL", is_absolute)).await
    }

    /// MIGRATE: moves keys to a database of another server; `timeout` applies to each exchange with
    /// it. Without `replace`, a key that exists there is an error. Returns whether any of the keys
    /// existed here.
    pub async fn migrate(
        &self,
        (host, port): (&str, u16),
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        db: u16,
        timeout: Duration,
        replace: bool,
    ) -> Result<bool, Error> {
        let cmd = Cmd::new("MIGRATE").arg(host).uint(port.into()).arg("").uint(db.into());
        let cmd = cmd.uint(millis(timeout).max(1)).flag("REPLACE", replace).arg("KEYS").args(keys);
        let moved: String = self.call(cmd).await?;
        Ok(moved != "NOKEY")
    }

    /// RANDOMKEY: returns a random key, or `None` if the database is empty.
    pub async fn random_key(&self) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("RANDOMKEY")).await
    }

    /// DBSIZE: returns the number of keys.
    pub async fn db_size(&self) -> Result<u64, Error> {
        self.call(Cmd::new("DBSIZE")).await
    }

    /// FLUSHDB: deletes all keys of the database.
    pub async fn flush_db(&self) -> Result<(), Error> {
        self.call(Cmd::new("FLUSHDB")).await
    }

    /// FLUSHALL: deletes all keys of all databases.
    pub async fn flush_all(&self) -> Result<(), Error> {
        self.call(Cmd::new("FLUSHALL")).await
    }

    /// SWAPDB: exchanges two databases.
    pub async fn swap_db(&self, a: u16, b: u16) -> Result<(), Error> {
        self.call(Cmd::new("SWAPDB").uint(a.into()).uint(b.into())).await
    }

    /// OBJECT ENCODING: returns the value's encoding, or `None` if the key is missing.
    pub async fn object_encoding(&self, key: impl AsRef<[u8]>) -> Result<Option<String>, Error> {
        self.call(Cmd::new("OBJECT ENCODING").arg(key)).await
    }

    /// OBJECT IDLETIME: returns the time since the key was last accessed, in whole seconds.
    pub async fn object_idle_time(&self, key: impl AsRef<[u8]>) -> Result<Option<Duration>, Error> {
        let seconds: Option<u64> = self.call(Cmd::new("OBJECT IDLETIME").arg(key)).await?;
        Ok(seconds.map(Duration::from_secs))
    }

    /// OBJECT FREQ: returns the logarithmic access counter. Needs an LFU eviction policy.
    pub async fn object_freq(&self, key: impl AsRef<[u8]>) -> Result<Option<u64>, Error> {
        self.call(Cmd::new("OBJECT FREQ").arg(key)).await
    }

    /// MEMORY USAGE: returns the key's approximate size in bytes, or `None` if it is missing.
    pub async fn memory_usage(&self, key: impl AsRef<[u8]>) -> Result<Option<u64>, Error> {
        self.call(Cmd::new("MEMORY USAGE").arg(key)).await
    }
}
