//! A follower without space for two pools discards its own before a full sync.
//!
//! Its log and vote stay, so Raft's promises hold. Until the snapshot is installed it applies
//! nothing, serves no reads and does not campaign. It also accepts no entries: if it had the longest
//! log, no member with the data could win its vote. One rename replaces the pool with a placeholder,
//! and another replaces that with the snapshot, so a crash leaves one of three valid states.

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::OpPosition;
use cairn_protocol::cluster::message::{AppendEntries, AppendReply, Refused, RefusedCode};
use cairn_protocol::cluster::{Reply, Request};
use cairn_raft::follower_progress::NEEDS_FULL_SYNC;
use cairn_raft::types::{addresses, decode_applied_membership};
use cairn_store::{Head, PoolOptions, SPARSE_MARGIN_BYTES};
use cairn_transport::refused;
use futures_util::future::join_all;

use crate::replica::Replica;
use crate::replica::applying::{OpStatus, ask_status};

/// How long the checkpointer and the scrubber usually take to unmap a replaced pool.
const UNMAP_TIME: Duration = Duration::from_millis(200);

impl Replica {
    /// Discards the pool if the snapshot `head` would leave too little space beside it.
    ///
    /// # Errors
    /// Why the pool was kept, although space is short.
    pub(super) async fn make_space_for(self: &Arc<Self>, head: &Head) -> Result<(), String> {
        // The log and the other pools keep growing during the transfer.
        if self.location().import_space_bytes() >= head.space_bytes() + SPARSE_MARGIN_BYTES {
            return Ok(());
        }
        self.wait_for_engine().await;
        let has_data = |store: &cairn_store::Store| store.extents() > 0 && !store.is_placeholder();
        if !has_data(self.read().store()) {
            return Ok(());
        }
        self.location().check_replaceable()?;
        let freed_bytes = self.read().store().usage().extents_bytes + SPARSE_MARGIN_BYTES;
        if self.location().import_space_bytes() + freed_bytes < head.space_bytes() {
            return Err("discarding it would not free enough".to_owned());
        }
        if !self.has_majority_elsewhere(head).await {
            return Err("the other replicas that are up and current are not a majority".to_owned());
        }
        let (replica, snapshot) = (Arc::clone(self), head.applied());
        // Runs on the executor, and so between two entries.
        let suspended = self.with_consensus(move |_| async move {
            let last = replica.log.last(replica.shard).map(|last| (last.term, last.index));
            let is_idle = !replica.progress.is_offloaded() && !replica.failures.is_held();
            let may_discard = is_idle && last < Some(snapshot) && !replica.leads();
            may_discard.then(|| replica.raft.set_lacks_pool(true))
        });
        suspended.await.flatten().ok_or("it is still applying entries")?;
        let (replica, options) = (Arc::clone(self), self.pool.import_options(head));
        let discarded = self.executor.offload(move || replica.discard_pool(&options)).await;
        if let Err(why) = discarded.ok_or("internal error; see the node's log")? {
            // Entries may have been skipped already, so the replica cannot simply resume.
            return Err(format!("{why}; it is out of service until the full sync or a restart"));
        }
        self.executor.sleep(UNMAP_TIME).await;
        Ok(())
    }

    /// Whether a majority of the snapshot's voters, not counting this one, have applied its entries.
    async fn has_majority_elsewhere(&self, head: &Head) -> bool {
        let members = decode_applied_membership(head.membership());
        let Some((transport, members)) = self.transport().zip(members) else { return false };
        let at = OpPosition { entry: head.applied().1, op: 0 };
        let others = addresses(head.membership()).into_iter();
        let asked = others.filter(|(node, _)| *node != transport.node()).map(|(node, address)| {
            // The member may have joined while this node was away.
            if !self.raft.has_member(node) {
                transport.set_peer(node, &address);
            }
            async move {
                matches!(ask_status(self, node, at).await, OpStatus::Applied(_)).then_some(node)
            }
        });
        let current: Vec<_> = join_all(asked).await.into_iter().flatten().collect();
        members.membership().get_joint_config().iter().all(|voters| {
            voters.iter().filter(|voter| current.contains(voter)).count() > voters.len() / 2
        })
    }

    fn discard_pool(&self, options: &PoolOptions) -> Result<(), String> {
        let _incoming = self.receiver.lock_for_discard().map_err(|error| error.to_string())?;
        if !self.raft.lacks_pool() {
            // Another transfer has completed in the meantime.
            return Ok(());
        }
        // A pool must never be ahead of its log.
        self.log.flush().map_err(|error| error.to_string())?;
        self.log.release_spares();
        self.backups.abort_for_space();
        self.location().discard(self.read().store())?;
        let (store, checkpointer, _) = self.location().open(options)?;
        self.pool.replace(self.pool.engine.write(), store, checkpointer, || ());
        self.pool.pace.request_checkpoint();
        tracing::warn!(
            "discarded {} to make space for a full sync: the other replicas have its data",
            self.location().describe()
        );
        Ok(())
    }

    /// Answers an append while the pool is discarded. If the entries would continue the log, a new
    /// leader has retained more than the last one, and must be asked for a snapshot.
    pub(crate) async fn decline_entries(
        self: Arc<Self>,
        mut append: AppendEntries,
    ) -> Result<Reply, Refused> {
        append.entries.clear();
        match self.answer(Request::Append(append)).await? {
            Reply::Append(AppendReply::Success) => {
                Err(refused(RefusedCode::Unavailable, NEEDS_FULL_SYNC))
            }
            rejection => Ok(rejection),
        }
    }
}
