//! Polls: writes that turn out to be no-ops, such as LPOP on an empty list. The leader answers them
//! speculatively, like reads, so an idle queue creates no log entries.
//!
//! Polling a consumer group does update the consumer's last-seen time. The leader tracks that
//! outside the pool, and logs a poll only once the stored time is too stale.

use cairn_protocol::command::spec::{ChangedKeys, Space};
use cairn_protocol::command::{AnsweredBy, CommandId, Flags};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Writer;
use cairn_store::Db;

use super::{DirectEnv, Speculation};
use crate::base::failure::Fatal;
use crate::commands::streams::StreamReadRequest;
use crate::entry::engine::Engine;
use crate::observe::events::EventClasses;
use crate::observe::recency::consumer_id;

/// Maximum staleness of a consumer's stored last-seen time, which is all that a new leader knows.
const SEEN_LAG_MS: u64 = 60_000;
/// Like `SEEN_LAG_MS`, for a consumer with pending entries. It is lower because a client may delete
/// a consumer that looks idle, which loses those entries.
const SEEN_LAG_PENDING_MS: u64 = 5_000;

/// Whether a command is a read, or a write that is often a no-op.
#[inline]
pub fn may_be_poll(op: &OpRef<'_>) -> bool {
    let spec = op.command.spec();
    let is_conditional = || match op.command {
        CommandId::Set => op.argv().iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"NX")),
        CommandId::SetNx | CommandId::HSetNx => true,
        // LTRIM emits a keyspace event even if it removes nothing, and subscribers may be on any
        // node.
        CommandId::LTrim => false,
        _ => spec.space == Space::Moved || !spec.flags.contains(Flags::DENYOOM),
    };
    match spec.answered_by {
        AnsweredBy::Read => true,
        AnsweredBy::Write => {
            is_conditional() && spec.changes == ChangedKeys::Named && !spec.is_internal()
        }
        _ => false,
    }
}

impl Speculation {
    /// Executes a command speculatively. Returns true if it needs no log entry, with its reply in
    /// `w`. Otherwise the caller must roll back and execute it normally.
    ///
    /// # Errors
    /// As [`Speculation::execute`].
    pub fn poll(
        &mut self,
        engine: &mut Engine,
        op: &OpRef<'_>,
        w: &mut Writer<'_>,
    ) -> Result<bool, Fatal> {
        let (spec, db, argv, start) = (op.command.spec(), Db(op.db), op.argv(), w.position());
        if !may_be_poll(op)
            || op.has_staged()
            || engine.should_log_access(db, self.at.now_ms)
            || self.admit(&mut DirectEnv::new(engine), (spec, db, argv))?.is_some()
        {
            return Ok(false);
        }
        if spec.answered_by != AnsweredBy::Read {
            self.execute(engine, spec, db, argv, w)?;
        } else if !self.read_or_defer(engine, spec, db, argv, w)? {
            return Ok(false);
        }
        // A command that should emit a `keymiss` event must take the normal path, since speculative
        // execution emits no events. The real subscriptions are in `no_watches` meanwhile.
        let has_event = self.effects.misses > 0
            && engine.no_watches.events.wanted().contains(EventClasses::MISSED);
        // Leave errors to the normal path.
        Ok(self.ops.is_empty() && !has_event && !w.since(start).starts_with(b"-"))
    }
}

impl Engine {
    /// Updates the seen time of the consumer in an XREADGROUP, XCLAIM or XAUTOCLAIM. Returns false
    /// for other commands, or if the command must be logged even when it finds nothing.
    pub(super) fn record_consumer_seen(&self, op: &OpRef<'_>, now_ms: u64) -> bool {
        let argv = op.argv();
        let note = |key: &[u8], (group, consumer): (&[u8], &[u8])| {
            let groups = self.stream_at(op, key, now_ms)?.groups()?;
            let stored = groups.consumer(groups.group(group).ok()??.number, consumer).ok()??;
            let lag_ms = if stored.pending > 0 { SEEN_LAG_PENDING_MS } else { SEEN_LAG_MS };
            let id = consumer_id(&self.store.view(), Db(op.db), [key, group, consumer]);
            (stored.seen_ms.abs_diff(now_ms) < lag_ms).then(|| self.recency.record_poll(id, now_ms))
        };
        match op.command {
            CommandId::XReadGroup => StreamReadRequest::parse(argv, true).is_ok_and(|request| {
                let names = request.group_and_consumer();
                request.streams().all(|(key, _)| names.and_then(|it| note(key, it)).is_some())
            }),
            CommandId::XClaim | CommandId::XAutoClaim if argv.len() > 3 => {
                note(&argv[1], (&argv[2], &argv[3])).is_some()
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::resp::Proto;

    use super::*;
    use crate::commands::test::{TestEngine, encode};
    use crate::{ENGINE_VERSION, OpEnv};

    fn is_unlogged(fixture: &mut TestEngine, line: &str) -> bool {
        let (mut op, mut reply) = (Vec::new(), Vec::new());
        encode(&mut op, fixture.db, line);
        let mut rehearsal =
            Speculation::new(OpEnv { now_ms: fixture.now_ms(), seed: 1 }, ENGINE_VERSION);
        fixture.engine.begin_speculation(false);
        let (op, w) = (OpRef::decode(&op).unwrap(), &mut Writer::new(&mut reply, Proto::Resp2));
        let is_unlogged = rehearsal.poll(&mut fixture.engine, &op, w).unwrap();
        fixture.engine.end_speculation().unwrap();
        is_unlogged
    }

    #[test]
    fn a_consumer_is_logged_when_its_stored_time_is_too_old() {
        let (mut fixture, poll) = (TestEngine::new(), "XREADGROUP GROUP g c STREAMS s >");
        fixture.check(&[("XGROUP CREATE s g $ MKSTREAM", "+OK")]);
        assert!(!is_unlogged(&mut fixture, poll), "it creates the consumer");
        fixture.check(&[(poll, "*-1")]);
        fixture.advance_ms(SEEN_LAG_MS - 1);
        assert!(is_unlogged(&mut fixture, poll));
        fixture.advance_ms(1);
        let info = "*1|*8|$4|name|$1|c|$7|pending|:0|$4|idle|:1|$8|inactive|:-1";
        fixture.check(&[("XINFO CONSUMERS s g", info)]);
        assert!(!is_unlogged(&mut fixture, poll));

        fixture.check(&[(poll, "*-1"), ("XADD s 1-1 f v", "$3|1-1")]);
        assert!(!is_unlogged(&mut fixture, poll), "it delivers");
        fixture.run_line(poll);
        assert!(!is_unlogged(&mut fixture, "XREADGROUP GROUP g c STREAMS s 0"), "it counts");
        assert!(!is_unlogged(&mut fixture, "XCLAIM s g c 0 9-9 LASTID 9-9"), "it moves the group");
        assert!(is_unlogged(&mut fixture, "XAUTOCLAIM s g c 1000 0"));
        fixture.advance_ms(SEEN_LAG_PENDING_MS);
        assert!(!is_unlogged(&mut fixture, poll));
    }

    #[test]
    fn a_poll_is_logged_if_it_deletes_an_expired_key_or_renews_its_database() {
        let mut fixture = TestEngine::new();
        fixture.db = Db(42);
        fixture.check(&[("RPUSH l a", ":1"), ("PEXPIRE l 5", ":1")]);
        fixture.check(&[("CAIRN.DB SET TTL 20000", "+OK")]);
        fixture.advance_ms(1000);
        assert!(!is_unlogged(&mut fixture, "LPOP l") && is_unlogged(&mut fixture, "LPOP none"));
        fixture.advance_ms(1);
        assert!(!is_unlogged(&mut fixture, "LPOP none"));
    }
}
