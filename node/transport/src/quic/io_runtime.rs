//! A network thread: a single-threaded runtime that drives an endpoint.

use std::net::UdpSocket;
use std::thread::JoinHandle;

use cairn_host::{threads, workers};
use parking_lot::Mutex;
use quinn::Endpoint;
use tokio::runtime::Handle;
use tokio::sync::{oneshot, watch};
use tokio::time;

use super::socket::EndpointSetup;
use super::{CLOSE_TIMEOUT, NetError, close_code};

/// A runtime and the endpoint it drives.
pub(super) struct IoRuntime {
    pub runtime: Handle,
    /// `None` once the endpoint is closed.
    endpoint: Mutex<Option<Endpoint>>,
    /// This channel closes once the thread has exited and released its socket.
    ended: watch::Receiver<()>,
    stop: Mutex<Option<oneshot::Sender<()>>>,
}

/// Joins an I/O runtime's thread on drop.
pub(super) struct IoThread {
    name: &'static str,
    thread: Option<JoinHandle<()>>,
}

impl IoRuntime {
    /// Starts a thread that drives an endpoint on `socket`, if any. A worker's accepts connections.
    pub fn start(
        name: &'static str,
        worker: Option<usize>,
        socket: Option<UdpSocket>,
        setup: &EndpointSetup,
    ) -> Result<(IoRuntime, IoThread), NetError> {
        let failed = |source| NetError::Thread { name, source };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let endpoint = {
            let _inside = runtime.enter();
            socket.map(|socket| setup.endpoint(socket, worker)).transpose().map_err(failed)?
        };
        let (stop, stopped) = oneshot::channel();
        let (ending, ended) = watch::channel(());
        let handle = runtime.handle().clone();
        let worker = worker.unwrap_or_default();
        let thread = threads::named(workers::thread_name(name, worker))
            .spawn(move || {
                workers::set_current(worker);
                // An error means that the stop handle was dropped.
                let _ = runtime.block_on(stopped);
                runtime.shutdown_background();
                drop(ending);
            })
            .map_err(failed)?;
        let (endpoint, stop) = (Mutex::new(endpoint), Mutex::new(Some(stop)));
        let io = IoRuntime { runtime: handle, endpoint, ended, stop };
        Ok((io, IoThread { name, thread: Some(thread) }))
    }

    pub fn endpoint(&self) -> Option<Endpoint> {
        self.endpoint.lock().clone()
    }

    pub fn stop(&self) {
        *self.endpoint.lock() = None;
        if let Some(stop) = self.stop.lock().take() {
            // Fails only if the thread has already exited.
            let _ = stop.send(());
        }
    }

    /// Notifies the peers, waits up to [`CLOSE_TIMEOUT`] for the connections to drain, and stops
    /// the thread.
    pub async fn close(&self) {
        if let Some(endpoint) = self.endpoint() {
            let closing = self.runtime.spawn(async move {
                endpoint.close(close_code::STOPPING, b"the node stops");
                let _ = time::timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;
            });
            let _ = closing.await;
        }
        self.stop();
        while self.ended.clone().changed().await.is_ok() {}
    }
}

impl Drop for IoThread {
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        // A handler may drop the last reference, and a thread cannot join itself.
        if thread.thread().id() != std::thread::current().id() && thread.join().is_err() {
            tracing::error!("thread {} panicked", self.name);
        }
    }
}
