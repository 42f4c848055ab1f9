//! Copies of values from several shards, on which the client's node runs commands.

use cairn_engine::{Exported, Fatal, TemporaryPool, check_export_size};
use cairn_protocol::WireError;
use cairn_protocol::resp::Proto;
use cairn_protocol::resp::frame::{bulk, elements, replies};

use super::error_reply;
use crate::routing::multi_shard::Fanout;

/// Decodes the reply to `_export`, or passes on its error.
pub(super) fn exported(reply: &[u8]) -> Result<Vec<Exported<'_>>, Vec<u8>> {
    let (_, each) = elements(reply).ok_or_else(|| reply.to_vec())?;
    let decode = |value| bulk(value).and_then(Exported::decode).unwrap_or_default();
    Ok(replies(each).map(decode).collect())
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
}

impl Copies {
    /// Commands see the time `now_ms`.
    pub(super) fn empty(now_ms: u64) -> Copies {
        Copies { now_ms, ..Copies::default() }
    }

    /// Takes the reply to an `_export` of `keys`. Commands see a time before `now_ms` if a key would
    /// otherwise have expired since its shard read it.
    pub(super) fn new<'k>(
        keys: impl Iterator<Item = (u64, &'k [u8])>,
        reply: &[u8],
        now_ms: u64,
    ) -> Result<Copies, Vec<u8>> {
        let (values, mut copies) = (exported(reply)?, Copies::empty(now_ms));
        let size_bytes = values.iter().map(|value| value.size_bytes).sum();
        check_export_size(size_bytes).map_err(|error| error_reply(&error))?;
        for ((db, key), value) in keys.zip(values) {
            value.encode_copy(&mut copies.imports, db, key);
            copies.now_ms = copies.now_ms.min(value.last_alive_ms());
        }
        Ok(copies)
    }

    /// Runs operations, and returns their concatenated replies.
    pub(super) async fn run(
        &mut self,
        fanout: &Fanout<'_>,
        ops: Vec<u8>,
    ) -> Result<Vec<u8>, Vec<u8>> {
        let (mut copies, executor) = (std::mem::take(self), fanout.any_replica().executor());
        let (proto, seed) = (fanout.proto, executor.seed());
        let work = move || (copies.apply(&ops, proto, seed), copies);
        let replies;
        (replies, *self) =
            executor.offload(work).await.ok_or_else(|| failure("its thread has failed"))?;
        replies
    }

    fn apply(&mut self, ops: &[u8], proto: Proto, seed: u64) -> Result<Vec<u8>, Vec<u8>> {
        let fatal = |why: Fatal| failure(&why.to_string());
        let pool = match &mut self.pool {
            Some(pool) => pool,
            none => none.insert(TemporaryPool::new(seed).map_err(fatal)?),
        };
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
