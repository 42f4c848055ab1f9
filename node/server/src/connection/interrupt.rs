//! The events that end a client's wait early.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use cairn_protocol::WireError;

use super::admission::Admission;
use super::caller::Caller;
use super::socket::Socket;
use crate::clients::registry::Unblock;

/// Effectively forever, but safe to add to an `Instant`.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// Why a blocked client stopped waiting without a result.
pub(super) enum Interrupt {
    /// The timeout expired.
    TimedOut,
    /// CLIENT UNBLOCK.
    Unblocked(Unblock),
    /// The user lost permission.
    Denied(WireError),
    /// The client disconnected, or the node is shutting down.
    Closed,
    /// A push message was only partly sent, so nothing may follow it.
    PartlySent,
}

/// Resolves when `timeout` expires, or the client is unblocked, denied or
/// disconnected. After an ACL change, the command is rechecked with `db` and `args`.
pub(super) async fn interrupted(
    caller: &Caller,
    socket: &Socket,
    timeout: Option<Duration>,
    db: u64,
    args: &[Vec<u8>],
) -> Interrupt {
    let mut timer = pin!(tokio::time::sleep(timeout.unwrap_or(MAX_TIMEOUT).min(MAX_TIMEOUT)));
    std::future::poll_fn(|cx| {
        // Keep reading to detect a disconnect; further requests are buffered.
        socket.fill_backlog(cx, false);
        if socket.is_disconnected() || caller.thread.shared.stop.is_draining() {
            return Poll::Ready(Interrupt::Closed);
        }
        if let Some(how) = caller.client.unblocked() {
            return Poll::Ready(Interrupt::Unblocked(how));
        }
        if caller.client.needs_acl_recheck()
            && let Err(why) = Admission::new(caller).recheck_blocked_permission(db, args)
        {
            return Poll::Ready(Interrupt::Denied(why));
        }
        timer.as_mut().poll(cx).map(|()| Interrupt::TimedOut)
    })
    .await
}

/// Sleeps for `duration`, unless the client is interrupted first.
pub(super) async fn sleep_unless_interrupted(caller: &Caller, socket: &Socket, duration: Duration) {
    interrupted(caller, socket, Some(duration), caller.session.db, &[]).await;
}
