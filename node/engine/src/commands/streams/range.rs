//! Reading entries by id.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};

use super::int;
use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::values::stream::entry;
use crate::values::stream::id::{RangeEnd, StreamId};

/// XLEN key
pub(crate) fn xlen(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let stream = cx.stream(&argv[1])?;
    w.int(stream.map_or(0, |stream| stream.len() as i64));
    Ok(())
}

/// XRANGE key start end [COUNT count]
pub(crate) fn xrange(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    range(cx, argv, [&argv[2], &argv[3]], false, w)
}

/// XREVRANGE key end start [COUNT count]
pub(crate) fn xrevrange(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    range(cx, argv, [&argv[3], &argv[2]], true, w)
}

fn range(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    [start, end]: [&[u8]; 2],
    reverse: bool,
    w: &mut Writer<'_>,
) -> Outcome {
    let first = RangeEnd::parse(start, 0)?.first()?;
    let last = RangeEnd::parse(end, u64::MAX)?.last()?;
    let (mut count, mut args) = (None, Args::new(argv, 4));
    while !args.is_empty() {
        let given = args.keyword_with_value("COUNT").ok_or(WireError::Syntax)?;
        count = Some(u64::try_from(int(given)?).unwrap_or(0));
    }
    let Some(stream) = cx.stream(&argv[1])? else {
        w.array(0);
        return Ok(());
    };
    if count == Some(0) {
        w.null_array();
        return Ok(());
    }
    let from = if first == StreamId::MIN { 0 } else { stream.seek(first)?.place };
    let to = match last.next() {
        Some(after) => stream.seek(after)?.place,
        None => stream.len(),
    };
    let count = to.saturating_sub(from).min(count.unwrap_or(u64::MAX));
    cx.check_element_budget(count)?;
    w.array(count as usize);
    if count > 0 {
        let begin = if reverse { to - 1 } else { from };
        stream.walk(begin, count, reverse, &mut |value| entry::reply(value, w).map(|()| true))?;
    }
    Ok(())
}
