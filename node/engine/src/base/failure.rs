//! Command handler errors and panic isolation.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_protocol::WireError;
use cairn_protocol::fuel::LimitExceeded;
use cairn_protocol::op::OpRef;
use cairn_store::StoreError;

/// The reply to a command that has panicked.
pub const PANICKED: &str =
    "ERR the command failed inside the server and had no effect: this is a bug; see the server log";

/// Runs client-driven code and catches panics, so that a bug fails only that command.
///
/// # Errors
/// [`StoreError::Panicked`]. The caller must discard the changes that `run` made.
#[inline]
pub fn catch_panic<T>(run: impl FnOnce() -> T) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        StoreError::Panicked(text.unwrap_or("no message").to_owned())
    })
}

/// Runs `visit`, which inspects an operation before it is executed. If `visit` panics, returns the
/// default value and leaves the problem for execution to report.
#[inline]
#[cfg_attr(not(debug_assertions), expect(unused_variables))]
pub(crate) fn inspect_or_default<T: Default>(op: &OpRef<'_>, visit: impl FnOnce() -> T) -> T {
    let looked = catch_panic(|| {
        #[cfg(debug_assertions)]
        crate::base::failpoint::check_forecast(op.argv());
        visit()
    });
    looked.unwrap_or_default()
}

/// The result of a handler.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

/// The error type of command handlers.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command was invalid: the client gets this error and nothing changed.
    Reply(WireError),
    /// The store failed.
    Store(StoreError),
    /// The read is too slow to run inline. No reply was written; retry it on a pinned root.
    Deferred,
}

impl From<WireError> for Failure {
    #[cold]
    #[inline(never)]
    fn from(error: WireError) -> Failure {
        Failure::Reply(error)
    }
}

impl From<StoreError> for Failure {
    #[cold]
    #[inline(never)]
    fn from(error: StoreError) -> Failure {
        Failure::Store(error)
    }
}

impl Failure {
    /// Creates an error reply from a static message that starts with the error code.
    pub(crate) fn reply(text: &'static str) -> Failure {
        Failure::Reply(WireError::Static(text))
    }

    /// An error reply with a formatted text, code first.
    pub(crate) fn text(text: String) -> Failure {
        Failure::Reply(WireError::Custom(text))
    }
}

/// An operation failed, possibly partway: the pool is corrupt or full, storage failed, or a handler
/// panicked. A replica that continued unilaterally would diverge.
#[derive(Debug)]
pub struct Fatal {
    /// Name of the command that could not be executed.
    pub command: &'static str,
    /// The store's error, with the location of any corruption and the remedy.
    pub source: StoreError,
}

impl From<LimitExceeded> for Fatal {
    /// Uses a placeholder message. The caller that set the limit writes the client's actual error
    /// reply.
    fn from(_: LimitExceeded) -> Fatal {
        Fatal {
            command: "script",
            source: StoreError::Refused("ERR the command was cut off".to_owned()),
        }
    }
}

impl fmt::Display for Fatal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot execute '{}': {}", self.command, self.source)
    }
}

impl std::error::Error for Fatal {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.source)
    }
}
