//! Drains connections at shutdown. Received requests are answered, with timeouts for clients that
//! do not read or whose commands do not finish.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use crate::ops::{clock, host};
use crate::server::Shared;
use crate::server::clients::registry::Client;

/// How long a client may go without reading its replies.
const UNTAKEN: Duration = Duration::from_secs(1);
/// How long a client may wait for a reply; the majority may be gone, or a script may never end.
const UNANSWERED: Duration = Duration::from_secs(2);
/// Overall limit for draining.
const LONGEST: Duration = Duration::from_secs(5);
/// Interval between checks. A killed connection has until the next one to exit before it is
/// aborted.
const LOOK: Duration = Duration::from_millis(100);

/// Waits for the io threads, which end with their last connection.
pub fn drain(shared: &Shared, threads: &[JoinHandle<()>]) {
    let start = clock::now();
    let (mut looked, mut closed, mut sent) = (start, 0, BTreeMap::new());
    while !threads.iter().all(JoinHandle::is_finished) {
        let here = shared.shards.here();
        here.iter().for_each(|shard| shard.replica().drive());
        let now = clock::now();
        if now - start > LONGEST + LOOK * 5 {
            // Something that cannot be interrupted ends with the process.
            break;
        }
        if now - looked >= LOOK {
            looked = now;
            // Also stop scripts that were queued behind the last one.
            here.iter().for_each(|shard| shard.replica().end_script());
            let clients = shared.clients.all();
            note_takers(&clients, &mut sent, now);
            for client in clients {
                if client.is_killed() {
                    client.abort();
                } else if is_given_up(&client, start, now) {
                    client.kill();
                    closed += 1;
                }
            }
        }
        std::thread::sleep(Duration::from_micros(500));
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
fn note_takers(clients: &[Arc<Client>], sent: &mut BTreeMap<u64, u64>, now: Instant) {
    if clients.iter().all(|client| client.waiting_bytes() == 0) {
        return;
    }
    let queues = host::tcp_queues();
    for client in clients {
        let Some(queue) = queues.get(&host::tcp_address(client.address)) else { continue };
        if sent.insert(client.id, *queue).is_some_and(|before| before != *queue) {
            client.note_taking(now);
        }
    }
}

fn is_given_up(client: &Client, start: Instant, now: Instant) -> bool {
    let (held_up, takes) = client.held_up(now);
    let most = if takes { UNTAKEN } else { UNANSWERED };
    held_up.min(now - start) >= most || now - start >= LONGEST
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn who_takes_replies_has_longer_than_who_does_not() {
        let address = SocketAddr::from(([127, 0, 0, 1], 1));
        let client = Client::new(1, address, address, 3);
        let at = |ms| client.since + Duration::from_millis(ms);
        let start = at(60_000);
        assert!(!is_given_up(&client, start, at(61_900)), "it waits for an answer");
        assert!(is_given_up(&client, start, at(62_000)));
        client.note_output(at(50_000), 10);
        assert!(!is_given_up(&client, start, at(60_900)), "the node stops since a moment ago");
        assert!(is_given_up(&client, start, at(61_000)));
        client.note_output(at(64_500), 5);
        assert!(!is_given_up(&client, start, at(64_900)), "it has taken some");
        assert!(is_given_up(&client, start, at(65_000)));
    }
}
