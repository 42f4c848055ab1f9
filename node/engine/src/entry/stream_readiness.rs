//! Readiness checks for clients blocked on streams.

use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Type};

use crate::base::failure::inspect_or_default;
use crate::commands::streams::{ReadStart, StreamReadRequest};
use crate::entry::engine::Engine;
use crate::values::stream::Stream;
use crate::values::stream::group::Group;
use crate::values::stream::id::StreamId;

impl Engine {
    /// Whether XREAD or XREADGROUP can reply now, with entries or with an error because the group
    /// is gone.
    pub fn is_stream_read_ready(&self, op: &OpRef<'_>, now_ms: u64) -> bool {
        !inspect_or_default(op, || !self.has_entries(op, now_ms))
    }

    fn has_entries(&self, op: &OpRef<'_>, now_ms: u64) -> bool {
        let is_grouped = op.command == CommandId::XReadGroup;
        let Ok(request) = StreamReadRequest::parse(op.argv(), is_grouped) else { return true };
        let mut streams = request.streams();
        streams.any(|(key, id)| {
            let stream = self.stream_at(op, key, now_ms);
            let group = request.group_and_consumer().map(|(group, _)| {
                let groups = stream.as_ref().and_then(Stream::groups);
                groups.and_then(|groups| groups.group(group).ok().flatten())
            });
            let behind = match (ReadStart::parse(id, is_grouped), group) {
                // Let the command report the error.
                (Err(_), _) | (_, Some(None)) => return true,
                (Ok(ReadStart::Last), _) => return false,
                (Ok(ReadStart::New), Some(Some(group))) => {
                    let idle_ms = request.claim_ms;
                    let due =
                        idle_ms.and_then(|idle_ms| claim_due(stream.as_ref()?, &group, idle_ms));
                    if due.is_some_and(|due| due <= now_ms) {
                        return true;
                    }
                    group.last
                }
                (Ok(ReadStart::After(_)), Some(_)) => return true,
                (Ok(ReadStart::After(id)), None) => id,
                // Any entry will do.
                (Ok(ReadStart::Newest), _) => StreamId::MIN,
                (Ok(ReadStart::New), None) => return true,
            };
            let Some(stream) = stream else { return false };
            let last = stream.len().checked_sub(1).map(|last| stream.id_at(last));
            last.is_some_and(|last| last.ok().flatten() > Some(behind))
        })
    }

    /// Returns when XREADGROUP can next claim a pending entry; `None` if never, or if it has no
    /// CLAIM option.
    pub fn next_claim_ms(&self, op: &OpRef<'_>, now_ms: u64) -> Option<u64> {
        inspect_or_default(op, || self.first_claim_ms(op, now_ms))
    }

    fn first_claim_ms(&self, op: &OpRef<'_>, now_ms: u64) -> Option<u64> {
        let request = StreamReadRequest::parse(op.argv(), true).ok()?;
        let (idle_ms, (name, _)) = (request.claim_ms?, request.group_and_consumer()?);
        let due = |(key, id): (&[u8], &[u8])| {
            let stream = self.stream_at(op, key, now_ms)?;
            let group = stream.groups()?.group(name).ok()??;
            let is_new = matches!(ReadStart::parse(id, true), Ok(ReadStart::New));
            claim_due(&stream, &group, idle_ms).filter(|_| is_new)
        };
        request.streams().filter_map(due).min()
    }

    /// Re-encodes XREAD with each `$` resolved to the stream's current last ID. None if there is no
    /// `$`.
    pub fn with_last_ids(&self, op: &OpRef<'_>, now_ms: u64) -> Option<Vec<u8>> {
        inspect_or_default(op, || self.encode_last_ids(op, now_ms))
    }

    fn encode_last_ids(&self, op: &OpRef<'_>, now_ms: u64) -> Option<Vec<u8>> {
        if op.command != CommandId::XRead {
            return None;
        }
        let (argv, request) = (op.argv(), StreamReadRequest::parse(op.argv(), false).ok()?);
        let ids = request.streams().map(|(key, id)| {
            let totals = || self.stream_at(op, key, now_ms)?.metadata().ok();
            let StreamId { ms, seq } = totals().unwrap_or_default().last;
            (id == b"$").then(|| format!("{ms}-{seq}").into_bytes())
        });
        let ids: Vec<Option<Vec<u8>>> = ids.collect();
        if ids.iter().all(Option::is_none) {
            return None;
        }
        let mut words: Vec<&[u8]> = argv.iter().collect();
        let first = words.len() - ids.len();
        for (word, id) in words[first..].iter_mut().zip(&ids) {
            *word = id.as_deref().unwrap_or(word);
        }
        let mut out = Vec::new();
        encode_op(&mut out, op.command, op.db, Argv::from(&words[..]));
        Some(out)
    }

    pub(crate) fn stream_at(&self, op: &OpRef<'_>, key: &[u8], now_ms: u64) -> Option<Stream<'_>> {
        let db = Db(op.db);
        self.key_type(db, key, now_ms).filter(|ty| *ty == Type::Stream)?;
        Stream::of(&self.store.view(), &self.record(db, key)?).ok()
    }
}

/// Returns when the group's oldest undeleted pending entry will have been idle for `idle_ms`.
fn claim_due(stream: &Stream<'_>, group: &Group, idle_ms: u64) -> Option<u64> {
    let (groups, mut first_ms) = (stream.groups()?, None);
    let walked = groups.each_pending(group.number, StreamId::MIN, &mut |(id, pending)| {
        let is_earlier = first_ms.is_none_or(|first_ms| pending.delivered_ms < first_ms);
        if is_earlier && stream.seek(id)?.is_there {
            first_ms = Some(pending.delivered_ms);
        }
        Ok(true)
    });
    // The command reports any corruption.
    walked.ok().and(first_ms).map(|first_ms| first_ms.saturating_add(idle_ms))
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;

    use super::*;
    use crate::commands::test::TestEngine;

    fn encoded(command: &str) -> Vec<u8> {
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let (argv, mut op) = (Argv::from(&words[..]), Vec::new());
        encode_op(&mut op, resolve(argv).unwrap().id, 0, argv);
        op
    }

    #[test]
    fn claiming_reader_wakes_after_idle_time() {
        let mut fixture = TestEngine::new();
        fixture.check(&[
            ("XADD s 1 f v", "$3|1-0"),
            ("XADD s 2 f v", "$3|2-0"),
            ("XGROUP CREATE s g 0", "+OK"),
            ("XREADGROUP GROUP g c COUNT 1 STREAMS s >", "*1|*2|$1|s|*1|*2|$3|1-0|*2|$1|f|$1|v"),
        ]);
        let now_ms = fixture.now_ms();
        fixture.advance_ms(10);
        fixture
            .check(&[("XREADGROUP GROUP g c STREAMS s >", "*1|*2|$1|s|*1|*2|$3|2-0|*2|$1|f|$1|v")]);
        let due = |fixture: &TestEngine, command: &str| {
            let op = encoded(command);
            let op = OpRef::decode(&op).unwrap();
            let due = fixture.engine.next_claim_ms(&op, 0);
            let finds = |at| fixture.engine.is_stream_read_ready(&op, at);
            assert!(due.is_none_or(|due| finds(due) && !finds(due - 1)), "{command}");
            due
        };
        assert_eq!(due(&fixture, "XREADGROUP GROUP g d BLOCK 0 STREAMS s >"), None);
        assert_eq!(due(&fixture, "XREADGROUP GROUP g d CLAIM 500 BLOCK 0 STREAMS s 0"), None);
        let claims = "XREADGROUP GROUP g d CLAIM 500 BLOCK 0 STREAMS s >";
        assert_eq!(due(&fixture, claims), Some(now_ms + 500));
        fixture.check(&[("XDEL s 1", ":1")]);
        assert_eq!(due(&fixture, claims), Some(now_ms + 510));
        fixture.check(&[("XNACK s g SILENT IDS 1 2", ":1")]);
        assert_eq!(due(&fixture, claims), Some(500));
    }

    #[test]
    fn blocked_reader_wakes_on_new_entries() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("XADD s 1 f v", "$3|1-0"), ("XADD s 2 f v", "$3|2-0")]);
        fixture.check(&[("XGROUP CREATE s g $", "+OK"), ("XGROUP CREATE s h 0", "+OK")]);
        for (command, wanted) in [
            ("XREAD BLOCK 0 STREAMS s $", false),
            ("XREAD BLOCK 0 STREAMS none s 0 1", true),
            ("XREAD BLOCK 0 STREAMS none s 0 2", false),
            ("XREAD BLOCK 0 STREAMS none s + $", false),
            ("XREAD BLOCK 0 STREAMS none s $ +", true),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", false),
            ("XREADGROUP GROUP h c BLOCK 0 STREAMS s >", true),
            ("XREADGROUP GROUP none c BLOCK 0 STREAMS s >", true),
            ("XREADGROUP GROUP g c BLOCK 0 STREAMS none >", true),
        ] {
            let op = encoded(command);
            let op = OpRef::decode(&op).unwrap();
            assert_eq!(fixture.engine.is_stream_read_ready(&op, 0), wanted, "{command}");
        }
        let op = encoded("XREAD BLOCK 0 STREAMS s none s $ $ 1");
        let op = fixture.engine.with_last_ids(&OpRef::decode(&op).unwrap(), 0).unwrap();
        assert_eq!(op, encoded("XREAD BLOCK 0 STREAMS s none s 2-0 0-0 1"));
        assert_eq!(fixture.engine.with_last_ids(&OpRef::decode(&op).unwrap(), 0), None);
    }
}
