//! Removes the names of databases that no longer exist.

use cairn_engine::database_names::{self, Directory};
use cairn_engine::{NamesChange, tenant_databases};
use cairn_protocol::command::CommandId;
use cairn_protocol::database;
use cairn_protocol::slot::{SLOTS, SlotId};
use cairn_store::Db;

use crate::routing::shard_client::ShardClient;

/// Hash slots checked per tick. At this rate, a full sweep takes less than two minutes.
const SLOTS_PER_TICK: u64 = 16;

/// Sweeps the slots scheduled for `tick`.
pub async fn sweep(client: &mut ShardClient<'_>, tick: u64) {
    let first = (tick * SLOTS_PER_TICK % u64::from(SLOTS)) as u16;
    for slot in (first..first + SLOTS_PER_TICK as u16).filter_map(SlotId::new) {
        let (replica, db) = (client.replica(), database::placeholder(slot));
        let engine = replica.read();
        let now_ms = replica.wall_ms().max(engine.store().clock_ms());
        if !engine.owns(Db(db), b"") {
            continue;
        }
        // Ignore read errors here: the scrubber reports corruption.
        let store = engine.store();
        let Ok(directory) = Directory::of(&store.view(), slot) else { continue };
        let is_due = matches!(database_names::swept(store, slot, now_ms), Ok(Some(_)));
        let tenants = directory.entries().map(|entry| entry.db).filter(|db| {
            db.belongs_to_tenant()
                && tenant_databases::swept(store, *db, now_ms).is_ok_and(|it| !it.is_empty())
        });
        for db in tenants.map(|db| db.0).chain(is_due.then_some(db)) {
            let spec = CommandId::InternalNames.spec();
            client.batch().push_encoded(spec, |out| NamesChange::Sweep.encode(out, db));
        }
    }
    if !client.batch().is_empty() {
        client.run().await;
        // Ignore errors: the next sweep finds the same names.
        client.batch().take_replies(&mut Vec::new());
    }
}
