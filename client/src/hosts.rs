//! The nodes that a client knows, and the order in which new connections try them.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use crate::connect::establish;
use crate::error::{Action, Error};
use crate::heartbeat::Heartbeat;
use crate::options::Options;
use crate::socket::Socket;

/// The configured hosts and their failover state. Each host is identified by its index in the
/// options.
#[derive(Debug)]
pub(crate) struct Hosts {
    pub(crate) options: Options,
    heartbeats: Vec<Mutex<Weak<Heartbeat>>>,
    preferred: AtomicUsize,
}

impl Hosts {
    pub(crate) fn new(options: Options) -> Arc<Self> {
        let heartbeats = (0..=options.other_addresses.len()).map(|_| Mutex::default()).collect();
        Arc::new(Self { options, heartbeats, preferred: AtomicUsize::new(0) })
    }

    pub(crate) fn count(&self) -> usize {
        self.heartbeats.len()
    }

    pub(crate) fn address(&self, host: usize) -> &str {
        host.checked_sub(1).map_or(&self.options.address, |at| &self.options.other_addresses[at])
    }

    /// Tries the hosts in order, starting with the preferred one, until one accepts the client.
    pub(crate) async fn connect(self: &Arc<Self>) -> Result<Socket, Error> {
        let first = self.preferred.load(Relaxed);
        let mut outcome = self.connect_to(first).await;
        for next in first + 1..first + self.count() {
            if !outcome.as_ref().is_err_and(|error| error.action() != Action::GiveUp) {
                break;
            }
            outcome = self.connect_to(next % self.count()).await;
        }
        outcome
    }

    pub(crate) async fn connect_to(self: &Arc<Self>, host: usize) -> Result<Socket, Error> {
        let address = self.address(host);
        let mut socket = establish(address, &self.options).await.inspect_err(|error| {
            tracing::debug!(host, %error, "cannot connect");
            self.deprioritize(host);
        })?;
        tracing::debug!(address, "connected");
        (socket.host, socket.heartbeat) = (host, self.heartbeat(host));
        Ok(socket)
    }

    /// Makes new connections try this host last. Without failover the order is fixed.
    pub(crate) fn deprioritize(&self, host: usize) {
        if self.options.has_failover() {
            // Many connections report the same failure, and only the first report counts.
            let next = (host + 1) % self.count();
            let _ = self.preferred.compare_exchange(host, next, Relaxed, Relaxed);
        }
    }

    /// Returns the host's heartbeat, which all connections to the host share.
    fn heartbeat(self: &Arc<Self>, host: usize) -> Option<Arc<Heartbeat>> {
        let limit = self.options.silence_timeout?;
        let mut known = self.heartbeats[host].lock().unwrap_or_else(PoisonError::into_inner);
        let running = known.upgrade().filter(|heartbeat| heartbeat.is_running());
        let heartbeat = running.unwrap_or_else(|| Heartbeat::start(self.clone(), host, limit));
        *known = Arc::downgrade(&heartbeat);
        Some(heartbeat)
    }
}
