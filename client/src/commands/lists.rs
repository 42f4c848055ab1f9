//! List commands.

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::List;

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The head.
    Left,
    /// The tail.
    Right,
}

impl End {
    pub(super) fn word(self) -> &'static str {
        match self {
            End::Left => "LEFT",
            End::Right => "RIGHT",
        }
    }
}

/// Options of LMOVEM and BLMOVEM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MoveOptions {
    /// Maximum number of elements to move.
    pub count: u64,
    /// Move nothing unless the list has at least `count` elements (EXACTLY).
    pub exactly: bool,
    /// Preserve the elements' order (BULK). Otherwise they are pushed in pop order (OBO).
    pub keep_order: bool,
}

impl MoveOptions {
    pub(super) fn add_to(self, cmd: Cmd) -> Cmd {
        let cmd = cmd.arg(if self.exactly { "EXACTLY" } else { "COUNT" }).uint(self.count);
        cmd.arg(if self.keep_order { "BULK" } else { "OBO" })
    }
}

/// Where LINSERT puts an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// Before the pivot.
    Before,
    /// After the pivot.
    After,
}

/// Options of LPOS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PositionOptions {
    /// The first match to return (RANK): 2 is the second, and -1 is the last, searching backwards.
    /// 0 omits the option.
    pub rank: i64,
    /// Maximum number of elements to examine (MAXLEN); 0 for all.
    pub look_at: u64,
}

impl PositionOptions {
    fn add_to(self, mut cmd: Cmd) -> Cmd {
        if self.rank != 0 {
            cmd = cmd.arg("RANK").int(self.rank);
        }
        if self.look_at > 0 {
            cmd = cmd.arg("MAXLEN").uint(self.look_at);
        }
        cmd
    }
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// LPUSH: prepends the elements one by one and returns the new length.
    pub async fn lpush(
        &self,
        key: impl AsRef<[u8]>,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("LPUSH").arg(key).args(elements)).await
    }

    /// RPUSH: appends the elements and returns the new length.
    pub async fn rpush(
        &self,
        key: impl AsRef<[u8]>,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("RPUSH").arg(key).args(elements)).await
    }

    /// LPUSHX: like [`Client::lpush`], but does nothing and returns 0 if the list is missing.
    pub async fn lpush_x(
        &self,
        key: impl AsRef<[u8]>,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("LPUSHX").arg(key).args(elements)).await
    }

    /// RPUSHX: like [`Client::rpush`], but does nothing and returns 0 if the list is missing.
    pub async fn rpush_x(
        &self,
        key: impl AsRef<[u8]>,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("RPUSHX").arg(key).args(elements)).await
    }

    /// LPOP: pops the first element. Returns `None` if the list is missing.
    pub async fn lpop(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("LPOP").arg(key)).await
    }

    /// LPOP: pops up to `count` elements from the head.
    pub async fn lpop_many(
        &self,
        key: impl AsRef<[u8]>,
        count: u64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let popped: Option<List<_>> = self.call(Cmd::new("LPOP").arg(key).uint(count)).await?;
        Ok(popped.map(|list| list.0).unwrap_or_default())
    }

    /// RPOP: pops the last element. Returns `None` if the list is missing.
    pub async fn rpop(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("RPOP").arg(key)).await
    }

    /// RPOP: pops up to `count` elements from the tail, last first.
    pub async fn rpop_many(
        &self,
        key: impl AsRef<[u8]>,
        count: u64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let popped: Option<List<_>> = self.call(Cmd::new("RPOP").arg(key).uint(count)).await?;
        Ok(popped.map(|list| list.0).unwrap_or_default())
    }

    /// LMPOP: pops up to `count` elements from the first non-empty list. Returns the key and the
    /// elements.
    pub async fn lmpop(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        end: End,
        count: u64,
    ) -> Result<Option<(Vec<u8>, Vec<Vec<u8>>)>, Error> {
        let keys: Vec<_> = keys.into_iter().collect();
        let cmd = Cmd::new("LMPOP").uint(keys.len() as u64).args(keys).arg(end.word());
        let popped: Option<(Vec<u8>, List<_>)> = self.call(cmd.arg("COUNT").uint(count)).await?;
        Ok(popped.map(|(key, elements)| (key, elements.0)))
    }

    /// LLEN: returns the number of elements.
    pub async fn llen(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        self.call(Cmd::new("LLEN").arg(key)).await
    }

    /// LINDEX: returns the element at `index`. A negative index counts from the end.
    pub async fn lindex(
        &self,
        key: impl AsRef<[u8]>,
        index: i64,
    ) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("LINDEX").arg(key).int(index)).await
    }

    /// LSET: replaces the element at an index. Fails if the index is out of range.
    pub async fn lset(
        &self,
        key: impl AsRef<[u8]>,
        index: i64,
        element: impl AsRef<[u8]>,
    ) -> Result<(), Error> {
        self.call(Cmd::new("LSET").arg(key).int(index).arg(element)).await
    }

    /// LRANGE: returns the elements from `start` to `stop` inclusive. Negative indices count from
    /// the end.
    pub async fn lrange(
        &self,
        key: impl AsRef<[u8]>,
        start: i64,
        stop: i64,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let cmd = Cmd::new("LRANGE").arg(key).int(start).int(stop);
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// LTRIM: keeps the elements from `start` to `stop` and removes the others.
    pub async fn ltrim(&self, key: impl AsRef<[u8]>, start: i64, stop: i64) -> Result<(), Error> {
        self.call(Cmd::new("LTRIM").arg(key).int(start).int(stop)).await
    }

    /// LINSERT: inserts an element next to the first occurrence of `pivot`. Returns the new length,
    /// or `None` if the list or the pivot is missing.
    pub async fn linsert(
        &self,
        key: impl AsRef<[u8]>,
        place: Place,
        pivot: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
    ) -> Result<Option<u64>, Error> {
        let place = match place {
            Place::Before => "BEFORE",
            Place::After => "AFTER",
        };
        let cmd = Cmd::new("LINSERT").arg(key).arg(place).arg(pivot).arg(element);
        let len: i64 = self.call(cmd).await?;
        Ok(u64::try_from(len).ok().filter(|&len| len > 0))
    }

    /// LREM: removes the first `count` occurrences of `element` (from the tail if negative, all if
    /// 0). Returns the number removed.
    pub async fn lrem(
        &self,
        key: impl AsRef<[u8]>,
        count: i64,
        element: impl AsRef<[u8]>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("LREM").arg(key).int(count).arg(element)).await
    }

    /// LPOS: returns the index of a matching element.
    pub async fn lpos(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
        options: PositionOptions,
    ) -> Result<Option<u64>, Error> {
        self.call(options.add_to(Cmd::new("LPOS").arg(key).arg(element))).await
    }

    /// LPOS: returns the indices of up to `count` matches, or of all if it is 0.
    pub async fn lpos_many(
        &self,
        key: impl AsRef<[u8]>,
        element: impl AsRef<[u8]>,
        count: u64,
        options: PositionOptions,
    ) -> Result<Vec<u64>, Error> {
        let cmd = Cmd::new("LPOS").arg(key).arg(element).arg("COUNT").uint(count);
        self.call::<List<_>>(options.add_to(cmd)).await.map(|list| list.0)
    }

    /// LMOVE: moves an element from `source` to `destination`, which may be the same list. Returns
    /// `None` if `source` is missing.
    pub async fn lmove(
        &self,
        source: impl AsRef<[u8]>,
        destination: impl AsRef<[u8]>,
        from: End,
        to: End,
    ) -> Result<Option<Vec<u8>>, Error> {
        let cmd = Cmd::new("LMOVE").arg(source).arg(destination);
        self.call(cmd.arg(from.word()).arg(to.word())).await
    }

    /// LMOVEM: moves several elements at once, and returns them in the order that they have in `destination`.
    pub async fn lmove_many(
        &self,
        source: impl AsRef<[u8]>,
        destination: impl AsRef<[u8]>,
        from: End,
        to: End,
        how: MoveOptions,
    ) -> Result<Vec<Vec<u8>>, Error> {
        let cmd = Cmd::new("LMOVEM").arg(source).arg(destination).arg(from.word()).arg(to.word());
        let moved: Option<List<_>> = self.call(how.add_to(cmd)).await?;
        Ok(moved.map(|list| list.0).unwrap_or_default())
    }
}
