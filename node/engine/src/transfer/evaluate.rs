//! Runs a command on values from several shards, in a temporary pool. The ordinary handler thus
//! defines its result.

use std::sync::Arc;

use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::media::HeapMedia;
use cairn_store::persist::Mem;
use cairn_store::{PoolOptions, Store};

use crate::base::failure::Fatal;
use crate::base::seeded_rng::{OpEnv, mix};
use crate::entry::engine::Engine;

/// Address space for the inputs and the result. Only the pages in use take RAM.
const POOL_BYTES: u64 = 256 << 20;

/// Applies `imports`, then `op`. Returns its reply, and the reply to an `_export` of `result_key`
/// unless that is `None`.
///
/// # Errors
/// The values do not fit.
pub fn evaluate(
    imports: &[u8],
    op: &OpRef<'_>,
    result_key: Option<&[u8]>,
    (proto, seed): (Proto, u64),
) -> Result<(Vec<u8>, Vec<u8>), Fatal> {
    let options = PoolOptions {
        capacity_bytes: POOL_BYTES,
        new_hash_key: [seed, mix(seed)],
        new_uuid: [0; 16],
    };
    let opened = Store::open(Arc::new(Mem::new(Box::new(HeapMedia::new(POOL_BYTES)))), &options);
    let (mut store, ..) =
        opened.map_err(|source| Fatal { command: op.command.spec().name, source })?;
    store.enable_engine_v5();
    let mut engine = Engine::temporary(store);
    let mut apply = |op: &OpRef<'_>| {
        // At time 0, no input has expired since it was read.
        let (mut reply, at) = (Vec::new(), OpEnv { now_ms: 0, seed });
        engine.apply(op, &at, &mut Writer::new(&mut reply, proto)).map(|_| reply)
    };
    for import in operations(imports).flatten() {
        let reply = apply(&import)?;
        if reply.starts_with(b"-") {
            return Ok((reply, Vec::new()));
        }
    }
    let reply = apply(op)?;
    let result = result_key.map(|key| {
        apply(&OpRef::new(CommandId::InternalExport, op.db, Argv::from(&[b"_export", key])))
    });
    Ok((reply, result.transpose()?.unwrap_or_default()))
}
