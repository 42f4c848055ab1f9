//! A set-associative table of access stamps, indexed by key hash.
//!
//! Each key has one cell in its bucket. A full bucket replaces its coldest key, so an untracked key
//! is colder than all in its bucket. An evicted key's cell remains until then, so a key that
//! returns keeps its count.
//!
//! Bucket and cell together encode 34 bits of the hash, the key's *fingerprint*. Stamps can thus
//! move to a table of another size, on any node, without their keys. Concurrent writes to one cell
//! may lose an access.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cairn_store::persist::prefetch;
use cairn_store::{Bucket, Cells};

use super::stamp::{AccessStamp, RecencyPolicy, STAMP_BITS};

/// Low fingerprint bits, stored in the cell above the stamp.
const TAG_BITS: u32 = u64::BITS - STAMP_BITS;
const TAG_MASK: u64 = (1 << TAG_BITS) - 1;
const FINGERPRINT_BITS: u32 = 34;
/// The allowed bucket counts. With fewer, the fingerprint could not be recovered; with more, the
/// arithmetic would overflow.
pub(super) const BUCKETS: Range<usize> =
    1 << (FINGERPRINT_BITS - TAG_BITS)..1 << (u64::BITS - FINGERPRINT_BITS - 1);
/// Wire size of a fingerprint (high bits) and its stamp, little-endian.
const WIRE_BYTES: usize = 10;
/// Mask for the time in a reported access: a little-endian u64 with the fingerprint in its high
/// bits and the truncated time in milliseconds in its low bits.
const USE_MS_MASK: u64 = u64::MAX >> FINGERPRINT_BITS;
/// Accesses whose buckets are prefetched together.
const PREFETCH_BATCH: usize = 16;

/// The first bucket is a header, starting with this format tag.
const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNRC1");
/// Header word indexes of the first and the last update time.
const FIRST_MS: usize = 1;
const LAST_MS: usize = 2;

/// The result of looking up a key.
pub(super) enum StampLookup {
    Tracked(AccessStamp),
    /// Untracked, and colder than this stamp.
    ColderThan(AccessStamp),
    /// Not accessed since the table was created.
    NeverAccessed,
}

#[derive(Debug)]
pub(super) struct Table(pub(super) Cells);

#[inline]
pub(super) fn fingerprint_of(hash: u64) -> u64 {
    hash >> (u64::BITS - FINGERPRINT_BITS)
}

pub(super) fn encode_use(hash: u64, now_ms: u64) -> [u8; 8] {
    (hash & !USE_MS_MASK | now_ms & USE_MS_MASK).to_le_bytes()
}

#[inline]
fn stamp_of(cell: u64) -> AccessStamp {
    AccessStamp(cell & ((1 << STAMP_BITS) - 1))
}

impl Table {
    /// Opens a table in cells that are zeroed or already hold one; otherwise returns None.
    pub(super) fn of(cells: Cells) -> Option<Table> {
        let buckets = cells.len().checked_sub(1)?;
        let is_table =
            BUCKETS.contains(&buckets) && [0, MAGIC].contains(&cells[0].0[0].load(Relaxed));
        is_table.then(|| {
            cells[0].0[0].store(MAGIC, Relaxed);
            Table(cells)
        })
    }

    #[inline]
    pub(super) fn buckets(&self) -> usize {
        self.0.len() - 1
    }

    #[inline]
    fn number_of(&self, place: u64) -> usize {
        ((place * self.buckets() as u64) >> FINGERPRINT_BITS) as usize
    }

    /// Returns a bucket's lowest fingerprint.
    fn start_of(&self, number: usize) -> u64 {
        ((number as u64) << FINGERPRINT_BITS).div_ceil(self.buckets() as u64)
    }

    #[inline]
    pub(super) fn bucket(&self, place: u64) -> &Bucket {
        &self.0[1 + self.number_of(place)]
    }

    /// Returns a fingerprint's cell, or the cell it would replace, with the lookup result.
    #[inline(always)]
    fn cell(&self, place: u64, policy: RecencyPolicy, now_ms: u64) -> (&AtomicU64, StampLookup) {
        let cells = &self.bucket(place).0;
        let words = cells.each_ref().map(|cell| cell.load(Relaxed));
        // Cells are filled in order and never freed.
        let first_free = || words.iter().position(|word| *word == 0);
        // No early exit, since the cell's position is unpredictable.
        let own = (0..words.len()).rfold(usize::MAX, |later, at| {
            std::hint::select_unpredictable(words[at] >> STAMP_BITS == place & TAG_MASK, at, later)
        });
        match (own < words.len()).then_some(own).or_else(first_free) {
            Some(at) if words[at] == 0 => (&cells[at], StampLookup::NeverAccessed),
            Some(at) => (&cells[at], StampLookup::Tracked(stamp_of(words[at]))),
            None => {
                // Pack the cell index into the low bits for a branchless search.
                let rank =
                    |at: usize| stamp_of(words[at]).coldness(policy, now_ms) << 3 | at as u64;
                let at = (0..words.len()).map(rank).fold(0, u64::max) as usize & 7;
                (&cells[at], StampLookup::ColderThan(stamp_of(words[at])))
            }
        }
    }

    #[inline]
    pub(super) fn find(&self, place: u64, policy: RecencyPolicy, now_ms: u64) -> StampLookup {
        self.cell(place, policy, now_ms).1
    }

    /// Stores the stamp that `change` returns for the lookup result, if any.
    #[inline]
    pub(super) fn update(
        &self,
        (place, policy, now_ms): (u64, RecencyPolicy, u64),
        change: impl FnOnce(StampLookup) -> Option<AccessStamp>,
    ) {
        let (cell, found) = self.cell(place, policy, now_ms);
        let Some(mark) = change(found) else { return };
        cell.store(place << STAMP_BITS | mark.0, Relaxed);
        if self.last_ms() < now_ms {
            self.0[0].0[LAST_MS].store(now_ms, Relaxed);
            self.first_ms(now_ms);
        }
    }

    /// Returns the table's start time, initializing it to `now_ms` if needed.
    pub(super) fn first_ms(&self, now_ms: u64) -> u64 {
        let first = &self.0[0].0[FIRST_MS];
        if !(1..=now_ms).contains(&first.load(Relaxed)) {
            first.store(now_ms, Relaxed);
        }
        first.load(Relaxed)
    }

    /// Returns the time of the last update.
    #[inline]
    pub(super) fn last_ms(&self) -> u64 {
        self.0[0].0[LAST_MS].load(Relaxed)
    }

    /// Clears all stamps.
    pub(super) fn clear(&self) {
        let cells = self.0.iter().flat_map(|bucket| &bucket.0);
        cells.skip(1).for_each(|cell| cell.store(0, Relaxed));
    }

    /// Iterates over the fingerprints and stamps in a range of buckets.
    fn marks(&self, numbers: Range<usize>) -> impl Iterator<Item = (u64, AccessStamp)> {
        numbers.flat_map(move |number| {
            let start = self.start_of(number);
            let words = self.0[1 + number].0.iter().map(|cell| cell.load(Relaxed));
            words.filter(|word| *word != 0).map(move |word| {
                (start + ((word >> STAMP_BITS).wrapping_sub(start) & TAG_MASK), stamp_of(word))
            })
        })
    }

    /// Merges a stamp, unless its bucket is full of warmer ones.
    fn merge_stamp(&self, (place, mark): (u64, AccessStamp), policy: RecencyPolicy, now_ms: u64) {
        let is_warmer =
            |other: AccessStamp| mark.coldness(policy, now_ms) < other.coldness(policy, now_ms);
        self.update((place, policy, now_ms), |found| match found {
            StampLookup::Tracked(own) => Some(own.joined(mark, now_ms)),
            StampLookup::ColderThan(coldest) => is_warmer(coldest).then_some(mark),
            StampLookup::NeverAccessed => Some(mark),
        });
    }

    /// Merges another table's stamps since `since_ms`.
    pub(super) fn merge_from(
        &self,
        other: &Table,
        since_ms: u64,
        policy: RecencyPolicy,
        now_ms: u64,
    ) {
        // The other table is still in use, and its newest stamps must not be backdated.
        let now_ms = now_ms.max(other.last_ms());
        self.first_ms(other.first_ms(now_ms));
        let marks = other.marks(0..other.buckets());
        let new = marks.filter(|(_, mark)| mark.idle_ms(now_ms) <= now_ms.saturating_sub(since_ms));
        new.for_each(|mark| self.merge_stamp(mark, policy, now_ms));
    }

    /// Appends the stamps since `since_ms` in `buckets` buckets, starting at fingerprint `from`.
    /// Returns the next cursor, or 0 when done.
    pub(super) fn export_chunk(
        &self,
        (from, buckets): (u64, usize),
        since_ms: u64,
        now_ms: u64,
        out: &mut Vec<u8>,
    ) -> u64 {
        let first = self.number_of(from.min((1 << FINGERPRINT_BITS) - 1));
        let end = (first + buckets).min(self.buckets());
        for (place, mark) in self.marks(first..end) {
            if mark.idle_ms(now_ms) <= now_ms.saturating_sub(since_ms) {
                let both = u128::from(place) << STAMP_BITS | u128::from(mark.0);
                out.extend_from_slice(&both.to_le_bytes()[..WIRE_BYTES]);
            }
        }
        if end == self.buckets() { 0 } else { self.start_of(end) }
    }

    /// Applies recent accesses reported by another node.
    pub(super) fn count_uses(&self, uses: &[[u8; 8]], policy: RecencyPolicy, now_ms: u64) {
        for some in uses.chunks(PREFETCH_BATCH) {
            let some = some.iter().copied().map(u64::from_le_bytes);
            some.clone().for_each(|used| prefetch(self.bucket(fingerprint_of(used))));
            for used in some {
                // A time in the future is from an earlier leader's clock.
                let ago_ms = now_ms.wrapping_sub(used) & USE_MS_MASK;
                let ago_ms = if ago_ms > USE_MS_MASK / 2 { 0 } else { ago_ms.min(now_ms) };
                self.update((fingerprint_of(used), policy, now_ms), |found| match found {
                    StampLookup::Tracked(own) => {
                        let uses = own.used(policy, used & !USE_MS_MASK, now_ms - ago_ms).uses();
                        Some(AccessStamp::new(now_ms - ago_ms.min(own.idle_ms(now_ms)), uses))
                    }
                    _ => Some(AccessStamp::first(policy, now_ms - ago_ms)),
                });
            }
        }
    }

    /// Merges stamps that another table [exported](Self::export_chunk).
    pub(super) fn import_chunk(&self, told: &[u8], policy: RecencyPolicy, now_ms: u64) {
        for bytes in told.as_chunks::<WIRE_BYTES>().0 {
            let mut both = [0; 16];
            both[..WIRE_BYTES].copy_from_slice(bytes);
            let both = u128::from_le_bytes(both);
            let place = (both >> STAMP_BITS) as u64 & ((1 << FINGERPRINT_BITS) - 1);
            let mark = Some(stamp_of(both as u64)).filter(|mark| mark.uses() > 0);
            mark.into_iter().for_each(|mark| self.merge_stamp((place, mark), policy, now_ms));
        }
    }
}
