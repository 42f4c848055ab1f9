//! Holds back requests for as long as a service has asked.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use ureq::http::header::RETRY_AFTER;
use ureq::http::{Response, StatusCode};

use crate::Outcome;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The limit of the pause that doubles with each 429 that has no `Retry-After`.
const GUESSED_PAUSE_MAX: Duration = Duration::from_secs(60);
const ASKED_PAUSE_MAX: Duration = Duration::from_secs(3600);

/// Clones share the pause.
#[derive(Clone, Default)]
pub struct Throttle(Arc<Mutex<Option<Pause>>>);

#[derive(Clone, Copy)]
struct Pause {
    status: StatusCode,
    since: Instant,
    length: Duration,
}

impl Throttle {
    /// Returns the time until requests are allowed again.
    pub fn remaining(&self) -> Duration {
        self.lock().map_or(Duration::ZERO, |it| it.length.saturating_sub(it.since.elapsed()))
    }

    /// Fails during a pause.
    pub fn check(&self, service: &str) -> Outcome<()> {
        let (seconds, pause) = (self.remaining().as_secs_f64().ceil(), *self.lock());
        match pause.filter(|_| seconds > 0.0) {
            Some(Pause { status, .. }) => {
                Err(format!("{service} answered {status}: the next request is in {seconds} s")
                    .into())
            }
            None => Ok(()),
        }
    }

    /// Starts a pause if the reply calls for one.
    pub fn observe<B>(&self, reply: &Response<B>) {
        let (status, mut pause) = (reply.status(), self.lock());
        let running = pause.filter(|it| it.since.elapsed() < it.length);
        let is_limit = status == StatusCode::TOO_MANY_REQUESTS;
        let length = match retry_after(reply).filter(|_| is_limit || status.is_server_error()) {
            Some(asked) => asked.clamp(PAUSE_MIN, ASKED_PAUSE_MAX),
            None if is_limit && running.is_none() => {
                pause.map_or(PAUSE_MIN, |it| (it.length * 2).min(GUESSED_PAUSE_MAX))
            }
            // The request may have been sent before the running pause began.
            None => return *pause = running,
        };
        if running.is_none_or(|it| it.length < it.since.elapsed() + length) {
            *pause = Some(Pause { status, since: Instant::now(), length });
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Pause>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[expect(clippy::disallowed_methods, reason = "the header can be a date")]
fn retry_after<B>(reply: &Response<B>) -> Option<Duration> {
    let text = reply.headers().get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let date = httpdate::parse_http_date(text).ok()?;
    Some(date.duration_since(SystemTime::now()).unwrap_or_default())
}
