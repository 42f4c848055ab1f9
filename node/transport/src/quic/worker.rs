//! A worker's own connections, on which it sends its shards' replication calls.
//!
//! Worker N dials from its own port, and reaches worker N of the peer, modulo that node's count.
//! Such a connection has no class, so the peer only replies on it. It is used only while the
//! replication link has a multiplexed stream, which is also the fallback.
//!
//! The first worker's thread has the links. Its own connections are driven by the thread that serves
//! clients, for that thread's small calls. This *inline transport* saves two thread handoffs
//! (ARCHITECTURE.md, "Special paths").

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::{Connection, Endpoint};
use tokio::time::{self, Instant};

use super::io_runtime::IoRuntime;
use super::mux::MuxStream;
use super::{Net, Peer, close_code, dial, serve, socket};

thread_local! {
    static IS_INLINE: Cell<bool> = const { Cell::new(false) };
}

/// Lets this thread's tokio runtime drive the inline transport. Call on one thread per node.
pub fn enable_inline_transport() {
    IS_INLINE.set(true);
}

/// A worker's network thread and endpoints.
pub(super) struct Worker {
    pub io: IoRuntime,
    /// Opened on first use. The kernel coalesces the packets between two ports, so those for
    /// different workers must come from different ports.
    outgoing: Mutex<Option<Endpoint>>,
}

impl Worker {
    pub(super) fn new(io: IoRuntime) -> Worker {
        Worker { io, outgoing: Mutex::default() }
    }

    fn outgoing(&self, net: &Net) -> Option<Endpoint> {
        let mut endpoint = self.outgoing.lock();
        if endpoint.is_none() && !net.is_closed() {
            let socket = socket::open(SocketAddr::new(net.address.ip(), 0));
            *endpoint = socket.and_then(|socket| net.setup.endpoint(socket.into(), None)).ok();
        }
        endpoint.clone()
    }

    /// Closes the worker's own connections.
    pub(super) fn disconnect(&self) {
        if let Some(endpoint) = self.outgoing.lock().take() {
            endpoint.close(close_code::STOPPING, b"the node stops");
        }
    }
}

/// A worker's connection to one peer.
#[derive(Default)]
pub(super) struct WorkerLink {
    /// The connection, with the replication link's generation (reconnect count) when it was opened.
    /// If the link has since reconnected, the peer may have restarted, so this connection is
    /// discarded.
    open: Option<(Connection, u64)>,
    /// Earliest time for the next connection attempt.
    next_dial_at: Option<Instant>,
}

impl WorkerLink {
    pub(super) fn close(&mut self) {
        if let Some((connection, _)) = self.open.take() {
            connection.close(close_code::DONE, b"");
        }
    }
}

/// Returns a worker's stream to `peer`, provided that this thread may use it, that it is responsive,
/// and that it was opened in the link's current `generation`. Otherwise returns `None`, and may
/// start connecting.
pub(super) fn stream_to(
    net: &Arc<Net>,
    peer: &Arc<Peer>,
    worker: usize,
    generation: u64,
) -> Option<Arc<MuxStream>> {
    if worker == 0 && !IS_INLINE.get() {
        return None;
    }
    let mut link = peer.worker_links[worker].lock();
    match &link.open {
        Some((open, opened_in)) if *opened_in == generation && open.close_reason().is_none() => {
            return net.mux_stream(open.stable_id()).filter(|mux| !mux.is_late());
        }
        _ => link.close(),
    }
    let now = Instant::now();
    if link.next_dial_at.is_none_or(|from| now >= from) {
        link.next_dial_at = Some(now + net.limits.connect_timeout + net.limits.backoff_max);
        let connecting = connect(Arc::clone(net), Arc::clone(peer), worker, generation);
        match worker {
            0 => tokio::spawn(connecting),
            _ => net.workers[worker].io.runtime.spawn(connecting),
        };
    }
    None
}

/// Opens a worker's connection. Failures are silent: calls keep using the link.
async fn connect(net: Arc<Net>, peer: Arc<Peer>, worker: usize, generation: u64) {
    let (addresses, from) = (peer.addresses(), (net.workers[worker].outgoing(&net), worker));
    let dialled = dial::dial_from(&net, from, Some(peer.node()), &addresses, None);
    if let Ok(Ok((connection, _))) = time::timeout(net.limits.connect_timeout, dialled).await {
        peer.worker_links[worker].lock().open = Some((connection.clone(), generation));
        if net.peer(peer.node()).is_none_or(|current| !Arc::ptr_eq(&current, &peer)) {
            // The peer was removed meanwhile.
            return peer.disconnect();
        }
        serve::serve(Arc::clone(&net), peer.node(), None, connection).await;
    }
}
