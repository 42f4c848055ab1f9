//! Copies of values from several shards, on which the client's node runs commands. Each value is
//! fetched once, however many commands use it.

use std::collections::{BTreeMap, BTreeSet};

use cairn_engine::{Exported, Fatal, TemporaryPool, check_export_size};
use cairn_host::buffer_budget::Reservation;
use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::Proto;
use cairn_protocol::resp::frame::{bulk, elements, replies};

use super::data_flow::push;
use super::error_reply;
use crate::routing::multi_shard::Fanout;

/// A database and a key.
pub(super) type Key<'a> = (u64, &'a [u8]);

/// The memory of a pool without values.
pub(super) const POOL_OVERHEAD_BYTES: usize = 256 << 10;
/// A value takes its size in the pool, and as much while it is imported or a command works on it.
const COPIES_PER_VALUE: usize = 2;

/// Appends one `_export` for each key.
pub(super) fn push_exports(out: &mut Vec<u8>, keys: &BTreeSet<Key<'_>>) {
    keys.iter().for_each(|(db, key)| push(out, CommandId::InternalExport, *db, [*key]));
}

/// Decodes the reply to an `_export` of one key, or passes on its error.
pub(super) fn exported(reply: &[u8]) -> Result<Exported<'_>, Vec<u8>> {
    let (_, value) = elements(reply).ok_or_else(|| reply.to_vec())?;
    Ok(bulk(value).and_then(Exported::decode).unwrap_or_default())
}

/// Values as they were exported, and a pool with those that commands have used lately. All errors
/// are replies.
pub(super) struct Inputs<'r> {
    exports: BTreeMap<Key<'r>, &'r [u8]>,
    copies: Copies,
    /// The keys whose copies are unchanged.
    imported: BTreeSet<Key<'r>>,
}

impl<'r> Inputs<'r> {
    /// Takes the replies to [`push_exports`].
    pub(super) fn new(
        keys: BTreeSet<Key<'r>>,
        replies: &mut impl Iterator<Item = &'r [u8]>,
    ) -> Inputs<'r> {
        let exports = keys.into_iter().zip(replies).collect();
        Inputs { exports, copies: Copies::default(), imported: BTreeSet::new() }
    }

    pub(super) fn value(&self, key: Key<'r>) -> Result<Exported<'r>, Vec<u8>> {
        exported(self.exports.get(&key).copied().unwrap_or_default())
    }

    /// Runs `ops`, which read the keys `read` and may change the keys `written`. Nothing has
    /// expired since it was read.
    pub(super) async fn run(
        &mut self,
        fanout: &Fanout<'_>,
        ops: Vec<u8>,
        (read, written): (BTreeSet<Key<'r>>, BTreeSet<Key<'r>>),
    ) -> Result<Vec<u8>, Vec<u8>> {
        let (mut all_bytes, mut new_bytes) = (0, 0);
        for key in &read {
            let size_bytes = self.value(*key)?.size_bytes;
            all_bytes += size_bytes;
            new_bytes += if self.imported.contains(key) { 0 } else { size_bytes };
        }
        check_export_size(all_bytes).map_err(|error| error_reply(&error))?;
        // The pool holds no more than one command may pass. After an error, it is dropped.
        let mut copies = std::mem::take(&mut self.copies);
        let mut imported = std::mem::take(&mut self.imported);
        if check_export_size(copies.size_bytes + new_bytes).is_err() {
            (copies, imported) = Default::default();
        }
        for key in read.into_iter().filter(|key| imported.insert(*key)) {
            copies.import(fanout, key, self.value(key)?).await?;
        }
        let replies = copies.run(fanout, ops).await?;
        for (db, key) in written {
            imported.remove(&(db, key));
            push(&mut copies.imports, CommandId::Del, db, [key]);
        }
        (self.copies, self.imported) = (copies, imported);
        Ok(replies)
    }
}

/// The copies of some keys. All errors are replies, after which the copies are unusable.
#[derive(Default)]
pub(super) struct Copies {
    /// Created on first use, off the I/O thread.
    pool: Option<TemporaryPool>,
    imports: Vec<u8>,
    /// Writes that precede the next commands, and whose replies do not matter.
    pub(super) writes: Vec<u8>,
    now_ms: u64,
    /// The size of all imported values.
    size_bytes: u64,
    memory: Option<Reservation>,
}

impl Copies {
    /// Commands see the time `now_ms`, or an earlier one if a key would otherwise have expired since
    /// its shard read it.
    pub(super) fn at(now_ms: u64) -> Copies {
        Copies { now_ms, ..Copies::default() }
    }

    pub(super) async fn import(
        &mut self,
        fanout: &Fanout<'_>,
        (db, key): Key<'_>,
        value: Exported<'_>,
    ) -> Result<(), Vec<u8>> {
        self.reserve(fanout, value.size_bytes as usize).await?;
        value.encode_copy(&mut self.imports, db, key);
        self.now_ms = self.now_ms.min(value.last_alive_ms());
        self.size_bytes += value.size_bytes;
        Ok(())
    }

    async fn reserve(&mut self, fanout: &Fanout<'_>, size_bytes: usize) -> Result<(), Vec<u8>> {
        let overhead_bytes = if self.memory.is_none() { POOL_OVERHEAD_BYTES } else { 0 };
        let memory = self.memory.get_or_insert_with(|| fanout.memory.account().reservation());
        let grown = memory.grow(overhead_bytes + COPIES_PER_VALUE * size_bytes).await;
        grown.map_err(|error| error_reply(&error))
    }

    /// Runs operations, and returns their concatenated replies.
    pub(super) async fn run(
        &mut self,
        fanout: &Fanout<'_>,
        ops: Vec<u8>,
    ) -> Result<Vec<u8>, Vec<u8>> {
        self.reserve(fanout, self.writes.len()).await?;
        let (mut copies, executor) = (std::mem::take(self), fanout.any_replica().executor());
        let (proto, seed) = (fanout.proto, executor.seed());
        let engine_version = fanout.any_replica().engine_version();
        let work = move || (copies.apply(&ops, proto, seed, engine_version), copies);
        let replies;
        (replies, *self) =
            executor.offload(work).await.ok_or_else(|| failure("its thread has failed"))?;
        replies
    }

    fn apply(
        &mut self,
        ops: &[u8],
        proto: Proto,
        seed: u64,
        engine_version: u16,
    ) -> Result<Vec<u8>, Vec<u8>> {
        let fatal = |why: Fatal| failure(&why.to_string());
        let pool = match &mut self.pool {
            Some(pool) => pool,
            none => none.insert(TemporaryPool::new(seed).map_err(fatal)?),
        };
        pool.follow(engine_version);
        // At time 0, nothing has expired since it was read.
        let imported = pool.apply(&std::mem::take(&mut self.imports), proto, 0).map_err(fatal)?;
        if let Some(error) = replies(&imported).find(|reply| reply.starts_with(b"-")) {
            return Err(error.to_vec());
        }
        pool.apply(&std::mem::take(&mut self.writes), proto, self.now_ms).map_err(fatal)?;
        pool.apply(ops, proto, self.now_ms).map_err(fatal)
    }
}

fn failure(why: &str) -> Vec<u8> {
    error_reply(&WireError::Custom(format!(
        "ERR the command could not run across shards, and had no effect: {why}"
    )))
}
