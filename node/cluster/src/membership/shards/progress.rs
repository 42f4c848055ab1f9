//! Estimates when the running migrations and replica moves will end.

use std::collections::VecDeque;
use std::time::Duration;

use cairn_protocol::ids::ShardId;
use cairn_protocol::slot_map::ShardMap;
use cairn_raft::runtime::Instant;

use super::ShardManager;
use super::plan::ClusterView;
use crate::membership::placement::forecast;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The rate is averaged over this many samples. A replica counts only once it has arrived, which
/// can take minutes.
const SAMPLES_MAX: usize = 300;

/// Recent samples of the bytes that remain to be copied.
#[derive(Debug, Default)]
pub(super) struct Progress {
    samples: VecDeque<(Instant, u64)>,
}

impl Progress {
    fn record(&mut self, now: Instant, remaining_bytes: u64) {
        // Start over when work is added or complete.
        let is_smaller = self.samples.front().is_some_and(|(_, first)| remaining_bytes <= *first);
        if !is_smaller || remaining_bytes == 0 {
            self.samples.clear();
        } else if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back((now, remaining_bytes));
    }

    /// Extrapolates the rate of the later half of the samples, because a migration speeds up as its
    /// source empties, or else of all. Returns `None` if nothing was copied lately.
    pub fn seconds_left(&self, now: Instant, remaining_bytes: u64) -> Option<u64> {
        let starts = [self.samples.len().saturating_sub(1) / 2, 0].map(|at| self.samples.get(at));
        let (since, before) = *starts.into_iter().flatten().find(|it| it.1 > remaining_bytes)?;
        let copied = before - remaining_bytes;
        let seconds = (now - since).as_secs_f64() * remaining_bytes as f64 / copied as f64;
        (remaining_bytes > 0).then_some(seconds.ceil() as u64)
    }
}

/// Returns the size of the keys still to migrate and of the replicas still to be copied.
pub(super) fn remaining_bytes(map: &ShardMap, seen: &ClusterView) -> u64 {
    let of_shard = |shard: &ShardId| {
        let led = seen.led.get(shard)?;
        let nodes = map.shards.get(shard).into_iter().flat_map(|placed| &placed.nodes);
        let joining = nodes.filter(|node| !led.voters.contains(node)).count() as u64;
        Some(led.leaving_bytes + led.bytes * joining)
    };
    let started: u64 = map.shards.keys().chain([&ShardId::FIRST]).filter_map(of_shard).sum();
    started + forecast(&seen.placement_state(map)).copy_bytes
}

impl ShardManager {
    /// Takes a sample if one is due.
    pub(super) fn sample_progress(&self) {
        let last = self.progress.lock().samples.back().map(|(at, _)| *at);
        if self.shards.is_sharded() && last.is_none_or(|at| self.now() - at >= SAMPLE_INTERVAL) {
            let remaining_bytes = remaining_bytes(&self.shards.table().map, &self.local_view());
            self.progress.lock().record(self.now(), remaining_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_estimate_follows_the_rate_of_the_current_work() {
        let mut progress = Progress::default();
        for (second, bytes, wanted) in [
            (0, 0, None),
            (10, 100, None),
            (11, 100, None),
            (12, 80, Some(4)),
            (20, 50, Some(9)),
            (21, 500, None),
            (22, 400, Some(4)),
            (23, 0, None),
        ] {
            let now = Instant::from_nanos(0) + Duration::from_secs(second);
            progress.record(now, bytes);
            assert_eq!(progress.seconds_left(now, bytes), wanted, "at {second} s");
        }
    }
}
