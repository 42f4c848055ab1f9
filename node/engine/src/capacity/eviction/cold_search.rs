//! Finds victims ahead of time in a pool that is larger than memory.
//!
//! Scoring a key takes a read from the disk, so the usual ten samples per victim would cost more than
//! the writes that need the space. Instead, the coldest keys of a small sample lead to their
//! neighbors in the file, which were written at the same time and come in one read. Those that are
//! cold too are queued. Evicting them also frees whole pages.

use cairn_store::MissingPages;

use super::Eviction;
use super::cold_sample::ColdSample;
use crate::entry::engine::Engine;
use crate::observe::recency::QueuedVictim;

/// Keys sampled per search. The neighbors of the coldest tenth are examined, and queued if they are
/// as cold as the coldest quarter.
const SAMPLE_KEYS: u64 = 120;
const SEED_DIVISOR: usize = 10;
const THRESHOLD_DIVISOR: usize = 4;
/// The queue is refilled below both of these.
const QUEUED_KEYS: usize = 4096;
const QUEUED_BYTES: u64 = 64 << 20;

/// A search in progress. Each step does what the resident pages allow.
pub struct ColdSearch {
    /// Once it is complete, only the remaining seeds.
    sample: ColdSample,
    /// The least coldness of a victim, once the sample is complete.
    threshold: Option<u64>,
    /// Number of keys that the search has queued.
    pub queued: usize,
}

impl Engine {
    /// Starts a search, unless enough victims are queued or sampling would not find any.
    pub fn begin_cold_search(&self, rules: Eviction, draw: (u64, u64)) -> Option<ColdSearch> {
        let is_short = {
            let queue = self.recency.victims().lock();
            queue.len() < QUEUED_KEYS && queue.iter().map(|it| it.bytes).sum::<u64>() < QUEUED_BYTES
        };
        let sample = is_short.then(|| self.begin_cold_sample(rules, SAMPLE_KEYS, draw))??;
        Some(ColdSearch { sample, threshold: None, queued: 0 })
    }
}

impl ColdSearch {
    /// Continues the search. Returns the pages to fetch before the next step, or none at the end.
    pub fn step(&mut self, engine: &Engine) -> MissingPages {
        let (store, mut missing) = (&engine.store, self.sample.step(engine));
        let (view, policy, now_ms) = (store.view(), self.sample.rules.policy, self.sample.now_ms);
        if !missing.is_empty() {
            return missing;
        }
        let threshold = *self.threshold.get_or_insert_with(|| {
            self.sample.keys.sort_unstable_by(|one, other| other.cmp(one));
            let count = self.sample.keys.len();
            let threshold = self.sample.keys.get(count / THRESHOLD_DIVISOR).map_or(0, |it| it.0.0);
            self.sample.keys.truncate(count.div_ceil(SEED_DIVISOR));
            threshold
        });
        self.sample.keys.retain(|&(_, db, at)| {
            let near = view.probe(|| store.keys_near(db, at));
            let cold = near.iter().flatten().filter_map(|(hash, record)| {
                let coldness = engine.coldness(policy, db, *hash, record, now_ms)?;
                let name = (coldness >= threshold).then(|| record.key())?.ok()?.into_owned();
                Some(QueuedVictim { db, name, coldness, bytes: record.bytes() })
            });
            let cold: Vec<_> = cold.collect();
            self.queued += cold.len();
            engine.recency.victims().lock().extend(cold);
            near.map_err(|pages| missing.extend(pages)).is_err()
        });
        missing
    }
}
