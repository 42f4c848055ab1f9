//! RDB encoding of streams: entries in listpacks, stream metadata and consumer groups.
//!
//! ```text
//! node count, for each: master ID, as a 16-byte big-endian string | listpack, as a string
//! length | last ID | since Redis 7: first ID | max deleted ID | entries added
//! group count, for each: name | last ID | since Redis 7: entries read
//!     PEL size, for each: ID, 16 bytes, big-endian | delivery time i64 | delivery count
//!     consumer count, for each: name | seen time i64 | since 7.2: active time i64 | PEL IDs
//!
//! listpack: live count | deleted count | field count | field names | 0, then for each entry:
//!     flags | ID minus the master ID: ms and seq
//!     | field count | names and values, or with flag 2 only the values of the master fields
//!     | number of preceding listpack items in this entry
//! ```
//!
//! A payload can continue with an *appendix*, for the state that these types lack. Redis, Valkey and
//! engine versions before 6 ignore it.
//!
//! ```text
//! magic | producers, as in [type 26](super::downgrade)
//! consumer count, for each: group name | name | active time i64
//! ```
//!
//! Unless noted otherwise, numbers use the RDB length encoding and times are little-endian.

use std::collections::BTreeMap;

use cairn_protocol::number::parse_i64;

use super::listpack::BackLength;
use super::strings::bytes;
use super::{
    Entry, Part, PartVisitor, RdbError, Source, Target, array, listpack, read_length, read_string,
    write,
};

/// Stream RDB type of Redis 5.
const STREAM_V1: u8 = 15;
/// Stream RDB type of Redis 7.2.
const STREAM_V3: u8 = 21;
/// Entry flag: deleted.
const DELETED: i64 = 1;
/// Entry flag: same fields as the node's master entry.
const SAME_FIELDS: i64 = 2;
const ID_BYTES: usize = 16;
pub(crate) const APPENDIX_MAGIC: &[u8] = b"\xffcairn1";
/// The encoded producers of a stream that never had any, with the default limits.
pub(crate) const NO_PRODUCERS: &[u8] = b"\x40\x64\x40\x64\0\0\0";
/// Redis's default `stream-node-max-entries`.
pub(crate) const NODE_ENTRIES: u8 = 100;
/// Redis's default `stream-node-max-bytes`.
const NODE_BYTES: usize = 4096;

/// A stream entry ID: milliseconds and sequence number.
pub type EntryId = (u64, u64);

/// One decoded part of a stream. The order is: entries by ID, the metadata, then each group
/// followed by its consumers, each followed by its pending entries, then the appendix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StreamPart<'p> {
    /// An entry, with alternating fields and values.
    Entry(EntryId, &'p [&'p [u8]]),
    /// Stream metadata.
    Totals {
        /// The last generated ID.
        last: EntryId,
        /// Total number of entries ever added.
        added: u64,
        /// The greatest ID deleted individually, rather than by trimming.
        deleted: EntryId,
    },
    /// A consumer group.
    Group {
        /// The group name.
        name: &'p [u8],
        /// The last delivered ID.
        last: EntryId,
        /// Number of entries that the group has read.
        read: EntriesRead,
    },
    /// A consumer of the preceding group.
    Consumer {
        /// The consumer name.
        name: &'p [u8],
        /// Time of the last attempted interaction.
        seen_ms: u64,
        /// Time of the last successful interaction.
        active_ms: Option<u64>,
    },
    /// A pending entry of the preceding consumer.
    Pending {
        /// The entry's ID. The entry may have been deleted.
        id: EntryId,
        /// Time of the last delivery.
        delivered_ms: u64,
        /// Delivery count.
        deliveries: u64,
    },
    /// How many idempotency IDs are retained.
    ProducerLimits {
        /// The retention time.
        duration_s: u64,
        /// Maximum IDs per producer.
        ids_max: u64,
    },
    /// An idempotency ID. A producer's come in the order of their entries.
    ProducerId {
        /// The producer name.
        producer: &'p [u8],
        /// The ID that the producer gave the entry.
        id: &'p [u8],
        /// The entry's ID in the stream.
        entry: EntryId,
    },
    /// The counters of all producers.
    ProducerTotals {
        /// Total number of IDs ever added.
        added: u64,
        /// Number of duplicates detected.
        repeated: u64,
    },
    /// Corrects the active time of an earlier consumer.
    ActiveTime {
        /// The group name.
        group: &'p [u8],
        /// The consumer name.
        consumer: &'p [u8],
        /// Time of the last successful interaction.
        active_ms: Option<u64>,
    },
}

/// How many entries a group has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntriesRead {
    /// The stored count, or `None` if it can no longer be determined.
    Known(Option<u64>),
    /// Not stored before Redis 7. Derived from the last delivered ID where possible.
    NotStored,
}

/// Whether [`read`] decodes this RDB type.
pub(crate) fn is_kind(kind: u8) -> bool {
    matches!(kind, STREAM_V1 | write::STREAM | STREAM_V3)
}

/// Decodes a stream of RDB type 15, 19 or 21.
pub(super) fn read<E: From<RdbError>>(
    kind: u8,
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let (mut scratch, mut top, mut count) = (Vec::new(), None, 0);
    for _ in 0..read_length(source)? {
        let first = decode_raw_id(read_string(source, &mut scratch)?)?;
        let node = read_string(source, &mut scratch)?;
        read_node(first, node, &mut |id, strings| {
            if top.replace(id).is_some_and(|top| top >= id) {
                return Err(RdbError::Malformed.into());
            }
            count += 1;
            each(Part::Stream(StreamPart::Entry(id, strings)))
        })?;
    }
    let (len, last) = (read_length(source)?, read_id(source)?);
    if len != count || top.is_some_and(|top| top > last) {
        return Err(RdbError::Malformed.into());
    }
    let (mut deleted, mut added) = ((0, 0), len);
    if kind > STREAM_V1 {
        let _first = read_id(source)?;
        (deleted, added) = (read_id(source)?, read_length(source)?);
    }
    each(Part::Stream(StreamPart::Totals { last, added, deleted }))?;
    for _ in 0..read_length(source)? {
        read_group(kind, source, each)?;
    }
    Ok(())
}

/// Decodes the appendix, if `rest`, which follows a stream in its payload, is one.
pub(crate) fn read_appendix<E: From<RdbError>>(
    rest: &[u8],
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let Some(mut rest) = rest.strip_prefix(APPENDIX_MAGIC) else { return Ok(()) };
    let (source, mut scratch) = (&mut rest, Vec::new());
    let (duration_s, ids_max) = (read_length(source)?, read_length(source)?);
    each(Part::Stream(StreamPart::ProducerLimits { duration_s, ids_max }))?;
    for _ in 0..read_length(source)? {
        let producer = read_string(source, &mut scratch)?.to_vec();
        for _ in 0..read_length(source)? {
            let (id, entry) = (read_string(source, &mut scratch)?.to_vec(), read_id(source)?);
            each(Part::Stream(StreamPart::ProducerId { producer: &producer, id: &id, entry }))?;
        }
    }
    let (added, repeated) = (read_length(source)?, read_length(source)?);
    each(Part::Stream(StreamPart::ProducerTotals { added, repeated }))?;
    for _ in 0..read_length(source)? {
        let group = &read_string(source, &mut scratch)?.to_vec();
        let consumer = &read_string(source, &mut scratch)?.to_vec();
        let active_ms = read_time(source)?;
        each(Part::Stream(StreamPart::ActiveTime { group, consumer, active_ms }))?;
    }
    Ok(())
}

fn read_group<E: From<RdbError>>(
    kind: u8,
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    let (mut name, mut scratch) = (Vec::new(), Vec::new());
    name.extend_from_slice(read_string(source, &mut scratch)?);
    let last = read_id(source)?;
    let read = match kind {
        STREAM_V1 => EntriesRead::NotStored,
        _ => EntriesRead::Known(Some(read_length(source)?).filter(|read| *read != u64::MAX)),
    };
    each(Part::Stream(StreamPart::Group { name: &name, last, read }))?;
    let mut pending = BTreeMap::new();
    for _ in 0..read_length(source)? {
        let id = decode_raw_id(bytes(source, ID_BYTES as u64)?)?;
        let delivery = (read_time(source)?.ok_or(RdbError::Malformed)?, read_length(source)?);
        if pending.insert(id, delivery).is_some() {
            return Err(RdbError::Malformed.into());
        }
    }
    for _ in 0..read_length(source)? {
        let name = read_string(source, &mut scratch)?.to_vec();
        let seen_ms = read_time(source)?.ok_or(RdbError::Malformed)?;
        let active_ms = if kind == STREAM_V3 { read_time(source)? } else { Some(seen_ms) };
        each(Part::Stream(StreamPart::Consumer { name: &name, seen_ms, active_ms }))?;
        for _ in 0..read_length(source)? {
            let id = decode_raw_id(bytes(source, ID_BYTES as u64)?)?;
            let (delivered_ms, deliveries) = pending.remove(&id).ok_or(RdbError::Malformed)?;
            each(Part::Stream(StreamPart::Pending { id, delivered_ms, deliveries }))?;
        }
    }
    // Every pending entry must belong to a consumer.
    if pending.is_empty() { Ok(()) } else { Err(RdbError::Malformed.into()) }
}

type EntryVisitor<'e, E> = dyn FnMut(EntryId, &[&[u8]]) -> Result<(), E> + 'e;

fn read_node<E: From<RdbError>>(
    first: EntryId,
    node: &[u8],
    each: &mut EntryVisitor<'_, E>,
) -> Result<(), E> {
    let mut entries = listpack::entries(node)?;
    let mut next = || entries.next().unwrap_or(Err(RdbError::Malformed));
    let (there, deleted, fields) = (count(next()?)?, count(next()?)?, count(next()?)?);
    let mut names = Vec::new();
    for _ in 0..fields {
        names.push(next()?);
    }
    if number(next()?)? != 0 || there == 0 {
        return Err(RdbError::Malformed.into());
    }
    let (mut seen, mut strings) = (0, Vec::new());
    for _ in 0..there.saturating_add(deleted) {
        let (flags, ms, seq) = (number(next()?)?, number(next()?)?, number(next()?)?);
        let id = (first.0.wrapping_add(ms as u64), first.1.wrapping_add(seq as u64));
        strings.clear();
        let beside = if flags & SAME_FIELDS != 0 {
            for name in &names {
                strings.extend([*name, next()?]);
            }
            3 + names.len()
        } else {
            for _ in 0..count(next()?)? {
                strings.extend([next()?, next()?]);
            }
            4 + strings.len()
        };
        if count(next()?)? != beside as u64 {
            return Err(RdbError::Malformed.into());
        }
        if flags & DELETED == 0 {
            seen += 1;
            let strings: Vec<&[u8]> = strings.iter().map(Entry::as_bytes).collect();
            each(id, &strings)?;
        }
    }
    // The final `next` also makes the listpack iterator validate its end.
    if seen == there && entries.next().is_none() { Ok(()) } else { Err(RdbError::Malformed.into()) }
}

fn number(entry: Entry<'_>) -> Result<i64, RdbError> {
    parse_i64(entry.as_bytes()).ok_or(RdbError::Malformed)
}

fn count(entry: Entry<'_>) -> Result<u64, RdbError> {
    u64::try_from(number(entry)?).map_err(|_| RdbError::Malformed)
}

fn decode_raw_id(mut bytes: &[u8]) -> Result<EntryId, RdbError> {
    let id = (u64::from_be_bytes(array(&mut bytes)?), u64::from_be_bytes(array(&mut bytes)?));
    if bytes.is_empty() { Ok(id) } else { Err(RdbError::Malformed) }
}

fn read_id(source: &mut impl Source) -> Result<EntryId, RdbError> {
    Ok((read_length(source)?, read_length(source)?))
}

/// Reads a time in milliseconds. `None` means never.
fn read_time(source: &mut impl Source) -> Result<Option<u64>, RdbError> {
    match i64::from_le_bytes(array(&mut bytes(source, 8)?)?) {
        -1 => Ok(None),
        time => u64::try_from(time).map(Some).map_err(|_| RdbError::Malformed),
    }
}

/// Encodes stream entries into listpack nodes of Redis's default size.
pub struct NodeWriter {
    form: BackLength,
    is_ambiguous: bool,
    out: Vec<u8>,
    count: u64,
    open: Option<Node>,
}

impl NodeWriter {
    /// Creates an empty writer.
    #[must_use]
    pub fn new(target: Target) -> NodeWriter {
        let form = if target == Target::Older { BackLength::Wide } else { BackLength::Narrow };
        NodeWriter { form, is_ambiguous: false, out: Vec::new(), count: 0, open: None }
    }

    /// Whether the entries so far would be written differently for another [`Target`].
    #[must_use]
    pub fn is_ambiguous(&self) -> bool {
        self.is_ambiguous
    }

    /// Adds an entry with alternating fields and values.
    pub fn push(&mut self, id: EntryId, strings: &[&[u8]]) {
        if self.open.as_ref().is_some_and(Node::is_full) {
            self.close();
        }
        self.is_ambiguous |= strings.iter().any(|string| listpack::is_ambiguous(string));
        let node = self.open.get_or_insert_with(|| Node::new(id, strings, self.form));
        node.push(id, strings);
    }

    fn close(&mut self) {
        let Some(node) = self.open.take() else { return };
        write::push_string(&mut self.out, &encode_raw_id(node.first));
        write::push_string(&mut self.out, &node.finish());
        self.count += 1;
    }

    /// Returns the encoded node count followed by the nodes.
    #[must_use]
    pub fn finish(mut self) -> Vec<u8> {
        self.close();
        let mut out = write::length(self.count).as_bytes().to_vec();
        out.append(&mut self.out);
        out
    }
}

/// A stream node under construction.
struct Node {
    first: EntryId,
    names: Vec<Vec<u8>>,
    count: u8,
    pack: listpack::Builder,
}

impl Node {
    /// Creates a node whose master fields are those of the given entry.
    fn new(first: EntryId, strings: &[&[u8]], form: BackLength) -> Node {
        let names: Vec<Vec<u8>> = strings.iter().step_by(2).map(|name| name.to_vec()).collect();
        let mut pack = listpack::Builder::new(form);
        // `finish` fills in the live count. The deleted count stays 0.
        [0, 0, names.len() as i64].into_iter().for_each(|number| pack.push_number(number));
        names.iter().for_each(|name| pack.push(name));
        pack.push_number(0);
        Node { first, names, count: 0, pack }
    }

    fn is_full(&self) -> bool {
        self.count >= NODE_ENTRIES || self.pack.len() >= NODE_BYTES
    }

    fn push(&mut self, (ms, seq): EntryId, strings: &[&[u8]]) {
        let is_same = strings.iter().step_by(2).eq(self.names.iter());
        let flags = if is_same { SAME_FIELDS } else { 0 };
        let distance = [ms.wrapping_sub(self.first.0), seq.wrapping_sub(self.first.1)];
        self.pack.push_number(flags);
        distance.iter().for_each(|part| self.pack.push_number(*part as i64));
        let beside = if is_same {
            strings.iter().skip(1).step_by(2).for_each(|value| self.pack.push(value));
            3 + self.names.len()
        } else {
            self.pack.push_number(strings.len() as i64 / 2);
            strings.iter().for_each(|string| self.pack.push(string));
            4 + strings.len()
        };
        self.pack.push_number(beside as i64);
        self.count += 1;
    }

    fn finish(mut self) -> Vec<u8> {
        self.pack.set_first(self.count);
        self.pack.finish()
    }
}

/// Encodes an ID as 16 big-endian bytes.
#[must_use]
pub fn encode_raw_id((ms, seq): EntryId) -> [u8; ID_BYTES] {
    (u128::from(ms) << 64 | u128::from(seq)).to_be_bytes()
}
