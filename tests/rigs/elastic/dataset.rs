//! The data, and a record of which keys must exist.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use cairn_tests::resp::{Conn, Reply, ask};

use crate::options::Options;

pub(crate) const VALUE_BYTES: u64 = 1000;
const PIPELINE: usize = 100;
/// The cluster is full once this many pipelines have caused a refusal or an eviction.
const FULL_PIPELINES: usize = 3;
/// Pause after such a pipeline, in which shards can get more memory.
const FULL_PAUSE: Duration = Duration::from_millis(500);

#[derive(Clone, Copy, Debug)]
pub(crate) enum Dataset {
    /// Strings in this database.
    Numbered(u64),
    /// Hashes in this many named databases, each with an index and a snapshot.
    Named(u64),
}

/// Returns the number of a key that was never written.
pub(crate) fn new_key() -> u64 {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn value(key: u64) -> String {
    format!("{key:010}").repeat(VALUE_BYTES as usize / 10)
}

impl Dataset {
    /// Builds a request for the database of `key`.
    fn request(self, key: u64, line: &str) -> Vec<String> {
        let prefix = match self {
            Dataset::Numbered(0) => String::new(),
            Dataset::Numbered(db) => format!("CAIRN.IN {db}"),
            Dataset::Named(count) => format!("CAIRN.IN agent{}", key % count),
        };
        prefix.split_terminator(' ').chain(line.split(' ')).map(str::to_owned).collect()
    }

    pub(crate) fn write(self, key: u64) -> Vec<String> {
        let line = match self {
            Dataset::Numbered(_) => format!("SET key:{key}"),
            Dataset::Named(_) => format!("HSET key:{key} number {key} tag t{} body", key % 7),
        };
        [self.request(key, &line), vec![value(key)]].concat()
    }

    fn read(self, key: u64) -> Vec<String> {
        match self {
            Dataset::Numbered(_) => self.request(key, &format!("GET key:{key}")),
            Dataset::Named(_) => self.request(key, &format!("HGET key:{key} body")),
        }
    }

    pub(crate) fn delete(self, key: u64) -> Vec<String> {
        self.request(key, &format!("DEL key:{key}"))
    }
}

/// The keys that the cluster has acknowledged.
pub(crate) struct Keys {
    dataset: Dataset,
    conn: Conn,
    /// The keys that were neither deleted nor found missing.
    live: Vec<u64>,
    /// Number of keys found missing, and how many of those were reported as lost.
    missing: u64,
    lost: u64,
    /// Number of keys in all snapshots.
    in_snapshots: u64,
    /// More keys than the largest cluster can hold.
    keys_max: usize,
}

impl Keys {
    /// Creates the indexes, fills a quarter of a node, and takes the snapshots.
    pub(crate) fn create(options: &Options, address: SocketAddr) -> Keys {
        let nodes_max = options.steps.iter().copied().max().unwrap_or(0);
        let mut keys = Keys {
            dataset: options.dataset,
            conn: Conn::open(address).expect("the node accepts connections"),
            live: Vec::new(),
            missing: 0,
            lost: 0,
            in_snapshots: 0,
            keys_max: (options.capacity_bytes(nodes_max) / VALUE_BYTES) as usize,
        };
        keys.in_named_databases("FT.CREATE docs SCHEMA number NUMERIC tag TAG");
        while keys.count() * VALUE_BYTES < options.capacity_bytes(1) / 4 {
            assert_eq!(keys.write_pipeline(), Ok(true), "the nodes are too small for the dataset");
        }
        keys.in_named_databases("CAIRN.DB SNAPSHOT saved");
        keys.in_snapshots = keys.in_named_databases("AT saved DBSIZE");
        keys
    }

    pub(crate) fn count(&self) -> u64 {
        self.live.len() as u64
    }

    pub(crate) fn extend(&mut self, keys: impl IntoIterator<Item = u64>) {
        self.live.extend(keys);
    }

    /// Runs a command in each named database, and sums the counts that the replies start with.
    fn in_named_databases(&mut self, line: &str) -> u64 {
        let Dataset::Named(count) = self.dataset else { return 0 };
        let replies = (0..count).map(|db| ask(&mut self.conn, &self.dataset.request(db, line)));
        let counts = replies.filter_map(|reply| reply.items().first().unwrap_or(&reply).int());
        counts.fold(0, u64::saturating_add_signed)
    }

    /// Sends a request for each key, and pairs the keys with the replies.
    fn call(
        &mut self,
        keys: &[u64],
        request: fn(Dataset, u64) -> Vec<String>,
    ) -> Vec<(u64, Reply)> {
        let requests: Vec<_> = keys.iter().map(|key| request(self.dataset, *key)).collect();
        keys.iter().copied().zip(self.conn.call_all(&requests).expect("the node answers")).collect()
    }

    /// Writes new keys. Returns false if any gets OOM.
    fn write_pipeline(&mut self) -> Result<bool, String> {
        let before = self.live.len();
        for (key, reply) in self.call(&[(); PIPELINE].map(|()| new_key()), Dataset::write) {
            if !reply.is_error() {
                self.live.push(key);
            } else if !reply.text().starts_with("OOM") {
                return Err(format!("filling the cluster: {}", reply.text()));
            }
        }
        Ok(self.live.len() == before + PIPELINE)
    }

    /// Writes new keys until the cluster refuses or evicts some.
    pub(crate) fn fill(&mut self, evicted_keys: impl Fn() -> u64) -> Result<(), String> {
        for _ in 0..FULL_PIPELINES {
            let before = evicted_keys();
            while self.write_pipeline()? && evicted_keys() == before {
                if self.live.len() > self.keys_max {
                    return Err("the cluster accepts far more than its limits".to_owned());
                }
            }
            std::thread::sleep(FULL_PAUSE);
        }
        Ok(())
    }

    /// Deletes the newest keys. The snapshots hold the oldest, which deleting would not free.
    pub(crate) fn keep_share(&mut self, share: f64) {
        let kept = (self.live.len() as f64 * share.min(1.0)) as usize;
        for keys in self.live.split_off(kept).chunks(PIPELINE) {
            for (key, reply) in self.call(keys, Dataset::delete) {
                assert!(!reply.is_error(), "deleting key {key}: {reply:?}");
                self.missing += u64::from(reply.int() == Some(0));
            }
        }
    }

    /// Reads every key. Returns how many have disappeared since the last call without being
    /// evicted, including from the snapshots and their indexes.
    pub(crate) fn count_lost(&mut self, evicted_keys: impl Fn() -> u64) -> u64 {
        for keys in std::mem::take(&mut self.live).chunks(PIPELINE) {
            for (key, reply) in self.call(keys, Dataset::read) {
                if reply.is_null() {
                    self.missing += 1;
                } else {
                    assert!(reply.bytes() == Some(value(key).as_bytes()), "key {key}: {reply:?}");
                    self.live.push(key);
                }
            }
        }
        let lost = self.missing.saturating_sub(evicted_keys() + self.lost);
        self.lost += lost;
        let indexed = self.in_named_databases("AT saved FT.SEARCH docs * LIMIT 0 0");
        let found = self.in_named_databases("AT saved DBSIZE").min(indexed);
        lost + std::mem::replace(&mut self.in_snapshots, found).saturating_sub(found)
    }
}
