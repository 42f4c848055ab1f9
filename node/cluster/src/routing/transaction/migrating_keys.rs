//! Finds the owners of a transaction's keys during a migration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cairn_protocol::command::CommandId;
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot::tag_of;
use cairn_protocol::slot_map::Unit;
use cairn_protocol::transaction::{Step, StepKind, TransactionId};
use cairn_replica::batch::Batch;
use futures_util::future::join_all;

use super::plan::Plan;
use crate::routing::multi_shard::Fanout;

/// A cutover is delayed by this multiple of an attempt's duration, within the bounds below.
const DELAY_FACTOR: u128 = 4;
const DELAY_MS_MIN: u128 = 50;
const DELAY_MS_MAX: u128 = 5000;

/// Adds a read that only the owner of `unit` answers. The previous release needs one of its keys.
pub(super) fn push_probe(batch: &mut Batch, unit: Unit, is_upgraded: bool) {
    if is_upgraded {
        let words = [&b"_slots"[..], &cairn_engine::encode_unit(unit)];
        return batch.push_read(
            CommandId::InternalSlots.spec(),
            unit.db(),
            Argv::from(&words),
            false,
        );
    }
    let key = unit.as_slot().map(tag_of).unwrap_or_default();
    let words = [&b"_version"[..], &key];
    batch.push_read(CommandId::InternalVersion.spec(), unit.db(), Argv::from(&words), false);
}

impl Fanout<'_> {
    /// Corrects the routing table. A shard that rejects a part does not say which unit it lacks.
    pub(super) async fn locate_migrating(&self, plan: &Plan<'_>) {
        let (table, mut asked) = (&self.shards.table(), BTreeMap::<ShardId, Vec<Unit>>::new());
        for unit in plan.migrating.keys() {
            asked.entry(table.holder(*unit)).or_default().push(*unit);
        }
        let probes = asked.iter().map(|(shard, units)| async move {
            let fill = |batch: &mut Batch| {
                units.iter().for_each(|unit| push_probe(batch, *unit, plan.is_upgraded))
            };
            let is_absent = match table.route(*shard) {
                Some(route) => {
                    self.ask_for_each(route, fill).await.ok()?.each().map(|it| it.1).collect()
                }
                None => vec![true; units.len()],
            };
            for (unit, _) in units.iter().zip(is_absent).filter(|it| it.1) {
                table.record_misroute(*unit, *shard);
            }
            Some(())
        });
        join_all(probes).await;
    }

    /// Asks the sources to pause. With many keys and sources, some key would always be in transit.
    pub(super) async fn delay_migrations(&self, plan: &Plan<'_>, attempt: Duration) {
        let timeout_ms =
            (attempt.as_millis() * DELAY_FACTOR).clamp(DELAY_MS_MIN, DELAY_MS_MAX) as u32;
        let step =
            Step { timeout_ms, ..Step::new(StepKind::DelayMigration, TransactionId::default()) };
        let mut sources: BTreeSet<_> =
            plan.migrating.keys().map(|it| plan.table.map.owner(*it).before).collect();
        let all =
            plan.table.map.owned().iter().filter(|it| plan.is_exclusive && it.before != it.shard);
        sources.extend(all.map(|owned| owned.before));
        let routes = sources.into_iter().filter_map(|shard| plan.table.route(shard));
        join_all(routes.map(|route| self.tell(route, step, &[]))).await;
    }
}
