//! The thread `cairn-messages`: it tells clients what happens to keys, and carries what they publish to the
//! other nodes and from them.
//!
//! It is one of its own, so that neither a message for ten thousand clients nor a node that does not
//! answer holds up anything else.

use std::io;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::{sleep, timeout};

use super::pubsub::courier;
use super::{feeds, notifications};
use crate::cluster::service::MessageTaker;
use crate::server::Shared;

/// How long a node that stops waits until the others have what its clients published.
const FAREWELL: Duration = Duration::from_millis(500);

/// The thread.
#[derive(Debug)]
pub struct Messenger {
    stop: Arc<Notify>,
    thread: JoinHandle<()>,
}

impl Messenger {
    /// Starts it; also returns what takes the messages of other nodes.
    ///
    /// # Errors
    /// When the system refuses a thread or its runtime.
    pub fn start(shared: Arc<Shared>) -> io::Result<(Messenger, MessageTaker)> {
        let (sender, arrivals) = unbounded_channel();
        let stop = Arc::new(Notify::new());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let stopped = Arc::clone(&stop);
        let (begun, beginning) = std::sync::mpsc::channel();
        let work = move || {
            runtime.block_on(async {
                tokio::select! {
                    () = notifications::tell_all(&shared, begun) => {}
                    () = feeds::follow_all(&shared) => {}
                    () = courier::meet(&shared) => {}
                    () = courier::receive(&shared, arrivals) => {}
                    () = stopped.notified() => {}
                }
                // The tasks that send go on meanwhile.
                let _ = timeout(FAREWELL, async {
                    while !shared.pubsub.neighbours.have_all() {
                        sleep(Duration::from_millis(1)).await;
                    }
                })
                .await;
            });
        };
        let thread = crate::ops::threads::named("cairn-messages").spawn(work)?;
        // The first clients come after this. Else the events of their writes are dropped with those of the log.
        let _ = beginning.recv();
        Ok((Messenger { stop, thread }, courier::taker(sender)))
    }

    /// Ends it, once the other nodes have what was published here.
    pub fn stop(self) {
        self.stop.notify_one();
        if self.thread.join().is_err() {
            tracing::error!("thread cairn-messages panicked");
        }
    }
}
