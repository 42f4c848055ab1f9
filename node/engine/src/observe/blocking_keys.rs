//! Tracks which keys with blocked clients have changed and may be ready.
//!
//! Like watches, this never affects an operation's result and is not replicated.

use std::collections::BTreeMap;

use cairn_store::Db;
use parking_lot::Mutex;

/// A key's database and hash. A collision only causes a spurious wakeup.
pub type KeyId = (Db, u64);

/// The keys that clients are blocked on.
#[derive(Debug, Default)]
pub(crate) struct BlockingKeys(Mutex<Keys>);

#[derive(Debug, Default)]
struct Keys {
    waited_for: BTreeMap<KeyId, Key>,
    /// Changed keys, in order of first change.
    changed: Vec<KeyId>,
}

#[derive(Debug, Default)]
struct Key {
    /// Number of blocked clients.
    waiters: usize,
    is_changed: bool,
}

impl BlockingKeys {
    pub(crate) fn add(&self, place: KeyId) {
        self.0.lock().waited_for.entry(place).or_default().waiters += 1;
    }

    /// Removes a waiter. Returns false if there was none.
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

    /// Marks all keys of `db`, or of every database, as changed.
    pub(crate) fn touch_all(&self, db: Option<Db>) {
        let mut keys = self.0.lock();
        let Keys { waited_for, changed } = &mut *keys;
        for (place, key) in waited_for.iter_mut().filter(|(at, _)| db.is_none_or(|db| at.0 == db)) {
            if !std::mem::replace(&mut key.is_changed, true) {
                changed.push(*place);
            }
        }
    }

    /// Returns the keys changed since the last call.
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
