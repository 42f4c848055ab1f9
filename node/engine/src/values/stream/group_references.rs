//! Checks and removes references to entries across all consumer groups of a stream.

use super::group::{Group, Groups};
use super::group_edit::GroupEdit;
use super::id::StreamId;
use super::{Stream, StreamEdit};
use crate::values::hashes_and_sets::EditError;

/// All groups of a stream, loaded for acknowledgement checks.
pub(crate) struct AckChecker<'a>(Option<(Groups<'a>, Vec<Group>)>);

impl<'a> AckChecker<'a> {
    pub(crate) fn of(stream: &Stream<'a>) -> cairn_store::Result<AckChecker<'a>> {
        let Some(groups) = stream.groups() else { return Ok(AckChecker(None)) };
        let mut all = Vec::new();
        groups.each_group(&mut |(_, group)| {
            all.push(group);
            Ok(true)
        })?;
        Ok(AckChecker(Some((groups, all))))
    }

    /// Whether every group has read and acknowledged the entry.
    pub(crate) fn is_acked_by_all(&self, id: StreamId) -> cairn_store::Result<bool> {
        let Some((groups, all)) = &self.0 else { return Ok(true) };
        for group in all {
            if id > group.last || groups.pending(group.number, id)?.is_some() {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

/// Removes `ids` from the PELs of all groups. Returns whether any was pending.
pub(crate) fn remove_from_pels(
    edit: &mut StreamEdit<'_, '_>,
    ids: &[StreamId],
) -> Result<bool, EditError> {
    let mut names = Vec::new();
    if let Some(groups) = edit.stream()?.groups() {
        groups.each_group(&mut |(name, group)| {
            if group.pending > 0 {
                names.push(name.to_vec());
            }
            Ok(true)
        })?;
    }
    let mut has_changed = false;
    for name in &names {
        let Some(mut ledger) = GroupEdit::open(edit, name)? else { continue };
        let before = ledger.group.pending;
        for id in ids {
            if let Some(pending) = ledger.pending(*id)? {
                ledger.remove(*id, pending)?;
            }
        }
        if ledger.group.pending != before {
            ledger.close()?;
            has_changed = true;
        }
    }
    Ok(has_changed)
}
