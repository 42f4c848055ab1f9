//! Computes a group's `entries-read` and `lag`. Deleted entries can make these unknown.

use cairn_protocol::compat::Rule;

use super::group::Group;
use super::id::StreamId;
use super::{Stream, StreamMeta};

/// The stream state needed to compute `entries-read` and `lag`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    totals: StreamMeta,
    len: u64,
    first: StreamId,
}

impl Progress {
    pub(crate) fn of(stream: &Stream<'_>) -> cairn_store::Result<Progress> {
        let (totals, first) = (stream.metadata()?, stream.id_at(0)?.unwrap_or_default());
        Ok(Progress { totals, len: stream.len(), first })
    }

    /// Whether no entry was deleted after the current first entry.
    fn is_gapless(&self) -> bool {
        self.totals.deleted == StreamId::MIN || self.totals.deleted < self.first
    }

    /// Returns the number of entries added up to and including `id`, or `None` if unknown.
    pub(crate) fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        let Progress { totals: StreamMeta { last, added, .. }, len, first } = *self;
        let is_gapless = self.is_gapless();
        match () {
            () if added == 0 => Some(0),
            () if len == 0 && id <= last || id == last => Some(added),
            () if id > last => None,
            () if is_gapless && id < first => Some(added.wrapping_sub(len)),
            () if is_gapless && id == first => Some(added.wrapping_sub(len).wrapping_add(1)),
            () => None,
        }
    }

    /// Whether an entry at or after `id` may have been deleted.
    fn has_gap_from(&self, id: StreamId) -> bool {
        self.len > 0 && !self.is_gapless() && id <= self.totals.deleted
    }

    /// Caps a client-supplied `entries-read` at the number of entries added. Engine versions before
    /// [`Rule::EntriesReadCap`] accept any value.
    pub(crate) fn cap_entries_read(
        totals: &StreamMeta,
        declared: Option<u64>,
        engine_version: u16,
    ) -> Option<u64> {
        match Rule::EntriesReadCap.is_in(engine_version) {
            true => declared.map(|read| read.min(totals.added)),
            false => declared,
        }
    }

    /// Returns a group's `entries-read` after it reads the next entry, `id`.
    pub(crate) fn after_reading(
        &self,
        group: &Group,
        id: StreamId,
        engine_version: u16,
    ) -> Option<u64> {
        // If unread entries were trimmed, the counter must be recomputed rather than incremented.
        let has_passed_some = Rule::EntriesReadCap.is_in(engine_version) && group.last < self.first;
        // A deleted entry between the last one read and this one was added too.
        let from = if Rule::EntriesReadAfterGap.is_in(engine_version) { group.last } else { id };
        match group.entries_read {
            Some(read) if !self.has_gap_from(from) && !has_passed_some => {
                Some(read.wrapping_add(1))
            }
            known if self.totals.added == 0 => known,
            _ => self.entries_up_to(id),
        }
    }

    /// Returns the index of the last entry that a group has read, assuming that its counter is
    /// right and no later entry was deleted.
    pub(crate) fn estimate_last_read_index(&self, group: &Group) -> Option<u64> {
        let unread = self.totals.added.checked_sub(group.entries_read?)?;
        self.len.checked_sub(unread)?.checked_sub(1)
    }

    /// Returns the number of entries that a group has yet to read, or `None` if unknown.
    pub(crate) fn lag(&self, group: &Group) -> Option<i64> {
        let read = match group.entries_read {
            _ if self.totals.added == 0 || self.len == 0 => return Some(0),
            // All entries are unread, regardless of `entries_read`.
            _ if self.is_gapless() && group.last < self.first => return Some(self.len as i64),
            Some(read) if !self.has_gap_from(group.last) => read,
            _ => self.entries_up_to(group.last)?,
        };
        Some(self.totals.added.wrapping_sub(read) as i64)
    }
}
