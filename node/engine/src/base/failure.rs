//! Why a handler stopped, and which of those reasons are replies.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use cairn_protocol::WireError;
use cairn_protocol::fuel::CutOff;
use cairn_protocol::op::OpRef;
use cairn_store::StoreError;

/// The reply to a command that has panicked.
pub const PANICKED: &str = "ERR the command failed inside the server, and nothing of it was done: this is a bug, and the \
                            server's log says where";

/// Runs code that a client's command steers: a bug there must cost no more than that command.
///
/// # Errors
/// [`StoreError::Panicked`]. The caller must not go on with what `run` has changed.
#[inline]
pub fn unless_panic<T>(run: impl FnOnce() -> T) -> Result<T, StoreError> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
        StoreError::Panicked(text.unwrap_or("no message").to_owned())
    })
}

/// Looks at an operation before it is executed. After a panic nothing is known of it, and executing it will show.
#[inline]
#[cfg_attr(not(debug_assertions), expect(unused_variables))]
pub(crate) fn foresee<T: Default>(op: &OpRef<'_>, look: impl FnOnce() -> T) -> T {
    let looked = unless_panic(|| {
        #[cfg(debug_assertions)]
        crate::base::trap::pass_ahead(op.argv());
        look()
    });
    looked.unwrap_or_default()
}

/// How a handler ends.
pub(crate) type Outcome<T = ()> = Result<T, Failure>;

/// Why a handler gave no ordinary reply.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command was wrong: the client is told, nothing was changed.
    Reply(WireError),
    /// The store could not do it.
    Store(StoreError),
    /// A read would take too long where it is: nothing was answered, it is to be asked again of a
    /// pinned root.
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
    /// An error reply with a fixed text, code first.
    pub(crate) fn reply(text: &'static str) -> Failure {
        Failure::Reply(WireError::Static(text))
    }

    /// The same with a text that was made for the case.
    pub(crate) fn text(text: String) -> Failure {
        Failure::Reply(WireError::Custom(text))
    }
}

/// An operation was broken off, perhaps in its middle: the pool is damaged or has no room, its medium refused, or a
/// handler panicked. A replica that went on by itself would diverge from the others.
#[derive(Debug)]
pub struct Fatal {
    /// Name of the command that could not be executed.
    pub command: &'static str,
    /// What the store said: where the damage lies, and what to do.
    pub source: StoreError,
}

impl From<CutOff> for Fatal {
    /// The caller that has set the bound words the client's reply.
    fn from(_: CutOff) -> Fatal {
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
