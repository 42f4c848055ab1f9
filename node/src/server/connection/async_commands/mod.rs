//! Server commands that run after all earlier requests have finished, and their asynchronous
//! follow-up actions.

mod artifacts;
mod backup;
mod key_ops;
mod map;
mod migrate;
mod operations;
mod populate;
mod saving;
mod tenants;
mod waiting;

use std::error::Error;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use cairn_engine::encode_limits;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Writer;
use cairn_store::StoreError;

use super::command_stats::{note_call, note_failure};
use super::shard_routing::for_client;
use super::{Connection, Disconnected, Requests};
use crate::background::eviction;
use crate::ops::clock;
use crate::routing::client::ShardClient;
use crate::routing::router::Router;
use crate::server::acl;
use crate::server::acl::records::{self, UserChange};
use crate::server::clients::switchover;
use crate::server::commands::{self, FollowUp, SharedSettings};
use crate::server::connection::thread::Scratch;
use crate::server::messages::{feeds, notifications};
use crate::shard::batch::{Batch, ExecutedCommand, error_code};
use crate::shard::pinned_read::PinnedRoot;

const FAILOVER_FAILED: &str =
    "no node took over: the others are down or lagging (see CAIRN.RAFT STATUS)";

impl Connection {
    /// Runs a server command that cannot run inline. All earlier requests must have finished.
    pub(super) async fn run_server_command(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        spec: &'static Spec,
        at: usize,
    ) -> Result<(), Disconnected> {
        let thread = Rc::clone(&self.thread);
        let start = clock::now();
        let mut from = scratch.out.len();
        let argv = requests.argv(at);
        self.last_command = spec.id;
        // Publish the state from before this command, for CLIENT LIST.
        self.note_activity(start);
        if self.asks_for_slots(spec) {
            self.await_leaders().await;
        }
        if spec.id == CommandId::Info && self.session.seat.is_some() {
            Box::pin(self.fetch_remote_family_size()).await;
        }
        if thread.shared.peers.is_some()
            && commands::connection::login_would_fail(&thread.shared, spec, argv)
        {
            Box::pin(self.catch_up_users()).await;
        }
        let after = match spec.id {
            CommandId::Exec => self.exec(scratch).await,
            CommandId::Watch => self.watch(scratch, argv).await,
            _ => {
                let begun = self.session.seat.is_some().then(clock::now);
                let after =
                    commands::execute(&mut self.context(&thread), spec, argv, &mut scratch.out);
                self.charge(begun.map_or(0, clock::nanos_since));
                after
            }
        };
        self.apply_session_limits();
        // Flush so that these do not delay earlier replies. Also, a descriptor is attached to the
        // first byte of its reply.
        if let FollowUp::Wait(_)
        | FollowUp::Populate(_)
        | FollowUp::Backup(_)
        | FollowUp::Sync
        | FollowUp::Migrate(_)
        | FollowUp::Map
        | FollowUp::Artifact = after
        {
            self.socket.flush(&mut scratch.out).await?;
            from = 0;
        }
        let outcome = match after {
            FollowUp::Continue => Ok(()),
            FollowUp::Sleep(duration) => {
                self.interrupted(Some(duration)).await;
                Ok(())
            }
            FollowUp::Wait(waiting) => {
                let answered = self.wait_for_replicas(waiting, &mut scratch.out);
                self.socket.wait_sending_messages(answered).await?
            }
            FollowUp::Remove { node, is_forced } => {
                let removed = match thread.shared.artifacts.check_may_leave(node).await {
                    Ok(()) => thread.shared.keeper.remove(node, is_forced).await,
                    stays => stays,
                };
                self.answer_status(scratch, removed.map(|()| "OK"))
            }
            FollowUp::Order(order) => {
                self.answer_status(scratch, thread.shared.keeper.submit_admin(order).await)
            }
            FollowUp::Layout => {
                let layout = self.thread.shared.keeper.layout().await.to_string();
                self.writer(&mut scratch.out).bulk(layout.as_bytes());
                Ok(())
            }
            FollowUp::HandOver(to) => {
                let handed =
                    switchover::transfer_leadership(&thread.shared, to, Some(self.client.id)).await;
                self.answer_status(scratch, handed.then_some("OK").ok_or(FAILOVER_FAILED))
            }
            FollowUp::Populate(population) => {
                // This can take very long, so let a kill interrupt it.
                let populated = self.populate(&mut scratch.submission, &population);
                let said = self.socket.wait_sending_messages(populated).await??;
                scratch.out.extend_from_slice(&for_client(said));
                Ok(())
            }
            FollowUp::Digest => self.answer_status(scratch, self.digest().await),
            FollowUp::Save(save) => {
                Box::pin(self.save(save, &mut scratch.out)).await;
                Ok(())
            }
            FollowUp::Sync => Box::pin(self.send_snapshot(&mut scratch.out)).await,
            FollowUp::Backup(step) => {
                self.back_up(step, &mut scratch.out).await;
                Ok(())
            }
            FollowUp::Migrate(migration) => self.migrate(scratch, &migration).await,
            FollowUp::Map => self.map(scratch, &argv[1]).await,
            FollowUp::Artifact => self.run_artifact_command(scratch, spec, argv).await,
            FollowUp::Tenant => {
                Box::pin(self.run_tenant_command(spec, argv, &mut scratch.out)).await;
                Ok(())
            }
            FollowUp::Change(changes) => {
                self.change_shared_settings(scratch, from, &changes).await;
                Ok(())
            }
            FollowUp::Close => Err(Disconnected),
        };
        if affects_notifications(spec.id) {
            self.await_feeds(&mut scratch.out, from, spec.id).await;
        }
        note_failure(&thread, spec, &scratch.out[from..]);
        // Use the updated reply mode, so that CLIENT REPLY ON gets a reply.
        if self.session.is_silent() && !commands::answers_by_message(spec.id) {
            scratch.out.truncate(from);
        }
        if !self.session.before_reply.is_empty() {
            let messages = std::mem::take(&mut self.session.before_reply);
            scratch.out.splice(from..from, messages);
        }
        if outcome.is_err() {
            self.socket.flush(&mut scratch.out).await?;
        }
        let nanos = clock::nanos_since(start);
        note_call(&thread, spec, nanos);
        let reply_bytes = scratch.out.len().saturating_sub(from);
        self.record_elapsed(nanos, reply_bytes, || [ExecutedCommand { spec, argv, reply_bytes }]);
        outcome
    }

    fn writer<'a>(&self, out: &'a mut Vec<u8>) -> Writer<'a> {
        Writer::new(out, self.session.proto)
    }

    fn answer_status(
        &self,
        scratch: &mut Scratch,
        status: Result<impl AsRef<str>, impl Display>,
    ) -> Result<(), Disconnected> {
        let mut w = self.writer(&mut scratch.out);
        match status {
            Ok(text) => w.simple(text.as_ref()),
            Err(why) => w.error_text(&format!("ERR {why}")),
        }
        Ok(())
    }

    /// Computes DEBUG DIGEST over the shards with a local replica.
    async fn digest(&self) -> Result<String, Box<dyn Error>> {
        let pin = |router: &Arc<Router>| router.replica().pin(&self.thread.stats);
        let pinned: Vec<_> = self.thread.shared.shards.with_data().iter().map(pin).collect();
        let digest = tokio::task::spawn_blocking(move || digest_of(&pinned)).await??;
        Ok(format!("{digest:040x}"))
    }

    /// Waits until this node has the change feeds that its clients need from all shards. If that is
    /// impossible, CLIENT TRACKING fails: an error replaces the reply at `from`.
    async fn await_feeds(&mut self, out: &mut Vec<u8>, from: usize, command: CommandId) {
        let shared = Arc::clone(&self.thread.shared);
        notifications::update_tenant_interest(&shared);
        let hears_all = feeds::wait_until_ready(&shared).await.is_ok();
        if hears_all || command != CommandId::ClientTracking || self.session.is_direct {
            return;
        }
        if self.session.tracked.take().is_some() {
            notifications::update_interest(&shared);
            out.truncate(from);
            Writer::new(out, self.session.proto).error_text(
                "ERR this node is not notified of all changes: a shard that it has no replica of \
                 is led by a node with an older build, which has to be upgraded first",
            );
        }
    }

    /// Proposes a change of replicated settings. On failure, the error replaces the reply at
    /// `from`.
    pub(super) async fn change_shared_settings(
        &self,
        scratch: &mut Scratch,
        from: usize,
        changes: &SharedSettings,
    ) {
        let mut way = self.first_shard_client(&mut scratch.submission);
        if !changes.limits.is_empty() {
            let spec = CommandId::InternalLimits.spec();
            way.batch().push_encoded(spec, |out| encode_limits(out, &changes.limits));
            way.run().await;
            replace_by_error(&way, &mut scratch.out, from);
            // This node's map may lack recently added shards.
            self.thread.shared.keeper.refresh_map(&self.thread.stats).await;
            for other in
                self.thread.shared.shards.table().routes().filter(|it| it.shard() != ShardId::FIRST)
            {
                // All shards have the same limits.
                let fill = |batch: &mut Batch| {
                    batch.push_encoded(spec, |out| encode_limits(out, &changes.limits));
                };
                let Ok(answer) = self.execute_on_shard(other, fill).await else {
                    return self.socket.abort_output();
                };
                replace_by_error_in(&answer.reply, &mut scratch.out, from);
            }
        }
        if let Some(limit_bytes) = changes.memory {
            eviction::set_limit(&mut way, limit_bytes).await;
            replace_by_error(&way, &mut scratch.out, from);
        }
        if way.is_lost() {
            return self.socket.abort_output();
        }
        if changes.users != UserChange::default() {
            self.change_users(scratch, from, &changes.users).await;
        }
    }

    /// Commits a change of the users and waits until this node enforces it. On failure, the error
    /// replaces the reply at `from`.
    async fn change_users(&self, scratch: &mut Scratch, from: usize, change: &UserChange) {
        let before = self.thread.shared.acl.changes();
        let mut way = self.first_shard_client(&mut scratch.submission);
        records::push(&mut way.batch(), change);
        way.run().await;
        replace_by_error(&way, &mut scratch.out, from);
        if way.is_lost() {
            return self.socket.abort_output();
        }
        acl::catch_up(&self.thread.shared, before + 1).await;
        if change.put.iter().any(|user| user.tenant().is_some()) {
            self.tenants().announce_users(self.thread.shared.acl.changes()).await;
        }
    }
}

/// Whether a command can change which notifications clients need.
fn affects_notifications(command: CommandId) -> bool {
    use CommandId as Id;
    let subscribes = matches!(command, Id::Subscribe | Id::PSubscribe | Id::SSubscribe);
    subscribes || matches!(command, Id::ClientTracking | Id::ConfigSet)
}

/// Takes an internal batch's replies. The first error among them replaces the reply at `from`.
fn replace_by_error(way: &ShardClient<'_>, out: &mut Vec<u8>, from: usize) {
    let mut reply = Vec::new();
    way.batch().take_replies(&mut reply);
    replace_by_error_in(&reply, out, from);
}

fn replace_by_error_in(replies: &[u8], out: &mut Vec<u8>, from: usize) {
    if let Some(error) = first_error(replies) {
        out.truncate(from);
        out.extend_from_slice(error);
    }
}

/// Returns the first error among single-line replies.
pub(super) fn first_error(replies: &[u8]) -> Option<&[u8]> {
    replies.split_inclusive(|byte| *byte == b'\n').find(|line| error_code(line).is_some())
}

/// Combines the shards' digests. A single shard's is returned unchanged.
fn digest_of(pinned: &[PinnedRoot]) -> Result<u64, StoreError> {
    let digests = pinned.iter().map(PinnedRoot::digest).collect::<Result<Vec<u64>, _>>()?;
    Ok(digests.into_iter().reduce(|all, next| all.rotate_left(1) ^ next).unwrap_or_default())
}
