//! Fast path: connections on which the thread that serves clients sends small calls and reads their
//! replies directly.
//!
//! Going through the I/O thread takes two thread handoffs, each slower than a small message. A
//! fast-path connection has no class, so the peer only replies on it. It is used only while the
//! replication link has a multiplexed stream, which is also the fallback.
//!
//! This path saves 13% of the CPU time of a SET on three nodes (ARCHITECTURE.md, "Special paths").

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::{Connection, Endpoint};
use tokio::time::{self, Instant};

use super::mux::MuxStream;
use super::socket::{self, EndpointSetup};
use super::{Net, Peer, close_code, dial, serve};

thread_local! {
    static IS_OFFERED: Cell<bool> = const { Cell::new(false) };
}

/// Enables the fast path for this thread's small calls, driven by its tokio runtime. Call on one
/// thread per node.
pub fn enable_fast_path() {
    IS_OFFERED.set(true);
}

/// The node's fast-path endpoint, opened on first use.
pub(super) struct FastPathEndpoint {
    setup: EndpointSetup,
    endpoint: Mutex<Option<Endpoint>>,
}

impl FastPathEndpoint {
    pub(super) fn new(setup: EndpointSetup) -> FastPathEndpoint {
        FastPathEndpoint { setup, endpoint: Mutex::default() }
    }

    fn endpoint(&self, net: &Net) -> Option<Endpoint> {
        let mut endpoint = self.endpoint.lock();
        if endpoint.is_none() && !net.is_closed() {
            let socket = socket::open(SocketAddr::new(net.address.ip(), 0));
            *endpoint = socket.and_then(|socket| self.setup.endpoint(socket.into(), false)).ok();
        }
        endpoint.clone()
    }

    /// Closes all fast-path connections.
    pub(super) fn close(&self) {
        if let Some(endpoint) = self.endpoint.lock().take() {
            endpoint.close(close_code::STOPPING, b"the node stops");
        }
    }
}

/// The fast-path connection to one peer.
#[derive(Default)]
pub(super) struct FastPath {
    /// The connection, with the replication link's generation (reconnect count) when it was opened.
    /// If the link has since reconnected, the peer may have restarted, so this connection is
    /// discarded.
    open: Option<(Connection, u64)>,
    /// Earliest time for the next connection attempt.
    next_dial_at: Option<Instant>,
}

impl FastPath {
    pub(super) fn close(&mut self) {
        if let Some((connection, _)) = self.open.take() {
            connection.close(close_code::DONE, b"");
        }
    }
}

/// Returns the fast-path stream to `peer`, provided that this thread uses the fast path, the stream
/// is responsive, and it was opened in the link's current `generation`. Otherwise returns `None`,
/// and may start connecting.
pub(super) fn stream_to(
    net: &Arc<Net>,
    peer: &Arc<Peer>,
    generation: u64,
) -> Option<Arc<MuxStream>> {
    if !IS_OFFERED.get() {
        return None;
    }
    let mut fast_path = peer.fast_path.lock();
    match &fast_path.open {
        Some((open, opened_in)) if *opened_in == generation && open.close_reason().is_none() => {
            return net.mux_stream(open.stable_id()).filter(|mux| !mux.is_late());
        }
        _ => fast_path.close(),
    }
    let now = Instant::now();
    if fast_path.next_dial_at.is_none_or(|from| now >= from) {
        fast_path.next_dial_at = Some(now + net.limits.connect_timeout + net.limits.backoff_max);
        tokio::spawn(connect(Arc::clone(net), Arc::clone(peer), generation));
    }
    None
}

/// Opens a fast-path connection. Failures are silent: calls keep using the link.
async fn connect(net: Arc<Net>, peer: Arc<Peer>, generation: u64) {
    let addresses = peer.addresses();
    let endpoint = net.fast_path_endpoint.endpoint(&net);
    let dialled = dial::dial_from(&net, endpoint, Some(peer.node()), &addresses, None);
    if let Ok(Ok((connection, _))) = time::timeout(net.limits.connect_timeout, dialled).await {
        peer.fast_path.lock().open = Some((connection.clone(), generation));
        serve::serve(Arc::clone(&net), peer.node(), None, connection).await;
    }
}
