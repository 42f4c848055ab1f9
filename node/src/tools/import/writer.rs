//! The connection that carries replicated writes to the target, in order.
//!
//! A source may be idle for hours, and servers, load balancers and firewalls close idle
//! connections. So the target is pinged every second, and reconnected if necessary while no request
//! is in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_protocol::resp::Value;

use super::REPLY_TIMEOUT;
use crate::ops::clock;
use crate::ops::config::HealthArgs;
use crate::tools::peer::Peer;

/// Interval between PINGs on an idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Total time to retry an unreachable target, and the delay between attempts.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// A connection to the target, with keepalive.
pub(super) struct Writer {
    node: Arc<HealthArgs>,
    peer: Peer,
    used: Instant,
}

impl Writer {
    /// Connects to a node.
    ///
    /// # Errors
    /// The connection fails.
    pub(super) fn connect(node: &Arc<HealthArgs>) -> Result<Writer, String> {
        let peer = Peer::connect(node, REPLY_TIMEOUT)?;
        Ok(Writer { node: Arc::clone(node), peer, used: clock::now() })
    }

    /// Returns the target's address, for messages.
    pub(super) fn address(&self) -> &str {
        &self.peer.place
    }

    /// Checks the connection. If it is broken, reconnects, selects `db` and returns the reason. No
    /// request may be in flight.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub(super) fn keep_alive(
        &mut self,
        db: u64,
        is_ended: &AtomicBool,
    ) -> Result<Option<String>, String> {
        if self.used.elapsed() < PING_INTERVAL && !self.peer.is_closed() {
            return Ok(None);
        }
        let answer = self.peer.send(&[b"PING"]).and_then(|()| self.peer.receive());
        self.used = clock::now();
        let Err(why) = answer else { return Ok(None) };
        let (start, db) = (clock::now(), db.to_string());
        loop {
            let made = Peer::connect(&self.node, REPLY_TIMEOUT);
            match made.and_then(|mut peer| peer.request(&[b"SELECT", db.as_bytes()]).map(|_| peer))
            {
                Ok(peer) => {
                    (self.peer, self.used) = (peer, clock::now());
                    return Ok(Some(why));
                }
                Err(_)
                    if start.elapsed() < RECONNECT_TIMEOUT && !is_ended.load(Ordering::Relaxed) =>
                {
                    std::thread::sleep(RETRY_DELAY);
                }
                Err(more) => return Err(format!("{why}, and then {more}")),
            }
        }
    }

    /// Sends requests.
    ///
    /// # Errors
    /// The connection is broken. It is then unknown which requests were applied.
    pub(super) fn write(&mut self, requests: &[u8]) -> Result<(), String> {
        self.peer.write(requests).map_err(|why| unknown_outcome_message(&why))
    }

    /// Reads the next reply.
    ///
    /// # Errors
    /// See [`Writer::write`].
    pub(super) fn receive(&mut self) -> Result<Value, String> {
        self.used = clock::now();
        self.peer.receive().map_err(|why| unknown_outcome_message(&why))
    }
}

fn unknown_outcome_message(why: &str) -> String {
    format!("{why}. It is unknown which of the last writes it has: start over with --replace")
}
