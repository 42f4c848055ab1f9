//! Log errors. Their messages give the location and the remedy.

use cairn_protocol::ids::{LogIndex, ShardId};
use std::fmt;
use std::io;

/// A log error.
///
/// Cloneable, because one failed write is reported to all its waiters.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogError {
    /// A system call failed. The first write error poisons the log: the durable state is unknown,
    /// so every later call returns it.
    Io {
        /// The failed operation.
        doing: &'static str,
        /// The file's path.
        file: String,
        /// Byte offset in the file.
        offset: u64,
        /// The I/O error kind.
        kind: io::ErrorKind,
        /// The OS error message.
        message: String,
    },
    /// Stored data is corrupt.
    Corrupt {
        /// The file's path.
        file: String,
        /// Byte offset in the file.
        offset: u64,
        /// Description of the corruption.
        what: String,
    },
    /// The log was written by a newer build.
    Newer {
        /// The file's path.
        file: String,
        /// The format found: a version, or feature bits.
        found: String,
        /// The format that this build supports.
        known: String,
    },
    /// The log belongs to another node.
    Foreign {
        /// The file's path.
        file: String,
    },
    /// An entry does not follow the last one of its shard.
    OutOfOrder {
        /// The shard.
        shard: ShardId,
        /// The rejected index.
        index: LogIndex,
        /// Why it was rejected.
        expected: String,
    },
    /// A payload, a vote or the set of shards is too large for a segment.
    TooLarge {
        /// The item that is too large.
        what: &'static str,
        /// The actual size.
        len_bytes: u64,
        /// The maximum size.
        max_bytes: u64,
    },
    /// Requested entries were purged or never existed.
    NotHeld {
        /// The shard.
        shard: ShardId,
        /// The first missing entry.
        index: LogIndex,
    },
    /// [`append_now`](super::Log::append_now) was called on a log that is not immediate.
    NotImmediate,
    /// The log was closed.
    Closed,
    /// The options are invalid.
    Options(String),
    /// The replay callback aborted the replay.
    Stopped(String),
}

impl LogError {
    /// Creates an error for a failed system call.
    pub(crate) fn io(
        operation: &'static str,
        file: impl Into<String>,
        at: u64,
        e: &io::Error,
    ) -> Self {
        let message = e.to_string();
        Self::Io { doing: operation, file: file.into(), offset: at, kind: e.kind(), message }
    }

    /// Corruption at `offset` of `file`.
    pub(crate) fn corrupt(file: impl Into<String>, offset: u64, what: impl Into<String>) -> Self {
        Self::Corrupt { file: file.into(), offset, what: what.into() }
    }
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io { doing: operation, file, offset, kind, message } => {
                write!(f, "log: {operation} {file} at offset {offset}: {message}; ")?;
                f.write_str(match kind {
                    io::ErrorKind::StorageFull => {
                        "free space there, and restart the node if it has exited"
                    }
                    io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                        "make the directory writable for the node and restart it"
                    }
                    _ => "check the disk, then restart the node",
                })
            }
            Self::Corrupt { file, offset, what } => write!(
                f,
                "log: {file} is damaged at offset {offset}: {what}; nothing was changed. Rejoin a \
                 cluster member with an empty --dir to resync it from its peers. For a standalone \
                 node, restore the whole --dir from a backup, or run `cairn repair` to see what \
                 can be salvaged"
            ),
            Self::Newer { file, found, known } => {
                write!(f, "log: {file} has {found}, this build reads {known}: start a newer node")
            }
            Self::Foreign { file } => {
                write!(
                    f,
                    "log: {file} belongs to another node: point --dir at this node's directory"
                )
            }
            Self::OutOfOrder { shard, index, expected } => {
                write!(f, "log: entry {index} of shard {shard} is out of order: {expected}")
            }
            Self::TooLarge { what, len_bytes, max_bytes } => write!(
                f,
                "log: {what} of {len_bytes} bytes is over the limit of {max_bytes}: split it"
            ),
            Self::NotHeld { shard, index } => {
                write!(f, "log: entry {index} of shard {shard} is not in the log")
            }
            Self::NotImmediate => f.write_str("log: this storage is durable only after a sync"),
            Self::Closed => f.write_str("log: closed"),
            Self::Options(what) => write!(f, "log: {what}"),
            Self::Stopped(why) => write!(f, "log: replay stopped: {why}"),
        }
    }
}

impl std::error::Error for LogError {}

/// The result of a log operation.
pub type Result<T> = std::result::Result<T, LogError>;
