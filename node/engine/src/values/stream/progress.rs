//! How far along a stream an id stands: how many entries were added up to it, and how many come after.
//! Entries that were deleted behind it make that unknown.

use super::group::Group;
use super::id::StreamId;
use super::{Stream, Totals};

/// The engine version from which on no group counts as having read more than was added, or what was trimmed before it
/// came to that.
const NO_MORE_THAN_ADDED: u16 = 3;

/// What decides that.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Progress {
    totals: Totals,
    len: u64,
    first: StreamId,
}

impl Progress {
    pub(crate) fn of(stream: &Stream<'_>) -> cairn_store::Result<Progress> {
        let (totals, first) = (stream.totals()?, stream.id_at(0)?.unwrap_or_default());
        Ok(Progress { totals, len: stream.len(), first })
    }

    /// Whether no entry was deleted between those that there are.
    fn is_gapless(&self) -> bool {
        self.totals.deleted == StreamId::MIN || self.totals.deleted < self.first
    }

    /// How many entries had been added when that of `id` was; `None` when that cannot be told.
    pub(crate) fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        let Progress { totals: Totals { last, added, .. }, len, first } = *self;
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

    /// Whether an entry may have been deleted at `id` or behind it.
    fn has_gap_from(&self, id: StreamId) -> bool {
        self.len > 0 && !self.is_gapless() && id <= self.totals.deleted
    }

    /// The number of entries that a client says a group has read, capped at the possible number. Engines before
    /// [`NO_MORE_THAN_ADDED`] believe any number.
    pub(crate) fn read_by_word(
        totals: &Totals,
        said: Option<u64>,
        engine_version: u16,
    ) -> Option<u64> {
        match engine_version < NO_MORE_THAN_ADDED {
            true => said,
            false => said.map(|read| read.min(totals.added)),
        }
    }

    /// A group has read the next entry, which is that of `id`: how many that makes.
    pub(crate) fn after_reading(
        &self,
        group: &Group,
        id: StreamId,
        engine_version: u16,
    ) -> Option<u64> {
        // Entries that were trimmed before the group came to them do not count as read.
        let has_passed_some = engine_version >= NO_MORE_THAN_ADDED && group.last < self.first;
        match group.entries_read {
            Some(read) if !self.has_gap_from(id) && !has_passed_some => Some(read.wrapping_add(1)),
            known if self.totals.added == 0 => known,
            _ => self.entries_up_to(id),
        }
    }

    /// The place of the last entry that a group has read, if its count is right and no later entry was deleted.
    pub(crate) fn likely_place(&self, group: &Group) -> Option<u64> {
        let unread = self.totals.added.checked_sub(group.entries_read?)?;
        self.len.checked_sub(unread)?.checked_sub(1)
    }

    /// How many entries a group has still to read; `None` when that cannot be told.
    pub(crate) fn lag(&self, group: &Group) -> Option<i64> {
        let read = match group.entries_read {
            _ if self.totals.added == 0 || self.len == 0 => return Some(0),
            // Whatever it was said to have read.
            _ if self.is_gapless() && group.last < self.first => return Some(self.len as i64),
            Some(read) if !self.has_gap_from(group.last) => read,
            _ => self.entries_up_to(group.last)?,
        };
        Some(self.totals.added.wrapping_sub(read) as i64)
    }
}
