//! The synchronous request loop: executes reads inline and collects writes into the connection's
//! batch, until it would have to wait.

use std::rc::Rc;
use std::sync::atomic::Ordering;

use cairn_engine::redefines;
use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::spec::{Merge, Shards};
use cairn_protocol::command::{AnsweredBy, CommandId, Spec, keys};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Db;
use parking_lot::MutexGuard;

use super::command_stats::{note_call, note_failure};
use super::read_run::{CompletedRead, Lookahead, ReadRun, prefetch_from_shards};
use super::{Connection, FLUSH_BYTES, Requests};
use crate::ops::clock;
use crate::ops::metrics::Counter;
use crate::routing::target::Target;
use crate::routing::{ShardRoute, staging};
use crate::server::acl::selector::is_search;
use crate::server::connection::classify::{Detour, NextStep};
use crate::server::connection::many_deletes;
use crate::server::connection::thread::Scratch;
use crate::server::{commands, row};
use crate::shard::batch::{Batch, ExecutedCommand, READS_PER_LOCK, is_brief, is_long};

/// The size at which a batch is submitted, counting its writes, reads and ready replies.
pub(super) const SUBMIT_BYTES: usize = 1 << 20;
/// Batch limits while free space is low. They are small because a batch of deletes must fit in the
/// space that compaction leaves.
const LOW_SPACE_BATCH_WRITES: u32 = 8;
const LOW_SPACE_BATCH_BYTES: usize = 8 << 10;

/// Returns a batch's size in bytes. A batch that fills its tenant's time slice counts as full.
#[inline]
pub(super) fn weight_bytes(batch: &Batch) -> usize {
    if batch.fills_turn() { SUBMIT_BYTES } else { batch.held_bytes() }
}

/// The state shared by all requests of one [`Connection::advance`].
struct Pass<'g, 'r> {
    run: ReadRun<'g>,
    ahead: Lookahead<'r>,
    /// Keys have been prefetched across shards for the requests before this index.
    fetched_upto: usize,
    requests: Requests<'r>,
    /// Whether each command is timed individually.
    is_exact: bool,
    reply_larger_than: u64,
}

impl Connection {
    /// Runs requests starting at index `at`, until one would have to wait.
    pub(super) fn advance(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        at: &mut usize,
    ) -> NextStep {
        let thread = Rc::clone(&self.thread);
        self.refresh_table();
        let (current, table) = (self.current.clone(), self.table.clone());
        let replica = match &current {
            None => Some(thread.shared.first_replica()),
            Some(current) => current.replica(),
        };
        let mut pass = Pass {
            run: ReadRun { thread: &thread, replica, reading: None },
            ahead: Lookahead::default(),
            fetched_upto: 0,
            requests,
            is_exact: self.times_each_command(),
            reply_larger_than: thread.settings().reply_larger_than,
        };
        let (is_attended, mut checked_db, mut next) = (self.has_command_hooks(), 0, None);
        self.session.refresh_user(&thread.shared.acl, &thread.settings());
        while next.is_none() && *at < requests.len() {
            let known = pass.ahead.spec(*at);
            let taken = self.classify(scratch, (requests, *at), known, is_attended).and_then(
                |(spec, turn)| {
                    if let (Some(way), Some((_, table))) = (turn, &table) {
                        self.finish_read_run(&mut pass.run, scratch, requests);
                        pass.run.replica = table.route(way.shard()).and_then(ShardRoute::replica);
                        pass.ahead.forget();
                        checked_db = 0;
                        self.switch_shard(scratch, way);
                    }
                    if self.needs_access_logged(&pass.run, spec, &mut checked_db) {
                        return Err(NextStep::LogUses.into());
                    }
                    if is_attended {
                        self.track_read_keys(spec, requests.argv(*at));
                    }
                    next = self.dispatch(&mut pass, scratch, spec, *at)?;
                    if is_attended {
                        self.feed_monitors(spec, requests.argv(*at));
                    }
                    self.last_command = spec.id;
                    Ok(())
                },
            );
            if let Err(detour) = taken {
                self.finish_read_run(&mut pass.run, scratch, requests);
                match detour {
                    Detour::Stop(next) if self.session.once.is_none() => return next,
                    Detour::Stop(next) => return self.claim_before(next, requests.argv(*at)),
                    Detour::Queue(spec) => self.enqueue(scratch, spec, requests.argv(*at)),
                    Detour::Refuse(spec, refusal) => self.refuse(scratch, spec, &refusal),
                }
            }
            self.session.end_command();
            *at += 1;
        }
        self.finish_read_run(&mut pass.run, scratch, requests);
        next.unwrap_or(NextStep::Done)
    }

    /// Executes a request or adds it to the pending batch. Returns any step required before the
    /// next request.
    #[inline]
    fn dispatch(
        &mut self,
        pass: &mut Pass<'_, '_>,
        scratch: &mut Scratch,
        spec: &'static Spec,
        at: usize,
    ) -> Result<Option<NextStep>, Detour> {
        let argv = pass.requests.argv(at);
        match if may_block(spec, argv) { AnsweredBy::Attempt } else { spec.answered_by } {
            AnsweredBy::Read => self.dispatch_read(pass, scratch, spec, at),
            AnsweredBy::Write | AnsweredBy::Script => self.dispatch_write(pass, scratch, spec, at),
            AnsweredBy::Server if spec.id == CommandId::Exec && self.exec_is_plain() => {
                self.finish_read_run(&mut pass.run, scratch, pass.requests);
                let queued = self.session.queue.as_ref().map_or(&[][..], |queue| queue.commands());
                if scratch.pending && scratch.submission.is_closed_to(queued) {
                    return Err(NextStep::Submit.into());
                }
                self.run_transaction_hooks();
                let enough = self.queue_exec(scratch) >= SUBMIT_BYTES;
                Ok((enough || pass.is_exact).then_some(NextStep::Submit))
            }
            AnsweredBy::Server if spec.timing.is_immediate() && self.session.once.is_none() => {
                let is_timed = pass.is_exact || self.session.seat.is_some();
                let (start, from) = (is_timed.then(clock::now), scratch.out.len());
                self.run_in_place(scratch, pass.requests, spec, at);
                // Zero after a pending write, since the reply then goes into the batch.
                let reply_bytes = scratch.out.len() - from;
                if start.is_some() || reply_bytes as u64 >= pass.reply_larger_than {
                    let nanos = start.map_or(0, clock::nanos_since);
                    self.record_execution(nanos, reply_bytes, || {
                        [ExecutedCommand { spec, argv, reply_bytes }]
                    });
                }
                Ok(self.has_used_time_slice().then_some(NextStep::Submit))
            }
            AnsweredBy::Server => Err(NextStep::Server(spec).into()),
            AnsweredBy::Attempt => Err(NextStep::Block(spec).into()),
        }
    }

    #[inline]
    fn dispatch_read(
        &mut self,
        pass: &mut Pass<'_, '_>,
        scratch: &mut Scratch,
        spec: &'static Spec,
        at: usize,
    ) -> Result<Option<NextStep>, Detour> {
        let (requests, argv) = (pass.requests, pass.requests.argv(at));
        if is_search(spec) && self.needs_search_coordination(spec, argv) {
            return Err(NextStep::FanOut(spec, Target::Database(Merge::Documents)).into());
        }
        if self.session.once.is_some() {
            return match staging::is_needed(argv) {
                true => Err(NextStep::Claim(spec).into()),
                false => self.dispatch_write(pass, scratch, spec, at),
            };
        }
        if is_long(spec) && self.can_read_locally() {
            return Err(NextStep::PinnedRead(spec).into());
        }
        if scratch.is_busy() || !pass.run.open(&self.session, scratch) {
            // It may be too large to forward. Submit first, so that only this read is rejected.
            if scratch.is_busy() && staging::is_needed(argv) {
                return Err(NextStep::Submit.into());
            }
            let silent = self.drops_reply(scratch);
            let mut batch = self.open_batch(scratch);
            batch.push_read(spec, self.session.db, argv, silent);
            return Ok(
                (weight_bytes(&batch) >= SUBMIT_BYTES || pass.is_exact).then_some(NextStep::Submit)
            );
        }
        let looks_ahead = !self.session.is_restricted
            && self.session.selected.is_none()
            && at + 1 < requests.len();
        if looks_ahead && pass.ahead.spec(at).is_none() {
            // In database 0 the next key usually belongs to another shard.
            match self.table().filter(|_| self.session.db == 0) {
                None => pass.ahead = pass.run.look_ahead(&self.session, requests, at),
                Some(table) if at >= pass.fetched_upto => {
                    pass.fetched_upto = prefetch_from_shards(table, requests, at)
                }
                Some(_) => {}
            }
        }
        let from = scratch.out.len();
        if !pass.run.read(&self.session, spec, argv, pass.ahead.key(at), &mut scratch.out) {
            return Err(NextStep::PinnedRead(spec).into());
        }
        let reply = from..scratch.out.len();
        scratch.run.push(CompletedRead { spec, db: self.session.db, at, reply });
        // Release the lock so that writers can run and a slow command is timed separately.
        if pass.is_exact || !is_brief(spec, argv) || scratch.run.len() >= READS_PER_LOCK {
            self.finish_read_run(&mut pass.run, scratch, requests);
            if self.has_used_time_slice() {
                return Ok(Some(NextStep::Flush));
            }
        }
        Ok((scratch.out.len() >= FLUSH_BYTES).then_some(NextStep::Flush))
    }

    #[inline(always)]
    fn dispatch_write(
        &mut self,
        pass: &mut Pass<'_, '_>,
        scratch: &mut Scratch,
        spec: &'static Spec,
        at: usize,
    ) -> Result<Option<NextStep>, Detour> {
        let (argv, is_script) = (pass.requests.argv(at), spec.answered_by == AnsweredBy::Script);
        if spec.shards == Shards::All(Merge::Definitions) {
            return Err(NextStep::FanOut(spec, Target::Database(Merge::Definitions)).into());
        }
        if is_script && staging::is_too_long(argv) {
            return Err(NextStep::Stage(spec).into());
        }
        if scratch.pending && scratch.submission.is_closed_to(&[spec]) {
            return Err(NextStep::Submit.into());
        }
        self.finish_read_run(&mut pass.run, scratch, pass.requests);
        if let Some(damage) = self.find_corruption(spec, self.session.db, argv) {
            return Err(Detour::Refuse(Some(spec), damage));
        }
        if many_deletes::is_needed(self.replica(), spec, argv) {
            return Err(NextStep::Part(spec).into());
        }
        if staging::is_needed(argv) && spec.is_write() {
            return Err(NextStep::Stage(spec).into());
        }
        let held = self.queue_write(scratch, pass.requests, spec, at);
        let enough = held >= SUBMIT_BYTES
            || self.exceeds_low_space_limit(scratch, held)
            || self.may_unblock_clients(spec, argv)
            || self.may_add_indexes(spec);
        // CLIENT CACHING may differ for the next script.
        let is_noted = is_script && self.session.tracked.is_some();
        if is_noted {
            scratch.submission.batch().set_read_hook(self.script_read_hook());
        }
        Ok((enough || pass.is_exact || is_noted).then_some(NextStep::Submit))
    }

    /// Checks the paths to a write's keys for corruption, until scrubbing has verified the pool.
    /// This must precede logging, because a logged write that cannot be applied halts the shard.
    pub(super) fn find_corruption(
        &self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Option<WireError> {
        if self.thread.shared.scrubbing.trusted.load(Ordering::Relaxed) {
            return None;
        }
        let engine = self.replica()?.read_data();
        let found = keys::keys_of(spec, argv).find_map(|position| {
            let key = engine.hash(&argv[position]);
            engine.store().get(Db(db), &key).err()
        });
        found.map(|damage| WireError::Corrupt(damage.to_string()))
    }

    /// Adds a write to the pending batch and returns the batch's new size in bytes.
    #[inline(always)]
    fn queue_write(
        &self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
    ) -> usize {
        let silent = self.drops_reply(scratch);
        let mut batch = self.open_batch(scratch);
        let (argv, db) = (requests.argv(at), self.session.db);
        match spec.answered_by == AnsweredBy::Script && self.session.is_restricted {
            true => batch.push_script_as(spec, db, argv, self.session.user.name(), silent),
            false => batch.push_write(spec, db, argv, silent),
        }
        batch.set_last_dedup_id(self.session.once);
        weight_bytes(&batch)
    }

    /// Whether the pending batch has reached its limit under low free space: the whole batch must
    /// fit before any of it frees space.
    #[inline(always)]
    fn exceeds_low_space_limit(&self, scratch: &Scratch, held_bytes: usize) -> bool {
        if !self.replica().is_some_and(|replica| replica.is_space_low()) {
            return false;
        }
        let writes = scratch.submission.batch().write_count();
        writes >= LOW_SPACE_BATCH_WRITES || held_bytes >= LOW_SPACE_BATCH_BYTES
    }

    /// Whether the command may add indexes that the space estimates of later writes in the batch
    /// would miss.
    #[inline(always)]
    fn may_add_indexes(&self, spec: &Spec) -> bool {
        let has_indexes = || self.replica().is_none_or(|it| it.read_data().has_derived());
        redefines(spec.id)
            || matches!(spec.id, CommandId::DbMerge | CommandId::DbBranch) && has_indexes()
    }

    /// Whether a write may unblock clients that are blocked on its keys.
    #[inline(always)]
    fn may_unblock_clients(&self, spec: &'static Spec, argv: Argv<'_>) -> bool {
        let Some(replica) = self.replica() else { return false };
        let (waiters, db) = (&replica.waiters, self.session.db);
        !waiters.is_idle() && waiters.may_be_served_by(&replica.read_data(), spec, db, argv)
    }

    /// Whether the next batched command can skip producing its reply. With several shards a muted
    /// reply is still produced, since it may redirect the command to another shard.
    #[inline(always)]
    pub(super) fn drops_reply(&self, scratch: &mut Scratch) -> bool {
        let is_silent = self.session.is_silent();
        if is_silent && self.current.is_some() {
            let at = if scratch.pending { scratch.submission.batch().len() } else { 0 };
            scratch.muted.push(at);
            return false;
        }
        is_silent
    }

    /// Locks the pending batch, starting one if necessary.
    #[inline(always)]
    pub(super) fn open_batch<'s>(&self, scratch: &'s mut Scratch) -> MutexGuard<'s, Batch> {
        let Scratch { submission, pending, .. } = scratch;
        let mut batch = submission.batch();
        if !*pending {
            *pending = true;
            batch.set_proto(self.session.proto);
            batch.set_touch(self.session.touch);
            batch.set_origin(self.session_id());
        }
        batch
    }

    /// Appends a ready reply, preserving request order.
    pub(super) fn push_ready_reply(
        &self,
        scratch: &mut Scratch,
        write: impl FnOnce(&mut Writer<'_>),
    ) {
        let (proto, silent) = (self.session.proto, self.session.is_silent());
        if scratch.is_busy() {
            let mut batch = self.open_batch(scratch);
            batch.push_reply(silent, |out| write(&mut Writer::new(out, proto)));
        } else if !silent {
            write(&mut Writer::new(&mut scratch.out, proto));
        }
    }

    /// Runs a server command that does not depend on pending writes.
    fn run_in_place(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
    ) {
        let is_busy = scratch.is_busy();
        if is_busy {
            drop(self.open_batch(scratch));
        }
        let Scratch { submission, out, .. } = scratch;
        let argv = requests.argv(at);
        let silent = self.session.is_silent();
        let thread = Rc::clone(&self.thread);
        let mut context = self.context(&thread);
        let from = out.len();
        // These commands neither close the connection nor wait, so there is no follow-up action.
        let mut run = |out: &mut Vec<u8>| {
            commands::execute(&mut context, spec, argv, out);
        };
        if is_busy {
            submission.batch().push_reply(silent, run);
        } else {
            run(out);
            note_failure(&thread, spec, &out[from..]);
            if silent {
                out.truncate(from);
            }
        }
        note_call(&thread, spec, 0);
    }

    /// Rejects a request without executing it. `spec` is its command, if known.
    pub(super) fn refuse(
        &self,
        scratch: &mut Scratch,
        spec: Option<&'static Spec>,
        refusal: &WireError,
    ) {
        self.push_ready_reply(scratch, |w| w.error(refusal));
        let thread = &self.thread;
        thread.stats.count(Counter::total_error_replies, 1);
        thread.shared.metrics.error(&refusal.code());
        if let Some(spec) = spec {
            thread.stats.command_rejected(row(spec));
        }
    }
}
