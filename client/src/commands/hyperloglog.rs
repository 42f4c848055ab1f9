//! HyperLogLog commands: cardinality estimates in 12 KiB, with an error of about 1%.

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;

/// # Errors
/// All methods: see [`Error`]. The code is `WRONGTYPE` if a key holds another type.
impl Client {
    /// PFADD: returns whether the estimated cardinality may have changed.
    pub async fn pf_add(
        &self,
        key: impl AsRef<[u8]>,
        elements: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<bool, Error> {
        self.call(Cmd::new("PFADD").arg(key).args(elements)).await
    }

    /// PFCOUNT: returns the estimated cardinality of the union of the keys.
    pub async fn pf_count(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<u64, Error> {
        self.call(Cmd::new("PFCOUNT").args(keys)).await
    }

    /// PFMERGE: merges `sources` into `destination`.
    pub async fn pf_merge(
        &self,
        destination: impl AsRef<[u8]>,
        sources: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<(), Error> {
        self.call(Cmd::new("PFMERGE").arg(destination).args(sources)).await
    }
}
