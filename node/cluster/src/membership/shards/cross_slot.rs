//! Remembers which commands sharding would have rejected, to warn before a database is sharded.
//!
//! Each node reports those that it has received lately, and the coordinator stores them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_protocol::command::Spec;
use cairn_protocol::command::databases::has_names;
use cairn_protocol::database::CLASSIC;
use cairn_protocol::op::OpRef;
use cairn_protocol::slot_map::{ShardMap, ShardedDatabases};

use super::{PendingEvent, ShardManager};
use crate::routing::target_shards::of_transaction;
use crate::routing::transaction::check_commands;

/// Stands for a database in the commands that fail on several shards, even if all databases are whole.
pub(super) const ANY_DATABASE: u64 = CLASSIC;
/// How long a command is stored. Covers daily jobs.
const RETENTION: Duration = Duration::from_secs(25 * 3600);
/// How long a node reports a command, and how far its stored time can lag.
const REPORTED_FOR: Duration = Duration::from_secs(1800);
const STORE_INTERVAL: Duration = Duration::from_secs(1);
const RECORD: &[u8] = b"cross-slot";

/// A database and a command's name.
type Use = (u64, String);

impl ShardManager {
    /// Records a client's command in `db` if it `fails` under a map that sharding could lead to.
    pub fn record_cross_slot(
        &self,
        db: u64,
        spec: &'static Spec,
        fails: impl Fn(&ShardMap) -> bool,
    ) {
        let fails = |db: &u64| {
            fails(&ShardMap::by_slot(ShardedDatabases::from_iter([*db]).with_zero(*db == 0)))
        };
        if let Some(db) =
            [ANY_DATABASE, 0, db].into_iter().find(|db| !self.is_sharded(*db) && fails(db))
        {
            self.cross_slot.lock().insert((db, spec.name), self.now());
        }
    }

    /// Records such commands among those that the local engines have noticed.
    fn record_suspects(&self) {
        let replicas = self.shards.local();
        let suspects =
            replicas.iter().flat_map(|it| it.replica().read_data().command_samples.take_suspects());
        for encoded in suspects {
            let Ok(op) = OpRef::decode(&encoded) else { continue };
            let spec = op.command.spec();
            self.record_cross_slot(op.db, spec, |map| {
                // A script sees only the names on its own shard.
                has_names(spec.id, op.argv())
                    || of_transaction(map, &encoded).is_err()
                        && (spec.data_flow.is_some() || check_commands(map, &encoded).is_err())
            });
        }
    }

    /// Whether it is too late to warn about a database.
    fn is_sharded(&self, db: u64) -> bool {
        self.shards.is_sharded()
            && (db == ANY_DATABASE || self.shards.table().map.sharded().contains(db))
    }

    /// Returns the commands that this node reports.
    pub(super) fn local_cross_slot_commands(&self) -> Vec<Use> {
        self.record_suspects();
        let mut commands = self.cross_slot.lock();
        commands.retain(|(db, _), at| self.now() - *at < REPORTED_FOR && !self.is_sharded(*db));
        commands
            .keys()
            .map(|(db, name)| (*db, name.to_ascii_uppercase().replace('|', " ")))
            .collect()
    }

    /// Returns the commands that all nodes report.
    fn recent_uses(&self) -> Vec<Use> {
        let reported = self.statuses.collect(|status| status.cross_slot.clone());
        [reported, self.local_cross_slot_commands()].concat()
    }

    /// Returns the stored commands, with the Unix time of their last report in milliseconds.
    fn stored_uses(&self) -> BTreeMap<Use, u64> {
        let stored = self.stored_record(RECORD).and_then(|json| serde_json::from_slice(&json).ok());
        let since_ms =
            self.shards.first().replica().wall_ms().saturating_sub(RETENTION.as_millis() as u64);
        let stored: Vec<(Use, u64)> = stored.unwrap_or_default();
        stored.into_iter().filter(|(_, time_ms)| *time_ms > since_ms).collect()
    }

    /// Stores the reported commands whenever this node is the coordinator.
    pub(super) async fn store_cross_slot_commands(&self) {
        loop {
            self.sleep(STORE_INTERVAL).await;
            let recent = if self.is_coordinator() { self.recent_uses() } else { continue };
            if recent.is_empty() {
                continue;
            }
            let (mut stored, now_ms) =
                (self.stored_uses(), self.shards.first().replica().wall_ms());
            let is_current = |it: &Use| {
                stored
                    .get(it)
                    .is_some_and(|ms| u128::from(now_ms.abs_diff(*ms)) < REPORTED_FOR.as_millis())
            };
            if !recent.iter().all(is_current) {
                stored.extend(recent.into_iter().map(|it| (it, now_ms)));
                let json = serde_json::json!(Vec::from_iter(stored)).to_string();
                // After a failure, the reports are still there for the next attempt.
                let _ =
                    self.store_record(RECORD, &[json.as_bytes()], &PendingEvent::default()).await;
            }
        }
    }

    /// Returns the commands of the last day by database.
    pub(super) fn cross_slot_commands(&self) -> BTreeMap<u64, BTreeSet<String>> {
        let mut all = BTreeMap::<_, BTreeSet<_>>::new();
        let uses = self.stored_uses().into_keys().chain(self.recent_uses());
        for (db, name) in uses.filter(|(db, _)| !self.is_sharded(*db)) {
            all.entry(db).or_default().insert(name);
        }
        all
    }

    /// The same as the status shows it, with those of any database under database 0.
    pub(super) fn reported_cross_slot_commands(&self) -> BTreeMap<u64, BTreeSet<String>> {
        let mut all = self.cross_slot_commands();
        if let Some(names) = all.remove(&ANY_DATABASE) {
            all.entry(0).or_default().extend(names);
        }
        all
    }
}
