//! XACK and XPENDING: the pending entries list (PEL).

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::number::IntText;
use cairn_protocol::resp::{Argv, Writer};

use super::{DeferredArray, clamp_deliveries, int, no_group, parse_ids};
use crate::base::failure::Outcome;
use crate::keyspace::{Growth, ReadContext, WriteContext};
use crate::values::stream::group::{Group, Groups, NO_CONSUMER};
use crate::values::stream::group_edit::GroupEdit;
use crate::values::stream::id::{RangeEnd, StreamId};

/// XACK key group id [id ...]
pub(crate) fn xack(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, group) = (cx.key(&argv[1]), &argv[2]);
    let pending = cx.read_stream(&key, |stream| {
        let Some(groups) = stream.groups() else { return Ok(Vec::new()) };
        let Some(found) = groups.group(group)? else { return Ok(Vec::new()) };
        let all: BTreeSet<StreamId> = parse_ids(argv.iter().skip(3))?.into_iter().collect();
        let mut pending = Vec::with_capacity(all.len());
        for id in all {
            pending.extend(groups.pending(found.number, id)?.map(|pending| (id, pending)));
        }
        Ok(pending)
    })?;
    let pending = pending.unwrap_or_default();
    if !pending.is_empty() {
        cx.change_stream(&key, Growth::Unchecked, |edit| {
            if let Some(mut ledger) = GroupEdit::open(edit, group)? {
                pending.iter().try_for_each(|(id, pending)| ledger.remove(*id, *pending))?;
                ledger.close()?;
            }
            Ok(((), true))
        })?;
    }
    w.int(pending.len() as i64);
    Ok(())
}

/// The filter of XPENDING's extended form.
struct Filter<'a> {
    first: StreamId,
    last: StreamId,
    count: u64,
    idle_ms: u64,
    consumer: Option<&'a [u8]>,
}

impl<'a> Filter<'a> {
    /// Parses `[IDLE min-idle-time] start end count [consumer]`.
    fn parse(argv: Argv<'a>) -> Outcome<Option<Filter<'a>>> {
        if argv.len() == 3 {
            return Ok(None);
        }
        if !(6..=9).contains(&argv.len()) {
            return Err(WireError::Syntax.into());
        }
        let (mut at, mut idle_ms) = (3, 0);
        if argv[3].eq_ignore_ascii_case(b"IDLE") {
            idle_ms = u64::try_from(int(&argv[4])?).unwrap_or(0);
            if argv.len() < 8 {
                return Err(WireError::Syntax.into());
            }
            at = 5;
        }
        let count = u64::try_from(int(&argv[at + 2])?).unwrap_or(0);
        let first = RangeEnd::parse(&argv[at], 0)?.first()?;
        let last = RangeEnd::parse(&argv[at + 1], u64::MAX)?.last()?;
        Ok(Some(Filter { first, last, count, idle_ms, consumer: argv.get(at + 3) }))
    }
}

/// XPENDING key group [[IDLE min-idle-time] start end count [consumer]]
pub(crate) fn xpending(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let filter = Filter::parse(argv)?;
    let (key, name) = (&argv[1], &argv[2]);
    let groups = cx.stream(key)?.and_then(|stream| stream.groups());
    let found = match groups {
        Some(groups) => groups.group(name)?.map(|group| (groups, group)),
        None => None,
    };
    let Some((groups, group)) = found else { return Err(no_group(key, name)) };
    match filter {
        None => {
            cx.check_element_budget(group.consumers)?;
            summary(groups, &group, w)
        }
        Some(filter) => list(cx, groups, &group, &filter, w),
    }
}

/// Writes the summary form: the count, the ID range and the count per consumer.
fn summary(groups: Groups<'_>, group: &Group, w: &mut Writer<'_>) -> Outcome {
    w.array(4);
    w.int(group.pending as i64);
    let mut first = None;
    groups.each_pending(group.number, StreamId::MIN, &mut |(id, _)| {
        first = Some(id);
        Ok(false)
    })?;
    let (Some(first), Some(last)) = (first, groups.last_pending(group.number)?) else {
        w.null();
        w.null();
        w.null_array();
        return Ok(());
    };
    first.reply(w);
    last.reply(w);
    let mut consumers = DeferredArray::new(w);
    groups.each_consumer(group.number, &mut |(name, consumer)| {
        if consumer.pending > 0 {
            let mut w = consumers.next();
            w.array(2);
            w.bulk(name);
            w.bulk(IntText::unsigned(consumer.pending).as_bytes());
        }
        Ok(true)
    })?;
    consumers.reply(w);
    Ok(())
}

fn list(
    cx: &ReadContext<'_>,
    groups: Groups<'_>,
    group: &Group,
    filter: &Filter<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let consumer = match filter.consumer {
        Some(name) => match groups.consumer(group.number, name)? {
            Some(consumer) => Some(consumer),
            None => {
                w.array(0);
                return Ok(());
            }
        },
        None => None,
    };
    let max = consumer.map_or(group.pending, |consumer| consumer.pending);
    cx.check_element_budget(if filter.idle_ms > 0 { max } else { max.min(filter.count) })?;
    let (mut found, mut left) = (DeferredArray::new(w), filter.count);
    // Neighbors were usually delivered together.
    let mut owner = (NO_CONSUMER, &b""[..]);
    let mut show = |id: StreamId, known| {
        if left == 0 || id > filter.last {
            return Ok(false);
        }
        let pending = match known {
            Some(pending) => pending,
            None => match groups.pending(group.number, id)? {
                Some(pending) => pending,
                None => return Ok(true),
            },
        };
        let idle_ms = cx.now_ms.saturating_sub(pending.delivered_ms);
        if idle_ms >= filter.idle_ms {
            left -= 1;
            let mut w = found.next();
            w.array(4);
            id.reply(&mut w);
            if owner.0 != pending.consumer {
                owner = (pending.consumer, groups.name_of(group.number, pending.consumer)?);
            }
            w.bulk(owner.1);
            // An entry released by XNACK has no idle time.
            w.int(if pending.consumer == NO_CONSUMER { -1 } else { idle_ms as i64 });
            w.int(clamp_deliveries(pending.deliveries));
        }
        Ok(left > 0)
    };
    match consumer {
        None => groups.each_pending(group.number, filter.first, &mut |(id, pending)| {
            show(id, Some(pending))
        })?,
        Some(consumer) => {
            let (number, first) = (consumer.number, filter.first);
            groups.each_consumer_pending(group.number, number, first, &mut |id| show(id, None))?;
        }
    }
    found.reply(w);
    Ok(())
}
