//! Shutdown requests: from a signal, SHUTDOWN or a failed shard.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// The reason for a shutdown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StopReason {
    /// The named signal was received.
    Signal(&'static str),
    /// A client sent SHUTDOWN.
    Command,
    /// A shard has failed; the message gives the cause and a remedy.
    Failed(String),
}

/// A one-shot, thread-safe shutdown signal.
#[derive(Debug, Default)]
pub struct Stop {
    why: OnceLock<StopReason>,
    requested: Notify,
    is_draining: AtomicBool,
}

impl Stop {
    /// Requests a shutdown. The first reason wins.
    pub fn request(&self, why: StopReason) {
        if self.why.set(why).is_ok() {
            self.requested.notify_one();
        }
    }

    /// Starts draining: each connection closes after answering what it has received. Call this
    /// after transferring leadership, so that reconnecting clients find a leader.
    pub fn begin_draining(&self) {
        self.is_draining.store(true, Ordering::Release);
    }

    /// Whether connections are draining.
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::Acquire)
    }

    /// Waits for a shutdown request.
    pub async fn wait(&self) -> StopReason {
        loop {
            if let Some(why) = self.why.get() {
                return why.clone();
            }
            self.requested.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_end_only_once_the_stop_has_begun() {
        let stop = Stop::default();
        stop.request(StopReason::Command);
        stop.request(StopReason::Signal("SIGTERM"));
        assert_eq!(stop.wait().await, StopReason::Command);
        assert!(!stop.is_draining(), "leadership is still to be handed over");
        stop.begin_draining();
        assert!(stop.is_draining());
    }
}
