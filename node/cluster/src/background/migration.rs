//! Live migration of keys between shards.
//!
//! The source shard's leader migrates a few slots at a time. It copies their keys, then repeatedly
//! copies the changes since the last pass until few remain. It then releases ownership, copies the
//! rest, and has the target take ownership. In between, no shard owns the slots and clients wait. A
//! new leader finds released but unfinished units in the shard's state and resumes;
//! [`cairn_engine::UnitsChange`] has the safety argument.
//!
//! The indexes and the policy of a sharded database span shards. A shard receives them once, with the
//! first slot that the map assigns to it, and accepts no other slot of that database before. Client
//! commands then keep them current ([`cairn_engine::Redefinition`]).
//!
//! Key groups define which keys a unit has, so the source adopts those of the map, and passes them on
//! to the target, before anything moves. Both reject a step that was planned under other groups.

mod lost_units;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_engine::system_records::{SystemRecord, scan_skipping_large_slots};
use cairn_engine::{
    DatabaseChange, Definitions, FunctionRecords, IndexSurvey, MigrationSink, Policy, UnitState,
    Units, UnitsChange, append_accesses, databases_in, encode_changes, encode_dedup_records,
    encode_put, encode_units_under,
};
use cairn_host::backoff::Backoff;
use cairn_host::metrics::{Metrics, ThreadMetrics as Stats};
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::ids::{NodeId, ShardId, Term};
use cairn_protocol::op::{encode_op, op_chunks, operations};
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::frame::{self, elements, reply_end};
use cairn_protocol::slot_map::{KeyGroups, RangeOwner, ShardMap, ShardedDatabases, UnitRange};
use cairn_protocol::{Cause, WireError};
use cairn_raft::runtime::Executor;
use cairn_replica::batch::{Submission, error_code};
use cairn_replica::pinned_read::PinnedRoot;
use cairn_replica::replica::node_memory::migration_space::{self, Obstacle};
use cairn_replica::replica::node_memory::report::NodeLoad;
use cairn_replica::replica::node_memory::reserve_bytes;
use cairn_replica::replica::{GroupMember, Replica};
use cairn_store::{Db, View};
use futures_util::future::join;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{Receiver, channel};

use super::transaction_recovery::pass_on_decisions;
use crate::routing::multi_shard::{Fanout, integer_in};
use crate::routing::router::Router;
use crate::routing::shard_client::ShardClient;
use crate::routing::{ShardRoute, Shards, large_write_staging};

/// Interval between checks for pending migrations.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The same while the map has none.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// A migration is reported as blocked once it has failed for this long.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);
/// How long a chunk waits for the source to free the RAM of earlier ones.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(1);
/// No chunk waits for that while this much RAM is free, which lasts until the next memory report.
const AMPLE_RAM_BYTES: u64 = 1 << 30;
/// Maximum size of a chunk: the units that migrate in one step. A single unit can exceed it.
const CHUNK_BYTES: u64 = 8 << 20;
/// Minimum chunk size. Chunks shrink when space is low, because a chunk occupies both shards until
/// it has migrated.
const MIN_CHUNK_BYTES: u64 = 64 << 10;
const CHUNK_UNITS: u16 = 1024;
/// Bytes that each database adds to a chunk's size as overhead. This limits a chunk to a few
/// thousand databases.
const DATABASE_BYTES: u64 = 2 << 10;
/// Target size of one batch of operations.
const BATCH_BYTES: usize = 256 << 10;
/// Cost of writing or deleting an index byte, relative to a key byte.
const INDEX_COST_FACTOR: u64 = 8;
const WEIGHT_MAX: u64 = 32;
/// A chunk of indexed keys is this much smaller in a paged pool, where removing it from the indexes
/// waits for the disk.
const PAGED_CHUNK_DIVISOR: u64 = 8;
/// Cutover, which blocks clients, starts once a pass copies at most this many changes.
const CUTOVER_CHANGES: usize = 64;
/// From this many commands per second, each batch is followed by a pause of its duration, except
/// during cutover.
const BUSY_OPS: u64 = 1000;
/// Maximum copy passes before cutover is forced.
const MAX_PASSES: usize = 12;

/// A batch of operations that creates keys in the target shard.
struct MigrationBatch {
    ops: Vec<u8>,
    count: usize,
}

impl MigrationBatch {
    fn begin(attempt: u64, run: UnitRange) -> MigrationBatch {
        let mut ops = Vec::new();
        encode_put(&mut ops, attempt, run);
        MigrationBatch { ops, count: 0 }
    }
}

/// When a run (a range of units) may migrate, given that the target must receive its first slot of
/// a database before the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunOrder {
    /// The run contains the first slot, and carries the index definitions.
    First,
    /// The run must wait for the first slot.
    Deferred,
    /// The target already has slots, or the run has none.
    Later,
}

/// Migrates a shard's keys to the shards that the map assigns them to.
pub struct Migrator {
    shard: Arc<Router>,
    shards: Shards,
    stats: Arc<Stats>,
    metrics: Arc<Metrics>,
    /// Targets that already have the shared scripts and settings.
    prepared_targets: Vec<ShardId>,
    /// The sharded databases and the revision of the key groups that each target was told about.
    announced: BTreeMap<ShardId, (ShardedDatabases, u64)>,
    /// The shard's key groups when the current chunk was planned.
    groups: KeyGroups,
    /// The map revision and unit states for which there was nothing to migrate.
    settled: Option<(u64, Arc<Units>)>,
    /// The target of the last chunk.
    last_target: ShardId,
    /// Current chunk size.
    chunk_bytes: u64,
}

impl Migrator {
    /// Creates the migrator for the source `shard`.
    pub fn new(shard: Arc<Router>, shards: Shards, metrics: Arc<Metrics>) -> Migrator {
        let (stats, prepared_targets, chunk_bytes) =
            (metrics.register_thread(), Vec::new(), CHUNK_BYTES);
        Migrator {
            shard,
            shards,
            stats,
            metrics,
            prepared_targets,
            announced: BTreeMap::new(),
            groups: KeyGroups::NONE,
            settled: None,
            last_target: ShardId::FIRST,
            chunk_bytes,
        }
    }

    /// Runs migrations for as long as the node has a replica of the shard.
    pub async fn run(mut self) {
        let (mut last_error, mut backoff) = (String::new(), Backoff::slow());
        let mut progressed_at = self.executor().now();
        loop {
            // Exit only when the replica stops, not when it leaves the routing table: it may be put
            // back, and no new migrator would be started.
            if self.replica().stop_reason().is_some() {
                return;
            }
            let version = self.shards.version();
            let migrated = self.migrate_chunk().await;
            let now = self.executor().now();
            if migrated.is_ok() {
                progressed_at = now;
                backoff.reset();
            }
            let obstacle = migrated.clone().err().filter(|_| now - progressed_at >= BLOCKED_AFTER);
            if let Some(why) = obstacle.as_ref().filter(|why| **why != last_error) {
                let shard = self.replica().shard();
                tracing::warn!("key migration from shard {shard} is delayed: {why}");
                last_error.clone_from(why);
            }
            if let Some(memory) = self.replica().memory() {
                *memory.migration_obstacle.lock() = obstacle;
            }
            let pause = match migrated {
                Ok(true) => {
                    self.await_released_ram().await;
                    continue;
                }
                Ok(false) if self.shards.table().is_moving => POLL_INTERVAL,
                Ok(false) => IDLE_INTERVAL,
                Err(_) => {
                    // A rollback may have undone what a target was told.
                    self.announced.clear();
                    backoff.next_delay()
                }
            };
            tokio::select! {
                biased;
                () = self.shards.wait_for_table_after(version) => {}
                () = self.executor().sleep(pause) => {}
            }
        }
    }

    /// Waits until the source has freed what has migrated, unless its nodes have RAM to spare. Copying
    /// is several times as fast, and would need RAM for most keys twice.
    async fn await_released_ram(&self) {
        let has_spare_ram = |member: &GroupMember| {
            let is_ample =
                |it: NodeLoad| it.spare_bytes >= AMPLE_RAM_BYTES.min(2 * it.memory_bytes);
            self.load_of(member.node).is_some_and(is_ample)
        };
        let until = self.executor().now() + RELEASE_TIMEOUT;
        while self.executor().now() < until
            && self.replica().read().store().holds_excess_ram()
            && !self.replica().members().iter().all(has_spare_ram)
        {
            self.executor().sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns a node's last report of its memory.
    fn load_of(&self, node: NodeId) -> Option<NodeLoad> {
        let ledger = self.replica().memory()?.node.ledger();
        if node == self.shards.node() { Some(ledger.load()) } else { ledger.load_of(node) }
    }

    fn replica(&self) -> &Arc<Replica> {
        self.shard.replica()
    }

    fn executor(&self) -> &Executor {
        self.replica().executor()
    }

    /// Migrates one chunk. Returns false if there is nothing to migrate.
    async fn migrate_chunk(&mut self) -> Result<bool, String> {
        if !self.shards.is_sharded() || !self.replica().leads() || !self.replica().is_in_term() {
            self.prepared_targets.clear();
            return Ok(false);
        }
        let table = self.shards.table();
        self.groups.clone_from(self.shard.replica().read().units().groups());
        if table.map.groups().revision() > self.groups.revision() {
            self.groups.clone_from(table.map.groups());
            let own = ShardRoute::Local(Arc::clone(&self.shard));
            let change = UnitsChange::ShardDatabases(ShardedDatabases::default());
            self.change_ownership(&own, change, UnitRange::ALL, 0).await?;
            return Ok(true);
        }
        if !self.recover_lost_units().await? {
            return Ok(false);
        }
        let units = Arc::clone(self.replica().read().units());
        let given = units.runs().find_map(|(run, state)| match state {
            UnitState::Transferred(shard) => Some((run, shard)),
            _ => None,
        });
        if let Some((run, to)) = given {
            // A previous leader released the run, or the target was unreachable.
            self.transfer_released(run, to, None).await?;
            return Ok(true);
        }
        let revision = table.map.revision;
        let is_same =
            |(at, known): &(u64, Arc<Units>)| *at == revision && Arc::ptr_eq(known, &units);
        if self.settled.as_ref().is_some_and(is_same) || *table.map.groups() != self.groups {
            return Ok(false);
        }
        // Units go to newer shards, which have higher numbers. A map that names an older one is out
        // of date, unless a database has just been sharded or a key group has changed. Those cases
        // are confirmed below.
        let own = self.replica().shard();
        let is_outgoing = |it: &&RangeOwner| {
            it.shard > own || it.shard < own && it.before == own && it.run.first.series() > 0
        };
        let mut leaving = Vec::new();
        for owned in table.map.owned().iter().filter(is_outgoing) {
            let held = units.runs().filter(|(_, state)| *state == UnitState::Owned);
            leaving.extend(
                held.filter_map(|(run, _)| run.intersection(owned.run).zip(Some(owned.shard))),
            );
        }
        if leaving.is_empty() {
            self.settled = Some((revision, units));
            return Ok(false);
        }
        if !self.replica().read().store().snapshots().is_ok_and(|all| all.is_empty()) {
            return Err("snapshots block the migration: drop them".to_owned());
        }
        // Groups go first, as soon as their targets have a slot. They are slow while they are apart,
        // and slots without their keys are dropped at once. The other targets take turns, so that
        // every node gains free memory from the start.
        let groups = leaving.iter().filter(|(run, _)| run.first.is_grouped());
        let gathering: BTreeSet<ShardId> = groups.map(|(_, to)| *to).collect();
        leaving.sort_by_key(|(run, to)| {
            (!run.first.is_grouped(), !gathering.contains(to), *to <= self.last_target, *to)
        });
        // Tell all targets now, since they already get the commands on whole databases.
        for (_, to) in &leaving {
            self.announce_databases(&table.map, *to).await?;
        }
        let Some((run, to, arrival)) = self.next_chunk(&table.map, leaving).await? else {
            return Ok(false);
        };
        if to < own && !self.is_current(&table.map).await {
            return Ok(false);
        }
        self.last_target = to;
        let moved = self.migrate_live(run, to, arrival).await;
        self.chunk_bytes = next_chunk_bytes(self.chunk_bytes, moved.as_ref().err());
        moved.map(|()| true)
    }

    /// Tells a target which databases are sharded, and which key groups they have.
    async fn announce_databases(&mut self, map: &ShardMap, to: ShardId) -> Result<(), String> {
        let sharded = map.sharded().union(self.replica().read().units().sharded());
        let layout = (sharded, self.groups.revision());
        if self.announced.get(&to).copied().unwrap_or_default() != layout {
            let change = UnitsChange::ShardDatabases(sharded);
            self.change_ownership(&self.route(to)?, change, UnitRange::ALL, 0).await?;
        }
        self.announced.insert(to, layout);
        Ok(())
    }

    /// Sends a new target the shared scripts and settings, once.
    async fn prepare_target(&mut self, route: &ShardRoute) -> Result<(), String> {
        let to = route.shard();
        // A target that has had keys all along gets clients' changes, which a copy could undo.
        let is_live = self.shards.table().map.owned().iter().any(|owned| owned.before == to);
        if !is_live && !self.prepared_targets.contains(&to) {
            let functions = || {
                let engine = self.replica().read();
                (FunctionRecords::of(engine.store().view()), engine.is_held())
            };
            let (before, _) = functions();
            self.send_settings(route).await?;
            // The copy may have undone a cluster operation's change on the target.
            let (after, is_held) = functions();
            for name in before.removed_in(&after) {
                let (spec, words) = (CommandId::Del.spec(), [b"DEL", name]);
                let fill = |client: &mut ShardClient<'_>| {
                    client.batch().push_write(spec, Db::STAGE.0, Argv::from(&words), false);
                };
                self.ask(route, fill).await?;
            }
            if is_held || before != after {
                return Err("an operation on all shards is under way".to_owned());
            }
            self.prepared_targets.push(to);
        }
        Ok(())
    }

    /// Whether a linearizable read of the map finds the same ownership as in `map`.
    async fn is_current(&self, map: &ShardMap) -> bool {
        let current = self.shards.read_map(&self.stats).await.flatten();
        current.is_some_and(|current| current.owned() == map.owned())
    }

    /// Returns the first chunk of the `leaving` ranges that can start now, and its target shard.
    /// Fails if there is none, and some lack space.
    async fn next_chunk(
        &self,
        map: &ShardMap,
        leaving: Vec<(UnitRange, ShardId)>,
    ) -> Result<Option<(UnitRange, ShardId, RunOrder)>, String> {
        let Some(budget) = self.replica().budget() else {
            return Ok(None);
        };
        // All sources may have a chunk in transit on the same node.
        let migrating = map.owned().iter().filter(|owned| owned.shard != owned.before);
        let sources: BTreeSet<ShardId> = migrating.map(|owned| owned.before).collect();
        let share_bytes = reserve_bytes(budget.node_bytes) / sources.len().max(2) as u64;
        let max_bytes = share_bytes.clamp(MIN_CHUNK_BYTES, self.chunk_bytes);
        let mut blocked = None;
        for (range, to) in leaving {
            let mut rest = Some(range);
            while let Some(range) = rest.take() {
                let run = self.first_chunk(range, max_bytes);
                match self.check_space(map, run, to) {
                    Ok(()) => match self.run_order(&self.route(to)?, run).await? {
                        RunOrder::Deferred => {}
                        order => return Ok(Some((run, to, order))),
                    },
                    Err(Obstacle { reason, is_oversized }) => {
                        blocked.get_or_insert(format!(
                            "the keys or named databases of slot {run} cannot migrate to shard {to}, because {reason}"
                        ));
                        rest = range.after(run.last).filter(|_| is_oversized);
                    }
                }
            }
        }
        blocked.map_or(Ok(None), Err)
    }

    /// Returns the first unit of `range`, and as many more as fit in `max_bytes`.
    fn first_chunk(&self, range: UnitRange, max_bytes: u64) -> UnitRange {
        let (weight, engine) = (self.weight(), self.replica().read());
        let (view, mut bytes) = (engine.store().view(), 0);
        let max_bytes = match view.is_paged() && engine.index_bytes() > 0 {
            true => max_bytes.min(CHUNK_BYTES / PAGED_CHUNK_DIVISOR),
            false => max_bytes,
        };
        let slots = range.units().take(usize::from(CHUNK_UNITS)).filter(|unit| unit.is_slot());
        let fitting = slots.take_while(|&unit| {
            // A group's keys are found by reading their whole slots.
            let run = UnitRange { first: unit, last: unit };
            let slots = engine.units().slots_with_keys(run);
            bytes +=
                slots.map(|(_, slot)| view.slot_bytes(Db(unit.db()), slot) * weight).sum::<u64>();
            let families = databases_in(&view, run).unwrap_or_default();
            bytes += families
                .iter()
                .map(|db| view.bytes_with_derived(*db) + DATABASE_BYTES)
                .sum::<u64>();
            bytes <= max_bytes
        });
        UnitRange { last: fitting.last().unwrap_or(range.first), ..range }
    }

    /// Checks that the running nodes of shard `to` have space for `run`.
    fn check_space(&self, map: &ShardMap, run: UnitRange, to: ShardId) -> Result<(), Obstacle> {
        let Some(target) = map.shards.get(&to) else { return Ok(()) };
        let bytes = self.replica().read().bytes_in_units(run);
        target.nodes.iter().try_for_each(|&node| {
            let holds_source = self.replica().raft.has_member(node);
            let load = self.load_of(node);
            load.map_or(Ok(()), |load| migration_space::check(node, &load, holds_source, bytes))
        })
    }

    /// Returns the factor by which search indexes increase the cost of migrating this shard's keys.
    /// Clients wait while the target indexes a batch, and while the source removes a chunk from its
    /// indexes.
    fn weight(&self) -> u64 {
        let engine = self.replica().read();
        let index_bytes = engine.index_bytes();
        let key_bytes = engine.store().content_bytes().saturating_sub(index_bytes).max(1);
        (1 + INDEX_COST_FACTOR * index_bytes / key_bytes).min(WEIGHT_MAX)
    }

    fn route(&self, to: ShardId) -> Result<ShardRoute, String> {
        let route = self.shards.table().route(to).cloned();
        route.ok_or_else(|| format!("shard {to} is not known here yet"))
    }

    /// Migrates a run while clients keep using it.
    async fn migrate_live(
        &mut self,
        run: UnitRange,
        to: ShardId,
        arrival: RunOrder,
    ) -> Result<(), String> {
        let (route, term) = (self.route(to)?, self.replica().term());
        self.prepare_target(&route).await?;
        let attempt = self.executor().seeds().next_seed();
        if self.change_ownership(&route, UnitsChange::BeginImport(attempt), run, 0).await? == 0 {
            let definitions = match arrival {
                RunOrder::First => Some(self.send_definitions(&route, attempt, run).await?),
                _ => None,
            };
            let mut before = None;
            for _ in 0..MAX_PASSES {
                let now = Arc::new(self.replica().pin(&self.stats));
                let sent = self.copy(&route, attempt, run, &now, before.as_ref(), true).await?;
                before = Some(now);
                if sent <= CUTOVER_CHANGES {
                    break;
                }
            }
            let (now, delay) =
                (self.executor().now(), self.replica().transactions.migration_delay());
            if let Some(until) = delay.filter(|until| *until > now) {
                self.executor().sleep(until - now).await;
            }
            let start = self.executor().now();
            self.release(run, to).await?;
            // If the definitions changed meanwhile, resend them and copy everything again.
            let before = before.filter(|_| {
                definitions.is_none_or(|definitions| definitions == self.definitions(run))
            });
            self.transfer_released(run, to, before.map(|before| (attempt, before, term))).await?;
            let gap = self.executor().now() - start;
            tracing::debug!("{run} migrated to shard {to}; unavailable for {gap:?}");
            return Ok(());
        }
        // The target already owns the run; this shard's state was stale.
        self.release(run, to).await?;
        self.transfer_released(run, to, None).await
    }

    async fn release(&self, run: UnitRange, to: ShardId) -> Result<(), String> {
        let own = ShardRoute::Local(Arc::clone(&self.shard));
        self.change_ownership(&own, UnitsChange::Transfer(to), run, 0).await.map(drop)
    }

    /// Transfers units whose ownership this shard has released. If `known` gives an attempt and the
    /// pinned root that it copied, sends only the later changes; otherwise sends everything.
    async fn transfer_released(
        &self,
        run: UnitRange,
        to: ShardId,
        known: Option<(u64, Arc<PinnedRoot>, Term)>,
    ) -> Result<(), String> {
        let route = self.route(to)?;
        if let Some((attempt, before, term)) = known {
            if self.replica().term() != term {
                // Other nodes have led since, so this replica may lack writes they acknowledged, or
                // have a different pool. The current leader finds the released run and transfers
                // all of it.
                return Err("the leader changed in the meantime".to_owned());
            }
            return self.cut_over(&route, run, attempt, Some(&before)).await;
        }
        let attempt = self.executor().seeds().next_seed();
        match self.change_ownership(&route, UnitsChange::BeginImport(attempt), run, 0).await? {
            0 => {
                match self.run_order(&route, run).await? {
                    RunOrder::First => drop(self.send_definitions(&route, attempt, run).await?),
                    RunOrder::Deferred => {
                        return Err(format!("shard {to} waits for its first slot"));
                    }
                    RunOrder::Later => {}
                }
                self.cut_over(&route, run, attempt, None).await
            }
            // The target already took ownership, but its reply was lost.
            _ => self.clear(run).await,
        }
    }

    /// Copies the rest of a released run and has the target take ownership.
    async fn cut_over(
        &self,
        route: &ShardRoute,
        run: UnitRange,
        attempt: u64,
        before: Option<&Arc<PinnedRoot>>,
    ) -> Result<(), String> {
        let units = Arc::clone(self.replica().read().units());
        let is_given =
            run.units().all(|unit| units.of(unit) == UnitState::Transferred(route.shard()));
        if !is_given || !self.replica().leads() || !self.replica().is_in_term() {
            return Err("this node is no longer the leader".to_owned());
        }
        // The run can no longer change here.
        let last = Arc::new(self.replica().pin(&self.stats));
        self.copy(route, attempt, run, &last, before, false).await?;
        if units.runs().all(|(_, state)| state != UnitState::Owned) {
            pass_on_decisions(Fanout::of_node(&self.shards, &self.stats), self.replica(), route)
                .await?;
        }
        self.change_ownership(route, UnitsChange::FinishImport(attempt), run, 0).await?;
        drop(last);
        self.clear(run).await
    }

    /// Deletes the local copy of migrated units.
    async fn clear(&self, run: UnitRange) -> Result<(), String> {
        let own = ShardRoute::Local(Arc::clone(&self.shard));
        let deadlines = {
            let units = Arc::clone(self.replica().read().units());
            let pinned = self.replica().pin(&self.stats);
            let view = pinned.view();
            // In a slot that stays partly, the keys are deleted one by one.
            let count = |(unit, slot)| match units.shares_slot(unit, slot) {
                true => units.measure(&view, unit, slot).0,
                false => view.slot_load(Db(run.first.db()), slot).map_or(0, |(count, _)| count),
            };
            let slots = units.slots_with_keys(run);
            slots.filter(|(unit, _)| !units.sharded().is_whole(*unit)).map(count).sum()
        };
        self.change_ownership(&own, UnitsChange::Clear, run, deadlines).await.map(drop)
    }

    /// Commits a change of unit ownership in a shard and returns its reply.
    async fn change_ownership(
        &self,
        route: &ShardRoute,
        change: UnitsChange,
        run: UnitRange,
        deadlines: u64,
    ) -> Result<i64, String> {
        let reply = self
            .ask(route, |client| {
                let spec = CommandId::InternalUnits.spec();
                let mut batch = client.batch();
                batch.push_encoded(spec, |out| {
                    encode_units_under(out, &self.groups, (change, run), deadlines)
                });
            })
            .await?;
        integer_in(&reply).map_err(|error| error.text().into_owned())
    }

    /// Executes the batch built by `fill` on a shard and returns the replies.
    async fn ask(
        &self,
        route: &ShardRoute,
        fill: impl FnOnce(&mut ShardClient<'_>),
    ) -> Result<Vec<u8>, String> {
        let mut submission = Submission::new();
        let mut client = ShardClient::to(route, 0, &self.stats, &mut submission);
        fill(&mut client);
        client.run().await;
        if client.is_lost() {
            return Err(format!("shard {} does not answer", route.shard()));
        }
        let mut reply = Vec::new();
        client.batch().take_replies(&mut reply);
        Ok(reply)
    }

    /// Copies the changes to a run since `before`, or all of it. Returns the number of keys copied.
    async fn copy(
        &self,
        route: &ShardRoute,
        attempt: u64,
        run: UnitRange,
        now: &Arc<PinnedRoot>,
        before: Option<&Arc<PinnedRoot>>,
        may_throttle: bool,
    ) -> Result<usize, String> {
        let read =
            |encode: fn(&View<'_>, Option<&View<'_>>, UnitRange, &mut dyn MigrationSink) -> _| {
                let (now, before) = (Arc::clone(now), before.cloned());
                move |bodies: &mut dyn MigrationSink| {
                    let before = before.as_ref().map(|before| before.view());
                    encode(&now.view(), before.as_ref(), run, bodies)
                }
            };
        // Dedup records are sent separately: a batch that contains them cannot be executed
        // speculatively.
        let dedup_records =
            read(|now, before, _, bodies| encode_dedup_records(now, before, bodies));
        let dedup_records =
            self.stream_operations(route, attempt, run, may_throttle, dedup_records);
        let (dedup_sent, copied) = join(
            dedup_records,
            self.stream_operations(route, attempt, run, may_throttle, read(encode_changes)),
        )
        .await;
        dedup_sent.and(copied)
    }

    /// Executes the operations produced by `read` on the target, in transactions tagged with
    /// `attempt`. Returns their number.
    async fn stream_operations(
        &self,
        route: &ShardRoute,
        attempt: u64,
        run: UnitRange,
        may_throttle: bool,
        read: impl FnOnce(&mut dyn MigrationSink) -> Result<(), String> + Send + 'static,
    ) -> Result<usize, String> {
        let (send, bodies) = channel(4);
        let body_bytes = BATCH_BYTES / self.weight() as usize;
        let cut = move || {
            let put = &mut |body| send.blocking_send(body).map_err(|_| "it was aborted".to_owned());
            let mut batcher = Batcher {
                body: MigrationBatch::begin(attempt, run),
                body_bytes,
                attempt,
                run,
                put,
            };
            read(&mut batcher)?;
            if batcher.body.count > 0 { (batcher.put)(batcher.body) } else { Ok(()) }
        };
        let reading = async {
            match Handle::try_current() {
                Ok(runtime) => {
                    runtime.spawn_blocking(cut).await.map_err(|error| error.to_string())?
                }
                // Only the single-threaded simulation has no runtime. Its few batches all fit in
                // the channel, so reading cannot block on the receiver.
                Err(_) => self.executor().offload(cut).await.ok_or("reading has panicked")?,
            }
        };
        let (read, copied) = join(reading, self.send(route, bodies, may_throttle)).await;
        copied.and_then(|copied| read.map(|()| copied))
    }

    async fn send(
        &self,
        route: &ShardRoute,
        mut bodies: Receiver<MigrationBatch>,
        may_throttle: bool,
    ) -> Result<usize, String> {
        let mut copied = 0;
        while let Some(MigrationBatch { mut ops, count }) = bodies.recv().await {
            self.append_accesses(&mut ops);
            let start = self.executor().now();
            let mut left = vec![ops];
            while let Some(ops) = left.pop() {
                match self.put(route, &ops).await {
                    // Retry in halves, since the space estimate for indexes may be too high. The
                    // target cannot measure the real need: it never speculatively executes
                    // operations on database families.
                    Err(why) if Cause::of(&why).is_some_and(Cause::is_out_of_space) => {
                        let (first, second) = halves(&ops).ok_or(why)?;
                        left.extend([second, first]);
                    }
                    put => put?,
                }
            }
            copied += count;
            if may_throttle && self.metrics.instantaneous().ops >= BUSY_OPS {
                self.executor().sleep(self.executor().now() - start).await;
            }
        }
        Ok(copied)
    }

    /// Adds the access metadata of a batch's keys, if eviction may need it.
    fn append_accesses(&self, ops: &mut Vec<u8>) {
        let (engine, now_ms) = (self.replica().read_data(), self.replica().wall_ms());
        if engine.needs_recency() {
            append_accesses(ops, &engine.store().view(), engine.recency(), now_ms);
        }
    }

    /// Executes one batch on the target.
    async fn put(&self, route: &ShardRoute, ops: &[u8]) -> Result<(), String> {
        let mut submission = Submission::new();
        let mut client = ShardClient::to(route, 0, &self.stats, &mut submission);
        let text = |error: WireError| error.text().into_owned();
        // Large values are staged in chunks, like a client's.
        let is_long = ops.len() > large_write_staging::OPERATION_BYTES;
        let shorter = match is_long {
            true => large_write_staging::stage_transaction(&mut client, ops).await.map_err(text)?,
            false => None,
        };
        let ops = shorter.as_ref().map_or(ops, |(shorter, _)| shorter);
        let commands: Vec<_> = operations(ops).flatten().map(|op| op.command.spec()).collect();
        client.batch().push_exec(ops, &commands, false);
        match is_long && shorter.is_none() {
            true => large_write_staging::run_staged(&mut client).await.map_err(text)?,
            false => client.run().await,
        }
        if client.is_lost() {
            return Err(format!("shard {} does not answer", route.shard()));
        }
        let mut reply = Vec::new();
        client.batch().take_replies(&mut reply);
        first_error(&reply).map_or(Ok(()), Err)
    }

    /// Determines whether `run` contains the target shard's first slot of its database.
    async fn run_order(&self, route: &ShardRoute, run: UnitRange) -> Result<RunOrder, String> {
        let (to, table) = (route.shard(), self.shards.table());
        let is_assigned =
            |it: &&RangeOwner| it.shard == to && it.run.first.series() == run.first.series();
        let (db, series) = (run.first.db(), run.first.series());
        let is_sharded = table.map.sharded().contains(db) && run.first.is_slot();
        if series > 0 && !is_sharded {
            return Err("this node's shard map is out of date".to_owned());
        }
        let is_main = is_sharded && series == table.map.groups().main_series(db);
        let first = table.map.owned().iter().find(is_assigned);
        let is_grouped = run.first.is_grouped() && !is_main;
        let first = first.filter(|first| first.before != to && is_main || is_grouped);
        let Some(first) = first else { return Ok(RunOrder::Later) };
        let request = IndexSurvey::request_args(b"");
        let words: Vec<&[u8]> = request.iter().map(Vec::as_slice).collect();
        let reply = self.read(route, run.first.db(), CommandId::InternalSearch, &words).await?;
        let survey =
            IndexSurvey::read(&reply).ok_or_else(|| first_error(&reply).unwrap_or_default())?;
        Ok(match survey.has_keys() {
            true => RunOrder::Later,
            false if run.contains(first.run.first) && !is_grouped => RunOrder::First,
            false => RunOrder::Deferred,
        })
    }

    /// Runs a read command on a shard and returns the reply.
    async fn read(
        &self,
        route: &ShardRoute,
        db: u64,
        command: CommandId,
        words: &[&[u8]],
    ) -> Result<Vec<u8>, String> {
        let fanout = Fanout::of_node(&self.shards, &self.stats);
        let response = fanout
            .ask(route, |batch| batch.push_read(command.spec(), db, Argv::from(words), false));
        Ok(response.await.map_err(|_| format!("shard {} does not answer", route.shard()))?.reply)
    }

    fn definitions(&self, run: UnitRange) -> (Definitions, Option<Policy>) {
        let (engine, db) = (self.replica().read(), Db(run.first.db()));
        let view = engine.store().view();
        let policy =
            Policy::own(&view, db).ok().filter(|_| engine.store().supports(Rule::DatabasePolicies));
        (Definitions::of(&view, db), policy)
    }

    /// Sends the indexes and the policy of the run's database to a shard without slots of it, replacing
    /// any leftovers. Returns them.
    async fn send_definitions(
        &self,
        route: &ShardRoute,
        attempt: u64,
        run: UnitRange,
    ) -> Result<(Definitions, Option<Policy>), String> {
        let listed = self.read(route, run.first.db(), CommandId::FtList, &[b"FT._LIST"]).await?;
        let leftovers =
            bulks_in(&listed).ok_or_else(|| first_error(&listed).unwrap_or_default())?;
        let definitions = self.definitions(run);
        let ((indexes, policy), db) = (definitions.clone(), Db(run.first.db()));
        self.stream_operations(route, attempt, run, false, move |bodies| {
            indexes.encode(db, &leftovers, bodies)?;
            policy.map_or(Ok(()), |policy| {
                bodies.push(&mut |out| {
                    DatabaseChange::SetPolicy(policy).encode(out, db);
                    Ok(())
                })
            })
        })
        .await?;
        Ok(definitions)
    }

    /// Sends the target the scripts, functions and settings that all shards share.
    async fn send_settings(&self, route: &ShardRoute) -> Result<(), String> {
        let mut ops = Vec::new();
        let mut settings = Vec::new();
        {
            let engine = self.replica().read();
            let view = engine.store().view();
            let read = scan_skipping_large_slots(&view, &mut |record| {
                let name = record.key()?;
                if SystemRecord::named(&name).is_shared() {
                    let value = record.value().to_vec()?;
                    let words = [&b"SET"[..], &name, &value];
                    encode_op(&mut ops, CommandId::Set, Db::STAGE.0, Argv::from(&words));
                }
                Ok(true)
            });
            read.map_err(|error| error.to_string())?;
            for number in 0..cairn_engine::LIMITS.len() {
                if let Some(value) = view.setting(number) {
                    settings.push((number, value as i64));
                }
            }
        }
        for op in operations(&ops).flatten() {
            let reply = self.ask(route, |client| {
                client.batch().push_write(op.command.spec(), op.db, op.argv(), false);
            });
            if let Some(error) = first_error(&reply.await?) {
                return Err(error);
            }
        }
        if !settings.is_empty() {
            let spec = CommandId::InternalLimits.spec();
            let fill = |client: &mut ShardClient<'_>| {
                client
                    .batch()
                    .push_encoded(spec, |out| cairn_engine::encode_limits(out, &settings));
            };
            self.ask(route, fill).await?;
        }
        Ok(())
    }
}

/// Returns the next chunk size after a chunk of `bytes` succeeded or failed.
fn next_chunk_bytes(bytes: u64, failed: Option<&String>) -> u64 {
    match failed {
        None => (bytes * 2).min(CHUNK_BYTES),
        Some(why) if Cause::of(why).is_some_and(Cause::is_out_of_space) => {
            (bytes / 4).max(MIN_CHUNK_BYTES)
        }
        Some(_) => bytes,
    }
}

/// Splits a batch in two. Returns `None` if it has a single operation.
fn halves(body: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let ops: Vec<&[u8]> = op_chunks(body, 1).collect();
    let (head, steps) = ops.split_first().filter(|(_, steps)| steps.len() > 1)?;
    let (first, second) = steps.split_at(steps.len() / 2);
    Some(([*head, &first.concat()].concat(), [*head, &second.concat()].concat()))
}

/// Groups operations into batches.
struct Batcher<'p> {
    body: MigrationBatch,
    body_bytes: usize,
    attempt: u64,
    run: UnitRange,
    put: &'p mut dyn FnMut(MigrationBatch) -> Result<(), String>,
}

impl MigrationSink for Batcher<'_> {
    fn push(
        &mut self,
        encode: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String> {
        encode(&mut self.body.ops)?;
        self.body.count += 1;
        if self.body.ops.len() < self.body_bytes {
            return Ok(());
        }
        (self.put)(std::mem::replace(&mut self.body, MigrationBatch::begin(self.attempt, self.run)))
    }
}

/// Parses a reply that is an array of bulk strings.
fn bulks_in(reply: &[u8]) -> Option<Vec<Vec<u8>>> {
    frame::replies(elements(reply)?.1).map(|it| frame::bulk(it).map(<[u8]>::to_vec)).collect()
}

/// Returns the first error in `replies`, including errors nested in arrays.
fn first_error(mut replies: &[u8]) -> Option<String> {
    while let Some(end) = reply_end(replies) {
        let (reply, rest) = replies.split_at(end);
        let lines = reply.split(|byte| *byte == b'\n');
        if let Some(error) = lines.into_iter().find(|line| error_code(line).is_some()) {
            return Some(String::from_utf8_lossy(&error[1..]).trim_end().to_owned());
        }
        replies = rest;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chunks_shrink_when_space_is_low() {
        let full = "OOM command not allowed when used memory > 'maxmemory'.".to_owned();
        let mut bytes = CHUNK_BYTES;
        for wanted in [2 << 20, 512 << 10, 128 << 10, 64 << 10, 64 << 10] {
            bytes = next_chunk_bytes(bytes, Some(&full));
            assert_eq!(bytes, wanted);
        }
        assert_eq!(next_chunk_bytes(bytes, Some(&"shard 3 does not answer".to_owned())), bytes);
        assert_eq!(next_chunk_bytes(bytes, None), 2 * bytes);
        assert_eq!(next_chunk_bytes(CHUNK_BYTES, None), CHUNK_BYTES);
    }
}
