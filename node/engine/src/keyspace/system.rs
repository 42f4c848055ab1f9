//! The cluster's own records. They lie in a database that no client sees, and each is known by how its name begins.
//!
//! | record | who owns it | after a rollback | in every shard | swept |
//! |---|---|---|---|---|
//! | long arguments, and operations, on their way | `routing::staging`, `shard::replica::proposing` | gone | no | when nobody names them |
//! | artifacts that are being sealed | `server::connection::awaited::artifacts` | gone | no | as long arguments are |
//! | what BITOP makes piece by piece | `keyspace::strings` | gone | no | it never outlives its command |
//! | users | `server::acl` | as they were before it | the first | no |
//! | scripts and functions, but for tenants' | `rehearsal::scripts` | those of the snapshot | yes | no |
//! | the numbers that snapshots and branches have had | `member_numbers` | as they were before it | each its own | no |
//! | the names of databases | `names` | as they were before it | each its own | some minutes after their databases |
//! | receipts | `receipts` | as they were before it | each its own | after two minutes |
//! | the map of the shards | `shard_map` | the first shard has no snapshots once there is a map | the first | no |
//! | which keys the shard has | `units` | those of the snapshot: no keys move while there is one | each its own | no |
//! | the highest fencing token | `entry::fence` | that of the rollback | each its own | no |

use std::sync::Arc;

use cairn_protocol::once::SenderKind;
use cairn_protocol::slot::slot_of;
use cairn_store::{Db, Record, View, cursor_at};

/// How names begin that say who may do what.
pub const USERS: &[u8] = b"{acl}";
/// The same of scripts and functions.
pub const SCRIPTS: &[u8] = b"{script}";
/// The same of the numbers that snapshots and branches have had.
pub(crate) const NUMBERS: &[u8] = b"{numbers}";
/// The same of the names of databases.
pub(crate) const NAMES: &[u8] = b"{names}";
/// An empty record among those says that the shard has had a tenant.
pub(crate) const HAS_TENANTS: &[u8] = b"{names}tenants";
/// Under which name the map of the shards lies.
pub const SHARD_MAP: &[u8] = b"{cluster}shards";
/// Under which name lies which keys the shard has.
pub(crate) const UNITS: &[u8] = b"{units}";
/// The name of the record with the highest fencing token.
pub(crate) const FENCE: &[u8] = b"{fence}";
/// Under which name a value grows that becomes a key's.
pub(crate) const GROWING: &[u8] = b"result of BITOP";

/// A kind of record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemRecord {
    /// A long argument or an operation that was sent ahead, by its number.
    Staged(u64),
    /// The users and their permissions.
    Users,
    /// A script or a function.
    Script,
    /// Numbers that snapshots and branches have had.
    Numbers,
    /// The names of one slot's databases.
    Names,
    /// The replies to a sender's newest request.
    Receipt,
    /// Anything else.
    Other,
}

impl SystemRecord {
    /// The kind of a record of that name.
    #[must_use]
    pub fn named(name: &[u8]) -> SystemRecord {
        match name {
            _ if name.starts_with(USERS) => SystemRecord::Users,
            _ if name.starts_with(SCRIPTS) => SystemRecord::Script,
            _ if name.starts_with(NUMBERS) => SystemRecord::Numbers,
            _ if name.starts_with(NAMES) => SystemRecord::Names,
            _ if SenderKind::ALL.iter().any(|it| name.starts_with(it.tag())) => {
                SystemRecord::Receipt
            }
            SHARD_MAP | UNITS | FENCE | GROWING => SystemRecord::Other,
            _ => match name.try_into() {
                Ok(number) => SystemRecord::Staged(u64::from_le_bytes(number)),
                Err(_) => SystemRecord::Other,
            },
        }
    }

    /// Whether a rollback leaves it as it is now, and brings back none of the snapshot's.
    pub(crate) fn outlives_rollback(self) -> bool {
        matches!(
            self,
            SystemRecord::Users
                | SystemRecord::Numbers
                | SystemRecord::Names
                | SystemRecord::Receipt
        )
    }

    /// Whether a rollback deletes it: nobody will name it any more.
    pub(crate) fn ends_with_rollback(self) -> bool {
        matches!(self, SystemRecord::Staged(_))
    }

    /// Whether all shards have it, so that a new one is told of it.
    #[must_use]
    pub fn is_shared(self) -> bool {
        self == SystemRecord::Script
    }
}

/// With more users, directories of names or receipts than this, a walk through the other records passes over their slot.
const WALKED_MAX: u64 = 10_000;

/// How many users there are, and a few more.
pub fn count_users(view: &View<'_>) -> u64 {
    view.slot_len(Db::STAGE, slot_of(USERS)).unwrap_or(0)
}

/// Shows `visit` the system records until it returns false. It may not be shown those, nor the rare staged
/// argument that lies in one of their slots.
///
/// # Errors
/// As [`View::scan`].
pub fn scan_but_users<'a>(
    view: &View<'a>,
    visit: &mut dyn FnMut(&Record<'a>) -> cairn_store::Result<bool>,
) -> cairn_store::Result<()> {
    let [nodes, clients] = SenderKind::ALL.map(SenderKind::slot);
    let crowded = [slot_of(USERS), slot_of(NAMES), nodes, clients]
        .map(|slot| (view.slot_len(Db::STAGE, slot).unwrap_or(0) > WALKED_MAX).then_some(slot));
    let (mut next, mut goes_on) = (Some(0), true);
    while let Some(cursor) = next.take().filter(|_| goes_on) {
        view.scan(Db::STAGE, cursor, &mut |record| {
            let slot = slot_of(&record.key()?);
            if crowded.contains(&Some(slot)) {
                next = Some(cursor_at(u64::from(slot.get()) + 1, 0));
                return Ok(false);
            }
            goes_on = goes_on && visit(record)?;
            Ok(goes_on)
        })?;
    }
    Ok(())
}

/// A string of a hidden database. Damage is told by whoever scrubs.
pub(crate) fn read(view: View<'_>, db: Db, name: &[u8]) -> Option<Arc<[u8]>> {
    let record = view.get(db, &view.key(name)).ok()??;
    record.value().to_vec().ok().map(Arc::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_record_is_taken_for_an_argument_because_its_name_has_eight_bytes() {
        let kinds = [
            (&b"{acl}abc"[..], SystemRecord::Users),
            (b"{script}", SystemRecord::Script),
            (b"{units}", SystemRecord::Other),
            (&7u64.to_le_bytes(), SystemRecord::Staged(7)),
            (b"something", SystemRecord::Other),
        ];
        for (name, kind) in kinds {
            assert_eq!(SystemRecord::named(name), kind, "{}", name.escape_ascii());
        }
    }
}
