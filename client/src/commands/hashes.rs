//! Hash commands.

use super::MemberScanOptions;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::{List, Pairs};

/// A field and its value.
pub type Field = (Vec<u8>, Vec<u8>);

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// HSET: returns the number of fields added.
    pub async fn hset<F: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = (F, V)>,
    ) -> Result<u64, Error> {
        let cmd = Cmd::new("HSET").arg(key);
        self.call(fields.into_iter().fold(cmd, |cmd, (field, value)| cmd.arg(field).arg(value)))
            .await
    }

    /// HSETNX: sets the field unless it exists. Returns whether it was set.
    pub async fn hset_nx(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("HSETNX").arg(key).arg(field).arg(value)).await
    }

    /// HGET: returns the field's value, or `None` if the field is missing.
    pub async fn hget(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
    ) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("HGET").arg(key).arg(field)).await
    }

    /// HMGET: returns each field's value, or `None` for a missing field.
    pub async fn hmget(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        self.call::<List<_>>(Cmd::new("HMGET").arg(key).args(fields)).await.map(|list| list.0)
    }

    /// HGETALL: returns all fields and values. Prefer [`Client::hscan`] for a large hash.
    pub async fn hget_all(&self, key: impl AsRef<[u8]>) -> Result<Vec<Field>, Error> {
        self.call::<Pairs<_, _>>(Cmd::new("HGETALL").arg(key)).await.map(|pairs| pairs.0)
    }

    /// HKEYS: returns all field names.
    pub async fn hkeys(&self, key: impl AsRef<[u8]>) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("HKEYS").arg(key)).await.map(|list| list.0)
    }

    /// HVALS: returns all field values.
    pub async fn hvals(&self, key: impl AsRef<[u8]>) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("HVALS").arg(key)).await.map(|list| list.0)
    }

    /// HDEL: returns the number of fields deleted.
    pub async fn hdel(
        &self,
        key: impl AsRef<[u8]>,
        fields: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("HDEL").arg(key).args(fields)).await
    }

    /// HLEN: returns the number of fields.
    pub async fn hlen(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("HLEN").arg(key)).await
    }

    /// HEXISTS: whether the field exists.
    pub async fn hexists(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("HEXISTS").arg(key).arg(field)).await
    }

    /// HSTRLEN: returns the length of the field's value in bytes, or 0 if the field is missing.
    pub async fn hstrlen(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("HSTRLEN").arg(key).arg(field)).await
    }

    /// HINCRBY: increments the field and returns its new value. A missing field counts as 0.
    pub async fn hincr_by(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        increment: i64,
    ) -> Result<i64, Error> {
        self.call(Cmd::new("HINCRBY").arg(key).arg(field).int(increment)).await
    }

    /// HINCRBYFLOAT: increments the field and returns its new value. A missing field counts as 0.
    pub async fn hincr_by_float(
        &self,
        key: impl AsRef<[u8]>,
        field: impl AsRef<[u8]>,
        increment: f64,
    ) -> Result<f64, Error> {
        self.call(Cmd::new("HINCRBYFLOAT").arg(key).arg(field).arg(increment.to_string())).await
    }

    /// HSCAN: returns the next cursor and a page of fields and values. Iteration starts and ends
    /// with cursor 0.
    pub async fn hscan(
        &self,
        key: impl AsRef<[u8]>,
        cursor: u64,
        options: MemberScanOptions<'_>,
    ) -> Result<(u64, Vec<Field>), Error> {
        let cmd = options.add_to(Cmd::new("HSCAN").arg(key).uint(cursor));
        let (next, Pairs(fields)): (Vec<u8>, Pairs<_, _>) = self.call(cmd).await?;
        Ok((super::cursor(&next)?, fields))
    }

    /// HSCAN with NOVALUES: like [`Client::hscan`], but returns only names. Needs Redis 7.4.
    pub async fn hscan_names(
        &self,
        key: impl AsRef<[u8]>,
        cursor: u64,
        options: MemberScanOptions<'_>,
    ) -> Result<(u64, Vec<Vec<u8>>), Error> {
        let cmd = options.add_to(Cmd::new("HSCAN").arg(key).uint(cursor)).arg("NOVALUES");
        let (next, List(names)): (Vec<u8>, List<_>) = self.call(cmd).await?;
        Ok((super::cursor(&next)?, names))
    }

    /// HRANDFIELD: returns a random field name, or `None` if the key is missing.
    pub async fn hrand_field(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("HRANDFIELD").arg(key)).await
    }

    /// HRANDFIELD: returns up to `count` distinct random fields. A negative count allows
    /// duplicates.
    pub async fn hrand_fields(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let cmd = Cmd::new("HRANDFIELD").arg(key).int(count);
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// HRANDFIELD with WITHVALUES: like [`Client::hrand_fields`], but also returns the values.
    pub async fn hrand_fields_with_values(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
    ) -> Result<Vec<Field>, Error> {
        let cmd = Cmd::new("HRANDFIELD").arg(key).int(count).arg("WITHVALUES");
        self.call::<Pairs<_, _>>(cmd).await.map(|pairs| pairs.0)
    }
}
