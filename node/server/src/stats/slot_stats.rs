//! CLUSTER SLOT-STATS: per-slot command costs, collected if `cluster-slot-stats-enabled` is set.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use cairn_protocol::slot::{SLOTS, SlotId};

/// The accumulated cost of the commands on a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotUsage {
    /// Execution time.
    pub nanos: u64,
    /// Bytes of the requests.
    pub bytes_in: u64,
    /// Bytes of the replies.
    pub bytes_out: u64,
}

#[derive(Debug, Default)]
struct Counters {
    nanos: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
}

/// Usage of each slot since startup or CONFIG RESETSTAT. Allocated on first use.
#[derive(Debug, Default)]
pub struct SlotStats(OnceLock<Vec<Counters>>);

impl SlotStats {
    /// Adds a command's cost to `slot`.
    pub fn add(&self, slot: SlotId, used: SlotUsage) {
        let all = || (0..SLOTS).map(|_| Counters::default()).collect();
        let counters = &self.0.get_or_init(all)[usize::from(slot.get())];
        counters.nanos.fetch_add(used.nanos, Ordering::Relaxed);
        counters.bytes_in.fetch_add(used.bytes_in, Ordering::Relaxed);
        counters.bytes_out.fetch_add(used.bytes_out, Ordering::Relaxed);
    }

    /// Returns the accumulated cost for `slot`.
    pub fn of(&self, slot: SlotId) -> SlotUsage {
        let Some(all) = self.0.get() else { return SlotUsage::default() };
        let Counters { nanos, bytes_in, bytes_out } = &all[usize::from(slot.get())];
        SlotUsage {
            nanos: nanos.load(Ordering::Relaxed),
            bytes_in: bytes_in.load(Ordering::Relaxed),
            bytes_out: bytes_out.load(Ordering::Relaxed),
        }
    }

    /// Zeroes all counters.
    pub fn reset(&self) {
        for Counters { nanos, bytes_in, bytes_out } in self.0.get().into_iter().flatten() {
            for counter in [nanos, bytes_in, bytes_out] {
                counter.store(0, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_slot_has_its_own_sum_until_a_reset() {
        let (stats, used) =
            (SlotStats::default(), SlotUsage { nanos: 5, bytes_in: 7, bytes_out: 9 });
        let slots = [0, 16383].map(|slot| SlotId::new(slot).expect("a slot"));
        stats.reset();
        stats.add(slots[1], used);
        stats.add(slots[1], used);
        let twice = SlotUsage { nanos: 10, bytes_in: 14, bytes_out: 18 };
        assert_eq!(slots.map(|slot| stats.of(slot)), [SlotUsage::default(), twice]);
        stats.reset();
        assert_eq!(stats.of(slots[1]), SlotUsage::default());
    }
}
