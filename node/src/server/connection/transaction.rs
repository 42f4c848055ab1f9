//! Queueing after MULTI, and EXEC.
//!
//! A transaction that writes is one log operation, applied atomically. Its server commands run
//! right afterwards, and their replies are merged in order. A read-only transaction runs under one
//! acquisition of the read lock, or on a pinned root.

use std::borrow::Cow;
use std::rc::Rc;

use cairn_engine::{Effects, Engine, OpEnv, Touch};
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::Db;

use super::Connection;
use super::advance::SUBMIT_BYTES;
use super::command_stats::{note_call, note_failure, take_replies};
use super::large_reads::INTERNAL_ERROR_REPLY;
use super::read_run::ReadAuthority;
use super::shard_routing::{Rerouting, migrating_error};
use crate::ops::clock;
use crate::ops::metrics::LockKind;
use crate::routing::{ShardRoute, staging, target};
use crate::server::clients::queue::{Queue, Watching};
use crate::server::commands::{self, FollowUp};
use crate::server::connection::thread::Scratch;
use crate::shard::batch::{ExecutedCommand, is_long};
use crate::shard::tenant_scheduler::TenantPermit;

/// The replies to a transaction's engine commands.
#[derive(Default)]
pub(super) struct EngineReplies {
    replies: Vec<u8>,
    /// The end offset of each reply.
    ends: Vec<usize>,
    effects: Effects,
    /// Total execution time.
    nanos: u64,
    /// A read was deferred to the slow path.
    deferred: bool,
}

impl EngineReplies {
    /// Executes the reads in `ops` with `read`, stopping at the first deferred one.
    fn read(
        ops: &[u8],
        (proto, mut at): (Proto, OpEnv),
        mut read: impl FnMut(&OpRef<'_>, &OpEnv, &mut Writer<'_>) -> Effects,
    ) -> EngineReplies {
        let (mut parts, start) = (EngineReplies::default(), clock::now());
        for op in operations(ops).flatten() {
            let effects = read(&op, &at, &mut Writer::new(&mut parts.replies, proto));
            parts.effects += effects;
            parts.ends.push(parts.replies.len());
            at.seed = at.seed.wrapping_add(1);
            if effects.deferred {
                parts.deferred = true;
                break;
            }
        }
        parts.nanos = clock::nanos_since(start);
        parts
    }

    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(start, end)| &self.replies[start..*end])
    }
}

/// The outcome of EXEC.
pub(super) enum ExecOutcome {
    /// Executed, with the engine's replies.
    Done(EngineReplies),
    /// Not executed, because a watched key changed.
    Broken,
    /// Not executed, with the error reply.
    Refused(Vec<u8>),
    /// Not executed, because another shard owns the keys.
    Elsewhere,
}

impl Connection {
    /// Queues a command that came after MULTI.
    pub(super) fn enqueue(&mut self, scratch: &mut Scratch, spec: &'static Spec, argv: Argv<'_>) {
        let db = self.session.db_of_command();
        let is_select = spec.id == CommandId::Select;
        let chosen = is_select.then(|| self.session.database(&argv[1], &self.thread.settings()));
        let write = matches!(spec.answered_by, AnsweredBy::Write | AnsweredBy::Attempt);
        if let Some(damage) = write.then(|| self.find_corruption(spec, db, argv)).flatten() {
            let damage = self.fail_transaction(damage);
            return self.refuse(scratch, Some(spec), &damage);
        }
        let Some(queue) = &mut self.session.queue else { return };
        let user = self.session.is_restricted.then(|| self.session.user.name());
        if let Some(Ok(chosen)) = chosen {
            queue.select(chosen);
        }
        match queue.push(spec, argv, db, user) {
            Ok(()) => self.push_ready_reply(scratch, |w| w.simple("QUEUED")),
            Err(refusal) => self.refuse(scratch, Some(spec), &refusal),
        }
    }

    /// Fails the open transaction because a request was rejected, and returns the error to send.
    pub(super) fn fail_transaction(&mut self, refusal: WireError) -> WireError {
        if refusal == WireError::WrongArity(CommandId::Exec.spec().name) {
            self.session.queue = None;
            self.session.watching = None;
            let text = refusal.text();
            let cause = text.strip_prefix("ERR ").unwrap_or(&text);
            return WireError::Custom(format!(
                "EXECABORT Transaction discarded because of: {cause}"
            ));
        }
        if let Some(queue) = &mut self.session.queue {
            queue.fail();
        }
        refusal
    }

    /// Runs WATCH locally and on the shard's leader.
    pub(super) async fn watch(&mut self, scratch: &mut Scratch, argv: Argv<'_>) -> FollowUp {
        let thread = Rc::clone(&self.thread);
        let (shard, spec) = (self.current_route(), CommandId::Watch.spec());
        if let Some(watched) = self.watched.as_ref().filter(|_| self.session.watching.is_some())
            && watched.shard() != shard.shard()
        {
            Writer::new(&mut scratch.out, self.session.proto).error(&WireError::CrossSlot);
            return FollowUp::Continue;
        }
        let first = self.session.watching.is_none();
        if let Some(forgetting) = self.forgetting.take() {
            // An earlier unwatch must not arrive after this watch.
            let _ = forgetting.await;
        }
        let after = commands::execute(&mut self.context(&thread), spec, argv, &mut scratch.out);
        let (number, db) = (self.session_id(), self.session.db);
        if let Some(watching) = &mut self.session.watching
            && !shard.replica().is_some_and(|replica| replica.leads())
        {
            self.told_to_watch.set(true);
            let told = match &shard {
                ShardRoute::Here(router) => router.watch_at_leader(number, db, argv, first).await,
                ShardRoute::There(remote) => remote.watch(number, db, argv, first).await,
            };
            watching.is_broken |= !told;
        }
        self.watched = Some(shard);
        self.watched_version = self.thread.shared.shards.version();
        after
    }

    /// Clears this client's watches on the remote leader in the background. Only the next WATCH
    /// waits for that.
    pub(super) fn unwatch_remote(&mut self) {
        if self.told_to_watch.replace(false) {
            let (watched, number) = (self.watched.take(), self.session_id());
            let forget = async move {
                match watched {
                    Some(ShardRoute::Here(router)) => router.unwatch_at_leader(number).await,
                    Some(ShardRoute::There(remote)) => remote.unwatch(number).await,
                    None => {}
                }
            };
            self.forgetting = Some(tokio::task::spawn_local(forget));
        }
    }

    /// Whether EXEC can be batched like an ordinary write.
    pub(super) fn exec_is_plain(&self) -> bool {
        let plain = |queue: &Queue| {
            !queue.has_failed()
                && queue.is_all_engine()
                && queue.bytes() < SUBMIT_BYTES
                && queue.writes()
        };
        // The reads of scripts may need tracking.
        let is_noted = |queue: &Queue| self.session.tracked.is_some() && queue.holds_scripts();
        let queue = self.session.queue.as_deref().filter(|queue| !is_noted(queue));
        self.session.watching.is_none() && queue.is_some_and(plain)
    }

    /// Adds a plain EXEC to the pending batch and returns the batch's new size in bytes.
    pub(super) fn queue_exec(&mut self, scratch: &mut Scratch) -> usize {
        let Some(queue) = self.session.queue.take() else { return 0 };
        let silent = self.drops_reply(scratch);
        let mut batch = self.open_batch(scratch);
        batch.push_exec(queue.ops(), queue.commands(), silent);
        batch.set_last_dedup_id(self.session.once);
        super::advance::weight_bytes(&batch)
    }

    /// Runs EXEC. All earlier requests must have finished.
    pub(super) async fn exec(&mut self, scratch: &mut Scratch) -> FollowUp {
        let proto = self.session.proto;
        let mut refuse = |text| Writer::new(&mut scratch.out, proto).error_text(text);
        let Some(queue) = self.session.queue.take() else {
            refuse("ERR EXEC without MULTI");
            return FollowUp::Continue;
        };
        // EXEC always clears the watches.
        let watching = self.session.watching.take();
        if queue.has_failed() {
            refuse("EXECABORT Transaction discarded because of previous errors.");
            return FollowUp::Continue;
        }
        if let Some(watched) = self.watched.clone().filter(|_| watching.is_some()) {
            let is_theirs =
                self.current.as_ref().is_none_or(|current| current.shard() == watched.shard());
            if !is_theirs && queue.engine_commands().next().is_some() {
                let mut w = Writer::new(&mut scratch.out, proto);
                // The watched keys may have migrated and changed unnoticed.
                let is_known = self.thread.shared.shards.version() == self.watched_version;
                match !is_known || self.table().is_some_and(|table| table.is_moving) {
                    true => return self.answer_watch_conflict(scratch, &queue).await,
                    false => w.error(&WireError::CrossSlot),
                }
                return FollowUp::Continue;
            }
            self.current = self.current.take().map(|_| watched);
        }
        let mut rerouting = Rerouting::begin();
        let executed = loop {
            let executed =
                match queue.writes() || self.session.once.is_some() || !self.can_read_locally() {
                    true => self.exec_writes(scratch, &queue, watching.as_ref()).await,
                    false => match self.exec_reads(&queue, watching.as_ref()).await {
                        Some(executed) => executed,
                        None => self.exec_writes(scratch, &queue, watching.as_ref()).await,
                    },
                };
            match executed {
                ExecOutcome::Elsewhere => {
                    if watching.is_some() {
                        // The watched keys migrated to a shard that does not have the watch.
                        break ExecOutcome::Broken;
                    }
                    let unit = target::of_transaction(queue.ops()).ok().flatten();
                    match unit {
                        Some(unit) if self.reroute(unit, &mut rerouting).await => {}
                        _ => break ExecOutcome::Elsewhere,
                    }
                }
                executed => break executed,
            }
        };
        match executed {
            ExecOutcome::Done(parts) => {
                return self.write_exec_reply(scratch, &queue, &parts).await;
            }
            ExecOutcome::Broken => return self.answer_watch_conflict(scratch, &queue).await,
            ExecOutcome::Refused(reply) => scratch.out.extend_from_slice(&reply),
            ExecOutcome::Elsewhere => {
                Writer::new(&mut scratch.out, proto).error(&migrating_error())
            }
        }
        FollowUp::Continue
    }

    /// Replies to an EXEC whose watched keys changed. With CAIRN.ONCE, an earlier attempt at the
    /// same transaction may have changed them.
    async fn answer_watch_conflict(&mut self, scratch: &mut Scratch, queue: &Queue) -> FollowUp {
        if self.session.once.is_none() {
            Writer::new(&mut scratch.out, self.session.proto).null_array();
        } else if let Ok(reply) =
            Box::pin(self.abandon_transaction(super::once::unit_of(queue.ops()))).await
        {
            scratch.out.extend_from_slice(&reply);
        } else {
            self.socket.abort_output();
        }
        FollowUp::Continue
    }

    pub(super) async fn exec_writes(
        &self,
        scratch: &mut Scratch,
        queue: &Queue,
        watching: Option<&Watching>,
    ) -> ExecOutcome {
        if watching.is_some_and(|watching| watching.is_broken) {
            return ExecOutcome::Broken;
        }
        let mut way = self.shard_client(&mut scratch.submission);
        let refused = |refusal: WireError| {
            let mut reply = Vec::new();
            Writer::new(&mut reply, self.session.proto).error(&refusal);
            ExecOutcome::Refused(reply)
        };
        let (mut body, mut stages) = (Cow::Borrowed(queue.ops()), Vec::new());
        let mut is_too_long = body.len() > staging::OPERATION_BYTES;
        // Scripts need all arguments before anything is proposed.
        if !queue.holds_scripts() && body.len() >= SUBMIT_BYTES {
            match staging::stage_transaction(&mut way, &body).await {
                Ok(Some((shorter, ids))) => {
                    (body, stages, is_too_long) = (Cow::Owned(shorter), ids, false);
                }
                Ok(None) => {}
                Err(refusal) => return refused(refusal),
            }
        }
        let commands: Vec<&'static Spec> = queue.engine_commands().collect();
        {
            let mut batch = way.batch();
            batch.set_proto(self.session.proto);
            batch.set_origin(self.session_id());
            batch.push_exec_alone(&body, &commands, watching.map(Watching::guard));
            batch.set_last_dedup_id(self.session.once);
            if queue.holds_scripts() {
                batch.set_read_hook(self.script_read_hook());
            }
        }
        if !is_too_long {
            way.run().await;
        } else if let Err(refusal) = staging::run_staged(&mut way).await {
            return refused(refusal);
        }
        // The leader clears the client's watches with the transaction.
        self.told_to_watch.set(false);
        if way.is_lost() {
            self.socket.abort_output();
            return ExecOutcome::Refused(Vec::new());
        }
        let is_elsewhere = way.batch().is_misrouted();
        self.record_limit_rejections(&way.batch());
        let ends = way.batch().take_parts();
        let mut parts = EngineReplies::default();
        parts.nanos = take_replies(&self.thread, &mut way.batch(), &mut parts.replies);
        match ends {
            None => {
                staging::drop_stages(&mut way, &stages).await;
                ExecOutcome::Broken
            }
            // A single error replaces all replies.
            Some(_) if is_elsewhere => ExecOutcome::Elsewhere,
            Some(ends) if ends.last().copied().unwrap_or(0) != parts.replies.len() => {
                self.charge(parts.nanos);
                ExecOutcome::Refused(parts.replies)
            }
            Some(ends) => ExecOutcome::Done(EngineReplies { ends, ..parts }),
        }
    }

    /// Executes a read-only transaction. Returns `None` if this node cannot serve it locally.
    async fn exec_reads(&self, queue: &Queue, watching: Option<&Watching>) -> Option<ExecOutcome> {
        let replica = self.replica()?;
        // EXEC has already taken the watch from the session, so rule out stale reads here.
        let right = match watching {
            Some(_) => replica.lease().map(ReadAuthority::Lease),
            None => ReadAuthority::of(replica, &self.session),
        }?;
        let at = OpEnv { now_ms: replica.wall_ms(), seed: self.thread.next_seed() };
        let touch = self.session.touch;
        let is_broken = |now_ms| watching.is_some_and(|w| w.watch.is_dirty(now_ms));
        let how = (self.session.proto, at);
        let mut parts = None;
        if !queue.is_long(is_long) {
            let engine = replica.read_data();
            let start = clock::now();
            if is_broken(at.now_ms.max(engine.store().clock_ms())) {
                return Some(ExecOutcome::Broken);
            }
            let read = EngineReplies::read(queue.ops(), how, |op, at, w| {
                read_under_lock(&engine, op, touch, at, w)
            });
            if read.effects.elsewhere > 0 {
                return None;
            }
            parts = Some(read).filter(|parts| !parts.deferred);
            drop(engine);
            self.thread.stats.record_lock_hold(LockKind::Read, clock::nanos_since(start));
            if !right.holds(replica) {
                return None;
            }
        }
        if parts.is_none() {
            let pinned = replica.pin(&self.thread.stats).touching(touch);
            if is_broken(pinned.now_ms(&at)) {
                return Some(ExecOutcome::Broken);
            }
            if !right.holds(replica) {
                return None;
            }
            let ops = queue.ops().to_vec();
            let read = move || EngineReplies::read(&ops, how, |op, at, w| pinned.read(op, at, w));
            let _turn =
                TenantPermit::for_read(cairn_protocol::database::tenant(self.session.db)).await;
            parts = tokio::task::spawn_blocking(read).await.ok();
            if parts.as_ref().is_some_and(|parts| parts.effects.elsewhere > 0) {
                return None;
            }
        }
        let Some(parts) = parts else {
            return Some(ExecOutcome::Refused(INTERNAL_ERROR_REPLY.to_vec()));
        };
        self.thread.stats.count_effects(&parts.effects);
        let each = parts.nanos / queue.len().max(1) as u64;
        for (spec, reply) in queue.engine_commands().zip(parts.iter()) {
            note_call(&self.thread, spec, each);
            note_failure(&self.thread, spec, reply);
        }
        Some(ExecOutcome::Done(parts))
    }

    /// Writes EXEC's reply, running the queued server commands in their positions.
    async fn write_exec_reply(
        &mut self,
        scratch: &mut Scratch,
        queue: &Queue,
        parts: &EngineReplies,
    ) -> FollowUp {
        let thread = Rc::clone(&self.thread);
        // The replies may come from an earlier attempt with different commands.
        let count = if self.session.once.is_some() { parts.ends.len() } else { queue.len() };
        Writer::new(&mut scratch.out, self.session.proto).array(count);
        let ran = || {
            let replied = parts.iter().map(<[u8]>::len);
            let ran = operations(queue.ops()).flatten().zip(replied);
            ran.map(|(op, reply_bytes)| ExecutedCommand {
                reply_bytes,
                ..ExecutedCommand::from(op)
            })
        };
        let each = parts.nanos / parts.ends.len().max(1) as u64;
        // Otherwise they are recorded one by one, interleaved with the server commands.
        let is_one_run = queue.is_all_engine() || !self.is_slow(each);
        if is_one_run {
            self.record_execution(parts.nanos, parts.replies.len(), ran);
        }
        let mut one_by_one = (!is_one_run).then(ran).into_iter().flatten();
        if queue.is_all_engine() {
            scratch.out.extend_from_slice(&parts.replies);
            return FollowUp::Continue;
        }
        let (mut parts, mut requests) = (parts.iter(), queue.server_commands());
        let mut after = FollowUp::Continue;
        for (at, &spec) in queue.commands().iter().enumerate() {
            match queue.attempt(at) {
                Some(Err(wrong)) => {
                    let from = scratch.out.len();
                    Writer::new(&mut scratch.out, self.session.proto).error(wrong);
                    note_failure(&thread, spec, &scratch.out[from..]);
                    continue;
                }
                // Commands never block inside a transaction.
                Some(Ok(shape)) => {
                    shape.write(parts.next().unwrap_or_default(), &mut scratch.out);
                    if let Some(ran) = one_by_one.next() {
                        self.record_execution(each, ran.reply_bytes, || [ran]);
                    }
                    continue;
                }
                None => {}
            }
            if spec.answered_by != AnsweredBy::Server {
                scratch.out.extend_from_slice(parts.next().unwrap_or_default());
                if let Some(ran) = one_by_one.next() {
                    self.record_execution(each, ran.reply_bytes, || [ran]);
                }
                continue;
            }
            let Some(argv) = requests.next() else { break };
            if self.throttle_transaction(scratch.out.len()).await.is_err() {
                self.socket.abort_output();
                return FollowUp::Close;
            }
            let (from, start) = (scratch.out.len(), clock::now());
            if let Some(refusal) = commands::refusal_in_transaction(spec.id) {
                Writer::new(&mut scratch.out, self.session.proto).error_text(refusal);
                note_failure(&thread, spec, &scratch.out[from..]);
                continue;
            }
            let mut cx = self.context(&thread);
            match commands::execute(&mut cx, spec, argv, &mut scratch.out) {
                FollowUp::Change(changes) => {
                    self.change_shared_settings(scratch, from, &changes).await
                }
                FollowUp::Save(save) => Box::pin(self.save(save, &mut scratch.out)).await,
                // As in Redis, WAIT does not block inside a transaction.
                FollowUp::Wait(waiting) => {
                    let found = self.guaranteed_replicas();
                    let found =
                        found.unwrap_or_else(|| thread.shared.first_replica().replicas_in_sync());
                    let local =
                        waiting.local.map(|_| !thread.shared.first_replica().acknowledges_early());
                    self.answer_waiting(local, found, &mut scratch.out);
                }
                then if after == FollowUp::Continue => after = then,
                _ => {}
            }
            note_failure(&thread, spec, &scratch.out[from..]);
            let nanos = clock::nanos_since(start);
            note_call(&thread, spec, nanos);
            let reply_bytes = scratch.out.len().saturating_sub(from);
            self.record_execution(nanos, reply_bytes, || {
                [ExecutedCommand { spec, argv, reply_bytes }]
            });
        }
        after
    }
}

/// Executes or defers a read.
fn read_under_lock(
    engine: &Engine,
    op: &OpRef<'_>,
    touch: Touch,
    at: &OpEnv,
    w: &mut Writer<'_>,
) -> Effects {
    let start = w.position();
    let read = engine.read_or_defer(op.command.spec(), Db(op.db), op.argv(), None, touch, at, w);
    read.unwrap_or_else(|fatal| {
        w.truncate_to(start);
        w.error(&WireError::Corrupt(fatal.to_string()));
        Effects::default()
    })
}
