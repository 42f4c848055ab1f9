//! Connections on which the thread that serves clients sends short calls, and reads their replies, by itself.
//!
//! By the lane such a call would go from thread to thread and back, and each of these steps takes longer than a short
//! message does. A shortcut has no class, so its peer only answers on it. It is used only while the link for
//! replication has a trunk, and that trunk is used whenever there is no shortcut.
//!
//! This path saves 13 % of the processor time of a SET on three nodes (ARCHITECTURE.md, "Special paths").

use std::cell::Cell;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::{Connection, Endpoint};
use tokio::time::{self, Instant};

use super::socket::{self, Setup};
use super::trunk::Trunk;
use super::{Net, Peer, close_code, dial, serve};

thread_local! {
    static IS_OFFERED: Cell<bool> = const { Cell::new(false) };
}

/// Has the short calls of this thread take shortcuts, which its tokio runtime drives. For one thread of a node.
pub fn take_shortcuts() {
    IS_OFFERED.set(true);
}

/// The socket of a node's shortcuts, which is opened for the first of them.
pub(super) struct Shortcuts {
    setup: Setup,
    endpoint: Mutex<Option<Endpoint>>,
}

impl Shortcuts {
    pub(super) fn new(setup: Setup) -> Shortcuts {
        Shortcuts { setup, endpoint: Mutex::default() }
    }

    fn endpoint(&self, net: &Net) -> Option<Endpoint> {
        let mut endpoint = self.endpoint.lock();
        if endpoint.is_none() && !net.is_closed() {
            let socket = socket::open(SocketAddr::new(net.address.ip(), 0));
            *endpoint = socket.and_then(|socket| self.setup.endpoint(socket.into(), false)).ok();
        }
        endpoint.clone()
    }

    /// Ends all shortcuts.
    pub(super) fn close(&self) {
        if let Some(endpoint) = self.endpoint.lock().take() {
            endpoint.close(close_code::STOPPING, b"the node stops");
        }
    }
}

/// The shortcut to one peer.
#[derive(Default)]
pub(super) struct Shortcut {
    /// With the link's generation at the time when it was made. A restart of the peer ends both.
    open: Option<(Connection, u64)>,
    /// No other is made before that.
    dials_from: Option<Instant>,
}

impl Shortcut {
    pub(super) fn close(&mut self) {
        if let Some((connection, _)) = self.open.take() {
            connection.close(close_code::DONE, b"");
        }
    }
}

/// The shortcut to `peer`, whose link is in that `generation`, if this thread takes shortcuts and there is one that
/// answers. Else one may be begun.
pub(super) fn to(net: &Arc<Net>, peer: &Arc<Peer>, generation: u64) -> Option<Arc<Trunk>> {
    if !IS_OFFERED.get() {
        return None;
    }
    let mut shortcut = peer.shortcut.lock();
    match &shortcut.open {
        Some((open, made_in)) if *made_in == generation && open.close_reason().is_none() => {
            return net.trunk(open.stable_id()).filter(|trunk| !trunk.is_late());
        }
        _ => shortcut.close(),
    }
    let now = Instant::now();
    if shortcut.dials_from.is_none_or(|from| now >= from) {
        shortcut.dials_from = Some(now + net.limits.connect_timeout + net.limits.pause_max);
        tokio::spawn(make(Arc::clone(net), Arc::clone(peer), generation));
    }
    None
}

/// Nobody is told of a failure: the link carries the calls as before.
async fn make(net: Arc<Net>, peer: Arc<Peer>, generation: u64) {
    let places = peer.places();
    let endpoint = net.shortcuts.endpoint(&net);
    let dialled = dial::dial_from(&net, endpoint, Some(peer.node()), &places, None);
    if let Ok(Ok((connection, _))) = time::timeout(net.limits.connect_timeout, dialled).await {
        peer.shortcut.lock().open = Some((connection.clone(), generation));
        serve::serve(Arc::clone(&net), peer.node(), None, connection).await;
    }
}
