//! Commands that wait until there is something for them: BLPOP and its kin.
//!
//! While a client waits it holds no buffers of its thread: its request has been read, and what it sends
//! meanwhile is received ahead.

use std::cell::Cell;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::{Duration, Instant};

use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::command::blocking::{Attempt, read};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Argv, Writer};

use super::spread::on_the_move;
use super::tally::{note_call, note_failure};
use super::{BATCH_REQUESTS, Connection, Gone, Requests};
use crate::ops::clock;
use crate::routing::blocking::{Asked, Waited};
use crate::routing::router::Lost;
use crate::routing::target::{self, Target};
use crate::server::clients::registry::Unblock;
use crate::server::connection::thread::Scratch;
use crate::server::row;
use crate::shard::batch::Ran;

/// Between two attempts at shards neither of which has the keys, at first and at most.
const PAUSE: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// Longer than anybody waits, and short enough to be added to a moment.
const LONGEST: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// A command that is to be waited for.
pub(super) struct Blocked {
    spec: &'static Spec,
    attempt: Attempt,
    /// Its reply is dropped.
    is_silent: bool,
    since: Instant,
}

/// Why a client waits no longer though nothing has come.
pub(super) enum Interrupt {
    /// As long as it wanted to.
    TimedOut,
    /// Another client said so.
    Unblocked(Unblock),
    /// Its user may not do that any more.
    Denied(WireError),
    /// It is gone, or the node stops.
    Gone,
    /// A message could not be sent to its end: nothing may follow it.
    Cut,
}

impl Connection {
    /// Begins a command that may wait. If it is the last that has been received, the wait is left to
    /// [`Connection::wait_if_blocked`], when nobody holds the thread's buffers any more.
    pub(super) async fn block(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
        attempt: Result<Attempt, WireError>,
    ) -> Result<(), Gone> {
        self.last_command = spec.id;
        let argv = requests.argv(at);
        let damage = self.damage_below(spec, self.session.db, argv);
        let attempt = damage.map_or(attempt, Err);
        let attempt = match attempt {
            Ok(attempt) => attempt,
            Err(refusal) => {
                // It was begun, as far as Redis counts.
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
            && ![BATCH_REQUESTS, super::turns::TURN_REQUESTS].contains(&requests.len())
        {
            return Ok(());
        }
        self.socket.flush(&mut scratch.out).await?;
        self.wait_if_blocked().await
    }

    /// Waits for what the last command asked for, and answers it.
    pub(super) async fn wait_if_blocked(&mut self) -> Result<(), Gone> {
        let Some(blocked) = self.blocked.take() else { return Ok(()) };
        let Blocked { spec, attempt, is_silent, since } = blocked;
        // As it is now, for CLIENT LIST.
        self.note_activity(since);
        let Attempt { op, longest, shape } = attempt;
        let proto = self.session.proto;
        let waits_from = Cell::new(None);
        let (mut op, mut pause) = (op, PAUSE);
        let (waited, interrupt) = loop {
            let left = longest.map(|longest| longest.saturating_sub(since.elapsed()));
            let (waited, interrupt) = self.wait_at(op, left, &waits_from).await;
            let Ok(Waited::Elsewhere(awaited)) = waited else { break (waited, interrupt) };
            if interrupt.is_some() {
                break (Ok(Waited::Left), interrupt);
            }
            let wanted = OpRef::decode(&awaited).map(|op| target::of_operation(&op));
            match wanted {
                Ok(Ok(Target::Unit(unit))) if self.turn_away(unit, clock::now()).await => {}
                // Its keys were in one shard when it began to wait.
                Ok(Err(refusal)) => break (Ok(Waited::Refused(refusal.text().into_owned())), None),
                _ => break (Ok(Waited::Refused(on_the_move().text().into_owned())), None),
            }
            // They may be in neither for a moment, and each try takes an entry of the log.
            tokio::time::sleep(pause).await;
            (op, pause) = (awaited, PAUSE_MAX.min(pause * 2));
        };
        self.client.end_block();
        if matches!(interrupt, Some(Interrupt::Cut)) {
            return Err(Gone);
        }
        let mut out = Vec::new();
        match waited {
            Ok(Waited::Served(reply)) => shape.write(&reply, &mut out),
            Ok(Waited::Refused(why)) => Writer::new(&mut out, proto).error_text(&why),
            Ok(Waited::Left | Waited::Elsewhere(_)) => match interrupt {
                Some(Interrupt::Gone) => {
                    self.socket.send_last();
                    return Err(Gone);
                }
                Some(Interrupt::Denied(why)) => Writer::new(&mut out, proto).error(&why),
                Some(Interrupt::Unblocked(Unblock::Error)) => Writer::new(&mut out, proto)
                    .error_text("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
                _ => Writer::new(&mut out, proto).null_array(),
            },
            Err(_) => {
                self.socket.break_off();
                return Err(Gone);
            }
        }
        // What it waited for does not count as work.
        let worked = waits_from.get().unwrap_or_else(clock::now).saturating_duration_since(since);
        let nanos = u64::try_from(worked.as_nanos()).unwrap_or(u64::MAX);
        // Nobody times a hand-over, which takes about a nanosecond for each byte.
        self.charge(out.len() as u64);
        note_call(&self.thread, spec, nanos);
        note_failure(&self.thread, spec, &out);
        if self.notes_use(out.len()) {
            let words: Vec<&[u8]> = self.waits_for.iter().map(Vec::as_slice).collect();
            let ran = Ran { spec, argv: Argv::from(&words[..]), reply_bytes: out.len() };
            self.note_use(nanos, &[ran]);
        }
        self.waits_for.clear();
        self.note_kept();
        if is_silent {
            out.clear();
        }
        if self.session.tracked.is_some() {
            // Notices of keys that changed while the client waited come before the reply.
            Box::pin(self.hear_of_changes()).await?;
        }
        self.socket.flush(&mut out).await
    }

    /// Waits in the line of the shard that this connection's commands go to. `waits_from` is when it began to.
    async fn wait_at(
        &self,
        op: Vec<u8>,
        longest: Option<Duration>,
        waits_from: &Cell<Option<Instant>>,
    ) -> (Result<Waited, Lost>, Option<Interrupt>) {
        let shard = self.current().shard();
        let Some(shard) = self.thread.shared.shards.remote(shard) else {
            return (Ok(Waited::Elsewhere(op)), None);
        };
        let leaves = AtomicBool::new(false);
        let (session, proto) = (self.number(), self.session.proto);
        let asked = Asked { session, proto, leaves: &leaves, stats: &self.thread.stats };
        let mut waiting = pin!(shard.wait_for_key(op, &asked, || self.begin_wait(waits_from)));
        let is_over = Cell::new(false);
        // Messages of its subscriptions are sent meanwhile.
        let early = self.socket.attend(async {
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
            Err(Interrupt::Cut) if is_over.get() => (Ok(Waited::Left), Some(Interrupt::Cut)),
            // Something may be on its way to it: then it gets that.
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

    /// Waits until the client has waited for `longest`, is told to wait no longer, or is gone.
    pub(super) async fn interrupted(&self, longest: Option<Duration>) -> Interrupt {
        let mut over = pin!(tokio::time::sleep(longest.unwrap_or(LONGEST).min(LONGEST)));
        std::future::poll_fn(|cx| {
            // So that its end is noticed; what else it sends has its turn later.
            self.socket.receive_ahead(cx);
            if self.socket.has_gone() || self.thread.shared.stop.has_begun() {
                return Poll::Ready(Interrupt::Gone);
            }
            if let Some(how) = self.client.unblocked() {
                return Poll::Ready(Interrupt::Unblocked(how));
            }
            if self.client.is_to_judge()
                && let Err(why) = self.judge_again()
            {
                return Poll::Ready(Interrupt::Denied(why));
            }
            over.as_mut().poll(cx).map(|()| Interrupt::TimedOut)
        })
        .await
    }
}

/// What a blocking command asks for.
pub(super) fn attempt_of(
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
) -> Result<Attempt, WireError> {
    let no_wait = || Err(WireError::Static("ERR this command never waits"));
    read(spec, db, argv).unwrap_or_else(no_wait)
}
