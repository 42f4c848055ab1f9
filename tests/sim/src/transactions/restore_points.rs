//! Takes the restore points of a continuous backup while transactions run.
//!
//! All shards must have been at a point's positions at one instant during the request. Restoring it
//! then equals a restart after a power cut, which the simulation also checks.

use std::sync::Arc;

use cairn_cluster::membership::shards::backup_messages::Cut;
use cairn_protocol::ids::ShardId;

use super::Transactions;
use crate::clients::REPLY_TIMEOUT;
use crate::invariants::Violation;
use crate::world::run_on_member;

const INTERVAL_US_MAX: u64 = 500_000;
/// Some pauses end too early, which must not cause a wrong point.
const PAUSE_MS_MAX: u64 = 100;

impl Transactions {
    pub(super) async fn take_restore_points(self: Arc<Self>, until: u64) {
        let world = &self.world;
        while world.now() < until {
            world.sleep_us(1 + world.draw(INTERVAL_US_MAX)).await;
            let Some(node) = world.pick(world.members()) else { continue };
            let (invoked, pause_ms) = (world.now(), 1 + world.draw(PAUSE_MS_MAX));
            let cut = node.shard_manager.take_cut(pause_ms);
            let cut = run_on_member(world, &node, REPLY_TIMEOUT, cut).await;
            world.record_action(format!("restore point at {}: {cut:?}", node.machine.id));
            if let Some(Ok(Some(cut))) = cut {
                // The world records what was applied once this step has ended.
                world.sleep_us(1).await;
                self.check_restore_point(&cut, invoked);
            }
        }
    }

    fn check_restore_point(&self, cut: &Cut, invoked: u64) {
        let while_last = |(shard, index): (&u32, &u64)| {
            self.world.invariants(ShardId(*shard), |it| it.apply_times.while_last(*index))
        };
        let times: Option<Vec<_>> = cut.indexes.iter().map(while_last).collect();
        let is_instant = times.as_ref().is_some_and(|times| {
            let start = times.iter().map(|it| *it.start()).fold(invoked, u64::max);
            times.iter().all(|it| start <= *it.end())
        });
        if !is_instant {
            let what = format!("{cut:?}, requested at {invoked}, has positions of {times:?}");
            let invariant = "a restore point is one instant";
            self.world.report_violation(Violation { invariant, what });
        }
        if cut.indexes.len() > 1 {
            self.world.count("restore points of several shards");
        }
    }
}
