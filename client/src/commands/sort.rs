//! SORT and SORT_RO.

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::reply::List;

/// Options of SORT. The default sorts all elements numerically, in ascending order.
#[derive(Clone, Copy, Debug, Default)]
pub struct SortOptions<'a> {
    /// Sort by the values of external keys (BY); `*` in the pattern is replaced by the element.
    pub by: Option<&'a [u8]>,
    /// Offset and maximum count (LIMIT).
    pub limit: Option<(u64, u64)>,
    /// Return the values of external keys (GET) instead of the elements; `#` is the element itself.
    pub get: &'a [&'a [u8]],
    /// Sort in descending order (DESC).
    pub descending: bool,
    /// Sort lexicographically instead of numerically (ALPHA).
    pub alphabetic: bool,
}

impl SortOptions<'_> {
    fn add_to(self, mut cmd: Cmd) -> Cmd {
        if let Some(by) = self.by {
            cmd = cmd.arg("BY").arg(by);
        }
        if let Some((offset, count)) = self.limit {
            cmd = cmd.arg("LIMIT").uint(offset).uint(count);
        }
        for pattern in self.get {
            cmd = cmd.arg("GET").arg(pattern);
        }
        cmd.flag("DESC", self.descending).flag("ALPHA", self.alphabetic)
    }
}

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if the key is not a list, set or sorted set.
impl Client {
    /// SORT_RO: returns the sorted elements of a list, set or sorted set. A GET pattern that finds
    /// nothing yields `None`.
    pub async fn sort(
        &self,
        key: impl AsRef<[u8]>,
        options: SortOptions<'_>,
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let cmd = options.add_to(Cmd::new("SORT_RO").arg(key));
        self.call::<List<_>>(cmd).await.map(|list| list.0)
    }

    /// SORT with STORE: stores the result of [`Client::sort`] as the list `to` and returns its
    /// length.
    pub async fn sort_store(
        &self,
        key: impl AsRef<[u8]>,
        to: impl AsRef<[u8]>,
        options: SortOptions<'_>,
    ) -> Result<u64, Error> {
        self.call(options.add_to(Cmd::new("SORT").arg(key)).arg("STORE").arg(to)).await
    }
}
