//! Idempotent producers: deduplicates entries that a producer sends again.
//!
//! ```text
//! 3, 0                                 retention time, max IDs per producer, IDs added, duplicates,
//!                                      next producer number
//! 3, 1, producer                       producer number, first and end (exclusive) sequence numbers
//! 3, 2, producer number, 1, ID         sequence number, arrival time, entry ID
//! 3, 2, producer number, 2, sequence   arrival time, ID
//! ```
//!
//! Long producer names and idempotency IDs are stored as digests.

use cairn_store::{Store, StoreError, Tree};
use ring::digest::{Context, SHA256};

use super::StreamEdit;
use super::id::StreamId;
use super::varint::{encode_varints, push_ordered, take_varints};
use crate::values::hashes_and_sets::EditError;

const PRODUCERS: u8 = 3;
const HEADER: u8 = 0;
const NAMES: u8 = 1;
const IDS: u8 = 2;
const BY_ID: u8 = 1;
const BY_AGE: u8 = 2;

/// Longer names are replaced by their digest.
const NAME_BYTES: usize = 32;
/// Precedes a digest that stands for a name outside the pool. The two together are too long to be
/// a stored name.
const DIGEST_PREFIX: &[u8] = b"sha256:";
/// Maximum size of an element.
const ELEMENT_BYTES: u64 = 96;
/// Elements written for a new ID: the header, the producer, and two for the ID.
const ID_ELEMENTS: u64 = 4;
/// Adding an ID evicts up to this many old IDs from the same producer, and as many from one other
/// producer. This spreads out the cleanup, so the first write after a long pause stays fast.
const EVICTIONS_PER_ID: u64 = 2;

/// Returns the most bytes that tracking one more idempotency ID counts against the memory limit.
pub(crate) fn cost_of_id() -> u64 {
    Store::list_cost() + ID_ELEMENTS * Store::element_cost(ELEMENT_BYTES)
}

/// How long idempotency IDs are retained, and how many per producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DedupLimits {
    pub(crate) duration_s: u64,
    pub(crate) ids_max: u64,
}

impl DedupLimits {
    pub(crate) const MAX: DedupLimits = DedupLimits { duration_s: 86_400, ids_max: 10_000 };

    pub(crate) fn is_expired(self, came_ms: u64, now_ms: u64) -> bool {
        now_ms.saturating_sub(came_ms) >= self.duration_s * 1000
    }
}

/// Redis's defaults.
const DEFAULT_LIMITS: DedupLimits = DedupLimits { duration_s: 100, ids_max: 100 };

/// A stream's deduplication settings and counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Producers {
    pub(crate) memory: DedupLimits,
    /// Total number of IDs ever added.
    pub(crate) added: u64,
    /// Number of duplicates detected.
    pub(crate) repeated: u64,
    next_number: u64,
}

/// A producer. Its IDs have the sequence numbers `first..behind`, in arrival order.
#[derive(Debug, Clone, Copy)]
struct Producer {
    number: u64,
    first: u64,
    behind: u64,
}

/// Counts of the currently tracked producers and IDs.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TrackedCounts {
    pub(crate) producers: u64,
    pub(crate) ids: u64,
}

/// A producer name and the idempotency ID that it gave an entry.
#[derive(Debug)]
pub(crate) struct IdempotencyKey {
    producer: Vec<u8>,
    id: Vec<u8>,
}

/// A stored idempotency ID.
#[derive(Debug)]
pub(crate) struct TrackedId {
    pub(crate) key: IdempotencyKey,
    pub(crate) came_ms: u64,
    pub(crate) entry: StreamId,
}

impl IdempotencyKey {
    /// Returns the producer and the ID for an RDB value.
    pub(crate) fn exported(&self) -> [Vec<u8>; 2] {
        [&self.producer, &self.id].map(|stored| match stored.as_slice() {
            [0, name @ ..] => name.to_vec(),
            digest => [DIGEST_PREFIX, digest.get(1..).unwrap_or_default()].concat(),
        })
    }

    /// Whether the producer or the ID is known only by its digest.
    pub(crate) fn has_digest(&self) -> bool {
        !(self.producer.starts_with(&[0]) && self.id.starts_with(&[0]))
    }

    /// The inverse of [`Self::exported`].
    pub(crate) fn imported(producer: &[u8], id: &[u8]) -> IdempotencyKey {
        let [producer, id] = [producer, id].map(|name| match name.strip_prefix(DIGEST_PREFIX) {
            Some(digest) if digest.len() == SHA256.output_len() => by_digest(digest),
            _ => stored_name(name),
        });
        IdempotencyKey { producer, id }
    }

    pub(crate) fn new(producer: &[u8], id: &[u8]) -> IdempotencyKey {
        IdempotencyKey { producer: stored_name(producer), id: stored_name(id) }
    }

    /// Derives the ID from the entry's field-value pairs, regardless of their order.
    pub(crate) fn with_content<'a>(
        producer: &[u8],
        fields: impl Iterator<Item = &'a [u8]>,
    ) -> IdempotencyKey {
        let fields: Vec<&[u8]> = fields.collect();
        let mut pairs: Vec<&[&[u8]]> = fields.chunks(2).collect();
        pairs.sort_unstable();
        let mut context = Context::new(&SHA256);
        for text in pairs.into_iter().flatten() {
            context.update(&(text.len() as u64).to_le_bytes());
            context.update(text);
        }
        IdempotencyKey { producer: stored_name(producer), id: by_digest(context.finish().as_ref()) }
    }
}

/// Returns the stored form of a name: a tag, then the name or its digest.
fn stored_name(name: &[u8]) -> Vec<u8> {
    match name.len() <= NAME_BYTES {
        true => [&[0], name].concat(),
        false => by_digest(ring::digest::digest(&SHA256, name).as_ref()),
    }
}

fn by_digest(digest: &[u8]) -> Vec<u8> {
    [&[1], digest].concat()
}

fn producer_name(name: &[u8]) -> Vec<u8> {
    [&[PRODUCERS, NAMES], name].concat()
}

fn section_prefix(producer: u64, part: u8) -> Vec<u8> {
    let mut name = vec![PRODUCERS, IDS];
    push_ordered(&mut name, producer);
    name.push(part);
    name
}

fn id_name(producer: u64, id: &[u8]) -> Vec<u8> {
    let mut name = section_prefix(producer, BY_ID);
    name.extend_from_slice(id);
    name
}

fn age_name(producer: u64, place: u64) -> Vec<u8> {
    let mut name = section_prefix(producer, BY_AGE);
    push_ordered(&mut name, place);
    name
}

fn read<const N: usize>(bytes: &mut &[u8]) -> cairn_store::Result<[u64; N]> {
    take_varints(bytes).ok_or_else(|| StoreError::corrupt("a malformed stream producer", 0))
}

/// Calls `visit` for each producer, with its stored name.
fn for_each_producer(
    tree: Tree<'_>,
    visit: &mut dyn FnMut(&[u8], Producer) -> cairn_store::Result<()>,
) -> cairn_store::Result<()> {
    let names = producer_name(&[]);
    tree.named_from(&names, false, &mut |name, value| {
        let is_one = name.starts_with(&names);
        if is_one {
            visit(&name[names.len()..], Producer::decode(value)?)?;
        }
        Ok(is_one)
    })
}

impl Producer {
    fn decode(mut bytes: &[u8]) -> cairn_store::Result<Producer> {
        let [number, first, behind] = read(&mut bytes)?;
        Ok(Producer { number, first, behind })
    }

    fn encode(self) -> Vec<u8> {
        encode_varints(&[self.number, self.first, self.behind])
    }

    /// Returns the arrival time and the ID at sequence number `place`.
    fn id_at<'a>(self, tree: Tree<'a>, place: u64) -> cairn_store::Result<Option<(u64, &'a [u8])>> {
        let Some(mut value) = tree.named(&age_name(self.number, place))? else { return Ok(None) };
        let [came_ms] = read(&mut value)?;
        Ok(Some((came_ms, value)))
    }

    /// Returns the sequence number of the first unexpired ID.
    fn first_unexpired(
        self,
        tree: Tree<'_>,
        memory: DedupLimits,
        now_ms: u64,
    ) -> cairn_store::Result<u64> {
        let (mut first, mut behind) = (self.first, self.behind);
        while first < behind {
            let middle = first + (behind - first) / 2;
            match self.id_at(tree, middle)? {
                Some((came_ms, _)) if !memory.is_expired(came_ms, now_ms) => behind = middle,
                _ => first = middle + 1,
            }
        }
        Ok(first)
    }

    /// Evicts a few IDs that are expired or over the limit.
    fn evict(
        &mut self,
        edit: &mut StreamEdit<'_, '_>,
        memory: DedupLimits,
        ids_max: u64,
        now_ms: u64,
    ) -> Result<(), EditError> {
        for _ in 0..EVICTIONS_PER_ID {
            let tree = edit.groups()?.0;
            let Some((came_ms, id)) = self.id_at(tree, self.first)? else { break };
            if self.behind - self.first < ids_max && !memory.is_expired(came_ms, now_ms) {
                break;
            }
            let id = id_name(self.number, id);
            // If the producer has since reused this ID, the ID's element has a later sequence
            // number and must be kept.
            let place = tree.named(&id)?.map(|mut value| read::<1>(&mut value)).transpose()?;
            if place == Some([self.first]) {
                edit.remove_named(&id)?;
            }
            edit.remove_named(&age_name(self.number, self.first))?;
            self.first += 1;
        }
        Ok(())
    }
}

impl Producers {
    /// Loads the state from a stream in tree form.
    pub(crate) fn of(tree: Tree<'_>) -> cairn_store::Result<Producers> {
        let Some(mut value) = tree.named(&[PRODUCERS, HEADER])? else {
            return Ok(Producers::default());
        };
        let [duration_s, ids_max, added, repeated, next_number] = read(&mut value)?;
        let memory = DedupLimits { duration_s, ids_max };
        Ok(Producers { memory, added, repeated, next_number })
    }

    fn put(&self, edit: &mut StreamEdit<'_, '_>) -> Result<(), EditError> {
        let Producers { memory, added, repeated, next_number } = *self;
        let numbers = [memory.duration_s, memory.ids_max, added, repeated, next_number];
        edit.put(&[PRODUCERS, HEADER], &encode_varints(&numbers))?;
        Ok(())
    }

    /// Counts the unexpired IDs and their producers.
    pub(crate) fn tracked(
        &self,
        tree: Tree<'_>,
        now_ms: u64,
    ) -> cairn_store::Result<TrackedCounts> {
        let mut tracked = TrackedCounts::default();
        for_each_producer(tree, &mut |_, producer| {
            let ids = producer.behind - producer.first_unexpired(tree, self.memory, now_ms)?;
            tracked.producers += u64::from(ids > 0);
            tracked.ids += ids;
            Ok(())
        })?;
        Ok(tracked)
    }

    /// Counts the stored IDs, including expired ones.
    pub(crate) fn stored(tree: Tree<'_>) -> cairn_store::Result<u64> {
        let mut ids = 0;
        for_each_producer(tree, &mut |_, producer| {
            ids += producer.behind - producer.first;
            Ok(())
        })?;
        Ok(ids)
    }

    /// Returns the stored IDs, by producer and then by age.
    pub(crate) fn ids(tree: Tree<'_>) -> cairn_store::Result<Vec<TrackedId>> {
        let mut all = Vec::new();
        for_each_producer(tree, &mut |name, producer| {
            for place in producer.first..producer.behind {
                let Some((_, id)) = producer.id_at(tree, place)? else { continue };
                let Some(mut value) = tree.named(&id_name(producer.number, id))? else { continue };
                let [latest, came_ms, ms, seq] = read(&mut value)?;
                if latest == place {
                    let key = IdempotencyKey { producer: name.to_vec(), id: id.to_vec() };
                    all.push(TrackedId { key, came_ms, entry: StreamId { ms, seq } });
                }
            }
            Ok(())
        })?;
        Ok(all)
    }

    /// Sets the counters of a restored stream.
    pub(crate) fn set_totals(
        edit: &mut StreamEdit<'_, '_>,
        added: u64,
        repeated: u64,
    ) -> Result<(), EditError> {
        let all = Producers::of(edit.groups()?.0)?;
        Producers { added, repeated, ..all }.put(edit)
    }

    /// Records an entry from a producer. For a duplicate, returns the ID of the original entry.
    pub(crate) fn deduplicate(
        edit: &mut StreamEdit<'_, '_>,
        sent: &IdempotencyKey,
        entry: StreamId,
        now_ms: u64,
    ) -> Result<Option<StreamId>, EditError> {
        let tree = edit.groups()?.0;
        let mut all = Producers::of(tree)?;
        let name = producer_name(&sent.producer);
        let known = tree.named(&name)?.map(Producer::decode).transpose()?;
        let mut producer =
            known.unwrap_or(Producer { number: all.next_number, first: 0, behind: 0 });
        let id = id_name(producer.number, &sent.id);
        if let Some(mut value) = tree.named(&id)? {
            let [_, came_ms, ms, seq] = read(&mut value)?;
            if !all.memory.is_expired(came_ms, now_ms) {
                all.repeated += 1;
                all.put(edit)?;
                return Ok(Some(StreamId { ms, seq }));
            }
        }
        producer.evict(edit, all.memory, all.memory.ids_max, now_ms)?;
        let place = producer.behind;
        producer.behind += 1;
        edit.put(&id, &encode_varints(&[place, now_ms, entry.ms, entry.seq]))?;
        let aged = [encode_varints(&[now_ms]), sent.id.clone()].concat();
        edit.put(&age_name(producer.number, place), &aged)?;
        edit.put(&name, &producer.encode())?;
        all.next_number += u64::from(known.is_none());
        all.added += 1;
        all.put(edit)?;
        all.evict_from_next(edit, name, now_ms)?;
        Ok(None)
    }

    /// Evicts expired IDs of the producer that follows `after`, so that idle producers are
    /// eventually removed.
    fn evict_from_next(
        &self,
        edit: &mut StreamEdit<'_, '_>,
        mut after: Vec<u8>,
        now_ms: u64,
    ) -> Result<(), EditError> {
        let tree = edit.groups()?.0;
        let (names, own) = (producer_name(&[]), after.clone());
        let behind = |from: &[u8]| {
            let mut found = None;
            tree.named_from(from, false, &mut |name, value| {
                if name.starts_with(&names) {
                    found = Some((name.to_vec(), Producer::decode(value)?));
                }
                Ok(false)
            })?;
            Ok::<_, StoreError>(found)
        };
        after.push(0);
        let next = match behind(&after)? {
            Some(next) => Some(next),
            None => behind(&names)?,
        };
        let Some((name, mut next)) = next.filter(|(name, _)| *name != own) else { return Ok(()) };
        let before = next.first;
        next.evict(edit, self.memory, u64::MAX, now_ms)?;
        if next.first == next.behind {
            edit.remove_named(&name)?;
        } else if next.first != before {
            edit.put(&name, &next.encode())?;
        }
        Ok(())
    }

    /// Sets the retention limits. Changing either one clears all tracked IDs.
    pub(crate) fn set_limits(
        edit: &mut StreamEdit<'_, '_>,
        duration_s: Option<u64>,
        ids_max: Option<u64>,
    ) -> Result<(), EditError> {
        let mut all = Producers::of(edit.groups()?.0)?;
        let before = all.memory;
        all.memory = DedupLimits {
            duration_s: duration_s.unwrap_or(before.duration_s),
            ids_max: ids_max.unwrap_or(before.ids_max),
        };
        if all.memory != before {
            edit.remove_named_range([vec![PRODUCERS, NAMES], vec![PRODUCERS + 1]])?;
        }
        all.put(edit)
    }
}

impl Default for Producers {
    fn default() -> Producers {
        Producers { memory: DEFAULT_LIMITS, added: 0, repeated: 0, next_number: 0 }
    }
}
