//! Distinguishes users' homes from other databases. An expired home keeps its rules, whereas a
//! session's database is removed entirely.

use std::time::{Duration, Instant};

use cairn_host::clock;
use cairn_store::View;
use cairn_store::hash::siphash13;

use crate::routing::Shards;

/// Minimum delay between reloads, as a multiple of the last reload's duration.
const BACKOFF_FACTOR: u32 = 20;

/// Accessors for the user records, which a higher layer owns.
#[derive(Clone, Copy)]
pub struct UserRecords {
    /// Returns the change counter of the records.
    pub changes: fn(View<'_>) -> u64,
    /// Scans a page of users from a cursor. Returns their homes and the next cursor, which is 0 at
    /// the end.
    pub homes: fn(View<'_>, u64) -> (Names, u64),
}

type Names = Vec<Vec<u8>>;

/// A cache of all users' home databases.
pub struct Homes {
    shards: Shards,
    records: UserRecords,
    changes: u64,
    /// Sorted hashes of the homes' names or numbers. A collision is harmless: an expired database
    /// is taken for a home and keeps its root block.
    hashes: Vec<u64>,
    read_at: Instant,
    refresh_interval: Duration,
}

impl Homes {
    /// Creates an empty cache. It is first loaded when a database with a TTL is due for
    /// maintenance.
    pub fn new(shards: Shards, records: UserRecords) -> Homes {
        Homes {
            shards,
            records,
            changes: 0,
            hashes: Vec::new(),
            read_at: clock::now(),
            refresh_interval: Duration::ZERO,
        }
    }

    /// Reloads the homes if users have changed.
    pub(super) async fn refresh(&mut self) {
        let (first, start, mut cursor) = (self.shards.first().replica(), clock::now(), 0);
        first.wait_for_engine().await;
        let changes = (self.records.changes)(first.read().store().view());
        if changes == self.changes || self.read_at.elapsed() < self.refresh_interval {
            return;
        }
        self.hashes.clear();
        loop {
            let (homes, next) = (self.records.homes)(first.read().store().view(), cursor);
            self.hashes.extend(homes.iter().map(|home| hash(home)));
            if next == 0 {
                break;
            }
            cursor = next;
            // Back off only if the users span several pages.
            self.refresh_interval = start.elapsed() * BACKOFF_FACTOR;
            tokio::task::yield_now().await;
        }
        self.hashes.sort_unstable();
        (self.changes, self.read_at) = (changes, clock::now());
    }

    /// Whether the database with this name or number is a user's home.
    pub(super) fn contains(&self, home: &[u8]) -> bool {
        self.hashes.binary_search(&hash(home)).is_ok()
    }
}

fn hash(home: &[u8]) -> u64 {
    siphash13(&[0; 2], home)
}
