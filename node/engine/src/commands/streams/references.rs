//! Deleting entries that consumer groups reference: XDELEX, XACKDEL, and the related options of
//! XADD and XTRIM.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Key;

use super::{has_group, ids};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::observe::events::Named;
use crate::values::members::Stop;
use crate::values::stream::StreamEdit;
use crate::values::stream::id::StreamId;
use crate::values::stream::ledger::Ledger;
use crate::values::stream::readers::{Readers, forget};

/// How deleting an entry treats its references in consumer groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum References {
    /// KEEPREF: delete the entry, but leave it pending.
    #[default]
    Keep,
    /// DELREF: delete the entry, and remove it from every group's PEL.
    Delete,
    /// ACKED: delete the entry only if all groups have read and acknowledged it.
    Acked,
}

impl References {
    /// Parses KEEPREF, DELREF or ACKED.
    pub(super) fn named(option: &[u8]) -> Option<References> {
        let is = |name: &[u8]| option.eq_ignore_ascii_case(name);
        match () {
            () if is(b"KEEPREF") => Some(References::Keep),
            () if is(b"DELREF") => Some(References::Delete),
            () if is(b"ACKED") => Some(References::Acked),
            () => None,
        }
    }
}

/// The result for one ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fate {
    /// The entry does not exist, or was not pending in the group.
    Unknown,
    Deleted,
    /// Some group has not read or acknowledged the entry.
    Stays,
}

/// `[KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
struct Request {
    references: References,
    /// Where the ids begin, and how many there are.
    ids: (usize, usize),
}

impl Request {
    fn parse(argv: Argv<'_>, mut at: usize) -> Outcome<Request> {
        let (mut references, mut ids) = (None, None);
        while let Some(word) = argv.get(at) {
            let more = argv.len() - 1 - at;
            let option = References::named(word).filter(|_| references.is_none());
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
        Ok(Request { references: references.unwrap_or_default(), ids })
    }

    fn ids(&self, argv: Argv<'_>) -> Outcome<Vec<StreamId>> {
        let (first, count) = self.ids;
        ids(argv.iter().skip(first).take(count))
    }
}

/// Deletes the entries that `references` allows, and returns the result for each ID.
fn delete(
    edit: &mut StreamEdit<'_, '_>,
    ids: &[StreamId],
    references: References,
) -> Result<Vec<Fate>, Stop> {
    let stream = edit.stream()?;
    let (readers, mut found, mut fates) = (Readers::of(&stream)?, BTreeSet::new(), Vec::new());
    for id in ids {
        let fate = if references == References::Acked && !readers.have_done_with(*id)? {
            Fate::Stays
        } else {
            let sought = stream.seek(*id)?;
            let is_new = sought.is_there && found.insert((sought.place, *id));
            if is_new { Fate::Deleted } else { Fate::Unknown }
        };
        fates.push(fate);
    }
    if let Some((_, last)) = found.last() {
        let mut totals = stream.totals()?;
        let places: Vec<u64> = found.iter().map(|(place, _)| *place).collect();
        edit.remove_each(&places)?;
        totals.deleted = totals.deleted.max(*last);
        edit.set_totals(totals)?;
    }
    Ok(fates)
}

/// Replies with each result, and emits the keyspace event.
fn answer(cx: &WriteContext<'_>, key: &Key<'_>, fates: &[Fate], w: &mut Writer<'_>) {
    w.array(fates.len());
    for fate in fates {
        w.int(match fate {
            Fate::Unknown => -1,
            Fate::Deleted => 1,
            Fate::Stays => 2,
        });
    }
    if fates.contains(&Fate::Deleted) {
        cx.note_event(&Named::XDEL, key);
    }
}

/// XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) fn xdelex(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    let is_there = cx.read_stream(&key, |_| Ok(()))?.is_some();
    let request = Request::parse(argv, 2)?;
    if !is_there {
        answer(cx, &key, &vec![Fate::Unknown; request.ids.1], w);
        return Ok(());
    }
    let (ids, references) = (request.ids(argv)?, request.references);
    let fates = cx.change_stream(&key, Growth::Unasked, |edit| {
        let fates = delete(edit, &ids, references)?;
        let is_forgotten = references == References::Delete && forget(edit, &ids)?;
        let has_changed = is_forgotten || fates.contains(&Fate::Deleted);
        Ok((fates, has_changed))
    })?;
    answer(cx, &key, &fates, w);
    Ok(())
}

/// XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]
pub(crate) fn xackdel(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, group) = (cx.key(&argv[1]), &argv[2]);
    let has_group = has_group(cx, &argv[1], group)?;
    let request = Request::parse(argv, 3)?;
    if !has_group {
        answer(cx, &key, &vec![Fate::Unknown; request.ids.1], w);
        return Ok(());
    }
    let (ids, references) = (request.ids(argv)?, request.references);
    let fates = cx.change_stream(&key, Growth::Unasked, |edit| {
        let mut acked = BTreeSet::new();
        let Some(mut ledger) = Ledger::open(edit, group)? else { return Ok((Vec::new(), false)) };
        // Mark the IDs that were pending. A repeated ID is no longer pending the second time.
        let mut fates = vec![Fate::Unknown; ids.len()];
        for (fate, id) in fates.iter_mut().zip(&ids) {
            if let Some(pending) = ledger.pending(*id)? {
                ledger.remove(*id, pending)?;
                acked.insert(*id);
                *fate = Fate::Deleted;
            }
        }
        ledger.close()?;
        let acked: Vec<StreamId> = acked.into_iter().collect();
        let deleted = delete(edit, &acked, references)?;
        if references == References::Delete {
            forget(edit, &acked)?;
        }
        // An entry that was already deleted counts as deleted.
        for (fate, id) in fates.iter_mut().zip(&ids).filter(|(fate, _)| **fate == Fate::Deleted) {
            let at = acked.binary_search(id).ok().and_then(|at| deleted.get(at));
            if at == Some(&Fate::Stays) {
                *fate = Fate::Stays;
            }
        }
        Ok((fates, !acked.is_empty()))
    })?;
    answer(cx, &key, &fates, w);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::Bench;

    #[test]
    fn groups_are_asked_as_by_redis() {
        Bench::new().check_all(include_str!("tests/references.txt"));
    }

    #[test]
    fn approximate_trims_that_ask_groups_take_no_whole_nodes() {
        let mut bench = Bench::new();
        for n in 1..=350 {
            bench.run(&[b"XADD", b"s", format!("{n}").as_bytes(), b"f", b"v"]);
        }
        bench.check(&[("XGROUP CREATE s g 0", "+OK")]);
        bench.run(&[b"XREADGROUP", b"GROUP", b"g", b"c", b"STREAMS", b"s", b">"]);
        bench.check(&[
            ("XTRIM s MAXLEN ~ 100 ACKED", ":0"),
            ("XACK s g 1 2 3 350", ":4"),
            ("XTRIM s MAXLEN ~ 100 ACKED LIMIT 99", ":0"),
            ("XTRIM s MAXLEN ~ 100 ACKED LIMIT 102", ":3"),
            ("XTRIM s MINID ~ 120 DELREF LIMIT 99", ":97"),
            ("XTRIM s MINID ~ 120 DELREF", ":19"),
            ("XLEN s", ":231"),
        ]);
        assert!(bench.run(&[b"XPENDING", b"s", b"g"]).starts_with(b"*4\r\n:230\r\n"));
    }
}
