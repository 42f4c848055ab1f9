//! Per-key wait queues. No I/O, locks or clock.
//!
//! A waiter has one sequence number and may be in several queues, each ordered by that number. A
//! waiter scheduled for a delivery attempt leaves all its queues, and regains its position if the
//! attempt finds nothing.

use std::collections::{BTreeMap, BTreeSet};

use cairn_engine::KeyId;
use cairn_store::Db;

/// A waiter's sequence number, in arrival order.
pub type WaiterSeq = u64;

/// The wait queues of all keys.
#[derive(Debug, Default)]
pub struct Queues {
    waiters: BTreeMap<WaiterSeq, Vec<KeyId>>,
    /// The unscheduled waiters of each key.
    keys: BTreeMap<KeyId, BTreeSet<WaiterSeq>>,
    /// The scheduled waiters, each with its key.
    called: BTreeMap<WaiterSeq, KeyId>,
}

impl Queues {
    /// Adds a waiter to the queues of its keys. Duplicate keys count once.
    pub fn add(&mut self, number: WaiterSeq, mut places: Vec<KeyId>) {
        places.sort_unstable();
        places.dedup();
        self.enqueue(number, &places);
        self.waiters.insert(number, places);
    }

    /// Removes a waiter, scheduled or not, and returns its keys.
    pub fn remove(&mut self, number: WaiterSeq) -> Vec<KeyId> {
        let places = self.waiters.remove(&number).unwrap_or_default();
        self.dequeue(number, &places);
        self.called.remove(&number);
        places
    }

    /// Schedules a key's first waiter for which `fits` is true. Returns `None` while an earlier
    /// waiter is scheduled for another key, because that waiter has priority on this key if its
    /// attempt finds nothing.
    pub fn schedule(
        &mut self,
        place: KeyId,
        fits: impl Fn(WaiterSeq) -> bool,
    ) -> Option<WaiterSeq> {
        let number = self.waiting(place).find(|number| fits(*number))?;
        let is_theirs = |(called, elsewhere): (&WaiterSeq, &KeyId)| {
            *elsewhere != place && fits(*called) && self.keys_of(*called).contains(&place)
        };
        if self.called.range(..number).any(is_theirs) {
            return None;
        }
        let places = self.waiters.remove(&number)?;
        self.dequeue(number, &places);
        self.waiters.insert(number, places);
        self.called.insert(number, place);
        Some(number)
    }

    /// Returns the key for which a waiter is scheduled.
    pub fn scheduled_key(&self, number: WaiterSeq) -> Option<KeyId> {
        self.called.get(&number).copied()
    }

    /// Requeues a waiter whose attempt found nothing.
    pub fn requeue(&mut self, number: WaiterSeq) {
        self.called.remove(&number);
        if let Some(places) = self.waiters.remove(&number) {
            self.enqueue(number, &places);
            self.waiters.insert(number, places);
        }
    }

    /// Returns the keys with unscheduled waiters.
    pub fn keys(&self) -> impl Iterator<Item = KeyId> {
        self.keys.keys().copied()
    }

    /// Returns the keys of `db` with unscheduled waiters.
    pub fn keys_in(&self, db: Db) -> impl Iterator<Item = KeyId> {
        self.keys.range((db, 0)..=(db, u64::MAX)).map(|(place, _)| *place)
    }

    /// Returns a waiter's keys.
    pub fn keys_of(&self, number: WaiterSeq) -> &[KeyId] {
        self.waiters.get(&number).map_or(&[], Vec::as_slice)
    }

    /// Returns whether a key has any waiter, scheduled or not.
    pub fn is_awaited(&self, place: KeyId) -> bool {
        let is_called = |number: &WaiterSeq| self.keys_of(*number).contains(&place);
        self.keys.contains_key(&place) || self.called.keys().any(is_called)
    }

    /// Returns a key's unscheduled waiters, in order.
    pub fn waiting(&self, place: KeyId) -> impl Iterator<Item = WaiterSeq> {
        self.keys.get(&place).into_iter().flatten().copied()
    }

    fn enqueue(&mut self, number: WaiterSeq, places: &[KeyId]) {
        for place in places {
            self.keys.entry(*place).or_default().insert(number);
        }
    }

    fn dequeue(&mut self, number: WaiterSeq, places: &[KeyId]) {
        for place in places {
            let Some(queue) = self.keys.get_mut(place) else { continue };
            queue.remove(&number);
            if queue.is_empty() {
                self.keys.remove(place);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_host::entropy::Seeds;

    use super::*;

    fn key_id(key: u64) -> KeyId {
        (Db(0), key)
    }

    #[test]
    fn first_come_first_served_in_every_queue() {
        let mut queues = Queues::default();
        queues.add(1, vec![key_id(1), key_id(2), key_id(1)]);
        queues.add(2, vec![key_id(2)]);
        queues.add(3, vec![key_id(1), key_id(2)]);
        let any = |_| true;
        assert_eq!(queues.schedule(key_id(2), any), Some(1));
        assert_eq!(queues.schedule(key_id(2), any), Some(2), "the first is called already");
        assert_eq!(queues.schedule(key_id(1), any), None, "it may yet be for the first");
        queues.requeue(2);
        queues.requeue(1);
        assert_eq!(
            queues.waiting(key_id(2)).collect::<Vec<_>>(),
            [1, 2, 3],
            "they stand where they stood"
        );
        assert_eq!(queues.schedule(key_id(2), |number| number != 1), Some(2));
        assert_eq!(queues.schedule(key_id(1), any), Some(1));
        assert_eq!(queues.remove(1), [key_id(1), key_id(2)]);
        assert_eq!(queues.remove(1), []);
        queues.requeue(1);
        [2, 3].into_iter().for_each(|number| drop(queues.remove(number)));
        assert!(queues.keys.is_empty() && queues.waiters.is_empty());
    }

    /// Compares against a model: a plain list of waiters with their scheduling state.
    #[test]
    fn queues_match_a_linear_list_model() {
        for seed in 0..50 {
            let mut seeds = Seeds::from_seed(seed);
            let mut below = |most: u64| seeds.next_seed() % most;
            let (mut queues, mut list) =
                (Queues::default(), Vec::<(WaiterSeq, Vec<KeyId>, Option<KeyId>)>::new());
            for step in 0..400 {
                let some = |list: &[(WaiterSeq, Vec<KeyId>, Option<KeyId>)], at: u64| {
                    list.get(at as usize % list.len().max(1)).map(|waiter| waiter.0)
                };
                match below(5) {
                    0 | 1 => {
                        let places: Vec<KeyId> =
                            (0..1 + below(3)).map(|_| key_id(below(4))).collect();
                        queues.add(step, places.clone());
                        list.push((step, places, None));
                    }
                    2 => {
                        let key = key_id(below(4));
                        // A waiter scheduled for another key blocks later waiters on this one.
                        let first = list
                            .iter_mut()
                            .find(|(_, keys, called)| *called != Some(key) && keys.contains(&key));
                        let wanted = first.filter(|waiter| waiter.2.is_none()).map(|waiter| {
                            waiter.2 = Some(key);
                            waiter.0
                        });
                        assert_eq!(
                            queues.schedule(key, |_| true),
                            wanted,
                            "seed {seed}, step {step}"
                        );
                    }
                    3 => {
                        if let Some(number) = some(&list, below(100)) {
                            queues.requeue(number);
                            list.iter_mut().filter(|w| w.0 == number).for_each(|w| w.2 = None);
                        }
                    }
                    _ => {
                        if let Some(number) = some(&list, below(100)) {
                            queues.remove(number);
                            list.retain(|waiter| waiter.0 != number);
                        }
                    }
                }
            }
        }
    }
}
