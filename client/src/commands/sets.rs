//! Set commands.

use super::MemberScanOptions;
use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::List;

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// SADD: returns the number of members added.
    pub async fn sadd(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SADD").arg(key).args(members)).await
    }

    /// SREM: returns the number of members removed.
    pub async fn srem(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SREM").arg(key).args(members)).await
    }

    /// SISMEMBER: returns whether `member` is in the set.
    pub async fn sis_member(
        &self,
        key: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("SISMEMBER").arg(key).arg(member)).await
    }

    /// SMISMEMBER: returns whether each of `members` is in the set.
    pub async fn smis_member(
        &self,
        key: impl AsRef<[u8]>,
        members: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<bool>, Error> {
        self.call::<List<_>>(Cmd::new("SMISMEMBER").arg(key).args(members)).await.map(|list| list.0)
    }

    /// SCARD: returns the number of members.
    pub async fn scard(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("SCARD").arg(key)).await
    }

    /// SMEMBERS: returns all members. Prefer [`Client::sscan`] for a large set.
    pub async fn smembers(&self, key: impl AsRef<[u8]>) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("SMEMBERS").arg(key)).await.map(|list| list.0)
    }

    /// SPOP: removes and returns a random member, or `None` if the key is missing.
    pub async fn spop(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("SPOP").arg(key)).await
    }

    /// SPOP: removes and returns up to `count` random members.
    pub async fn spop_many(
        &self,
        key: impl AsRef<[u8]>,
        count: u64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("SPOP").arg(key).uint(count)).await.map(|list| list.0)
    }

    /// SRANDMEMBER: returns a random member, or `None` if the key is missing.
    pub async fn srand_member(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("SRANDMEMBER").arg(key)).await
    }

    /// SRANDMEMBER: returns up to `count` distinct random members. A negative count allows
    /// duplicates.
    pub async fn srand_members(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("SRANDMEMBER").arg(key).int(count)).await.map(|list| list.0)
    }

    /// SMOVE: moves a member. Returns false if it is not in `from`.
    pub async fn smove(
        &self,
        from: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
        member: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("SMOVE").arg(from).arg(to).arg(member)).await
    }

    /// SINTER: returns the intersection of the sets.
    pub async fn sinter(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("SINTER").args(keys)).await.map(|list| list.0)
    }

    /// SINTERCARD: returns the size of the intersection, up to `limit` (0 for no limit).
    pub async fn sinter_card<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K, IntoIter: ExactSizeIterator>,
        limit: u64,
    ) -> Result<u64, Error> {
        self.count_members("SINTERCARD", keys, limit).await
    }

    /// SUNIONCARD: returns the size of the union, up to `limit` (0 for no limit).
    pub async fn sunion_card<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K, IntoIter: ExactSizeIterator>,
        limit: u64,
    ) -> Result<u64, Error> {
        self.count_members("SUNIONCARD", keys, limit).await
    }

    /// SDIFFCARD: returns the size of the difference, up to `limit` (0 for no limit).
    pub async fn sdiff_card<K: AsRef<[u8]>>(
        &self,
        keys: impl IntoIterator<Item = K, IntoIter: ExactSizeIterator>,
        limit: u64,
    ) -> Result<u64, Error> {
        self.count_members("SDIFFCARD", keys, limit).await
    }

    async fn count_members<K: AsRef<[u8]>>(
        &self,
        name: &str,
        keys: impl IntoIterator<Item = K, IntoIter: ExactSizeIterator>,
        limit: u64,
    ) -> Result<u64, Error> {
        let keys = keys.into_iter();
        let cmd = Cmd::new(name).uint(keys.len() as u64).args(keys);
        self.call(cmd.arg("LIMIT").uint(limit)).await
    }

    /// SINTERSTORE: stores the intersection in `to` and returns its size.
    pub async fn sinter_store(
        &self,
        to: impl AsRef<[u8]>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SINTERSTORE").arg(to).args(keys)).await
    }

    /// SUNION: returns the union of the sets.
    pub async fn sunion(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("SUNION").args(keys)).await.map(|list| list.0)
    }

    /// SUNIONSTORE: stores the union in `to` and returns its size.
    pub async fn sunion_store(
        &self,
        to: impl AsRef<[u8]>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SUNIONSTORE").arg(to).args(keys)).await
    }

    /// SDIFF: returns the members of the first set that are in none of the others.
    pub async fn sdiff(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<Vec<u8>>, Error> {
        self.call::<List<_>>(Cmd::new("SDIFF").args(keys)).await.map(|list| list.0)
    }

    /// SDIFFSTORE: stores the difference in `to` and returns its size.
    pub async fn sdiff_store(
        &self,
        to: impl AsRef<[u8]>,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("SDIFFSTORE").arg(to).args(keys)).await
    }

    /// SSCAN: returns the next cursor and a page of members. Iteration starts and ends with cursor
    /// 0.
    pub async fn sscan(
        &self,
        key: impl AsRef<[u8]>,
        cursor: u64,
        options: MemberScanOptions<'_>,
    ) -> Result<(u64, Vec<Vec<u8>>), Error> {
        let cmd = options.add_to(Cmd::new("SSCAN").arg(key).uint(cursor));
        let (next, List(members)): (Vec<u8>, List<_>) = self.call(cmd).await?;
        Ok((super::cursor(&next)?, members))
    }
}
