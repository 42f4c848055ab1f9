//! Drains connections at shutdown. Received requests are answered, with timeouts for clients that
//! do not read or whose commands do not finish.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use cairn_host::{clock, host};

use crate::Shared;
use crate::clients::registry::Client;

/// How long a client may go without reading its replies.
const READ_STALL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a client may wait for a reply; the majority may be gone, or a script may never end.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);
/// Overall limit for draining.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval at which a stopping node drives its replicas.
pub const DRIVE_INTERVAL: Duration = Duration::from_micros(500);
/// Interval between checks. A killed connection is aborted if it has not exited by the next check.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Waits for the I/O threads, each of which exits when its last connection closes.
pub fn drain(shared: &Shared, threads: &[JoinHandle<()>]) {
    let start = clock::now();
    let (mut checked_at, mut closed, mut sent) = (start, 0, BTreeMap::new());
    while !threads.iter().all(JoinHandle::is_finished) {
        let routers = shared.shards.local();
        routers.iter().for_each(|shard| shard.replica().drive());
        let now = clock::now();
        if now - start > DRAIN_TIMEOUT + POLL_INTERVAL * 5 {
            // Uninterruptible work ends when the process exits.
            break;
        }
        if now - checked_at >= POLL_INTERVAL {
            checked_at = now;
            // Also stop scripts that were queued behind the last one.
            routers.iter().for_each(|shard| shard.replica().kill_script());
            let clients = shared.clients.all();
            detect_read_progress(&clients, &mut sent, now);
            for client in clients {
                if client.is_killed() {
                    client.abort();
                } else if has_timed_out(&client, start, now) {
                    client.kill();
                    closed += 1;
                }
            }
        }
        std::thread::sleep(DRIVE_INTERVAL);
    }
    if closed > 0 {
        tracing::warn!(
            "closed {closed} clients that were not reading their replies, or were waiting for a \
             quorum or another server"
        );
    }
}

/// Detects read progress by comparing the kernel's send queues with the last values in `sent`.
/// Writability is too coarse: it returns only after a third of the buffer, possibly megabytes, has
/// drained.
pub(super) fn detect_read_progress(
    clients: &[Arc<Client>],
    sent: &mut BTreeMap<u64, u64>,
    now: Instant,
) {
    if clients.iter().all(|client| client.waiting_bytes() == 0) {
        return;
    }
    let queues = host::tcp_queues();
    for client in clients {
        let Some(queue) = queues.get(&host::tcp_address(client.address)) else { continue };
        if sent.insert(client.id, *queue).is_some_and(|before| before != *queue) {
            client.note_output_progress(now);
        }
    }
}

fn has_timed_out(client: &Client, start: Instant, now: Instant) -> bool {
    let (stalled, has_output) = client.stall_time(now);
    let timeout = if has_output { READ_STALL_TIMEOUT } else { REPLY_TIMEOUT };
    stalled.min(now - start) >= timeout || now - start >= DRAIN_TIMEOUT
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn a_client_that_reads_gets_more_time() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Client::new(1, address, address, 3);
        let at = |ms| client.since + Duration::from_millis(ms);
        let start = at(60_000);
        assert!(!has_timed_out(&client, start, at(61_900)), "it waits for an answer");
        assert!(has_timed_out(&client, start, at(62_000)));
        client.note_output(at(50_000), 10);
        assert!(!has_timed_out(&client, start, at(60_900)), "the node stops since a moment ago");
        assert!(has_timed_out(&client, start, at(61_000)));
        client.note_output(at(64_500), 5);
        assert!(!has_timed_out(&client, start, at(64_900)), "it has taken some");
        assert!(has_timed_out(&client, start, at(65_000)));
    }
}
