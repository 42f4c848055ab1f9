//! A placeholder replaces a pool that is discarded to make space for a full sync. It has the pool's
//! log position and membership, so it still matches the log, but none of its keys.

use std::path::Path;

use super::{PoolOptions, Store, rename_durably};
use crate::error::{Result, StoreError};
use crate::keyspace::Db;
use crate::layout::pool::{
    ENGINE_V4, ENGINE_V5, ENGINE_V6, EXTENT, FULL_LIMIT, PLACEHOLDER, SHARDED,
};
use crate::resume::resume_path;

impl Store {
    /// Whether this pool is a placeholder.
    pub fn is_placeholder(&self) -> bool {
        self.features & PLACEHOLDER != 0
    }

    /// Builds a placeholder in the new file `draft`, and atomically renames it over this pool's file
    /// `path`. It gets the strings of the hidden database whose names `keeps` selects. This store
    /// keeps using the old file.
    ///
    /// # Errors
    /// [`StoreError::Io`]; [`StoreError::Corrupt`] if the hidden database is unreadable.
    pub fn replace_with_placeholder(
        &self,
        [draft, path]: [&Path; 2],
        new_uuid: [u8; 16],
        keeps: &dyn Fn(&[u8]) -> bool,
    ) -> Result<()> {
        let capacity_bytes = self.usage().capacity_bytes;
        let options = PoolOptions { capacity_bytes, new_hash_key: self.hash_key, new_uuid };
        let (mut new, mut checkpointer, _) = Store::open_file(draft, &options)?;
        new.features = PLACEHOLDER
            | self.features & (FULL_LIMIT | SHARDED | ENGINE_V4 | ENGINE_V5 | ENGINE_V6);
        (new.applied, new.clock_ms) = (self.applied, self.clock_ms);
        (new.membership, new.limit_bytes) = (self.membership.clone(), self.limit_bytes);
        self.view().scan(Db::STAGE, 0, &mut |record| {
            let name = record.key()?;
            if keeps(&name) {
                let (key, value) = (new.key(&name), record.value().to_vec()?);
                // Space is short, so limit the preallocation.
                let needed_bytes = new.usage().used_bytes + value.len() as u64;
                new.set_capacity_bytes(needed_bytes + needed_bytes / 8 + 5 * EXTENT / 2);
                new.put(Db::STAGE, &key, record.meta, &value)?;
            }
            Ok(true)
        })?;
        checkpointer.checkpoint_now(&mut new)?;
        // Closing writes the second superblock, so that both are marked.
        checkpointer.close()?;
        rename_durably(draft, path)
            .map_err(|e| StoreError::io(format!("replacing the pool {}", path.display()), e))?;
        // A stale resume file is ignored, but takes space.
        let _ = std::fs::remove_file(resume_path(path));
        Ok(())
    }
}
