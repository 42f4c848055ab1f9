//! Whether a lone node's writer may wait for the disk by itself. To wake the log's thread and to be woken by it takes
//! as much processor time as a quick write does. But all clients of a thread that waits for the disk wait with it.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// A write is quick if it is durable within so long.
const QUICK: Duration = Duration::from_millis(1);
/// So many writes in a row must have been quick, with no read between them.
const STREAK: u32 = 8;

/// Counts such writes.
#[derive(Debug, Default)]
pub(super) struct QuickDisk(AtomicU32);

impl QuickDisk {
    /// Whether the next write is likely to be quick, and to hold up no read.
    pub(super) fn may_be_waited_for(&self) -> bool {
        self.0.load(Ordering::Relaxed) >= STREAK
    }

    /// A write has become durable after so long.
    pub(super) fn note_write(&self, took: Duration) {
        let streak = if took < QUICK { self.0.load(Ordering::Relaxed) + 1 } else { 0 };
        self.0.store(streak.min(STREAK), Ordering::Relaxed);
    }

    /// A client has read.
    #[inline]
    pub(super) fn note_read(&self) {
        // Readers on many threads share the line as long as none of them stores.
        if self.0.load(Ordering::Relaxed) != 0 {
            self.0.store(0, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slow_write_or_one_read_gives_the_disk_back_to_the_log() {
        let (disk, quick) = (QuickDisk::default(), QUICK / 2);
        let ends: [fn(&QuickDisk); 2] = [|disk| disk.note_write(QUICK), QuickDisk::note_read];
        for end in ends {
            for _ in 0..STREAK {
                assert!(!disk.may_be_waited_for());
                disk.note_write(quick);
            }
            assert!(disk.may_be_waited_for());
            end(&disk);
        }
        assert!(!disk.may_be_waited_for());
    }
}
