//! A thread that listens at ports. The node's periodic work may wait for an engine, so it runs elsewhere.

use std::io;
use std::thread::JoinHandle;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

/// Such a thread, with a runtime of its own.
#[derive(Debug)]
pub struct PortThread {
    stop: oneshot::Sender<()>,
    handle: JoinHandle<()>,
}

impl PortThread {
    /// Starts it. `register` hands sockets to its runtime, and `spawn` begins their local tasks on the thread.
    ///
    /// # Errors
    /// The system refuses a thread, a runtime or a socket.
    pub fn start<S: Send + 'static>(
        name: &str,
        register: impl FnOnce() -> io::Result<S>,
        spawn: impl FnOnce(S) + Send + 'static,
    ) -> io::Result<PortThread> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let sockets = {
            let _within = runtime.enter();
            register()?
        };
        let (stop, stopped) = oneshot::channel();
        let handle = crate::ops::threads::named(name).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                spawn(sockets);
                // The sender is only ever dropped.
                let _ = stopped.await;
            });
        })?;
        Ok(PortThread { stop, handle })
    }

    /// Ends its tasks, and so closes their sockets.
    pub fn stop(self) {
        drop(self.stop);
        // A panic has been logged already.
        let _ = self.handle.join();
    }
}

/// Hands listeners to the current runtime.
///
/// # Errors
/// The system refuses one.
pub fn register(listeners: Vec<std::net::TcpListener>) -> io::Result<Vec<TcpListener>> {
    listeners.into_iter().map(TcpListener::from_std).collect()
}
