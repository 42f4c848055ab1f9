//! Atomic cluster-wide operations: snapshots, rollbacks, flushes, sharding a database or making it
//! whole, and changes of functions, indexes and policies.
//!
//! The coordinator, which is the leader of the first shard, runs a two-phase commit and keeps its
//! state in the shard map:
//!
//! 1. It records that an operation is being prepared, which excludes other operations and new
//!    migrations.
//! 2. It checks that every shard responds and can do its part, and has all of them block their
//!    clients.
//! 3. It records the action. This is the commit point: any later coordinator completes the
//!    operation.
//! 4. Each shard executes its part and unblocks its clients.
//! 5. The coordinator clears the record.
//!
//! A successor aborts an uncommitted operation and retries a committed one. Each step carries a
//! [fencing token](cairn_protocol::fence), so a shard applies it once and ignores a former
//! coordinator. Creating a snapshot can fail, so it commits only in step 5; before that, a
//! successor drops its parts.
//!
//! [`request`] forwards a client's command to the coordinator, and [`steps`] sends the steps to the
//! shards.

mod request;
mod shared_write;
mod steps;

use std::time::Duration;

use cairn_engine::{check_create, check_rollback};
use cairn_protocol::fence::{Fence, FenceStep};
use cairn_protocol::ids::ShardId;
use cairn_protocol::operation::{Action, Committed, Operation};
use cairn_protocol::slot_map::{ShardMap, Unit};
use cairn_protocol::{Cause, WireError};
use futures_util::future::join_all;
use tokio::sync::MutexGuard;

pub(super) use self::request::OperationRequest;
pub use self::shared_write::FUNCTIONS_CHANGED;
use cairn_raft::runtime::PausePoint;

use super::database_sharding::not_shardable;
use super::plan::is_resharding;
use super::{PendingEvent, ShardManager};

/// Interval between checks for an interrupted operation.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// No key migrates during an operation, so a series of them leaves this much time between two.
const MIGRATION_TURN: Duration = Duration::from_millis(50);
/// How long a request waits for the operations ahead of it.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(8);

/// Why an operation did not complete on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Failure {
    /// Another node is now the coordinator, and knows the outcome.
    Deposed,
    /// The error for the client, with its code.
    Error(String),
}

impl Failure {
    pub(super) fn into_text(self) -> String {
        match self {
            Failure::Error(text) => text,
            Failure::Deposed => "ERR the cluster's coordinator has changed meanwhile, and may \
                                 complete the command: check the outcome before retrying"
                .to_owned(),
        }
    }
}

impl From<String> for Failure {
    fn from(text: String) -> Failure {
        match Cause::of(&text) {
            Some(Cause::Superseded) => Failure::Deposed,
            _ => Failure::Error(text),
        }
    }
}

impl ShardManager {
    /// Completes or aborts a former coordinator's operations whenever this node is the coordinator.
    /// Runs as a separate task, so that an unresponsive shard cannot delay replica repair.
    pub(super) async fn resume_operations(&self) {
        let mut last_error = String::new();
        loop {
            self.shards.wait_until_sharded().await;
            self.sleep(POLL_INTERVAL).await;
            if !self.is_coordinator() {
                continue;
            }
            self.finish_gathering().await;
            let _running = self.operation_lock.lock().await;
            let Some(mut run) = Coordination::new(self) else { continue };
            if run.map.operation.is_none() {
                run.release_held().await;
                run.drop_incomplete_snapshots().await;
            } else if let Err(Failure::Error(why)) = run.resume().await
                && why != last_error
            {
                tracing::warn!("{why}");
                last_error = why;
            }
        }
    }

    /// Acquires the operation lock, waiting up to [`QUEUE_TIMEOUT`].
    pub(super) async fn lock_operations(&self) -> Result<MutexGuard<'_, ()>, Failure> {
        tokio::select! {
            biased;
            guard = self.operation_lock.lock() => Ok(guard),
            () = self.sleep(QUEUE_TIMEOUT) => Err(Failure::Error(
                "TRYAGAIN other operations on all shards are still under way; nothing was changed".to_owned(),
            )),
        }
    }

    /// Shards a database or makes it whole, as the coordinator. Errors have no code.
    pub(super) async fn change_database(
        &self,
        _running: &MutexGuard<'_, ()>,
        action: Action,
        event: &PendingEvent,
    ) -> Result<(), String> {
        let id = self.shards.first().replica().executor().seeds().next_seed().max(1);
        let done = async {
            let mut run = Coordination::new(self).ok_or(Failure::Deposed)?;
            run.resume().await?;
            run.event = Some(event);
            run.run(&OperationRequest::new(action, id)).await
        };
        done.await.map_err(|failure| without_code(&failure.into_text()).to_owned())
    }

    /// Runs a request as the coordinator.
    pub(super) async fn coordinate(&self, request: &OperationRequest) -> Result<(), Failure> {
        let _running = self.lock_operations().await?;
        if self.shards.table().map.is_migrating() {
            self.sleep(MIGRATION_TURN).await;
        }
        let mut run = Coordination::new(self).ok_or(Failure::Deposed)?;
        let is_committed = request.is_committed(run.map.committed)?;
        if is_committed {
            let is_pending =
                run.map.operation.as_ref().is_some_and(|it| it.id == run.map.committed.revision);
            return if is_pending { run.resume().await } else { Ok(()) };
        }
        match run.resume().await {
            Ok(()) => run.run(request).await,
            Err(Failure::Error(why)) => {
                let why = without_code(&why);
                Err(format!("CLUSTERDOWN nothing was changed, since an earlier {why}").into())
            }
            deposed => deposed,
        }
    }
}

/// The state of an operation, as the shard map records it.
enum State {
    Idle,
    Preparing,
    Running(Action),
}

/// The coordinator's view of one operation.
struct Coordination<'k> {
    manager: &'k ShardManager,
    /// The map as it was last read or written. A write fails if another operation was recorded since.
    map: ShardMap,
    /// The user who asked for the operation. A successor does not know it.
    user: Vec<u8>,
    /// The event to record with the decision.
    event: Option<&'k PendingEvent>,
}

impl<'k> Coordination<'k> {
    /// Returns `None` unless this node is the coordinator.
    fn new(manager: &'k ShardManager) -> Option<Coordination<'k>> {
        let map = manager.stored_map().filter(|_| manager.is_coordinator())?;
        Some(Coordination { manager, map, user: Vec::new(), event: None })
    }

    /// Returns the shards that own or are receiving keys, in ascending order. Other shards must not
    /// delay an operation.
    fn shards(&self) -> Vec<ShardId> {
        let mut shards: Vec<ShardId> =
            self.map.owned().iter().flat_map(|owned| [owned.shard, owned.before]).collect();
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    /// Returns a step's fencing token. If no operation is recorded, the token uses the map's
    /// revision, which lies between the ids of the previous and the next operation.
    fn fence(&self, step: FenceStep) -> Fence {
        let id = self.map.operation.as_ref().map_or(self.map.revision, |operation| operation.id);
        Fence::new(id, step)
    }

    async fn run(&mut self, request: &OperationRequest) -> Result<(), Failure> {
        let action = &request.action;
        self.user.clone_from(&request.user);
        check_migration(&self.map, action)?;
        let write =
            if let Action::Write(op) = action { Some(shared_write::decode(op)?) } else { None };
        let db = match (action, &write) {
            (Action::FlushDb(db), _) => Some(u64::from(*db)),
            (_, Some(op)) if !shared_write::is_for_all_databases(op) => Some(op.db),
            _ => None,
        };
        if db.is_some_and(|db| !self.map.sharded().contains(db)) {
            // The sender's map predates the change that made the database whole.
            return Err(WireError::WrongShard.text().into_owned().into());
        }
        if let Some(op) = &write {
            self.manager.check_write(&self.shards(), op).await?;
        }
        self.record(State::Preparing, None).await?;
        if let Err(failure) = self.prepare(action).await {
            self.end().await?;
            return Err(failure);
        }
        if let Action::Create(name) = action {
            return self.create(name, request.id).await;
        }
        self.record(State::Running(action.clone()), Some(request.id)).await?;
        self.complete(action).await
    }

    /// Verifies that no shard will reject its part, and blocks the clients.
    async fn prepare(&self, action: &Action) -> Result<(), Failure> {
        check_migration(&self.map, action)?;
        let shards = self.shards();
        // Before blocking any clients, check that every shard accepts writes. One that is busy, say
        // with a long script, would keep the others blocked. The probe is a `Release` step with an
        // earlier token, so it cannot affect this operation.
        let probe = Fence::new(self.fence(FenceStep::Release).id() - 1, FenceStep::Release);
        let ask = |shard: ShardId| async move {
            self.manager.release(shard, probe).await?;
            self.manager.snapshots_of(shard).await
        };
        let lists = join_all(shards.into_iter().map(ask)).await;
        let checks = lists.into_iter().map(|names| check(action, &names?));
        let checks: Vec<Result<(), String>> = checks.collect();
        match action {
            // A drop proceeds if any shard has the snapshot. Unavailable shards drop their parts
            // when they recover.
            Action::Drop(_) if checks.iter().any(Result::is_ok) => return Ok(()),
            _ => checks.into_iter().collect::<Result<(), String>>()?,
        }
        match action {
            Action::Create(_) => Ok(()),
            Action::ShardDatabase(db) => {
                // No client can add a snapshot or a rule after this.
                self.hold().await?;
                let db = u64::from(*db);
                let owner = self.map.owner(Unit::of_family(db)).shard;
                match self.manager.is_shardable_at(owner, db).await? {
                    true => Ok(()),
                    false => Err(format!("ERR {}", not_shardable(db)).into()),
                }
            }
            _ => self.hold().await,
        }
    }

    /// Blocks the clients of all shards. Keys migrate to higher shard ids or from a single source,
    /// so sources go first, in order: each waits for its keys in transit, which a blocked target
    /// could not accept.
    async fn hold(&self) -> Result<(), Failure> {
        let is_migration_source = |shard: &ShardId| {
            self.map.owned().iter().any(|owned| owned.before == *shard && owned.shard != *shard)
        };
        let (sources, others): (Vec<_>, Vec<_>) =
            self.shards().into_iter().partition(is_migration_source);
        for shard in sources {
            self.manager.hold(shard, self.fence(FenceStep::Hold)).await?;
        }
        let fence = self.fence(FenceStep::Hold);
        all(others.into_iter().map(|shard| self.manager.hold(shard, fence))).await
    }

    async fn create(&mut self, name: &[u8], request: u64) -> Result<(), Failure> {
        let action = Action::Create(name.to_vec());
        self.record(State::Running(action.clone()), None).await?;
        let (manager, shards) = (self.manager, self.shards());
        let execute = self.fence(FenceStep::Execute);
        let created = async {
            self.hold().await?;
            all(shards
                .iter()
                .map(|shard| manager.execute(*shard, (&action, b""), self.map.groups(), execute)))
            .await
        };
        let created = created.await;
        self.release(shards).await;
        let Err(failure) = created else { return self.record(State::Idle, Some(request)).await };
        // Any parts that the abort misses are dropped in the background.
        match self.drop_snapshot(name).await {
            Err(Failure::Deposed) => Err(Failure::Deposed),
            _ => Err(failure),
        }
    }

    /// Drops the snapshots that have lost a part with a discarded shard. They could neither be
    /// listed nor restored. After a failure, the next call continues.
    async fn drop_incomplete_snapshots(&mut self) {
        if self.map.recovering.is_empty() {
            return;
        }
        let statuses = &self.manager.statuses;
        let has_some = |shard: &ShardId| {
            statuses.shard_status(*shard).is_some_and(|(_, led)| led.snapshots > 0)
        };
        let Some(shard) = self.shards().into_iter().find(has_some) else { return };
        for name in self.manager.snapshots_of(shard).await.unwrap_or_default() {
            tracing::warn!(
                "dropping snapshot {}, which lacks a discarded shard",
                name.escape_ascii()
            );
            if self.drop_snapshot(&name).await.is_err() {
                return;
            }
        }
    }

    async fn drop_snapshot(&mut self, name: &[u8]) -> Result<(), Failure> {
        let action = Action::Drop(name.to_vec());
        self.record(State::Running(action.clone()), None).await?;
        self.complete(&action).await
    }

    /// Completes or aborts the recorded operation.
    async fn resume(&mut self) -> Result<(), Failure> {
        let Some(Operation { id, action }) = self.map.operation.clone() else { return Ok(()) };
        let action = match action {
            None => return self.end().await,
            Some(Action::Create(name)) => return self.drop_snapshot(&name).await,
            Some(action) => action,
        };
        if id == 0 {
            if !self.is_possible(&action).await.map_err(|why| pending(&action, why.into()))? {
                return self.end().await;
            }
            self.record(State::Running(action.clone()), None).await?;
            self.hold().await.map_err(|failure| pending(&action, failure))?;
        }
        self.complete(&action).await
    }

    /// Whether an action without an id can run. Engines before 5 stored a rollback unchecked, and
    /// left it to the first participating shard to reject it if later snapshots exist.
    async fn is_possible(&self, action: &Action) -> Result<bool, String> {
        let Action::Rollback { name, drops_later } = action else { return Ok(true) };
        for (shard, position) in self.shards().into_iter().zip(0..) {
            let names = self.manager.snapshots_of(shard).await?;
            if check_rollback(name, *drops_later || position > 0, &names).is_err() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Executes a committed action on every shard. An unavailable shard stays blocked without
    /// delaying the others.
    async fn complete(&mut self, action: &Action) -> Result<(), Failure> {
        let (manager, release) = (self.manager, self.fence(FenceStep::Release));
        let execute = self.fence(FenceStep::Execute);
        let (is_recovering, user) = (!self.map.recovering.is_empty(), &self.user);
        let groups = self.map.groups();
        let part = |shard| async move {
            match manager.execute(shard, (action, user), groups, execute).await {
                // The replacement of a discarded shard has nothing to roll back.
                Err(why) if is_recovering && Cause::of(&why) == Some(Cause::NoSnapshot) => {}
                executed => executed?,
            }
            manager.release(shard, release).await
        };
        // FUNCTION LIST and CAIRN.DB DEFAULTS read the first shard, which is not blocked if it has no
        // keys.
        let mut shards = self.shards();
        if let Action::Write(op) = action
            && shared_write::is_for_all_databases(&shared_write::decode(op)?)
        {
            shards.retain(|shard| *shard != ShardId::FIRST);
            part(ShardId::FIRST).await.map_err(|why| pending(action, why.into()))?;
        }
        all(shards.into_iter().map(part)).await.map_err(|failure| pending(action, failure))?;
        self.record(State::Idle, None).await
    }

    /// Clears the record, then unblocks clients. [`Self::release_held`] handles any shards that
    /// this misses.
    async fn end(&mut self) -> Result<(), Failure> {
        self.record(State::Idle, None).await?;
        self.release(self.shards()).await;
        Ok(())
    }

    /// Releases the shards that an aborted operation has left blocked.
    async fn release_held(&self) {
        let is_held = |shard: &ShardId| {
            self.manager
                .statuses
                .shard_status(*shard)
                .is_some_and(|(_, led)| led.is_held && !led.is_quorum_lost)
        };
        self.release(self.shards().into_iter().filter(is_held).collect()).await;
    }

    async fn release(&self, shards: Vec<ShardId>) {
        let fence = self.fence(FenceStep::Release);
        join_all(shards.into_iter().map(|shard| self.manager.release(shard, fence))).await;
    }

    /// Commits the operation's next state to the map. If `request` is given, also records that
    /// request id as committed.
    async fn record(&mut self, state: State, request: Option<u64>) -> Result<(), Failure> {
        let manager = self.manager;
        manager.shards.first().replica().executor().may_pause(PausePoint::BeforeStep).await;
        let _map_guard = manager.map_lock.lock().await;
        // Read the map before checking leadership. If a later coordinator wrote that map, this node
        // already knows that it no longer leads.
        let mut map =
            manager.stored_map().filter(|_| manager.is_coordinator()).ok_or(Failure::Deposed)?;
        if (&map.operation, map.committed) != (&self.map.operation, self.map.committed) {
            return Err(Failure::Deposed);
        }
        // Discarding a shard starts migrations even during an operation.
        match &state {
            State::Running(action @ Action::ShardDatabase(db)) => {
                check_migration(&map, action).map(|()| map.shard_database((*db).into()))?
            }
            State::Running(action @ Action::UnshardDatabase(db)) => {
                check_migration(&map, action).map(|()| map.make_whole((*db).into()))?
            }
            _ => {}
        }
        let revision = map.revision + 1;
        map.operation = match state {
            State::Idle => None,
            State::Preparing => Some(Operation { id: revision, action: None }),
            State::Running(action) => Some(Operation { id: revision, action: Some(action) }),
        };
        if let Some(request) = request {
            map.committed = Committed { revision, request };
        }
        if map.operation != self.map.operation {
            let none = PendingEvent::default();
            let event = self.event.filter(|_| request.is_some()).unwrap_or(&none);
            manager.commit_map(map.clone(), event).await.map_err(|why| match Cause::of(&why) {
                Some(cause) if cause.is_out_of_space() => Failure::Error(why),
                _ => Failure::Deposed,
            })?;
            map.revision = revision;
        }
        self.map = map;
        Ok(())
    }
}

/// Rejects an action that conflicts with a running or imminent migration. A snapshot would pin keys
/// to their shards, and a database's slots are assigned like those of database 0.
fn check_migration(map: &ShardMap, action: &Action) -> Result<(), Failure> {
    let conflicts = match action {
        Action::Create(_) => is_resharding(map) || map.gathered_database().is_some(),
        Action::Rollback { .. } | Action::ShardDatabase(_) => is_resharding(map),
        Action::UnshardDatabase(db) => {
            is_resharding(map) || map.gathered_database() != Some((*db).into())
        }
        _ => false,
    };
    match conflicts {
        true => Err("TRYAGAIN keys are being migrated between shards".to_owned().into()),
        false => Ok(()),
    }
}

/// Checks that a shard with the snapshots `names` can execute `action`.
fn check(action: &Action, names: &[Vec<u8>]) -> Result<(), String> {
    let checked = match action {
        Action::Create(name) => check_create(name, names),
        Action::Drop(name) => check_rollback(name, true, names),
        Action::Rollback { name, drops_later } => check_rollback(name, *drops_later, names),
        Action::ShardDatabase(_) if !names.is_empty() => {
            return Err(
                "ERR there are snapshots, which block key migration: drop them first".into()
            );
        }
        _ => Ok(()),
    };
    checked.map_err(|error| error.text().into_owned())
}

/// Builds the error for a committed but incomplete action, with a code that clients do not retry.
fn pending(action: &Action, failure: Failure) -> Failure {
    let Failure::Error(why) = failure else { return failure };
    let (command, why) = (action.command_name(), without_code(&why));
    Failure::Error(format!(
        "ERR {command} is committed, and waits for a shard to complete it: {why}"
    ))
}

fn without_code(error: &str) -> &str {
    error.split_once(' ').map_or(error, |(_, text)| text)
}

/// Runs all steps concurrently. `Deposed` takes precedence over other failures.
async fn all(
    steps: impl Iterator<Item = impl Future<Output = Result<(), String>>>,
) -> Result<(), Failure> {
    let failures = join_all(steps).await.into_iter().filter_map(Result::err).map(Failure::from);
    failures.min_by_key(|failure| *failure != Failure::Deposed).map_or(Ok(()), Err)
}
