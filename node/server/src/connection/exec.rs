//! Queueing after MULTI, and EXEC.
//!
//! A transaction's server commands run right after its [engine commands](super::transaction), and
//! their replies are merged in order.

use cairn_cluster::routing::target_shards;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::op::operations;
use cairn_protocol::resp::{Argv, Writer};
use cairn_replica::batch::ExecutedCommand;

use super::Connection;
use super::async_commands::refresh_key_counts;
use super::async_commands::saving::save_and_reply;
use super::async_commands::settings::change_shared_settings;
use super::async_commands::wait_replicas::answer_wait_now;
use super::backpressure::append_reply;
use super::batch_limits::{SUBMIT_BYTES, weight_bytes};
use super::classify::fail_transaction;
use super::command_events::{event_of, finish_event};
use super::command_stats::{note_call, note_failure};
use super::exactly_once::abandon_transaction;
use super::routes::{Rerouting, migrating_error};
use super::scratch_buffers::Scratch;
use super::tenant_limits::RateLimiter;
use super::transaction::{EngineReplies, ExecOutcome, TransactionRunner};
use crate::clients::transaction_queue::{Queue, Watching};
use crate::commands::session::Session;
use crate::commands::{self, FollowUp};

impl Connection {
    /// Queues a command that came after MULTI.
    pub(super) fn enqueue(&mut self, scratch: &mut Scratch, spec: &'static Spec, argv: Argv<'_>) {
        let db = self.caller.session.db_of_command();
        let is_select = spec.id == CommandId::Select;
        let chosen = is_select
            .then(|| self.caller.session.database(&argv[1], &self.caller.thread.settings()));
        let write = matches!(spec.answered_by, AnsweredBy::Write | AnsweredBy::Attempt);
        if let Some(corruption) =
            write.then(|| self.routes.find_corruption(spec, db, argv)).flatten()
        {
            let corruption = fail_transaction(&mut self.caller.session, corruption);
            return scratch.refuse(&self.caller, Some(spec), &corruption);
        }
        let names_user = self.caller.session.names_user();
        let Some(queue) = &mut self.caller.session.queue else { return };
        let user = names_user.then(|| self.caller.session.user.name());
        if let Some(Ok(chosen)) = chosen {
            queue.select(chosen);
        }
        match queue.push(spec, argv, db, user) {
            Ok(()) => scratch.push_ready_reply(&self.caller, |w| w.simple("QUEUED")),
            Err(refusal) => scratch.refuse(&self.caller, Some(spec), &refusal),
        }
    }

    /// Adds a plain EXEC to the pending batch and returns the batch's new size in bytes.
    pub(super) fn queue_exec(&mut self, scratch: &mut Scratch) -> usize {
        let Some(queue) = self.caller.session.queue.take() else { return 0 };
        let silent = scratch.batches.drops_reply(&self.caller.session, &self.routes);
        let mut batch = scratch.batches.open(&self.caller);
        batch.push_exec(queue.ops(), queue.commands(), silent);
        batch.set_last_dedup_id(self.caller.session.once);
        weight_bytes(&batch)
    }

    /// Runs EXEC. All earlier requests must have finished.
    pub(super) async fn exec(&mut self, scratch: &mut Scratch) -> FollowUp {
        let proto = self.caller.session.proto;
        let mut refuse = |text| Writer::new(&mut scratch.out, proto).error_text(text);
        let Some(queue) = self.caller.session.queue.take() else {
            refuse("ERR EXEC without MULTI");
            return FollowUp::Continue;
        };
        // EXEC always clears the watches.
        let watching = self.caller.session.watching.take();
        if queue.has_failed() {
            refuse("EXECABORT Transaction discarded because of previous errors.");
            return FollowUp::Continue;
        }
        let mut spans_shards = self.spans_shards(&queue, watching.as_ref());
        if let Some(watched) =
            self.watch.route().cloned().filter(|_| watching.is_some() && !spans_shards)
        {
            let is_same_shard =
                self.routes.current().is_none_or(|current| current.shard() == watched.shard());
            if !is_same_shard && queue.engine_commands().next().is_some() {
                let mut w = Writer::new(&mut scratch.out, proto);
                match self.watch.may_have_migrated(&self.routes) {
                    true => return self.answer_watch_conflict(scratch, &queue).await,
                    false => w.error(&WireError::CrossSlot),
                }
                return FollowUp::Continue;
            }
            self.routes.return_to(watched);
        }
        let mut rerouting = Rerouting::begin();
        let executed = loop {
            let runner = TransactionRunner::new(&self.caller, &self.routes);
            if spans_shards {
                break Box::pin(runner.run_across_shards(
                    &self.socket,
                    &mut self.watch,
                    &queue,
                    watching.as_ref(),
                ))
                .await;
            }
            let executed =
                runner.run(&self.socket, &mut self.watch, scratch, &queue, watching.as_ref());
            match executed.await {
                ExecOutcome::WrongShard => {
                    if watching.is_some() {
                        // The watched keys migrated to a shard that does not have the watch.
                        break ExecOutcome::WatchConflict;
                    }
                    // The database may have been sharded just now.
                    self.routes.await_table().await;
                    spans_shards = self.spans_shards(&queue, None) || self.scripts_may_span(&queue);
                    let unit = target_shards::of_transaction(self.routes.map(), queue.ops())
                        .ok()
                        .flatten();
                    match unit {
                        _ if spans_shards => {}
                        Some(unit) if self.routes.reroute(unit, &mut rerouting).await => {}
                        _ => break ExecOutcome::WrongShard,
                    }
                }
                executed => break executed,
            }
        };
        match executed {
            ExecOutcome::Done(parts) => {
                return self.write_exec_reply(scratch, &queue, parts).await;
            }
            ExecOutcome::WatchConflict => return self.answer_watch_conflict(scratch, &queue).await,
            ExecOutcome::Refused(reply) => scratch.out.extend_from_slice(&reply),
            ExecOutcome::WrongShard => {
                Writer::new(&mut scratch.out, proto).error(&migrating_error())
            }
        }
        FollowUp::Continue
    }

    /// Whether a transaction needs more than the current shard, and may have it.
    fn spans_shards(&self, queue: &Queue, watching: Option<&Watching>) -> bool {
        if self.routes.table().is_none() {
            return false;
        }
        let mut watched = watching.into_iter().flat_map(Watching::shards);
        let spans = match target_shards::of_transaction(self.routes.map(), queue.ops()) {
            Ok(None) => watched.count() > 1,
            Ok(Some(_)) => watched.any(|shard| shard != self.routes.current_route().shard()),
            Err(_) => true,
        };
        // If a script left its shard, the first attempt would have used up the watches.
        spans && self.caller.may_span_shards() || watching.is_some() && self.scripts_may_span(queue)
    }

    fn scripts_may_span(&self, queue: &Queue) -> bool {
        operations(queue.ops()).flatten().any(|op| self.caller.has_spanning_script(&op))
    }

    /// Replies to an EXEC whose watched keys changed. With CAIRN.ONCE, an earlier attempt at the
    /// same transaction may have changed them.
    async fn answer_watch_conflict(&mut self, scratch: &mut Scratch, queue: &Queue) -> FollowUp {
        if self.caller.session.once.is_none() {
            self.caller.writer(&mut scratch.out).null_array();
            return FollowUp::Continue;
        }

        if let Ok(reply) = Box::pin(abandon_transaction(&self.caller, queue.ops())).await {
            scratch.out.extend_from_slice(&reply);
        } else {
            self.socket.abort_output();
        }
        FollowUp::Continue
    }

    /// Writes EXEC's reply, running the queued server commands in their positions.
    async fn write_exec_reply(
        &mut self,
        scratch: &mut Scratch,
        queue: &Queue,
        parts: EngineReplies,
    ) -> FollowUp {
        // With CAIRN.ONCE, count the replies rather than the queued commands: they may come from an
        // earlier attempt that queued different commands.
        let count = if self.caller.session.once.is_some() { parts.count() } else { queue.len() };
        self.caller.writer(&mut scratch.out).array(count);
        let ran = || {
            let replied = parts.iter().map(<[u8]>::len);
            let ran = operations(queue.ops()).flatten().zip(replied);
            ran.map(|(op, reply_bytes)| ExecutedCommand {
                reply_bytes,
                ..ExecutedCommand::from(op)
            })
        };
        let each = parts.nanos() / parts.count().max(1) as u64;
        // Record the engine commands together, unless they are slow and mixed with server commands.
        // Then record them one by one, to keep the slow log in order.
        let is_one_run = queue.is_all_engine() || !self.stats().is_slow(each);
        if is_one_run {
            self.stats().record_execution(parts.nanos(), parts.bytes().len(), ran);
        }
        if queue.is_all_engine() {
            append_reply(&mut scratch.out, parts.into_bytes());
            return FollowUp::Continue;
        }
        let mut one_by_one = (!is_one_run).then(ran).into_iter().flatten();
        let (mut parts, mut requests) = (parts.iter(), queue.server_commands());
        let mut after = FollowUp::Continue;
        for (at, &spec) in queue.commands().iter().enumerate() {
            match queue.attempt(at) {
                Some(Err(wrong)) => {
                    let from = scratch.out.len();
                    self.caller.writer(&mut scratch.out).error(wrong);
                    note_failure(&self.caller, spec, &scratch.out[from..]);
                    continue;
                }
                // Commands never block inside a transaction.
                Some(Ok(shape)) => {
                    shape.write(parts.next().unwrap_or_default(), &mut scratch.out);
                    if let Some(ran) = one_by_one.next() {
                        self.stats().record_execution(each, ran.reply_bytes, || [ran]);
                    }
                    continue;
                }
                None => {}
            }
            if spec.answered_by != AnsweredBy::Server {
                scratch.out.extend_from_slice(parts.next().unwrap_or_default());
                if let Some(ran) = one_by_one.next() {
                    self.stats().record_execution(each, ran.reply_bytes, || [ran]);
                }
                continue;
            }
            let Some(argv) = requests.next() else { break };
            let limiter = RateLimiter::new(&self.caller, &self.socket);
            if limiter.throttle_transaction(scratch.out.len()).await.is_err() {
                self.socket.abort_output();
                return FollowUp::Close;
            }
            if spec.id == CommandId::Info {
                Box::pin(refresh_key_counts(&self.caller, argv)).await;
            }
            let (from, start) = (scratch.out.len(), clock::now());
            if let Some(refusal) = commands::refusal_in_transaction(spec.id) {
                self.caller.writer(&mut scratch.out).error_text(refusal);
                note_failure(&self.caller, spec, &scratch.out[from..]);
                continue;
            }
            let event = event_of(&self.caller, spec, argv);
            let mut cx = self.caller.context(self.routes.current());
            match commands::execute(&mut cx, spec, argv, &mut scratch.out) {
                FollowUp::Change(changes) => {
                    change_shared_settings(
                        &self.caller,
                        &self.socket,
                        scratch,
                        from,
                        (&changes, &event),
                    )
                    .await
                }
                FollowUp::OtherNodes(command) => {
                    let (shared, proto) = (&self.caller.thread.shared, self.caller.session.proto);
                    if command.closes {
                        after = FollowUp::Close;
                    }
                    Box::pin(command.finish(shared, proto, &mut scratch.out, from)).await;
                }
                FollowUp::Save(save) => {
                    Box::pin(save_and_reply(&self.caller, save, &mut scratch.out)).await
                }
                // As in Redis, WAIT does not block inside a transaction.
                FollowUp::Wait(waiting) => {
                    answer_wait_now(&self.caller, waiting, &mut scratch.out);
                }
                then if after == FollowUp::Continue => after = then,
                _ => {}
            }
            note_failure(&self.caller, spec, &scratch.out[from..]);
            finish_event(&self.caller, &event, &scratch.out[from..]).await;
            let nanos = clock::nanos_since(start);
            note_call(&self.caller.thread, spec, nanos);
            let reply_bytes = scratch.out.len().saturating_sub(from);
            self.stats().record_execution(nanos, reply_bytes, || {
                [ExecutedCommand { spec, argv, reply_bytes }]
            });
        }
        after
    }
}

/// Whether EXEC can be batched like an ordinary write.
pub(super) fn exec_is_plain(session: &Session) -> bool {
    let plain = |queue: &Queue| {
        !queue.has_failed()
            && queue.is_all_engine()
            && queue.bytes() < SUBMIT_BYTES
            && queue.writes()
    };
    // The reads of scripts may need tracking.
    let is_tracked = |queue: &Queue| session.tracked.is_some() && queue.holds_scripts();
    let queue = session.queue.as_deref().filter(|queue| !is_tracked(queue));
    session.watching.is_none() && queue.is_some_and(plain)
}
