//! Detects an unresponsive node whose connections stay open.
//!
//! Pings use a dedicated connection, so a slow or blocked command is not mistaken for a failure,
//! and requests need no timers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::cmd::Cmd;
use crate::connect::open;
use crate::error::{Error, connection_lost};
use crate::handshake::perform_handshake;
use crate::hosts::Hosts;
use crate::options::Options;
use crate::socket::Socket;

const PINGS_PER_TIMEOUT: u32 = 5;

/// Dropping this stops the pings. The channel closes when the node becomes unresponsive.
#[derive(Debug)]
pub(crate) struct Heartbeat(watch::Receiver<()>);

impl Heartbeat {
    pub(crate) fn start(hosts: Arc<Hosts>, host: usize, limit: Duration) -> Arc<Self> {
        let (alive, receiver) = watch::channel(());
        tokio::spawn(async move {
            let address = hosts.address(host);
            tokio::select! {
                () = alive.closed() => {}
                () = ping_until_timeout(address, &hosts.options, limit) => {
                    tracing::warn!(address, "leaving a silent node");
                    hosts.deprioritize(host);
                }
            }
        });
        Arc::new(Self(receiver))
    }

    pub(crate) fn is_running(&self) -> bool {
        self.0.has_changed().is_ok()
    }
}

/// Waits until the node is unresponsive. Never completes without a heartbeat.
pub(crate) async fn wait_until_unresponsive(heartbeat: Option<Arc<Heartbeat>>) -> Error {
    let Some(heartbeat) = heartbeat else { return std::future::pending().await };
    let _closed = heartbeat.0.clone().changed().await;
    connection_lost(io::Error::new(io::ErrorKind::TimedOut, "the node is silent"))
}

async fn ping_until_timeout(address: &str, options: &Options, limit: Duration) {
    let mut socket = None;
    while let Ok(answered) = timeout(limit, ping(socket, address, options)).await {
        // Keep pinging even if the connection was refused: a node that is stopping or at its
        // connection limit still serves its existing clients.
        socket = answered;
        sleep(limit / PINGS_PER_TIMEOUT).await;
    }
}

/// Pings the node, connecting first if needed. Returns the socket to reuse for the next ping.
async fn ping(socket: Option<Socket>, address: &str, options: &Options) -> Option<Socket> {
    if let Some(mut socket) = socket {
        return socket.round_trip(&[Cmd::new("PING")]).await.ok().map(|_| socket);
    }
    let mut socket = open(address, options).await.ok()?;
    // An error reply, such as after a password change, also proves liveness.
    let _ = perform_handshake(&mut socket, options).await;
    Some(socket)
}
