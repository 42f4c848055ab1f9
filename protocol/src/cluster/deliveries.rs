//! Deliveries to blocked clients, sent by a shard's leader to the client's node. These are the
//! payloads of [`PeerRequest::Enqueue`](super::forward::PeerRequest::Enqueue),
//! [`PeerRequest::Withdraw`](super::forward::PeerRequest::Withdraw) and
//! [`PeerRequest::Deliveries`](super::forward::PeerRequest::Deliveries), and of their replies.
//!
//! ```text
//! acknowledgement    0   8  up to this log index
//!                    8   8  for wait ids below this one
//!
//! wait queue id      0   8  term
//!                    8   8  number
//!
//! queue position     0  16  wait queue id
//!                   16   8  log index at which the client was enqueued
//!                   24      the operation with resolved stream ids, if any
//!
//! result             0   1  1 reply, 2 keys are on another shard, 3 resolved stream ids
//!                    1      the reply, or the operation
//!
//! page               0  16  wait queue id; its number is 0 if the sender is not the leader
//!                   16   8  the leader; 0 if unknown
//!                   24   8  log index after which the page is complete
//!                   32   8  last log index covered
//!                   40      deliveries, concatenated:
//!                            0  8  wait id
//!                            8  8  length of the result
//!                           16     the result
//! ```
//! Columns are offset and size in bytes. Integers are little-endian.

use bytes::{Buf, Bytes};

use crate::ids::{LogIndex, NodeId, Term};

/// A node's cumulative acknowledgement of deliveries: those for wait ids below `below`, up to log
/// index `upto`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DeliveryAck {
    /// The last acknowledged log index.
    pub upto: LogIndex,
    /// The first wait id that may still be missing a delivery.
    pub below: u64,
}

/// Identifies the wait queue of one node's blocked clients. A leader starts new queues in each
/// term, and for a node whose state it had dropped. Clients of an earlier queue are no longer
/// enqueued.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WaitQueueId {
    /// The leader's term.
    pub term: Term,
    /// Sequence number within the term, from 1.
    pub number: u64,
}

/// A blocked client's registration in a wait queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueuePosition {
    /// The wait queue.
    pub queue: WaitQueueId,
    /// The log index at which the client was enqueued. Its result can only come from a later entry.
    pub since: LogIndex,
    /// The client's operation with each `$` resolved to an id; empty if it had none.
    pub op: Bytes,
}

/// The result delivered to a blocked client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DeliveryResult {
    /// The reply to the blocked client's operation.
    Reply(Bytes),
    /// Its keys have migrated to another shard.
    WrongShard,
    /// No result yet. Carries the operation with each `$` resolved to an id, for use from now on.
    Ids(Bytes),
}

impl DeliveryAck {
    /// Encoded size.
    pub const BYTES: usize = 16;

    /// Acknowledges everything.
    pub const ALL: DeliveryAck = DeliveryAck { upto: LogIndex(u64::MAX), below: u64::MAX };

    /// Whether this acknowledges the result that log entry `index` produced for the blocked client
    /// with wait id `wait`.
    #[must_use]
    pub fn covers(&self, wait: u64, index: LogIndex) -> bool {
        wait < self.below && index <= self.upto
    }

    /// Encodes the acknowledgement.
    #[must_use]
    pub fn encode(&self) -> [u8; DeliveryAck::BYTES] {
        let mut bytes = [0; DeliveryAck::BYTES];
        bytes[..8].copy_from_slice(&self.upto.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.below.to_le_bytes());
        bytes
    }

    /// Consumes an acknowledgement from the front of `rest`. Returns `None` if it is too short.
    #[must_use]
    pub fn take(rest: &mut Bytes) -> Option<DeliveryAck> {
        Some(DeliveryAck { upto: LogIndex(take_u64(rest)?), below: take_u64(rest)? })
    }
}

impl WaitQueueId {
    /// Encodes the id.
    #[must_use]
    pub fn encode(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.term.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.number.to_le_bytes());
        bytes
    }

    /// Consumes an id from the front of `rest`. Returns `None` if it is too short.
    #[must_use]
    pub fn take(rest: &mut Bytes) -> Option<WaitQueueId> {
        Some(WaitQueueId { term: Term(take_u64(rest)?), number: take_u64(rest)? })
    }
}

impl QueuePosition {
    /// Encodes the position.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(24 + self.op.len());
        out.extend_from_slice(&self.queue.encode());
        out.extend_from_slice(&self.since.0.to_le_bytes());
        out.extend_from_slice(&self.op);
        out.into()
    }

    /// Decodes a position. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<QueuePosition> {
        let queue = WaitQueueId::take(&mut bytes)?;
        Some(QueuePosition { queue, since: LogIndex(take_u64(&mut bytes)?), op: bytes })
    }
}

impl DeliveryResult {
    /// Returns the payload size in bytes.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match self {
            DeliveryResult::Reply(bytes) | DeliveryResult::Ids(bytes) => bytes.len(),
            DeliveryResult::WrongShard => 0,
        }
    }

    /// Appends the encoded result.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (kind, bytes) = match self {
            DeliveryResult::Reply(reply) => (1, &reply[..]),
            DeliveryResult::WrongShard => (2, &[][..]),
            DeliveryResult::Ids(op) => (3, &op[..]),
        };
        out.push(kind);
        out.extend_from_slice(bytes);
    }

    /// Decodes a result. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<DeliveryResult> {
        let kind = *bytes.first()?;
        bytes.advance(1);
        match kind {
            1 => Some(DeliveryResult::Reply(bytes)),
            2 if bytes.is_empty() => Some(DeliveryResult::WrongShard),
            3 => Some(DeliveryResult::Ids(bytes)),
            _ => None,
        }
    }
}

/// A batch of deliveries for one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeliveryPage {
    /// The wait queue of the node's clients. Its number is 0 if the sender is not the leader.
    pub line: WaitQueueId,
    /// The leader, if known.
    pub leader: Option<NodeId>,
    /// The page has every delivery after this log index, up to `upto`.
    pub since: LogIndex,
    /// The last log index covered.
    pub upto: LogIndex,
    /// Wait ids and their results, in log order.
    pub deliveries: Vec<(u64, DeliveryResult)>,
}

impl DeliveryPage {
    /// Encodes the page.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = self.line.encode().to_vec();
        let leader = self.leader.map_or(0, |leader| leader.0);
        for number in [leader, self.since.0, self.upto.0] {
            out.extend_from_slice(&number.to_le_bytes());
        }
        for (wait, found) in &self.deliveries {
            out.extend_from_slice(&wait.to_le_bytes());
            out.extend_from_slice(&(1 + found.len_bytes() as u64).to_le_bytes());
            found.encode(&mut out);
        }
        out.into()
    }

    /// Decodes a page. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<DeliveryPage> {
        let rest = &mut bytes;
        let (queue, leader) = (WaitQueueId::take(rest)?, take_u64(rest)?);
        let (since, upto) = (LogIndex(take_u64(rest)?), LogIndex(take_u64(rest)?));
        let mut deliveries = Vec::new();
        while !rest.is_empty() {
            let wait = take_u64(rest)?;
            let len = usize::try_from(take_u64(rest)?).ok().filter(|len| *len <= rest.len())?;
            deliveries.push((wait, DeliveryResult::decode(rest.split_to(len))?));
        }
        let leader = Some(NodeId(leader)).filter(|leader| leader.0 != 0);
        Some(DeliveryPage { line: queue, leader, since, upto, deliveries })
    }
}

fn take_u64(rest: &mut Bytes) -> Option<u64> {
    let number = u64::from_le_bytes(*rest.first_chunk()?);
    rest.advance(8);
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page() -> DeliveryPage {
        let deliveries = vec![
            (7, DeliveryResult::Reply(Bytes::from_static(b"+x\r\n"))),
            (8, DeliveryResult::WrongShard),
            (9, DeliveryResult::Ids(Bytes::from_static(b"op"))),
        ];
        let queue = WaitQueueId { term: Term(3), number: 2 };
        let (since, upto) = (LogIndex(5), LogIndex(11));
        DeliveryPage { line: queue, leader: Some(NodeId(4)), since, upto, deliveries }
    }

    /// Pins the wire format, which other builds depend on.
    #[test]
    fn payloads_round_trip_in_the_documented_layout() {
        let bytes = page().encode();
        assert_eq!(bytes[..16], *b"\x03\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0");
        assert_eq!(bytes[40..61], *b"\x07\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01+x\r\n");
        assert_eq!(DeliveryPage::decode(bytes), Some(page()));
        let nobody = DeliveryPage { leader: None, deliveries: Vec::new(), ..page() };
        assert_eq!(DeliveryPage::decode(nobody.encode()), Some(nobody));
        let (since, op) = (LogIndex(6), Bytes::from_static(b"op"));
        let place = QueuePosition { queue: WaitQueueId { term: Term(3), number: 2 }, since, op };
        assert_eq!(QueuePosition::decode(place.encode()), Some(place));
        let received = DeliveryAck { upto: LogIndex(9), below: 70 };
        let mut rest = Bytes::copy_from_slice(&received.encode());
        assert_eq!(DeliveryAck::take(&mut rest), Some(received));
        assert_eq!((DeliveryAck::take(&mut rest), rest.len()), (None, 0));
    }

    #[test]
    fn truncated_or_unknown_input_is_rejected() {
        let bytes = page().encode();
        let whole =
            (0..bytes.len()).filter(|len| DeliveryPage::decode(bytes.slice(..*len)).is_some());
        assert_eq!(whole.count(), 3, "it may end before each delivery");
        let mut odd = bytes.to_vec();
        odd[56] = 4;
        assert_eq!(DeliveryPage::decode(odd.into()), None);
        let mut long = bytes.to_vec();
        long[48..56].copy_from_slice(&[0xff; 8]);
        assert_eq!(DeliveryPage::decode(long.into()), None);
    }

    #[test]
    fn an_ack_covers_earlier_waits_and_entries() {
        let received = DeliveryAck { upto: LogIndex(9), below: 70 };
        for (wait, index, wanted) in [(69, 9, true), (70, 9, false), (69, 10, false)] {
            assert_eq!(received.covers(wait, LogIndex(index)), wanted, "{wait} {index}");
        }
        assert!(DeliveryAck::ALL.covers(u64::MAX - 1, LogIndex(u64::MAX)));
    }
}
