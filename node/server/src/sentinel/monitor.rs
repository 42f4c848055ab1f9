//! Tracks the leader: publishes changes, and makes a partitioned node's clients move to other
//! Sentinels.

use std::cell::Cell;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::ids::NodeId;
use tokio::sync::{broadcast, watch};
use tokio::time::sleep;

use super::cluster_view::{Deployment, Event};
use crate::Shared;

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A subscriber that lags by this many events is closed.
const EVENTS_MAX: usize = 1024;
/// Queries wait for a new leader for this many election timeouts after the last one was lost.
const ELECTION_WAIT_TIMEOUTS: u32 = 3;
/// After this many election timeouts without a leader, the node counts as partitioned.
const PARTITION_TIMEOUTS: u32 = 6;

/// State shared by all Sentinel connections.
pub(super) struct Monitor {
    pub shared: Arc<Shared>,
    /// The master's name.
    pub name: String,
    pub events: broadcast::Sender<Event>,
    /// The last known leader.
    master: Cell<Option<NodeId>>,
    /// When the master last changed.
    pub switched: Cell<Instant>,
    /// When the leader was first found missing.
    lost: Cell<Option<Instant>>,
    is_partitioned: watch::Sender<bool>,
}

impl Monitor {
    pub fn new(shared: Arc<Shared>) -> Monitor {
        Monitor {
            name: shared.config.get().sentinel.master_name.clone(),
            shared,
            events: broadcast::Sender::new(EVENTS_MAX),
            master: Cell::new(None),
            switched: Cell::new(clock::now()),
            lost: Cell::new(None),
            is_partitioned: watch::Sender::new(false),
        }
    }

    /// Returns the current cluster state for a client connected to `local`.
    pub fn observe(&self, local: IpAddr) -> Option<Deployment> {
        let seen = Deployment::of(&self.shared, self.master.get(), local)?;
        let master = Some(seen.master.node);
        if seen.master.is_up && self.master.replace(master) != master {
            self.switched.set(clock::now());
        }
        self.lost.set((!seen.master.is_up).then(|| self.lost.get().unwrap_or_else(clock::now)));
        Some(seen)
    }

    /// Like `observe`, but waits for an ongoing election. Clients handle a short delay better than "no
    /// master".
    pub async fn observe_after_election(&self, local: IpAddr) -> Option<Deployment> {
        let mut backoff = Backoff::fast();
        loop {
            let seen = self.observe(local)?;
            if seen.master.is_up || self.is_lost_for(&seen, ELECTION_WAIT_TIMEOUTS) {
                return Some(seen);
            }
            backoff.wait().await;
        }
    }

    fn is_lost_for(&self, seen: &Deployment, timeouts: u32) -> bool {
        let longest = Duration::from_millis(seen.election_ms) * timeouts;
        self.lost.get().is_some_and(|lost| lost.elapsed() >= longest)
    }

    /// Resolves when this node is partitioned; immediately if it already is.
    pub async fn until_partitioned(&self) {
        // Cannot fail, since `self` owns the sender.
        let _ = self.is_partitioned.subscribe().wait_for(|is_partitioned| *is_partitioned).await;
    }

    /// Publishes changes for as long as the node runs.
    pub async fn watch(&self) {
        let (mut before, mut was_led) = (None, false);
        while self.shared.peers.is_some() {
            sleep(POLL_INTERVAL).await;
            // Only a standalone node uses the local address.
            let seen = self.observe(Ipv4Addr::UNSPECIFIED.into());
            // A joining node knows no members yet, and counts as partitioned.
            let is_partitioned =
                seen.as_ref().is_none_or(|seen| self.is_lost_for(seen, PARTITION_TIMEOUTS));
            self.is_partitioned
                .send_if_modified(|was| std::mem::replace(was, is_partitioned) != is_partitioned);
            let Some(seen) = seen else { continue };
            for event in before.iter().flat_map(|before| seen.events_since(before, &self.name)) {
                // Fails only if there are no subscribers.
                let _ = self.events.send(event);
            }
            was_led |= seen.master.is_up;
            if is_partitioned && std::mem::take(&mut was_led) {
                self.close_data_clients();
            }
            before = Some(seen);
        }
        std::future::pending().await
    }

    /// Disconnects the clients of the data port. Most libraries query Sentinel again only after a
    /// disconnect. They must not get CLUSTERDOWN first, which terminates a Celery worker.
    fn close_data_clients(&self) {
        let mut clients = self.shared.clients.all();
        let port = self.shared.identity.port;
        clients.retain(|client| client.unixsocket.is_none() && client.local.port() == port);
        clients.iter().for_each(|client| client.hang_up());
        tracing::warn!(
            "this node cannot reach a leader: closing {} clients, so that they ask a Sentinel for \
             another",
            clients.len()
        );
    }
}
