//! Applies each step of a cluster operation at most once, and never after a step of a later operation.

use cairn_protocol::Cause;
use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::fence::Fence;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::{Proto, Writer};
use cairn_store::Db;

use crate::base::effects::Effects;
use crate::base::failure::Fatal;
use crate::base::seeded_rng::OpEnv;
use crate::entry::engine::Engine;
use crate::keyspace::SYSTEM_RECORD_META;
use crate::keyspace::admission::AdmissionDecision;
use crate::keyspace::system_records::{self, FENCE};

impl Engine {
    /// Returns the fencing token of the last step that this shard completed.
    pub fn fence(&self) -> Option<Fence> {
        let bytes = system_records::read(self.store.view(), Db::STAGE, FENCE)?;
        Fence::from_bytes(*bytes.first_chunk()?)
    }

    /// Whether a fenced operation has begun here and has not released the shard.
    pub(crate) fn is_in_operation(&self) -> bool {
        self.fence().is_some_and(|fence| !fence.is_release())
    }

    /// Whether the shard waits for a coordinator to release it.
    pub fn is_held(&self) -> bool {
        self.units.is_paused() || self.is_in_operation()
    }

    /// Whether a coordinator-only command lacks its fencing token. The sender has a stale shard
    /// map, or was coordinator before the upgrade to engine version 5.
    pub(crate) fn lacks_fence(&self, op: &OpRef<'_>) -> bool {
        let is_step = match op.command {
            CommandId::FlushDb => self.units.sharded().contains(op.db),
            CommandId::DbSet => {
                self.units.sharded().contains(op.db) && self.store.supports(Rule::DatabasePolicies)
            }
            CommandId::FlushAll | CommandId::SnapshotCreate | CommandId::SnapshotRollback => true,
            command if command.spec().shards.spans_indexes() => {
                self.units.sharded().contains(op.db) && self.store.supports(Rule::AtomicDefinitions)
            }
            _ => false,
        };
        // A transaction that has locked all shards needs none.
        is_step
            && self.store.supports(Rule::Fencing)
            && self.puts.is_none()
            && self.current_part.id.is_none()
    }

    /// Executes a step, unless the shard has already completed it or a later one. A failed step can
    /// be retried.
    #[inline(never)]
    pub(crate) fn execute_fenced(
        &mut self,
        op: &OpRef<'_>,
        fence: Fence,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        if let Some(stored) = self.fence().filter(|stored| *stored >= fence) {
            self.take_op_denial();
            match stored.id() == fence.id() {
                true => w.ok(),
                false => w.error(&Cause::Superseded.error("a later cluster operation has begun")),
            }
            return Ok(Effects::default());
        }
        // Capture the reply in a separate buffer. Followers discard replies, but must know whether
        // the step succeeded to store the same fencing token as the leader.
        let mut reply = Vec::new();
        let mut own = Writer::new(&mut reply, Proto::Resp2);
        // The coordinator has checked the memory limit before it committed to a change of definitions.
        let defines = op.command.spec().shards.spans_indexes();
        if defines || op.command == CommandId::InternalFunctions {
            self.admission.verdict = AdmissionDecision::Admitted;
        }
        let effects = self.execute_command(op, None, at, &mut own, None);
        self.admission.verdict = AdmissionDecision::Undecided;
        let effects = effects?;
        // Dropping a missing snapshot counts as success, so that its token is stored and a delayed
        // step cannot create the snapshot afterwards.
        let is_dropped = op.command == CommandId::SnapshotDrop
            && Cause::of_reply(&reply) == Some(Cause::NoSnapshot);
        // A shard that has no keys yet may have other definitions, which its first keys replace.
        let has_other_definitions = defines
            && match Cause::of_reply(&reply) {
                None => reply.starts_with(b"-ERR"),
                cause => matches!(cause, Some(Cause::NoIndex | Cause::NameTaken)),
            };
        if reply.starts_with(b"-") && !is_dropped && !has_other_definitions {
            w.raw(&reply);
            return Ok(effects);
        }
        let key = self.store.key(FENCE);
        let stored = match fence {
            Fence::RESET => self.store_writer().remove_record(&key),
            _ => self.store_writer().put_record(&key, SYSTEM_RECORD_META, &fence.to_bytes()),
        };
        stored.map_err(|source| Fatal { command: op.command.spec().name, source })?;
        self.admission.reset_headroom();
        w.ok();
        Ok(effects)
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::command::resolve;
    use cairn_protocol::fence::FenceStep::{self, Execute, Hold, Release};
    use cairn_protocol::ids::ShardId;
    use cairn_protocol::op::{encode_op, set_fence};
    use cairn_protocol::resp::Argv;
    use cairn_protocol::slot_map::{Unit, UnitRange};

    use super::*;
    use crate::commands::test::TestEngine;
    use crate::{UnitsChange, encode_exec, encode_units};

    const ELSEWHERE: &str = "-ELSEWHERE another shard has this key";

    fn code(reply: Vec<u8>) -> String {
        String::from_utf8(reply).unwrap().split_whitespace().next().unwrap().to_owned()
    }

    fn encode(out: &mut Vec<u8>, line: &str) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        match line {
            "hold" => encode_units(out, UnitsChange::Pause, UnitRange::ALL, 0),
            "release" => encode_units(out, UnitsChange::Resume, UnitRange::ALL, 0),
            _ => {
                let argv = Argv::from(&words[..]);
                encode_op(out, resolve(argv).unwrap().id, 0, argv);
            }
        }
    }

    fn fenced(fixture: &mut TestEngine, fence: Fence, line: &str) -> String {
        code(fixture.internal(|out| {
            encode(out, line);
            set_fence(out, 0, fence);
        }))
    }

    fn step(fixture: &mut TestEngine, id: u64, step: FenceStep, line: &str) -> String {
        fenced(fixture, Fence::new(id, step), line)
    }

    /// Runs all three steps of an operation and returns the execute step's reply.
    fn operate(fixture: &mut TestEngine, id: u64, line: &str) -> String {
        step(fixture, id, Hold, "hold");
        let reply = step(fixture, id, Execute, line);
        step(fixture, id, Release, "release");
        reply
    }

    fn change(fixture: &mut TestEngine, change: UnitsChange) -> String {
        let unit = Unit::of(0, b"elsewhere");
        code(
            fixture.internal(|out| {
                encode_units(out, change, UnitRange { first: unit, last: unit }, 0)
            }),
        )
    }

    /// Returns a shard that owns all slots but one.
    fn shard() -> TestEngine {
        let mut fixture = TestEngine::new();
        change(&mut fixture, UnitsChange::Transfer(ShardId(2)));
        change(&mut fixture, UnitsChange::Clear);
        fixture
    }

    #[test]
    fn a_repeated_operation_does_not_undo_later_writes() {
        for line in ["CAIRN.SNAPSHOT ROLLBACK a", "FLUSHALL", "FLUSHDB"] {
            let mut fixture = shard();
            assert_eq!(operate(&mut fixture, 3, "CAIRN.SNAPSHOT CREATE a"), "+OK");
            fixture.check(&[("SET k before", "+OK")]);
            assert_eq!(operate(&mut fixture, 5, line), "+OK");
            fixture.check(&[("GET k", "$-1"), ("SET k after", "+OK")]);
            assert_eq!(step(&mut fixture, 5, Hold, "hold"), "+OK");
            assert_eq!(step(&mut fixture, 5, Execute, line), "+OK");
            assert!(!fixture.engine.is_held());
            fixture.check(&[("GET k", "$5|after")]);
        }
    }

    #[test]
    fn steps_of_older_operations_are_rejected() {
        let mut fixture = shard();
        assert_eq!(step(&mut fixture, 7, Hold, "hold"), "+OK");
        assert_eq!(step(&mut fixture, 6, Release, "release"), "-SUPERSEDED");
        fixture.check(&[("GET k", ELSEWHERE)]);
        assert_eq!(step(&mut fixture, 8, Execute, "CAIRN.SNAPSHOT DROP a"), "+OK");
        assert_eq!(step(&mut fixture, 7, Execute, "CAIRN.SNAPSHOT CREATE a"), "-SUPERSEDED");
        assert_eq!(step(&mut fixture, 8, Release, "release"), "+OK");
        assert_eq!(step(&mut fixture, 7, Hold, "hold"), "-SUPERSEDED");
        fixture.check(&[("GET k", "$-1"), ("CAIRN.SNAPSHOT LIST", "*0")]);
    }

    #[test]
    fn a_step_that_fails_does_not_count_as_done() {
        let mut fixture = shard();
        for _ in 0..2 {
            assert_eq!(step(&mut fixture, 4, Execute, "CAIRN.SNAPSHOT ROLLBACK a"), "-NOSNAPSHOT");
        }
    }

    #[test]
    fn a_shard_takes_no_step_without_a_token() {
        let mut fixture = shard();
        operate(&mut fixture, 3, "CAIRN.SNAPSHOT CREATE a");
        fixture.check(&[("SET k v", "+OK")]);
        for line in ["hold", "release", "FLUSHALL", "FLUSHDB", "CAIRN.SNAPSHOT ROLLBACK a"] {
            assert_eq!(code(fixture.internal(|out| encode(out, line))), "-ELSEWHERE", "{line}");
        }
        for line in ["FLUSHALL", "FLUSHDB", "DBSIZE", "KEYS *"] {
            let mut body = Vec::new();
            encode(&mut body, line);
            assert_eq!(
                code(fixture.internal(|out| encode_exec(out, &body))),
                "-ELSEWHERE",
                "{line}"
            );
        }
        fixture.check(&[("GET k", "$1|v")]);
    }

    #[test]
    fn no_keys_arrive_or_leave_during_an_operation() {
        let mut source = TestEngine::new();
        change(&mut source, UnitsChange::Transfer(ShardId(2)));
        assert_eq!(step(&mut source, 4, Hold, "hold"), "-TRYAGAIN");

        let mut target = TestEngine::new();
        target.engine.start_without_units();
        assert_eq!(change(&mut target, UnitsChange::BeginImport(1)), ":0");
        assert_eq!(step(&mut target, 4, Hold, "hold"), "+OK");
        assert!(target.engine.is_held(), "although it has no keys");
        assert_eq!(change(&mut target, UnitsChange::FinishImport(1)), "-ERR");
        assert_eq!(change(&mut target, UnitsChange::BeginImport(2)), "-TRYAGAIN");
        step(&mut target, 4, Release, "release");
        assert_eq!(change(&mut target, UnitsChange::BeginImport(2)), ":0");
    }

    #[test]
    fn a_restored_shard_forgets_its_token() {
        let mut fixture = shard();
        step(&mut fixture, 90, Hold, "hold");
        assert_eq!(fenced(&mut fixture, Fence::RESET, "release"), "+OK");
        assert_eq!(operate(&mut fixture, 2, "FLUSHALL"), "+OK");
    }
}
