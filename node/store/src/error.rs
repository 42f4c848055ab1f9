//! Store errors. Their messages give the location and the remedy.

use std::fmt;
use std::path::PathBuf;

/// An error from a pool operation.
#[derive(Debug)]
#[non_exhaustive]
pub enum StoreError {
    /// The pool has no free block left within its limit.
    Full,
    /// A key, or a value, is longer than the format can hold.
    TooLong {
        /// The item that is too long.
        what: &'static str,
        /// Its length, in bytes.
        len_bytes: u64,
        /// The maximum length, in bytes.
        max_bytes: u64,
    },
    /// Stored data is corrupt.
    Corrupt(Corrupt),
    /// The pool was written by a newer build.
    Newer {
        /// The pool file.
        path: PathBuf,
        /// The format version found, or the unknown feature bits.
        found: String,
        /// The version or features that this build supports.
        known: String,
    },
    /// A system call failed.
    Io {
        /// The operation and its file.
        doing: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// An earlier sync failed. The durable state is unknown, so no more writes are accepted.
    Stopped(String),
    /// Code operating on the pool panicked with this message.
    Panicked(String),
    /// The writer aborted a speculative execution, with this reply for the client.
    Refused(String),
    /// A [probe](crate::persist::Mem::probe) has reached a block that is not in memory.
    NotResident,
}

/// Location and description of corruption.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Corrupt {
    /// The corrupt item and its defect.
    pub what: String,
    /// Byte offset in the pool file.
    pub offset: u64,
    /// The pool file, if known.
    pub path: Option<PathBuf>,
}

impl StoreError {
    /// Corruption at `offset`.
    #[cold]
    #[inline(never)]
    pub fn corrupt(what: impl Into<String>, offset: u64) -> StoreError {
        StoreError::Corrupt(Corrupt { what: what.into(), offset, path: None })
    }

    /// Creates an error for a failed system call.
    #[cold]
    #[inline(never)]
    pub fn io(operation: impl Into<String>, source: std::io::Error) -> StoreError {
        StoreError::Io { doing: operation.into(), source }
    }

    /// Whether the storage is out of space, which may be temporary.
    pub fn is_out_of_space(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if is_out_of_space(source))
    }
}

/// Whether the error means out of space: a full disk, a quota, `ulimit -f`, or a cgroup's memory
/// limit on tmpfs.
pub(crate) fn is_out_of_space(error: &std::io::Error) -> bool {
    use std::io::ErrorKind::{FileTooLarge, OutOfMemory, QuotaExceeded, StorageFull};
    matches!(error.kind(), StorageFull | QuotaExceeded | FileTooLarge | OutOfMemory)
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::Full => f.write_str("the pool is full: delete keys or raise --memory"),
            StoreError::TooLong { what, len_bytes, max_bytes } => {
                write!(f, "{what} of {len_bytes} bytes is longer than the {max_bytes} allowed")
            }
            StoreError::Corrupt(Corrupt { what, offset, path }) => {
                write!(f, "{what} at byte {offset}")?;
                if let Some(path) = path {
                    write!(f, " of {}", path.display())?;
                }
                f.write_str(
                    ": run `cairn check --deep`, then restore the pool from a backup or a peer",
                )
            }
            StoreError::Newer { path, found, known } => write!(
                f,
                "{}: {found}, this build reads {known}: start a newer cairn",
                path.display()
            ),
            StoreError::Io { doing: operation, source } => write!(f, "{operation}: {source}"),
            StoreError::Refused(reply) => f.write_str(reply),
            StoreError::NotResident => f.write_str("the data has yet to be read from the disk"),
            StoreError::Panicked(message) => write!(f, "it panicked, which is a bug ({message})"),
            StoreError::Stopped(why) => {
                write!(f, "the pool stopped after a failed sync ({why}): restart the node")
            }
        }
    }
}

impl std::error::Error for StoreError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            StoreError::Io { source, .. } => Some(source),
            _ => None,
        }
    }
}

/// The result of a store operation.
pub type Result<T> = std::result::Result<T, StoreError>;
