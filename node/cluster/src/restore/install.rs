//! Turns restored pools into a node's directory.
//!
//! Part I of a restore becomes node I, the only member of each of its shards. Part 1 has the first
//! shard. No step uses a log index or a map revision, so an interrupted install can be repeated.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::{fs, io, thread};

use cairn_engine::read_shard_map;
use cairn_engine::system_records::SHARD_MAP;
use cairn_host::atomic_file;
use cairn_protocol::ids::{NodeId, ShardId, Term};
use cairn_protocol::slot_map::{ShardMap, ShardPlacement};
use cairn_raft::types::{encode_applied_membership, voters};
use cairn_replica::recovery::{RESTORED, STANDALONE_NODE, create_log, pool_path};
use cairn_store::log::LogId;
use cairn_store::{Db, Encoding, Meta, Store, Type};

use super::pool::RestoredPool;
use crate::membership::identity::{self, IdentityFile, RESTORED_SEED, RestoredParts};

/// Maximum number of pools that are synced at the same time.
const PARALLEL_SYNCS: usize = 32;

/// The node that each shard is restored on.
type Owners = BTreeMap<ShardId, NodeId>;

/// The kind of node that a restore creates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A standalone node with all shards.
    Standalone,
    /// A founding member of a new cluster.
    Member {
        /// This node's part, from 1.
        part: u16,
        /// The number of nodes among which the shards are divided.
        parts: u16,
        /// Identifies the restore point; equal for all parts.
        restore_id: [u8; 16],
    },
}

impl Role {
    /// Returns the shards that this node needs, possibly none. `bytes` has the size of every shard,
    /// including the first, and must be equal for all parts.
    pub fn shards(&self, bytes: &BTreeMap<ShardId, u64>) -> BTreeSet<ShardId> {
        let mut owners = divide(bytes, self.parts());
        owners.retain(|_, node| *node == self.node());
        owners.into_keys().collect()
    }

    fn node(&self) -> NodeId {
        match *self {
            Role::Standalone => STANDALONE_NODE,
            Role::Member { part, .. } => NodeId(part.into()),
        }
    }

    fn parts(&self) -> u16 {
        match *self {
            Role::Standalone => 1,
            Role::Member { parts, .. } => parts,
        }
    }
}

/// Assigns the first shard to node 1, and the others, largest first, to the emptiest node.
fn divide(bytes: &BTreeMap<ShardId, u64>, parts: u16) -> Owners {
    let mut shards: Vec<_> = bytes.iter().map(|(shard, bytes)| (*shard, *bytes)).collect();
    shards.sort_by_key(|&(shard, bytes)| (shard != ShardId::FIRST, Reverse(bytes)));
    let mut loads: BTreeSet<_> = (1..=parts).map(|part| (0u64, NodeId(part.into()))).collect();
    let assign = |(shard, bytes): (ShardId, u64)| {
        let (load_bytes, node) = loads.pop_first()?;
        loads.insert((load_bytes.saturating_add(bytes.max(1)), node));
        Some((shard, node))
    };
    shards.into_iter().filter_map(assign).collect()
}

/// Moves `pools` into `dir` and makes it ready for a node. The caller has locked `dir` and marked it
/// as unfinished. `bytes` is as for [`Role::shards`], and is used only with several parts.
///
/// # Errors
/// A pool is missing, or the storage failed. The directory is then still unfinished.
pub fn install(
    dir: &Path,
    mut pools: Vec<RestoredPool>,
    role: &Role,
    bytes: &BTreeMap<ShardId, u64>,
) -> Result<(), String> {
    if !identity::is_unfinished(dir) {
        return Err(format!("{} is in use: restore into an empty directory", dir.display()));
    }
    let node = role.node();
    let mut owners: Owners = match role.parts() {
        1 => pools.iter().map(|pool| (pool.shard, node)).collect(),
        parts => divide(bytes, parts),
    };
    owners.insert(ShardId::FIRST, STANDALONE_NODE);
    pools.retain(|pool| owners.get(&pool.shard) == Some(&node));
    for (shard, _) in owners.iter().filter(|(_, owner)| **owner == node) {
        let pool = pools.iter_mut().find(|pool| pool.shard == *shard);
        let store = pool.ok_or_else(|| missing(*shard))?.engine.store_mut();
        set_sole_member(store, node)?;
        if *shard == ShardId::FIRST {
            rewrite_map(store, &owners)?;
        }
    }
    write_files(dir, pools, node)?;
    write_identity(dir, role, &owners)
}

fn missing(shard: ShardId) -> String {
    format!("the restored data lacks shard {shard}: restore again, or choose another point")
}

fn describe(path: &Path, error: &io::Error) -> String {
    format!("{}: {error}", path.display())
}

fn last_entry(store: &Store) -> LogId {
    let (term, index) = store.applied();
    LogId::new(term, index)
}

fn set_sole_member(store: &mut Store, node: NodeId) -> Result<(), String> {
    let (term, index) = store.applied();
    // A new membership alone would not cause a checkpoint, but a new term does.
    store.set_applied(Term(term.0.saturating_add(1)), index, 0);
    let encoded = encode_applied_membership(last_entry(store), &voters([(node, String::new())]));
    store.set_membership(&encoded).map_err(|error| error.to_string())
}

fn rewrite_map(store: &mut Store, owners: &Owners) -> Result<(), String> {
    let Some(mut map) = read_shard_map(&store.view()) else {
        return match owners.len() {
            1 => Ok(()),
            _ => Err("the backup's shard map cannot be read: use a newer build".to_owned()),
        };
    };
    place(&mut map, owners)?;
    let key = store.key(SHARD_MAP);
    let meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
    store.put(Db::STAGE, &key, meta, map.encode().as_bytes()).map_err(|error| error.to_string())
}

/// Places each shard on its owner. Migrations, splits and merges name no nodes, so they resume.
fn place(map: &mut ShardMap, owners: &Owners) -> Result<(), String> {
    let new = map.new_shards();
    let used: BTreeSet<_> = map.owned().iter().flat_map(|it| [it.shard, it.before]).collect();
    // A shard that was merged away needs no pool.
    map.shards.retain(|id, _| owners.contains_key(id) || used.contains(id) || new.contains(id));
    for (shard, placed) in &mut map.shards {
        let is_unformed = new.contains(shard) || placed.seed.is_some_and(|it| it != RESTORED_SEED);
        let (node, seed) = match owners.get(shard) {
            Some(&node) => (node, (node != STANDALONE_NODE).then_some(RESTORED_SEED)),
            None if is_unformed => (STANDALONE_NODE, Some(STANDALONE_NODE)),
            None => return Err(missing(*shard)),
        };
        *placed = ShardPlacement { nodes: vec![node], seed };
    }
    map.draining.clear();
    Ok(())
}

/// Creates the log, and moves the pools into place.
fn write_files(dir: &Path, mut pools: Vec<RestoredPool>, node: NodeId) -> Result<(), String> {
    let ends: Vec<_> = pools.iter().map(|it| (it.shard, last_entry(it.engine.store()))).collect();
    if let Some(limit_bytes) = pools.iter().map(|it| it.engine.store().limit_bytes()).max() {
        create_log(dir, limit_bytes, node, &ends)?;
    }
    while !pools.is_empty() {
        let some = pools.split_off(pools.len().saturating_sub(PARALLEL_SYNCS));
        for (shard, path) in close_all(some)? {
            fs::rename(&path, pool_path(dir, shard)).map_err(|error| describe(&path, &error))?;
        }
    }
    // This also syncs the directory, and with it the renames.
    atomic_file::write(&dir.join(RESTORED), "").map_err(|error| describe(dir, &error))
}

/// Checkpoints and closes pools in parallel, and returns their paths.
fn close_all(pools: Vec<RestoredPool>) -> Result<Vec<(ShardId, PathBuf)>, String> {
    thread::scope(|scope| {
        let threads: Vec<_> =
            pools.into_iter().map(|pool| (pool.shard, scope.spawn(move || pool.close()))).collect();
        let paths = threads.into_iter().map(|(shard, thread)| {
            let closed = thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            closed.map(|path| (shard, path))
        });
        paths.collect()
    })
}

/// Commits the restore, by replacing the marker of an unfinished one.
fn write_identity(dir: &Path, role: &Role, owners: &Owners) -> Result<(), String> {
    let mut file = match *role {
        Role::Standalone => return identity::remove(dir).map_err(|error| describe(dir, &error)),
        Role::Member { parts: 1, .. } => IdentityFile::for_new_cluster(dir, role.node()),
        Role::Member { parts, restore_id, .. } => {
            let mut sum = crc32fast::Hasher::new();
            sum.update(&restore_id);
            sum.update(&parts.to_le_bytes());
            owners.values().for_each(|node| sum.update(&node.0.to_le_bytes()));
            let restored = RestoredParts { count: parts, checksum: sum.finalize() };
            IdentityFile::for_restored_part(dir, role.node(), restored)
        }
    };
    file.persist(file.identity.clone())
}

#[cfg(test)]
mod tests {
    use cairn_config::Durability;
    use cairn_engine::encode_shard_map;
    use cairn_protocol::ids::LogIndex;
    use cairn_replica::convert_standalone::prepare_pools;
    use cairn_replica::recovery::recover_all;

    use super::*;
    use crate::restore::testing::{entry, new_pool};

    fn map_of(count: u32) -> ShardMap {
        let mut map = ShardMap::unsharded(3);
        let placed = ShardPlacement { nodes: vec![NodeId(7), NodeId(8)], seed: None };
        map.shards.extend((1..=count).map(|shard| (ShardId(shard), placed.clone())));
        map.rebalance();
        map.revision = 1;
        map
    }

    #[test]
    fn parts_are_balanced_and_part_1_has_the_first_shard() {
        let bytes = (0..).map(ShardId).zip([1, 50, 90, 40]).collect();
        let shards = |part, parts| Role::Member { part, parts, restore_id: [0; 16] }.shards(&bytes);
        assert_eq!(shards(1, 2), BTreeSet::from([0, 1, 3].map(ShardId)));
        assert_eq!(shards(2, 2), BTreeSet::from([ShardId(2)]));
        assert!(shards(5, 5).is_empty());
    }

    #[test]
    fn only_a_shard_that_never_had_keys_is_seeded() {
        let mut map = map_of(2);
        map.shards.insert(ShardId(3), ShardPlacement::default());
        let mut owners = Owners::from([(ShardId(1), NodeId(1)), (ShardId(2), NodeId(2))]);
        place(&mut map, &owners).expect("placed");
        let seeds: Vec<_> = map.shards.values().map(|placed| placed.seed).collect();
        assert_eq!(seeds, [None, Some(RESTORED_SEED), Some(NodeId(1))]);
        owners.remove(&ShardId(2));
        assert_eq!(place(&mut map, &owners), Err(missing(ShardId(2))));
    }

    #[test]
    fn an_install_can_be_repeated_until_it_commits() {
        let scratch = tempfile::tempdir().expect("a directory");
        let (dir, standby) = (scratch.path(), scratch.path().join("standby"));
        fs::create_dir(&standby).expect("created");
        let shards = [0, 1, 2].map(ShardId);
        let run = |pools: [RestoredPool; 3]| {
            install(dir, pools.into(), &Role::Standalone, &BTreeMap::new())
        };
        let reopen = || shards.map(|it| RestoredPool::open(&pool_path(dir, it), it).expect("open"));
        let mut pools = shards.map(|shard| new_pool(&standby, shard));
        pools[0].apply(&entry(2, |out| encode_shard_map(out, &map_of(2)))).expect("applied");
        identity::mark_unfinished(dir).expect("marked");
        run(pools).expect("installed");
        identity::mark_unfinished(dir).expect("marked");
        run(reopen()).expect("installed again");
        run(reopen()).expect_err("committed");

        let all = recover_all(dir, Durability::Always, 64 << 20).expect("recovered");
        assert!(all.len() == 3 && all.iter().all(|it| it.found.notes.is_empty()));
        assert_eq!(all[0].engine.store().applied().1, LogIndex(2));
        let map = read_shard_map(&all[0].engine.store().view()).expect("a map");
        assert!(map.shards.values().all(|placed| placed.nodes == [STANDALONE_NODE]));
        drop(all);
        prepare_pools(dir, Durability::Always, 64 << 20, None).expect("converted");
    }
}
