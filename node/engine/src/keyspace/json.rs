//! Reads and updates JSON documents in either representation.

use cairn_protocol::WireError;
use cairn_protocol::command::Flags;
use cairn_store::{Encoding, Key, Meta, Type};

use super::{ReadContext, RootHold, Touch, WriteContext};
use crate::base::failure::Outcome;
use crate::values::json::{Document, DocumentChange, Node, PathBudget, WHOLE_BYTES_MAX};

/// A document change that has been computed but not yet applied.
pub(crate) struct PlannedChange {
    pub(crate) change: DocumentChange,
    /// The key's expiry time, which is preserved.
    deadline_ms: Option<u64>,
    /// The key's current accounted size.
    held_bytes: u64,
}

impl PlannedChange {
    fn growth(&self, key: &Key<'_>) -> u64 {
        let cost = self.change.cost(key.bytes.len());
        if let DocumentChange::Whole(_) = self.change {
            cost.saturating_sub(self.held_bytes)
        } else {
            cost
        }
    }
}

impl<'a> ReadContext<'a> {
    /// Returns the JSON document at `key`, or `None` if the key is missing or expired.
    #[inline]
    pub(crate) fn document(&mut self, key: &[u8]) -> Outcome<Option<Document<'a>>> {
        match self.find(key, Touch::Use)? {
            Some(record) => {
                Ok(Some(Document::open(&self.view, &record)?.ok_or(WireError::WrongType)?))
            }
            None => Ok(None),
        }
    }

    /// Returns this reader's work budget for a document.
    pub(crate) fn work_for(&self, root: &Node<'_>) -> PathBudget {
        if self.hold == RootHold::Lock {
            PathBudget::under_lock()
        } else {
            PathBudget::for_document(root)
        }
    }
}

impl WriteContext<'_> {
    /// Calls `plan` with the key's document, if any, and returns the change without applying it.
    #[inline]
    pub(crate) fn plan_document(
        &mut self,
        key: &Key<'_>,
        mut plan: impl FnMut(Option<&Document<'_>>) -> Outcome<Option<DocumentChange>>,
    ) -> Outcome<Option<PlannedChange>> {
        let found = self.find_in(self.db, key, |view, record| {
            let document = Document::open(view, record)?.ok_or(WireError::WrongType)?;
            Ok((plan(Some(&document))?, record.deadline_ms(), record.bytes()))
        })?;
        let (change, deadline_ms, held_bytes) = match found {
            Some(found) => found,
            None => (plan(None)?, None, 0),
        };
        Ok(change.map(|change| PlannedChange { change, deadline_ms, held_bytes }))
    }

    /// Plans and applies a change. Returns whether there was one.
    #[inline]
    pub(crate) fn change_document(
        &mut self,
        key: &Key<'_>,
        plan: impl FnMut(Option<&Document<'_>>) -> Outcome<Option<DocumentChange>>,
    ) -> Outcome<bool> {
        let Some(planned) = self.plan_document(key, plan)? else { return Ok(false) };
        self.change_documents(&[(*key, planned)]).map(|()| true)
    }

    /// Applies changes to distinct keys, or none if they do not all fit.
    #[inline]
    pub(crate) fn change_documents(&mut self, changes: &[(Key<'_>, PlannedChange)]) -> Outcome {
        changes.iter().try_for_each(|(key, _)| self.store.check_key("a key", key.bytes))?;
        match self.command.spec().flags.contains(Flags::DENYOOM) {
            true => self.reserve(changes.iter().map(|(key, planned)| planned.growth(key)).sum())?,
            // Even a removal can grow the document, by converting a packed array to the larger
            // general form.
            false => self.admission.reset_headroom(),
        }
        let mut changes = changes.iter();
        changes.try_for_each(|(key, planned)| {
            self.write_document(key, &planned.change, planned.deadline_ms)
        })
    }

    /// Applies an already admitted change. A whole document replaces the key's value.
    #[inline]
    pub(crate) fn write_document(
        &mut self,
        key: &Key<'_>,
        change: &DocumentChange,
        deadline_ms: Option<u64>,
    ) -> Outcome {
        let meta = Meta { ty: Type::Json, encoding: Encoding::Raw, deadline_ms };
        match change {
            DocumentChange::Whole(bytes) if bytes.len() <= WHOLE_BYTES_MAX => {
                self.put(key, meta, bytes)
            }
            DocumentChange::Whole(_) => {
                Ok(self.build(key, meta, |edit| change.write_chunks(edit))?)
            }
            DocumentChange::Parts { .. } => {
                Ok(self.edit(key, |edit| change.write_chunks(edit).map(|()| ((), true)))?)
            }
        }
    }
}
