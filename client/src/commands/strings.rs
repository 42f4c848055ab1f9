//! String commands.

use super::Expiry;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::List;

/// The condition of a SET.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetIf {
    /// Always.
    #[default]
    Always,
    /// Only if the key exists (XX).
    Exists,
    /// Only if the key does not exist (NX).
    Missing,
}

/// How a write affects the TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetTtl {
    /// Remove the TTL.
    #[default]
    Clear,
    /// Keep the existing TTL.
    Keep,
    /// Set an expiry time.
    Set(Expiry),
}

/// Options of SET. The default is unconditional, without a TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetOptions {
    /// The condition under which the value is set.
    pub condition: SetIf,
    /// The effect on the key's TTL.
    pub ttl: SetTtl,
}

impl SetOptions {
    fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = match self.condition {
            SetIf::Always => cmd,
            SetIf::Exists => cmd.arg("XX"),
            SetIf::Missing => cmd.arg("NX"),
        };
        match self.ttl {
            SetTtl::Clear => cmd,
            SetTtl::Keep => cmd.arg("KEEPTTL"),
            SetTtl::Set(expiry) => expiry.add_to(cmd),
        }
    }
}

/// How GETEX changes the TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GetExTtl {
    /// Remove the TTL.
    Persist,
    /// Set an expiry time.
    Set(Expiry),
}

/// A condition on the current value, for compare-and-set or compare-and-delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compare<'a> {
    /// The value equals this one (IFEQ).
    Is(&'a [u8]),
    /// The value differs; for SET the key may also be missing (IFNE).
    IsNot(&'a [u8]),
    /// The value has this digest (IFDEQ); see [`Client::digest`].
    HasDigest(&'a str),
    /// The digest differs; for SET the key may also be missing (IFDNE).
    HasOtherDigest(&'a str),
}

impl Compare<'_> {
    fn add_to(self, cmd: Cmd) -> Cmd {
        match self {
            Self::Is(value) => cmd.arg("IFEQ").arg(value),
            Self::IsNot(value) => cmd.arg("IFNE").arg(value),
            Self::HasDigest(digest) => cmd.arg("IFDEQ").arg(digest),
            Self::HasOtherDigest(digest) => cmd.arg("IFDNE").arg(digest),
        }
    }
}

/// How INCREX changes the TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IncrTtl {
    /// Keep the existing TTL.
    #[default]
    Keep,
    /// Remove the TTL.
    Persist,
    /// Set an expiry time.
    Set(Expiry),
    /// Set an expiry time only if the key has none (ENX).
    SetIfNone(Expiry),
}

/// Options of INCREX. The default has no bounds and keeps the time to live.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct IncrOptions<N> {
    /// Lower bound of the result.
    pub lower: Option<N>,
    /// Upper bound of the result.
    pub upper: Option<N>,
    /// Clamp an out-of-bounds result. Otherwise the increment is skipped.
    pub saturate: bool,
    /// The effect on the key's TTL.
    pub ttl: IncrTtl,
}

impl<N: ToString> IncrOptions<N> {
    fn add_to(self, mut cmd: Cmd) -> Cmd {
        for (word, bound) in [("LBOUND", self.lower), ("UBOUND", self.upper)] {
            if let Some(bound) = bound {
                cmd = cmd.arg(word).arg(bound.to_string());
            }
        }
        let cmd = cmd.flag("SATURATE", self.saturate);
        match self.ttl {
            IncrTtl::Keep => cmd,
            IncrTtl::Persist => cmd.arg("PERSIST"),
            IncrTtl::Set(expiry) => expiry.add_to(cmd),
            IncrTtl::SetIfNone(expiry) => expiry.add_to(cmd).arg("ENX"),
        }
    }
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// GET: returns the value, or `None` if the key is missing.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("GET").arg(key)).await
    }

    /// SET, unconditionally and without a TTL.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.call(Cmd::new("SET").arg(key).arg(value)).await
    }

    /// SET of a `Vec<u8>`, `String` or `Bytes`. A large value is sent without a copy.
    pub async fn set_owned(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<bytes::Bytes>,
    ) -> Result<(), Error> {
        self.call(Cmd::new("SET").arg(key).arg_owned(value)).await
    }

    /// SET with options: returns whether the value was set.
    pub async fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Result<bool, Error> {
        let cmd = options.add_to(Cmd::new("SET").arg(key).arg(value));
        Ok(self.call::<Option<()>>(cmd).await?.is_some())
    }

    /// SET with GET: returns the old value, if any. Does not report whether the condition held.
    pub async fn get_and_set(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Result<Option<Vec<u8>>, Error> {
        self.call(options.add_to(Cmd::new("SET").arg(key).arg(value)).arg("GET")).await
    }

    /// Compare-and-set: returns whether the value was set. Needs Redis 8.4, or Valkey 8.1 for
    /// [`Compare::Is`].
    pub async fn set_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        condition: Compare<'_>,
        ttl: SetTtl,
    ) -> Result<bool, Error> {
        let options = SetOptions { condition: SetIf::Always, ttl };
        let cmd = condition.add_to(Cmd::new("SET").arg(key).arg(value));
        Ok(self.call::<Option<()>>(options.add_to(cmd)).await?.is_some())
    }

    /// DELEX: deletes the key if the condition holds, and returns whether it did. Needs Redis 8.4.
    pub async fn del_if(
        &self,
        key: impl AsRef<[u8]>,
        condition: Compare<'_>,
    ) -> Result<bool, Error> {
        self.call(condition.add_to(Cmd::new("DELEX").arg(key))).await
    }

    /// DELIFEQ: deletes the key if it holds `value`, and returns whether it did. As in Valkey 9.0.
    pub async fn del_if_eq(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("DELIFEQ").arg(key).arg(value)).await
    }

    /// DIGEST: returns the value's hash as 16 hex digits, or `None` if the key is missing. Needs
    /// Redis 8.4.
    pub async fn digest(&self, key: impl AsRef<[u8]>) -> Result<Option<String>, Error> {
        self.call(Cmd::new("DIGEST").arg(key)).await
    }

    /// GETDEL: deletes the key and returns its value.
    pub async fn get_del(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("GETDEL").arg(key)).await
    }

    /// GETEX: returns the value and updates its TTL.
    pub async fn get_ex(
        &self,
        key: impl AsRef<[u8]>,
        ttl: GetExTtl,
    ) -> Result<Option<Vec<u8>>, Error> {
        let cmd = Cmd::new("GETEX").arg(key);
        self.call(match ttl {
            GetExTtl::Persist => cmd.arg("PERSIST"),
            GetExTtl::Set(expiry) => expiry.add_to(cmd),
        })
        .await
    }

    /// MGET: returns each key's value (`None` if missing or not a string).
    pub async fn mget(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        self.call::<List<_>>(Cmd::new("MGET").args(keys)).await.map(|list| list.0)
    }

    /// MSET: sets all keys atomically.
    pub async fn mset<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<(), Error> {
        self.call(with_pairs("MSET", pairs)).await
    }

    /// MSETNX: sets all keys atomically, unless any exists. Returns whether they were set.
    pub async fn mset_nx<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<bool, Error> {
        self.call(with_pairs("MSETNX", pairs)).await
    }

    /// MSETEX: sets all keys atomically with one TTL, if all meet the condition. Returns whether
    /// they were set. Needs Redis 8.4 or Valkey 9.1.
    pub async fn mset_ex<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: impl IntoIterator<Item = (K, V)>,
        options: SetOptions,
    ) -> Result<bool, Error> {
        let pairs: Vec<_> = pairs.into_iter().collect();
        let cmd = Cmd::new("MSETEX").uint(pairs.len() as u64);
        let cmd = pairs.into_iter().fold(cmd, |cmd, (key, value)| cmd.arg(key).arg(value));
        self.call(options.add_to(cmd)).await
    }

    /// APPEND: returns the new length in bytes.
    pub async fn append(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("APPEND").arg(key).arg(value)).await
    }

    /// STRLEN: returns the length in bytes, or 0 if the key is missing.
    pub async fn strlen(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("STRLEN").arg(key)).await
    }

    /// INCR: returns the new value.
    pub async fn incr(&self, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.call(Cmd::new("INCR").arg(key)).await
    }

    /// DECR: returns the new value.
    pub async fn decr(&self, key: impl AsRef<[u8]>) -> Result<i64, Error> {
        self.call(Cmd::new("DECR").arg(key)).await
    }

    /// INCRBY: returns the new value.
    pub async fn incr_by(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.call(Cmd::new("INCRBY").arg(key).int(by)).await
    }

    /// DECRBY: returns the new value.
    pub async fn decr_by(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        self.call(Cmd::new("DECRBY").arg(key).int(by)).await
    }

    /// INCRBYFLOAT: returns the new value. The server computes with more than double precision.
    pub async fn incr_by_float(&self, key: impl AsRef<[u8]>, by: f64) -> Result<f64, Error> {
        self.call(Cmd::new("INCRBYFLOAT").arg(key).arg(by.to_string())).await
    }

    /// INCREX: returns the new value and the applied increment. Needs Redis 8.8.
    pub async fn incr_ex(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        options: IncrOptions<i64>,
    ) -> Result<(i64, i64), Error> {
        self.call(options.add_to(Cmd::new("INCREX").arg(key).arg("BYINT").int(by))).await
    }

    /// INCREX with BYFLOAT: like [`Client::incr_ex`], for floating-point numbers.
    pub async fn incr_ex_by_float(
        &self,
        key: impl AsRef<[u8]>,
        by: f64,
        options: IncrOptions<f64>,
    ) -> Result<(f64, f64), Error> {
        let cmd = Cmd::new("INCREX").arg(key).arg("BYFLOAT").arg(by.to_string());
        self.call(options.add_to(cmd)).await
    }

    /// SETRANGE: overwrites at `offset`, zero-padding if needed. Returns the new length.
    pub async fn set_range(
        &self,
        key: impl AsRef<[u8]>,
        offset: u64,
        value: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SETRANGE").arg(key).uint(offset).arg(value)).await
    }

    /// GETRANGE: returns the bytes from `start` to `end` inclusive. Negative offsets count from the
    /// end.
    pub async fn get_range(
        &self,
        key: impl AsRef<[u8]>,
        start: i64,
        end: i64,
    ) -> Result<Vec<u8>, Error> {
        self.call(Cmd::new("GETRANGE").arg(key).int(start).int(end)).await
    }

    /// LCS: returns the longest common subsequence of two values.
    pub async fn lcs(&self, a: impl AsRef<[u8]>, b: impl AsRef<[u8]>) -> Result<Vec<u8>, Error> {
        self.call(Cmd::new("LCS").arg(a).arg(b)).await
    }

    /// LCS with LEN: returns the length of the longest common subsequence.
    pub async fn lcs_len(&self, a: impl AsRef<[u8]>, b: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("LCS").arg(a).arg(b).arg("LEN")).await
    }
}

fn with_pairs<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    name: &str,
    pairs: impl IntoIterator<Item = (K, V)>,
) -> Cmd {
    pairs.into_iter().fold(Cmd::new(name), |cmd, (key, value)| cmd.arg(key).arg(value))
}
