//! CLIENT PAUSE: what clients ask of this node waits until a time has come.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::ops::clock;

/// Whether clients are to wait, and until when.
#[derive(Debug, Default)]
pub struct Pause {
    /// Looked at before each batch of commands.
    is_on: AtomicBool,
    until: Mutex<Option<Until>>,
    /// Rings when it has ended early.
    over: Notify,
}

#[derive(Clone, Copy, Debug)]
struct Until {
    at: Instant,
    /// All commands wait, not writes alone.
    all: bool,
}

impl Pause {
    /// Has clients wait for so long. One that is under way is only made longer or stricter, as in Redis.
    pub fn begin(&self, now: Instant, length: Duration, all: bool) {
        let mut until = self.until.lock();
        let before = until.filter(|before| before.at > now);
        // Who asks for ever gets centuries.
        let at = now.checked_add(length).unwrap_or_else(|| now + Duration::from_secs(1 << 32));
        let at = before.map_or(at, |before| before.at.max(at));
        *until = Some(Until { at, all: all || before.is_some_and(|before| before.all) });
        self.is_on.store(true, Ordering::Release);
    }

    /// Has them go on.
    pub fn end(&self) {
        *self.until.lock() = None;
        self.is_on.store(false, Ordering::Release);
        self.over.notify_waiters();
    }

    /// Whether there may be one.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Acquire)
    }

    /// For how long a command has to wait still, which may write or not; None: it need not.
    fn left(&self, writes: bool) -> Option<Duration> {
        let mut until = self.until.lock();
        let left =
            until.map_or(Duration::ZERO, |until| until.at.saturating_duration_since(clock::now()));
        if left.is_zero() {
            *until = None;
            self.is_on.store(false, Ordering::Release);
            return None;
        }
        (until.is_some_and(|until| until.all) || writes).then_some(left)
    }

    /// Whether a command has to wait, which may write or not.
    pub fn concerns(&self, writes: bool) -> bool {
        self.is_on() && self.left(writes).is_some()
    }

    /// Waits as long as a command has to.
    pub async fn wait(&self, writes: bool) {
        loop {
            // Before the look, or an end in between would be missed.
            let over = self.over.notified();
            let Some(left) = self.left(writes) else { return };
            let _ = timeout(left, over).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_grows_and_never_shrinks_until_it_ends() {
        let (pause, now) = (Pause::default(), clock::now());
        assert!(!pause.concerns(true));
        pause.begin(now, Duration::from_secs(100), false);
        assert!(pause.concerns(true) && !pause.concerns(false));
        pause.begin(now, Duration::from_secs(1), true);
        assert!(pause.concerns(false));
        assert!(pause.left(false) > Some(Duration::from_secs(10)));
        pause.begin(now, Duration::MAX, false);
        assert!(pause.concerns(false), "it stays as strict");
        pause.end();
        assert!(!pause.concerns(true) && !pause.is_on());
        pause.begin(now, Duration::ZERO, true);
        assert!(!pause.concerns(true) && !pause.is_on());
    }
}
