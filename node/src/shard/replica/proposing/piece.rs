//! A lone node in memory stages the pieces of a long argument straight from its connection's buffer. Each is copied
//! twice then: into the log, and into the pool.
//!
//! The entry is an ordinary one, and a replay applies it like any other. A piece that would have to wait for anything,
//! or to have keys evicted, goes the ordinary way.
//!
//! This path saves 7 % of the processor time of a SET of 4 MB (ARCHITECTURE.md, "Special paths").

use std::sync::Arc;

use cairn_engine::{ENGINE_VERSION_USUAL, Piece, demand_at_most};
use cairn_protocol::checksum::Checksums;
use cairn_protocol::ids::Epoch;
use cairn_protocol::op::{EntryHeader, encode_entry_header};
use cairn_protocol::resp::Writer;
use cairn_store::Demand;

use super::{Proposer, content_bytes};
use crate::shard::replica::Replica;
use crate::shard::replica::applying::{Run, Source, begin_entry};
use crate::shard::room;

impl Replica {
    /// Has a piece logged and applied, and writes the reply. False when nothing has happened.
    pub(crate) fn stage_at_once(self: &Arc<Self>, piece: Piece<'_>, w: &mut Writer<'_>) -> bool {
        let Some(mut driver) = self.driver.try_lock() else { return false };
        let is_done = driver.log_and_apply(self, piece, w).is_some();
        drop(driver);
        // Others may have found the driver's lock taken meanwhile.
        self.drive_for_replies();
        is_done
    }
}

impl Proposer {
    fn log_and_apply(
        &mut self,
        replica: &Replica,
        piece: Piece<'_>,
        w: &mut Writer<'_>,
    ) -> Option<()> {
        let alone = replica.alone.get().filter(|alone| alone.agrees_at_once())?;
        let is_busy = replica.holds_back() || replica.scripting.has_ended() || self.long.is_some();
        let has_failed = replica.stop_reason().is_some() || replica.log.refusal().is_some();
        if is_busy || has_failed || !has_room_for(replica, piece) {
            return None;
        }
        // A piece has no use for the time, so its entry leaves the shard's clock where it is.
        let (now_ms, seed) = (replica.read().store().clock_ms(), self.seeds.next_seed());
        let header = EntryHeader {
            engine_version: ENGINE_VERSION_USUAL,
            count: 1,
            now_ms,
            seed,
            ..EntryHeader::default()
        };
        let mut head = Vec::with_capacity(128);
        encode_entry_header(&mut head, &header);
        piece.encode_head(&mut head);
        let checksums = Arc::new(Checksums::of_value(&head, piece.bytes));
        let id = alone.agree_now(&[&head, piece.bytes], Some(checksums.crc()))?;
        replica.executor.cover("pieces staged in place");
        let applied = begin_entry(replica, id, &header).and_then(|applying| {
            let mut run = Run::new(applying, Source::Piece(piece, checksums, Vec::new()));
            run.apply_or_go_back(replica, replica.engine.write()).map(|_| run.source)
        });
        match applied {
            Ok(Source::Piece(.., reply)) => w.raw(&reply),
            Ok(_) => unreachable!("a run keeps its source"),
            Err(halted) => w.error_text(&format!("MISCONF {halted}")),
        }
        Some(())
    }
}

/// Whether the limit and the pool have plenty of room for it, so that no key has to go.
fn has_room_for(replica: &Replica, piece: Piece<'_>) -> bool {
    let (evicts, engine) = (replica.eviction().is_on(), replica.read());
    let need = content_bytes(piece.bytes.len(), 1);
    let most = demand_at_most(0, 1).and(Demand::of_any_size(need));
    // A cache keeps room free for its next snapshot.
    let keeps_reserve = evicts && engine.store().newest_snapshot() != Epoch(0);
    !keeps_reserve
        && !replica.is_medium_full()
        && engine.store().room_for(need)
        && room::with_plenty(&engine, most, Demand::default()).is_some()
}
