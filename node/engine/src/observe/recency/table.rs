//! The marks of keys, by their hashes.
//!
//! A key has a cell of its own in one bucket. A full bucket forgets its coldest key, so a key without a cell is colder
//! than all in its bucket. The cell of an evicted key stays until then, and a key that comes back finds its count.
//!
//! Bucket and cell together tell 34 bits of the hash, the key's *place*. So marks can go into a table of another size,
//! here or on another node, without their keys. Two threads may write one cell at once; one use is lost then.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use cairn_store::persist::prefetch;
use cairn_store::{Bucket, Cells};

use super::mark::{MARK_BITS, Mark, RecencyPolicy};

/// The low bits of a place, which stand in its cell above the mark.
const TAG_BITS: u32 = u64::BITS - MARK_BITS;
const TAG_MASK: u64 = (1 << TAG_BITS) - 1;
const PLACE_BITS: u32 = 34;
/// With fewer buckets a cell would not tell its place, and with more the arithmetic would overflow.
pub(super) const BUCKETS: Range<usize> =
    1 << (PLACE_BITS - TAG_BITS)..1 << (u64::BITS - PLACE_BITS - 1);
/// A mark travels below its place, in so many bytes, little-endian.
const TRAVEL_BYTES: usize = 10;
/// A single use travels as its place above these bits of its time in milliseconds, in 8 bytes, little-endian.
const USE_MS_MASK: u64 = u64::MAX >> PLACE_BITS;
/// Uses whose buckets are fetched together.
const USES_AHEAD: usize = 16;

/// The first bucket holds no marks. Its words are the format, ...
const MAGIC: u64 = u64::from_le_bytes(*b"CAIRNRC1");
/// ... the time of the first mark, and that of the last.
const FIRST_MS: usize = 1;
const LAST_MS: usize = 2;

/// A table's knowledge of a key.
pub(super) enum Found {
    Own(Mark),
    /// It is colder than this one.
    Below(Mark),
    /// It was not used since the table began.
    Nothing,
}

#[derive(Debug)]
pub(super) struct Table(pub(super) Cells);

#[inline]
pub(super) fn place_of(hash: u64) -> u64 {
    hash >> (u64::BITS - PLACE_BITS)
}

pub(super) fn encode_use(hash: u64, now_ms: u64) -> [u8; 8] {
    (hash & !USE_MS_MASK | now_ms & USE_MS_MASK).to_le_bytes()
}

#[inline]
fn mark_of(cell: u64) -> Mark {
    Mark(cell & ((1 << MARK_BITS) - 1))
}

impl Table {
    /// The table in these cells, which are all zeros or were a table before; None for any others.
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
        ((place * self.buckets() as u64) >> PLACE_BITS) as usize
    }

    /// The first place of a bucket.
    fn start_of(&self, number: usize) -> u64 {
        ((number as u64) << PLACE_BITS).div_ceil(self.buckets() as u64)
    }

    #[inline]
    pub(super) fn bucket(&self, place: u64) -> &Bucket {
        &self.0[1 + self.number_of(place)]
    }

    /// The cell of a place with its content, or else the one that it would take.
    #[inline(always)]
    fn cell(&self, place: u64, policy: RecencyPolicy, now_ms: u64) -> (&AtomicU64, Found) {
        let cells = &self.bucket(place).0;
        let words = cells.each_ref().map(|cell| cell.load(Relaxed));
        // Cells are taken in their order, and never given back.
        let is_first = |word: &u64| word >> MARK_BITS == place & TAG_MASK || *word == 0;
        match words.iter().position(is_first) {
            Some(at) if words[at] == 0 => (&cells[at], Found::Nothing),
            Some(at) => (&cells[at], Found::Own(mark_of(words[at]))),
            None => {
                // The number of a cell stands below its coldness, so the search needs no branch.
                let rank = |at: usize| mark_of(words[at]).coldness(policy, now_ms) << 3 | at as u64;
                let at = (0..words.len()).map(rank).fold(0, u64::max) as usize & 7;
                (&cells[at], Found::Below(mark_of(words[at])))
            }
        }
    }

    #[inline]
    pub(super) fn find(&self, place: u64, policy: RecencyPolicy, now_ms: u64) -> Found {
        self.cell(place, policy, now_ms).1
    }

    /// Gives a place the mark that `change` makes of what is found, if it makes one.
    #[inline]
    pub(super) fn update(
        &self,
        (place, policy, now_ms): (u64, RecencyPolicy, u64),
        change: impl FnOnce(Found) -> Option<Mark>,
    ) {
        let (cell, found) = self.cell(place, policy, now_ms);
        let Some(mark) = change(found) else { return };
        cell.store(place << MARK_BITS | mark.0, Relaxed);
        if self.last_ms() < now_ms {
            self.0[0].0[LAST_MS].store(now_ms, Relaxed);
            self.first_ms(now_ms);
        }
    }

    /// When it began; now, if it has not yet.
    pub(super) fn first_ms(&self, now_ms: u64) -> u64 {
        let first = &self.0[0].0[FIRST_MS];
        if !(1..=now_ms).contains(&first.load(Relaxed)) {
            first.store(now_ms, Relaxed);
        }
        first.load(Relaxed)
    }

    /// When it last changed.
    #[inline]
    pub(super) fn last_ms(&self) -> u64 {
        self.0[0].0[LAST_MS].load(Relaxed)
    }

    /// Forgets all marks.
    pub(super) fn clear(&self) {
        let cells = self.0.iter().flat_map(|bucket| &bucket.0);
        cells.skip(1).for_each(|cell| cell.store(0, Relaxed));
    }

    /// The marks of some buckets, with their places.
    fn marks(&self, numbers: Range<usize>) -> impl Iterator<Item = (u64, Mark)> {
        numbers.flat_map(move |number| {
            let start = self.start_of(number);
            let words = self.0[1 + number].0.iter().map(|cell| cell.load(Relaxed));
            words.filter(|word| *word != 0).map(move |word| {
                (start + ((word >> MARK_BITS).wrapping_sub(start) & TAG_MASK), mark_of(word))
            })
        })
    }

    /// Takes a mark from elsewhere, unless its bucket is full of warmer ones.
    fn learn(&self, (place, mark): (u64, Mark), policy: RecencyPolicy, now_ms: u64) {
        let is_warmer =
            |other: Mark| mark.coldness(policy, now_ms) < other.coldness(policy, now_ms);
        self.update((place, policy, now_ms), |found| match found {
            Found::Own(own) => Some(own.joined(mark, now_ms)),
            Found::Below(coldest) => is_warmer(coldest).then_some(mark),
            Found::Nothing => Some(mark),
        });
    }

    /// Takes the marks of another table that are from `since_ms` on.
    pub(super) fn learn_from(
        &self,
        other: &Table,
        since_ms: u64,
        policy: RecencyPolicy,
        now_ms: u64,
    ) {
        // The other is still in use, and its newest marks must not count as older ones.
        let now_ms = now_ms.max(other.last_ms());
        self.first_ms(other.first_ms(now_ms));
        let marks = other.marks(0..other.buckets());
        let new = marks.filter(|(_, mark)| mark.idle_ms(now_ms) <= now_ms.saturating_sub(since_ms));
        new.for_each(|mark| self.learn(mark, policy, now_ms));
    }

    /// Appends the marks from `since_ms` on that so many buckets have, from the place `from` on. Returns the place to
    /// go on from; 0 at the end.
    pub(super) fn tell(
        &self,
        (from, buckets): (u64, usize),
        since_ms: u64,
        now_ms: u64,
        out: &mut Vec<u8>,
    ) -> u64 {
        let first = self.number_of(from.min((1 << PLACE_BITS) - 1));
        let end = (first + buckets).min(self.buckets());
        for (place, mark) in self.marks(first..end) {
            if mark.idle_ms(now_ms) <= now_ms.saturating_sub(since_ms) {
                let both = u128::from(place) << MARK_BITS | u128::from(mark.0);
                out.extend_from_slice(&both.to_le_bytes()[..TRAVEL_BYTES]);
            }
        }
        if end == self.buckets() { 0 } else { self.start_of(end) }
    }

    /// Counts uses that have happened at another node a moment ago.
    pub(super) fn count_uses(&self, uses: &[[u8; 8]], policy: RecencyPolicy, now_ms: u64) {
        for some in uses.chunks(USES_AHEAD) {
            let some = some.iter().copied().map(u64::from_le_bytes);
            some.clone().for_each(|used| prefetch(self.bucket(place_of(used))));
            for used in some {
                // A time in the future is from an earlier leader's clock.
                let ago_ms = now_ms.wrapping_sub(used) & USE_MS_MASK;
                let ago_ms = if ago_ms > USE_MS_MASK / 2 { 0 } else { ago_ms.min(now_ms) };
                self.update((place_of(used), policy, now_ms), |found| match found {
                    Found::Own(own) => {
                        let uses = own.used(policy, used & !USE_MS_MASK, now_ms - ago_ms).uses();
                        Some(Mark::new(now_ms - ago_ms.min(own.idle_ms(now_ms)), uses))
                    }
                    _ => Some(Mark::first(policy, now_ms - ago_ms)),
                });
            }
        }
    }

    /// Takes the marks that another table has [told](Self::tell).
    pub(super) fn hear(&self, told: &[u8], policy: RecencyPolicy, now_ms: u64) {
        for bytes in told.as_chunks::<TRAVEL_BYTES>().0 {
            let mut both = [0; 16];
            both[..TRAVEL_BYTES].copy_from_slice(bytes);
            let both = u128::from_le_bytes(both);
            let place = (both >> MARK_BITS) as u64 & ((1 << PLACE_BITS) - 1);
            let mark = Some(mark_of(both as u64)).filter(|mark| mark.uses() > 0);
            mark.into_iter().for_each(|mark| self.learn((place, mark), policy, now_ms));
        }
    }
}
