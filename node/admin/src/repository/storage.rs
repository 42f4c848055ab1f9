//! The operations that a repository needs from a bucket or a directory.

/// The largest object that is read, before and after decompression.
pub(super) const OBJECT_BYTES_MAX: usize = 64 << 20;

/// An entry of a listing.
pub(super) struct Listed {
    pub name: String,
    pub modified_ms: u64,
}

/// Names are relative to the repository. A `dir` is empty or ends in a slash.
pub(super) trait Storage: Send + Sync {
    /// Stores an object atomically and durably.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String>;
    /// Returns an object, or `None` if it does not exist.
    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, String>;
    /// Returns the objects below `dir` whose names sort after `after`, in order.
    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, String>;
    /// Returns the names of the folders directly in `dir`, in order.
    fn folders(&self, dir: &str) -> Result<Vec<String>, String>;
    /// Deletes those of the objects that exist.
    fn delete(&self, names: &[String]) -> Result<(), String>;
}
