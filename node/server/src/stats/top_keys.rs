//! A bounded-memory sketch of the heaviest keys (heavy hitters).
//!
//! Each key has an exact sum until the table is full. Then the lighter half is evicted, and the
//! median is subtracted from the survivors' scores, so that later keys have the same chance. A key
//! with more than 2 / [`KEYS_MAX`] of the total weight is never evicted. Source: Anderson et al.,
//! "A High-Performance Algorithm for Identifying Frequent Items in Data Streams", 2017.

use std::collections::HashMap;

/// Limits on the number of keys and the total size of their names.
const KEYS_MAX: usize = 8192;
const NAME_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug)]
struct Weight {
    /// The weight added since the key was inserted.
    sum: u64,
    /// The value of [`TopKeys::forgotten`] when the key was inserted.
    since: u64,
}

/// The heaviest keys and their weights.
#[derive(Debug, Default)]
pub struct TopKeys {
    weights: HashMap<Box<[u8]>, Weight>,
    name_bytes: usize,
    /// The total that evictions have subtracted from the survivors' scores.
    forgotten: u64,
}

impl TopKeys {
    /// Adds `weight` to a key.
    pub fn add(&mut self, key: &[u8], weight: u64) {
        if weight == 0 {
            return;
        }
        if let Some(known) = self.weights.get_mut(key) {
            known.sum += weight;
            return;
        }
        while self.weights.len() >= KEYS_MAX
            || self.name_bytes + key.len() > NAME_BYTES_MAX && !self.weights.is_empty()
        {
            self.evict_half();
        }
        self.name_bytes += key.len();
        self.weights.insert(key.into(), Weight { sum: weight, since: self.forgotten });
    }

    fn evict_half(&mut self) {
        let forgotten = self.forgotten;
        let claim = |weight: &Weight| weight.sum.saturating_sub(forgotten - weight.since);
        let mut claims: Vec<u64> = self.weights.values().map(claim).collect();
        let middle = claims.len() / 2;
        let (_, &mut least, _) = claims.select_nth_unstable(middle);
        self.weights.retain(|_, weight| claim(weight) > least);
        self.name_bytes = self.weights.keys().map(|key| key.len()).sum();
        self.forgotten += least;
    }

    /// Returns the `count` heaviest keys in descending order, each with its weight since insertion.
    pub fn heaviest(&self, count: usize) -> Vec<(&[u8], u64)> {
        let mut all: Vec<_> = self.weights.iter().map(|(key, of)| (&**key, of.sum)).collect();
        all.sort_unstable_by(|(a, x), (b, y)| y.cmp(x).then(a.cmp(b)));
        all.truncate(count);
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_keys_are_counted_exactly() {
        let mut top = TopKeys::default();
        for (key, weight) in [("a", 3), ("b", 5), ("a", 4), ("c", 5), ("none", 0)] {
            top.add(key.as_bytes(), weight);
        }
        assert_eq!(top.heaviest(2), [(&b"a"[..], 7), (b"b", 5)]);
        assert_eq!(top.heaviest(9).len(), 3);
    }

    #[test]
    fn hot_keys_stand_out_from_any_number_of_others() {
        let mut top = TopKeys::default();
        for round in 0..200_000u64 {
            top.add(&round.to_le_bytes(), 1);
            if round % 100 == 0 {
                top.add(b"hot", 10);
            }
            // This key first appears when the table is already full.
            if round > 100_000 && round % 100 == 0 {
                top.add(b"late", 10);
            }
            assert!(top.weights.len() <= KEYS_MAX);
        }
        let heaviest = top.heaviest(2);
        assert_eq!(heaviest[0], (&b"hot"[..], 20_000));
        assert_eq!(heaviest[1], (&b"late"[..], 9_990));
    }

    #[test]
    fn long_names_take_bounded_memory() {
        let mut top = TopKeys::default();
        for name in 0..64u8 {
            top.add(&vec![name; 1 << 20], 1 + u64::from(name));
            assert!(top.name_bytes <= NAME_BYTES_MAX);
        }
        assert_eq!(top.heaviest(1)[0].1, 64);
        top.add(&vec![0xff; NAME_BYTES_MAX + 1], 1000);
        assert_eq!(top.heaviest(9).len(), 1);
    }
}
