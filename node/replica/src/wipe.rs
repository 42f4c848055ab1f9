//! Wipes what deleted data has left in a replica's pool, and purges it from the log.

use std::collections::BTreeSet;
use std::time::Instant;

use cairn_host::clock;
use cairn_protocol::ids::{Epoch, LogIndex};
use cairn_store::StoreError;

use super::replica::Replica;

/// What a wipe is waiting for; `None` once it is complete.
pub type Awaited = Option<&'static str>;

/// The progress of wiping one pool.
#[derive(Debug)]
pub enum PoolWipe {
    /// The replica must apply the log up to this entry, which follows the deletions.
    Applying(LogIndex),
    /// The saved replies of these requests must expire. Dropping them would break retries.
    Expiring(BTreeSet<(Vec<u8>, u64)>),
    /// Dropped trees and snapshots must be freed.
    Reclaiming,
    /// The blocks that died up to this epoch must become free.
    Freeing(Epoch, LogIndex),
    /// Free space is being zeroed, from this slab on.
    Zeroing(u64, LogIndex),
    /// The log must be purged up to this entry.
    Purging(LogIndex),
}

impl PoolWipe {
    /// Works on the wipe until it must wait, or until about `deadline`. Blocks the thread.
    ///
    /// # Errors
    /// The pool is corrupt, or cannot be synced.
    pub fn advance(&mut self, replica: &Replica, deadline: Instant) -> Result<Awaited, StoreError> {
        loop {
            *self = match self {
                PoolWipe::Applying(index) => {
                    if !replica.raft.is_populated() || replica.applied() < *index {
                        return Ok(Some("its replica to catch up"));
                    }
                    if replica.read().units().hides_keys() {
                        return Ok(Some("a migration of keys"));
                    }
                    PoolWipe::Expiring(replica.read().requests_with_saved_data()?)
                }
                PoolWipe::Expiring(requests) => {
                    if !requests.is_empty()
                        && !requests.is_disjoint(&replica.read().requests_with_saved_data()?)
                    {
                        return Ok(Some("replies that are saved for retries, up to two minutes"));
                    }
                    PoolWipe::Reclaiming
                }
                PoolWipe::Reclaiming => {
                    let engine = replica.read();
                    if engine.store().has_dropped() {
                        return Ok(Some("deleted values to be freed"));
                    }
                    if let Some(at) = engine.store().leaked().first_at {
                        return Err(StoreError::corrupt("deleted data that cannot be freed", at));
                    }
                    PoolWipe::Freeing(engine.store().epoch(), engine.store().applied().1)
                }
                PoolWipe::Freeing(epoch, index) => {
                    if !replica.pool.wipe_step(|store| store.free_dead_upto(*epoch)) {
                        return Ok(Some("checkpoints, and for older reads and backups to end"));
                    }
                    PoolWipe::Zeroing(0, *index)
                }
                PoolWipe::Zeroing(slab, index) => {
                    let mem = replica.read().store().mem_arc();
                    mem.prepare_wipe(*slab);
                    if !replica.pool.wipe_step(|store| store.wipe_slab(*slab))? {
                        mem.sync_wipe()?;
                        PoolWipe::Purging(*index)
                    } else if clock::now() < deadline {
                        // The lock is not fair, so let waiting clients take it.
                        std::thread::yield_now();
                        PoolWipe::Zeroing(*slab + 1, *index)
                    } else {
                        *slab += 1;
                        return Ok(Some("free space to be overwritten"));
                    }
                }
                PoolWipe::Purging(index) => return Ok(replica.purge_for_wipe(*index)),
            };
        }
    }
}
