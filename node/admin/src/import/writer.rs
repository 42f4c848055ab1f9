//! The connection that carries replicated writes to the target, in order.
//!
//! A source may be idle for hours, and servers, load balancers and firewalls close idle
//! connections. So the target is pinged every second, and reconnected if necessary while no request
//! is in flight.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::resp::Value;

use super::REPLY_TIMEOUT;
use crate::args::ConnectArgs;
use crate::connection::Client;

/// Interval between PINGs on an idle connection.
const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Total time to retry an unreachable target.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A connection to the target, with keepalive.
pub(super) struct Writer {
    node: Arc<ConnectArgs>,
    client: Client,
    used_at: Instant,
}

impl Writer {
    /// Connects to a node.
    ///
    /// # Errors
    /// The connection fails.
    pub(super) fn connect(node: &Arc<ConnectArgs>) -> Result<Writer, String> {
        let client = Client::connect(node, REPLY_TIMEOUT)?;
        Ok(Writer { node: Arc::clone(node), client, used_at: clock::now() })
    }

    /// Returns the target's address, for messages.
    pub(super) fn address(&self) -> &str {
        self.client.address()
    }

    /// Checks the connection. If it is broken, reconnects, selects `db` and returns the reason. No
    /// request may be in flight.
    ///
    /// # Errors
    /// The target stays unreachable.
    pub(super) fn keep_alive(
        &mut self,
        db: u64,
        is_stopping: &AtomicBool,
    ) -> Result<Option<String>, String> {
        if self.used_at.elapsed() < PING_INTERVAL && self.client.raw.is_idle() {
            return Ok(None);
        }
        let reply = self.client.call_raw(&[b"PING"]);
        self.used_at = clock::now();
        let Err(why) = reply else { return Ok(None) };
        let (start, mut backoff) = (clock::now(), Backoff::slow());
        loop {
            let connected = Client::connect(&self.node, REPLY_TIMEOUT);
            match connected.and_then(|mut client| client.select(db).map(|()| client)) {
                Ok(client) => {
                    (self.client, self.used_at) = (client, clock::now());
                    return Ok(Some(why));
                }
                Err(_)
                    if start.elapsed() < RECONNECT_TIMEOUT
                        && !is_stopping.load(Ordering::Relaxed) =>
                {
                    backoff.wait_blocking();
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
        self.client.send_encoded(requests).map_err(|why| unknown_outcome_message(&why))
    }

    /// Reads the next reply.
    ///
    /// # Errors
    /// See [`Writer::write`].
    pub(super) fn receive(&mut self) -> Result<Value, String> {
        self.used_at = clock::now();
        self.client.receive().map_err(|why| unknown_outcome_message(&why))
    }
}

fn unknown_outcome_message(why: &str) -> String {
    format!("{why}. It is unknown which of the last writes it has: start over with --replace")
}
