//! Takes cluster snapshots while transactions run, and later rolls back to each to audit it.

use std::sync::Arc;

use cairn_protocol::operation::Action;

use super::{RETRY_INTERVAL, Transactions};
use crate::clients::REPLY_TIMEOUT;
use crate::resharding_operator;
use crate::world::run_on_member;

const INTERVAL_US_MAX: u64 = 2_000_000;

impl Transactions {
    /// Whether a snapshot has been acknowledged.
    pub(crate) fn has_snapshot(&self) -> bool {
        !self.snapshots.lock().is_empty()
    }

    pub(super) async fn take_snapshots(self: Arc<Self>, until: u64) {
        let world = &self.world;
        // A snapshot would block the migration.
        while world.now() < until && !self.is_resharded() {
            world.sleep(RETRY_INTERVAL).await;
        }
        while world.now() < until {
            let name = format!("s{}", self.history.next_value()).into_bytes();
            let audit = self.checker.lock().audit();
            if self.operate(Action::Create(name.clone())).await {
                self.snapshots.lock().push((name, audit));
                world.sleep_us(world.draw(INTERVAL_US_MAX)).await;
            }
            world.sleep(RETRY_INTERVAL).await;
        }
    }

    pub(super) async fn audit_snapshots(self: Arc<Self>) {
        let snapshots = self.snapshots.lock().clone();
        for (name, audit) in snapshots.into_iter().rev() {
            while !self.operate(Action::Rollback { name: name.clone(), drops_later: true }).await {
                self.world.sleep(RETRY_INTERVAL).await;
            }
            self.read_until_answered(&audit).await;
            self.world.count("snapshots audited");
        }
    }

    fn is_resharded(&self) -> bool {
        let world = &self.world;
        resharding_operator::map(world).is_some_and(|map| map.shards.len() == world.plan().shards)
            && resharding_operator::are_settled(world)
    }

    /// Returns whether the operation was acknowledged.
    async fn operate(&self, action: Action) -> bool {
        let Some(node) = self.world.leader() else { return false };
        let operation = node.shard_manager.operate(action.clone());
        let reply = run_on_member(&self.world, &node, 3 * REPLY_TIMEOUT, operation).await;
        self.world.record_action(format!("{action:?}: {reply:?}"));
        reply == Some(Ok(()))
    }
}
