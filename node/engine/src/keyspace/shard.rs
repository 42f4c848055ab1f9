//! Writes to data other than users' keys: the system's records, and the state of the shard as a whole.

use cairn_store::{Db, Encoding, Key, Meta, Result, SnapshotOutcome, Type};

use super::door::Door;

/// How a new system record is kept.
pub(crate) const RECORD: Meta =
    Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };

impl Door<'_> {
    /// Gives a [system record](crate::keyspace::system) this value.
    pub(crate) fn put_record(&mut self, name: &Key<'_>, meta: Meta, value: &[u8]) -> Result<()> {
        self.inner.put(Db::STAGE, name, meta, value)
    }

    /// Puts bytes into the place of those that it has from `offset` on.
    pub(crate) fn write_record(&mut self, name: &Key<'_>, offset: u64, bytes: &[u8]) -> Result<()> {
        self.inner.write_at(Db::STAGE, name, RECORD.encoding, offset, bytes).map(drop)
    }

    /// Deletes one, which need not be there.
    pub(crate) fn remove_record(&mut self, name: &Key<'_>) -> Result<()> {
        self.inner.remove(Db::STAGE, name).map(drop)
    }

    /// Takes note that other shards have some of the keys.
    pub(crate) fn note_spread(&mut self) {
        self.inner.note_spread();
    }

    /// Sets the shard's clock, back too.
    pub(crate) fn set_clock_ms(&mut self, now_ms: u64) {
        self.inner.set_clock_ms(now_ms);
    }

    /// Sets the shard's memory limit.
    pub(crate) fn set_limit_bytes(&mut self, limit_bytes: u64) {
        self.inner.set_limit_bytes(limit_bytes);
    }

    /// Has that admit content up to itself.
    pub(crate) fn fill_limit(&mut self) {
        self.inner.fill_limit();
    }

    /// Has later entries follow the rules of engine version 4.
    pub(crate) fn begin_fourth_engine(&mut self) {
        self.inner.begin_fourth_engine();
    }

    /// The same for engine version 5.
    pub(crate) fn begin_fifth_engine(&mut self) {
        self.inner.begin_fifth_engine();
    }

    /// Keeps a setting that all replicas share; None: what it is where nobody sets it.
    pub(crate) fn set_setting(&mut self, number: usize, value: Option<u64>) -> Result<()> {
        self.inner.set_setting(number, value)
    }

    /// Keeps all there is now under a name.
    pub(crate) fn take_snapshot(&mut self, name: &[u8], now_ms: u64) -> Result<SnapshotOutcome> {
        self.inner.take_snapshot(name, now_ms)
    }

    /// Forgets that.
    pub(crate) fn drop_snapshot(&mut self, name: &[u8]) -> Result<SnapshotOutcome> {
        self.inner.drop_snapshot(name)
    }

    /// Brings back all there was then, and what is derived from it.
    pub(crate) fn roll_back(&mut self, name: &[u8], drop_later: bool) -> Result<SnapshotOutcome> {
        self.forget_all_indexes();
        self.inner.roll_back(name, drop_later)
    }
}
