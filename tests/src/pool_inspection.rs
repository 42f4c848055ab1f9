//! Inspects the pools of stopped nodes: compares replicas, and lists each shard's contents.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use cairn_engine::{Engine, UnitState, read_shard_map, state_hash, value_hash};
use cairn_protocol::ids::ShardId;
use cairn_protocol::slot_map::{ShardMap, Unit, UnitRange};
use cairn_store::{Db, PoolOptions, Store};

/// Maps (database, key) to (value hash, expiry time).
pub type Keys = BTreeMap<(u64, Vec<u8>), (u64, Option<u64>)>;

/// Returns the path of a shard's pool in the data directory `dir`.
pub fn path_of(dir: &Path, shard: u32) -> PathBuf {
    dir.join(format!("shard-{shard}.pool"))
}

/// Returns the shards that have a pool in `dir`.
pub fn shards_in(dir: &Path) -> BTreeSet<u32> {
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let names = names.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter_map(|n| n.strip_prefix("shard-")?.strip_suffix(".pool")?.parse().ok()).collect()
}

fn opened(pool: &Path) -> Store {
    let options = PoolOptions { capacity_bytes: 1 << 30, new_hash_key: [0, 0], new_uuid: [0; 16] };
    Store::open_file(pool, &options).expect("the pool opens").0
}

/// Returns the keys in a pool.
pub fn keys_of(pool: &Path) -> Keys {
    let store = opened(pool);
    let view = store.view();
    let mut keys = BTreeMap::new();
    for Db(db) in Db::classic().chain([Db::STAGE]) {
        let read = view.scan(Db(db), 0, &mut |record| {
            let hash = value_hash(&view, record)?;
            keys.insert((db, record.key()?.into_owned()), (hash, record.deadline_ms()));
            Ok(true)
        });
        read.expect("the pool can be read");
    }
    keys
}

/// Returns a hash of a pool's contents.
fn hash_of(pool: &Path) -> u64 {
    state_hash(opened(pool).view()).expect("the state can be read")
}

/// Reads the shard map from a replica of the first shard.
pub fn map_in(pool: &Path) -> Option<ShardMap> {
    read_shard_map(&opened(pool).view())
}

/// Returns the units that a shard owns, and those migrating to or from it.
pub fn units_in(pool: &Path, shard: ShardId) -> (Vec<UnitRange>, Vec<UnitRange>) {
    let mut engine = Engine::new(opened(pool));
    if shard != ShardId::FIRST {
        engine.start_without_units();
    }
    let there = engine.units().runs().filter(|(_, holding)| *holding != UnitState::Unowned);
    let (own, moving): (Vec<_>, Vec<_>) =
        there.partition(|(_, holding)| *holding == UnitState::Owned);
    let runs = |some: Vec<(UnitRange, UnitState)>| some.into_iter().map(|(run, _)| run).collect();
    (runs(own), runs(moving))
}

/// Returns whether `own`, as returned by [`units_in`], contains `unit`.
pub fn has(own: &[UnitRange], unit: Unit) -> bool {
    own.iter().any(|run| run.contains(unit))
}

/// Asserts that the replicas of a shard are equal.
///
/// # Panics
/// If they differ, naming some of the keys.
pub fn assert_equal(pools: &[PathBuf]) {
    let hashes: Vec<u64> = pools.iter().map(|pool| hash_of(pool)).collect();
    if hashes.iter().all(|hash| *hash == hashes[0]) {
        return;
    }
    let held: Vec<Keys> = pools.iter().map(|pool| keys_of(pool)).collect();
    let differs =
        |key: &&(u64, Vec<u8>)| held.iter().any(|other| other.get(*key) != held[0].get(*key));
    let keys: BTreeSet<_> = held.iter().flat_map(BTreeMap::keys).collect();
    let some = keys.into_iter().filter(differs).take(10);
    let some: Vec<String> = some.map(|(db, key)| format!("{db}: {}", key.escape_ascii())).collect();
    panic!("states differ: {hashes:x?} in {pools:?}; in the keys {some:#?}");
}
