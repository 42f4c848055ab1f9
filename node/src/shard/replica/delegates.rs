//! Temporary: forwards to the replica's parts, for callers that do not address them yet.
#![allow(missing_docs)]

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_engine::{EventBatch, EventClasses, Events, Recency};
use cairn_protocol::ids::NodeId;
use cairn_store::Demand;
use tokio::sync::futures::Notified;

use super::*;
use crate::raft::lease::Lease;

impl Replica {
    pub fn role(&self) -> Role {
        self.raft.role()
    }
    pub fn lease(&self) -> Option<Lease> {
        self.raft.lease()
    }
    pub fn still_holds(&self, lease: Lease) -> bool {
        self.raft.still_holds(lease)
    }
    pub(crate) fn pause_append_batching(&self) {
        self.raft.pause_append_batching()
    }
    pub(crate) fn has_lost_quorum(&self) -> bool {
        self.raft.has_lost_quorum()
    }
    pub fn committed_voters(&self) -> BTreeSet<NodeId> {
        self.raft.committed_voters()
    }
    pub(crate) fn newest_voters(&self) -> Vec<NodeId> {
        self.raft.newest_voters()
    }
    pub fn is_membership_committed(&self) -> bool {
        self.raft.is_membership_committed()
    }
    pub(crate) fn replicas_with(&self, upto: LogIndex) -> usize {
        self.raft.replicas_with(upto)
    }
    pub fn is_voter(&self) -> bool {
        self.raft.is_voter()
    }
    pub fn is_member(&self) -> bool {
        self.raft.is_member()
    }
    pub(crate) fn has_member(&self, node: NodeId) -> bool {
        self.raft.has_member(node)
    }
    pub fn has_caught_up(&self) -> bool {
        self.raft.has_caught_up()
    }
    pub fn is_populated(&self) -> bool {
        self.raft.is_populated()
    }
    pub fn is_caught_up_member(&self) -> bool {
        self.raft.is_caught_up_member()
    }
    pub fn is_removed(&self) -> bool {
        self.raft.is_removed()
    }
    #[cfg(test)]
    pub(crate) fn set_has_voted(&self) {
        self.raft.set_has_voted()
    }
    pub fn is_space_low(&self) -> bool {
        self.pool.is_space_low()
    }
    #[cfg(test)]
    pub(crate) fn requested_space(&self) -> Option<Demand> {
        self.pool.requested_space()
    }
    pub(crate) fn set_recency(&self, recency: Arc<Recency>) {
        self.pool.set_recency(recency)
    }
    pub fn may_have_artifacts(&self) -> bool {
        self.pool.may_have_artifacts()
    }
    pub fn applied_ops(&self) -> u64 {
        self.pool.pace.applied_ops()
    }
    pub(crate) fn is_apply_offloaded(&self) -> bool {
        self.progress.is_offloaded()
    }
    pub(crate) async fn applies_within(&self, upto: LogIndex, patience: Duration) -> bool {
        self.progress.applies_within(upto, patience).await
    }
    pub fn long_work(&self) -> Option<LongWork> {
        self.long_work.current()
    }
    pub fn last_aborted(&self) -> Option<String> {
        self.failures.last_aborted()
    }
    pub(crate) fn log_not_admitted(&self, node: NodeId, error: &dyn std::fmt::Display) {
        self.membership_change.log_not_admitted(node, error)
    }
    pub(crate) fn record_read_miss(&self, lost: Duration) {
        self.follower_reads.record_miss(lost)
    }
    pub(crate) fn record_read_hit(&self) {
        self.follower_reads.record_hit()
    }
    pub fn check_no_backup(&self) -> Result<(), String> {
        self.backups.check_none_running()
    }
    pub fn has_running_backup(&self) -> bool {
        self.backups.is_running()
    }
    pub fn abort_idle_backup(&self) {
        self.backups.abort_idle()
    }
    pub fn pin_shortages(&self) -> usize {
        self.backups.pin_shortages()
    }
    pub fn listen(&self, own: EventClasses) {
        self.feed().listen(own)
    }
    pub fn listened(&self) -> EventClasses {
        self.feed().listened()
    }
    pub(crate) fn register_feed_reader(
        &self,
        node: NodeId,
        classes: EventClasses,
        upto: Option<LogIndex>,
    ) -> ReaderStatus {
        self.feed().register_reader(node, classes, upto)
    }
    pub(crate) fn feed_page(&self, classes: EventClasses, upto: Option<LogIndex>) -> Vec<u8> {
        self.feed().page(classes, upto)
    }
    pub(crate) fn has_feed_events(&self, classes: EventClasses, upto: LogIndex) -> bool {
        self.feed().has_events(classes, upto)
    }
    pub(crate) fn feed_changed(&self) -> Notified<'_> {
        self.feed().changed()
    }
    pub fn take_events(&self, events: &Events) -> EventBatch {
        self.feed().take_events(events)
    }
    pub fn feed_is_behind(&self) -> bool {
        self.feed().is_behind()
    }
    pub fn forget_silent_readers(&self) {
        self.feed().forget_silent_readers()
    }
    #[cfg(test)]
    pub(crate) fn release(&self, published: cairn_store::DurableEpoch) -> bool {
        self.pool.release(published)
    }
}
