//! A standalone in-memory node stages the chunks of a large argument directly from the connection's
//! buffer. Each chunk is copied only twice: to the log and to the pool.
//!
//! The entry is an ordinary one and replays like any other. A chunk that would have to wait or
//! evict keys takes the normal path.
//!
//! This path saves 7% of the CPU time of a 4 MB SET (ARCHITECTURE.md, "Special paths").

use std::sync::Arc;

use cairn_engine::{ENGINE_VERSION_OLDEST, StageChunk, demand_at_most};
use cairn_protocol::checksum::Checksums;
use cairn_protocol::ids::Epoch;
use cairn_protocol::op::{EntryHeader, encode_entry_header};
use cairn_protocol::resp::Writer;
use cairn_store::Demand;

use super::{Proposer, content_bytes};
use crate::capacity;
use crate::replica::Replica;
use crate::replica::applying::{EntryRun, EntrySource, begin_entry};
use crate::replica::node_memory::ShardMemory;

impl Replica {
    /// Logs and applies a chunk, and writes the reply. Returns false if it did nothing.
    pub fn try_stage_directly(self: &Arc<Self>, chunk: StageChunk<'_>, w: &mut Writer<'_>) -> bool {
        let Some(mut driver) = self.driver.try_lock() else { return false };
        let is_done = driver.log_and_apply(self, chunk, w).is_some();
        drop(driver);
        // Do the work of any threads that failed to take the driver lock while it was held here.
        self.drive_for_replies();
        is_done
    }
}

impl Proposer {
    fn log_and_apply(
        &mut self,
        replica: &Replica,
        chunk: StageChunk<'_>,
        w: &mut Writer<'_>,
    ) -> Option<()> {
        let standalone =
            replica.raft.standalone().filter(|standalone| standalone.commits_immediately())?;
        let is_busy =
            replica.is_proposing_paused() || replica.scripting.has_ended() || self.long.is_some();
        let has_failed = replica.stop_reason().is_some() || replica.log.disk_full_error().is_some();
        if is_busy || has_failed || !has_space_for(replica, chunk) {
            return None;
        }
        // A chunk does not need the time, so its entry does not advance the shard's clock.
        let (now_ms, seed) = (replica.read().store().clock_ms(), self.seeds.next_seed());
        let header = EntryHeader {
            engine_version: ENGINE_VERSION_OLDEST,
            count: 1,
            now_ms,
            seed,
            ..EntryHeader::default()
        };
        let mut head = Vec::with_capacity(128);
        encode_entry_header(&mut head, &header);
        chunk.encode_head(&mut head);
        let checksums = Arc::new(Checksums::of_value(&head, chunk.bytes));
        let id = standalone.commit_now(&[&head, chunk.bytes], Some(checksums.crc()))?;
        replica.executor.cover("pieces staged in place");
        let applied = begin_entry(replica, id, &header).and_then(|applying| {
            let mut run = EntryRun::new(applying, EntrySource::Chunk(chunk, checksums, Vec::new()));
            run.apply_or_roll_back(replica, replica.pool.engine.write()).map(|_| run.source)
        });
        match applied {
            Ok(EntrySource::Chunk(.., reply)) => w.raw(&reply),
            Ok(_) => unreachable!("a run keeps its source"),
            Err(halted) => w.error_text(&format!("MISCONF {halted}")),
        }
        Some(())
    }
}

/// Returns whether the chunk fits easily within the limit and the pool, without eviction.
fn has_space_for(replica: &Replica, chunk: StageChunk<'_>) -> bool {
    let (evicts, engine) = (replica.eviction().is_on(), replica.read());
    let need = content_bytes(chunk.bytes.len(), 1);
    let most = demand_at_most(0, 1).and(Demand::of_any_size(need));
    // A cache reserves space for its next snapshot.
    let keeps_reserve = evicts && engine.store().newest_snapshot() != Epoch(0);
    !keeps_reserve
        && !replica.pool.is_disk_full()
        && engine.store().fits_limit(need)
        && replica
            .memory()
            .and_then(ShardMemory::budget)
            .is_none_or(|budget| need <= budget.free_bytes)
        && capacity::demand_if_ample(&engine, most, Demand::default()).is_some()
}
