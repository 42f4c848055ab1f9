//! Reads and updates vector sets and suggestion dictionaries.

use cairn_store::{Key, Meta, Type};

use super::{ReadContext, Touch, WriteContext};
use crate::base::failure::Outcome;
use crate::values::module::{ModuleType, ModuleValue};

impl<'a> ReadContext<'a> {
    /// Returns the module value at `key`, or `None` if the key is missing or expired.
    pub(crate) fn module(&mut self, key: &[u8]) -> Outcome<Option<ModuleValue<'a>>> {
        self.find(key, Touch::Use)?.map(|record| ModuleValue::of(&self.view, &record)).transpose()
    }
}

impl WriteContext<'_> {
    /// Calls `read` with the module value at `key`. Returns `None` if the key is missing or
    /// expired.
    pub(crate) fn read_module<T>(
        &mut self,
        key: &Key<'_>,
        read: impl FnOnce(ModuleValue<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        self.find_in(self.db, key, |view, record| read(ModuleValue::of(view, record)?))
    }

    /// Adds or replaces an entry, and returns whether it is new. The key must be missing or hold
    /// the same module type.
    pub(crate) fn put_entry(
        &mut self,
        key: &Key<'_>,
        shape: ModuleType,
        name: &[u8],
        body: &[u8],
    ) -> Outcome<bool> {
        shape.check(name, body)?;
        let key_bytes = if self.exists(key)? { 0 } else { shape.key_cost(key.bytes.len()) };
        self.reserve(key_bytes + shape.cost_in(&self.store, name, body))?;
        self.write_entry(key, shape, name, body)
    }

    /// Writes an entry that is already validated and admitted.
    pub(super) fn write_entry(
        &mut self,
        key: &Key<'_>,
        shape: ModuleType,
        name: &[u8],
        body: &[u8],
    ) -> Outcome<bool> {
        // Splitting a vector partition can use more space than was reserved.
        self.admission.reset_headroom();
        if self.exists(key)? {
            return self.edit(key, |edit| Ok((shape.put(edit, name, body)?, true)));
        }
        let meta = Meta { ty: Type::Module, encoding: shape.encoding(), deadline_ms: None };
        Ok(self.build(key, meta, |edit| shape.put(edit, name, body))?)
    }

    /// Removes an entry, deleting the key if it becomes empty. Returns whether it existed.
    pub(crate) fn remove_entry(&mut self, key: &Key<'_>, name: &[u8]) -> Outcome<bool> {
        let found = self.read_module(key, |it| Ok(it.get(name)?.map(|_| (it.shape, it.len()))))?;
        self.admission.reset_headroom();
        match found.flatten() {
            None => Ok(false),
            Some((_, 1)) => self.remove(key),
            Some((shape, _)) => {
                Ok(self.edit(key, |edit| shape.remove(edit, name).map(|()| (true, true)))?)
            }
        }
    }
}
