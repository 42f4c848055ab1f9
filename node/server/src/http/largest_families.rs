//! The largest database families by memory, found by an incremental scan while the console is open.

use std::sync::Arc;
use std::time::Duration;

use cairn_cluster::routing::router::Router;
use cairn_engine::database_names::name_of;
use cairn_host::clock;
use cairn_protocol::ids::ShardId;
use cairn_store::databases::cursor_of;
use cairn_store::{Db, View};
use serde_json::{Value, json};

/// Databases scanned per lock acquisition.
const DATABASES_PER_LOCK: u64 = 500;
/// Number of families reported.
const TOP_COUNT: usize = 12;

/// A family of databases.
#[derive(Debug)]
struct Family {
    db: Db,
    name: Option<String>,
    bytes: u64,
    keys: u64,
    relatives: u64,
    limit_bytes: u64,
}

/// The scan's state and results.
#[derive(Debug, Default)]
pub(super) struct LargestFamilies {
    /// The scan position.
    shard: ShardId,
    cursor: u64,
    /// Results of the current scan, largest first.
    current: Vec<Family>,
    /// Results of the last complete scan.
    last_complete: Option<Vec<Family>>,
}

impl LargestFamilies {
    /// Continues the scan of `replicas`, in order, for `duration`.
    pub(super) fn advance(&mut self, replicas: &[Arc<Router>], duration: Duration) {
        let start = clock::now();
        while start.elapsed() < duration {
            let found = replicas.iter().find(|shard| shard.replica().shard() >= self.shard);
            let Some(replica) = found.map(|shard| shard.replica()) else {
                *self = LargestFamilies {
                    last_complete: Some(std::mem::take(&mut self.current)),
                    ..LargestFamilies::default()
                };
                return;
            };
            let (mut scanned, mut next) = (0, None);
            let cursor = if replica.shard() == self.shard { self.cursor } else { 0 };
            // The scrubber reports corruption.
            let _ = replica.read_data().store().view().databases(cursor, &mut |db, view| {
                self.add(db, view)?;
                scanned += 1;
                next = (scanned == DATABASES_PER_LOCK).then(|| cursor_of(db) + 1);
                Ok(next.is_none())
            });
            self.shard = ShardId(replica.shard().0 + u32::from(next.is_none()));
            self.cursor = next.unwrap_or(0);
        }
    }

    fn add(&mut self, db: Db, view: &View<'_>) -> cairn_store::Result<()> {
        if db.member() > 0 {
            return Ok(());
        }
        let bytes = view.family_bytes(db)?;
        let position = self.current.partition_point(|family| family.bytes >= bytes);
        if position < TOP_COUNT {
            let limit_bytes = cairn_engine::Policy::of(view, db)?.limit_bytes;
            let (keys, relatives) = (view.len(db), view.relatives(db)?.0);
            let name = name_of(view, db)?.map(|name| String::from_utf8_lossy(&name).into_owned());
            self.current.insert(position, Family { db, name, bytes, keys, relatives, limit_bytes });
            self.current.truncate(TOP_COUNT);
        }
        Ok(())
    }

    /// Returns the results as JSON.
    pub(super) fn to_json(&self) -> Value {
        let to_json = |family: &Family| {
            let Family { db, name, bytes, keys, relatives, limit_bytes } = family;
            json!({
                "db": db.0, "name": name,
                "bytes": bytes, "keys": keys, "relatives": relatives, "limit_bytes": limit_bytes,
            })
        };
        self.last_complete.as_ref().unwrap_or(&self.current).iter().map(to_json).collect()
    }
}
