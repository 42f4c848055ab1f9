//! What the log has found for clients that wait for keys, as the shard's leader tells it to the node that has
//! the client: payloads of [`Ask::Enqueue`](super::forward::Ask::Enqueue),
//! [`Ask::Withdraw`](super::forward::Ask::Withdraw) and [`Ask::Deliveries`](super::forward::Ask::Deliveries),
//! and of their answers.
//!
//! ```text
//! received              place in line          found                   page
//! bytes  field          bytes  field           bytes  field            bytes  field
//!  0  8  all up to       0 16  the line         0  1  1 a reply,        0 16  the line; its number is 0
//!        this log entry 16  8  it stands since        2 elsewhere,            where nobody leads
//!  8  8  of waits with         this log entry         3 settled ids    16  8  who leads; 0: not known
//!        lower numbers  24     settled ids,     1     the reply, or    24  8  behind this entry nothing is missing
//!                              if any                 the operation    32  8  the last entry that this tells of
//! line                                                                 40     deliveries, one behind the other:
//!  0  8  its term                                                       0  8  the wait
//!  8  8  its number                                                     8  8  bytes of what was found
//!                                                                      16     what was found
//! ```
//! Little-endian.

use bytes::{Buf, Bytes};

use crate::ids::{LogIndex, NodeId, Term};

/// Which deliveries a node has received: those of waits below `below`, up to the entry `upto`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Received {
    /// The last log entry.
    pub upto: LogIndex,
    /// The first wait that may yet miss something.
    pub below: u64,
}

/// The line in which clients of a node stand. A leader begins new ones with its term, and with each node that it
/// had forgotten: who stood in an earlier one stands in none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LineId {
    /// The leader's.
    pub term: Term,
    /// Counts those of the term, from 1.
    pub number: u64,
}

/// A client's place in line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlaceInLine {
    /// Where it stands.
    pub line: LineId,
    /// Whatever is found for it comes behind this entry.
    pub since: LogIndex,
    /// Its operation, with ids in the place of each `$`; empty if it had none.
    pub op: Bytes,
}

/// What was found for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Found {
    /// The reply to its operation.
    Reply(Bytes),
    /// Another shard has its keys by now.
    Elsewhere,
    /// Nothing yet. But `$` means these ids from here on: the operation that has them.
    Ids(Bytes),
}

impl Received {
    /// How many bytes it has.
    pub const BYTES: usize = 16;

    /// All there is.
    pub const ALL: Received = Received { upto: LogIndex(u64::MAX), below: u64::MAX };

    /// Whether what entry `index` found for `wait` is among it.
    #[must_use]
    pub fn covers(&self, wait: u64, index: LogIndex) -> bool {
        wait < self.below && index <= self.upto
    }

    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; Received::BYTES] {
        let mut bytes = [0; Received::BYTES];
        bytes[..8].copy_from_slice(&self.upto.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.below.to_le_bytes());
        bytes
    }

    /// Takes it from the front; None where there is too little.
    #[must_use]
    pub fn take(rest: &mut Bytes) -> Option<Received> {
        Some(Received { upto: LogIndex(take_u64(rest)?), below: take_u64(rest)? })
    }
}

impl LineId {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        bytes[..8].copy_from_slice(&self.term.0.to_le_bytes());
        bytes[8..].copy_from_slice(&self.number.to_le_bytes());
        bytes
    }

    /// Takes it from the front; None where there is too little.
    #[must_use]
    pub fn take(rest: &mut Bytes) -> Option<LineId> {
        Some(LineId { term: Term(take_u64(rest)?), number: take_u64(rest)? })
    }
}

impl PlaceInLine {
    /// Its bytes.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut out = Vec::with_capacity(24 + self.op.len());
        out.extend_from_slice(&self.line.encode());
        out.extend_from_slice(&self.since.0.to_le_bytes());
        out.extend_from_slice(&self.op);
        out.into()
    }

    /// Reads it; None where it makes no sense.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<PlaceInLine> {
        let line = LineId::take(&mut bytes)?;
        Some(PlaceInLine { line, since: LogIndex(take_u64(&mut bytes)?), op: bytes })
    }
}

impl Found {
    /// How many bytes it holds.
    #[must_use]
    pub fn len_bytes(&self) -> usize {
        match self {
            Found::Reply(bytes) | Found::Ids(bytes) => bytes.len(),
            Found::Elsewhere => 0,
        }
    }

    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (kind, bytes) = match self {
            Found::Reply(reply) => (1, &reply[..]),
            Found::Elsewhere => (2, &[][..]),
            Found::Ids(op) => (3, &op[..]),
        };
        out.push(kind);
        out.extend_from_slice(bytes);
    }

    /// Reads it; None where it makes no sense.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<Found> {
        let kind = *bytes.first()?;
        bytes.advance(1);
        match kind {
            1 => Some(Found::Reply(bytes)),
            2 if bytes.is_empty() => Some(Found::Elsewhere),
            3 => Some(Found::Ids(bytes)),
            _ => None,
        }
    }
}

/// What a node is told at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// The line in which the node's clients stand; its number is 0 where the one that tells does not lead.
    pub line: LineId,
    /// Who leads, if that is known.
    pub leader: Option<NodeId>,
    /// The log entry behind which nothing is missing.
    pub since: LogIndex,
    /// The last entry that it tells of.
    pub upto: LogIndex,
    /// What was found, by the waits, in the order of the log.
    pub deliveries: Vec<(u64, Found)>,
}

impl Page {
    /// Its bytes.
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

    /// Reads it; None where it makes no sense.
    #[must_use]
    pub fn decode(mut bytes: Bytes) -> Option<Page> {
        let rest = &mut bytes;
        let (line, leader) = (LineId::take(rest)?, take_u64(rest)?);
        let (since, upto) = (LogIndex(take_u64(rest)?), LogIndex(take_u64(rest)?));
        let mut deliveries = Vec::new();
        while !rest.is_empty() {
            let wait = take_u64(rest)?;
            let len = usize::try_from(take_u64(rest)?).ok().filter(|len| *len <= rest.len())?;
            deliveries.push((wait, Found::decode(rest.split_to(len))?));
        }
        let leader = Some(NodeId(leader)).filter(|leader| leader.0 != 0);
        Some(Page { line, leader, since, upto, deliveries })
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

    fn page() -> Page {
        let deliveries = vec![
            (7, Found::Reply(Bytes::from_static(b"+x\r\n"))),
            (8, Found::Elsewhere),
            (9, Found::Ids(Bytes::from_static(b"op"))),
        ];
        let line = LineId { term: Term(3), number: 2 };
        let (since, upto) = (LogIndex(5), LogIndex(11));
        Page { line, leader: Some(NodeId(4)), since, upto, deliveries }
    }

    /// These bytes are what nodes of other builds send and read.
    #[test]
    fn all_read_back_and_lie_as_the_table_says() {
        let bytes = page().encode();
        assert_eq!(bytes[..16], *b"\x03\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0");
        assert_eq!(bytes[40..61], *b"\x07\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x01+x\r\n");
        assert_eq!(Page::decode(bytes), Some(page()));
        let nobody = Page { leader: None, deliveries: Vec::new(), ..page() };
        assert_eq!(Page::decode(nobody.encode()), Some(nobody));
        let (since, op) = (LogIndex(6), Bytes::from_static(b"op"));
        let place = PlaceInLine { line: LineId { term: Term(3), number: 2 }, since, op };
        assert_eq!(PlaceInLine::decode(place.encode()), Some(place));
        let received = Received { upto: LogIndex(9), below: 70 };
        let mut rest = Bytes::copy_from_slice(&received.encode());
        assert_eq!(Received::take(&mut rest), Some(received));
        assert_eq!((Received::take(&mut rest), rest.len()), (None, 0));
    }

    #[test]
    fn what_is_cut_short_or_unknown_is_refused() {
        let bytes = page().encode();
        let whole = (0..bytes.len()).filter(|len| Page::decode(bytes.slice(..*len)).is_some());
        assert_eq!(whole.count(), 3, "it may end before each delivery");
        let mut odd = bytes.to_vec();
        odd[56] = 4;
        assert_eq!(Page::decode(odd.into()), None);
        let mut long = bytes.to_vec();
        long[48..56].copy_from_slice(&[0xff; 8]);
        assert_eq!(Page::decode(long.into()), None);
    }

    #[test]
    fn a_node_has_what_earlier_waits_were_given_by_earlier_entries() {
        let received = Received { upto: LogIndex(9), below: 70 };
        for (wait, index, wanted) in [(69, 9, true), (70, 9, false), (69, 10, false)] {
            assert_eq!(received.covers(wait, LogIndex(index)), wanted, "{wait} {index}");
        }
        assert!(Received::ALL.covers(u64::MAX - 1, LogIndex(u64::MAX)));
    }
}
