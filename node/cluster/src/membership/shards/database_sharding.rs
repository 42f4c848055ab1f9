//! Divides one of the databases 0 to 15 among all shards by hash slot, and makes it whole again.
//!
//! A [cluster-wide operation](super::operation) checks the database while clients are blocked, and
//! gives it a unit for each slot. Those then migrate to the owners of the slots. While the data
//! is unsharded, committing the first map does the same in one step. The way back is a key group of all
//! its keys, and another operation once that has gathered them.

use cairn_engine::is_shardable;
use cairn_host::units::human_bytes;
use cairn_protocol::operation::Action;
use cairn_protocol::slot::SLOTS;
use cairn_protocol::slot_map::{ShardMap, ShardedDatabases, Unit};
use cairn_replica::replica::node_memory::migration_space;
use cairn_replica::replica::node_memory::report::NodeLoad;
use cairn_store::Db;
use tokio::sync::MutexGuard;

use super::advice::large_databases;
use super::auto_sharding::is_short;
use super::operation::Failure;
use super::plan::{self, ClusterView};
use super::{PendingEvent, ShardManager, reshard};

/// The migration may fill a node this far, which is within its reserve.
const FILL_PERCENT: u64 = 103;

/// Explains why a database cannot be sharded.
pub(super) fn not_shardable(db: u64) -> String {
    format!(
        "database {db} has snapshots, branches or rules, which need all its keys on one shard: {}",
        how_to_make_shardable(db)
    )
}

pub(super) fn how_to_make_shardable(db: u64) -> String {
    format!(
        "run CAIRN.DB DROP for each snapshot and CAIRN.DB SET TTL 0 KEEP 0 BRANCHES -1 SCHEDULE 0 0 \
         in database {db}, and delete its branches"
    )
}

/// Checks that `db` can be sharded now, and that its keys would fit on the other nodes.
pub(super) fn check(map: &ShardMap, seen: &ClusterView, db: u64) -> Result<(), String> {
    if map.shards.is_empty() {
        let option = if db == 0 { String::new() } else { format!(" --databases {db}") };
        return Err(format!("the data is in one shard: run `cairn cluster shards 4{option}`"));
    }
    if map.gathered_database() == Some(db) {
        return Err(format!("database {db} is being made whole: try again when it is"));
    }
    if map.sharded().contains(db) {
        return Err(format!("database {db} is sharded already"));
    }
    reshard::check_idle(map, seen)?;
    let source = map.owner(Unit::of_family(db)).shard;
    let bytes = seen.led.get(&source).map_or(0, |led| led.bytes_of(db));
    let slot_counts = map.slot_counts();
    for (node, free_bytes) in reshard::free_bytes(map, seen, FILL_PERCENT) {
        let is_on_node = |shard| map.shards.get(shard).is_some_and(|it| it.nodes.contains(&node));
        let slots = slot_counts.iter().filter(|(shard, _)| is_on_node(shard)).map(|(_, it)| it);
        let needed_bytes = bytes / u64::from(SLOTS) * slots.sum::<usize>() as u64;
        if needed_bytes > free_bytes && !is_on_node(&source) {
            return Err(format!(
                "node {node} lacks about {} for its part of database {db}: add nodes or delete data",
                human_bytes(needed_bytes - free_bytes)
            ));
        }
    }
    Ok(())
}

impl ShardManager {
    /// Shards a database, as the coordinator.
    pub(super) async fn shard_database(
        &self,
        db: u64,
        event: &PendingEvent,
    ) -> Result<String, String> {
        let running = self.lock_operations().await.map_err(Failure::into_text)?;
        let (map, seen) = self.survey_for_change(true).await?;
        check(&map, &seen, db)?;
        if self.keeps_all_whole(&map, &seen) {
            return Err(format!(
                "each node holds all data, so `auto` keeps database {db} whole: first choose a \
                 number with `cairn cluster shards 4`"
            ));
        }
        self.change_database(&running, Action::ShardDatabase(db as u8), event).await?;
        Ok(format!("sharding database {db}"))
    }

    /// Shards database 0 if it is on the only shard, as a first split into a given number would.
    pub(super) async fn shard_zero_before_split(
        &self,
        running: &MutexGuard<'_, ()>,
    ) -> Result<(), String> {
        let Some(map) = self.stored_map().filter(|map| !map.sharded().contains(0)) else {
            return Ok(());
        };
        let (_, seen) = self.survey_for_change(true).await?;
        if plan::shard_count(&map) > 1 || seen.needs_whole(0) {
            return Ok(());
        }
        check(&map, &seen, 0)?;
        self.change_database(running, Action::ShardDatabase(0), &PendingEvent::default()).await
    }

    /// Whether `auto` has returned to one shard, on which sharded databases gain nothing.
    pub(super) fn keeps_all_whole(&self, map: &ShardMap, seen: &ClusterView) -> bool {
        self.is_auto(map)
            && plan::shard_count(map) == 1
            && (1..=map.replicas.max(1).into()).contains(&seen.capacities().len())
    }

    /// Starts to migrate a database's keys to one shard, if they fit there.
    pub(super) fn gather_database(
        &self,
        map: &mut ShardMap,
        seen: &ClusterView,
        db: u64,
    ) -> Result<String, String> {
        if !map.sharded().contains(db) {
            return Err(format!("database {db} is whole already"));
        }
        if !self.shards.runs_scripts_across() {
            return Err("that needs all nodes to run this release: upgrade them".to_owned());
        }
        let target = map.owner(Unit::of_family(db)).shard;
        let is_watched = self.is_auto(map) && !self.keeps_all_whole(map, seen);
        let is_large = large_databases(seen).contains(&db);
        let held_bytes = seen.held_bytes(map);
        for node in map.shards.get(&target).into_iter().flat_map(|placed| &placed.nodes) {
            let elsewhere = map.shards.iter().filter(|(_, placed)| !placed.nodes.contains(node));
            let sizes = elsewhere.filter_map(|(shard, _)| Some(seen.led.get(shard)?.bytes_of(db)));
            let (added_bytes, capacity_bytes) = (sizes.sum::<u64>(), seen.capacity_bytes(*node));
            let bytes = held_bytes[node] + added_bytes;
            if added_bytes > 0 && bytes > capacity_bytes {
                return Err(format!(
                    "node {node} lacks about {} to hold all of database {db}: delete data, or give \
                     it more memory",
                    human_bytes(bytes - capacity_bytes)
                ));
            }
            if is_watched && is_large && is_short(bytes, capacity_bytes) {
                return Err(format!(
                    "database {db} would leave node {node} short of memory, so `auto` would shard \
                     it again: delete data, or turn that off with `cairn cluster shards {}`",
                    plan::shard_count(map)
                ));
            }
        }
        map.gather_database(db)?;
        Ok(format!("making database {db} whole on shard {target}"))
    }

    /// On the coordinator: makes a database whole once its keys have been gathered.
    pub(super) async fn finish_gathering(&self) {
        let map = &self.shards.table().map;
        let Some(db) = map.gathered_database().filter(|_| !plan::is_resharding(map)) else {
            return;
        };
        let Ok(running) = self.lock_operations().await else { return };
        let action = Action::UnshardDatabase(db as u8);
        match self.change_database(&running, action, &PendingEvent::default()).await {
            Ok(()) => tracing::info!("database {db} is whole"),
            Err(why) => tracing::debug!("database {db} is not whole yet: {why}"),
        }
    }

    /// Adds the databases of the command and of `--shard-databases` to the first map. This spares
    /// them a migration as a whole.
    pub(super) fn shard_initial_databases(
        &self,
        map: &mut ShardMap,
        requested: ShardedDatabases,
    ) -> Result<(), String> {
        if !map.shards.is_empty() {
            return requested
                .others()
                .find(|db| !map.sharded().contains(*db))
                .map_or(Ok(()), |db| {
                    Err(format!("the data is sharded already: use `cairn cluster shard-db {db}`"))
                });
        }
        let first = self.shards.first().replica();
        let (spare_bytes, engine) = (first.location().import_space_bytes(), first.read());
        let view = engine.store().view();
        for db in requested.union(self.settings.sharded_databases).others() {
            if !is_shardable(engine.store(), Db(db)).map_err(|error| error.to_string())? {
                return Err(not_shardable(db));
            }
            map.shard_database(db);
        }
        // A database cannot be sharded once its migration is blocked, so refuse to start one.
        let (memory_bytes, data_bytes) =
            (self.settings.capacity_bytes, engine.store().content_bytes());
        let load = NodeLoad { memory_bytes, data_bytes, spare_bytes, ..NodeLoad::default() };
        Db::classic().filter(|db| !map.sharded().contains(db.0)).try_for_each(|db @ Db(number)| {
            let bytes = view.bytes_with_derived(db);
            migration_space::check(self.shards.node(), &load, true, bytes).map_err(|obstacle| {
                format!(
                    "database {number} must be sharded too, with `--databases {number}`, or else {}",
                    obstacle.reason
                )
            })
        })
    }
}
