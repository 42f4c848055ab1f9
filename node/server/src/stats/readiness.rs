//! The readiness check behind `/ready` and `cairn health --ready`.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cairn_cluster::routing::shard_client::ShardClient;
use cairn_host::clock;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_protocol::command::CommandId;
use cairn_protocol::ids::{LogIndex, ShardId};
use cairn_protocol::resp::Argv;
use cairn_replica::batch::{Submission, error_code};
use cairn_replica::replica::Unready;
use parking_lot::Mutex;

use crate::Shared;

/// Timeout for the probe read through the leader, as in `cairn health`.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A node whose writes have stalled this long is not ready. Slightly longer than clients wait for a
/// leader.
pub const STALL_THRESHOLD: Duration = Duration::from_secs(12);
/// Interval between checks for stalls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Tracks how long writes have been stalled, whatever the cause.
#[derive(Debug, Default)]
pub struct WriteStalls(Mutex<StallState>);

#[derive(Debug, Default)]
struct StallState {
    /// For each replica that had pending work at the last check: its applied index, and when that
    /// index was first seen.
    stalled: BTreeMap<ShardId, (LogIndex, Instant)>,
    /// The longest time that a client had been waiting for any shard, as of the last check.
    longest_client_wait: Duration,
}

impl WriteStalls {
    /// Returns the longest ongoing stall.
    pub fn longest(&self, now: Instant) -> Duration {
        let waiting = self.0.lock();
        let of_replicas = waiting.stalled.values().map(|(_, since)| now.duration_since(*since));
        of_replicas.fold(waiting.longest_client_wait, Duration::max)
    }

    /// Returns the longest stall among the replicas selected by `counts`.
    fn longest_at(&self, now: Instant, counts: impl Fn(ShardId) -> bool) -> Duration {
        let stalled = self.0.lock().stalled.clone();
        let counted = stalled.into_iter().filter(|(shard, _)| counts(*shard));
        counted.map(|(_, (_, since))| now.duration_since(since)).max().unwrap_or_default()
    }

    /// Records the replicas that have pending work, with their applied indexes.
    fn note(&self, busy: Vec<(ShardId, LogIndex)>, longest_client_wait: Duration, now: Instant) {
        let mut waiting = self.0.lock();
        let stalled = busy.into_iter().map(|(shard, applied)| {
            let before = waiting.stalled.get(&shard).filter(|(before, _)| *before == applied);
            (shard, before.copied().unwrap_or((applied, now)))
        });
        let stalled = stalled.collect();
        *waiting = StallState { stalled, longest_client_wait };
    }
}

/// Checks for stalls forever. Takes no lock that a stalled writer could hold.
pub async fn monitor_stalls(shared: &Shared) {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let (routers, now) = (shared.shards.local(), clock::now());
        let busy = routers.iter().map(|shard| shard.replica()).filter(|one| one.has_waiting());
        let clients = shared.clients.all();
        let longest_client_wait = clients.iter().map(|client| client.shard_wait_ms(now)).max();
        shared.waits.note(
            busy.map(|replica| (replica.shard(), replica.applied())).collect(),
            Duration::from_millis(longest_client_wait.unwrap_or(0)),
            now,
        );
    }
}

/// Returns why this node is not ready, from local state only: an unhealthy replica or stalled
/// writes.
pub fn unready(shared: &Shared) -> Option<Unready> {
    let waited = match shared.peers.is_some() && shared.shards.is_sharded() {
        // An unavailable or stalled shard delays clients on all nodes, so count it only if this
        // node is at fault.
        true => shared.waits.longest_at(clock::now(), |shard| {
            shared
                .shards
                .by_id(shard)
                .is_some_and(|it| shared.shard_manager.is_at_fault(it.replica()))
        }),
        false => shared.waits.longest(clock::now()),
    };
    let stalled = (waited >= STALL_THRESHOLD)
        .then(|| format!("writes have waited for {} s", waited.as_secs()));
    // A transient reason must not hide a persistent one.
    let reasons = shared.shard_manager.unready().into_iter();
    reasons.chain(stalled.map(Unready::Other)).min_by_key(|why| *why == Unready::Behind)
}

/// Returns why this node cannot serve clients; `None` if it can. `stats` are the calling thread's.
pub async fn why_not_ready(shared: &Shared, stats: &Stats) -> Option<String> {
    if shared.stop.is_draining() {
        return Some("it is stopping".to_owned());
    }
    if let Some(why) = unready(shared) {
        return Some(why.text().to_owned());
    }
    if shared.shards.is_sharded() {
        // The first shard has no keys to read, and its replica was just found to be in sync with a
        // leader.
        return None;
    }
    // A cheap read that succeeds only on the leader or through it.
    let spec = CommandId::DbSize.spec();
    let mut submission = Submission::new();
    let mut client = ShardClient::new(shared.shards.first(), 0, stats, &mut submission);
    client.batch().push_read(spec, 0, Argv::from(&[&b"DBSIZE"[..]][..]), false);
    if tokio::time::timeout(PROBE_TIMEOUT, client.run()).await.is_err() {
        return Some(format!("no leader answered within {} s", PROBE_TIMEOUT.as_secs()));
    }
    let mut reply = Vec::new();
    client.batch().take_replies(&mut reply);
    let is_answered = !client.is_lost() && reply.first() == Some(&b':');
    (!is_answered).then(|| match error_code(&reply) {
        Some(_) => String::from_utf8_lossy(&reply).trim_start_matches('-').trim_end().to_owned(),
        None => "the leader was lost while it answered".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_waits_for_as_long_as_it_has_work_and_applies_none() {
        let (waits, start) = (WriteStalls::default(), clock::now());
        let check = |seconds, busy: &[(u32, u64)], client_seconds| {
            let now = start + Duration::from_secs(seconds);
            let busy = busy.iter().map(|(shard, index)| (ShardId(*shard), LogIndex(*index)));
            waits.note(busy.collect(), Duration::from_secs(client_seconds), now);
            waits.longest(now).as_secs()
        };
        assert_eq!(check(0, &[(0, 1), (3, 7)], 0), 0);
        assert_eq!(check(20, &[(0, 2), (3, 7)], 0), 20, "the progress of another shard is no help");
        assert_eq!(check(21, &[(0, 3), (3, 8)], 0), 0);
        assert_eq!(check(22, &[], 0), 0);
        assert_eq!(check(60, &[(3, 8)], 0), 0, "it was idle in between");
        assert_eq!(check(61, &[(3, 8)], 30), 30, "a client waits for another node");
    }
}
