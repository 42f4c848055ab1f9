//! Records a signed operation in the event log, in the same step that applies it.

use cairn_protocol::compat::Rule;
use cairn_protocol::event::{Event, SCRATCH_BRANCH, carries_event};
use cairn_protocol::op::OpRef;
use cairn_store::{Db, Role, StoreError};

use crate::entry::engine::Engine;
use crate::keyspace::event_log::describe;

impl Engine {
    /// Returns the event to record if the operation succeeds, given its signature.
    #[cold]
    pub(crate) fn event_of(
        &self,
        op: &OpRef<'_>,
        user: &[u8],
    ) -> Result<Option<Box<Event>>, StoreError> {
        if !self.store.supports(Rule::EventLog) {
            return Ok(None);
        }
        if carries_event(op) {
            return Ok(Event::decode_all(user).and_then(|mut all| all.pop()).map(Box::new));
        }
        let transaction = self.current_part.id.map(|id| (id.sender ^ id.time_us) | 1 << 63);
        let group = op.fence().map(|fence| fence.id()).or(transaction).unwrap_or(0);
        let event = describe(&self.store.view(), op)?;
        let is_scratch = |db: u64| {
            let info = self.store.view().db_info(Db(db)).ok().flatten();
            info.is_some_and(|it| it.role == Role::Branch && it.name == SCRATCH_BRANCH.as_bytes())
        };
        let is_local = !event.subject.is_empty();
        if is_local && (is_scratch(event.db) || is_scratch(event.source)) {
            return Ok(None);
        }
        Ok(Some(Box::new(Event { group, op: self.position.into(), user: user.to_vec(), ..event })))
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;
    use cairn_protocol::event::{Kind, sign};
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Argv;

    use crate::commands::test::TestEngine;
    use crate::keyspace::event_log::events_since;

    fn signed(fixture: &mut TestEngine, line: &str) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let (argv, db) = (Argv::from(&words[..]), fixture.db.0);
        let id = resolve(argv).unwrap().id;
        fixture.internal(|out| sign(argv, b"ada", |argv| encode_op(out, id, db, argv)));
    }

    #[test]
    fn only_successes_are_recorded_and_neither_floods_nor_rollbacks_displace_them() {
        let mut fixture = TestEngine::new();
        fixture.engine.store_mut().enable_engine_v6();
        fixture.check(&[("MSET a 1 b 2", "+OK"), ("CAIRN.SNAPSHOT CREATE s", "+OK")]);
        for line in ["FLUSHALL", "FLUSHALL never", "CAIRN.DB ROLLBACK none"] {
            signed(&mut fixture, line);
        }
        (0..300).for_each(|_| signed(&mut fixture, "FLUSHDB"));
        signed(&mut fixture, "CAIRN.SNAPSHOT ROLLBACK s");
        let events: Vec<_> = events_since(fixture.engine.store().view(), 0).collect();
        let count = |kind| events.iter().filter(|it| it.kind == kind).count();
        assert_eq!([Kind::FlushAll, Kind::FlushDb, Kind::RollbackAll].map(count), [1, 256, 1]);
        assert_eq!((events.len(), events[0].keys, &events[0].user[..]), (258, 2, &b"ada"[..]));
    }
}
