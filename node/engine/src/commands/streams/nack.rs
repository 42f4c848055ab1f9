//! XNACK: releases pending entries for other consumers to claim.

use cairn_protocol::number::parse_i64;
use cairn_protocol::resp::{Argv, Writer};

use super::{custom_error, has_group, int, no_group, parse_ids, text};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::values::stream::group::{NO_CONSUMER, Pending};
use crate::values::stream::group_edit::GroupEdit;
use crate::values::stream::id::StreamId;

/// Maximum delivery count, which marks a poison message.
const DELIVERIES_MAX: u64 = i64::MAX as u64;

/// How XNACK changes the delivery count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NackMode {
    /// The delivery does not count.
    Silent,
    /// The delivery counts.
    Fail,
    /// The entry is marked as permanently failed.
    Fatal,
}

struct NackRequest {
    mode: NackMode,
    ids: Vec<StreamId>,
    deliveries: Option<u64>,
    /// FORCE: also release entries that are not pending.
    is_forced: bool,
}

impl NackRequest {
    /// Parses `<SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]`.
    fn parse(argv: Argv<'_>) -> Outcome<NackRequest> {
        let is = |at: usize, option: &[u8]| argv[at].eq_ignore_ascii_case(option);
        let mode = match () {
            () if is(3, b"SILENT") => NackMode::Silent,
            () if is(3, b"FAIL") => NackMode::Fail,
            () if is(3, b"FATAL") => NackMode::Fatal,
            () => return Err(Failure::reply("ERR mode must be SILENT, FAIL, or FATAL")),
        };
        let (mut named, mut deliveries, mut is_forced, mut at) = (None, None, false, 4);
        while at < argv.len() {
            let more = argv.len() - 1 - at;
            if is(at, b"IDS") && more > 0 {
                let count = parse_i64(&argv[at + 1]).and_then(|count| i32::try_from(count).ok());
                let count = count.and_then(|count| usize::try_from(count).ok());
                let count = count.filter(|count| *count > 0);
                let count = count.ok_or(Failure::reply("ERR numids must be a positive integer"))?;
                if count >= more {
                    return Err(Failure::reply("ERR number of IDs doesn't match numids"));
                }
                named = Some((at + 2, count));
                at += 1 + count;
            } else if is(at, b"RETRYCOUNT") && more > 0 {
                let count = u64::try_from(int(&argv[at + 1])?);
                deliveries =
                    Some(count.map_err(|_| {
                        Failure::reply("ERR Invalid RETRYCOUNT value, must be >= 0")
                    })?);
                at += 1;
            } else if is(at, b"FORCE") {
                is_forced = true;
            } else {
                let option = text(&argv[at]);
                return Err(custom_error(format!("ERR Unrecognized XNACK option '{option}'")));
            }
            at += 1;
        }
        let Some((first, count)) = named else {
            return Err(Failure::reply("ERR syntax error, expected IDS keyword"));
        };
        let ids = parse_ids(argv.iter().skip(first).take(count))?;
        Ok(NackRequest { mode, ids, deliveries, is_forced })
    }

    /// Returns an entry's unowned pending state, given its previous state.
    fn released(&self, before: Option<Pending>) -> Pending {
        let before = before.map_or(0, |before| before.deliveries);
        let deliveries = self.deliveries.unwrap_or(match self.mode {
            NackMode::Silent => before.saturating_sub(1),
            NackMode::Fail => before,
            NackMode::Fatal => DELIVERIES_MAX,
        });
        // A delivery time of 0 makes the entry claimable immediately.
        Pending { consumer: NO_CONSUMER, delivered_ms: 0, deliveries }
    }
}

/// XNACK key group <SILENT | FAIL | FATAL> IDS numids id [id ...] [RETRYCOUNT count] [FORCE]
pub(crate) fn xnack(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, group) = (cx.key(&argv[1]), &argv[2]);
    if !has_group(cx, &argv[1], group)? {
        return Err(no_group(&argv[1], group));
    }
    let request = NackRequest::parse(argv)?;
    if request.is_forced {
        super::quota::admit_pending(cx, request.ids.len())?;
    }
    let count = cx.change_stream(&key, Growth::Unchecked, |edit| {
        let Some(mut ledger) = GroupEdit::open(edit, group)? else { return Ok((0, false)) };
        let mut count = 0;
        for id in &request.ids {
            let before = ledger.pending(*id)?;
            let is_forced = || -> Result<bool, crate::values::hashes_and_sets::EditError> {
                Ok(request.is_forced && ledger.edit.stream()?.seek(*id)?.is_there)
            };
            if before.is_some() || is_forced()? {
                ledger.put(*id, request.released(before), before)?;
                count += 1;
            }
        }
        ledger.close()?;
        Ok((count, count > 0))
    })?;
    w.int(count);
    Ok(())
}

#[cfg(test)]
mod tests {
    use crate::commands::test::TestEngine;
    use crate::values::rdb::downgrade::downgrade_payload;

    #[test]
    fn nacked_entries_have_no_owner() {
        TestEngine::new().check_all(include_str!("tests/nack.txt"));
    }

    #[test]
    fn nacked_entries_keep_a_placeholder_consumer_only_before_engine_version_6() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("XADD s 1 f v", "$3|1-0"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XGROUP CREATECONSUMER s g nobody", ":1"),
            ("XNACK s g FAIL IDS 1 1 FORCE", ":1"),
        ]);
        let dumped = fixture.run(&[b"DUMP", b"s"]);
        let start = dumped.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        let payload = downgrade_payload(&dumped[start..dumped.len() - 2]).unwrap();
        let mut older = TestEngine::legacy();
        older.engine.store_mut().enable_engine_v5();
        for (mut fixture, consumers) in [(fixture, "*0"), (older, "*1|*2|$7|nobody_|$1|1")] {
            assert_eq!(fixture.run(&[b"RESTORE", b"t", b"0", &payload]), b"+OK\r\n");
            fixture.check(&[
                ("XPENDING t g", &format!("*4|:1|$3|1-0|$3|1-0|{consumers}")),
                ("XAUTOCLAIM t g c 1000 - JUSTID", "*3|$3|0-0|*1|$3|1-0|*0"),
            ]);
        }
    }

    #[test]
    fn group_counts_nacked_entries() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("XADD s 1 f v", "$3|1-0"), ("XGROUP CREATE s g 0", "+OK")]);
        let counts = |fixture: &mut TestEngine, wanted: &str| {
            let reply = fixture.run(&[b"XINFO", b"STREAM", b"s", b"FULL"]);
            let reply = String::from_utf8(reply).unwrap();
            let wanted = format!("nacked-count\r\n:{wanted}\r\n");
            assert!(reply.contains(&wanted), "{reply}");
        };
        counts(&mut fixture, "0");
        fixture.check(&[("XNACK s g FAIL IDS 1 1 FORCE", ":1")]);
        counts(&mut fixture, "1");
        fixture.check(&[("XCLAIM s g c 0 1 JUSTID", "*1|$3|1-0")]);
        counts(&mut fixture, "0");
    }
}
