//! Helpers for tests, also those of other crates.

use std::path::Path;

use cairn_engine::{ENGINE_VERSION, encode_memory};
use cairn_protocol::ids::{LogIndex, ShardId, Term};
use cairn_protocol::op::{EntryHeader, encode_entry_header};
use cairn_replica::recovery::pool_path;
use cairn_store::log::{EntryKind, OwnedEntry};
use cairn_store::{PoolOptions, Store};

use super::pool::RestoredPool;

/// Creates a pool in `dir` that has applied one entry.
pub fn new_pool(dir: &Path, shard: ShardId) -> RestoredPool {
    let path = pool_path(dir, shard);
    let options = PoolOptions { capacity_bytes: 16 << 20, new_hash_key: [3, 5], new_uuid: [9; 16] };
    drop(Store::open_file(&path, &options).expect("created"));
    let mut pool = RestoredPool::open(&path, shard).expect("opened");
    pool.apply(&entry(1, |out| encode_memory(out, 64 << 20))).expect("applied");
    pool
}

/// Builds an entry of one operation.
pub fn entry(index: u64, encode: impl FnOnce(&mut Vec<u8>)) -> OwnedEntry {
    let mut payload = Vec::new();
    let header = EntryHeader { engine_version: ENGINE_VERSION, count: 1, ..Default::default() };
    encode_entry_header(&mut payload, &header);
    encode(&mut payload);
    let (shard, index) = (ShardId::FIRST, LogIndex(index));
    OwnedEntry { shard, term: Term(1), index, kind: EntryKind::Normal, payload }
}
