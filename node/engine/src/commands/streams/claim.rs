//! XCLAIM and XAUTOCLAIM.

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use super::quota::admit_consumer;
use super::{DeferredArray, check_name, custom_error, has_group, no_group, text};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::observe::events::EventName;
use crate::values::hashes_and_sets::EditError;
use crate::values::stream::entry;
use crate::values::stream::group::Pending;
use crate::values::stream::group_edit::GroupEdit;
use crate::values::stream::id::{RangeEnd, StreamId};

/// Default COUNT of XAUTOCLAIM.
const COUNT_DEFAULT: u64 = 100;
/// Pending entries that XAUTOCLAIM scans per requested entry.
const SCAN_FACTOR: u64 = 10;
/// Redis's maximum COUNT.
const COUNT_MAX: i64 = i64::MAX / 16;

/// The options of a claim.
struct Claim {
    now_ms: u64,
    /// Minimum idle time.
    idle_ms: u64,
    /// The delivery time to record.
    delivered_ms: u64,
    deliveries: Option<u64>,
    /// FORCE: also claim entries that are not pending.
    is_forced: bool,
    /// JUSTID: reply with IDs only, and do not increment the delivery count.
    only_ids: bool,
}

/// The result of XAUTOCLAIM's scan.
#[derive(Default)]
struct ClaimCandidates {
    /// Pending entries, each with its index in the stream unless it was deleted.
    found: Vec<(StreamId, Option<u64>, Pending)>,
    /// The next cursor; 0-0 at the end.
    next: StreamId,
}

/// Parses an integer option, or fails with the error `rejection`.
fn parse_int_option(text: &[u8], rejection: &'static str) -> Outcome<i64> {
    parse_i64(text).ok_or_else(|| Failure::reply(rejection))
}

impl Claim {
    fn new(now_ms: u64, idle_ms: i64) -> Claim {
        Claim {
            now_ms,
            idle_ms: u64::try_from(idle_ms).unwrap_or(0),
            delivered_ms: now_ms,
            deliveries: None,
            is_forced: false,
            only_ids: false,
        }
    }

    /// Parses XCLAIM's options and returns the `LASTID` argument.
    fn parse(&mut self, mut args: Args<'_>) -> Outcome<StreamId> {
        let mut last = StreamId::MIN;
        while let Some(word) = args.peek() {
            if args.keyword("FORCE") {
                self.is_forced = true;
            } else if args.keyword("JUSTID") {
                self.only_ids = true;
            } else if let Some(idle) = args.keyword_with_value("IDLE") {
                let idle = parse_int_option(idle, "ERR Invalid IDLE option argument for XCLAIM")?;
                self.set_delivered((self.now_ms as i64).checked_sub(idle));
            } else if let Some(at) = args.keyword_with_value("TIME") {
                let at = parse_int_option(at, "ERR Invalid TIME option argument for XCLAIM")?;
                self.set_delivered(Some(at));
            } else if let Some(count) = args.keyword_with_value("RETRYCOUNT") {
                let count =
                    parse_int_option(count, "ERR Invalid RETRYCOUNT option argument for XCLAIM")?;
                self.deliveries = u64::try_from(count).ok();
            } else if let Some(id) = args.keyword_with_value("LASTID") {
                last = StreamId::parse(id, 0)?;
            } else {
                return Err(custom_error(format!(
                    "ERR Unrecognized XCLAIM option '{}'",
                    text(word)
                )));
            }
        }
        Ok(last)
    }

    /// An invalid or future time becomes the current time, since client clocks may differ.
    fn set_delivered(&mut self, at: Option<i64>) {
        let at = at.and_then(|at| u64::try_from(at).ok()).filter(|at| *at <= self.now_ms);
        self.delivered_ms = at.unwrap_or(self.now_ms);
    }

    /// Finds up to `count` claimable entries, starting at ID `from`.
    fn find_candidates(
        &self,
        ledger: &GroupEdit<'_, '_, '_>,
        from: StreamId,
        count: u64,
    ) -> Result<ClaimCandidates, EditError> {
        let (stream, mut seen) = (ledger.edit.stream()?, ClaimCandidates::default());
        let (mut left, mut looks) = (count, count.saturating_mul(SCAN_FACTOR));
        ledger.edit.groups()?.each_pending(ledger.group.number, from, &mut |(id, pending)| {
            if left == 0 || looks == 0 {
                seen.next = id;
                return Ok(false);
            }
            looks -= 1;
            let found = stream.seek(id)?;
            let is_idle = self.now_ms.saturating_sub(pending.delivered_ms) >= self.idle_ms;
            if is_idle || !found.is_there {
                left -= 1;
                seen.found.push((id, found.is_there.then_some(found.place), pending));
            }
            Ok(true)
        })?;
        Ok(seen)
    }

    /// Claims an entry if it is eligible, and adds it to the reply. Returns whether it was claimed.
    fn claim_entry(
        &self,
        ledger: &mut GroupEdit<'_, '_, '_>,
        (id, place): (StreamId, u64),
        before: Option<Pending>,
        out: &mut DeferredArray,
    ) -> Result<bool, EditError> {
        let deliveries = match before {
            None if !self.is_forced => return Ok(false),
            None => 1,
            Some(before) => {
                if self.now_ms.saturating_sub(before.delivered_ms) < self.idle_ms {
                    return Ok(false);
                }
                before.deliveries
            }
        };
        let counted = deliveries.saturating_add(u64::from(!self.only_ids));
        let pending = Pending {
            consumer: ledger.consumer_mut().number,
            delivered_ms: self.delivered_ms,
            deliveries: self.deliveries.unwrap_or(counted),
        };
        ledger.put(id, pending, before)?;
        ledger.consumer_mut().active_ms = Some(self.now_ms);
        let mut w = out.next();
        if self.only_ids {
            id.reply(&mut w);
        } else {
            ledger
                .edit
                .stream()?
                .walk(place, 1, false, &mut |value| entry::reply(value, &mut w).map(|()| false))?;
        }
        Ok(true)
    }
}

/// XCLAIM key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-milliseconds]
/// [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]
pub(crate) fn xclaim(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (group, consumer) = (&argv[2], &argv[3]);
    if !has_group(cx, &argv[1], group)? {
        return Err(no_group(&argv[1], group));
    }
    let idle_ms = parse_int_option(&argv[4], "ERR Invalid min-idle-time argument for XCLAIM")?;
    let mut claim = Claim::new(cx.now_ms, idle_ms);
    // The ID list ends at the first argument that is not an ID.
    let ids = argv.iter().skip(5).map_while(|text| StreamId::parse(text, 0).ok());
    let ids: Vec<StreamId> = ids.collect();
    let last = claim.parse(Args::new(argv, 5 + ids.len()))?;
    check_name(consumer)?;
    admit_consumer(
        cx,
        (&argv[1], group, consumer),
        if claim.is_forced { ids.len() as u64 } else { 0 },
    )?;
    let (key, mut out) = (cx.key(&argv[1]), DeferredArray::new(w));
    let is_new = cx.change_stream(&key, Growth::Unchecked, |edit| {
        let Some(mut ledger) = GroupEdit::open(edit, group)? else { return Ok((false, false)) };
        let mut changed = last > ledger.group.last;
        ledger.group.last = ledger.group.last.max(last);
        let is_new = ledger.select_consumer(consumer, claim.now_ms)?;
        out.clear();
        for id in &ids {
            let pending = ledger.pending(*id)?;
            let found = ledger.edit.stream()?.seek(*id)?;
            if found.is_there {
                changed |= claim.claim_entry(&mut ledger, (*id, found.place), pending, &mut out)?;
            } else if let Some(pending) = pending {
                ledger.remove(*id, pending)?;
                changed = true;
            }
        }
        ledger.close()?;
        Ok((is_new, is_new || changed))
    })?;
    if is_new {
        cx.emit_event(&EventName::XGROUP_CREATECONSUMER, &key);
    }
    out.reply(w);
    Ok(())
}

/// XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]
pub(crate) fn xautoclaim(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (group, consumer) = (&argv[2], &argv[3]);
    let idle_ms = parse_int_option(&argv[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let first = RangeEnd::parse(&argv[5], 0)?.first()?;
    let (mut claim, mut count) = (Claim::new(cx.now_ms, idle_ms), COUNT_DEFAULT);
    let mut args = Args::new(argv, 6);
    while !args.is_empty() {
        if let Some(given) = args.keyword_with_value("COUNT") {
            let given = parse_i64(given).filter(|given| (1..=COUNT_MAX).contains(given));
            count = given.ok_or(Failure::reply("ERR COUNT must be > 0"))? as u64;
        } else if args.keyword("JUSTID") {
            claim.only_ids = true;
        } else {
            return Err(WireError::Syntax.into());
        }
    }
    if !has_group(cx, &argv[1], group)? {
        return Err(no_group(&argv[1], group));
    }
    check_name(consumer)?;
    admit_consumer(cx, (&argv[1], group, consumer), 0)?;
    let (key, mut out) = (cx.key(&argv[1]), DeferredArray::new(w));
    let (is_new, next, deleted) = cx.change_stream(&key, Growth::Unchecked, |edit| {
        let mut deleted = Vec::new();
        let Some(mut ledger) = GroupEdit::open(edit, group)? else {
            return Ok(((false, StreamId::MIN, deleted), false));
        };
        let is_new = ledger.select_consumer(consumer, claim.now_ms)?;
        out.clear();
        let ClaimCandidates { found, next } = claim.find_candidates(&ledger, first, count)?;
        for (id, place, pending) in found {
            if let Some(place) = place {
                claim.claim_entry(&mut ledger, (id, place), Some(pending), &mut out)?;
            } else {
                ledger.remove(id, pending)?;
                deleted.push(id);
            }
        }
        ledger.close()?;
        let changed = is_new || out.count > 0 || !deleted.is_empty();
        Ok(((is_new, next, deleted), changed))
    })?;
    if is_new {
        cx.emit_event(&EventName::XGROUP_CREATECONSUMER, &key);
    }
    w.array(3);
    next.reply(w);
    out.reply(w);
    w.array(deleted.len());
    deleted.iter().for_each(|id| id.reply(w));
    Ok(())
}
