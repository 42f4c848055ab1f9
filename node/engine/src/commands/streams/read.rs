//! XREAD and XREADGROUP.
//!
//! BLOCK is only validated here. The server does the blocking.

use cairn_protocol::WireError;
use cairn_protocol::compat::Rule;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Proto, Writer};

use super::quota::admit_consumer;
use super::reply_budget::ReplyBudget;
use super::{DeferredArray, check_name, clamp_deliveries, custom_error, has_group, int, text};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, ReadContext, WriteContext};
use crate::observe::events::EventName;
use crate::values::hashes_and_sets::EditError;
use crate::values::stream::group::Pending;
use crate::values::stream::group_edit::GroupEdit;
use crate::values::stream::id::StreamId;
use crate::values::stream::{Progress, Stream, entry};

/// The position from which a stream is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadStart {
    /// After an ID. For XREADGROUP, this reads the consumer's pending entries.
    After(StreamId),
    /// `$`: after the last entry.
    Last,
    /// `+`: at the last entry.
    Newest,
    /// `>`: after the group's last delivered entry.
    New,
}

/// A parsed XREAD or XREADGROUP.
#[derive(Debug)]
pub(crate) struct StreamReadRequest<'a> {
    /// The group and consumer names, for XREADGROUP.
    group: Option<(&'a [u8], &'a [u8])>,
    /// Maximum number of entries per stream.
    pub(crate) count: u64,
    /// CLAIM: minimum idle time of the pending entries to claim.
    pub(crate) claim_ms: Option<u64>,
    caps: ReplyBudget,
    no_ack: bool,
    /// Index of the first key, and the number of keys. One ID per key follows them.
    keys: (usize, usize),
    argv: Argv<'a>,
}

impl<'a> StreamReadRequest<'a> {
    /// Parses everything except the IDs.
    pub(crate) fn parse(argv: Argv<'a>, is_grouped: bool) -> Outcome<StreamReadRequest<'a>> {
        let (mut group, mut count, mut no_ack, mut keys) = (None, u64::MAX, false, None);
        let (mut claim_ms, mut caps, mut at) = (None, ReplyBudget::default(), 1);
        while let Some(word) = argv.get(at) {
            let is = |option: &[u8]| word.eq_ignore_ascii_case(option);
            let more = argv.len() - 1 - at;
            if is(b"BLOCK") && more > 0 {
                at += 1;
                check_timeout(&argv[at])?;
            } else if is(b"COUNT") && more > 0 {
                at += 1;
                let given = u64::try_from(int(&argv[at])?).unwrap_or(0);
                count = if given == 0 { u64::MAX } else { given };
            } else if is(b"MAXCOUNT") && more > 0 {
                at += 1;
                caps.entries = Some(cap(&argv[at], "ERR MAXCOUNT must be a positive integer")?);
            } else if is(b"MAXSIZE") && more > 0 {
                at += 1;
                caps.bytes = Some(cap(&argv[at], "ERR MAXSIZE must be a positive integer")?);
            } else if is(b"STREAMS") && more > 0 {
                if more % 2 == 1 {
                    return Err(Failure::reply(match is_grouped {
                        true => {
                            "ERR Unbalanced 'xreadgroup' list of streams: for each stream key an \
                             ID or '>' must be specified."
                        }
                        false => {
                            "ERR Unbalanced 'xread' list of streams: for each stream key an ID, \
                             '+', or '$' must be specified."
                        }
                    }));
                }
                keys = Some((at + 1, more / 2));
                break;
            } else if is(b"GROUP") && more >= 2 {
                if !is_grouped {
                    return Err(Failure::reply(
                        "ERR The GROUP option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                group = argv.get(at + 1).zip(argv.get(at + 2));
                at += 2;
            } else if is(b"CLAIM") && more > 0 {
                if !is_grouped {
                    return Err(Failure::reply(
                        "ERR The CLAIM option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                at += 1;
                claim_ms = Some(min_idle_time(&argv[at])?);
            } else if is(b"NOACK") {
                if !is_grouped {
                    return Err(Failure::reply(
                        "ERR The NOACK option is only supported by XREADGROUP. You called XREAD \
                         instead.",
                    ));
                }
                no_ack = true;
            } else {
                return Err(WireError::Syntax.into());
            }
            at += 1;
        }
        let keys = keys.ok_or(WireError::Syntax)?;
        if is_grouped && group.is_none() {
            return Err(Failure::reply("ERR Missing GROUP option for XREADGROUP"));
        }
        if count != u64::MAX && caps.entries.is_some_and(|entries| entries < count) {
            return Err(Failure::reply("ERR MAXCOUNT must be greater than or equal to COUNT"));
        }
        let count = count.min(caps.max_entries());
        Ok(StreamReadRequest { group, count, claim_ms, caps, no_ack, keys, argv })
    }

    /// Returns the ID argument for the key at argument `key_at`.
    pub(crate) fn id_of(&self, key_at: usize) -> &'a [u8] {
        self.argv.get(key_at + self.keys.1).unwrap_or_default()
    }

    pub(crate) fn group_and_consumer(&self) -> Option<(&'a [u8], &'a [u8])> {
        self.group
    }

    /// Returns each stream's key and ID argument.
    pub(crate) fn streams(&self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> + use<'a> {
        let ((first, count), argv) = (self.keys, self.argv);
        let word = move |at: usize| argv.get(at).unwrap_or_default();
        (first..first + count).map(move |at| (word(at), word(at + count)))
    }
}

fn cap(text: &[u8], rejection: &'static str) -> Outcome<u64> {
    u64::try_from(int(text)?).ok().filter(|cap| *cap > 0).ok_or(Failure::reply(rejection))
}

/// Validates a timeout in milliseconds, with Redis's error messages.
fn check_timeout(text: &[u8]) -> Outcome {
    match parse_i64(text) {
        None => Err(Failure::reply("ERR timeout is not an integer or out of range")),
        Some(..0) => Err(Failure::reply("ERR timeout is negative")),
        Some(_) => Ok(()),
    }
}

/// Parses the argument of CLAIM, in milliseconds.
fn min_idle_time(text: &[u8]) -> Outcome<u64> {
    let time = parse_i64(text)
        .ok_or(Failure::reply("ERR min-idle-time is not an integer or out of range"))?;
    u64::try_from(time).map_err(|_| Failure::reply("ERR min-idle-time must be a positive integer"))
}

impl ReadStart {
    /// Parses a stream's ID argument.
    pub(crate) fn parse(id: &[u8], is_grouped: bool) -> Outcome<ReadStart> {
        match id {
            b"$" if is_grouped => Err(Failure::reply(
                "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The $ ID would just return an empty result set.",
            )),
            b"$" => Ok(ReadStart::Last),
            b"+" if is_grouped => Err(Failure::reply(
                "ERR The + ID is meaningless in the context of XREADGROUP: you want to read the \
                 history of this consumer by specifying a proper ID, or use the > ID to get new \
                 messages. The + ID would just return an empty result set.",
            )),
            b"+" => Ok(ReadStart::Newest),
            b">" if is_grouped => Ok(ReadStart::New),
            b">" => Err(Failure::reply(
                "ERR The > ID can be specified only when calling XREADGROUP using the GROUP \
                 <group> <consumer> option.",
            )),
            id => match StreamId::parse(id, 0)? {
                // Redis represents `>` as the maximum ID.
                StreamId::MAX if is_grouped => Ok(ReadStart::New),
                id => Ok(ReadStart::After(id)),
            },
        }
    }
}

/// Replies with each stream's key and entries: a map in RESP3, an array in RESP2.
fn reply(streams: &DeferredArray, w: &mut Writer<'_>) {
    match (streams.count, w.proto()) {
        (0, _) => return w.null_array(),
        (count, Proto::Resp2) => w.array(count),
        (count, Proto::Resp3) => w.map(count),
    }
    w.raw(&streams.bytes);
}

/// Starts one stream's reply. `count` entries must follow.
fn begin(key: &[u8], streams: &mut DeferredArray, count: usize) {
    let mut w = streams.next();
    if w.proto() == Proto::Resp2 {
        w.array(2);
    }
    w.bulk(key);
    w.array(count);
}

/// XREAD [COUNT count] [MAXCOUNT count] [MAXSIZE bytes] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]
pub(crate) fn xread(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let request = StreamReadRequest::parse(argv, false)?;
    let mut found: Vec<(&[u8], Stream<'_>, u64, u64)> = Vec::new();
    for (key, id) in request.streams() {
        let (stream, start) = (cx.stream(key)?, ReadStart::parse(id, false)?);
        let Some(stream) = stream else { continue };
        let from = match start {
            ReadStart::Newest => stream.len().saturating_sub(1),
            ReadStart::After(id) => match id.next() {
                Some(first) => stream.seek(first)?.place,
                None => continue,
            },
            ReadStart::Last | ReadStart::New => continue,
        };
        let count = (stream.len() - from).min(request.count);
        if count > 0 {
            found.push((key, stream, from, count));
        }
    }
    cx.check_element_budget(found.iter().map(|(.., count)| count).sum())?;
    let mut streams = DeferredArray::new(w);
    let mut caps = request.caps;
    for (key, stream, from, mut count) in found {
        if !caps.has_capacity() {
            break;
        }
        if caps != ReplyBudget::default() {
            stream.walk(from, std::mem::take(&mut count), false, &mut |value| {
                count += 1;
                caps.take(value)
            })?;
        }
        begin(key, &mut streams, count as usize);
        let mut w = streams.continue_last();
        stream.walk(from, count, false, &mut |value| entry::reply(value, &mut w).map(|()| true))?;
    }
    reply(&streams, w);
    Ok(())
}

/// XREADGROUP GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM min-idle-time] [NOACK]
/// [MAXCOUNT count] [MAXSIZE bytes] STREAMS key [key ...] id [id ...]
pub(crate) fn xreadgroup(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let request = StreamReadRequest::parse(argv, true)?;
    let Some((group, consumer)) = request.group else { return Err(WireError::Syntax.into()) };
    let mut caps = request.caps;
    if caps != ReplyBudget::default() && !cx.supports(Rule::StreamReplyLimits) {
        // A leader on an older build logs the command but rejects MAXCOUNT and MAXSIZE when
        // applying it. This replica must do the same.
        return Err(WireError::Syntax.into());
    }
    check_name(group)?;
    check_name(consumer)?;
    let mut starts = Vec::with_capacity(request.keys.1);
    for (name, id) in request.streams() {
        let start = ReadStart::parse(id, true);
        // With several streams, check all groups before delivering anything. A single group is
        // checked when it is opened.
        if (request.keys.1 > 1 || start.is_err()) && !has_group(cx, name, group)? {
            return Err(no_group(name, group));
        }
        starts.push((name, start?));
    }
    let mut streams = DeferredArray::new(w);
    for (name, start) in starts {
        if !caps.has_capacity() {
            break;
        }
        let adds = start == ReadStart::New && !request.no_ack;
        let count = match admit_consumer(cx, (name, group, consumer), adds.into()) {
            // Stop without an error: entries from earlier streams are already pending, so the
            // client must receive them.
            Err(Failure::Reply(_)) if streams.count > 0 => break,
            max if adds => max?.min(request.count),
            admitted => admitted.map(|_| request.count)?,
        };
        let (key, now_ms, engine_version) = (cx.key(name), cx.now_ms, cx.version);
        let mut entries = DeferredArray::new(w);
        let (is_new, left) = cx.change_stream(&key, Growth::Unchecked, |edit| {
            let Some(mut ledger) = GroupEdit::open(edit, group)? else {
                return Err(no_group(name, group).into());
            };
            let is_new = ledger.select_consumer(consumer, now_ms)?;
            entries.clear();
            let StreamReadRequest { claim_ms, no_ack, .. } = request;
            let mut delivery =
                Delivery { now_ms, engine_version, count, caps, no_ack, beside: &[] };
            match start {
                ReadStart::After(id) => delivery.redeliver(&mut ledger, id, &mut entries)?,
                _ => {
                    if let Some(idle_ms) = claim_ms {
                        delivery.claim_idle(&mut ledger, idle_ms, &mut entries)?;
                        // New entries have an idle time and a delivery count of 0.
                        delivery.count -= entries.count as u64;
                        delivery.beside = &[0, 0];
                    }
                    delivery.deliver_new(&mut ledger, &mut entries)?;
                }
            }
            ledger.close()?;
            Ok(((is_new, delivery.caps), is_new || entries.count > 0))
        })?;
        caps = left;
        if is_new {
            cx.emit_event(&EventName::XGROUP_CREATECONSUMER, &key);
        }
        if entries.count > 0 || start != ReadStart::New {
            begin(name, &mut streams, entries.count);
            streams.continue_last().raw(&entries.bytes);
        }
    }
    reply(&streams, w);
    Ok(())
}

fn no_group(name: &[u8], group: &[u8]) -> Failure {
    custom_error(format!(
        "NOGROUP No such key '{}' or consumer group '{}' in XREADGROUP with GROUP option",
        text(name),
        text(group)
    ))
}

/// The state of one delivery to a consumer.
struct Delivery {
    now_ms: u64,
    engine_version: u16,
    count: u64,
    caps: ReplyBudget,
    no_ack: bool,
    /// Extra integers appended to each new entry in the reply.
    beside: &'static [i64],
}

impl Delivery {
    /// Claims any consumer's entries that have been idle for at least `idle_ms`, longest idle
    /// first.
    fn claim_idle(
        &mut self,
        ledger: &mut GroupEdit<'_, '_, '_>,
        idle_ms: u64,
        out: &mut DeferredArray,
    ) -> Result<(), EditError> {
        let (group, consumer) = (ledger.group.number, ledger.consumer_mut().number);
        let mut idle = Vec::new();
        ledger.edit.groups()?.each_pending(group, StreamId::MIN, &mut |(id, pending)| {
            if self.now_ms.saturating_sub(pending.delivered_ms) >= idle_ms {
                idle.push((pending.delivered_ms, id, pending));
            }
            Ok(true)
        })?;
        idle.sort_unstable_by_key(|(delivered_ms, id, _)| (*delivered_ms, *id));
        for (delivered_ms, id, before) in idle {
            if out.count as u64 == self.count || !self.caps.has_capacity() {
                break;
            }
            let stream = ledger.edit.stream()?;
            let found = stream.seek(id)?;
            // A deleted entry stays with its current consumer.
            if !found.is_there {
                continue;
            }
            let idle_ms = self.now_ms.saturating_sub(delivered_ms);
            let (beside, mut w) =
                ([idle_ms as i64, clamp_deliveries(before.deliveries)], out.next());
            stream.walk(found.place, 1, false, &mut |value| {
                entry::reply_with(value, &beside, &mut w)?;
                self.caps.take(value)
            })?;
            let deliveries = before.deliveries.saturating_add(1);
            let pending = Pending { consumer, delivered_ms: self.now_ms, deliveries };
            ledger.put(id, pending, Some(before))?;
            ledger.consumer_mut().active_ms = Some(self.now_ms);
        }
        Ok(())
    }

    /// Delivers entries that are new to the group.
    fn deliver_new(
        &mut self,
        ledger: &mut GroupEdit<'_, '_, '_>,
        out: &mut DeferredArray,
    ) -> Result<(), EditError> {
        let Some(first) = ledger.group.last.next().filter(|_| self.caps.has_capacity()) else {
            return Ok(());
        };
        let stream = ledger.edit.stream()?;
        let progress = Progress::of(&stream)?;
        let from = match progress.estimate_last_read_index(&ledger.group) {
            Some(last) if stream.id_at(last)? == Some(ledger.group.last) => last + 1,
            _ => stream.seek(first)?.place,
        };
        let mut ids = Vec::new();
        stream.walk(from, self.count, false, &mut |value| {
            ids.push(value.id()?);
            entry::reply_with(value, self.beside, &mut out.next())?;
            self.caps.take(value)
        })?;
        for id in &ids {
            let read = progress.after_reading(&ledger.group, *id, self.engine_version);
            ledger.group.entries_read = read;
            ledger.group.last = *id;
        }
        if self.no_ack || ids.is_empty() {
            return Ok(());
        }
        let consumer = ledger.consumer_mut().number;
        for id in ids {
            ledger.deliver(id, Pending { consumer, delivered_ms: self.now_ms, deliveries: 1 })?;
        }
        ledger.consumer_mut().active_ms = Some(self.now_ms);
        Ok(())
    }

    /// Redelivers the consumer's pending entries after an ID.
    fn redeliver(
        &mut self,
        ledger: &mut GroupEdit<'_, '_, '_>,
        behind: StreamId,
        out: &mut DeferredArray,
    ) -> Result<(), EditError> {
        let Some(first) = behind.next() else { return Ok(()) };
        let (group, consumer) = (ledger.group.number, ledger.consumer_mut().number);
        let (mut ids, mut left) = (Vec::new(), self.count);
        ledger.edit.groups()?.each_consumer_pending(group, consumer, first, &mut |id| {
            ids.push(id);
            left -= 1;
            Ok(left > 0)
        })?;
        for id in ids {
            if !self.caps.has_capacity() {
                break;
            }
            let stream = ledger.edit.stream()?;
            let found = stream.seek(id)?;
            let mut w = out.next();
            if !found.is_there {
                w.array(2);
                id.reply(&mut w);
                w.null_array();
                self.caps.take_deleted();
                continue;
            }
            stream.walk(found.place, 1, false, &mut |value| {
                entry::reply(value, &mut w)?;
                self.caps.take(value)
            })?;
            if let Some(before) = ledger.pending(id)? {
                let deliveries = before.deliveries.saturating_add(1);
                let pending = Pending { delivered_ms: self.now_ms, deliveries, ..before };
                ledger.put(id, pending, Some(before))?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;

    #[test]
    fn claim_returns_longest_idle_first() {
        let mut fixture = TestEngine::new();
        let entry = |n: u64, beside: &str| format!("*4|$3|{n}-0|*2|$1|f|$1|v|{beside}");
        for n in 1..=5 {
            fixture.run(&[b"XADD", b"s", format!("{n}").as_bytes(), b"f", b"v"]);
        }
        fixture.check(&[("XGROUP CREATE s g 0", "+OK")]);
        for (count, wait_ms) in [(b"1", 10), (b"2", 10)] {
            fixture.run(&[
                b"XREADGROUP",
                b"GROUP",
                b"g",
                b"c",
                b"COUNT",
                count,
                b"STREAMS",
                b"s",
                b">",
            ]);
            fixture.advance_ms(wait_ms);
        }
        let read = "XREADGROUP GROUP g d CLAIM";
        fixture.check(&[
            // New entries follow, up to COUNT.
            (
                &format!("{read} 20 COUNT 2 STREAMS s >"),
                &format!("*1|*2|$1|s|*2|{}|{}", entry(1, ":20|:1"), entry(4, ":0|:0")),
            ),
            ("XDEL s 2", ":1"),
            ("XNACK s g FAIL IDS 1 4", ":1"),
        ]);
        let now_ms = fixture.now_ms();
        fixture.check(&[
            (
                &format!("{read} 10 NOACK STREAMS s >"),
                &format!(
                    "*1|*2|$1|s|*3|{}|{}|{}",
                    entry(4, &format!(":{now_ms}|:1")),
                    entry(3, ":10|:1"),
                    entry(5, ":0|:0")
                ),
            ),
            (
                "XPENDING s g - + 10",
                "*4|*4|$3|1-0|$1|d|:0|:2|*4|$3|2-0|$1|c|:10|:1|*4|$3|3-0|$1|d|:0|:2|*4|$3|4-0|$1|d|:0|:2",
            ),
            (&format!("{read} 10 STREAMS s >"), "*-1"),
            (&format!("{read} 0 STREAMS s 3"), "*1|*2|$1|s|*1|*2|$3|4-0|*2|$1|f|$1|v"),
            (
                "XREAD CLAIM 0 STREAMS s 0",
                "-ERR The CLAIM option is only supported by XREADGROUP. You called XREAD instead.",
            ),
            (&format!("{read} -1 STREAMS s >"), "-ERR min-idle-time must be a positive integer"),
            (&format!("{read} x STREAMS s >"), "-ERR min-idle-time is not an integer or out of range"),
        ]);
    }
}
