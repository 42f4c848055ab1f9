//! The entries of the event log, which records what happened to a cluster, when and by whom.
//!
//! A shard records a flush, rollback or deletion as it applies the operation, so the event exists if
//! and only if the change happened. The client's node [signs](sign) such an operation with the user.
//! The first shard has all other events. A write to its users, settings or shard map is signed with
//! the whole event.
//!
//! ```text
//!  0  kind u8
//!  1  time_ms, group, shard, index, op, db, source, keys: u64 each
//! 65  user, subject, detail: each a u16 length and its bytes
//! ```

use crate::command::CommandId;
use crate::op::OpRef;
use crate::resp::Argv;

/// The kind of an event. The numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// All databases were deleted.
    #[default]
    FlushAll = 0,
    /// A database's keys were deleted.
    FlushDb = 1,
    /// The keys of all databases of a home or a tenant were deleted.
    FlushHome = 2,
    /// All databases were rolled back to the snapshot in `detail`.
    RollbackAll = 3,
    /// A database took the keys of its relative `source`.
    Rollback = 4,
    /// A database was deleted with its snapshots and branches.
    Forget = 5,
    /// A branch was deleted with its snapshots.
    ForgetBranch = 6,
    /// The snapshot `source` was deleted.
    DropSnapshot = 7,
    /// A tenant was deleted.
    DeleteTenant = 8,
    /// A database, or some of its keys, were erased.
    Erase = 9,
    /// The node `subject` began to lead the shard in `detail`.
    Election = 10,
    /// The node `subject`, whose ID is `source`, became a member.
    Join = 11,
    /// The node `subject`, whose ID is `source`, ceased to be a member.
    Leave = 12,
    /// The shards, or the databases that are divided among them, changed.
    Reshard = 13,
    /// An operator gave the command in `detail`, which changes members, leaders or shards.
    Cluster = 14,
    /// Data was restored from a backup.
    Restore = 15,
    /// The user or tenant `subject` was changed by the command in `detail`.
    User = 16,
    /// The settings in `subject` were changed by the command in `detail`.
    Setting = 17,
}

impl Kind {
    /// All kinds in the order of their numbers, with their names.
    pub const ALL: [(Kind, &'static str); 18] = [
        (Kind::FlushAll, "flushall"),
        (Kind::FlushDb, "flushdb"),
        (Kind::FlushHome, "flush-home"),
        (Kind::RollbackAll, "rollback-all"),
        (Kind::Rollback, "rollback"),
        (Kind::Forget, "forget"),
        (Kind::ForgetBranch, "forget-branch"),
        (Kind::DropSnapshot, "drop-snapshot"),
        (Kind::DeleteTenant, "delete-tenant"),
        (Kind::Erase, "erase"),
        (Kind::Election, "election"),
        (Kind::Join, "join"),
        (Kind::Leave, "leave"),
        (Kind::Reshard, "reshard"),
        (Kind::Cluster, "cluster"),
        (Kind::Restore, "restore"),
        (Kind::User, "user"),
        (Kind::Setting, "setting"),
    ];

    /// Returns the name that users see.
    #[must_use]
    pub fn name(self) -> &'static str {
        Kind::ALL[self as usize].1
    }

    /// Whether such an event removes data. Only these matter to backups and to an undo.
    #[must_use]
    pub fn removes_data(self) -> bool {
        self <= Kind::Erase
    }

    /// Returns how many events of this kind a shard retains. Each kind has its own limit, so that
    /// frequent events cannot displace rare ones.
    #[must_use]
    pub fn retained(self) -> u64 {
        if self == Kind::Erase { 16_384 } else { 256 }
    }
}

/// An event, as one shard recorded it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Event {
    /// What happened.
    pub kind: Kind,
    /// When, by the shard's clock.
    pub time_ms: u64,
    /// The same in the events of all shards that took part in one change; 0 if only one did.
    pub group: u64,
    /// The shard. Its reader fills this in.
    pub shard: u64,
    /// The log entry that made the change.
    pub index: u64,
    /// The position of the operation in that entry.
    pub op: u64,
    /// The database.
    pub db: u64,
    /// Another database or a node, for the kinds that say so.
    pub source: u64,
    /// The number of keys that the database or shard had before.
    pub keys: u64,
    /// The user, or empty if unknown.
    pub user: Vec<u8>,
    /// The name of what was changed, or empty for the whole cluster.
    pub subject: Vec<u8>,
    /// More about the change, such as a snapshot's name.
    pub detail: Vec<u8>,
}

impl Event {
    /// Appends the event's encoding.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let Event { time_ms, group, shard, index, op, db, source, keys, .. } = *self;
        out.push(self.kind as u8);
        out.extend(
            [time_ms, group, shard, index, op, db, source, keys].map(u64::to_le_bytes).concat(),
        );
        for text in [&self.user, &self.subject, &self.detail] {
            let text = &text[..text.len().min(TEXT_BYTES_MAX)];
            out.extend((text.len() as u16).to_le_bytes());
            out.extend_from_slice(text);
        }
    }

    /// Decodes concatenated events, without those of a later release's kinds. Returns `None` if they
    /// are malformed.
    #[must_use]
    pub fn decode_all(mut bytes: &[u8]) -> Option<Vec<Event>> {
        let mut events = Vec::new();
        while let Some(kind) = bytes.split_off_first() {
            let words = bytes.split_off(..64)?.as_chunks().0;
            let [time_ms, group, shard, index, op, db, source, keys] =
                std::array::from_fn(|at| u64::from_le_bytes(words[at]));
            let mut text = || {
                let len = u16::from_le_bytes(*bytes.split_off(..2)?.first_chunk()?);
                bytes.split_off(..usize::from(len)).map(<[u8]>::to_vec)
            };
            let (user, subject, detail) = (text()?, text()?, text()?);
            let Some(&(kind, _)) = Kind::ALL.get(usize::from(*kind)) else { continue };
            #[rustfmt::skip]
            events.push(Event {
                kind, time_ms, group, shard, index, op, db, source, keys, user, subject, detail,
            });
        }
        Some(events)
    }
}

/// The branch in which a restore rebuilds a database's history. Its changes are not recorded.
pub const SCRATCH_BRANCH: &str = "cairn-restoring";
/// Longer texts are truncated.
const TEXT_BYTES_MAX: usize = 512;

/// Whether a client's command is signed, so that it records an event.
#[must_use]
#[inline]
pub fn is_recorded(command: CommandId) -> bool {
    use CommandId::{DbAdopt, DbDrop, DbForget, DbRollback, FlushAll, FlushDb, SnapshotRollback};
    matches!(
        command,
        FlushAll | FlushDb | SnapshotRollback | DbRollback | DbAdopt | DbForget | DbDrop
    )
}

/// Passes `argv` to `use_signed`, with a zero byte and the user after the command's name. Engines of
/// all versions ignore that name, and no client can send such a one.
#[cold]
pub fn sign<T>(argv: Argv<'_>, user: &[u8], use_signed: impl FnOnce(Argv<'_>) -> T) -> T {
    let name = [&argv[0], &b"\0"[..], user].concat();
    let words: Vec<&[u8]> = [&name[..]].into_iter().chain(argv.iter().skip(1)).collect();
    use_signed(Argv::from(&words[..]))
}

/// Splits an operation's first argument into the command's name and the user who signed it.
#[must_use]
pub fn split_signature(name: &[u8]) -> (&[u8], Option<&[u8]>) {
    match name.iter().position(|byte| *byte == 0) {
        Some(at) => (&name[..at], Some(&name[at + 1..])),
        None => (name, None),
    }
}

/// Whether an operation's signature is an encoded event, rather than a user.
#[must_use]
#[inline]
pub fn carries_event(op: &OpRef<'_>) -> bool {
    op.db == crate::database::STAGE && matches!(op.command, CommandId::Set | CommandId::DelEx)
        || op.command == CommandId::InternalShardMap
}

/// Returns an operation's signature.
#[must_use]
#[inline]
pub fn signer<'a>(op: &OpRef<'a>) -> Option<&'a [u8]> {
    let may_be_signed =
        is_recorded(op.command) || op.command == CommandId::InternalTenant || carries_event(op);
    may_be_signed.then(|| split_signature(op.argv().get(0)?).1)?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_round_trip_and_later_kinds_are_skipped() {
        let event = |(kind, _)| Event { kind, keys: 7, user: b"ada".to_vec(), ..Event::default() };
        let (events, mut bytes) = (Kind::ALL.map(event), Vec::new());
        events.iter().for_each(|event| event.encode(&mut bytes));
        assert_eq!(Event::decode_all(&bytes), Some(events.to_vec()));
        assert_eq!(Event::decode_all(&bytes[..bytes.len() - 1]), None);
        bytes[0] = 200;
        assert_eq!(Event::decode_all(&bytes), Some(events[1..].to_vec()));
    }
}
