//! XADD, XCFGSET and XSETID.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Store;

use super::int;
use super::remove::{Options, trim};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::observe::events::EventName;
use crate::values::stream::id::{IdArg, StreamId};
use crate::values::stream::idempotent_producers::{
    DedupLimits, IdempotencyKey, Producers, cost_of_id,
};
use crate::values::stream::{Stream, StreamEdit, entry};

const NOT_GREATER: &str =
    "ERR The ID specified in XADD is equal or smaller than the target stream top item";

/// XADD key [NOMKSTREAM] [KEEPREF | DELREF | ACKED]
/// [IDMPAUTO producer | IDMP producer id] [<MAXLEN | MINID> [= | ~] threshold [LIMIT count]]
/// <* | id> field value [field value ...]
pub(crate) fn xadd(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let options = Options::parse(&cx.store.view(), argv, true)?;
    let first = options.end + 1;
    let strings = argv.len().saturating_sub(first);
    if strings < 2 || strings % 2 == 1 {
        return Err(WireError::WrongArity("xadd").into());
    }
    if options.id == Some(IdArg::Id(StreamId::MIN)) {
        return Err(Failure::reply("ERR The ID specified in XADD must be greater than 0-0"));
    }
    let key = cx.key(&argv[1]);
    let found = cx.find_in(cx.db, &key, |view, record| {
        let tree_at = record.value().is_tree().then_some(record.offset());
        Ok((Stream::of(view, record)?.metadata()?, tree_at))
    })?;
    if found.is_none() && options.no_mkstream {
        w.null();
        return Ok(());
    }
    let (before, tree_at) = found.unwrap_or_default();
    let id = next_id(before.last, options.id, cx.now_ms)?;
    let strings = argv.slice_from(first);
    let mut cost = Store::element_cost(entry::encoded_len(id, strings.iter()));
    let sent = options.producer.map(|(producer, has_id)| match has_id {
        true => IdempotencyKey::new(&argv[producer], &argv[producer + 1]),
        false => IdempotencyKey::with_content(&argv[producer], argv.iter().skip(first)),
    });
    if sent.is_some() {
        cost += cost_of_id();
    }
    let now_ms = cx.now_ms;
    let append = |edit: &mut StreamEdit<'_, '_>| {
        if let Some(sent) = &sent
            && let Some(known) = Producers::deduplicate(edit, sent, id, now_ms)?
        {
            return Ok(((known, 0), false));
        }
        let mut totals = before;
        edit.push(id, strings.iter())?;
        totals.last = id;
        totals.added = totals.added.wrapping_add(1);
        let trimmed = trim(edit, &totals, options.trim)?;
        edit.set_metadata(totals)?;
        Ok(((id, trimmed), true))
    };
    let (id, trimmed) = match tree_at {
        Some(found) => cx.change_stream_tree(&key, found, Growth::Reserved(cost), append)?,
        None => cx.change_stream(&key, Growth::Reserved(cost), append)?,
    };
    id.reply(w);
    if trimmed > 0 {
        cx.emit_event(&EventName::XTRIM, &key);
    }
    Ok(())
}

/// Returns the ID for a new entry after `last`.
fn next_id(last: StreamId, requested: Option<IdArg>, now_ms: u64) -> Outcome<StreamId> {
    let Some(next) = last.next() else {
        return Err(Failure::reply(
            "ERR The stream has exhausted the last possible ID, unable to add more items",
        ));
    };
    let id = match requested {
        None if now_ms > last.ms => StreamId { ms: now_ms, seq: 0 },
        None => next,
        Some(IdArg::Next(ms)) if ms == last.ms => next,
        Some(IdArg::Next(ms)) => StreamId { ms, seq: 0 },
        Some(IdArg::Id(id)) => id,
    };
    let is_of_time = !matches!(requested, Some(IdArg::Next(ms)) if id.ms != ms);
    if id > last && is_of_time { Ok(id) } else { Err(Failure::reply(NOT_GREATER)) }
}

/// XCFGSET key [IDMP-DURATION seconds] [IDMP-MAXSIZE ids]
pub(crate) fn xcfgset(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let key = cx.key(&argv[1]);
    if cx.read_stream(&key, |_| Ok(()))?.is_none() {
        return Err(WireError::NoSuchKey.into());
    }
    let mut args = Args::new(argv, 2);
    let (mut duration_s, mut ids_max) = (None, None);
    while !args.is_empty() {
        let (into, text, max, error) =
            if let Some(seconds) = args.keyword_with_value("IDMP-DURATION") {
                let error = "ERR IDMP-DURATION must be between 1 and 86400 seconds";
                (&mut duration_s, seconds, DedupLimits::MAX.duration_s, error)
            } else if let Some(ids) = args.keyword_with_value("IDMP-MAXSIZE") {
                let error = "ERR IDMP-MAXSIZE must be between 1 and 10000 entries";
                (&mut ids_max, ids, DedupLimits::MAX.ids_max, error)
            } else {
                return Err(WireError::Syntax.into());
            };
        let number = u64::try_from(int(text)?).ok().filter(|number| (1..=max).contains(number));
        *into = Some(number.ok_or(Failure::reply(error))?);
    }
    if duration_s.or(ids_max).is_none() {
        return Err(Failure::reply("ERR At least one parameter must be specified"));
    }
    cx.change_stream(&key, Growth::Reserved(cost_of_id()), |edit| {
        Producers::set_limits(edit, duration_s, ids_max)?;
        Ok(((), true))
    })?;
    w.ok();
    Ok(())
}

/// XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]
pub(crate) fn xsetid(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let last = StreamId::parse(&argv[2], 0)?;
    let (mut added, mut deleted) = (None, StreamId::MIN);
    let mut args = Args::new(argv, 3);
    while !args.is_empty() {
        if let Some(count) = args.keyword_with_value("ENTRIESADDED") {
            let count = u64::try_from(int(count)?);
            added = Some(count.map_err(|_| Failure::reply("ERR entries_added must be positive"))?);
        } else if let Some(id) = args.keyword_with_value("MAXDELETEDID") {
            deleted = StreamId::parse(id, 0)?;
            if last < deleted {
                return Err(Failure::reply(
                    "ERR The ID specified in XSETID is smaller than the provided \
                     max_deleted_entry_id",
                ));
            }
        } else {
            return Err(WireError::Syntax.into());
        }
    }
    let key = cx.key(&argv[1]);
    let known = cx.read_stream(&key, |stream| {
        let top = stream.id_at(stream.len().saturating_sub(1))?;
        Ok((stream.metadata()?, stream.len(), top))
    })?;
    let Some((known, len, top)) = known else { return Err(WireError::NoSuchKey.into()) };
    if last < known.deleted {
        return Err(Failure::reply(
            "ERR The ID specified in XSETID is smaller than current max_deleted_entry_id",
        ));
    }
    if top.is_some_and(|top| last < top) {
        return Err(Failure::reply(
            "ERR The ID specified in XSETID is smaller than the target stream top item",
        ));
    }
    if top.is_some() && added.is_some_and(|added| added < len) {
        return Err(Failure::reply(
            "ERR The entries_added specified in XSETID is smaller than the target stream length",
        ));
    }
    // The metadata of a packed stream may grow by a few words.
    cx.change_stream(&key, Growth::Reserved(64), |edit| {
        let mut totals = edit.stream()?.metadata()?;
        totals.last = last;
        totals.added = added.unwrap_or(totals.added);
        if deleted != StreamId::MIN {
            totals.deleted = deleted;
        }
        edit.set_metadata(totals)?;
        Ok(((), true))
    })?;
    w.ok();
    Ok(())
}
