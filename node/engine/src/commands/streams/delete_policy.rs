//! Deleting entries that consumer groups reference: XDELEX, XACKDEL, and the related options of
//! XADD and XTRIM.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Key;

use super::{has_group, parse_ids};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::observe::events::EventName;
use crate::values::hashes_and_sets::EditError;
use crate::values::stream::StreamEdit;
use crate::values::stream::group_edit::GroupEdit;
use crate::values::stream::group_references::{AckChecker, remove_from_pels};
use crate::values::stream::id::StreamId;

/// How deleting an entry treats its references in consumer groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum RefPolicy {
    /// KEEPREF: delete the entry, but leave it pending.
    #[default]
    Keep,
    /// DELREF: delete the entry, and remove it from every group's PEL.
    Delete,
    /// ACKED: delete the entry only if all groups have read and acknowledged it.
    Acked,
}

impl RefPolicy {
    /// Parses KEEPREF, DELREF or ACKED.
    pub(super) fn named(option: &[u8]) -> Option<RefPolicy> {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        match () {
            () if is(b"KEEPREF") => Some(RefPolicy::Keep),
            () if is(b"DELREF") => Some(RefPolicy::Delete),
            () if is(b"ACKED") => Some(RefPolicy::Acked),
            () => None,
        }
    }
}

/// The result for one ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DeleteResult {
    /// The entry does not exist, or was not pending in the group.
    Unknown,
    Deleted,
    /// Some group has not read or acknowledged the entry.
    StillReferenced,
}

/// `[KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
struct DeleteRequest {
    references: RefPolicy,
    /// Argument index of the first ID, and the number of IDs.
    ids: (usize, usize),
}

impl DeleteRequest {
    fn parse(argv: Argv<'_>, mut at: usize) -> Outcome<DeleteRequest> {
        let (mut references, mut ids) = (None, None);
        while let Some(word) = argv.get(at) {
            let more = argv.len() - 1 - at;
            let option = RefPolicy::named(word).filter(|_| references.is_none());
            if option.is_some() {
                references = option;
            } else if word.eq_ignore_ascii_case(b"IDS") && more > 0 {
                let count = parse_i64(&argv[at + 1]).filter(|count| *count > 0);
                let count =
                    count.ok_or(Failure::reply("ERR Number of IDs must be a positive integer"))?;
                let count = usize::try_from(count).ok().filter(|count| *count < more);
                let count = count.ok_or(Failure::reply(
                    "ERR The `numids` parameter must match the number of arguments",
                ))?;
                ids = Some((at + 2, count));
                at += 1 + count;
            } else {
                return Err(WireError::Syntax.into());
            }
            at += 1;
        }
        let ids = ids.ok_or(WireError::Syntax)?;
        Ok(DeleteRequest { references: references.unwrap_or_default(), ids })
    }

    fn ids(&self, argv: Argv<'_>) -> Outcome<Vec<StreamId>> {
        let (first, count) = self.ids;
        parse_ids(argv.iter().skip(first).take(count))
    }
}

/// Deletes the entries that `references` allows, and returns the result for each ID.
fn delete(
    edit: &mut StreamEdit<'_, '_>,
    ids: &[StreamId],
    references: RefPolicy,
) -> Result<Vec<DeleteResult>, EditError> {
    let stream = edit.stream()?;
    let (readers, mut found, mut fates) = (AckChecker::of(&stream)?, BTreeSet::new(), Vec::new());
    for id in ids {
        let fate = if references == RefPolicy::Acked && !readers.is_acked_by_all(*id)? {
            DeleteResult::StillReferenced
        } else {
            let sought = stream.seek(*id)?;
            let is_new = sought.is_there && found.insert((sought.place, *id));
            if is_new { DeleteResult::Deleted } else { DeleteResult::Unknown }
        };
        fates.push(fate);
    }
    if let Some((_, last)) = found.last() {
        let mut totals = stream.metadata()?;
        let places: Vec<u64> = found.iter().map(|(place, _)| *place).collect();
        edit.remove_each(&places)?;
        totals.deleted = totals.deleted.max(*last);
        edit.set_metadata(totals)?;
    }
    Ok(fates)
}

/// Replies with each result, and emits the keyspace event.
fn reply_results(cx: &WriteContext<'_>, key: &Key<'_>, fates: &[DeleteResult], w: &mut Writer<'_>) {
    w.array(fates.len());
    for fate in fates {
        w.int(match fate {
            DeleteResult::Unknown => -1,
            DeleteResult::Deleted => 1,
            DeleteResult::StillReferenced => 2,
        });
    }
    if fates.contains(&DeleteResult::Deleted) {
        cx.emit_event(&EventName::XDEL, key);
    }
}

/// XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) fn xdelex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    let exists = cx.read_stream(&key, |_| Ok(()))?.is_some();
    let request = DeleteRequest::parse(argv, 2)?;
    if !exists {
        reply_results(cx, &key, &vec![DeleteResult::Unknown; request.ids.1], w);
        return Ok(());
    }
    let (ids, references) = (request.ids(argv)?, request.references);
    let fates = cx.change_stream(&key, Growth::Unchecked, |edit| {
        let fates = delete(edit, &ids, references)?;
        let is_forgotten = references == RefPolicy::Delete && remove_from_pels(edit, &ids)?;
        let has_changed = is_forgotten || fates.contains(&DeleteResult::Deleted);
        Ok((fates, has_changed))
    })?;
    reply_results(cx, &key, &fates, w);
    Ok(())
}

/// XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) fn xackdel(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, group) = (cx.key(&argv[1]), &argv[2]);
    let has_group = has_group(cx, &argv[1], group)?;
    let request = DeleteRequest::parse(argv, 3)?;
    if !has_group {
        reply_results(cx, &key, &vec![DeleteResult::Unknown; request.ids.1], w);
        return Ok(());
    }
    let (ids, references) = (request.ids(argv)?, request.references);
    let fates = cx.change_stream(&key, Growth::Unchecked, |edit| {
        let mut acked = BTreeSet::new();
        let Some(mut ledger) = GroupEdit::open(edit, group)? else {
            return Ok((Vec::new(), false));
        };
        // Mark the IDs that were pending. A repeated ID is no longer pending the second time.
        let mut fates = vec![DeleteResult::Unknown; ids.len()];
        for (fate, id) in fates.iter_mut().zip(&ids) {
            if let Some(pending) = ledger.pending(*id)? {
                ledger.remove(*id, pending)?;
                acked.insert(*id);
                *fate = DeleteResult::Deleted;
            }
        }
        ledger.close()?;
        let acked: Vec<StreamId> = acked.into_iter().collect();
        let deleted = delete(edit, &acked, references)?;
        if references == RefPolicy::Delete {
            remove_from_pels(edit, &acked)?;
        }
        // An entry that was already deleted counts as deleted.
        for (fate, id) in
            fates.iter_mut().zip(&ids).filter(|(fate, _)| **fate == DeleteResult::Deleted)
        {
            let at = acked.binary_search(id).ok().and_then(|at| deleted.get(at));
            if at == Some(&DeleteResult::StillReferenced) {
                *fate = DeleteResult::StillReferenced;
            }
        }
        Ok((fates, !acked.is_empty()))
    })?;
    reply_results(cx, &key, &fates, w);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    #[test]
    fn reference_options_match_redis() {
        TestEngine::new().check_all(include_str!("tests/references.txt"));
    }

    #[test]
    fn approximate_trim_with_references_works_per_entry() {
        let mut fixture = TestEngine::new();
        for n in 1..=350 {
            fixture.run(&[b"XADD", b"s", format!("{n}").as_bytes(), b"f", b"v"]);
        }
        fixture.check(&[("XGROUP CREATE s g 0", "+OK")]);
        fixture.run(&[b"XREADGROUP", b"GROUP", b"g", b"c", b"STREAMS", b"s", b">"]);
        fixture.check(&[
            ("XTRIM s MAXLEN ~ 100 ACKED", ":0"),
            ("XACK s g 1 2 3 350", ":4"),
            ("XTRIM s MAXLEN ~ 100 ACKED LIMIT 99", ":0"),
            ("XTRIM s MAXLEN ~ 100 ACKED LIMIT 102", ":3"),
            ("XTRIM s MINID ~ 120 DELREF LIMIT 99", ":97"),
            ("XTRIM s MINID ~ 120 DELREF", ":19"),
            ("XLEN s", ":231"),
        ]);
        assert!(fixture.run(&[b"XPENDING", b"s", b"g"]).starts_with(b"*4\r\n:230\r\n"));
    }
}
