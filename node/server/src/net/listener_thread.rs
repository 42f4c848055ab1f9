//! A dedicated listener thread. It is separate from housekeeping, which may block on an engine
//! lock.

use std::io;
use std::thread::JoinHandle;

use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::LocalSet;

/// A listener thread with its own runtime.
#[derive(Debug)]
pub struct PortThread {
    stop: oneshot::Sender<()>,
    handle: JoinHandle<()>,
}

impl PortThread {
    /// Starts the thread. `register` adds the sockets to its runtime, and `spawn` starts their
    /// tasks on it.
    ///
    /// # Errors
    /// The thread or runtime cannot be created, or a socket cannot be registered.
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
        let handle = cairn_host::threads::named(name).spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                spawn(sockets);
                // Dropping the sender is the stop signal.
                let _ = stopped.await;
            });
        })?;
        Ok(PortThread { stop, handle })
    }

    /// Stops the thread, which cancels its tasks and closes their sockets.
    pub fn stop(self) {
        drop(self.stop);
        // A panic has been logged already.
        let _ = self.handle.join();
    }
}

/// Registers listeners with the current runtime.
///
/// # Errors
/// A listener cannot be registered.
pub fn register(listeners: Vec<std::net::TcpListener>) -> io::Result<Vec<TcpListener>> {
    listeners.into_iter().map(TcpListener::from_std).collect()
}
