//! Blocking commands such as BLPOP.
//!
//! A blocked client holds none of its thread's buffers: its request has been parsed, and further
//! input goes to its backlog.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::command::blocking::{BlockingRequest, parse_blocking};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Writer};

use super::command_stats::{note_call, note_failure};
use super::shard_routing::{Rerouting, migrating_error};
use super::{BATCH_REQUESTS, Connection, Disconnected, Requests};
use crate::ops::backoff::Backoff;
use crate::ops::clock;
use crate::routing::blocking::{BlockingCaller, WaitOutcome};
use crate::routing::router::UnknownOutcome;
use crate::routing::target::{self, Target};
use crate::server::clients::registry::Unblock;
use crate::server::connection::thread::Scratch;
use crate::server::row;
use crate::shard::batch::ExecutedCommand;

/// Effectively forever, but safe to add to an `Instant`.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A pending blocking command.
pub(super) struct Blocked {
    spec: &'static Spec,
    attempt: BlockingRequest,
    /// Whether the reply is discarded.
    is_silent: bool,
    since: Instant,
}

/// Why a blocked client stopped waiting without a result.
pub(super) enum Interrupt {
    /// The timeout expired.
    TimedOut,
    /// CLIENT UNBLOCK.
    Unblocked(Unblock),
    /// The user lost permission.
    Denied(WireError),
    /// The client disconnected, or the node is shutting down.
    Gone,
    /// A push message was only partly sent, so nothing may follow it.
    Cut,
}

impl Connection {
    /// Starts a blocking command. If it is the last request received, the wait is deferred to
    /// [`Connection::wait_if_blocked`], after the thread's buffers are released.
    pub(super) async fn block(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
        attempt: Result<BlockingRequest, WireError>,
    ) -> Result<(), Disconnected> {
        self.last_command = spec.id;
        let argv = requests.argv(at);
        let damage = self.find_corruption(spec, self.session.db, argv);
        let attempt = damage.map_or(attempt, Err);
        let attempt = match attempt {
            Ok(attempt) => attempt,
            Err(refusal) => {
                // Redis counts this as a failed call, not a rejected one.
                self.refuse(scratch, None, &refusal);
                note_call(&self.thread, spec, 0);
                self.thread.stats.command_failed(row(spec));
                return Ok(());
            }
        };
        self.waits_for = argv.iter().map(<[u8]>::to_vec).collect();
        self.waits_in = self.session.db;
        let is_silent = self.session.is_silent();
        self.blocked = Some(Blocked { spec, attempt, is_silent, since: clock::now() });
        if at + 1 == requests.len()
            && ![BATCH_REQUESTS, super::tenant_limits::SLICE_REQUESTS].contains(&requests.len())
        {
            return Ok(());
        }
        self.socket.flush(&mut scratch.out).await?;
        self.wait_if_blocked().await
    }

    /// Waits for the pending blocking command, if any, and sends its reply.
    pub(super) async fn wait_if_blocked(&mut self) -> Result<(), Disconnected> {
        let Some(blocked) = self.blocked.take() else { return Ok(()) };
        let Blocked { spec, attempt, is_silent, since } = blocked;
        // Publish the current state for CLIENT LIST.
        self.note_activity(since);
        let BlockingRequest { op, longest, shape } = attempt;
        let proto = self.session.proto;
        let waits_from = Cell::new(None);
        let (mut op, mut backoff) = (op, Backoff::request());
        let (waited, interrupt) = loop {
            let left = longest.map(|longest| longest.saturating_sub(since.elapsed()));
            let (waited, interrupt) = self.wait_in_queue(op, left, &waits_from).await;
            let Ok(WaitOutcome::Elsewhere(awaited)) = waited else { break (waited, interrupt) };
            if interrupt.is_some() {
                break (Ok(WaitOutcome::Left), interrupt);
            }
            let wanted = OpRef::decode(&awaited).map(|op| target::of_operation(&op));
            match wanted {
                Ok(Ok(Target::Unit(unit))) if self.reroute(unit, &mut Rerouting::begin()).await => {
                }
                // The keys were in one shard when the client blocked, but no longer are.
                Ok(Err(refusal)) => {
                    break (Ok(WaitOutcome::Refused(refusal.text().into_owned())), None);
                }
                _ => break (Ok(WaitOutcome::Refused(migrating_error().text().into_owned())), None),
            }
            // Back off: the keys may briefly be in neither shard, and each attempt costs a log
            // entry.
            backoff.wait().await;
            op = awaited;
        };
        self.client.end_block();
        if matches!(interrupt, Some(Interrupt::Cut)) {
            return Err(Disconnected);
        }
        let mut out = Vec::new();
        match waited {
            Ok(WaitOutcome::Served(reply)) => shape.write(&reply, &mut out),
            Ok(WaitOutcome::Refused(why)) => Writer::new(&mut out, proto).error_text(&why),
            Ok(WaitOutcome::Left | WaitOutcome::Elsewhere(_)) => match interrupt {
                Some(Interrupt::Gone) => {
                    self.socket.send_final_messages();
                    return Err(Disconnected);
                }
                Some(Interrupt::Denied(why)) => Writer::new(&mut out, proto).error(&why),
                Some(Interrupt::Unblocked(Unblock::Error)) => Writer::new(&mut out, proto)
                    .error_text("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
                _ => Writer::new(&mut out, proto).null_array(),
            },
            Err(_) => {
                self.socket.abort_output();
                return Err(Disconnected);
            }
        }
        // Time spent blocked does not count as execution time.
        let worked = waits_from.get().unwrap_or_else(clock::now).saturating_duration_since(since);
        let nanos = u64::try_from(worked.as_nanos()).unwrap_or(u64::MAX);
        // Deliveries are not timed; estimate one nanosecond per byte.
        self.charge(out.len() as u64);
        note_call(&self.thread, spec, nanos);
        note_failure(&self.thread, spec, &out);
        if self.records_usage(out.len()) {
            let words: Vec<&[u8]> = self.waits_for.iter().map(Vec::as_slice).collect();
            let ran =
                ExecutedCommand { spec, argv: Argv::from(&words[..]), reply_bytes: out.len() };
            self.record_usage(nanos, &[ran]);
        }
        self.waits_for.clear();
        self.update_retained_bytes();
        if is_silent {
            out.clear();
        }
        if self.session.tracked.is_some() {
            // Invalidations from while the client was blocked precede the reply.
            Box::pin(self.flush_invalidations()).await?;
        }
        self.socket.flush(&mut out).await
    }

    /// Waits in the current shard's wait queue. Sets `waits_from` when the wait begins.
    async fn wait_in_queue(
        &self,
        op: Vec<u8>,
        longest: Option<Duration>,
        waits_from: &Cell<Option<Instant>>,
    ) -> (Result<WaitOutcome, UnknownOutcome>, Option<Interrupt>) {
        let shard = self.current_route().shard();
        let Some(shard) = self.thread.shared.shards.remote(shard) else {
            return (Ok(WaitOutcome::Elsewhere(op)), None);
        };
        let leaves = AtomicBool::new(false);
        let (session, proto) = (self.session_id(), self.session.proto);
        let asked = BlockingCaller { session, proto, leaves: &leaves, stats: &self.thread.stats };
        let mut waiting = pin!(shard.wait_for_key(op, &asked, || self.begin_wait(waits_from)));
        let is_over = Cell::new(false);
        // Keep sending Pub/Sub messages while blocked.
        let early = self.socket.wait_sending_messages(async {
            tokio::select! {
                biased;
                waited = &mut waiting => {
                    is_over.set(true);
                    Ok(waited)
                }
                interrupt = self.interrupted(longest) => Err(interrupt),
            }
        });
        match early.await.unwrap_or(Err(Interrupt::Cut)) {
            Ok(waited) => (waited, None),
            Err(Interrupt::Cut) if is_over.get() => (Ok(WaitOutcome::Left), Some(Interrupt::Cut)),
            // A delivery may already be in flight; if so, the client still gets it.
            Err(interrupt) => {
                leaves.store(true, Ordering::Relaxed);
                (waiting.await, Some(interrupt))
            }
        }
    }

    fn begin_wait(&self, waits_from: &Cell<Option<Instant>>) {
        if waits_from.replace(Some(clock::now())).is_none() {
            self.client.block();
        }
    }

    /// Resolves when the timeout `longest` expires, or the client is unblocked, denied or
    /// disconnected.
    pub(super) async fn interrupted(&self, longest: Option<Duration>) -> Interrupt {
        let mut over = pin!(tokio::time::sleep(longest.unwrap_or(MAX_TIMEOUT).min(MAX_TIMEOUT)));
        std::future::poll_fn(|cx| {
            // Keep reading to detect a disconnect; further requests are buffered.
            self.socket.fill_backlog(cx);
            if self.socket.is_disconnected() || self.thread.shared.stop.is_draining() {
                return Poll::Ready(Interrupt::Gone);
            }
            if let Some(how) = self.client.unblocked() {
                return Poll::Ready(Interrupt::Unblocked(how));
            }
            if self.client.needs_acl_recheck()
                && let Err(why) = self.recheck_blocked_permission()
            {
                return Poll::Ready(Interrupt::Denied(why));
            }
            over.as_mut().poll(cx).map(|()| Interrupt::TimedOut)
        })
        .await
    }
}

/// Parses a blocking command into its non-blocking form.
pub(super) fn attempt_of(
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
) -> Result<BlockingRequest, WireError> {
    let no_wait = || Err(WireError::Static("ERR this command never blocks"));
    parse_blocking(spec, db, argv).unwrap_or_else(no_wait)
}
