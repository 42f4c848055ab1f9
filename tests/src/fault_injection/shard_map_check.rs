//! Polls every node's shard map, and records the first inconsistency: two nodes disagree about a
//! revision, or a slot or database does not have exactly one owner.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

use crate::resp::Conn;

/// Poll interval per node. A poll triggers a status exchange, which nodes otherwise do every 200
/// ms, so it should not be much more frequent.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Reply timeout, after which the watcher reconnects.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);
/// The check covers all slots of database 0, and databases 1 to 15, each of which lives on a single
/// shard.
const SLOTS: usize = 16384;
const DATABASES: usize = 15;

/// The owning shard of each slot, followed by that of each database from 1 up.
type Owners = Vec<u64>;

#[derive(Default)]
struct ObservedMaps {
    /// The observed maps, by revision.
    maps: BTreeMap<u64, Owners>,
    wrong: Option<String>,
}

impl ObservedMaps {
    /// Records and checks a node's map. `newest` is the highest revision it has reported since it
    /// started.
    fn observe(&mut self, node: usize, layout: &Value, newest: &mut u64) -> Result<(), String> {
        let revision = layout["revision"].as_u64().ok_or("a map without a revision")?;
        let owners = owners_of(layout).map_err(|why| format!("at epoch {revision} {why}"))?;
        if revision < *newest {
            return Err(format!("node {node} went back from epoch {newest} to {revision}"));
        }
        *newest = revision;
        let known = self.maps.entry(revision).or_insert_with(|| owners.clone());
        match known.iter().zip(&owners).position(|(known, owner)| known != owner) {
            None => Ok(()),
            Some(at) => Err(format!(
                "at epoch {revision} node {node} gives slot {at} to shard {}, and another node to shard {}",
                owners[at], known[at]
            )),
        }
    }
}

/// Extracts the owners from a cluster status.
fn owners_of(layout: &Value) -> Result<Owners, String> {
    let mut owners = vec![None; SLOTS + DATABASES];
    for shard in layout["shards"].as_array().into_iter().flatten() {
        let number = shard["shard"].as_u64().ok_or("a shard has no number")?;
        let runs = shard["slots"].as_array().into_iter().flatten();
        let slots = runs.filter_map(|run| Some(run[0].as_u64()?..=run[1].as_u64()?)).flatten();
        let databases = shard["databases"].as_array().into_iter().flatten();
        let databases = databases.filter_map(Value::as_u64).map(|db| SLOTS as u64 + db - 1);
        for unit in slots.chain(databases) {
            let owner = owners.get_mut(unit as usize).ok_or(format!("there is a slot {unit}"))?;
            if let Some(other) = owner.replace(number) {
                return Err(format!("slot {unit} belongs to the shards {other} and {number}"));
            }
        }
    }
    let nobody = owners.iter().position(Option::is_none);
    match nobody {
        Some(unit) => Err(format!("slot {unit} belongs to nobody")),
        None => Ok(owners.into_iter().flatten().collect()),
    }
}

/// Polls the nodes' shard maps until dropped.
#[derive(Default)]
pub struct MapWatch {
    heard: Arc<Mutex<ObservedMaps>>,
    is_over: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl MapWatch {
    /// Whether no node is watched.
    pub fn is_idle(&self) -> bool {
        self.threads.is_empty()
    }

    /// Starts polling another node.
    pub fn add(&mut self, address: SocketAddr) {
        let (heard, is_over) = (Arc::clone(&self.heard), Arc::clone(&self.is_over));
        let node = self.threads.len();
        self.threads.push(std::thread::spawn(move || {
            let (mut conn, mut newest) = (None, 0);
            while !is_over.load(Ordering::Relaxed) {
                std::thread::sleep(POLL_INTERVAL);
                if conn.is_none() {
                    // A restarted node may report an older revision of the map.
                    (conn, newest) = (Conn::open_within(address, REPLY_TIMEOUT).ok(), 0);
                }
                let Some(layout) = conn.as_mut().and_then(fetch_status) else {
                    conn = None;
                    continue;
                };
                let mut heard = heard.lock().expect("no watcher panics");
                if let Err(why) = heard.observe(node, &layout, &mut newest) {
                    heard.wrong.get_or_insert(why);
                }
            }
        }));
    }

    /// Returns the number of map revisions seen.
    ///
    /// # Errors
    /// The first inconsistency.
    pub fn check(&self) -> Result<usize, String> {
        let heard = self.heard.lock().expect("no watcher panics");
        heard.wrong.clone().map_or(Ok(heard.maps.len()), Err)
    }
}

impl Drop for MapWatch {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // Any panic has already been printed.
            let _ = thread.join();
        }
    }
}

/// Returns a node's CAIRN.CLUSTER STATUS, or `None` on failure.
pub fn fetch_status(conn: &mut Conn) -> Option<Value> {
    let reply = conn.call(&["CAIRN.CLUSTER", "STATUS"]).ok()?;
    serde_json::from_slice(reply.bytes()?).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn layout(revision: u64, shards: &[(u64, [u64; 2])]) -> Value {
        let databases: Vec<u64> = (1..=DATABASES as u64).collect();
        let shard = |(at, (shard, slots)): (usize, &(u64, [u64; 2]))| {
            let databases = if at == 0 { &databases[..] } else { &[] };
            json!({ "shard": shard, "slots": [slots], "databases": databases })
        };
        let shards: Vec<Value> = shards.iter().enumerate().map(shard).collect();
        json!({ "revision": revision, "shards": shards })
    }

    #[test]
    fn each_epoch_is_one_map_that_has_every_slot_once() {
        let mut heard = ObservedMaps::default();
        let mut hear = |node, revision, shards: &[_], mut newest| {
            heard.observe(node, &layout(revision, shards), &mut newest)
        };
        let halves = [(1, [0, 8191]), (2, [8192, 16383])];
        assert_eq!(hear(0, 5, &halves, 4), Ok(()));
        assert_eq!(hear(1, 5, &halves, 5), Ok(()));
        let rows = [
            (5, [(1, [0, 8190]), (2, [8191, 16383])], "gives slot 8191 to shard 2, and another"),
            (6, [(1, [0, 8192]), (2, [8192, 16383])], "slot 8192 belongs to the shards 1 and 2"),
            (6, [(1, [0, 8190]), (2, [8192, 16383])], "slot 8191 belongs to nobody"),
            (6, [(1, [0, 8191]), (2, [8192, 16384])], "belongs to the shards"),
            (4, halves, "went back from epoch 5 to 4"),
        ];
        for (revision, shards, wanted) in rows {
            let said = hear(1, revision, &shards, 5);
            assert!(said.as_ref().is_err_and(|why| why.contains(wanted)), "{wanted}: {said:?}");
        }
    }
}
