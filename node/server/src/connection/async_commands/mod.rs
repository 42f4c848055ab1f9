//! Server commands that run after all earlier requests have finished, and their asynchronous
//! follow-up actions.

mod artifacts;
mod backup;
mod delete_prefix;
mod key_ops;
mod migrate;
mod mmap_value;
mod populate;
pub(super) mod saving;
pub(super) mod settings;
mod tenants;
pub(super) mod wait_replicas;

use std::error::Error;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::routing::router::Router;
use cairn_host::clock;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;
use cairn_replica::batch::{ExecutedCommand, error_code};
use cairn_replica::pinned_read::PinnedRoot;
use cairn_store::StoreError;

use super::caller::Caller;
use super::cluster_redirects::{asks_for_slots, await_leaders};
use super::command_events::{event_of, finish_event};
use super::command_stats::{note_call, note_failure};
use super::interrupt::sleep_unless_interrupted;
use super::routes::for_client;
use super::scratch_buffers::Scratch;
use super::shared_definitions::run_defaults;
use super::thread::Thread;
use super::{Connection, Disconnected, Requests};
use crate::clients::planned_failover;
use crate::commands::{self, FollowUp};
use crate::messages::{monitor, notifications, remote_event_feeds};
use artifacts::ArtifactCommands;
use backup::BackupCommand;
use delete_prefix::delete_prefix;
use migrate::MigrateCommand;
use mmap_value::MapCommand;
use populate::PopulateCommand;
use saving::{save_and_reply, send_snapshot};
use settings::change_shared_settings;
use tenants::TenantCommands;
use wait_replicas::wait_for_replicas;

/// How long INFO waits for current key counts.
const KEY_COUNTS_TIMEOUT: Duration = Duration::from_secs(1);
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
        let start = clock::now();
        let mut from = scratch.out.len();
        let argv = requests.argv(at);
        self.caller.last_command = spec.id;
        // Publish the state from before this command, for CLIENT LIST.
        self.caller.note_activity(start);
        if asks_for_slots(&self.caller, spec) {
            await_leaders(&self.caller, &self.routes).await;
        }
        if spec.id == CommandId::Info && self.caller.session.connection_permit.is_some() {
            Box::pin(TenantCommands::new(&self.caller).fetch_remote_family_size()).await;
        }
        if spec.id == CommandId::Info {
            Box::pin(refresh_key_counts(&self.caller, argv)).await;
        }
        if self.caller.thread.shared.peers.is_some()
            && commands::connection::login_would_fail(&self.caller.thread.shared, spec, argv)
        {
            Box::pin(TenantCommands::new(&self.caller).catch_up_users()).await;
        }
        let after = match spec.id {
            CommandId::Exec => self.exec(scratch).await,
            CommandId::Watch => self.watch.add(&mut self.caller, &self.routes, scratch, argv).await,
            _ => {
                let begun = self.caller.session.connection_permit.is_some().then(clock::now);
                let after = commands::execute(
                    &mut self.caller.context(self.routes.current()),
                    spec,
                    argv,
                    &mut scratch.out,
                );
                self.caller.charge(begun.map_or(0, clock::nanos_since));
                after
            }
        };
        self.apply_session_limits();
        // Flush earlier replies first, since these commands can be slow. A reply with a file
        // descriptor must also start its own write, because the descriptor is attached to the first
        // byte.
        if let FollowUp::Wait(_)
        | FollowUp::Populate(_)
        | FollowUp::Backup
        | FollowUp::DeletePrefix
        | FollowUp::Erase
        | FollowUp::Sync
        | FollowUp::Migrate(_)
        | FollowUp::Map
        | FollowUp::Artifact = after
        {
            self.socket.flush(&mut scratch.out).await?;
            from = 0;
        }
        let Connection { caller, routes, socket, watch, .. } = self;
        let (shared, event) = (&caller.thread.shared, event_of(caller, spec, argv));
        let outcome = match after {
            FollowUp::Continue => Ok(()),
            FollowUp::Sleep(duration) => {
                sleep_unless_interrupted(caller, socket, duration).await;
                Ok(())
            }
            FollowUp::Wait(waiting) => {
                let answered = wait_for_replicas(caller, socket, waiting, &mut scratch.out);
                socket.wait_sending_messages(answered).await?
            }
            FollowUp::Remove { node, is_forced } => {
                let removed = match shared.artifacts.check_may_leave(node).await {
                    Ok(()) => shared.shard_manager.remove(node, is_forced).await,
                    stays => stays,
                };
                answer_status(caller, scratch, removed.map(|()| "OK"))
            }
            FollowUp::Admin(order) => answer_status(
                caller,
                scratch,
                shared.shard_manager.submit_admin_as(order, &event).await,
            ),
            FollowUp::Layout => {
                let layout = shared.shard_manager.layout().await.to_string();
                caller.writer(&mut scratch.out).bulk(layout.as_bytes());
                Ok(())
            }
            FollowUp::TransferLeadership(to) => {
                let handed =
                    planned_failover::transfer_leadership(shared, to, Some(caller.client.id)).await;
                answer_status(caller, scratch, handed.then_some("OK").ok_or(FAILOVER_FAILED))
            }
            FollowUp::Populate(population) => {
                // This can take very long, so let a kill interrupt it.
                let populated = PopulateCommand::new(caller, routes, socket)
                    .run(scratch.batches.submission(), &population);
                let reply = socket.wait_sending_messages(populated).await??;
                scratch.out.extend_from_slice(&for_client(reply));
                Ok(())
            }
            FollowUp::Digest => answer_status(caller, scratch, digest(&caller.thread).await),
            FollowUp::Save(save) => {
                Box::pin(save_and_reply(caller, save, &mut scratch.out)).await;
                Ok(())
            }
            FollowUp::Sync => Box::pin(send_snapshot(caller, socket, &mut scratch.out)).await,
            FollowUp::Backup => {
                let mut command = BackupCommand::new(shared, &mut caller.session);
                Box::pin(command.run(spec.id, argv, &mut scratch.out)).await;
                Ok(())
            }
            FollowUp::DeletePrefix => {
                let reply = Box::pin(delete_prefix(caller, socket, &argv[1])).await?;
                scratch.out.extend_from_slice(&reply);
                Ok(())
            }
            FollowUp::Erase => {
                let reply = caller.writer(&mut scratch.out);
                Box::pin(crate::erasure::run_command(
                    shared,
                    caller.session.user.name(),
                    spec.id,
                    argv,
                    reply,
                ))
                .await;
                Ok(())
            }
            FollowUp::Defaults => {
                match Box::pin(run_defaults(caller, spec, argv)).await {
                    Ok(reply) => reply.encode(&mut caller.writer(&mut scratch.out)),
                    Err(refusal) => caller.writer(&mut scratch.out).error(&refusal),
                }
                Ok(())
            }
            FollowUp::Migrate(migration) => {
                MigrateCommand::new(caller, routes, socket, watch).run(scratch, &migration).await
            }
            FollowUp::Map => MapCommand::new(caller, routes, socket).run(scratch, &argv[1]).await,
            FollowUp::Artifact => {
                ArtifactCommands::new(caller, routes, socket).run(scratch, spec, argv).await
            }
            FollowUp::Tenant => {
                Box::pin(TenantCommands::signing(caller, &event).run(spec, argv, &mut scratch.out))
                    .await;
                Ok(())
            }
            FollowUp::Change(changes) => {
                change_shared_settings(caller, socket, scratch, from, (&changes, &event)).await;
                Ok(())
            }
            FollowUp::OtherNodes(command) => {
                let closes = command.closes;
                Box::pin(command.finish(shared, caller.session.proto, &mut scratch.out, from))
                    .await;
                if closes { Err(Disconnected) } else { Ok(()) }
            }
            FollowUp::Monitor => {
                Box::pin(monitor::fetch_from_peers(shared, caller.client.tenant())).await;
                Ok(())
            }
            FollowUp::Close => Err(Disconnected),
        };
        if affects_notifications(spec.id) {
            notifications::update_tenant_interest(&caller.thread.shared);
            remote_event_feeds::wait_until_ready(&caller.thread.shared).await;
        }
        note_failure(caller, spec, &scratch.out[from..]);
        finish_event(caller, &event, &scratch.out[from..]).await;
        // Use the updated reply mode, so that CLIENT REPLY ON gets a reply.
        if caller.session.is_silent() && !commands::answers_by_message(spec.id) {
            scratch.out.truncate(from);
        }
        if !caller.session.before_reply.is_empty() {
            let messages = std::mem::take(&mut caller.session.before_reply);
            scratch.out.splice(from..from, messages);
        }
        if outcome.is_err() {
            socket.flush(&mut scratch.out).await?;
        }
        let nanos = clock::nanos_since(start);
        note_call(&caller.thread, spec, nanos);
        let reply_bytes = scratch.out.len().saturating_sub(from);
        self.stats()
            .record_elapsed(nanos, reply_bytes, || [ExecutedCommand { spec, argv, reply_bytes }]);
        outcome
    }
}

/// Makes the key counts of INFO include all acknowledged writes, if the client has written or asks
/// for that section. Probes and exporters do neither, so no other node can delay them.
pub(super) async fn refresh_key_counts(caller: &Caller, argv: Argv<'_>) {
    let shared = &caller.thread.shared;
    let names = |section: &str| argv.iter().any(|it| it.eq_ignore_ascii_case(section.as_bytes()));
    let is_shown = argv.len() == 1 || ["default", "all", "everything"].into_iter().any(names);
    if !(names("keyspace") || is_shown && caller.has_used_shards()) {
        return;
    }
    // A home is counted in its local replica, like all data before it is sharded.
    let home = caller.session.user.home();
    let refreshed = async {
        if shared.shards.is_sharded() && home.is_none() {
            return shared.shard_manager.refresh_statuses().await;
        }
        let shard = home.map(|home| shared.shards.table().holder(Unit::of_family(home)));
        let router = shared
            .shards
            .by_id(shard.filter(|_| shared.shards.is_sharded()).unwrap_or(ShardId::FIRST));
        if let Some(router) = router.filter(|router| !router.replica().leads()) {
            router.catch_up().await;
        }
    };
    // Without a leader, the last known counts must do.
    let _ = tokio::time::timeout(KEY_COUNTS_TIMEOUT, refreshed).await;
}

fn answer_status(
    caller: &Caller,
    scratch: &mut Scratch,
    status: Result<impl AsRef<str>, impl Display>,
) -> Result<(), Disconnected> {
    let mut w = caller.writer(&mut scratch.out);
    match status {
        Ok(text) => w.simple(text.as_ref()),
        Err(why) => w.error_text(&format!("ERR {why}")),
    }
    Ok(())
}

/// Computes DEBUG DIGEST over the shards with a local replica.
async fn digest(thread: &Thread) -> Result<String, Box<dyn Error>> {
    let pin = |router: &Arc<Router>| router.replica().pin(&thread.stats);
    let pinned: Vec<_> = thread.shared.shards.with_data().iter().map(pin).collect();
    let digest = tokio::task::spawn_blocking(move || digest_of(&pinned)).await??;
    Ok(format!("{digest:040x}"))
}

/// Whether a command can change which notifications clients need.
fn affects_notifications(command: CommandId) -> bool {
    use CommandId as Id;
    let subscribes = matches!(command, Id::Subscribe | Id::PSubscribe | Id::SSubscribe);
    subscribes || matches!(command, Id::ClientTracking | Id::ConfigSet)
}

/// Returns the first error among single-line replies.
fn first_error(replies: &[u8]) -> Option<&[u8]> {
    replies.split_inclusive(|byte| *byte == b'\n').find(|line| error_code(line).is_some())
}

/// Combines the shards' digests. A single shard's is returned unchanged.
fn digest_of(pinned: &[PinnedRoot]) -> Result<u64, StoreError> {
    let digests = pinned.iter().map(PinnedRoot::digest).collect::<Result<Vec<u64>, _>>()?;
    Ok(digests.into_iter().reduce(|all, next| all.rotate_left(1) ^ next).unwrap_or_default())
}
