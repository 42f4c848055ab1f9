//! The backoff for all retries, and for polling state that sends no notification.

use std::time::Duration;

/// The growing delays between the attempts of one wait.
///
/// It reads no clock. Code that the simulation runs passes [`Self::next_delay`] to its executor.
#[derive(Clone, Debug)]
pub struct Backoff {
    waited: Duration,
    min_ms: u16,
    max_ms: u16,
    /// Each delay is the time waited so far, divided by this. With 1 the delays double. With 8 they
    /// grow slowly, so a client notices the end of a failover soon.
    divisor: u32,
}

impl Backoff {
    /// 1 to 20 ms: for state in this process, and for waits that usually take milliseconds.
    pub const fn fast() -> Backoff {
        Backoff { waited: Duration::ZERO, min_ms: 1, max_ms: 20, divisor: 8 }
    }

    /// 2 to 100 ms: for requests to another node while a client waits.
    pub const fn request() -> Backoff {
        Backoff { waited: Duration::ZERO, min_ms: 2, max_ms: 100, divisor: 8 }
    }

    /// 2 to 200 ms, doubling: where the attempts of many clients would add to an overload.
    pub const fn doubling() -> Backoff {
        Backoff { waited: Duration::ZERO, min_ms: 2, max_ms: 200, divisor: 1 }
    }

    /// 50 to 500 ms: for costly attempts and background work.
    pub const fn slow() -> Backoff {
        Backoff { waited: Duration::ZERO, min_ms: 50, max_ms: 500, divisor: 8 }
    }

    /// Returns the delay before the next attempt.
    pub fn next_delay(&mut self) -> Duration {
        let [min, max] = [self.min_ms, self.max_ms].map(|ms| Duration::from_millis(ms.into()));
        let delay = (self.waited / self.divisor).clamp(min, max);
        self.waited += delay;
        delay
    }

    /// Starts over at the minimum delay, after progress.
    pub fn reset(&mut self) {
        self.waited = Duration::ZERO;
    }

    /// Sleeps for the next delay on the thread's tokio runtime.
    pub fn wait(&mut self) -> tokio::time::Sleep {
        tokio::time::sleep(self.next_delay())
    }

    /// Blocks the thread for the next delay.
    pub fn wait_blocking(&mut self) {
        std::thread::sleep(self.next_delay());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn doubling_reaches_its_maximum_in_nine_attempts() {
        let mut backoff = Backoff::doubling();
        let delays_ms = [(); 9].map(|()| backoff.next_delay().as_millis());
        assert_eq!(delays_ms, [2, 2, 4, 8, 16, 32, 64, 128, 200]);
    }

    #[test]
    fn a_change_is_noticed_at_most_an_eighth_late() {
        let (mut backoff, mut waited, mut attempts) = (Backoff::request(), Duration::ZERO, 0);
        while waited < Duration::from_secs(1) {
            let delay = backoff.next_delay();
            assert!(delay <= Duration::from_millis(2).max(waited / 8), "{delay:?} at {waited:?}");
            (waited, attempts) = (waited + delay, attempts + 1);
        }
        assert!(attempts < 50, "{attempts} attempts in a second");
        assert_eq!(backoff.next_delay(), Duration::from_millis(100));
        backoff.reset();
        assert_eq!(backoff.next_delay(), Duration::from_millis(2));
    }
}
