//! Submits the pending batch, awaits it and collects the replies.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;

use cairn_engine::Effects;
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, Spec};
use tokio::time::timeout_at;

use super::command_stats::{note_call, take_replies};
use super::large_reads::Deferred;
use super::shard_routing::{Rerouting, migrating_error};
use super::{Connection, Disconnected, Requests};
use crate::ops::clock;
use crate::routing::staging;
use crate::server::connection::many_deletes;
use crate::server::connection::thread::Scratch;
use crate::server::stats::latency::Event;
use crate::shard::batch::ExecutedCommand;
use crate::shard::pinned_read::MAX_PIN_TIME;

impl Connection {
    /// Submits the pending batch, awaits it and collects the replies.
    pub(super) async fn submit_pending(
        &mut self,
        scratch: &mut Scratch,
    ) -> Result<(), Disconnected> {
        if !scratch.lanes.is_empty() {
            return self.submit_lanes(scratch).await;
        }
        if !scratch.pending {
            return Ok(());
        }
        let start = clock::now();
        self.has_settled = true;
        let mut way = self.shard_client(&mut scratch.submission);
        self.client.note_shard_wait(Some(start));
        way.run().await;
        self.client.note_shard_wait(None);
        let waited = clock::nanos_since(start);
        self.thread.stats.record_wait(waited);
        if self.exceeds_latency_threshold(waited) {
            // Execution time is reported separately, as command latency.
            let executed = way.batch().apply_nanos();
            self.note_latency(Event::LogCommit, waited.saturating_sub(executed));
        }
        if way.is_lost() {
            scratch.pending = false;
            return Err(Disconnected);
        }
        if self.must_assemble(scratch) {
            return self.collect_single_lane(scratch).await;
        }
        self.record_batch(&scratch.submission.batch());
        self.collect_replies(scratch).await
    }

    /// Collects a finished batch's replies and serves its deferred reads.
    pub(super) async fn collect_replies(
        &mut self,
        scratch: &mut Scratch,
    ) -> Result<(), Disconnected> {
        let (deferred, rest) = {
            let mut batch = scratch.submission.batch();
            (batch.take_deferred(), batch.take_rest())
        };
        if deferred.is_empty() {
            let Scratch { submission, out, .. } = scratch;
            take_replies(&self.thread, &mut submission.batch(), out);
            scratch.pending = false;
            return match rest {
                Some(rest) => self.send_rest(scratch, rest).await,
                None => Ok(()),
            };
        }
        let (mut replies, mut from) = (Vec::new(), 0);
        take_replies(&self.thread, &mut scratch.submission.batch(), &mut replies);
        scratch.pending = false;
        let (this, until) = (&*self, clock::now() + MAX_PIN_TIME);
        let mut waiting: VecDeque<(usize, Deferred<'_>)> =
            deferred.into_iter().map(|(at, read)| (at, Deferred::Pinned(read))).collect();
        while let Some((at, next)) = waiting.pop_front() {
            scratch.out.extend_from_slice(&replies[from..at]);
            from = at;
            let mut answered = pin!(this.answer_deferred(scratch, next));
            if let Ok(answered) = timeout_at(until.into(), &mut answered).await {
                answered?;
                continue;
            }
            // The client is slow; copy out the later replies to release their pins.
            for (_, behind) in &mut waiting {
                behind.copy_out(this).await?;
            }
            answered.await?;
        }
        scratch.out.extend_from_slice(&replies[from..]);
        Ok(())
    }

    /// Stages a write's large arguments, then proposes it.
    pub(super) async fn stage(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
    ) -> Result<(), Disconnected> {
        self.last_command = spec.id;
        let (argv, user) = (requests.argv(at), Arc::clone(&self.session.user));
        let is_limited = spec.answered_by == AnsweredBy::Script && self.session.is_restricted;
        let how = staging::Write {
            spec,
            db: self.session.db,
            argv,
            user: is_limited.then(|| user.name()),
            session: self.session_id(),
            proto: self.session.proto,
            silent: self.session.is_silent(),
            once: self.session.once,
        };
        let mut rerouting = Rerouting::begin();
        let proposed = loop {
            let mut way = self.shard_client(&mut scratch.submission);
            let proposed = staging::propose(&mut way, how).await;
            if way.is_lost() {
                return Err(Disconnected);
            }
            if !way.batch().is_misrouted() {
                break proposed;
            }
            scratch.submission.batch().take_replies(&mut Vec::new());
            if !self.reroute_command(spec, argv, &mut rerouting).await {
                break Err(migrating_error());
            }
        };
        match proposed {
            Ok(()) => {
                let (nanos, reply_bytes) = {
                    let batch = scratch.submission.batch();
                    (batch.apply_nanos(), batch.reply_bytes())
                };
                self.record_execution(nanos, reply_bytes, || {
                    [ExecutedCommand { spec, argv, reply_bytes }]
                });
                self.collect_replies(scratch).await
            }
            Err(refusal) => {
                self.refuse(scratch, Some(spec), &refusal);
                Ok(())
            }
        }
    }

    /// Executes a large delete in parts.
    pub(super) async fn delete_in_parts(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
    ) -> Result<(), Disconnected> {
        self.last_command = spec.id;
        let (start, from) = (clock::now(), scratch.out.len());
        let (argv, mut done) = (requests.argv(at), (0, Effects::default()));
        let mut rerouting = Rerouting::begin();
        let deleted = loop {
            let mut way = self.shard_client(&mut scratch.submission);
            let deleted =
                many_deletes::delete(&mut way, spec, self.session.db, argv, &mut done).await;
            if way.is_lost() {
                return Err(Disconnected);
            }
            if !deleted.as_ref().is_err_and(WireError::is_elsewhere) {
                break deleted;
            }
            if !self.reroute_command(spec, argv, &mut rerouting).await {
                break Err(migrating_error());
            }
        };
        match deleted {
            Ok(()) => {
                self.push_ready_reply(scratch, |w| w.int(done.0));
                self.thread.stats.count_effects(&done.1);
                note_call(&self.thread, spec, clock::nanos_since(start));
            }
            Err(refusal) => self.refuse(scratch, Some(spec), &refusal),
        }
        let reply_bytes = scratch.out.len() - from;
        let ran = || [ExecutedCommand { spec, argv, reply_bytes }];
        self.record_execution(clock::nanos_since(start), reply_bytes, ran);
        Ok(())
    }
}
