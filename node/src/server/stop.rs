//! Shutdown requests: from a signal, SHUTDOWN or a failed shard.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

/// The reason for a shutdown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Why {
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
    why: OnceLock<Why>,
    asked: Notify,
    begun: AtomicBool,
}

impl Stop {
    /// Requests a shutdown. The first reason wins.
    pub fn ask(&self, why: Why) {
        if self.why.set(why).is_ok() {
            self.asked.notify_one();
        }
    }

    /// Starts draining: each connection closes after answering what it has received. Call this
    /// after transferring leadership, so that reconnecting clients find a leader.
    pub fn begin(&self) {
        self.begun.store(true, Ordering::Release);
    }

    /// Whether connections are draining.
    pub fn has_begun(&self) -> bool {
        self.begun.load(Ordering::Acquire)
    }

    /// Waits for a shutdown request.
    pub async fn wait(&self) -> Why {
        loop {
            if let Some(why) = self.why.get() {
                return why.clone();
            }
            self.asked.notified().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn connections_end_only_once_the_stop_has_begun() {
        let stop = Stop::default();
        stop.ask(Why::Command);
        stop.ask(Why::Signal("SIGTERM"));
        assert_eq!(stop.wait().await, Why::Command);
        assert!(!stop.has_begun(), "leadership is still to be handed over");
        stop.begin();
        assert!(stop.has_begun());
    }
}
