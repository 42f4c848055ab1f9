//! Cluster-wide operations, as the [shard map](crate::slot_map::ShardMap) records them while they
//! are in progress.

use std::fmt::Write;

/// An action that all shards perform atomically.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Take the snapshot of this name.
    Create(Vec<u8>),
    /// Drop the snapshot of this name.
    Drop(Vec<u8>),
    /// Roll back to a snapshot.
    Rollback {
        /// The snapshot's name.
        name: Vec<u8>,
        /// Whether newer snapshots may be dropped.
        drops_later: bool,
    },
    /// Flush a sharded database.
    FlushDb(u8),
    /// Flush all databases.
    FlushAll,
    /// Divide one of the databases 0 to 15 by slot.
    ShardDatabase(u8),
    /// Make one of them whole, once its keys are on one shard.
    UnshardDatabase(u8),
    /// Apply this encoded operation, which changes the functions, the defaults of named databases, or
    /// a sharded database's indexes or settings.
    Write(Vec<u8>),
}

impl Action {
    /// Encodes the action as one alphanumeric word. The snapshot encodings must match those of
    /// the previous release.
    #[must_use]
    pub fn encode(&self) -> String {
        let (kind, name): (_, &[u8]) = match self {
            Action::Create(name) => ("ck", name),
            Action::Drop(name) => ("dk", name),
            Action::Rollback { name, drops_later: false } => ("rk", name),
            Action::Rollback { name, drops_later: true } => ("rd", name),
            Action::FlushDb(0) => ("fd", &[]),
            Action::FlushDb(db) => ("fn", &[*db]),
            Action::ShardDatabase(db) => ("sd", &[*db]),
            Action::UnshardDatabase(db) => ("ud", &[*db]),
            Action::FlushAll => ("fa", &[]),
            Action::Write(op) => ("op", op),
        };
        name.iter().fold(kind.to_owned(), |mut text, byte| {
            // Writing to a string does not fail.
            let _ = write!(text, "{byte:02x}");
            text
        })
    }

    /// Parses an encoded action.
    #[must_use]
    pub fn decode(text: &str) -> Option<Action> {
        let (kind, name) = text.split_at_checked(2)?;
        let byte = |pair: &[u8]| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok();
        let name = name.as_bytes().chunks(2).map(byte).collect::<Option<Vec<u8>>>()?;
        let db = name.first().copied().filter(|db| u64::from(*db) < crate::database::CLASSIC);
        Some(match kind {
            "ck" => Action::Create(name),
            "dk" => Action::Drop(name),
            "rk" | "rd" => Action::Rollback { name, drops_later: kind == "rd" },
            "fd" => Action::FlushDb(0),
            "fn" => Action::FlushDb(db?),
            "sd" => Action::ShardDatabase(db?),
            "ud" => Action::UnshardDatabase(db?),
            "fa" => Action::FlushAll,
            "op" => Action::Write(name),
            _ => return None,
        })
    }

    /// Returns the name of the command that requests this action.
    #[must_use]
    pub fn command_name(&self) -> &'static str {
        match self {
            Action::Create(_) => "CAIRN.SNAPSHOT CREATE",
            Action::Drop(_) => "CAIRN.SNAPSHOT DROP",
            Action::Rollback { .. } => "CAIRN.SNAPSHOT ROLLBACK",
            Action::FlushDb(_) => "FLUSHDB",
            Action::ShardDatabase(_) => "CAIRN.CLUSTER SHARD-DB",
            Action::UnshardDatabase(_) => "CAIRN.CLUSTER UNSHARD-DB",
            Action::FlushAll => "FLUSHALL",
            Action::Write(_) => "a change of the functions, indexes or settings",
        }
    }
}

/// The cluster-wide operation in progress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The revision of the map that recorded the operation, used as the id in its [fencing
    /// tokens](crate::fence). 0 for a rollback that began before engine version 5.
    pub id: u64,
    /// The action to execute. `None` in the prepare phase, when shards may block their clients but
    /// nothing else has changed.
    pub action: Option<Action>,
}

/// The last operation whose outcome was decided. Used to recognise a retry of its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Committed {
    /// The revision of the map that recorded the decision.
    pub revision: u64,
    /// The random id of the operation's request.
    pub request: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_is_one_word_whatever_the_name() {
        let name = b"a b\r\n\xff".to_vec();
        for action in [
            Action::Create(name.clone()),
            Action::Drop(Vec::new()),
            Action::Rollback { name: name.clone(), drops_later: true },
            Action::Rollback { name, drops_later: false },
            Action::FlushDb(0),
            Action::FlushDb(15),
            Action::ShardDatabase(1),
            Action::UnshardDatabase(0),
            Action::FlushAll,
            Action::Write(vec![0, 255]),
        ] {
            let text = action.encode();
            assert!(text.bytes().all(|byte| byte.is_ascii_alphanumeric()));
            assert_eq!(Action::decode(&text), Some(action));
        }
        for wrong in ["", "c", "xk61", "ckzz"] {
            assert_eq!(Action::decode(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn encoding_matches_released_builds() {
        assert_eq!(Action::Create(b"a".to_vec()).encode(), "ck61");
        assert_eq!(Action::Drop(b"a".to_vec()).encode(), "dk61");
        assert_eq!(Action::Rollback { name: b"a".to_vec(), drops_later: true }.encode(), "rd61");
    }
}
