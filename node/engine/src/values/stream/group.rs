//! Consumer group state, stored as named elements of the stream.
//!
//! ```text
//! 1, group name                                 the group
//! 2, group number, 1, consumer name             a consumer
//! 2, group number, 2, ID                        an entry in the group's PEL
//! 2, group number, 3, consumer number, ID       an entry in a consumer's PEL (empty value)
//! 2, group number, 4, consumer number           the consumer's name
//! ```
//!
//! NACKed entries belong to the reserved consumer number [`NO_CONSUMER`].
//!
//! Numbers and IDs use an order-preserving encoding, so a group's elements are contiguous,
//! consumers sort by name, and pending entry lists (PELs) sort by ID.

use cairn_store::{StoreError, Tree};

use super::id::StreamId;
use super::varint::{encode_varints, push_ordered, take_varint, take_varints};

const GROUPS: u8 = 1;
const MEMBERS: u8 = 2;
const CONSUMERS: u8 = 1;
const PENDING: u8 = 2;
const CONSUMER_PEL: u8 = 3;
const NAMES: u8 = 4;

/// Reserved consumer number for NACKed entries.
pub(crate) const NO_CONSUMER: u64 = u64::MAX;

/// Maximum size of an element's name and value, excluding group and consumer names.
pub(crate) const ELEMENT_BYTES_MAX: u64 = 2 + 9 + 9 + 18 + 40;

/// A consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Group {
    pub(crate) number: u64,
    /// The last delivered ID.
    pub(crate) last: StreamId,
    /// The group's `entries-read`: its position among all entries ever added, or `None` if unknown.
    pub(crate) entries_read: Option<u64>,
    pub(crate) consumers: u64,
    /// The number to assign to the next consumer.
    pub(crate) next_consumer: u64,
    pub(crate) pending: u64,
    /// Number of pending entries that were NACKed and belong to [`NO_CONSUMER`].
    pub(crate) returned: u64,
}

/// The stored state of a consumer in a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Consumer {
    pub(crate) number: u64,
    /// Time of the last attempted interaction.
    pub(crate) seen_ms: u64,
    /// Time of the last successful interaction.
    pub(crate) active_ms: Option<u64>,
    pub(crate) pending: u64,
}

/// An entry that has been delivered but not acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Pending {
    /// The consumer's number.
    pub(crate) consumer: u64,
    pub(crate) delivered_ms: u64,
    /// Delivery count.
    pub(crate) deliveries: u64,
}

/// Iteration callback. Returning `false` stops the iteration.
pub(crate) type Visit<'v, T> = dyn FnMut(T) -> cairn_store::Result<bool> + 'v;

fn corrupt_group() -> StoreError {
    StoreError::corrupt("a malformed consumer group", 0)
}

/// Returns the name prefix of one section of a group's elements.
fn section_prefix(group: u64, part: u8) -> Vec<u8> {
    let mut name = Vec::with_capacity(40);
    name.push(MEMBERS);
    push_ordered(&mut name, group);
    name.push(part);
    name
}

/// Returns the element name of a group.
pub(crate) fn group_name(name: &[u8]) -> Vec<u8> {
    [&[GROUPS], name].concat()
}

/// Returns the name range of all elements under a group's number.
pub(crate) fn group_range(group: u64) -> [Vec<u8>; 2] {
    [section_prefix(group, 0), section_prefix(group, u8::MAX)]
}

pub(crate) fn consumer_name(group: u64, name: &[u8]) -> Vec<u8> {
    let mut out = section_prefix(group, CONSUMERS);
    out.extend_from_slice(name);
    out
}

pub(crate) fn pending_name(group: u64, id: StreamId) -> Vec<u8> {
    let mut out = section_prefix(group, PENDING);
    id.push_to(&mut out);
    out
}

pub(crate) fn consumer_pel_name(group: u64, consumer: u64, id: StreamId) -> Vec<u8> {
    let mut out = section_prefix(group, CONSUMER_PEL);
    push_ordered(&mut out, consumer);
    id.push_to(&mut out);
    out
}

/// Returns the name range of a consumer's PEL.
pub(crate) fn consumer_pel_range(group: u64, consumer: u64) -> [Vec<u8>; 2] {
    let first = consumer_pel_name(group, consumer, StreamId::MIN);
    let mut behind = consumer_pel_name(group, consumer, StreamId::MAX);
    behind.push(0);
    [first, behind]
}

pub(crate) fn number_name(group: u64, consumer: u64) -> Vec<u8> {
    let mut out = section_prefix(group, NAMES);
    push_ordered(&mut out, consumer);
    out
}

fn read<const N: usize>(bytes: &mut &[u8]) -> cairn_store::Result<[u64; N]> {
    take_varints(bytes).ok_or_else(corrupt_group)
}

/// Encodes `None` as 0 and `Some(n)` as `n + 1`. `n` must be below `u64::MAX`.
fn encode_optional(number: Option<u64>) -> u64 {
    number.map_or(0, |number| number.saturating_add(1))
}

impl Group {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let Group { number, last, entries_read, consumers, next_consumer, pending, returned } =
            *self;
        let read = encode_optional(entries_read);
        let numbers =
            [number, last.ms, last.seq, read, consumers, next_consumer, pending, returned];
        // Omit `returned` if it is 0, to match builds that lack this field.
        encode_varints(&numbers[..numbers.len() - usize::from(returned == 0)])
    }

    fn decode(bytes: &[u8]) -> cairn_store::Result<Group> {
        let mut rest = bytes;
        let [number, ms, seq, read, consumers, next_consumer, pending] = read(&mut rest)?;
        let (last, entries_read) = (StreamId { ms, seq }, read.checked_sub(1));
        let returned =
            if rest.is_empty() { 0 } else { take_varint(&mut rest).ok_or_else(corrupt_group)? };
        Ok(Group { number, last, entries_read, consumers, next_consumer, pending, returned })
    }
}

impl Consumer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode_varints(&[self.number, self.seen_ms, encode_optional(self.active_ms), self.pending])
    }

    fn decode(mut bytes: &[u8]) -> cairn_store::Result<Consumer> {
        let [number, seen_ms, active, pending] = read(&mut bytes)?;
        Ok(Consumer { number, seen_ms, active_ms: active.checked_sub(1), pending })
    }
}

impl Pending {
    pub(crate) fn encode(&self) -> Vec<u8> {
        encode_varints(&[self.consumer, self.delivered_ms, self.deliveries])
    }

    fn decode(mut bytes: &[u8]) -> cairn_store::Result<Pending> {
        let [consumer, delivered_ms, deliveries] = read(&mut bytes)?;
        Ok(Pending { consumer, delivered_ms, deliveries })
    }
}

/// A read-only view of a stream's consumer groups.
#[derive(Clone, Copy)]
pub(crate) struct Groups<'a>(pub(crate) Tree<'a>);

impl<'a> Groups<'a> {
    pub(crate) fn group(&self, name: &[u8]) -> cairn_store::Result<Option<Group>> {
        self.0.named(&group_name(name))?.map(Group::decode).transpose()
    }

    pub(crate) fn consumer(
        &self,
        group: u64,
        name: &[u8],
    ) -> cairn_store::Result<Option<Consumer>> {
        self.0.named(&consumer_name(group, name))?.map(Consumer::decode).transpose()
    }

    pub(crate) fn pending(&self, group: u64, id: StreamId) -> cairn_store::Result<Option<Pending>> {
        self.0.named(&pending_name(group, id))?.map(Pending::decode).transpose()
    }

    /// Returns the name of the consumer numbered `consumer`.
    pub(crate) fn name_of(&self, group: u64, consumer: u64) -> cairn_store::Result<&'a [u8]> {
        if consumer == NO_CONSUMER {
            return Ok(b"");
        }
        self.0.named(&number_name(group, consumer))?.ok_or_else(corrupt_group)
    }

    /// Calls `visit` with the name suffix and value of each element under `prefix`, starting at
    /// `from`.
    fn walk(
        &self,
        prefix: &[u8],
        from: &[u8],
        visit: &mut dyn FnMut(&'a [u8], &'a [u8]) -> cairn_store::Result<bool>,
    ) -> cairn_store::Result<()> {
        self.0.named_from(from, false, &mut |name, value| match name.strip_prefix(prefix) {
            Some(rest) => visit(rest, value),
            None => Ok(false),
        })
    }

    /// Calls `visit` for each group, in name order.
    pub(crate) fn each_group(
        &self,
        visit: &mut Visit<'_, (&'a [u8], Group)>,
    ) -> cairn_store::Result<()> {
        self.walk(&[GROUPS], &[GROUPS], &mut |name, value| visit((name, Group::decode(value)?)))
    }

    /// Calls `visit` for each consumer of a group, in name order.
    pub(crate) fn each_consumer(
        &self,
        group: u64,
        visit: &mut Visit<'_, (&'a [u8], Consumer)>,
    ) -> cairn_store::Result<()> {
        let prefix = section_prefix(group, CONSUMERS);
        self.walk(&prefix, &prefix, &mut |name, value| visit((name, Consumer::decode(value)?)))
    }

    /// Calls `visit` for each entry in a group's PEL, starting at `from`.
    pub(crate) fn each_pending(
        &self,
        group: u64,
        from: StreamId,
        visit: &mut Visit<'_, (StreamId, Pending)>,
    ) -> cairn_store::Result<()> {
        let prefix = section_prefix(group, PENDING);
        self.walk(&prefix, &pending_name(group, from), &mut |mut id, value| {
            visit((
                StreamId::take_from(&mut id).ok_or_else(corrupt_group)?,
                Pending::decode(value)?,
            ))
        })
    }

    /// Calls `visit` for each ID in a consumer's PEL, starting at `from`.
    pub(crate) fn each_consumer_pending(
        &self,
        group: u64,
        consumer: u64,
        from: StreamId,
        visit: &mut Visit<'_, StreamId>,
    ) -> cairn_store::Result<()> {
        let mut prefix = section_prefix(group, CONSUMER_PEL);
        push_ordered(&mut prefix, consumer);
        self.walk(&prefix, &consumer_pel_name(group, consumer, from), &mut |mut id, _| {
            visit(StreamId::take_from(&mut id).ok_or_else(corrupt_group)?)
        })
    }

    /// Returns a group's highest pending ID.
    pub(crate) fn last_pending(&self, group: u64) -> cairn_store::Result<Option<StreamId>> {
        let (prefix, mut last) = (section_prefix(group, PENDING), None);
        self.0.named_from(&section_prefix(group, CONSUMER_PEL), true, &mut |name, _| {
            if let Some(mut id) = name.strip_prefix(&prefix[..]) {
                last = Some(StreamId::take_from(&mut id).ok_or_else(corrupt_group)?);
            }
            Ok(false)
        })?;
        Ok(last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip() {
        let last = StreamId { ms: u64::MAX, seq: 300 };
        let (number, consumers, next_consumer, pending) = (1 << 40, 2, 3, 4);
        for (entries_read, returned) in [(None, 0), (Some(0), 3), (Some(1 << 50), 0)] {
            let group =
                Group { number, last, entries_read, consumers, next_consumer, pending, returned };
            assert_eq!(Group::decode(&group.encode()).unwrap(), group);
        }
        let consumer = Consumer { number: 7, seen_ms: 1 << 41, active_ms: None, pending: 0 };
        assert_eq!(Consumer::decode(&consumer.encode()).unwrap(), consumer);
        let pending = Pending { consumer: 7, delivered_ms: 1 << 41, deliveries: u64::MAX };
        assert_eq!(Pending::decode(&pending.encode()).unwrap(), pending);
        assert!(Pending::decode(&pending.encode()[..4]).is_err());
    }

    #[test]
    fn group_elements_are_contiguous() {
        let id = |n| StreamId { ms: n, seq: 0 };
        let names = [
            group_name(b""),
            group_name(b"a"),
            group_name(b"ab"),
            group_name(&[0xff; 4]),
            consumer_name(1, b""),
            consumer_name(1, &[0xff; 9]),
            pending_name(1, id(5)),
            pending_name(1, id(300)),
            consumer_pel_name(1, 0, id(5)),
            consumer_pel_name(1, 0, StreamId::MAX),
            consumer_pel_name(1, 1, id(0)),
            number_name(1, 0),
            number_name(1, 256),
            consumer_name(2, b"a"),
            consumer_name(256, b"a"),
        ];
        assert!(names.is_sorted());
        let [from, to] = group_range(1);
        assert_eq!(names.iter().filter(|name| **name >= from && **name < to).count(), 9);
        let [from, to] = consumer_pel_range(1, 0);
        assert_eq!(names.iter().filter(|name| **name >= from && **name < to).count(), 2);
    }
}
