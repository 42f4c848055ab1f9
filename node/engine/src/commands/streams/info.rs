//! XINFO STREAM, GROUPS and CONSUMERS.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};

use super::{DeferredArray, clamp_deliveries, custom_error, text};
use crate::base::failure::Outcome;
use crate::keyspace::ReadContext;
use crate::observe::recency::consumer_id;
use crate::values::encoding_limits;
use crate::values::stream::group::{Consumer, Group, Groups};
use crate::values::stream::id::StreamId;
use crate::values::stream::idempotent_producers::Producers;
use crate::values::stream::{Progress, Stream, entry};

/// Default number of entries, and of pending entries per group and consumer, that FULL lists.
const COUNT_DEFAULT: u64 = 10;

fn require<'a>(cx: &mut ReadContext<'a>, key: &[u8]) -> Outcome<Stream<'a>> {
    cx.stream(key)?.ok_or_else(|| WireError::NoSuchKey.into())
}

/// Updates a consumer's seen time with its last poll, which may not be in the pool. `names` are the
/// stream, group and consumer.
fn with_last_poll(cx: &ReadContext<'_>, names: [&[u8]; 3], stored: Consumer) -> Consumer {
    let polled_ms = cx.recency.polled_ms(consumer_id(&cx.view, cx.db, names));
    Consumer { seen_ms: stored.seen_ms.max(polled_ms), ..stored }
}

fn int_or_null(value: Option<i64>, w: &mut Writer<'_>) {
    match value {
        Some(value) => w.int(value),
        None => w.null(),
    }
}

/// XINFO STREAM key [FULL [COUNT count]]
pub(crate) fn info_stream(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let stream = require(cx, &argv[2])?;
    let mut count = None;
    let mut args = Args::new(argv, 3);
    if !args.is_empty() {
        if !args.keyword("FULL") {
            return Err(unknown(argv));
        }
        count = Some(COUNT_DEFAULT);
        if !args.is_empty() {
            if args.left() != 2 || !args.keyword("COUNT") {
                return Err(unknown(argv));
            }
            let given = u64::try_from(args.int()?).unwrap_or(COUNT_DEFAULT);
            count = Some(if given == 0 { u64::MAX } else { given });
        }
    }
    let (totals, len) = (stream.metadata()?, stream.len());
    if let Some(count) = count {
        cx.check_element_budget(full_reply_len(&stream, count)?)?;
    }
    // Emulate Redis's node counts, assuming small entries and no XDEL.
    let node = encoding_limits::stream_node(&cx.view);
    let offset = totals.added.wrapping_sub(len) % node;
    let nodes = if len == 0 { 0 } else { (offset + len).div_ceil(node) };
    w.map(if count.is_some() { 15 } else { 16 });
    for (name, number) in
        [("length", len), ("radix-tree-keys", nodes), ("radix-tree-nodes", nodes + 1)]
    {
        w.bulk(name.as_bytes());
        w.int(number as i64);
    }
    w.bulk(b"last-generated-id");
    totals.last.reply(w);
    w.bulk(b"max-deleted-entry-id");
    totals.deleted.reply(w);
    w.bulk(b"entries-added");
    w.int(totals.added as i64);
    w.bulk(b"recorded-first-entry-id");
    stream.id_at(0)?.unwrap_or_default().reply(w);
    let (producers, tracked) = match stream.groups() {
        Some(Groups(tree)) => {
            let producers = Producers::of(tree)?;
            (producers, producers.tracked(tree, cx.now_ms)?)
        }
        None => Default::default(),
    };
    for (name, number) in [
        ("idmp-duration", producers.memory.duration_s),
        ("idmp-maxsize", producers.memory.ids_max),
        ("pids-tracked", tracked.producers),
        ("iids-tracked", tracked.ids),
        ("iids-added", producers.added),
        ("iids-duplicates", producers.repeated),
    ] {
        w.bulk(name.as_bytes());
        w.int(number as i64);
    }
    match count {
        Some(count) => reply_full((cx, &argv[2]), &stream, count, w),
        None => {
            w.bulk(b"groups");
            w.int(totals.groups as i64);
            for (name, place) in [("first-entry", 0), ("last-entry", len.saturating_sub(1))] {
                w.bulk(name.as_bytes());
                if len == 0 {
                    w.null();
                }
                stream
                    .walk(place, 1, false, &mut |value| entry::reply(value, w).map(|()| false))?;
            }
            Ok(())
        }
    }
}

fn unknown(argv: Argv<'_>) -> crate::base::failure::Failure {
    custom_error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{}'. Try XINFO HELP.",
        text(&argv[1])
    ))
}

/// Estimates the number of elements in a FULL reply.
fn full_reply_len(stream: &Stream<'_>, count: u64) -> Outcome<u64> {
    let mut size = stream.len().min(count);
    let Some(groups) = stream.groups() else { return Ok(size) };
    groups.each_group(&mut |(_, group)| {
        // Pending entries are listed for both the group and its consumers.
        let deliveries = group.pending.min(count.saturating_mul(group.consumers + 1));
        size = size.saturating_add(1 + group.consumers).saturating_add(2 * deliveries);
        Ok(true)
    })?;
    Ok(size)
}

/// Writes the entries and groups of a FULL reply.
fn reply_full(
    key: (&ReadContext<'_>, &[u8]),
    stream: &Stream<'_>,
    count: u64,
    w: &mut Writer<'_>,
) -> Outcome {
    w.bulk(b"entries");
    w.array(stream.len().min(count) as usize);
    stream.walk(0, count, false, &mut |value| entry::reply(value, w).map(|()| true))?;
    w.bulk(b"groups");
    let (mut found, progress) = (DeferredArray::new(w), Progress::of(stream)?);
    if let Some(groups) = stream.groups() {
        groups.each_group(&mut |(name, group)| {
            full_group(key, groups, name, &group, &progress, count, &mut found.next())?;
            Ok(true)
        })?;
    }
    found.reply(w);
    Ok(())
}

fn full_group(
    (cx, key): (&ReadContext<'_>, &[u8]),
    groups: Groups<'_>,
    name: &[u8],
    group: &Group,
    progress: &Progress,
    count: u64,
    w: &mut Writer<'_>,
) -> cairn_store::Result<()> {
    w.map(8);
    w.bulk(b"name");
    w.bulk(name);
    w.bulk(b"last-delivered-id");
    group.last.reply(w);
    read_and_lag(group, progress, w);
    w.bulk(b"pel-count");
    w.int(group.pending as i64);
    w.bulk(b"nacked-count");
    w.int(group.returned as i64);
    w.bulk(b"pending");
    w.array(group.pending.min(count) as usize);
    let mut left = count.min(group.pending);
    if left > 0 {
        groups.each_pending(group.number, StreamId::MIN, &mut |(id, pending)| {
            w.array(4);
            id.reply(w);
            w.bulk(groups.name_of(group.number, pending.consumer)?);
            w.int(pending.delivered_ms as i64);
            w.int(clamp_deliveries(pending.deliveries));
            left -= 1;
            Ok(left > 0)
        })?;
    }
    w.bulk(b"consumers");
    w.array(group.consumers as usize);
    groups.each_consumer(group.number, &mut |(own_name, consumer)| {
        let consumer = with_last_poll(cx, [key, name, own_name], consumer);
        full_consumer(groups, group.number, own_name, &consumer, count, w)?;
        Ok(true)
    })
}

fn full_consumer(
    groups: Groups<'_>,
    group: u64,
    name: &[u8],
    consumer: &Consumer,
    count: u64,
    w: &mut Writer<'_>,
) -> cairn_store::Result<()> {
    w.map(5);
    w.bulk(b"name");
    w.bulk(name);
    w.bulk(b"seen-time");
    w.int(consumer.seen_ms as i64);
    w.bulk(b"active-time");
    w.int(consumer.active_ms.map_or(-1, |at| at as i64));
    w.bulk(b"pel-count");
    w.int(consumer.pending as i64);
    w.bulk(b"pending");
    let mut left = consumer.pending.min(count);
    w.array(left as usize);
    if left == 0 {
        return Ok(());
    }
    groups.each_consumer_pending(group, consumer.number, StreamId::MIN, &mut |id| {
        let pending = groups.pending(group, id)?;
        w.array(3);
        id.reply(w);
        w.int(pending.map_or(0, |pending| pending.delivered_ms as i64));
        w.int(pending.map_or(0, |pending| clamp_deliveries(pending.deliveries)));
        left -= 1;
        Ok(left > 0)
    })
}

fn read_and_lag(group: &Group, progress: &Progress, w: &mut Writer<'_>) {
    w.bulk(b"entries-read");
    int_or_null(group.entries_read.map(|read| read as i64), w);
    w.bulk(b"lag");
    int_or_null(progress.lag(group), w);
}

/// XINFO GROUPS key
pub(crate) fn info_groups(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let stream = require(cx, &argv[2])?;
    let (count, progress) = (stream.metadata()?.groups, Progress::of(&stream)?);
    cx.check_element_budget(count)?;
    w.array(count as usize);
    let Some(groups) = stream.groups() else { return Ok(()) };
    groups.each_group(&mut |(name, group)| {
        w.map(6);
        w.bulk(b"name");
        w.bulk(name);
        w.bulk(b"consumers");
        w.int(group.consumers as i64);
        w.bulk(b"pending");
        w.int(group.pending as i64);
        w.bulk(b"last-delivered-id");
        group.last.reply(w);
        read_and_lag(&group, &progress, w);
        Ok(true)
    })?;
    Ok(())
}

/// XINFO CONSUMERS key group
pub(crate) fn info_consumers(
    cx: &mut ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let stream = require(cx, &argv[2])?;
    let found = match stream.groups() {
        Some(groups) => groups.group(&argv[3])?.map(|group| (groups, group)),
        None => None,
    };
    let Some((groups, group)) = found else {
        return Err(custom_error(format!(
            "NOGROUP No such consumer group '{}' for key name '{}'",
            text(&argv[3]),
            text(&argv[2])
        )));
    };
    cx.check_element_budget(group.consumers)?;
    w.array(group.consumers as usize);
    let since = |at: u64| cx.now_ms.saturating_sub(at) as i64;
    groups.each_consumer(group.number, &mut |(name, consumer)| {
        let consumer = with_last_poll(cx, [&argv[2], &argv[3], name], consumer);
        w.map(4);
        w.bulk(b"name");
        w.bulk(name);
        w.bulk(b"pending");
        w.int(consumer.pending as i64);
        w.bulk(b"idle");
        w.int(since(consumer.seen_ms));
        w.bulk(b"inactive");
        w.int(consumer.active_ms.map_or(-1, since));
        Ok(true)
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::ENGINE_VERSION;
    use crate::commands::test::TestEngine;

    #[test]
    fn lag_counts_only_readable_entries() {
        let mut fixture = TestEngine::new();
        fixture.engine.begin_entry(ENGINE_VERSION);
        fixture.check_all(include_str!("tests/lag.txt"));
    }

    /// Older builds store ENTRIESREAD unclamped, so until the upgrade this build must too, or
    /// replicas would diverge.
    #[test]
    fn legacy_engine_does_not_clamp_entries_read() {
        let mut fixture = TestEngine::before_upgrade();
        fixture.check(&[("XADD s 1 f v", "$3|1-0"), ("XGROUP CREATE s g 1 ENTRIESREAD 9", "+OK")]);
        let reply = fixture.run(&[b"XINFO", b"GROUPS", b"s"]);
        let reply = String::from_utf8(reply).unwrap();
        assert!(reply.contains("entries-read\r\n:9\r\n"), "{reply}");
    }
}
