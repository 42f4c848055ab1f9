//! Samples the evictable keys of a pool that is larger than memory, without waiting for the disk.

use cairn_store::{Db, MissingPages};

use super::Eviction;
use crate::entry::engine::Engine;

/// A sample in progress. Each step does what the resident pages allow.
pub struct ColdSample {
    pub(super) rules: Eviction,
    pub(super) now_ms: u64,
    /// The databases and cursors that remain to be read.
    draws: Vec<(Db, u64)>,
    /// The score, database and block of each sampled key.
    pub(super) keys: Vec<((u64, u64), Db, u64)>,
}

impl Engine {
    /// Starts a sample of `count` keys, unless evictable keys are too rare to be found at random.
    pub fn begin_cold_sample(
        &self,
        rules: Eviction,
        count: u64,
        draw: (u64, u64),
    ) -> Option<ColdSample> {
        let among = self.shared_scope(rules.policy).ok().filter(|_| rules.is_on())?;
        let draws = self.draws(rules, count, draw, among).ok().filter(|it| !it.is_empty())?;
        let now_ms = draw.0.max(self.store.clock_ms());
        Some(ColdSample { rules, now_ms, draws, keys: Vec::new() })
    }
}

impl ColdSample {
    /// Continues sampling. Returns the pages to fetch before the next step, or none at the end.
    pub fn step(&mut self, engine: &Engine) -> MissingPages {
        let (view, mut missing) = (engine.store.view(), Vec::new());
        self.draws.retain(|&(db, cursor)| {
            let drawn = view.probe(|| view.sample(db, cursor).ok().flatten());
            if let Ok(Some(record)) = &drawn {
                let hash = engine.store.hash_of(record);
                let coldness = engine.coldness(self.rules.policy, db, hash, record, self.now_ms);
                self.keys.extend(coldness.map(|coldness| ((coldness, hash), db, record.offset())));
            }
            drawn.map_err(|pages| missing.extend(pages)).is_err()
        });
        missing
    }

    /// Returns the scores, as [`Engine::sample_scores`] does.
    pub fn scores(&self) -> Vec<(u64, u64)> {
        self.keys.iter().map(|(score, ..)| *score).collect()
    }
}
