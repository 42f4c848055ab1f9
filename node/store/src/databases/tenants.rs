//! Per-tenant counters in root blocks: artifact bytes and history bytes.

use crate::error::Result;
use crate::heap::Cell;
use crate::keyspace::{Db, View};
use crate::layout::pool::state;
use crate::pool::Store;

/// Accounting for the bytes retained only by a tenant's snapshots and branches. Identical on all
/// replicas.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct History {
    /// Upper bound: the size of the snapshots and branches if they shared no blocks.
    pub bytes_max: u64,
    /// The retained bytes as last [measured](View::measure_history) by a leader.
    pub measured_bytes: u64,
    /// Cumulative bytes that writes may have replaced or deleted while snapshots or branches
    /// existed.
    pub replaced_bytes: u64,
    /// The value of `replaced_bytes` at the last measurement.
    pub replaced_at_measurement: u64,
}

impl History {
    /// Bytes replaced since the last measurement.
    pub fn unmeasured_bytes(&self) -> u64 {
        self.replaced_bytes.saturating_sub(self.replaced_at_measurement)
    }

    /// Encodes the counters for the pool.
    pub fn to_words(self) -> [u64; 4] {
        [self.bytes_max, self.measured_bytes, self.replaced_bytes, self.replaced_at_measurement]
    }
}

impl View<'_> {
    fn tenant_word(&self, db: Db, word: usize) -> Result<u64> {
        if db.belongs_to_tenant() { self.block_word(db, word) } else { Ok(0) }
    }

    /// Total size of the artifacts that a database's keys reference; 0 unless it is a tenant's.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn file_bytes(&self, db: Db) -> Result<u64> {
        self.tenant_word(db, state::FILE_BYTES)
    }

    /// Returns the content size of `db`'s family, plus a tenant's artifacts outside its history.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    pub fn live_bytes(&self, db: Db) -> Result<u64> {
        let view = self.with_cached_db(db.family());
        let file_bytes = view.tenant_word(db.family(), state::FAMILY_FILE_BYTES)?;
        Ok(view.family_bytes(db)?.saturating_add(file_bytes))
    }

    /// Returns the history counters of a database's family; all zeros unless it is a tenant's.
    ///
    /// # Errors
    /// As [`View::shared_upto`].
    #[inline]
    pub fn history(&self, db: Db) -> Result<History> {
        let block = if db.belongs_to_tenant() { self.block_of(db.family())? } else { None };
        let Some(at) = block else { return Ok(History::default()) };
        let word = |index| self.mem.word(Cell::new(at, state::HISTORY + index).at);
        Ok(History {
            bytes_max: word(0)?,
            measured_bytes: word(1)?,
            replaced_bytes: word(2)?,
            replaced_at_measurement: word(3)?,
        })
    }
}

impl Store {
    /// Stores the history counters of a database's family, if it is a tenant's and has a root
    /// block.
    ///
    /// # Errors
    /// As [`Store::delete_db`].
    pub fn put_history(&mut self, db: Db, history: History) -> Result<()> {
        if db.belongs_to_tenant()
            && let Some(at) = self.own_state(super::table_key(db.family()))?
        {
            for (index, word) in (state::HISTORY..).zip(history.to_words()) {
                self.heap.set(Cell::new(at, index), word)?;
            }
        }
        Ok(())
    }

    pub(crate) fn set_file_bytes(&mut self, db: Db, bytes: u64) -> Result<()> {
        self.count_files(db, bytes.wrapping_sub(self.view().file_bytes(db)?))
    }

    /// Adds `more` to the artifact bytes of a database that is not being modified. The addition
    /// wraps, so it can also subtract.
    #[inline]
    pub(super) fn count_files(&mut self, db: Db, more: u64) -> Result<()> {
        if more == 0 || !db.belongs_to_tenant() {
            return Ok(());
        }
        if db.member() < Db::CLASSIC || self.view().is_named(db)? {
            let first = self.own_block(db.family())?;
            self.add_to(Cell::new(first, state::FAMILY_FILE_BYTES), more)?;
        }
        let own = self.own_block(db)?;
        self.add_to(Cell::new(own, state::FILE_BYTES), more)
    }
}
