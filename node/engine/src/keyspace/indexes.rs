//! Direct changes to indexes. Indexes are not keys, so no notifications are sent.

use cairn_store::Store;

use super::WriteContext;
use crate::base::failure::Outcome;

impl WriteContext<'_> {
    /// Changes the database's indexes. `names` lists the indexes and aliases that are created,
    /// dropped, altered or finish backfilling.
    pub(crate) fn change_indexes<T>(
        &mut self,
        names: &[impl AsRef<[u8]>],
        change: impl FnOnce(&mut Store) -> cairn_store::Result<T>,
    ) -> Outcome<T> {
        self.admission.reset_headroom();
        self.effects.changed += 1;
        let done = change(self.store.inner);
        if !names.is_empty() {
            self.store.derived.indexes.refresh(self.store.inner, self.db, names);
        }
        Ok(done?)
    }

    /// Returns the sorted aliases of an index in the current database.
    pub(crate) fn aliases_of(&self, index: &[u8]) -> Vec<Vec<u8>> {
        self.store.derived.indexes.with(&self.store.view(), self.db, |set| set.aliases_of(index))
    }
}
