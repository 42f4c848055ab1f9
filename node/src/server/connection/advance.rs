//! Running requests as far as nothing must be waited for: reads are answered in place, writes gathered into
//! the connection's batch.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use cairn_protocol::WireError;
use cairn_protocol::command::blocking::may_wait;
use cairn_protocol::command::spec::{Merge, Shards};
use cairn_protocol::command::{
    AnsweredBy, CommandId, Flags, Spec, databases, is_http, keys, lookup_full, resolve,
};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Db;
use parking_lot::MutexGuard;

use super::newer::has_newer_value;
use super::run::{Ahead, Answered, Run};
use super::spread::Next as Place;
use super::tally::{note_call, note_failure};
use super::{Connection, FLUSH_BYTES, Requests};
use crate::ops::clock;
use crate::ops::metrics::Counter;
use crate::routing::staging;
use crate::routing::target::Target;
use crate::server::acl::log::{self, Entry};
use crate::server::acl::selector::{Denied, denied_text, is_search};
use crate::server::acl::user::User;
use crate::server::connection::many_deletes;
use crate::server::connection::thread::Scratch;
use crate::server::{commands, row};
use crate::shard::batch::{Batch, HOLD_READS, Ran, is_brief, is_long};

/// Bytes of a batch's writes, reads and ready replies after which it is submitted.
pub(super) const SUBMIT_BYTES: usize = 1 << 20;
/// Writes of a batch, and their bytes, after which it is submitted while there is little room: one of
/// deletes must fit in what evacuation leaves, so a few.
const SCARCE_WRITES: u32 = 8;
const SCARCE_BYTES: usize = 8 << 10;
/// Between two warnings that clients send HTTP: whoever does could fill the log with them.
const HTTP_WARNING_MS: u64 = 60_000;

/// What [`Connection::advance`] stopped for.
pub(super) enum Next {
    /// All requests of the batch have run or are pending.
    Done,
    /// The pending batch is to be submitted, then go on.
    Submit,
    /// Go on: the request at hand is another shard's than the one before.
    Turn,
    /// A command of several shards.
    FanOut(&'static Spec, Target),
    /// Replies are to be sent, then go on.
    Flush,
    /// A command of the server's that needs everything before it answered.
    Server(&'static Spec),
    /// A command that may wait until there is something for it.
    Block(&'static Spec),
    /// A write whose arguments are too long for one log record.
    Stage(&'static Spec),
    /// A delete that has no room as one operation.
    Part(&'static Spec),
    /// A read that may take long and must not hold the lock meanwhile.
    PinnedRead(&'static Spec),
    /// A command that CLIENT PAUSE has wait.
    Pause(&'static Spec),
    /// The log is to learn that the request at hand uses its database; then go on.
    LogUses,
    /// RESTORE with a value of a newer server: it is to be had in an older form first.
    Newer,
    /// The request at hand is to read a snapshot, which has to be found by its name.
    Snapshot,
    /// These words are to be run in the place of the request at hand.
    Instead(Vec<Vec<u8>>),
    /// A line of HTTP: nothing behind it is to be executed.
    Http,
}

impl Connection {
    /// Runs requests from `at` on until something must be waited for.
    pub(super) fn advance(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        at: &mut usize,
    ) -> Next {
        let thread = Rc::clone(&self.thread);
        self.follow_table();
        let current = self.current.clone();
        let replica = match &current {
            None => Some(thread.shared.first_replica()),
            Some(current) => current.replica(),
        };
        let mut run = Run { thread: &thread, replica, reading: None };
        let (mut ahead, mut checked_db) = (Ahead::default(), 0);
        let exact = self.times_each_command();
        let reply_larger_than = thread.settings().reply_larger_than;
        let is_attended = self.is_attended();
        self.session.follow(&thread.shared.acl, &thread.settings());
        while *at < requests.len() {
            let mut entered = Ok(());
            if requests.has_prefix(*at) && self.session.selected.is_none() {
                entered = self.enter_database(requests.whole(*at), requests.argv(*at));
                if entered.is_ok() && requests.frames.hidden(*at) > 2 {
                    self.close(&mut run, scratch, requests);
                    return Next::Snapshot;
                }
            }
            let admit = || entered.and_then(|()| self.admit(requests.argv(*at)));
            let spec = match ahead.spec(*at).map_or_else(admit, Ok) {
                Ok(spec) => spec,
                Err(_) if is_http(requests.argv(*at)) => {
                    self.close(&mut run, scratch, requests);
                    return Next::Http;
                }
                Err(refusal) => {
                    let spec = asked_for(&refusal, requests.argv(*at));
                    let refusal = self.spoil(refusal);
                    self.refuse(scratch, spec, &refusal);
                    self.session.end_command();
                    *at += 1;
                    continue;
                }
            };
            if is_attended && self.is_paused(spec, requests.argv(*at)) {
                self.close(&mut run, scratch, requests);
                return Next::Pause(spec);
            }
            if self.session.is_restricted
                && let Some(home) = self.session.user.home()
                && let Some(words) = databases::from_home(home, spec.id, requests.argv(*at))
            {
                self.close(&mut run, scratch, requests);
                return Next::Instead(words);
            }
            if has_newer_value(spec, requests.argv(*at)) {
                self.close(&mut run, scratch, requests);
                return Next::Newer;
            }
            // A client of Redis Cluster cannot know where the database of CAIRN.IN lies.
            if self.session.is_direct
                && self.session.selected.is_none()
                && let Some(elsewhere) = self.redirect(spec, requests.argv(*at))
            {
                self.close(&mut run, scratch, requests);
                if spec.id == CommandId::Exec {
                    self.session.queue = None;
                    self.session.watching = None;
                }
                let elsewhere = self.spoil(elsewhere);
                self.refuse(scratch, Some(spec), &elsewhere);
                self.session.end_command();
                *at += 1;
                continue;
            }
            if self.session.queue.is_some() && spec.timing.is_queued() {
                self.close(&mut run, scratch, requests);
                self.enqueue(scratch, spec, requests.argv(*at));
                self.session.end_command();
                *at += 1;
                continue;
            }
            if self.table.is_some() {
                match self.locate(scratch, spec, requests.argv(*at)) {
                    Ok(Place::Here) => {}
                    Ok(Place::There(way)) => {
                        self.close(&mut run, scratch, requests);
                        self.turn_to(scratch, way);
                        return Next::Turn;
                    }
                    Ok(Place::Several(target)) => {
                        self.close(&mut run, scratch, requests);
                        if is_attended {
                            self.remember_keys(spec, requests.argv(*at));
                        }
                        return Next::FanOut(spec, target);
                    }
                    Err(refusal) => {
                        self.close(&mut run, scratch, requests);
                        if spec.id == CommandId::Exec {
                            self.session.queue = None;
                            self.session.watching = None;
                        }
                        self.refuse(scratch, Some(spec), &refusal);
                        self.session.end_command();
                        *at += 1;
                        continue;
                    }
                }
            }
            if self.lacks_use(&run, spec, &mut checked_db) {
                self.close(&mut run, scratch, requests);
                return Next::LogUses;
            }
            if is_attended {
                self.remember_keys(spec, requests.argv(*at));
            }
            let answered_by = match may_wait(spec, requests.argv(*at)) {
                true => AnsweredBy::Attempt,
                false => spec.answered_by,
            };
            let step = match answered_by {
                AnsweredBy::Read
                    if is_search(spec) && self.needs_node(spec, requests.argv(*at)) =>
                {
                    self.close(&mut run, scratch, requests);
                    return Next::FanOut(spec, Target::Database(Merge::Documents));
                }
                AnsweredBy::Read if is_long(spec) && self.reads_here() => {
                    self.close(&mut run, scratch, requests);
                    return Next::PinnedRead(spec);
                }
                AnsweredBy::Read
                    if !scratch.is_busy() && run.open(&self.session, scratch.out.len()) =>
                {
                    // The next key of database 0 is mostly another shard's.
                    let is_alike = self.table.is_none() || self.session.db > 0;
                    let looks_ahead = !self.session.is_restricted
                        && is_alike
                        && self.session.selected.is_none()
                        && *at + 1 < requests.len();
                    if ahead.spec(*at).is_none() && looks_ahead {
                        ahead = run.look_ahead(&self.session, requests, *at);
                    }
                    let argv = requests.argv(*at);
                    let from = scratch.out.len();
                    if !run.read(&self.session, spec, argv, ahead.key(*at), &mut scratch.out) {
                        self.close(&mut run, scratch, requests);
                        return Next::PinnedRead(spec);
                    }
                    let reply = from..scratch.out.len();
                    scratch.run.push(Answered { spec, db: self.session.db, at: *at, reply });
                    let slow = exact || !is_brief(spec, requests.argv(*at));
                    // Beyond that under a new hold, so that writers get their turn, and so that a
                    // command that may be slow is timed alone.
                    if slow || scratch.run.len() >= HOLD_READS {
                        self.close(&mut run, scratch, requests);
                    }
                    (scratch.out.len() >= FLUSH_BYTES).then_some(Next::Flush)
                }
                // It may be too long to be sent on: then it is refused alone.
                AnsweredBy::Read if scratch.is_busy() && staging::is_needed(requests.argv(*at)) => {
                    return Next::Submit;
                }
                AnsweredBy::Read => {
                    let silent = self.drops_reply(scratch);
                    let mut batch = self.open_batch(scratch);
                    batch.push_read(spec, self.session.db, requests.argv(*at), silent);
                    (batch.held_bytes() >= SUBMIT_BYTES || exact).then_some(Next::Submit)
                }
                AnsweredBy::Write if spec.shards == Shards::All(Merge::Definitions) => {
                    self.close(&mut run, scratch, requests);
                    return Next::FanOut(spec, Target::Database(Merge::Definitions));
                }
                AnsweredBy::Script if staging::is_too_long(requests.argv(*at)) => {
                    self.close(&mut run, scratch, requests);
                    return Next::Stage(spec);
                }
                AnsweredBy::Write | AnsweredBy::Script
                    if scratch.pending && scratch.submission.is_closed_to(&[spec]) =>
                {
                    return Next::Submit;
                }
                AnsweredBy::Write | AnsweredBy::Script => {
                    self.close(&mut run, scratch, requests);
                    let db = self.session.db;
                    if let Some(damage) = self.damage_below(spec, db, requests.argv(*at)) {
                        self.refuse(scratch, Some(spec), &damage);
                        self.session.end_command();
                        *at += 1;
                        continue;
                    }
                    let argv = requests.argv(*at);
                    if many_deletes::is_needed(self.replica(), spec, argv) {
                        return Next::Part(spec);
                    }
                    if staging::is_needed(argv) && spec.is_write() {
                        return Next::Stage(spec);
                    }
                    let held = self.queue_write(scratch, requests, spec, *at);
                    let enough = held >= SUBMIT_BYTES
                        || self.is_wide_for_room(scratch, held)
                        || self.may_serve_others(spec, requests.argv(*at));
                    // Of the next one the client may say something else.
                    let is_noted =
                        self.session.tracked.is_some() && spec.answered_by == AnsweredBy::Script;
                    if is_noted {
                        scratch.submission.batch().set_note_read(self.note_read());
                    }
                    (enough || exact || is_noted).then_some(Next::Submit)
                }
                AnsweredBy::Server if spec.id == CommandId::Exec && self.exec_is_plain() => {
                    self.close(&mut run, scratch, requests);
                    let queued =
                        self.session.queue.as_ref().map_or(&[][..], |queue| queue.commands());
                    if scratch.pending && scratch.submission.is_closed_to(queued) {
                        return Next::Submit;
                    }
                    self.attend_queue();
                    let enough = self.queue_exec(scratch) >= SUBMIT_BYTES;
                    (enough || exact).then_some(Next::Submit)
                }
                AnsweredBy::Server if spec.timing.is_at_once() => {
                    let (start, from) = (exact.then(clock::now), scratch.out.len());
                    self.run_in_place(scratch, requests, spec, *at);
                    // Behind a write its reply lies elsewhere.
                    let reply_bytes = scratch.out.len() - from;
                    if start.is_some() || reply_bytes as u64 >= reply_larger_than {
                        let nanos = start.map_or(0, clock::nanos_since);
                        let argv = requests.argv(*at);
                        self.note_ran(nanos, reply_bytes, || [Ran { spec, argv, reply_bytes }]);
                    }
                    None
                }
                AnsweredBy::Server => {
                    self.close(&mut run, scratch, requests);
                    return Next::Server(spec);
                }
                AnsweredBy::Attempt => {
                    self.close(&mut run, scratch, requests);
                    return Next::Block(spec);
                }
            };
            if is_attended {
                self.show(spec, requests.argv(*at));
            }
            self.last_command = spec.id;
            self.session.end_command();
            *at += 1;
            if let Some(next) = step {
                self.close(&mut run, scratch, requests);
                return next;
            }
        }
        self.close(&mut run, scratch, requests);
        Next::Done
    }

    /// Says, once a minute at most, that somebody has sent HTTP.
    pub(super) fn warn_of_http(&self) {
        let told = &self.thread.shared.http_told_ms;
        let (now_ms, last_ms) = (clock::wall_ms(), told.load(Ordering::Relaxed));
        if now_ms.abs_diff(last_ms) < HTTP_WARNING_MS {
            return;
        }
        told.store(now_ms, Ordering::Relaxed);
        tracing::warn!(
            "closing client {}: it sends HTTP, perhaps for a web page that wants commands executed",
            self.client.address
        );
    }

    /// Damage that a write would meet on the way to its keys. While the pool has not been found
    /// whole it is better to look before the write is logged, for one that is logged and cannot be
    /// applied halts the shard.
    pub(super) fn damage_below(
        &self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Option<WireError> {
        if self.thread.shared.scrubbing.trusted.load(Ordering::Relaxed) {
            return None;
        }
        let engine = self.replica()?.read();
        let found = keys::keys_of(spec, argv).find_map(|position| {
            let key = engine.hash(&argv[position]);
            engine.store().get(Db(db), &key).err()
        });
        found.map(|damage| WireError::Corrupt(damage.to_string()))
    }

    /// The row that answers a request, if this session may ask for it.
    fn admit(&self, argv: Argv<'_>) -> Result<&'static Spec, WireError> {
        let spec = resolve(argv)?;
        if !self.session.authenticated && !spec.flags.contains(Flags::NO_AUTH) {
            return Err(WireError::NoAuth);
        }
        let db = self.session.db_of_command();
        self.check_version(spec, db, argv)?;
        if self.session.monitoring.is_some() && spec.answered_by != AnsweredBy::Server {
            return Err(WireError::Static("ERR Replica can't interact with the keyspace"));
        }
        if self.session.only_listens() && !commands::is_for_subscribers(spec.id) {
            return Err(WireError::Custom(format!(
                "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET \
                 are allowed in this context",
                spec.name
            )));
        }
        if self.session.is_restricted && !self.leaves_keys_to_shards(spec, argv) {
            self.check_permission(&self.session.user, spec, db, argv)?;
        }
        Ok(spec)
    }

    /// Whether all members of the cluster know a command, and its database.
    #[inline]
    pub(super) fn check_version(
        &self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        let needed = match spec.answered_by {
            AnsweredBy::Server if spec.keys.is_empty() => spec.engine_version_of(argv),
            _ => spec.engine_version_in(db, argv),
        };
        match needed <= 1 || self.thread.shared.first_replica().takes_version(needed) {
            true => Ok(()),
            false => Err(WireError::NotUpgraded(spec.name)),
        }
    }

    /// Whether a user may execute a command of this session's client; a denial is noted.
    pub(super) fn check_permission(
        &self,
        user: &User,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Result<(), WireError> {
        user.check(spec, db, argv).map_err(|denied| self.deny(user, denied, spec, argv))
    }

    /// Notes a denial, and returns the error that tells of it.
    pub(super) fn deny(
        &self,
        user: &User,
        denied: Denied,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> WireError {
        self.thread.stats.count(
            match denied {
                Denied::Command => Counter::acl_access_denied_cmd,
                Denied::Key(_) | Denied::Database(_) => Counter::acl_access_denied_key,
                Denied::Channel(_) => Counter::acl_access_denied_channel,
            },
            1,
        );
        let (reason, object) = log::reason(denied, spec, argv);
        let context = if self.session.queue.is_some() { "multi" } else { "toplevel" };
        let now = clock::now();
        self.note_activity_of(spec.id, now);
        let entry = Entry::new(reason, context, &object, user.name(), self.client.line(now));
        let max_len = self.thread.settings().acllog_max_len;
        self.thread.shared.acl.log.push(entry, clock::wall_ms(), max_len);
        WireError::NoPerm(denied_text(denied, user.name(), spec, argv, false))
    }

    /// Whether the client may still wait for what it waits for, by what its user may do now.
    pub(super) fn judge_again(&self) -> Result<(), WireError> {
        let (name, settings) = (self.session.user.name(), self.thread.settings());
        // The connection of one who is gone is about to be closed.
        let gone = || Arc::new(User::new(name));
        let user = self.thread.shared.acl.user(name, &settings).unwrap_or_else(gone);
        let words: Vec<&[u8]> = self.waits_for.iter().map(Vec::as_slice).collect();
        self.check_permission(
            &user,
            self.last_command.spec(),
            self.waits_in,
            Argv::from(&words[..]),
        )?;
        self.client.end_judging();
        Ok(())
    }

    /// Adds a write to the pending batch; returns the bytes that this now holds.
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
        batch.held_bytes()
    }

    /// Whether the pending batch, which holds so many bytes, should not be wider where there is
    /// little room: all of it must find room before any of it frees some.
    fn is_wide_for_room(&self, scratch: &Scratch, held_bytes: usize) -> bool {
        if !self.replica().is_some_and(|replica| replica.is_room_scarce()) {
            return false;
        }
        let writes = scratch.submission.batch().write_count();
        writes >= SCARCE_WRITES || held_bytes >= SCARCE_BYTES
    }

    /// Whether a write may bring something to clients that wait for its keys.
    fn may_serve_others(&self, spec: &'static Spec, argv: Argv<'_>) -> bool {
        let Some(replica) = self.replica() else { return false };
        let (waiters, db) = (&replica.waiters, self.session.db);
        !waiters.is_idle() && waiters.may_be_served_by(&replica.read(), spec, db, argv)
    }

    /// Whether the reply to the next command of the pending batch is never made. Where data are spread it is,
    /// for it may say that another shard has to execute the command.
    pub(super) fn drops_reply(&self, scratch: &mut Scratch) -> bool {
        let is_silent = self.session.is_silent();
        if is_silent && self.current.is_some() {
            let at = if scratch.pending { scratch.submission.batch().len() } else { 0 };
            scratch.muted.push(at);
            return false;
        }
        is_silent
    }

    /// The pending batch, to be added to.
    pub(super) fn open_batch<'s>(&self, scratch: &'s mut Scratch) -> MutexGuard<'s, Batch> {
        let Scratch { submission, pending, .. } = scratch;
        let mut batch = submission.batch();
        if !*pending {
            *pending = true;
            batch.set_proto(self.session.proto);
            batch.set_touch(self.session.touch);
            batch.set_origin(self.number());
        }
        batch
    }

    /// Puts a reply that is known already in its place.
    pub(super) fn place(&self, scratch: &mut Scratch, write: impl FnOnce(&mut Writer<'_>)) {
        let (proto, silent) = (self.session.proto, self.session.is_silent());
        if scratch.is_busy() {
            let mut batch = self.open_batch(scratch);
            batch.push_reply(silent, |out| write(&mut Writer::new(out, proto)));
        } else if !silent {
            write(&mut Writer::new(&mut scratch.out, proto));
        }
    }

    /// Runs a command of the server's that does not depend on what is pending.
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
        // Such commands neither close nor wait, so what comes after them is always the next one.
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

    /// Answers a request that is not run at all; `spec` is what it asks for, if there is such a command.
    pub(super) fn refuse(
        &self,
        scratch: &mut Scratch,
        spec: Option<&'static Spec>,
        refusal: &WireError,
    ) {
        self.place(scratch, |w| w.error(refusal));
        let thread = &self.thread;
        thread.stats.count(Counter::total_error_replies, 1);
        thread.shared.metrics.error(&refusal.code());
        if let Some(spec) = spec {
            thread.stats.command_rejected(row(spec));
        }
    }
}

/// The command that a refused request asks for.
fn asked_for(refusal: &WireError, argv: Argv<'_>) -> Option<&'static Spec> {
    match refusal {
        WireError::WrongArity(name) => lookup_full(name.as_bytes()),
        _ => resolve(argv).ok(),
    }
}
