//! Why a shard has refused, where the node that asked acts on the reason.
//!
//! Shards answer each other with the replies that clients get, and released builds read these too. So each cause has
//! fixed words in a reply. Only this file knows them: it makes such errors, and tells them apart.

use std::fmt::Display;

use crate::error::{WireError, code_of};

/// A reason that steers a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// An index or an alias has this name.
    NameTaken,
    /// An index is dropped with its keys, and some of these are left.
    KeysLeft,
    /// The description of an artifact was dropped before its key named it.
    ArtifactLost,
    /// There is no index or alias of this name.
    NoIndex,
    /// There is no snapshot of this name.
    NoSnapshot,
    /// A rollback would lose later snapshots.
    LaterSnapshots,
    /// The shard's memory limit has no room. Eviction may make some.
    ShardFull,
    /// Another limit, the pool or the medium has no room.
    NoRoom,
    /// Another shard has the keys.
    Elsewhere,
    /// A script holds the shard.
    Busy,
    /// The same request may succeed soon.
    TryAgain,
    /// The shard can keep no receipt of the command now.
    NoReceipt,
    /// The key holds another type.
    WrongType,
    /// The shard has applied a step of a later cluster operation.
    Superseded,
}

/// The code of each, and the end of its text where others share the code. The first row that fits counts.
const WORDS: [(Cause, &str, &str); 14] = [
    (Cause::NameTaken, "ERR", " already exists"),
    (Cause::KeysLeft, "ERR", ": send the same command again until it answers OK"),
    (Cause::ArtifactLost, "TRYAGAIN", ": seal it again"),
    (Cause::NoIndex, "SEARCH_INDEX_NOT_FOUND", ""),
    (Cause::NoSnapshot, "NOSNAPSHOT", ""),
    (Cause::LaterSnapshots, "LATERSNAPSHOTS", ""),
    (Cause::ShardFull, "OOM", " not allowed when used memory > 'maxmemory'."),
    (Cause::NoRoom, "OOM", ""),
    (Cause::Elsewhere, "ELSEWHERE", ""),
    (Cause::Busy, "BUSY", ""),
    (Cause::TryAgain, "TRYAGAIN", ""),
    (Cause::NoReceipt, "NOONCE", ""),
    (Cause::WrongType, "WRONGTYPE", ""),
    (Cause::Superseded, "SUPERSEDED", ""),
];

impl Cause {
    /// The error of this cause. The message is for people, and may change.
    #[must_use]
    pub fn error(self, message: impl Display) -> WireError {
        let (_, code, end) = WORDS[self as usize];
        WireError::Custom(format!("{code} {message}{end}"))
    }

    /// Whether room is lacking, under whichever limit.
    #[must_use]
    pub fn lacks_room(self) -> bool {
        matches!(self, Cause::ShardFull | Cause::NoRoom)
    }

    /// That of an error's text.
    #[must_use]
    pub fn of(text: &str) -> Option<Cause> {
        let row = WORDS.iter().find(|(_, code, end)| *code == code_of(text) && text.ends_with(end));
        row.map(|(cause, ..)| *cause)
    }

    /// That of an encoded reply.
    #[must_use]
    pub fn of_reply(reply: &[u8]) -> Option<Cause> {
        Cause::of(String::from_utf8_lossy(reply.strip_prefix(b"-")?).trim_end())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_is_known_whatever_its_message_says() {
        for (cause, ..) in WORDS {
            assert_eq!(Cause::of(&cause.error("OOM already exists").text()), Some(cause));
        }
        assert_eq!(Cause::of(&WireError::OutOfMemory.text()), Some(Cause::ShardFull));
        assert_eq!(Cause::of(&WireError::Elsewhere.text()), Some(Cause::Elsewhere));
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
