//! Classifies the shard errors that the requesting node or client library acts on.
//!
//! Shards send each other the same replies that clients get, and the previous release parses them too, so
//! each cause has fixed text in its reply. Only this module knows that text: it builds and
//! recognises these errors.

use std::fmt::Display;

use crate::error::{WireError, code_of};

/// An error cause that affects the requester's control flow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An index or alias with this name already exists.
    NameTaken,
    /// An index is being dropped with its keys, and some keys remain.
    KeysLeft,
    /// An artifact's staged descriptor was dropped before a key referenced it.
    ArtifactLost,
    /// A key is locked by a transaction whose deciding shard is unavailable.
    BlockedLock,
    /// There is no index or alias of this name.
    NoIndex,
    /// There is no snapshot of this name.
    NoSnapshot,
    /// A rollback would lose later snapshots.
    LaterSnapshots,
    /// The shard is at its memory limit. Eviction may free space.
    ShardFull,
    /// Another quota, the pool or the storage device is full.
    NoSpace,
    /// Another shard owns the keys.
    WrongShard,
    /// A script is blocking the shard.
    Busy,
    /// A transient failure: a retry may succeed.
    TryAgain,
    /// The shard cannot currently store a dedup record for the command.
    DedupUnavailable,
    /// The key holds another type.
    WrongType,
    /// The shard has applied a step of a later cluster operation.
    Superseded,
    /// The request's dedup id is too old, so this attempt was not executed. A subcode distinguishes
    /// this error from a `TOOLATE` that a script returns after it has written data.
    StaleStamp,
}

/// Each cause's error code, and a suffix if the code is shared. The first matching row wins.
const ERROR_PATTERNS: [(Cause, &str, &str); 16] = [
    (Cause::NameTaken, "ERR", " already exists"),
    (Cause::KeysLeft, "ERR", ": send the same command again until it answers OK"),
    (Cause::ArtifactLost, "TRYAGAIN", ": seal it again"),
    (Cause::BlockedLock, "TRYAGAIN", ": see `cairn cluster status`"),
    (Cause::NoIndex, "SEARCH_INDEX_NOT_FOUND", ""),
    (Cause::NoSnapshot, "NOSNAPSHOT", ""),
    (Cause::LaterSnapshots, "LATERSNAPSHOTS", ""),
    (Cause::ShardFull, "OOM", " not allowed when used memory > 'maxmemory'."),
    (Cause::NoSpace, "OOM", ""),
    (Cause::WrongShard, "ELSEWHERE", ""),
    (Cause::Busy, "BUSY", ""),
    (Cause::TryAgain, "TRYAGAIN", ""),
    (Cause::DedupUnavailable, "NOONCE", ""),
    (Cause::WrongType, "WRONGTYPE", ""),
    (Cause::Superseded, "SUPERSEDED", ""),
    (Cause::StaleStamp, "TOOLATE", " [STALESTAMP]"),
];

impl Cause {
    /// Builds an error with this cause. `message` is for humans and may change.
    #[must_use]
    pub fn error(self, message: impl Display) -> WireError {
        let (_, code, end) = ERROR_PATTERNS[self as usize];
        WireError::Custom(format!("{code} {message}{end}"))
    }

    /// Whether the cause is a lack of space, under any limit.
    #[must_use]
    pub fn is_out_of_space(self) -> bool {
        matches!(self, Cause::ShardFull | Cause::NoSpace)
    }

    /// Returns the cause of an error text.
    #[must_use]
    pub fn of(text: &str) -> Option<Cause> {
        let row = ERROR_PATTERNS
            .iter()
            .find(|(_, code, end)| *code == code_of(text) && text.ends_with(end));
        row.map(|(cause, ..)| *cause)
    }

    /// Returns the cause of a RESP-encoded reply.
    #[must_use]
    pub fn of_reply(reply: &[u8]) -> Option<Cause> {
        Cause::of(String::from_utf8_lossy(reply.strip_prefix(b"-")?).trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classification_ignores_the_message() {
        for (cause, ..) in ERROR_PATTERNS {
            assert_eq!(Cause::of(&cause.error("OOM already exists").text()), Some(cause));
        }
        assert_eq!(Cause::of(&WireError::OutOfMemory.text()), Some(Cause::ShardFull));
        assert_eq!(Cause::of(&WireError::WrongShard.text()), Some(Cause::WrongShard));
    }

    #[test]
    fn the_replies_of_released_builds_are_understood() {
        let left = "-ERR 5 keys of the index are deleted, and 1 are left: send the same command again until it answers OK";
        for (reply, cause) in [
            ("-ERR Alias already exists", Some(Cause::NameTaken)),
            (left, Some(Cause::KeysLeft)),
            ("-SEARCH_INDEX_NOT_FOUND Unknown index name", Some(Cause::NoIndex)),
            ("-NOSNAPSHOT there is no snapshot 'a'", Some(Cause::NoSnapshot)),
            ("-BUSYGROUP Consumer Group name already exists", None),
            ("+OOM x", None),
        ] {
            assert_eq!(Cause::of_reply(format!("{reply}\r\n").as_bytes()), cause, "{reply}");
        }
    }
}
