//! Hash field expiration. Needs Redis 7.4, or 8.0 for the commands that also read or set values.

use std::time::Duration;

use super::keys::{ExpireIf, Ttl};
use super::strings::{GetExTtl, SetTtl};
use super::{Expiry, millis};
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::List;

/// The result of setting a field's expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldExpiry {
    /// There is no such field.
    Missing,
    /// The condition did not hold.
    Unchanged,
    /// The expiry time was set.
    Set,
    /// The time had passed already, and the field was deleted.
    Deleted,
}

/// The condition of an HSETEX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SetFieldsIf {
    /// Always.
    #[default]
    Always,
    /// Only if all the fields exist (FXX).
    AllExist,
    /// Only if none of the fields exist (FNX).
    NoneExists,
    /// Only if the hash exists (XX), as in Valkey.
    KeyExists,
    /// Only if the hash does not exist (NX), as in Valkey.
    KeyMissing,
}

/// Appends `FIELDS`, the field count and the fields.
fn add_fields(cmd: Cmd, fields: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Cmd {
    let fields: Vec<_> = fields.into_iter().collect();
    cmd.arg("FIELDS").uint(fields.len() as u64).args(fields)
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if the key holds another type. An empty
/// field list is an error.
impl Client {
    /// HPEXPIRE and HPEXPIREAT: returns the result for each field.
    pub async fn hexpire(
        &self,
        key: impl AsRef<[u8]>,
        expiry: Expiry,
        condition: ExpireIf,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<FieldExpiry>, Error> {
        let cmd = match expiry {
            Expiry::In(time) => Cmd::new("HPEXPIRE").arg(key).uint(millis(time)),
            Expiry::AtMs(at) => Cmd::new("HPEXPIREAT").arg(key).uint(at),
        };
        let cmd = add_fields(condition.add_to(cmd), fields);
        let List(codes) = self.call::<List<i64>>(cmd).await?;
        let became = |code| match code {
            ..=-1 => FieldExpiry::Missing,
            0 => FieldExpiry::Unchanged,
            1 => FieldExpiry::Set,
            _ => FieldExpiry::Deleted,
        };
        Ok(codes.into_iter().map(became).collect())
    }

    /// HPTTL: returns each field's TTL, with millisecond precision.
    pub async fn httl(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Ttl>, Error> {
        let cmd = add_fields(Cmd::new("HPTTL").arg(key), fields);
        let List(codes) = self.call::<List<i64>>(cmd).await?;
        let left = |code| match code {
            ..=-2 => Ttl::Missing,
            -1 => Ttl::Unlimited,
            left => Ttl::Left(Duration::from_millis(left as u64)),
        };
        Ok(codes.into_iter().map(left).collect())
    }

    /// HPEXPIRETIME: returns each field's expiry time in ms since the Unix epoch, or `None` if the
    /// field is missing or has no TTL.
    pub async fn hexpire_time_ms(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<u64>>, Error> {
        let cmd = add_fields(Cmd::new("HPEXPIRETIME").arg(key), fields);
        let List(codes) = self.call::<List<i64>>(cmd).await?;
        Ok(codes.into_iter().map(|at| u64::try_from(at).ok()).collect())
    }

    /// HPERSIST: returns whether each field's TTL was removed.
    pub async fn hpersist(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<bool>, Error> {
        let cmd = add_fields(Cmd::new("HPERSIST").arg(key), fields);
        let List(codes) = self.call::<List<i64>>(cmd).await?;
        Ok(codes.into_iter().map(|code| code == 1).collect())
    }

    /// HGETEX: returns each field's value (`None` if missing), and sets or removes its TTL.
    pub async fn hget_ex(
        &self,
        key: impl AsRef<[u8]>,
        ttl: GetExTtl,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let cmd = Cmd::new("HGETEX").arg(key);
        let cmd = match ttl {
            GetExTtl::Persist => cmd.arg("PERSIST"),
            GetExTtl::Set(expiry) => expiry.add_to(cmd),
        };
        self.call::<List<_>>(add_fields(cmd, fields)).await.map(|list| list.0)
    }

    /// HSETEX: sets the fields atomically and returns whether they were set.
    pub async fn hset_ex<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        condition: SetFieldsIf,
        ttl: SetTtl,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<bool, Error> {
        let cmd = Cmd::new("HSETEX").arg(key);
        let cmd = match condition {
            SetFieldsIf::Always => cmd,
            SetFieldsIf::AllExist => cmd.arg("FXX"),
            SetFieldsIf::NoneExists => cmd.arg("FNX"),
            SetFieldsIf::KeyExists => cmd.arg("XX"),
            SetFieldsIf::KeyMissing => cmd.arg("NX"),
        };
        let cmd = match ttl {
            SetTtl::Clear => cmd,
            SetTtl::Keep => cmd.arg("KEEPTTL"),
            SetTtl::Set(expiry) => expiry.add_to(cmd),
        };
        let fields: Vec<_> = fields.into_iter().collect();
        let cmd = cmd.arg("FIELDS").uint(fields.len() as u64);
        self.call(fields.into_iter().fold(cmd, |cmd, (field, value)| cmd.arg(field).arg(value)))
            .await
    }

    /// HGETDEL: deletes the fields and returns their values (`None` if missing).
    pub async fn hget_del(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let cmd = add_fields(Cmd::new("HGETDEL").arg(key), fields);
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }
}
