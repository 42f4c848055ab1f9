//! Shards the data, and later its large databases, once that adds memory which the cluster needs.
//!
//! A database stays whole while it uses anything that sharding takes away, and all become whole again
//! once the cluster has returned to one shard.
//!
//! Nodes join one by one, and each copies all data. So the first split starts once one node is spare,
//! and the others wait for it, and then copy only their part.
//!
//! Unsharded data has no map, so the choice of `auto` is a record beside the users until then.

use std::time::Duration;

use cairn_engine::system_records::USERS;
use cairn_protocol::command::CommandId;
use cairn_protocol::slot_map::{ShardMap, ShardedDatabases};
use cairn_replica::batch::Batch;
use cairn_store::Db;

use super::advice::{Advice, SPREAD_NAMED, large_databases, large_whole_databases};
use super::auto_sharding::{is_indivisible, is_short, needs_first_split};
use super::coordinator::{AdminCommand, Pending};
use super::cross_slot::ANY_DATABASE;
use super::database_sharding::how_to_make_shardable;
use super::plan::{ClusterView, is_resharding};
use super::{PendingEvent, ShardManager, database_sharding};
use crate::membership::placement::NodeState;
use crate::routing::ShardRoute;
use crate::routing::multi_shard::Fanout;

/// The first split waits this long for further nodes, so that it can plan their shards.
const SETTLE_DELAY: Duration = Duration::from_secs(2);
/// New nodes wait for this long after the coordinator has last seen a reason.
const DEFERRAL: Duration = Duration::from_millis(600);
/// The same while the first shards form.
const FORMING_DEFERRAL: Duration = Duration::from_secs(5);
/// The pause after a step was refused.
const RETRY_DELAY: Duration = Duration::from_secs(3);

const RECORD: &[u8] = b"growth";

/// How unsharded data will grow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Growth {
    /// Whether it is sharded once it needs to be.
    pub is_auto: bool,
    /// The replication factor that it then gets.
    pub replicas: u16,
    /// The databases that an operator wants divided too.
    pub databases: ShardedDatabases,
    /// Whether an operator has accepted that commands which clients use will fail.
    pub is_confirmed: bool,
}

impl Growth {
    fn encode(self) -> String {
        let Growth { is_auto, replicas, databases, is_confirmed } = self;
        format!("{is_auto} {replicas} {} {is_confirmed}", databases.bits())
    }

    fn decode(text: &str) -> Option<Growth> {
        let mut words = text.split(' ');
        Some(Growth {
            is_auto: words.next()?.parse().ok()?,
            replicas: words.next()?.parse().ok()?,
            databases: ShardedDatabases::from_bits(words.next()?.parse().ok()?),
            is_confirmed: words.next()?.parse().ok()?,
        })
    }
}

fn refusal(why: &str, remedy: String) -> Advice {
    let what = format!("The cluster is short of memory, but is not sharded automatically: {why}.");
    Advice { what, remedy, is_blocking: false }
}

impl ShardManager {
    /// Reads a record beside the users from the local replica.
    pub(super) fn stored_record(&self, name: &[u8]) -> Option<Vec<u8>> {
        let (engine, name) = (self.shards.first().replica().read_data(), [USERS, name].concat());
        let view = engine.store().view();
        view.get(Db::STAGE, &view.key(&name)).ok()??.value().to_vec().ok()
    }

    fn stored_growth(&self) -> Option<Growth> {
        Growth::decode(str::from_utf8(&self.stored_record(RECORD)?).ok()?)
    }

    /// Returns the cluster's choice, or else that of this node's options.
    pub(super) fn growth(&self) -> Growth {
        self.stored_growth().unwrap_or(Growth {
            is_auto: self.settings.auto_shards,
            replicas: self.settings.auto_replicas,
            databases: ShardedDatabases::default(),
            is_confirmed: false,
        })
    }

    /// The same, without the databases that have since got a reason to stay whole.
    pub(super) fn possible_growth(&self, seen: &ClusterView) -> Growth {
        let growth = self.growth();
        let databases = growth.databases.others().filter(|db| !seen.needs_whole(*db)).collect();
        Growth { databases, ..growth }
    }

    pub(super) async fn store_growth(
        &self,
        growth: Growth,
        event: &PendingEvent,
    ) -> Result<(), String> {
        self.store_record(RECORD, &[growth.encode().as_bytes()], event).await
    }

    /// Commits a record beside the users. `args` are its value and options of SET.
    pub(super) async fn store_record(
        &self,
        name: &[u8],
        args: &[&[u8]],
        event: &PendingEvent,
    ) -> Result<(), String> {
        let name = [USERS, name].concat();
        let words = [&[b"SET", &name[..]], args].concat();
        let fill =
            |batch: &mut Batch| event.push_signed(batch, CommandId::Set, Db::STAGE.0, &words);
        let first = ShardRoute::Local(self.shards.first().clone());
        let asked = Fanout::of_node(&self.shards, &self.stats).ask(&first, fill).await;
        let unknown = |_| "the first shard has not answered: the change may have been made";
        match asked.map_err(unknown)?.reply.strip_prefix(b"-") {
            Some(error) => Err(String::from_utf8_lossy(error).trim_end().to_owned()),
            None => {
                event.take();
                Ok(())
            }
        }
    }

    /// Makes a cluster that this node has just founded grow automatically, unless `--shards` is set.
    ///
    /// # Errors
    /// The choice may not be stored yet.
    pub async fn store_default_growth(&self) -> Result<(), String> {
        if !self.settings.founds_auto || self.stored_growth().is_some() {
            return Ok(());
        }
        let growth = Growth { is_auto: true, ..self.growth() }.encode();
        self.store_record(RECORD, &[growth.as_bytes(), b"NX"], &PendingEvent::default()).await
    }

    /// Returns what a database would lose by being sharded, and how to proceed with `command`.
    pub(super) fn loss(
        &self,
        seen: &ClusterView,
        db: u64,
        command: &str,
    ) -> Option<(String, String)> {
        if seen.needs_whole(db) {
            let why = format!("database {db} has snapshots, branches or rules");
            return Some((why, format!("To shard it, {}.", how_to_make_shardable(db))));
        }
        let names = Vec::from_iter(self.cross_slot_commands().remove(&db)?).join(", ");
        let place = if db == ANY_DATABASE { String::new() } else { format!(" in database {db}") };
        Some((
            format!("clients use commands that would then fail{place} ({names})"),
            format!("To shard it anyway, run `cairn cluster {command} --yes`."),
        ))
    }

    /// Returns the map from which the first split starts, or `None` if none is needed. Unless an
    /// operator `has_confirmed` it, it must take nothing away.
    pub(super) fn plan_first_split(
        &self,
        growth: Growth,
        seen: &ClusterView,
        has_confirmed: bool,
    ) -> Result<Option<ShardMap>, Advice> {
        let mut map = ShardMap::unsharded(growth.replicas);
        if self.shards.is_sharded() || !needs_first_split(&map, seen) {
            return Ok(None);
        }
        if seen.has_snapshots(&map) {
            let remedy = "Drop them with CAIRN.SNAPSHOT DROP.".to_owned();
            return Err(refusal("cluster snapshots keep all keys in place", remedy));
        }
        if !has_confirmed && !self.shards.runs_scripts_across() {
            let remedy = "Finish the upgrade.".to_owned();
            return Err(refusal("some nodes run the previous release", remedy));
        }
        let may_lose = has_confirmed || growth.is_confirmed;
        let mut large = large_databases(seen);
        large.retain(|db| match *db == 0 && may_lose {
            true => !seen.needs_whole(0),
            false => self.loss(seen, *db, "").is_none(),
        });
        if !large.contains(&0) && self.shards.runs_scripts_across() {
            map.make_whole(0);
        }
        let databases = growth.databases.union(large.into_iter().collect());
        self.shard_initial_databases(&mut map, databases)
            .map_err(|why| refusal(&why, "It is sharded once that is resolved.".to_owned()))?;
        if is_indivisible(&map, seen) {
            let loss = |db| match db {
                0 => self.loss(seen, db, "shards auto"),
                _ => self.loss(seen, db, &format!("shards auto --databases {db}")),
            };
            let (why, remedy) =
                large_whole_databases(&map, seen).into_iter().find_map(loss).unwrap_or_else(|| {
                    ("a named database is never divided".to_owned(), SPREAD_NAMED.to_owned())
                });
            return Err(refusal(&format!("nearly all data is in one database, and {why}"), remedy));
        }
        if let Some((why, remedy)) =
            self.loss(seen, ANY_DATABASE, "shards auto").filter(|_| !may_lose)
        {
            return Err(refusal(&why, remedy));
        }
        Ok(Some(map))
    }

    /// Whether `auto` is about to start the first split, or to change a database.
    pub(super) fn is_growth_due(&self, map: &ShardMap, seen: &ClusterView) -> bool {
        if !map.shards.is_empty() {
            return self.database_step(map, seen).is_some();
        }
        let growth = self.possible_growth(seen);
        growth.is_auto && matches!(self.plan_first_split(growth, seen, false), Ok(Some(_)))
    }

    /// Returns the command that shards a database which is too large for nodes that are short of
    /// memory, or that makes one whole on the only shard.
    fn database_step(&self, map: &ShardMap, seen: &ClusterView) -> Option<AdminCommand> {
        let is_possible = self.is_auto(map)
            && self.shards.runs_scripts_across()
            && !seen.has_snapshots(map)
            && !is_resharding(map)
            && map.gathered_database().is_none();
        if is_possible && self.keeps_all_whole(map, seen) {
            return map.sharded().all().next().map(AdminCommand::UnshardDatabase);
        }
        if !is_possible || !seen.has_spare_nodes(map) {
            return None;
        }
        let held_bytes = seen.held_bytes(map);
        let is_cramped = |db: u64| {
            let nodes = map.shards_of(db).into_iter().filter_map(|shard| map.shards.get(&shard));
            let mut nodes = nodes.flat_map(|placed| &placed.nodes);
            nodes.any(|node| is_short(held_bytes[node], seen.capacity_bytes(*node)))
        };
        let due = large_whole_databases(map, seen).into_iter().find(|db| {
            is_cramped(*db)
                && self.loss(seen, *db, "").is_none()
                && database_sharding::check(map, seen, *db).is_ok()
        });
        due.map(AdminCommand::ShardDatabase)
    }

    /// Whether nodes are being added, as far as this node knows.
    pub(super) fn has_newcomers(&self) -> bool {
        let first = self.shards.first().replica();
        first.membership_change.waiting_count() > 0
            || first.members().iter().any(|it| !it.is_voter && it.is_reachable())
    }

    /// On the coordinator: takes the step that is due, if any. `pending` counts the nodes.
    pub(super) async fn grow(&self, pending: &mut Pending<usize>) {
        let (members, table) = (self.shards.first().replica().members(), self.shards.table());
        let joins = &self.shards.first().replica().membership_change;
        // A new node may be needed to replace one, or to make space.
        let defer_joins = |seen: &ClusterView| {
            if seen.nodes.values().all(|node| node.state == NodeState::Up)
                && seen.led.values().all(|led| led.blocked.is_none())
            {
                joins.defer_joins(DEFERRAL);
            }
        };
        let command = if self.shards.is_sharded() {
            let seen = self.is_auto(&table.map).then(|| self.local_view());
            let is_splitting = table.map.has_units_on_first() && table.is_moving;
            seen.iter().filter(|_| is_splitting).for_each(defer_joins);
            seen.and_then(|seen| self.database_step(&table.map, &seen))
        } else {
            // Most clusters have no more nodes than replicas, and need no survey.
            let seen = (members.len() > self.growth().replicas.into()).then(|| self.local_view());
            let seen = seen.filter(|seen| self.is_growth_due(&table.map, seen));
            seen.iter().for_each(defer_joins);
            let are_voters = members.iter().all(|it| it.is_voter || !it.is_reachable());
            let nodes = seen.as_ref().map(|_| members.len() + joins.waiting_count());
            let delay = if are_voters { SETTLE_DELAY } else { Duration::MAX };
            let settled = pending.after(delay, self.now(), nodes).and(seen);
            settled.map(|seen| AdminCommand::Shards(None, self.possible_growth(&seen).databases))
        };
        let Some(command) = command else { return };
        let done = match command {
            // The operator's command would count as a confirmation.
            AdminCommand::Shards(_, databases) => {
                self.split_first(databases).await.inspect(|_| joins.defer_joins(FORMING_DEFERRAL))
            }
            command => self.execute_admin(command, &PendingEvent::default()).await,
        };
        match done {
            Ok(done) => tracing::warn!("automatic resharding: {done}"),
            Err(why) => {
                tracing::warn!("automatic resharding is delayed: {why}");
                self.sleep(RETRY_DELAY).await;
            }
        }
    }
}
