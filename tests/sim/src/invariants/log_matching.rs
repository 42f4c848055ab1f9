//! Log Matching: "if two logs contain an entry with the same index and term, then the logs are
//! identical in all entries up through the given index" (Ongaro, section 3.5).
//!
//! Checked by induction: entries with the same index and term must be identical, and their
//! predecessors must have the same term.

use std::collections::BTreeMap;

use cairn_protocol::ids::{LogIndex, NodeId, Term};
use cairn_store::log::{LogId, OwnedEntry};

use super::{Observation, Result, Violation};

/// An entry's payload, and its predecessor's term if known.
struct KnownEntry {
    payload: Vec<u8>,
    before: Option<Term>,
}

/// The Log Matching checker. Records every entry seen in any log.
#[derive(Default)]
pub(super) struct LogMatching {
    known: BTreeMap<(LogIndex, Term), KnownEntry>,
    /// The last entry compared in each node's log.
    compared: BTreeMap<NodeId, LogId>,
}

const INVARIANT: &str = "log matching";

impl LogMatching {
    pub(super) fn check(&mut self, look: &Observation<'_>) -> Result {
        let (Some(first), Some(last)) = (look.log.first, look.log.last) else { return Ok(()) };
        let compared = self.compared.get(&look.id).copied();
        if compared == Some(last) {
            return Ok(());
        }
        // Resume from the last compared entry, if it is still in the log.
        let from = compared.filter(|id| id.index >= first && id.index <= last.index);
        let from = from.map_or(first, |id| id.index);
        let entries = read(look, from, last.index)?;
        let stands = entries.first().is_some_and(|e| Some(e.term) == compared.map(|id| id.term));
        let entries =
            if stands || from == first { entries } else { read(look, first, last.index)? };
        let purged = look.log.purged;
        let mut before = purged
            .filter(|id| entries.first().is_some_and(|entry| entry.index.0 == id.index.0 + 1));
        for entry in entries {
            let id = LogId::new(entry.term, entry.index);
            self.compare(look, entry, before.map(|id| id.term))?;
            before = Some(id);
        }
        self.compared.insert(look.id, last);
        Ok(())
    }

    fn compare(
        &mut self,
        look: &Observation<'_>,
        entry: OwnedEntry,
        before: Option<Term>,
    ) -> Result {
        let key = (entry.index, entry.term);
        let Some(known) = self.known.get_mut(&key) else {
            self.known.insert(key, KnownEntry { payload: entry.payload, before });
            return Ok(());
        };
        let same_before = before.is_none() || known.before.is_none() || known.before == before;
        if known.payload != entry.payload || !same_before {
            return Err(Violation {
                invariant: INVARIANT,
                what: format!(
                    "entry {} of term {} at {} follows one of term {before:?}, elsewhere one of \
                     {:?}; payloads are {}",
                    entry.index,
                    entry.term,
                    look.id,
                    known.before,
                    if known.payload == entry.payload { "equal" } else { "not equal" },
                ),
            });
        }
        known.before = known.before.or(before);
        Ok(())
    }

    /// Returns an entry's payload, if it was ever seen.
    pub(super) fn payload(&self, id: LogId) -> Option<&[u8]> {
        self.known.get(&(id.index, id.term)).map(|known| known.payload.as_slice())
    }

    pub(super) fn forget(&mut self, id: NodeId) {
        self.compared.remove(&id);
    }
}

/// Reads the entries `first..=last` from a node's log.
pub(super) fn read(
    look: &Observation<'_>,
    first: LogIndex,
    last: LogIndex,
) -> Result<Vec<OwnedEntry>> {
    let read = look.group.log().read(look.group.shard(), first..LogIndex(last.0 + 1), usize::MAX);
    read.map_err(|error| Violation {
        invariant: INVARIANT,
        what: format!("the log of {} cannot be read: {error}", look.id),
    })
}
