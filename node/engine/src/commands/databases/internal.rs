//! `_database`: database maintenance proposed by the leader, and rebuilding a migrated family on
//! its new shard.

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::database::MEMBERS;
use cairn_protocol::op::encode_op;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, DbInfo, Role, Rules, Schedule};

use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;
use crate::keyspace::database_rules::db_expiry_ms;
use crate::keyspace::policies::Policy;
use crate::keyspace::shard_map::read_shard_map;
use crate::keyspace::snapshot_and_branch_ids::MemberNumbers;

/// An internal change to one database.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DatabaseChange {
    /// Records a read access.
    Touch,
    /// Runs due maintenance: deletes the database if it has expired, or else runs its snapshot
    /// schedule and sets the next due time.
    Maintain,
    /// Sets the metadata in the root block.
    SetMetadata(DbInfo),
    /// Replaces the contents with a fork of this family member.
    Fork(u64),
    /// Deletes the database.
    Delete,
    /// Imports the member-number counters of migrating families. Not specific to one database.
    ImportCounters(Vec<u8>),
    /// Like `Maintain`, but keeps the rules, for a user's home database.
    MaintainHome,
    /// Records the measured size of a tenant's history.
    HistoryMeasured {
        /// The measured size.
        bytes: u64,
        /// The family's replaced-bytes counter at the time of measurement.
        at: u64,
    },
    /// Sets a sharded database's policy, on a shard that receives its first keys.
    SetPolicy(Policy),
    /// Sets [`remote_bytes`](crate::remote_bytes).
    SetRemoteBytes(u64),
    /// Sets the default for a pattern. Not specific to one database.
    SetDefault(Vec<u8>, Policy),
}

impl DatabaseChange {
    /// Encodes the change as an operation, appending it to `out`.
    pub fn encode(&self, out: &mut Vec<u8>, db: Db) {
        let (numbers, name): (Vec<u64>, &[u8]) = match self {
            DatabaseChange::Touch => (vec![1], b""),
            DatabaseChange::Maintain => (vec![2], b""),
            DatabaseChange::Fork(member) => (vec![3, *member], b""),
            DatabaseChange::Delete => (vec![4], b""),
            DatabaseChange::ImportCounters(rows) => (vec![6], rows),
            DatabaseChange::MaintainHome => (vec![7], b""),
            DatabaseChange::HistoryMeasured { bytes, at } => (vec![8, *bytes, *at], b""),
            DatabaseChange::SetPolicy(it) => (vec![9, it.limit_bytes, it.number.into()], b""),
            DatabaseChange::SetRemoteBytes(bytes) => (vec![10, *bytes], b""),
            DatabaseChange::SetDefault(pattern, it) => {
                (vec![11, it.limit_bytes, it.number.into()], pattern)
            }
            DatabaseChange::SetMetadata(info) => {
                let DbInfo {
                    role, origin, created_ms, used_ms, inherited_bytes, next_member, ..
                } = *info;
                let Rules { ttl_ms, limit_bytes, policy, keep, branches_below, schedule } =
                    info.rules;
                let own =
                    [5, role as u64, origin, created_ms, used_ms, inherited_bytes, next_member];
                let rules =
                    [ttl_ms, limit_bytes, policy.into(), keep.into(), branches_below.into()];
                // Omit an empty schedule, because builds before engine version 4 reject the extra
                // field.
                let schedule = Some(u64::from(schedule.to_bits())).filter(|bits| *bits != 0);
                ([&own[..], &rules, schedule.as_slice()].concat(), &info.name)
            }
        };
        let numbers: Vec<u8> = numbers.into_iter().flat_map(u64::to_le_bytes).collect();
        let argv = [&b"_database"[..], &numbers, name];
        encode_op(out, CommandId::InternalDatabase, db.0, Argv::from(&argv));
    }

    pub(crate) fn decode(argv: Argv<'_>) -> Option<DatabaseChange> {
        let words = argv.get(1)?.as_chunks().0.iter();
        let numbers: Vec<u64> = words.map(|word| u64::from_le_bytes(*word)).collect();
        Some(match numbers[..] {
            [1] => DatabaseChange::Touch,
            [2] => DatabaseChange::Maintain,
            [3, member @ ..MEMBERS] => DatabaseChange::Fork(member),
            [4] => DatabaseChange::Delete,
            [
                5,
                role,
                origin,
                created_ms,
                used_ms,
                inherited_bytes,
                next_member,
                ref rules @ ..,
            ] => {
                let &[ttl_ms, limit_bytes, policy, keep, branches_below, ref more @ ..] = rules
                else {
                    return None;
                };
                let (policy, keep) = (policy.try_into().ok()?, keep.try_into().ok()?);
                let branches_below = branches_below.try_into().ok()?;
                let schedule = Schedule::from_bits(more.first().map_or(0, |bits| *bits as u32));
                let roles = [Role::Plain, Role::Branch, Role::Snapshot, Role::Base];
                DatabaseChange::SetMetadata(DbInfo {
                    role: roles.into_iter().find(|known| *known as u64 == role)?,
                    name: argv.get(2)?.to_vec(),
                    origin: origin % MEMBERS,
                    created_ms,
                    used_ms,
                    inherited_bytes,
                    next_member: next_member % MEMBERS,
                    rules: Rules { ttl_ms, limit_bytes, policy, keep, branches_below, schedule },
                })
            }
            [6] => DatabaseChange::ImportCounters(argv.get(2)?.to_vec()),
            [7] => DatabaseChange::MaintainHome,
            [8, bytes, at] => DatabaseChange::HistoryMeasured { bytes, at },
            [9, limit_bytes, number] => {
                DatabaseChange::SetPolicy(Policy { limit_bytes, number: number.try_into().ok()? })
            }
            [10, bytes] => DatabaseChange::SetRemoteBytes(bytes),
            [11, limit_bytes, number] => DatabaseChange::SetDefault(
                argv.get(2)?.to_vec(),
                Policy { limit_bytes, number: number.try_into().ok()? },
            ),
            _ => return None,
        })
    }
}

/// Applies a [`DatabaseChange`] to the operation's database. Syntax: `_DATABASE numbers name`,
/// where `numbers` encodes the kind of change and its fields.
pub(crate) fn change(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let db = cx.db;
    match DatabaseChange::decode(argv).filter(|_| db != Db::STAGE).ok_or(WireError::Syntax)? {
        DatabaseChange::Touch => cx.record_db_access(db)?,
        DatabaseChange::Maintain => run_maintenance(cx, false)?,
        DatabaseChange::MaintainHome => run_maintenance(cx, true)?,
        DatabaseChange::HistoryMeasured { bytes, at } => cx.record_history_size(bytes, at)?,
        DatabaseChange::SetMetadata(info) => cx.put_db_meta(db, &info)?,
        DatabaseChange::Fork(member) => cx.fork(db.relative(member), db)?,
        DatabaseChange::Delete if db.member() == 0 => cx.delete_db(db)?,
        DatabaseChange::Delete => cx.delete_single_db(db)?,
        DatabaseChange::SetPolicy(policy) => cx.set_policy(db, policy)?,
        DatabaseChange::SetRemoteBytes(bytes) if cx.units.sharded().contains(db.0) => {
            cx.store.set_remote_bytes(db, bytes)?;
            cx.admission.reset_headroom();
        }
        DatabaseChange::SetRemoteBytes(_) => {}
        DatabaseChange::SetDefault(pattern, policy) => {
            // Once there is a map, only a cluster operation reaches all shards.
            let is_fenced = cx.op.is_some_and(|op| op.fence().is_some());
            if !is_fenced && read_shard_map(&cx.store.view()).is_some() {
                return Err(WireError::WrongShard.into());
            }
            cx.set_default(&pattern, policy)?
        }
        DatabaseChange::ImportCounters(rows) => {
            import_member_numbers(cx, &MemberNumbers::decode(&rows))?
        }
    }
    w.ok();
    Ok(())
}

fn import_member_numbers(cx: &mut WriteContext<'_>, rows: &MemberNumbers) -> Outcome {
    let name =
        rows.name().filter(|_| cx.supports(Rule::UniqueMemberNumbers)).ok_or(WireError::Syntax)?;
    let mut numbers = MemberNumbers::at(&cx.store.view(), &name)?;
    numbers.import(rows);
    cx.put_numbers(&numbers)
}

fn run_maintenance(cx: &mut WriteContext<'_>, is_home: bool) -> Outcome {
    let (db, mut info) = (cx.db, cx.db_meta(cx.db)?);
    if db_expiry_ms(info.used_ms, info.rules.ttl_ms).is_none_or(|at_ms| at_ms > cx.now_ms) {
        if cx.owns_unit {
            super::snapshot_schedule::take_if_due(cx)?;
        }
        return cx.reschedule_after_maintenance(db);
    }
    if !cx.owns_unit || cx.units.is_key_locked(db, b"") {
        // The database only looks idle: its accesses are recorded on the other shard of a
        // migration, or a prepared transaction is about to use it.
        info.used_ms = cx.now_ms;
        return cx.put_db_meta(db, &info);
    }
    cx.delete_db_keeping_rules(db, is_home)?;
    if is_home && info.rules.schedule.seconds == 0 {
        // The next write restarts the TTL.
        cx.set_due(db, None)?;
    }
    Ok(())
}
