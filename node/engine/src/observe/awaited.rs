//! Keys that somebody waits for: which of them have changed, and may hold something now.
//!
//! Like what is watched, none of it decides what an operation does: it is no part of the replicated
//! state.

use std::collections::BTreeMap;

use cairn_store::Db;
use parking_lot::Mutex;

/// A key's database and hash. Another key of the same hash is taken for it: whoever waits looks again.
pub type KeyId = (Db, u64);

/// The keys that are waited for.
#[derive(Debug, Default)]
pub(crate) struct Awaited(Mutex<Keys>);

#[derive(Debug, Default)]
struct Keys {
    waited_for: BTreeMap<KeyId, Key>,
    /// Those that have changed, in the order in which they first did.
    changed: Vec<KeyId>,
}

#[derive(Debug, Default)]
struct Key {
    /// How many wait for it.
    waiters: usize,
    is_changed: bool,
}

impl Awaited {
    pub(crate) fn add(&self, place: KeyId) {
        self.0.lock().waited_for.entry(place).or_default().waiters += 1;
    }

    /// False when nobody waits for it.
    pub(crate) fn remove(&self, place: KeyId) -> bool {
        let mut keys = self.0.lock();
        let Some(key) = keys.waited_for.get_mut(&place) else { return false };
        key.waiters -= 1;
        if key.waiters == 0 {
            keys.waited_for.remove(&place);
        }
        true
    }

    pub(crate) fn touch(&self, place: KeyId) {
        let mut keys = self.0.lock();
        let Keys { waited_for, changed } = &mut *keys;
        if let Some(key) = waited_for.get_mut(&place)
            && !std::mem::replace(&mut key.is_changed, true)
        {
            changed.push(place);
        }
    }

    /// Takes note that all keys of `db`, or of every database, may be others now.
    pub(crate) fn touch_all(&self, db: Option<Db>) {
        let mut keys = self.0.lock();
        let Keys { waited_for, changed } = &mut *keys;
        for (place, key) in waited_for.iter_mut().filter(|(at, _)| db.is_none_or(|db| at.0 == db)) {
            if !std::mem::replace(&mut key.is_changed, true) {
                changed.push(*place);
            }
        }
    }

    /// Those that have changed since the last call.
    pub(crate) fn take_changed(&self) -> Vec<KeyId> {
        let mut keys = self.0.lock();
        let changed = std::mem::take(&mut keys.changed);
        for place in &changed {
            if let Some(key) = keys.waited_for.get_mut(place) {
                key.is_changed = false;
            }
        }
        changed
    }
}
