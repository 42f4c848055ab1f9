//! Tells the homes of users from other databases. A home keeps its rules beyond its deadline, and a session's database
//! leaves nothing behind.

use std::time::{Duration, Instant};

use cairn_store::View;
use cairn_store::hash::siphash13;

use crate::ops::clock;
use crate::routing::Shards;

/// The users are read anew after so many times the time that this took, at the earliest.
const REST_TIMES: u32 = 20;

/// The ways into the records of users, which a higher floor owns.
#[derive(Clone, Copy)]
pub struct UserRecords {
    /// Counts their changes.
    pub changes: fn(View<'_>) -> u64,
    /// Returns the homes of some users from a cursor on, and the next cursor; 0 is the end.
    pub homes: fn(View<'_>, u64) -> (Names, u64),
}

type Names = Vec<Vec<u8>>;

/// The homes of all users, as last read.
pub struct Homes {
    shards: Shards,
    records: UserRecords,
    changes: u64,
    /// The sorted hashes of their names or numbers. A collision only keeps a root block.
    hashes: Vec<u64>,
    read_at: Instant,
    rest: Duration,
}

impl Homes {
    /// Nothing is read before a database with a deadline is due.
    pub fn new(shards: Shards, records: UserRecords) -> Homes {
        Homes {
            shards,
            records,
            changes: 0,
            hashes: Vec::new(),
            read_at: clock::now(),
            rest: Duration::ZERO,
        }
    }

    /// Reads them anew if users have changed.
    pub(super) async fn refresh(&mut self) {
        let (first, start, mut cursor) = (self.shards.first().replica(), clock::now(), 0);
        first.stand_by().await;
        let changes = (self.records.changes)(first.read().store().view());
        if changes == self.changes || self.read_at.elapsed() < self.rest {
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
            // Only so many users are worth a rest.
            self.rest = start.elapsed() * REST_TIMES;
            tokio::task::yield_now().await;
        }
        self.hashes.sort_unstable();
        (self.changes, self.read_at) = (changes, clock::now());
    }

    /// Whether a user has the home with this name or number.
    pub(super) fn contains(&self, home: &[u8]) -> bool {
        self.hashes.binary_search(&hash(home)).is_ok()
    }
}

fn hash(home: &[u8]) -> u64 {
    siphash13(&[0; 2], home)
}
