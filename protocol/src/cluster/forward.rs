//! What a node asks of the one that leads a shard, for its clients or for an operator: each request by
//! its name.
//!
//! On the wire every one of them is a [`Forward`], told apart by its flags. Builds that do not know a
//! flag take the request for a batch without commands, and answer that it is done: where that would
//! mislead, the answer repeats the flag.

use bytes::Bytes;

use super::deliveries::{LineId, Received};
use super::message::{Forward, ForwardKind};
use super::{read_index, several};
use crate::ids::{LogIndex, NodeId, ShardId};

/// The batch is one transaction, whose replies are wanted one by one.
const ALONE: u32 = 1;
/// It is proposed only if what its session watches did not change.
const GUARDED: u32 = 2;
const WATCH: u32 = 4;
const FORGET: u32 = 8;
const NEXT_PIECE: u32 = 16;
const IN_STEP: u32 = 32;
const KEEP_PIECE: u32 = 64;
/// The reads do not count as uses of their keys. A build that does not know this counts them.
const NO_TOUCH: u32 = 128;
/// [`Ask::Remove`], and in the answer of a build that knows it: its payload says why not.
pub const REMOVE: u32 = 256;
/// Beside `IN_STEP`: builds that do not know this answer without a proof.
const PROVEN: u32 = 512;
/// [`Ask::Report`], and in the answer of a build that knows it.
pub const REPORT: u32 = 1 << 16;
/// [`Ask::ReadIndex`], and in its answer. Sent only to nodes that know it.
pub const READ_INDEX: u32 = 1 << 17;
/// [`Ask::Uses`]. Sent only to nodes that know it.
const USES: u32 = 1 << 18;
/// [`Ask::Users`].
const USERS: u32 = 1 << 19;

/// [`Ask::Wait`] and [`Ask::StillWait`], and in the answer of a build that knows them. One that does not
/// executes the operation as it would any, and keeps no line.
pub const WAIT: u32 = 1 << 20;
/// [`Ask::Leave`], and in the answer of a build that knows it.
pub const LEAVE: u32 = 1 << 21;

/// [`Ask::Standing`], and in the answer of a build that knows it.
pub const STANDING: u32 = 1 << 22;
/// [`Ask::Order`], and in the answer of a build that knows it.
pub const ORDER: u32 = 1 << 23;

/// [`Ask::Backup`], and in the answer of a build that knows it.
pub const BACKUP: u32 = 1 << 24;

/// [`Ask::Feed`], and in the answer of a build that knows it.
pub const FEED: u32 = 1 << 25;

/// [`Ask::Several`], and in the answer of a build that knows it.
pub const SEVERAL: u32 = 1 << 26;

/// [`Ask::Enqueue`] and [`Ask::Withdraw`], and in their answers. Sent only to nodes that know it.
pub const ENQUEUE: u32 = 1 << 27;
/// [`Ask::Deliveries`], and in its answer. Sent only to nodes that know it.
pub const DELIVERIES: u32 = 1 << 28;

/// [`Ask::Artifacts`], and in the answer of a build that knows it.
pub const ARTIFACTS: u32 = 1 << 29;

/// [`Ask::Stuck`], and in the answer of a build that knows it.
pub const STUCK: u32 = 1 << 30;

/// [`Ask::Recency`], and in the answer of a build that knows it.
pub const RECENCY: u32 = 1 << 31;

/// In an answer: the transaction was not proposed.
pub const BROKEN: u32 = 1;
/// In an answer: it is the first piece, and the ticket for the next stands before it.
pub const MORE: u32 = 2;
/// In an answer: another shard has the keys of some of the commands, and those were not executed.
pub const ELSEWHERE: u32 = 4;
/// Beside `ELSEWHERE`: the payload begins with how many these are (u32), and their numbers from 0 (u32 each). Only
/// for nodes whose Hello has [`KEEPS_DELIVERIES`](super::envelope::KEEPS_DELIVERIES).
pub const NUMBERED: u32 = 8;
/// In an answer: the batch was refused before the log, so the replies say nothing of an earlier attempt.
pub const UNLOGGED: u32 = 16;
/// In an answer to a tenant's commands: its count is the microseconds that they took.
pub const TIMED: u32 = 128;

/// Commands of a client, to be executed in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commands {
    /// Whether any of them writes.
    pub kind: ForwardKind,
    /// The client's connection.
    pub session: u64,
    /// Which RESP the replies are to be in: 2 or 3.
    pub resp: u8,
    /// They are one transaction, whose replies are wanted one by one.
    pub is_alone: bool,
    /// They are executed only if what the session watches did not change.
    pub is_guarded: bool,
    /// Whether reads count as uses of their keys.
    pub touches: bool,
    /// How many there are.
    pub count: u32,
    /// Their encoded steps.
    pub steps: Bytes,
}

/// What is done with a backup of a shard's pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupStep {
    /// It is begun.
    Begin = 1,
    /// Its next bytes are taken.
    Next = 2,
    /// It goes on later.
    Keep = 3,
    /// It is over.
    End = 4,
    /// It is begun for a replica that cannot apply an entry. The id begins with an index that the pool must reach.
    BeginBehind = 5,
}

impl BackupStep {
    /// That of a number; what makes no sense ends it.
    fn of(number: u64) -> BackupStep {
        match number {
            1 => BackupStep::Begin,
            2 => BackupStep::Next,
            3 => BackupStep::Keep,
            5 => BackupStep::BeginBehind,
            _ => BackupStep::End,
        }
    }
}

/// A request of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ask {
    /// Execute commands.
    Commands(Commands),
    /// Execute what several clients ask, each for itself. The answer tells what came of each
    /// ([`several`]), once all are answered.
    Several(Vec<Commands>),
    /// Tell the state that reads of these shards must see, whichever shard the message is for ([`read_index`]).
    ReadIndex(Vec<ShardId>),
    /// Count these keys as used: a follower has read them. `node/engine/src/observe/recency/table.rs` has the form.
    Uses(Bytes),
    /// Answer once the node goes by the users as they are now, whoever leads.
    Users {
        /// How often they were changed.
        changes: u64,
    },
    /// Remember that a client watches keys.
    Watch {
        /// The client's connection.
        session: u64,
        /// WATCH commands, encoded (`crate::op`).
        keys: Bytes,
        /// It watches no others.
        is_first: bool,
    },
    /// A client is gone, or watches nothing any more.
    Forget {
        /// The client's connection.
        session: u64,
    },
    /// The next piece of a long answer.
    NextPiece {
        /// Its name.
        ticket: u64,
    },
    /// The next piece of a long answer will be asked for, if late.
    KeepPiece {
        /// Its name.
        ticket: u64,
    },
    /// How many other members have an entry. The answer's payload is made by [`encode_in_step`].
    InStep {
        /// Which one; None for the last that is applied.
        upto: Option<LogIndex>,
        /// The node asked is to prove first that it leads: nobody may have acknowledged anything
        /// behind what it says.
        is_proven: bool,
    },
    /// Take a member out of the group.
    Remove {
        /// Which one.
        node: NodeId,
    },
    /// How the node is, whoever leads.
    Report,
    /// What the node can hold and holds, and which shards it leads.
    Standing,
    /// Change how the data lie over the nodes, as an operator wants it: the text of the order. The answer counts
    /// 1 when it was refused, and says why; else what comes of it.
    Order(Bytes),
    /// Answer a [`Question`](super::artifacts::Question) about artifacts, whoever leads.
    Artifacts(Bytes),
    /// Whether the replica fails at the operation in this place of the log, or has got past it, whoever leads. The
    /// answer counts which it is, and its payload is the last entry applied.
    Stuck(Bytes),
    /// Tell which keys were used, and when: one piece of the leader's record. The answer's payload is the leader's
    /// time (u64), the place to go on from or 0 (u64), and the marks of `node/engine/src/observe/recency/table.rs`.
    Recency {
        /// Earlier uses are known.
        since_ms: u64,
        /// The place in the record; 0 begins.
        from: u64,
    },
    /// Hand out a backup of the pool, whoever leads: one step of it. The answer counts 1 with the next bytes, and
    /// 0 without any.
    Backup {
        /// The backup's id, 16 bytes.
        id: [u8; 16],
        /// What is to be done.
        step: BackupStep,
    },
    /// Tell what happens to keys: the answer is a [`Page`](super::feed::Page), as soon as there is something, and
    /// after a moment anyway. It counts 1 where it begins with what comes next, whatever was asked for. A replica that does not lead takes note of what is to be told, for when it does.
    Feed {
        /// Which kinds of events, by the engine's bits.
        classes: u32,
        /// The asking node knows all up to this entry; None: it begins with what comes next.
        upto: Option<LogIndex>,
    },
    /// Execute one operation for a client, whose session is the number of its wait, and again when there may be
    /// something for it. The answer counts 1 with what was [`Found`](super::deliveries::Found), or 0 with the
    /// client's [`PlaceInLine`](super::deliveries::PlaceInLine) in line.
    Enqueue(Commands, Received),
    /// A client waits no longer, or its node does not know what became of it. The answer counts 1 with what was
    /// found for it, 0 if nothing was and nothing will be, and 2 where nobody can know any more.
    Withdraw {
        /// The number of its wait.
        wait: u64,
        /// Nothing was found for it up to this entry.
        since: LogIndex,
    },
    /// Tell what was found for clients of the asking node: the answer is a [`Page`](super::deliveries::Page), as
    /// soon as there is something, and after a moment anyway.
    Deliveries {
        /// The number of one of its waits.
        wait: u64,
        /// It has these.
        received: Received,
        /// The last line that it was told of: it is told of another at once.
        line: LineId,
    },
    /// The same as [`Ask::Enqueue`] from a build that does not know that. The answer counts one reply, or none:
    /// then the client stands in line, and its node hears from the log what it gets.
    Wait(Commands),
    /// Clients of the asking node still stand in line. The answer counts the list that they are in: another
    /// than before means that they were forgotten in between.
    StillWait {
        /// The number of one of these waits.
        session: u64,
    },
    /// A client waits no longer. The answer's payload is the index up to which the log has all that was
    /// agreed on for it.
    Leave {
        /// The number of its wait, which stood for its connection when it began.
        session: u64,
    },
}

/// An index as payload; None has none.
fn index_bytes(index: Option<LogIndex>) -> Bytes {
    index.map_or(Bytes::new(), |index| index.0.to_le_bytes().to_vec().into())
}

/// The index at the front of a payload.
#[must_use]
pub fn index_of(payload: &Bytes) -> Option<LogIndex> {
    payload.first_chunk().map(|bytes| LogIndex(u64::from_le_bytes(*bytes)))
}

/// The payload that answers [`Ask::InStep`]: the entry's index, then the shard's voters, in eight bytes each.
#[must_use]
pub fn encode_in_step(upto: LogIndex, voters: &[NodeId]) -> Bytes {
    let numbers = std::iter::once(upto.0).chain(voters.iter().map(|node| node.0));
    numbers.flat_map(u64::to_le_bytes).collect()
}

/// The voters in that payload. Only a proven answer names them, and none of a released build.
#[must_use]
pub fn decode_voters(payload: &[u8]) -> Option<Vec<NodeId>> {
    let voters = payload.as_chunks().0.get(1..).filter(|voters| !voters.is_empty())?;
    Some(voters.iter().map(|bytes| NodeId(u64::from_le_bytes(*bytes))).collect())
}

impl From<Ask> for Forward {
    fn from(ask: Ask) -> Forward {
        let note = |session, flags, payload| Forward {
            kind: ForwardKind::Write,
            session,
            sequence: 0,
            resp: 2,
            flags,
            count: 1,
            payload,
        };
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        match ask {
            Ask::Commands(commands) => Forward {
                kind: commands.kind,
                session: commands.session,
                sequence: 0,
                resp: commands.resp,
                flags: flag(commands.is_alone, ALONE)
                    | flag(commands.is_guarded, GUARDED)
                    | flag(!commands.touches, NO_TOUCH),
                count: commands.count,
                payload: commands.steps,
            },
            Ask::Several(all) => {
                Forward { count: 0, ..note(0, SEVERAL, several::encode_commands(all)) }
            }
            Ask::ReadIndex(shards) => Forward {
                kind: ForwardKind::Read,
                count: 0,
                ..note(0, READ_INDEX, read_index::encode_shards(&shards))
            },
            Ask::Uses(uses) => Forward { count: 0, ..note(0, USES, uses) },
            Ask::Users { changes } => {
                Forward { kind: ForwardKind::Read, count: 0, ..note(changes, USERS, Bytes::new()) }
            }
            Ask::Watch { session, keys, is_first } => {
                note(session, WATCH | flag(is_first, FORGET), keys)
            }
            Ask::Forget { session } => note(session, FORGET, Bytes::new()),
            Ask::NextPiece { ticket } => note(ticket, NEXT_PIECE, Bytes::new()),
            Ask::KeepPiece { ticket } => note(ticket, KEEP_PIECE, Bytes::new()),
            Ask::InStep { upto, is_proven } => {
                note(0, IN_STEP | flag(is_proven, PROVEN), index_bytes(upto))
            }
            Ask::Feed { classes, upto } => Forward {
                kind: ForwardKind::Read,
                count: 0,
                ..note(classes.into(), FEED, index_bytes(upto))
            },
            Ask::Remove { node } => note(node.0, REMOVE, Bytes::new()),
            Ask::Enqueue(commands, received) => {
                let forward = Forward::from(Ask::Commands(commands));
                let payload = [&received.encode()[..], &forward.payload].concat().into();
                Forward { flags: forward.flags | ENQUEUE, payload, ..forward }
            }
            Ask::Withdraw { wait, since } => {
                Forward { count: 0, ..note(wait, ENQUEUE, index_bytes(Some(since))) }
            }
            Ask::Deliveries { wait, received, line } => {
                let payload = [received.encode(), line.encode()].concat();
                Forward { count: 0, ..note(wait, DELIVERIES, payload.into()) }
            }
            Ask::Wait(commands) => {
                let forward = Forward::from(Ask::Commands(commands));
                Forward { flags: forward.flags | WAIT, ..forward }
            }
            Ask::StillWait { session } => Forward { count: 0, ..note(session, WAIT, Bytes::new()) },
            Ask::Leave { session } => note(session, LEAVE, Bytes::new()),
            Ask::Standing => {
                Forward { kind: ForwardKind::Read, count: 0, ..note(0, STANDING, Bytes::new()) }
            }
            Ask::Order(order) => Forward { count: 0, ..note(0, ORDER, order) },
            Ask::Artifacts(question) => Forward { count: 0, ..note(0, ARTIFACTS, question) },
            Ask::Stuck(at) => Forward { kind: ForwardKind::Read, count: 0, ..note(0, STUCK, at) },
            Ask::Recency { since_ms, from } => Forward {
                kind: ForwardKind::Read,
                count: 0,
                ..note(since_ms, RECENCY, from.to_le_bytes().to_vec().into())
            },
            Ask::Backup { id, step } => {
                Forward { count: 0, ..note(step as u64, BACKUP, id.to_vec().into()) }
            }
            Ask::Report => {
                Forward { kind: ForwardKind::Read, count: 0, ..note(0, REPORT, Bytes::new()) }
            }
        }
    }
}

impl From<Forward> for Ask {
    fn from(forward: Forward) -> Ask {
        let Forward { kind, session, resp, flags, count, mut payload, .. } = forward;
        let has = |flag| flags & flag != 0;
        match () {
            () if has(DELIVERIES) => Ask::Deliveries {
                wait: session,
                received: Received::take(&mut payload).unwrap_or_default(),
                line: LineId::take(&mut payload).unwrap_or_default(),
            },
            () if has(ENQUEUE) && count == 0 => {
                Ask::Withdraw { wait: session, since: index_of(&payload).unwrap_or_default() }
            }
            () if has(ENQUEUE) => {
                let received = Received::take(&mut payload).unwrap_or_default();
                Ask::Enqueue(
                    Commands {
                        kind,
                        session,
                        resp,
                        is_alone: false,
                        is_guarded: false,
                        touches: true,
                        count,
                        steps: payload,
                    },
                    received,
                )
            }
            () if has(READ_INDEX) => Ask::ReadIndex(read_index::decode_shards(&payload)),
            () if has(USES) => Ask::Uses(payload),
            () if has(USERS) => Ask::Users { changes: session },
            () if has(REPORT) => Ask::Report,
            () if has(STANDING) => Ask::Standing,
            () if has(ARTIFACTS) => Ask::Artifacts(payload),
            () if has(STUCK) => Ask::Stuck(payload),
            () if has(RECENCY) => Ask::Recency {
                since_ms: session,
                from: payload.first_chunk().copied().map_or(0, u64::from_le_bytes),
            },
            () if has(ORDER) => Ask::Order(payload),
            // One that makes no sense asks for nothing, and gets as many answers.
            () if has(SEVERAL) => {
                Ask::Several(several::decode_commands(&payload).unwrap_or_default())
            }
            () if has(BACKUP) => Ask::Backup {
                id: payload.first_chunk().copied().unwrap_or_default(),
                step: BackupStep::of(session),
            },
            () if has(NEXT_PIECE) => Ask::NextPiece { ticket: session },
            () if has(KEEP_PIECE) => Ask::KeepPiece { ticket: session },
            () if has(REMOVE) => Ask::Remove { node: NodeId(session) },
            () if has(IN_STEP) => Ask::InStep { upto: index_of(&payload), is_proven: has(PROVEN) },
            // Higher bits than these mean nothing.
            () if has(FEED) => Ask::Feed { classes: session as u32, upto: index_of(&payload) },
            () if has(WATCH) => Ask::Watch { session, keys: payload, is_first: has(FORGET) },
            () if has(FORGET) => Ask::Forget { session },
            () if has(LEAVE) => Ask::Leave { session },
            () if has(WAIT) && count == 0 => Ask::StillWait { session },
            () if has(WAIT) => {
                let flags = flags & !WAIT;
                let forward = Forward { kind, session, sequence: 0, resp, flags, count, payload };
                match Ask::from(forward) {
                    Ask::Commands(commands) => Ask::Wait(commands),
                    other => other,
                }
            }
            () => Ask::Commands(Commands {
                kind,
                session,
                resp,
                is_alone: has(ALONE),
                is_guarded: has(GUARDED),
                touches: !has(NO_TOUCH),
                count,
                steps: payload,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Term;

    #[test]
    fn voters_follow_the_index_that_released_builds_read() {
        let (upto, voters) = (LogIndex(5), vec![NodeId(7), NodeId(u64::MAX)]);
        let payload = encode_in_step(upto, &voters);
        assert_eq!((index_of(&payload), decode_voters(&payload)), (Some(upto), Some(voters)));
        assert_eq!(decode_voters(&index_bytes(Some(upto))), None);
    }

    /// The flags are those that nodes of earlier builds send and know.
    #[test]
    fn every_request_travels_under_the_flags_it_always_had() {
        let commands = Commands {
            kind: ForwardKind::Read,
            session: 7,
            resp: 3,
            is_alone: true,
            is_guarded: true,
            touches: false,
            count: 2,
            steps: Bytes::from_static(b"steps"),
        };
        let plain =
            Commands { is_alone: false, is_guarded: false, touches: true, ..commands.clone() };
        let waiting = plain.clone();
        let (session, keys) = (9, Bytes::from_static(b"keys"));
        let upto = Some(LogIndex(5));
        let received = Received { upto: LogIndex(5), below: 8 };
        let line = LineId { term: Term(3), number: 4 };
        let rows = [
            (Ask::Commands(commands), 1 | 2 | 128, 7),
            (Ask::Commands(plain), 0, 7),
            (Ask::Watch { session, keys: keys.clone(), is_first: false }, 4, 9),
            (Ask::Watch { session, keys, is_first: true }, 4 | 8, 9),
            (Ask::Forget { session }, 8, 9),
            (Ask::NextPiece { ticket: 3 }, 16, 3),
            (Ask::KeepPiece { ticket: 3 }, 64, 3),
            (Ask::InStep { upto: None, is_proven: false }, 32, 0),
            (Ask::InStep { upto, is_proven: true }, 32 | 512, 0),
            (Ask::Remove { node: NodeId(4) }, 256, 4),
            (Ask::Report, 1 << 16, 0),
            (Ask::ReadIndex(vec![ShardId(3), ShardId(0)]), 1 << 17, 0),
            (Ask::Uses(Bytes::from_static(b"one use.")), 1 << 18, 0),
            (Ask::Users { changes: 9 }, 1 << 19, 9),
            (Ask::Standing, 1 << 22, 0),
            (Ask::Artifacts(Bytes::from_static(b"question")), 1 << 29, 0),
            (Ask::Order(Bytes::from_static(b"shards 16")), 1 << 23, 0),
            (Ask::Backup { id: [7; 16], step: BackupStep::Begin }, 1 << 24, 1),
            (Ask::Backup { id: [7; 16], step: BackupStep::Next }, 1 << 24, 2),
            (Ask::Backup { id: [7; 16], step: BackupStep::Keep }, 1 << 24, 3),
            (Ask::Backup { id: [7; 16], step: BackupStep::End }, 1 << 24, 4),
            (Ask::Backup { id: [7; 16], step: BackupStep::BeginBehind }, 1 << 24, 5),
            (Ask::Stuck(Bytes::from_static(b"twelve bytes")), 1 << 30, 0),
            (Ask::Recency { since_ms: 7, from: 8 }, 1 << 31, 7),
            (Ask::Feed { classes: 1 << 31, upto }, 1 << 25, 1 << 31),
            (Ask::Feed { classes: 3, upto: None }, 1 << 25, 3),
            (Ask::Several(vec![waiting.clone(), waiting.clone()]), 1 << 26, 0),
            (Ask::Enqueue(waiting.clone(), received), 1 << 27, 7),
            (Ask::Withdraw { wait: 9, since: LogIndex(5) }, 1 << 27, 9),
            (Ask::Deliveries { wait: 9, received, line }, 1 << 28, 9),
            (Ask::Wait(waiting), 1 << 20, 7),
            (Ask::StillWait { session }, 1 << 20, 9),
            (Ask::Leave { session }, 1 << 21, 9),
        ];
        for (ask, flags, session) in rows {
            let forward = Forward::from(ask.clone());
            assert_eq!((forward.flags, forward.session), (flags, session), "{ask:?}");
            assert_eq!(Ask::from(forward), ask);
        }
    }
}
