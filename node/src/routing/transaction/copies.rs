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

/// The copies, or the error reply that made them unusable.
pub(super) struct Copies(Result<State, Vec<u8>>);

#[derive(Default)]
struct State {
    /// Created on first use, off the I/O thread.
    pool: Option<TemporaryPool>,
    imports: Vec<u8>,
    /// Writes that precede the next commands.
    writes: Vec<u8>,
    now_ms: u64,
}

impl Copies {
    /// Takes the reply to an `_export` of `keys`. Commands see the time `now_ms`, or an earlier one
    /// if a key would have expired since its shard read it.
    pub(super) fn new<'k>(
        keys: impl Iterator<Item = (u64, &'k [u8])>,
        reply: &[u8],
        now_ms: u64,
    ) -> Copies {
        Copies(exported(reply).and_then(|values| {
            let size_bytes = values.iter().map(|value| value.size_bytes).sum();
            check_export_size(size_bytes).map_err(|error| error_reply(&error))?;
            let mut state = State { now_ms, ..State::default() };
            for ((db, key), value) in keys.zip(values) {
                value.encode_copy(&mut state.imports, db, key);
                state.now_ms = state.now_ms.min(value.last_alive_ms());
            }
            Ok(state)
        }))
    }

    /// Queues writes whose replies do not matter.
    pub(super) fn write(&mut self, encode: impl FnOnce(&mut Vec<u8>)) {
        if let Ok(state) = &mut self.0 {
            encode(&mut state.writes);
        }
    }

    /// Runs operations, and returns their concatenated replies.
    pub(super) async fn run(
        &mut self,
        fanout: &Fanout<'_>,
        ops: Vec<u8>,
    ) -> Result<Vec<u8>, Vec<u8>> {
        let mut state = std::mem::take(self.0.as_mut().map_err(|error| error.clone())?);
        let executor = fanout.any_replica().executor();
        let (proto, seed) = (fanout.proto, executor.seed());
        let work = move || state.run(&ops, proto, seed).map(|replies| (state, replies));
        let ran = executor.offload(work).await;
        let (state, replies) = ran
            .unwrap_or_else(|| Err(failure("its thread has failed")))
            .inspect_err(|error| self.0 = Err(error.clone()))?;
        self.0 = Ok(state);
        Ok(replies)
    }
}

impl State {
    fn run(&mut self, ops: &[u8], proto: Proto, seed: u64) -> Result<Vec<u8>, Vec<u8>> {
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
