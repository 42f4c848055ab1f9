//! Timeouts under redis-rs's names. Its own type has no getters, so it cannot be used.

use std::time::Duration;

use crate::options::Options;

/// Overrides the URL's timeouts for one connection.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct AsyncConnectionConfig {
    connect_timeout: Option<Duration>,
    reply_timeout: Option<Option<Duration>>,
}

impl AsyncConnectionConfig {
    /// Returns settings that override nothing.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets [`Options::connect_timeout`]. `None` disables it.
    pub fn set_connection_timeout(self, timeout: Option<Duration>) -> Self {
        Self { connect_timeout: Some(timeout.unwrap_or(Duration::MAX)), ..self }
    }

    /// Sets [`Options::reply_timeout`], which here limits blocking commands too. `None` disables it.
    pub fn set_response_timeout(self, timeout: Option<Duration>) -> Self {
        Self { reply_timeout: Some(timeout), ..self }
    }

    pub(super) fn apply(&self, options: Options) -> Options {
        Options {
            connect_timeout: self.connect_timeout.unwrap_or(options.connect_timeout),
            reply_timeout: self.reply_timeout.unwrap_or(options.reply_timeout),
            ..options
        }
    }
}
