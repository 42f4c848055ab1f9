//! A database as it was at the restore point, read from the shards that held it.

use std::collections::BTreeSet;
use std::sync::Arc;

use cairn_cluster::restore::grace::extend_ttls;
use cairn_cluster::restore::pool::RestoredPool;
use cairn_engine::database_names::find;
use cairn_engine::{
    Definitions, OpEnv, Recency, Touch, UnitState, Units, exists_at, library_codes, read_shard_map,
    read_view,
};
use cairn_host::clock;
use cairn_host::units::utc_text;
use cairn_protocol::command::resolve;
use cairn_protocol::database;
use cairn_protocol::database_name::{DatabaseName, Family, placeholder};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::{Argv, Limits, Proto, Value, ValueDecoder, Writer};
use cairn_protocol::slot::{SLOTS, SlotId, slot_of};
use cairn_protocol::slot_map::ShardMap;
use cairn_store::{Db, Record, StoreError, View};

use super::target::parse_name;
use super::{Request, Source, transactions};

/// A key in the backup.
pub(super) struct OldKey<'a> {
    pub view: View<'a>,
    pub db: Db,
    pub name: Vec<u8>,
    pub record: Record<'a>,
}

/// The requested database in the backup.
pub(super) struct OldState {
    pub db: Db,
    /// The database, followed by its non-empty databases 1 to 15 if it is a home.
    pub members: Vec<Db>,
    /// The end of the grace period, if anything needed it.
    pub grace_until_ms: Option<u64>,
    pools: Vec<RestoredPool>,
    /// The position of the pool that holds each hash slot of the members.
    slot_pools: Vec<usize>,
    /// The time at which keys are read.
    now_ms: u64,
    recency: Recency,
}

impl OldState {
    /// Downloads the shards that held the database, and applies the grace period.
    pub(super) fn load(source: &mut dyn Source, request: &Request<'_>) -> Result<OldState, String> {
        let (name, point_ms) = (parse_name(request.name)?, source.time_ms());
        let missing = || {
            format!(
                "database {} was empty or did not exist at {}: check the name, or choose another \
                 time with --at",
                request.name,
                utc_text(point_ms)
            )
        };
        let mut pools = source.pools(&BTreeSet::from([ShardId::FIRST]))?;
        let map = pools.first().and_then(|pool| read_shard_map(&pool.engine.store().view()));
        let (map, route) = (map.unwrap_or_else(|| ShardMap::unsharded(1)), route_of(name));
        download(source, &mut pools, map.shards_of(route))?;
        let slot_pools = assign_slots(&pools, route)?;
        let db = match (name.family, name.branch) {
            (Family::Number(db), None) => Some(Db(db)),
            _ => find(&pools[slot_pools[0]].engine.store().view(), name, None, Db(0)),
        };
        let db = db.ok_or_else(missing)?;
        finish_transactions(source, &mut pools, &map, db)?;
        let (now_ms, recency) = (clock::wall_ms().max(point_ms), Recency::default());
        let mut old = OldState {
            db,
            members: vec![db],
            grace_until_ms: None,
            pools,
            slot_pools,
            now_ms,
            recency,
        };
        if db.is_in_table() && db.member() == 0 {
            let named = old.main_view().named_databases(db).map_err(unreadable)?;
            let others = (1..Db::CLASSIC).map(|member| db.relative(member));
            let others = others.chain(named.into_iter().map(|(db, _)| db));
            old.members = [db].into_iter().chain(others.filter(|db| !old.is_empty(*db))).collect();
        }
        if old.members.iter().all(|db| old.is_empty(*db)) && old.libraries().is_empty() {
            return Err(missing());
        }
        if request.grace_ms > 0 {
            old.apply_grace(point_ms, request.grace_ms)?;
        }
        Ok(old)
    }

    fn apply_grace(&mut self, point_ms: u64, grace_ms: u64) -> Result<(), String> {
        // Keys that are still alive keep their TTL, or a merge would extend live locks.
        let before_ms = self.now_ms + 1;
        let until_ms = self.now_ms.saturating_add(grace_ms);
        for pool in &mut self.pools {
            if extend_ttls(pool, Some(self.db.family()), point_ms, before_ms, until_ms)? > 0 {
                self.grace_until_ms = Some(until_ms);
            }
        }
        Ok(())
    }

    fn view(&self, pool: usize) -> View<'_> {
        self.pools[pool].engine.store().view().at(self.now_ms)
    }

    /// Returns a view with the index definitions, which all shards of a database have.
    pub(super) fn main_view(&self) -> View<'_> {
        self.view(self.slot_pools[0])
    }

    fn pool_of(&self, key: &[u8]) -> usize {
        self.slot_pools[usize::from(slot_of(key).get())]
    }

    /// Returns the positions of the pools that hold any slot.
    fn holders(&self) -> impl Iterator<Item = usize> {
        (0..self.pools.len()).filter(|pool| self.slot_pools.contains(pool))
    }

    /// Sums a figure over the database's shards. Migrating keys may count twice.
    pub(super) fn sum(&self, figure: impl Fn(View<'_>) -> u64) -> u64 {
        self.holders().map(|pool| figure(self.view(pool))).sum()
    }

    fn is_empty(&self, db: Db) -> bool {
        self.sum(|view| view.len(db)) == 0
            && Definitions::of(&self.main_view(), db) == Definitions::default()
    }

    /// Returns the code of a tenant's function libraries.
    pub(super) fn libraries(&self) -> Vec<Arc<[u8]>> {
        match self.db.belongs_to_tenant() && self.db.member() == 0 {
            true => library_codes(self.main_view(), Db(database::scripts_db(self.db.0))),
            false => Vec::new(),
        }
    }

    pub(super) fn contains(&self, db: Db, key: &[u8]) -> Result<bool, String> {
        let view = self.view(self.pool_of(key));
        let record = view.get(db, &view.key(key)).map_err(unreadable)?;
        record
            .map_or(Ok(false), |record| exists_at(&view, &record, self.now_ms).map_err(unreadable))
    }

    /// Visits each unexpired key once.
    pub(super) fn for_each_key<'a>(
        &'a self,
        db: Db,
        mut visit: impl FnMut(OldKey<'a>) -> Result<(), String>,
    ) -> Result<(), String> {
        for pool in self.holders() {
            let view = self.view(pool);
            let scanned = view.scan(db, 0, &mut |record| {
                let name = record.key()?.into_owned();
                if self.pool_of(&name) == pool && exists_at(&view, record, self.now_ms)? {
                    visit(OldKey { view, db, name, record: *record })
                        .map_err(StoreError::Stopped)?;
                }
                Ok(true)
            });
            scanned.map_err(|error| match error {
                StoreError::Stopped(why) => why,
                error => unreadable(error),
            })?;
        }
        Ok(())
    }

    /// Runs a read command on one shard, regardless of locks and unit ownership.
    pub(super) fn query(&self, view: View<'_>, db: Db, command: &[&[u8]]) -> Result<Value, String> {
        let (argv, mut reply) = (Argv::from(command), Vec::new());
        let spec = resolve(argv).map_err(|error| unreadable(error.text()))?;
        let (at, units) = (OpEnv { now_ms: self.now_ms, seed: 0 }, Units::default());
        let w = &mut Writer::new(&mut reply, Proto::Resp2);
        read_view(view, (&self.recency, &units), (spec, db, argv), Touch::Peek, &at, w)
            .map_err(unreadable)?;
        match ValueDecoder::new(Limits::AUTHENTICATED).decode(&reply).map_err(unreadable)?.1 {
            Some(Value::Error(text)) => Err(unreadable(text)),
            value => value.ok_or_else(|| unreadable(format!("{} has no reply", spec.name))),
        }
    }
}

fn unreadable(error: impl std::fmt::Display) -> String {
    format!("cannot read the restored data: {error}")
}

/// Returns the number of a database that is on the same shards as `name`.
fn route_of(name: DatabaseName<'_>) -> u64 {
    match name.family {
        Family::Named(name) => placeholder(name),
        Family::Number(db) if name.branch.is_some() => database::relative(db, Db::CLASSIC),
        Family::Number(db) => db,
        Family::Current => 0,
    }
}

/// Appends the shards that are not among `pools` yet.
fn download(
    source: &mut dyn Source,
    pools: &mut Vec<RestoredPool>,
    mut shards: BTreeSet<ShardId>,
) -> Result<(), String> {
    shards.retain(|shard| pools.iter().all(|pool| pool.shard != *shard));
    if !shards.is_empty() {
        pools.extend(source.pools(&shards)?);
    }
    Ok(())
}

/// Finds the pool for each slot of a database. During a migration's cutover a unit has no owner, and
/// only its source has all keys.
fn assign_slots(pools: &[RestoredPool], db: u64) -> Result<Vec<usize>, String> {
    let holder = |slot: SlotId| {
        let units = pools.iter().map(|pool| pool.engine.units());
        let mut states = units.map(|units| units.of(units.sharded().unit_of_slot(db, slot)));
        let owner =
            states.clone().position(|it| matches!(it, UnitState::Owned | UnitState::Paused));
        owner.or_else(|| states.position(|it| matches!(it, UnitState::Transferred(_))))
    };
    let all: Option<Vec<usize>> = (0..SLOTS).filter_map(SlotId::new).map(holder).collect();
    all.ok_or_else(|| {
        "a part of the database was on no shard at that time: choose another with --at".to_owned()
    })
}

fn finish_transactions(
    source: &mut dyn Source,
    pools: &mut Vec<RestoredPool>,
    map: &ShardMap,
    db: Db,
) -> Result<(), String> {
    let parts = transactions::prepared_parts(pools, db)?;
    let deciders: BTreeSet<_> = parts.iter().map(|(_, part)| part.step.decider).collect();
    let all: BTreeSet<_> = map.shards.keys().copied().chain([ShardId::FIRST]).collect();
    // A removed shard has passed its decisions on to any of the others.
    download(source, pools, if deciders.is_subset(&all) { deciders } else { all })?;
    transactions::commit_decided(pools, &parts, source.time_ms())
}
