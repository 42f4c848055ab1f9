//! Measures how much of its node's memory a replica uses.

use cairn_engine::{Engine, UnitState};
use cairn_protocol::ids::LogIndex;
use cairn_protocol::slot_map::UnitRange;

use crate::eviction;

/// A replica's use of memory.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Usage {
    /// Content that counts against the node's memory.
    pub data_bytes: u64,
    /// Content that is migrating, and counts against no limit.
    pub transit_bytes: u64,
    /// Snapshot data beyond the pool's headroom. Other shards cannot use this memory.
    pub retained_bytes: u64,
    pub has_snapshots: bool,
    /// Whether clients can store keys in the shard.
    pub owns_units: bool,
    /// The last entry included.
    pub applied: LogIndex,
}

/// Caches the parts of [`Usage`] that are too slow to compute for every entry.
#[derive(Debug, Default)]
pub(super) struct UsageMeter {
    ownership: Vec<(UnitRange, UnitState)>,
    imports_applied: u64,
    hidden_bytes: u64,
    last: Usage,
}

impl UsageMeter {
    /// Returns the usage, and whether ownership has changed since the last call.
    pub fn measure(&mut self, engine: &Engine) -> (Usage, bool) {
        let (store, units) = (engine.store(), engine.units());
        let (is_first, is_changed) =
            (self.ownership.is_empty(), units.runs().ne(self.ownership.iter().copied()));
        if is_changed {
            self.ownership = units.runs().collect();
            self.last.owns_units =
                units.runs().any(|(_, it)| matches!(it, UnitState::Owned | UnitState::Paused));
        }
        if is_changed || self.imports_applied != engine.imports_applied() {
            self.imports_applied = engine.imports_applied();
            self.hidden_bytes = engine.bytes_in_transit();
        }
        let (content_bytes, pool) = (store.content_bytes(), store.usage());
        let transit_bytes = self.hidden_bytes.min(content_bytes);
        let has_snapshots = pool.kept_bytes > 0 || store.view().totals().snapshots > 0;
        let mut retained_bytes = 0;
        if has_snapshots {
            let limit_bytes = eviction::limit_for(engine, pool.live_bytes + pool.kept_bytes);
            retained_bytes = limit_bytes.saturating_sub(content_bytes);
            if store.has_dropped() || units.is_importing() {
                // The pool also holds deleted trees, or history that the source still counts.
                retained_bytes = retained_bytes.min(self.last.retained_bytes);
            }
        }
        self.last = Usage {
            data_bytes: content_bytes - transit_bytes,
            transit_bytes,
            retained_bytes,
            has_snapshots,
            applied: store.applied().1,
            ..self.last
        };
        (self.last, is_changed && !is_first)
    }
}
