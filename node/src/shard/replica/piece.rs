//! A lone node in memory stages the pieces of a long argument straight from its connection's buffer. Each is copied
//! twice then: into the log, and into the pool.
//!
//! The entry is an ordinary one, and a replay applies it like any other. A piece that would have to wait for anything,
//! or to have keys evicted, goes the ordinary way.

use std::sync::Arc;

use cairn_engine::{ENGINE_VERSION_USUAL, Piece, demand_at_most};
use cairn_protocol::ids::Epoch;
use cairn_protocol::op::{EntryHeader, encode_entry_header};
use cairn_protocol::resp::Writer;
use cairn_store::Demand;

use super::Replica;
use super::propose::{Driver, content_bytes};
use super::run::{Run, Source};
use crate::shard::room;

impl Replica {
    /// Has a piece logged and applied, and writes the reply. False when nothing has happened.
    pub(crate) fn stage_at_once(self: &Arc<Self>, piece: Piece<'_>, w: &mut Writer<'_>) -> bool {
        let Some(mut driver) = self.driver.try_lock() else { return false };
        let is_done = self.log_and_apply(&mut driver, piece, w).is_some();
        drop(driver);
        // Others may have found the driver's lock taken meanwhile.
        self.drive_for_replies();
        is_done
    }

    fn log_and_apply(
        &self,
        driver: &mut Driver,
        piece: Piece<'_>,
        w: &mut Writer<'_>,
    ) -> Option<()> {
        let alone = self.alone.get().filter(|alone| alone.agrees_at_once())?;
        let is_busy = self.holds_back() || self.has_script() || driver.long.is_some();
        let has_failed = self.stop_reason().is_some() || self.log.refusal().is_some();
        if is_busy || has_failed || !self.has_room_for(piece) {
            return None;
        }
        // A piece has no use for the time, so its entry leaves the shard's clock where it is.
        let (now_ms, seed) = (self.read().store().clock_ms(), driver.seeds.next_seed());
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
        let id = alone.agree_now(&[&head, piece.bytes])?;
        let applied = self.begin_entry(id, &header).and_then(|applying| {
            let mut run = Run::new(applying, Source::Piece(piece, Vec::new()));
            self.apply_or_go_back(self.engine.write(), &mut run).map(|_| run.source)
        });
        match applied {
            Ok(Source::Piece(_, reply)) => w.raw(&reply),
            Ok(_) => unreachable!("a run keeps its source"),
            Err(halted) => w.error_text(&format!("MISCONF {halted}")),
        }
        Some(())
    }

    /// Whether the limit and the pool have plenty of room for it, so that no key has to go.
    fn has_room_for(&self, piece: Piece<'_>) -> bool {
        let (evicts, engine) = (self.eviction().is_on(), self.read());
        let need = content_bytes(piece.bytes.len(), 1);
        let most = demand_at_most(0, 1).and(Demand::of_any_size(need));
        // A cache keeps room free for its next snapshot.
        let keeps_reserve = evicts && engine.store().newest_snapshot() != Epoch(0);
        !keeps_reserve
            && !self.is_medium_full()
            && engine.store().room_for(need)
            && room::with_plenty(&engine, most, Demand::default()).is_some()
    }
}
