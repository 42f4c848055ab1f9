//! Routes a connection's requests to shards, and reroutes them when their keys migrate.
//!
//! A connection has one *current* shard, to which its local reads and its pending batch belong.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};
use std::time::Instant;

use cairn_cluster::routing::multi_shard::{Fanout, MIGRATION_TIMEOUT};
use cairn_cluster::routing::shard_client::ShardClient;
use cairn_cluster::routing::target_shards::{self, Target};
use cairn_cluster::routing::transaction::check_commands;
use cairn_cluster::routing::{RoutingTable, ShardRoute};
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::command::blocking::may_block;
use cairn_protocol::command::spec::{Merge, Shards};
use cairn_protocol::command::{CommandId, Spec, keys};
use cairn_protocol::database::CLASSIC;
use cairn_protocol::ids::ShardId;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::slot_map::{ShardMap, ShardedDatabases, Unit};
use cairn_protocol::{Cause, WireError};
use cairn_replica::batch::replies::SentCommand;
use cairn_replica::batch::{Batch, Submission};
use cairn_replica::replica::Replica;
use cairn_store::Db;

use super::Disconnected;
use super::caller::Caller;
use super::cluster_wide::run_operation;
use super::pending_batches::ShardBatches;
use super::scripts_across_shards::runs_script;
use super::search::search;
use super::shared_definitions::change_definitions;
use crate::Shared;
use crate::commands::session::Session;

/// A connection notes the keys of this many multi-key commands, and then of one in as many. A prime, so
/// that the sample does not stay in step with a client's loop.
const KEY_SAMPLE: u32 = 61;

/// The error for keys that have been unavailable for too long during a migration.
pub(super) fn migrating_error() -> WireError {
    WireError::Static(
        "TRYAGAIN these keys are being migrated between shards: send the command again",
    )
}

/// Replaces the internal wrong-shard error with one meant for clients.
pub(super) fn for_client(mut reply: Vec<u8>) -> Vec<u8> {
    if Cause::of_reply(&reply) == Some(Cause::WrongShard) {
        reply.clear();
        Writer::new(&mut reply, Proto::Resp2).error(&migrating_error());
    }
    reply
}

/// Returns where a request executes in a sharded cluster.
#[inline(always)]
fn target_of(
    map: &ShardMap,
    session: &Session,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> Result<Target, WireError> {
    match (&session.queue, spec.id) {
        (Some(queue), CommandId::Exec) => {
            Ok(target_shards::of_transaction(map, queue.ops())?.map_or(Target::Node, Target::Unit))
        }
        _ => target_shards::of(map, spec, session.db, argv),
    }
}

/// Turns a request across slots into a transaction, if the command and the client allow it.
pub(super) fn atomic_target(
    caller: &Caller,
    spec: &Spec,
    target: Result<Target, WireError>,
) -> Result<Target, WireError> {
    let is_atomic = match &target {
        Ok(Target::Keys(_)) => caller.thread.settings().atomic_multi_key,
        Err(_) => can_span_slots(spec),
        _ => false,
    };
    if is_atomic && caller.may_span_shards() { Ok(Target::Atomic) } else { target }
}

fn can_span_slots(spec: &Spec) -> bool {
    spec.data_flow.is_some()
        || runs_script(spec)
        || matches!(spec.id, CommandId::Exec | CommandId::InternalExec | CommandId::Watch)
}

/// Whether a command can fail for involving several shards, whatever the size of its values.
fn may_be_rejected(spec: &'static Spec, argv: Argv<'_>) -> bool {
    let is_divisible = matches!(spec.shards, Shards::Split(_)) || can_span_slots(spec);
    !is_divisible && keys::only_key(spec, argv).is_none() && !may_block(spec, argv)
}

/// Where a request must execute, relative to the connection's current shard.
pub(super) enum Located {
    /// On the current shard, or the request has no keys.
    Current,
    /// On another shard.
    Other(ShardRoute),
    /// On several shards.
    Multiple(Target),
}

/// The timeout and backoff of one command whose keys are migrating.
pub(super) struct Rerouting {
    start: Instant,
    backoff: Backoff,
}

impl Rerouting {
    pub(super) fn begin() -> Rerouting {
        Rerouting { start: clock::now(), backoff: Backoff::fast() }
    }
}

/// A connection's view of the shards.
#[derive(Debug)]
pub(super) struct Routes {
    shared: Arc<Shared>,
    /// The cached routing table and its [`Shards::version`](cairn_cluster::routing::Shards::version);
    /// `None` with a single shard.
    table: Option<(u64, Arc<RoutingTable>)>,
    /// The route of the current commands; `None` with a single shard.
    current: Option<ShardRoute>,
    /// During a migration, the shard to which each unit's pending requests were routed.
    sticky: BTreeMap<Unit, ShardId>,
    /// Counts the commands that could have crossed slots while their database is unsharded.
    multi_key_commands: u32,
}

impl Routes {
    pub(super) fn new(shared: Arc<Shared>) -> Routes {
        Routes {
            shared,
            table: None,
            current: None,
            sticky: BTreeMap::new(),
            multi_key_commands: 0,
        }
    }

    #[inline(always)]
    pub(super) fn current(&self) -> Option<&ShardRoute> {
        self.current.as_ref()
    }

    /// Makes `route` current, if there are several shards. No batch may be pending.
    pub(super) fn return_to(&mut self, route: ShardRoute) {
        self.current = self.current.take().map(|_| route);
    }

    #[inline(always)]
    pub(super) fn clone_table(&self) -> Option<Arc<RoutingTable>> {
        self.table.as_ref().map(|(_, table)| Arc::clone(table))
    }

    #[inline]
    pub(super) fn table(&self) -> Option<&RoutingTable> {
        self.table.as_ref().map(|(_, table)| &**table)
    }

    /// Returns the map of the cached routing table, or one that divides only database 0 by slot.
    #[inline]
    pub(super) fn map(&self) -> &ShardMap {
        static UNSHARDED: LazyLock<ShardMap> = LazyLock::new(ShardMap::default);
        self.table().map_or_else(|| &*UNSHARDED, |table| &table.map)
    }

    /// Returns the sharded databases, according to the cached routing table.
    #[inline]
    pub(super) fn sharded(&self) -> ShardedDatabases {
        self.table().map_or_else(Default::default, |table| table.map.sharded())
    }

    /// Returns the version of the cached routing table.
    #[inline]
    pub(super) fn table_version(&self) -> u64 {
        self.table.as_ref().map_or(0, |(version, _)| *version)
    }

    /// Refreshes the cached routing table.
    #[inline]
    pub(super) fn refresh_table(&mut self) {
        let shards = &self.shared.shards;
        if self.table_version() == shards.version() {
            return;
        }
        let version = shards.version();
        self.table = shards.is_sharded().then(|| (version, shards.table()));
        // The route to the current shard may have changed.
        let current = self.current.take();
        self.current = current.and_then(|current| self.table()?.route(current.shard()).cloned());
    }

    /// Waits for this node to get a routing table, after another node has shown that the data is
    /// sharded. Returns at once if the connection already has a current shard.
    pub(super) async fn await_table(&mut self) {
        if self.current.is_some() {
            return;
        }
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while self.table.is_none() && start.elapsed() < MIGRATION_TIMEOUT {
            self.shared.shard_manager.follow_map();
            self.refresh_table();
            backoff.wait().await;
        }
        self.current = Some(self.current_route());
    }

    /// Returns the route to the shard of the most recent commands.
    pub(super) fn current_route(&self) -> ShardRoute {
        let first = || ShardRoute::Local(Arc::clone(self.shared.shards.first()));
        self.current.clone().unwrap_or_else(first)
    }

    /// Returns the local replica of the current shard, if any.
    #[inline]
    pub(super) fn replica(&self) -> Option<&Arc<Replica>> {
        match &self.current {
            None => Some(self.shared.first_replica()),
            Some(current) => current.replica(),
        }
    }

    /// Returns the local replica that has all keys of a command, if any.
    #[inline]
    pub(super) fn replica_for(
        &self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Option<&Arc<Replica>> {
        if self.table().is_none() {
            return Some(self.shared.first_replica());
        }
        let Ok(Target::Unit(unit)) = target_shards::of(self.map(), spec, db, argv) else {
            return None;
        };
        self.replica_of(unit)
    }

    #[inline]
    pub(super) fn replica_of(&self, unit: Unit) -> Option<&Arc<Replica>> {
        let Some(table) = self.table() else { return Some(self.shared.first_replica()) };
        table.route(table.holder(unit))?.replica()
    }

    /// Returns the route to the shard that owns `unit`.
    fn route_of(&self, unit: Unit) -> Option<ShardRoute> {
        let table = self.table()?;
        table.route(table.holder(unit)).cloned()
    }

    /// Checks the paths to a write's keys for corruption, until scrubbing has verified the pool.
    /// This must precede logging, because a logged write that cannot be applied halts the shard.
    #[inline]
    pub(super) fn find_corruption(
        &self,
        spec: &'static Spec,
        db: u64,
        argv: Argv<'_>,
    ) -> Option<WireError> {
        if self.shared.scrubbing.trusted.load(Ordering::Relaxed) {
            return None;
        }
        let engine = self.replica()?.read_data();
        let found = keys::keys_of(spec, argv).find_map(|position| {
            let key = engine.hash(&argv[position]);
            engine.store().get(Db(db), &key).err()
        });
        found.map(|corruption| WireError::Corrupt(corruption.to_string()))
    }

    /// Returns a client for the current shard.
    #[inline]
    pub(super) fn shard_client<'a>(
        &'a self,
        caller: &'a Caller,
        submission: &'a mut Arc<Submission>,
    ) -> ShardClient<'a> {
        match &self.current {
            None => caller.first_shard_client(submission),
            Some(current) => {
                ShardClient::to(current, caller.session_id(), &caller.thread.stats, submission)
            }
        }
    }

    /// Returns the shard for `unit`. Pending requests for one unit keep the same route even if its
    /// owner changes, which preserves their order.
    #[inline]
    fn sticky_shard_of(&mut self, batches: &ShardBatches, unit: Unit) -> Option<ShardId> {
        let table = self.table()?;
        let holder = table.holder(unit);
        if !table.is_moving {
            return Some(holder);
        }
        if !batches.is_busy() {
            self.sticky.clear();
        }
        Some(*self.sticky.entry(unit).or_insert(holder))
    }

    /// Whether the pending requests, with the last one located, use a migrating unit and another.
    pub(super) fn mixes_migrating_units(&self) -> bool {
        let is_migrating = |unit: &Unit| self.table().is_some_and(|it| it.is_migrating(*unit));
        self.sticky.len() > 1 && self.sticky.keys().any(is_migrating)
    }

    /// Determines where a request executes.
    ///
    /// # Errors
    /// The request cannot be routed.
    #[inline]
    pub(super) fn locate(
        &mut self,
        session: &Session,
        batches: &ShardBatches,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Located, WireError> {
        let of_script = runs_script(spec).then(|| self.unit_of_script(session, spec, argv));
        let target = match of_script.flatten() {
            Some(unit) => Target::Unit(unit),
            None => target_of(self.map(), session, spec, argv)?,
        };
        Ok(match target {
            Target::Node => Located::Current,
            Target::Unit(unit) => {
                let current = self.current.as_ref().map(ShardRoute::shard);
                let other = self.sticky_shard_of(batches, unit).filter(|it| Some(*it) != current);
                let route = other.and_then(|other| self.table()?.route(other).cloned());
                route.map_or(Located::Current, Located::Other)
            }
            several => Located::Multiple(several),
        })
    }

    /// Returns a unit of the shard that can probably run a script alone, whatever its slots.
    #[inline(never)]
    fn unit_of_script(
        &self,
        session: &Session,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Option<Unit> {
        let (shards, db) = (&self.shared.shards, session.db);
        // During a migration, only a common unit keeps a connection's commands in order.
        let table = self.table().filter(|it| !it.is_moving && shards.runs_scripts_across())?;
        // A retry must find the request's id at its first key.
        let may_leave = session.once.is_none() && !session.is_direct;
        may_leave.then(|| shards.home_of_script(table, (spec, db, argv))).flatten().or_else(|| {
            let mut units = keys::keys_of(spec, argv).map(|at| table.unit_of(db, &argv[at]));
            let first = units.next()?;
            units.all(|unit| table.holder(unit) == table.holder(first)).then_some(first)
        })
    }

    /// Records the commands that sharding would reject, and a sample of the keys used together.
    #[inline]
    pub(super) fn note_cross_slot(
        &mut self,
        session: &Session,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) {
        let may_cross = match spec.keys {
            // Tools look at databases and drop their snapshots, which must not count as using history.
            [] => {
                use CommandId as Id;
                matches!(spec.id, Id::Exec | Id::SwapDb | Id::DbForget | Id::DbSnapshot)
                    || matches!(spec.id, Id::DbBranch | Id::DbRollback | Id::DbAdopt | Id::DbMerge)
            }
            _ => spec.id == CommandId::Move || keys::only_key(spec, argv).is_none(),
        };
        if may_cross {
            self.sample_cross_slot(session, spec, argv);
        }
    }

    #[inline(never)]
    fn sample_cross_slot(&mut self, session: &Session, spec: &'static Spec, argv: Argv<'_>) {
        let count = self.multi_key_commands;
        self.multi_key_commands = count.wrapping_add(1);
        let is_routed = self.table().is_some()
            && (session.db >= CLASSIC || self.sharded().contains(session.db));
        if !is_routed && (count < KEY_SAMPLE || count.is_multiple_of(KEY_SAMPLE)) {
            self.note_keys(session, spec, argv, if count < KEY_SAMPLE { 1 } else { KEY_SAMPLE });
        }
        let manager = &self.shared.shard_manager;
        match &session.queue {
            Some(queue) if spec.id == CommandId::Exec => {
                let is_suspect = |op: &OpRef<'_>| {
                    op.db != session.db || may_be_rejected(op.command.spec(), op.argv())
                };
                let suspects = operations(queue.ops()).flatten().filter(is_suspect);
                for db in BTreeSet::from_iter(suspects.map(|op| op.db)) {
                    manager.record_cross_slot(db, spec, |map| {
                        target_of(map, session, spec, argv).is_err()
                            && check_commands(map, queue.ops()).is_err()
                    });
                }
            }
            None if may_be_rejected(spec, argv) => {
                manager.record_cross_slot(session.db, spec, |map| {
                    target_of(map, session, spec, argv).is_err()
                });
            }
            _ => {}
        }
    }

    /// Notes the keys of a request that stands for `uses` like it, for learning key groups.
    pub(super) fn note_keys(
        &self,
        session: &Session,
        spec: &'static Spec,
        argv: Argv<'_>,
        uses: u32,
    ) {
        let shards = &self.shared.shards;
        match &session.queue {
            Some(queue) if spec.id == CommandId::Exec => shards.note_transaction(queue.ops(), uses),
            _ => {
                let mut keys = keys::keys_of(spec, argv).map(|at| (session.db, &argv[at]));
                shards.note_command(spec, &mut keys, uses);
            }
        }
    }

    /// Switches the current shard, parking the pending batch.
    #[inline]
    pub(super) fn switch_shard(&mut self, batches: &mut ShardBatches, route: ShardRoute) {
        if batches.is_busy() && !batches.is_spanning() {
            batches.park(&self.current.take().unwrap_or_else(|| self.current_route()));
            batches.unpark(&route);
        }
        self.current = Some(route);
    }

    /// Records that the current shard does not own `unit`, and switches to the next candidate.
    /// Called in a retry loop; returns false on timeout.
    pub(super) async fn reroute(&mut self, unit: Unit, rerouting: &mut Rerouting) -> bool {
        self.await_table().await;
        if let (Some(table), Some(current)) = (self.table(), &self.current) {
            table.record_misroute(unit, current.shard());
        }
        self.refresh_table();
        self.current = self.route_of(unit);
        rerouting.backoff.wait().await;
        self.current.is_some() && rerouting.start.elapsed() < MIGRATION_TIMEOUT
    }

    /// Like `reroute`, for the keys of a single command.
    pub(super) async fn reroute_command(
        &mut self,
        session: &Session,
        spec: &'static Spec,
        argv: Argv<'_>,
        rerouting: &mut Rerouting,
    ) -> bool {
        match target_shards::of(self.map(), spec, session.db, argv) {
            Ok(Target::Unit(unit)) => self.reroute(unit, rerouting).await,
            _ => false,
        }
    }

    /// Executes the single command built by `fill` on the shard that owns a unit, and returns its
    /// reply. The unit can change between attempts, if its database is sharded or a key
    /// group changes meanwhile.
    pub(super) async fn execute_on_owner(
        &mut self,
        caller: &Caller,
        unit_of: impl Fn(&ShardMap) -> Unit,
        fill: impl Fn(&mut Batch),
    ) -> Result<Vec<u8>, Disconnected> {
        let mut rerouting = Rerouting::begin();
        self.refresh_table();
        self.current = self.route_of(unit_of(self.map()));
        loop {
            let (route, unit) = (self.current_route(), unit_of(self.map()));
            let asked = caller.execute_on_shard(&route, &fill).await?;
            if !asked.is_wrong_shard {
                return Ok(asked.reply);
            }
            if !self.reroute(unit, &mut rerouting).await
                || !self.sharded().has_keys(unit_of(self.map()))
            {
                return Ok(caller.encode_reply(|w| w.error(&migrating_error())));
            }
        }
    }

    /// Retries a command on the shards that now own its keys, and returns the reply. `is_last` says
    /// that no later command of this connection has run.
    pub(super) async fn retry_on_owner(
        &mut self,
        caller: &Caller,
        sent: &SentCommand,
        is_last: bool,
    ) -> Result<Vec<u8>, Disconnected> {
        let refuse = |error: &WireError| Ok(caller.encode_reply(|w| w.error(error)));
        let (op, mut rerouting) = (sent.operation(), Rerouting::begin());
        loop {
            if caller.has_spanning_script(&op) {
                return caller.resend_across(&op).await;
            }
            let (layout, once) = ((self.sharded(), self.map().groups().revision()), op.dedup_id());
            match atomic_target(
                caller,
                op.command.spec(),
                target_shards::of_operation(self.map(), &op),
            ) {
                Ok(Target::Unit(unit)) if self.reroute(unit, &mut rerouting).await => {}
                // The database was sharded after the command was routed.
                Ok(Target::Atomic) if op.command == CommandId::InternalExec => {
                    return caller.resend_across(&op).await;
                }
                Ok(
                    target @ (Target::Keys(_)
                    | Target::Atomic
                    | Target::Database(
                        Merge::Sum | Merge::Concat | Merge::Any | Merge::Cursor | Merge::Catalogue,
                    )),
                ) if !op.has_staged()
                    && (once.is_none() || target == Target::Atomic)
                    && self.shared.shards.is_sharded() =>
                {
                    let fanout = Fanout { db: op.db, once, ..caller.multi_shard_executor() };
                    let merged = Box::pin(fanout.execute(op.command.spec(), op.argv(), target));
                    let merged = merged.await.map_err(|_| Disconnected)?;
                    return Ok(for_client(caller.encode_reply(|w| merged.write(w))));
                }
                Ok(Target::Database(Merge::Documents)) => {
                    let found =
                        Box::pin(search(caller, op.command.spec(), op.db, op.argv())).await?;
                    return Ok(for_client(caller.encode_reply(|w| found.write(w))));
                }
                // A flush that an old map routed. It must not remove what later commands wrote.
                Ok(Target::All(Merge::Ok) | Target::Database(Merge::Ok))
                    if is_last && once.is_none() =>
                {
                    let flush = run_operation(caller, op.command.spec(), op.db, op.argv());
                    return match Box::pin(flush).await {
                        Some(done) => Ok(for_client(caller.encode_reply(|w| done.write(w)))),
                        None => refuse(&migrating_error()),
                    };
                }
                Ok(Target::Database(Merge::Definitions)) if is_last && once.is_none() => {
                    let change = change_definitions(caller, op.command.spec(), op.db, op.argv());
                    let done = Box::pin(change).await?;
                    return Ok(for_client(caller.encode_reply(|w| done.write(w))));
                }
                Ok(_) => return refuse(&migrating_error()),
                Err(error) => return refuse(&error),
            }
            if (self.sharded(), self.map().groups().revision()) != layout {
                continue;
            }
            let route = self.current_route();
            let asked = caller.execute_on_shard(&route, |batch| batch.push_again(sent)).await?;
            if !asked.is_wrong_shard {
                return Ok(asked.reply);
            }
        }
    }
}
