//! MULTI, DISCARD, WATCH and UNWATCH. The connection handles EXEC, which may have to wait.

use std::sync::Arc;

use cairn_cluster::routing::ShardRoute;
use cairn_protocol::WireError;
use cairn_protocol::ids::{ShardId, Term};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Db;

use super::Context;
use crate::clients::tenant_account::NAME_OVERHEAD_BYTES;
use crate::clients::transaction_queue::Queue;

/// Maximum number of watches registered per acquisition of the shard's lock.
const KEYS_PER_LOCK: usize = 64;

/// MULTI
pub(super) fn multi(cx: &mut Context<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    if cx.session.queue.is_some() {
        return Err(WireError::Static("ERR MULTI calls can not be nested"));
    }
    cx.session.queue = Some(Box::new(Queue::new(cx.session.db)));
    w.ok();
    Ok(())
}

/// DISCARD
pub(super) fn discard(cx: &mut Context<'_>, w: &mut Writer<'_>) -> Result<(), WireError> {
    if cx.session.queue.take().is_none() {
        return Err(WireError::Static("ERR DISCARD without MULTI"));
    }
    cx.session.watching = None;
    w.ok();
    Ok(())
}

/// WATCH key [key ...]
pub(super) fn watch(
    cx: &mut Context<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), WireError> {
    if cx.session.queue.is_some() {
        return Err(WireError::Static("ERR WATCH inside MULTI is not allowed"));
    }
    let before = if cx.session.watching.is_some() { cx.session.watched_bytes } else { 0 };
    cx.session.watched_bytes = before + argv.total_bytes() + (argv.len() - 1) * NAME_OVERHEAD_BYTES;
    let replica = cx.current.map_or(Some(cx.shared.first_replica()), ShardRoute::replica);
    let (shard, db) = (cx.current.map_or(ShardId::FIRST, ShardRoute::shard), Db(cx.session.db));
    let watching = cx.session.watching.get_or_insert_default();
    let Some(replica) = replica else {
        // No local replica: the shard's leader tracks the watch.
        watching.add((shard, &Arc::default(), Term::default()), db.0, argv);
        w.ok();
        return Ok(());
    };
    let mut watch = None;
    let names: Vec<&[u8]> = argv.iter().skip(1).collect();
    for names in names.chunks(KEYS_PER_LOCK) {
        // The lock blocks applying, so each change either precedes the watch or is seen by it.
        let engine = replica.read_to_watch();
        let watch = watch.get_or_insert_with(|| {
            watching.add((shard, engine.watches(), replica.term()), db.0, argv)
        });
        let now_ms = replica.wall_ms().max(engine.store().clock_ms());
        for name in names {
            let watched = engine.watch(watch, db, name, now_ms);
            watched.map_err(|error| WireError::Corrupt(error.to_string()))?;
        }
    }
    w.ok();
    Ok(())
}

/// UNWATCH
pub(super) fn unwatch(cx: &mut Context<'_>, w: &mut Writer<'_>) {
    cx.session.watching = None;
    w.ok();
}
