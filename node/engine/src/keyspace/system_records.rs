//! System records. They are stored in a hidden database and identified by name prefix.
//!
//! | record | owner | after a rollback | shards | garbage-collected |
//! |---|---|---|---|---|
//! | staged arguments and operations | `routing::large_write_staging`, `replica::proposing` | deleted | local | when unreferenced |
//! | artifacts being sealed | `server::connection::async_commands::artifacts` | deleted | local | like staged arguments |
//! | BITOP's partial result | `keyspace::strings` | deleted | local | never outlives its command |
//! | users and settings | `server::acl`, `server::settings` | unchanged | the first | no |
//! | scripts and functions, except tenants' | `speculation::scripts` | restored | all | no |
//! | the defaults of named databases | `policies` | unchanged | all | no |
//! | the bytes of a quota that other shards use | `policies` | restored | per shard | no |
//! | snapshot and branch numbers | `snapshot_and_branch_ids` | unchanged | per shard | no |
//! | database names | `database_names` | unchanged | per shard | minutes after their databases |
//! | dedup records | `dedup` | unchanged | per shard | after two minutes |
//! | the event log | `event_log` | unchanged | per shard | by newer events |
//! | prepared parts | `transaction_records` | none exist | per shard | no |
//! | transactions' decisions | `transaction_records` | unchanged | per shard | once no part is prepared |
//! | the shard map | `shard_map` | the first shard has no snapshots once there is a map | the first | no |
//! | unit ownership | `ownership` | restored; no keys migrate while a snapshot exists | per shard | no |
//! | the highest fencing token | `entry::fence` | the rollback's token | per shard | no |

use std::sync::Arc;

use cairn_protocol::once::SenderKind;
use cairn_protocol::slot::slot_of;
use cairn_store::{Db, Record, View, cursor_at};

/// Name prefix of ACL records.
pub const USERS: &[u8] = b"{acl}";
/// Name of the record of the cluster's settings, which is kept with the users.
pub const SETTINGS: &[u8] = b"{acl}settings";
/// Name prefix of scripts and functions.
pub const SCRIPTS: &[u8] = b"{script}";
/// Name prefix of snapshot and branch number records.
pub(crate) const NUMBERS: &[u8] = b"{numbers}";
/// Name prefix of database name directories.
pub(crate) const NAMES: &[u8] = b"{names}";
/// An empty marker record: the shard has had a tenant.
pub(crate) const HAS_TENANTS: &[u8] = b"{names}tenants";
/// An empty marker record: the shard has had a protected family.
pub(crate) const HAS_PROTECTED: &[u8] = b"{names}protected";
/// Name of the record of the named databases' defaults.
pub(crate) const DEFAULTS: &[u8] = b"{defaults}";
/// Name prefix of the records of a sharded database's size on other shards.
pub(crate) const REMOTE_BYTES: &[u8] = b"{remote}";
/// Name prefix of the prepared parts of cross-shard transactions.
pub(crate) const PREPARED: &[u8] = b"{txn}p";
/// Name prefix of their decisions.
pub(crate) const DECISIONS: &[u8] = b"{txn}d";
/// Name prefix of the event log's records.
pub(crate) const EVENTS: &[u8] = b"{events}";
/// Name of the shard map record.
pub const SHARD_MAP: &[u8] = b"{cluster}shards";
/// Name of the unit ownership record.
pub(crate) const UNITS: &[u8] = b"{units}";
/// Name of the record that stores the highest fencing token.
pub(crate) const FENCE: &[u8] = b"{fence}";
/// Name of the scratch record in which a large value is built.
pub(crate) const SCRATCH: &[u8] = b"result of BITOP";

/// The kind of a system record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemRecord {
    /// A staged argument or operation, by ID.
    Staged(u64),
    /// The users and their permissions.
    Users,
    /// A script or a function.
    Script,
    /// The defaults of named databases.
    Defaults,
    /// Numbers assigned to snapshots and branches.
    Numbers,
    /// The names of one slot's databases.
    Names,
    /// A sender's dedup record.
    Dedup,
    /// A cross-shard transaction's decision.
    Decision,
    /// A record of the event log.
    Event,
    /// Anything else.
    Other,
}

impl SystemRecord {
    /// Classifies a record by its name.
    #[must_use]
    pub fn named(name: &[u8]) -> SystemRecord {
        match name {
            _ if name.starts_with(USERS) => SystemRecord::Users,
            _ if name.starts_with(SCRIPTS) => SystemRecord::Script,
            _ if name.starts_with(NUMBERS) => SystemRecord::Numbers,
            _ if name.starts_with(NAMES) => SystemRecord::Names,
            _ if SenderKind::ALL.iter().any(|it| name.starts_with(it.tag())) => SystemRecord::Dedup,
            _ if name.starts_with(DECISIONS) => SystemRecord::Decision,
            _ if name.starts_with(EVENTS) => SystemRecord::Event,
            DEFAULTS => SystemRecord::Defaults,
            SHARD_MAP | UNITS | FENCE | SCRATCH => SystemRecord::Other,
            _ => match name.try_into() {
                Ok(number) => SystemRecord::Staged(u64::from_le_bytes(number)),
                Err(_) => SystemRecord::Other,
            },
        }
    }

    /// Whether a rollback keeps the current records instead of restoring the snapshot's.
    pub(crate) fn outlives_rollback(self) -> bool {
        matches!(
            self,
            SystemRecord::Users
                | SystemRecord::Defaults
                | SystemRecord::Numbers
                | SystemRecord::Names
                | SystemRecord::Dedup
                | SystemRecord::Decision
                | SystemRecord::Event
        )
    }

    /// Whether a rollback deletes it, because nothing will reference it again.
    pub(crate) fn ends_with_rollback(self) -> bool {
        matches!(self, SystemRecord::Staged(_))
    }

    /// Whether all shards store it, so that it must be copied to a new shard.
    #[must_use]
    pub fn is_shared(self) -> bool {
        matches!(self, SystemRecord::Script | SystemRecord::Defaults)
    }
}

/// Scans skip the slots that hold users, name directories or dedup records if they have more
/// records than this.
const SCANNED_SLOT_LEN_MAX: u64 = 10_000;

/// Returns a slight overestimate of the number of users.
pub fn count_users(view: &View<'_>) -> u64 {
    view.slot_len(Db::STAGE, slot_of(USERS)).unwrap_or(0)
}

/// Visits system records until `visit` returns false. May skip users, directories and dedup
/// records, and the rare staged argument in one of their slots.
///
/// # Errors
/// As [`View::scan`].
pub fn scan_skipping_large_slots<'a>(
    view: &View<'a>,
    visit: &mut dyn FnMut(&Record<'a>) -> cairn_store::Result<bool>,
) -> cairn_store::Result<()> {
    let [nodes, clients] = SenderKind::ALL.map(SenderKind::slot);
    let over_quota = [slot_of(USERS), slot_of(NAMES), nodes, clients].map(|slot| {
        (view.slot_len(Db::STAGE, slot).unwrap_or(0) > SCANNED_SLOT_LEN_MAX).then_some(slot)
    });
    let (mut next, mut proceed) = (Some(0), true);
    while let Some(cursor) = next.take().filter(|_| proceed) {
        view.scan(Db::STAGE, cursor, &mut |record| {
            let slot = slot_of(&record.key()?);
            if over_quota.contains(&Some(slot)) {
                next = Some(cursor_at(u64::from(slot.get()) + 1, 0));
                return Ok(false);
            }
            proceed = proceed && visit(record)?;
            Ok(proceed)
        })?;
    }
    Ok(())
}

/// Reads a string from a hidden database. Corruption is left for the scrubber to report.
pub(crate) fn read(view: View<'_>, db: Db, name: &[u8]) -> Option<Arc<[u8]>> {
    let record = view.get(db, &view.key(name)).ok()??;
    record.value().to_vec().ok().map(Arc::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eight_byte_system_names_are_not_stage_ids() {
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
