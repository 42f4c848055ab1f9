//! MAXCOUNT and MAXSIZE: limits on the entries in one reply, across all streams.
//!
//! Sizes are never measured from the actual reply, because a follower writes no reply but must
//! deliver the same entries as its leader.

use cairn_protocol::resp::{Proto, Writer};

use crate::values::stream::entry::{self, Entry};

/// Accounted size of a deleted pending entry: a typical ID and a null.
const DELETED_BYTES: u64 = 31;
/// Minimum accounted size of an entry.
const ENTRY_BYTES_MIN: u64 = 16;

/// A reply's remaining budget. The entry that exhausts the bytes is still included.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ReplyBudget {
    pub(super) entries: Option<u64>,
    pub(super) bytes: Option<u64>,
}

impl ReplyBudget {
    pub(super) fn has_capacity(&self) -> bool {
        self.entries != Some(0) && self.bytes != Some(0)
    }

    /// Returns an upper bound on the entries that fit, to estimate a read's cost.
    pub(super) fn max_entries(&self) -> u64 {
        let by_size = self.bytes.map_or(u64::MAX, |bytes| bytes.div_ceil(ENTRY_BYTES_MIN));
        self.entries.unwrap_or(u64::MAX).min(by_size)
    }

    /// Charges an entry to the budget, and returns whether another may follow.
    pub(super) fn take(&mut self, value: Entry<'_>) -> cairn_store::Result<bool> {
        let mut encoded = Vec::new();
        if self.bytes.is_some() {
            entry::reply(value, &mut Writer::new(&mut encoded, Proto::Resp2))?;
        }
        self.spend(encoded.len() as u64);
        Ok(self.has_capacity())
    }

    pub(super) fn take_deleted(&mut self) {
        self.spend(DELETED_BYTES);
    }

    fn spend(&mut self, bytes: u64) {
        self.entries = self.entries.map(|left| left.saturating_sub(1));
        self.bytes = self.bytes.map(|left| left.saturating_sub(bytes));
    }
}
