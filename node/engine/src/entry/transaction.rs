//! Transactions: several operations wrapped in one, as proposed by EXEC.

use cairn_protocol::WireError;
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, Ops, encode_op, operations};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::transaction::Step;
use cairn_store::{Db, StoreError};

use crate::base::effects::Effects;
use crate::base::failure::Fatal;
use crate::base::seeded_rng::{OpEnv, SeededRng};
use crate::entry::engine::Engine;
use crate::keyspace::dedup::SavedOutcome;
use crate::keyspace::prefetch::{PREFETCH_WINDOW, Prefetch, first_key};

const ADMITTED: &[u8] = b"admitted";

/// Appends an operation that atomically executes the concatenated operations in `body`.
pub fn encode_exec(out: &mut Vec<u8>, body: &[u8]) {
    encode_op(out, CommandId::InternalExec, 0, Argv::from(&[&b"_exec"[..], body]));
}

/// Appends a transaction with a script's writes. If the leader admitted them in the speculation, they
/// skip limit checks. An exactly-once script embeds its outcome, which only the leader knows. Both
/// require engine version 4.
pub(crate) fn encode_script_writes(
    out: &mut Vec<u8>,
    body: &[u8],
    is_admitted: bool,
    outcome: Option<SavedOutcome<'_>>,
) {
    let (form, reply) = outcome.map(SavedOutcome::encode).unwrap_or_default();
    let words = [&b"_exec"[..], body, if is_admitted { ADMITTED } else { b"" }, &[form], reply];
    let count = if outcome.is_some() { words.len() } else { 2 + usize::from(is_admitted) };
    encode_op(out, CommandId::InternalExec, 0, Argv::from(&words[..count]));
}

/// Whether a transaction was already admitted in a speculation.
pub(crate) fn is_admitted(op: &OpRef<'_>) -> bool {
    op.argv().get(2) == Some(ADMITTED)
}

/// An iterator over a transaction's operations, each with its timestamp and seed.
#[derive(Clone, Debug)]
pub struct Transaction<'a> {
    ops: Ops<'a>,
    at: OpEnv,
    left: usize,
    rng: SeededRng,
}

impl<'a> Transaction<'a> {
    /// Decodes `op` as a transaction.
    ///
    /// # Errors
    /// [`Fatal`] if this build cannot decode all of it: partial execution would make replicas
    /// diverge.
    pub fn new(op: &OpRef<'a>, at: &OpEnv) -> Result<Transaction<'a>, Fatal> {
        Transaction::of_body(op.argv().get(1).unwrap_or_default(), at)
    }

    pub(super) fn of_body(body: &'a [u8], at: &OpEnv) -> Result<Transaction<'a>, Fatal> {
        let refuse = |text: String| Fatal { command: "_exec", source: StoreError::Stopped(text) };
        let ops = operations(body);
        let mut left = 0;
        for part in ops.clone() {
            if part.map_err(|error| refuse(error.to_string()))?.command == CommandId::InternalExec {
                return Err(refuse("a transaction inside a transaction".to_owned()));
            }
            left += 1;
        }
        Ok(Transaction { ops, at: *at, left, rng: SeededRng::new(at.seed) })
    }
}

impl<'a> Iterator for Transaction<'a> {
    type Item = (OpRef<'a>, OpEnv);

    fn next(&mut self) -> Option<Self::Item> {
        // Validated on construction.
        let op = self.ops.next()?.ok()?;
        self.left -= 1;
        Some((op, OpEnv { seed: self.rng.bits(), ..self.at }))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for Transaction<'_> {}

/// Receives a transaction's replies individually.
pub struct ReplyParts<'p> {
    /// Wrap the replies in an array, as EXEC does.
    pub is_array: bool,
    /// Called with each reply and its end offset in the writer.
    pub answered: &'p mut dyn FnMut(&[u8], usize),
}

impl Engine {
    /// Executes a transaction. An error reply does not stop the remaining operations.
    pub(crate) fn exec(
        &mut self,
        op: &OpRef<'_>,
        at: &OpEnv,
        w: &mut Writer<'_>,
        wanted: Option<ReplyParts<'_>>,
    ) -> Result<Effects, Fatal> {
        if let Some(step) = Step::of(op) {
            return self.execute_step((op, step), at, w, wanted);
        }
        let parts = Transaction::new(op, at)?;
        if !self.begin_exec(op) {
            w.error(&WireError::WrongShard);
            return Ok(Effects { misrouted: 1, ..Effects::default() });
        }
        self.execute_all(parts, w, wanted)
    }

    /// Executes the operations of an admitted transaction, and ends it.
    pub(super) fn execute_all(
        &mut self,
        mut parts: Transaction<'_>,
        w: &mut Writer<'_>,
        mut wanted: Option<ReplyParts<'_>>,
    ) -> Result<Effects, Fatal> {
        if wanted.as_ref().is_none_or(|wanted| wanted.is_array) {
            w.array(parts.len());
        }
        let mut effects = Effects::default();
        while parts.len() > 0 {
            let (mut window, mut keys) = ([None; PREFETCH_WINDOW], Prefetch::default());
            for (slot, (part, at)) in window.iter_mut().zip(&mut parts) {
                let key = first_key(part.command.spec(), part.argv()).map(|key| self.hash(key));
                keys.extend(key.map(|key| (Db(part.db), key)));
                *slot = Some((part, at, key));
            }
            keys.fetch(self.store().view(), self.recency());
            for (part, at, key) in window.iter().map_while(Option::as_ref) {
                let start = w.position();
                effects += self.apply_hashed(part, *key, at, w)?;
                if let Some(wanted) = &mut wanted {
                    (wanted.answered)(w.since(start), w.position());
                }
            }
        }
        self.end_exec();
        Ok(effects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::test::TestEngine;

    fn body(commands: &[(CommandId, u64, &str)]) -> Vec<u8> {
        let mut body = Vec::new();
        for (command, db, words) in commands {
            let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
            encode_op(&mut body, *command, *db, Argv::from(&words[..]));
        }
        body
    }

    #[test]
    fn commands_run_in_order_and_errors_are_replies() {
        let mut fixture = TestEngine::new();
        let body = body(&[
            (CommandId::Set, 0, "SET a 1"),
            (CommandId::Incr, 0, "INCR a"),
            (CommandId::Set, 3, "SET a other"),
            (CommandId::IncrBy, 0, "INCRBY a x"),
            (CommandId::Get, 0, "GET a"),
            (CommandId::Get, 3, "GET a"),
        ]);
        let reply = fixture.internal(|out| encode_exec(out, &body));
        let wanted = "*6|+OK|:2|+OK|-ERR value is not an integer or out of range|$1|2|$5|other|";
        assert_eq!(String::from_utf8(reply).unwrap(), wanted.replace('|', "\r\n"));
        assert_eq!((fixture.effects.changed, fixture.effects.hits), (3, 2));
        assert_eq!(fixture.internal(|out| encode_exec(out, &[])), b"*0\r\n");
    }

    #[test]
    fn malformed_transaction_is_not_executed() {
        let mut fixture = TestEngine::new();
        let at = OpEnv { now_ms: fixture.now_ms(), seed: 0 };
        let good = body(&[(CommandId::Set, 0, "SET a 1")]);
        let mut nested = good.clone();
        encode_exec(&mut nested, &good);
        let mut cut = good.clone();
        cut.extend_from_slice(&good[..9]);
        for bad in [nested, cut] {
            let mut op = Vec::new();
            encode_exec(&mut op, &bad);
            let op = OpRef::decode(&op).unwrap();
            let mut w = Writer::suppressed();
            assert!(fixture.engine.apply(&op, &at, &mut w).is_err());
            fixture.check(&[("EXISTS a", ":0")]);
        }
    }

    #[test]
    fn each_operation_has_its_own_seed() {
        let body = body(&[(CommandId::Get, 0, "GET a"), (CommandId::Get, 0, "GET a")]);
        let mut op = Vec::new();
        encode_exec(&mut op, &body);
        let op = OpRef::decode(&op).unwrap();
        let seeds = |seed| -> Vec<u64> {
            let at = OpEnv { now_ms: 5, seed };
            Transaction::new(&op, &at).unwrap().map(|(_, at)| at.seed).collect()
        };
        assert_eq!(seeds(1), seeds(1));
        assert_ne!(seeds(1)[0], seeds(1)[1]);
        assert_ne!(seeds(1)[1], seeds(2)[0], "the operations of the next entry draw otherwise");
    }
}
