//! An operation that is executed for a client that waits: at first, to see whether there is something
//! for it, and later behind whatever may have brought it something.

use std::sync::Arc;

use bytes::Bytes;
use cairn_engine::{Applying, Effects, Engine, Unapplied};
use cairn_protocol::cluster::deliveries::{Found, Received};
use cairn_protocol::command::blocking::{awaited, is_nothing, narrowed, reads_streams};
use cairn_protocol::command::spec::ValueType;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::{LogIndex, NodeId, Term};
use cairn_protocol::op::{OpRef, encode_op, operations};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_store::{Db, Type};

use super::{Waiter, Waiters};
use crate::shard::batch::Outcome;
use crate::shard::write_guard::WriteGuard;

/// What a batch has executed for somebody who waits.
#[derive(Debug)]
pub struct HandOver {
    /// Where it waits.
    line: Arc<Waiters>,
    /// Behind so many steps of the batch.
    pub behind: usize,
    /// Its operations, encoded: for whom it is, where several nodes share the log, and what is tried.
    pub ops: Vec<u8>,
    /// How many operations those are.
    pub count: u32,
    /// For whom.
    pub waiter: Arc<Waiter>,
    /// Whether it is tried for the first time, for all its keys.
    pub is_first: bool,
}

/// For which of a client's keys its operation is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    /// For all, before the client stands in line.
    AllAtFirst,
    /// For all again: as in Redis, the first in the client's order serves that has something.
    All,
    /// For the one that this argument names. Replicas of engines before the fourth expect that.
    One(usize),
}

impl HandOver {
    /// Has the operation of `waiter` tried.
    pub fn new(line: &Arc<Waiters>, waiter: Arc<Waiter>, behind: usize, keys: Keys) -> HandOver {
        let (mut ops, is_first) = (Vec::new(), keys == Keys::AllAtFirst);
        let is_shared = line.is_shared();
        if is_shared {
            let kept =
                line.received(&waiter).map(|received| Kept { proto: waiter.proto(), received });
            Address { to: waiter.who(), is_first, kept }.encode(&mut ops);
        }
        match keys {
            Keys::One(at) => narrowed(&waiter.tried(), at, &mut ops),
            Keys::All | Keys::AllAtFirst => ops.extend_from_slice(waiter.op()),
        }
        let (line, count) = (Arc::clone(line), 1 + u32::from(is_shared));
        HandOver { line, behind, ops, count, waiter, is_first }
    }

    /// Executes its operations, the next of the entry, and takes note of what it found. `done` counts them.
    ///
    /// # Errors
    /// As [`Applying::next`].
    pub(crate) fn apply(
        &self,
        turn: &mut WriteGuard<'_>,
        applying: &mut Applying,
        done: &mut usize,
    ) -> Result<Effects, Unapplied> {
        let (mut sum, mut found) = (Effects::default(), None);
        for op in self.operations().skip(*done) {
            match Address::decode(&op) {
                Some(_) => {
                    sum += applying.next(turn.engine(), &op, None, &mut Writer::suppressed())?
                }
                None => {
                    let proto = self.waiter.proto();
                    let executed = execute(turn.engine(), &op, self.is_first, proto, applying)?;
                    found = executed.0;
                    sum += executed.1;
                }
            }
            *done += 1;
        }
        self.line.settle(turn.engine(), self, found);
        turn.ran(self.waiter.tried().command.spec(), self.ops.len());
        Ok(sum)
    }

    /// As [`Waiters::enqueue_unlogged`].
    pub(crate) fn enqueue_unlogged(&self, engine: &Engine, term: Term) -> bool {
        self.line.enqueue_unlogged(engine, &self.waiter, term)
    }

    /// It will not be applied here, or it is not known whether it was.
    pub fn release(&self, outcome: Outcome) {
        self.line.release(self, outcome);
    }

    /// The shard has stopped.
    pub fn fail(&self, why: &str) {
        self.line.fail(self, why);
    }

    /// Its operations.
    pub fn operations(&self) -> impl Iterator<Item = OpRef<'_>> {
        operations(&self.ops).flatten()
    }
}

/// A client of some node, as the log names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Addressee {
    /// Whose client it is.
    pub node: NodeId,
    /// The number of this wait of its, among those of all the node's lives.
    pub wait: u64,
}

/// What stands in the log before an operation that is executed for a client, so that every replica knows for
/// whom it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Address {
    /// For whom the next operation is.
    pub to: Addressee,
    /// As in [`HandOver::is_first`].
    pub is_first: bool,
    /// How what it finds is kept; None for a client of a node whose build reads it from its own replica.
    pub kept: Option<Kept>,
}

/// How the replicas keep what is found for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// What the client speaks.
    pub proto: Proto,
    /// What its node has received, and nobody need keep any more.
    pub received: Received,
}

const ADDRESS_BYTES: usize = 17;
const KEPT_BYTES: usize = ADDRESS_BYTES + Received::BYTES;
/// In the byte behind the addressee: it is tried for the first time, it speaks RESP3.
const FIRST: u8 = 1;
const RESP3: u8 = 2;

impl Address {
    /// Appends it as an operation. It is an ECHO, which no client can have logged: every build can read
    /// it, and one that makes nothing of it answers an error that nobody hears, and changes nothing.
    pub fn encode(self, out: &mut Vec<u8>) {
        let mut bytes = [0; KEPT_BYTES];
        bytes[..8].copy_from_slice(&self.to.node.0.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.to.wait.to_le_bytes());
        bytes[16] = if self.is_first { FIRST } else { 0 };
        let len = match self.kept {
            Some(Kept { proto, received }) => {
                bytes[16] |= if proto == Proto::Resp3 { RESP3 } else { 0 };
                bytes[ADDRESS_BYTES..].copy_from_slice(&received.encode());
                KEPT_BYTES
            }
            None => ADDRESS_BYTES,
        };
        encode_op(out, CommandId::Echo, 0, Argv::from(&[&b"echo"[..], &bytes[..len]]));
    }

    /// Reads it back; None from any other operation.
    pub fn decode(op: &OpRef<'_>) -> Option<Address> {
        let bytes = op.argv().get(1).filter(|_| op.command == CommandId::Echo)?;
        if ![ADDRESS_BYTES, KEPT_BYTES].contains(&bytes.len()) {
            return None;
        }
        let number = |at: usize| bytes[at..].first_chunk().map(|bytes| u64::from_le_bytes(*bytes));
        let to = Addressee { node: NodeId(number(0)?), wait: number(8)? };
        let kept = (bytes.len() == KEPT_BYTES).then(|| {
            let proto = if bytes[16] & RESP3 != 0 { Proto::Resp3 } else { Proto::Resp2 };
            let (upto, below) = (LogIndex(number(17)?), number(25)?);
            Some(Kept { proto, received: Received { upto, below } })
        });
        Some(Address { to, is_first: bytes[16] & FIRST != 0, kept: kept.flatten() })
    }
}

/// Executes an operation for a client that speaks `proto`: what it finds, or None if that is nothing and
/// the client waits on.
///
/// # Errors
/// As [`Applying::next`].
pub fn execute(
    engine: &mut Engine,
    op: &OpRef<'_>,
    is_first: bool,
    proto: Proto,
    applying: &mut Applying,
) -> Result<(Option<Found>, Effects), Unapplied> {
    let now_ms = applying.at().now_ms;
    // A client that waits for a list waits on while none of its keys holds one.
    let finds = || match reads_streams(op.command) {
        true => engine.finds_entries(op, now_ms),
        false => awaited(op).any(|key| {
            let held = engine.holds(Db(op.db), &op.argv()[key], now_ms);
            held.is_some_and(|ty| serves(ty, op.command.spec()))
        }),
    };
    let is_there = is_first || finds();
    let mut reply = Vec::new();
    let effects = applying.next(engine, op, None, &mut Writer::new(&mut reply, proto))?;
    let found = match effects.elsewhere {
        0 => (is_there && !is_nothing(&reply)).then(|| Found::Reply(Bytes::from(reply))),
        _ => Some(Found::Elsewhere),
    };
    Ok((found, effects))
}

/// Whether an operation that is tried finds anything in a key of this type.
pub fn serves(ty: Type, tried: &Spec) -> bool {
    match tried.value_type {
        ValueType::List => ty == Type::List,
        ValueType::ZSet => ty == Type::ZSet,
        ValueType::Stream => ty == Type::Stream,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_reads_back_and_nothing_else_does() {
        let to = Addressee { node: NodeId(7), wait: u64::MAX - 3 };
        let received = Received { upto: LogIndex(5), below: 6 };
        let kept = [Proto::Resp2, Proto::Resp3].map(|proto| Some(Kept { proto, received }));
        for (is_first, kept) in [(false, None), (true, None), (false, kept[0]), (true, kept[1])] {
            let (address, mut op) = (Address { to, is_first, kept }, Vec::new());
            address.encode(&mut op);
            assert_eq!(Address::decode(&OpRef::decode(&op).expect("encoded")), Some(address));
        }
        for (command, argument) in [(CommandId::Echo, &b"short"[..]), (CommandId::Get, &[0; 17])] {
            let mut op = Vec::new();
            encode_op(&mut op, command, 0, Argv::from(&[&b"x"[..], argument]));
            assert_eq!(Address::decode(&OpRef::decode(&op).expect("encoded")), None);
        }
    }
}
