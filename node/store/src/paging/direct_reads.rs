//! Reads cold, large strings and [rows](super::row_cache) past the page cache.
//!
//! Caching a page costs more CPU time than reading it, and displaces a hot one. So a string enters
//! the cache only if it is read again soon, as in the 2Q algorithm. A direct read is an optimization:
//! after any failure, even of a checksum, the caller reads the mapping, which reports the error.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::blob::{Chunks, Value};
use crate::error::Result;
use crate::heap::{BlockHeader, Offset};
use crate::layout::pool::{BLOCK_MAX, CHUNK_BYTES, HEADER, PAGE, kind};
use crate::media::PageCache;
use crate::media::direct_io::{BUFFER_BYTES, DirectBuffer, DirectQueue};
use crate::persist::{Mem, crc_matches};

/// Smaller ranges of a string are always read through the page cache.
pub const DIRECT_READ_BYTES_MIN: u64 = 1_000_000;
/// The buffers of all pools take at most 1/N of the RAM.
const BUFFERS_DIVISOR: u64 = 8;
/// A string is cached if it is read again before cold reads amount to 1/N of the RAM.
const RECENT_DIVISOR: u64 = 2;
/// Each queue counts against the host's `fs.aio-max-nr`.
const QUEUES_MAX: usize = 16;
const CHUNKS_PER_BUFFER: usize = BUFFER_BYTES / BLOCK_MAX;

/// The bytes of all cold reads of large strings, which is the clock of [`RecentReads`].
static COLD_BYTES: AtomicU64 = AtomicU64::new(0);

static SPARES: Mutex<Spares> = Mutex::new(Spares {
    buffers: Vec::new(),
    unused_buffers: 0,
    taken_buffers: 0,
    queues: Vec::new(),
    taken_queues: 0,
});

/// The process's idle buffers and queues, and the numbers in use.
struct Spares {
    buffers: Vec<DirectBuffer>,
    /// So many `buffers` have been idle since the last release.
    unused_buffers: usize,
    taken_buffers: usize,
    queues: Vec<DirectQueue>,
    taken_queues: usize,
}

/// Frees the buffers for direct reads that have not been used since the previous call.
pub fn release_idle_buffers() {
    let mut spares = SPARES.lock();
    let unused = spares.unused_buffers;
    let released: Vec<_> = spares.buffers.drain(..unused).collect();
    spares.unused_buffers = spares.buffers.len();
    drop(spares);
    drop(released);
}

/// A pool's latest direct reads: the string's tree, the range's start, and the clock.
#[derive(Default)]
pub(crate) struct RecentReads(Mutex<VecDeque<((Offset, u64), u64)>>);

impl RecentReads {
    /// Counts a cold read, and returns whether it repeats a recent one.
    fn is_repeated(&self, read: (Offset, u64), len_bytes: u64, cache_bytes: u64) -> bool {
        let mut recent = self.0.lock();
        let now = COLD_BYTES.fetch_add(len_bytes, Ordering::Relaxed);
        while recent.pop_front_if(|(_, at)| now - *at > cache_bytes / RECENT_DIVISOR).is_some() {}
        let is_repeated = recent.iter().any(|(earlier, _)| *earlier == read);
        recent.extend((!is_repeated).then_some((read, now)));
        is_repeated
    }
}

/// Verified copies of a string's consecutive, full chunks, each with its header.
pub struct DirectCopy {
    lease: Lease,
    /// The bytes of the string that it holds.
    range: Range<u64>,
}

impl std::fmt::Debug for DirectCopy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DirectCopy").field(&self.range).finish()
    }
}

impl Value<'_> {
    /// Copies a large range from the disk as far as it is cold, unless it was read recently. Blocks.
    pub fn read_direct(&self, range: Range<u64>) -> Option<DirectCopy> {
        let Value::Chunked(string) = self else { return None };
        let (mem, size) = (string.mem, CHUNK_BYTES as u64);
        let (cache_bytes, cache) = (mem.cache_bytes()?, mem.media().page_cache()?);
        let numbers = range.start / size..range.end.div_ceil(size).min(self.len() / size);
        // The ends of the string have been prefetched.
        let is_small = |len_bytes: u64| len_bytes + 2 * size < DIRECT_READ_BYTES_MIN;
        if is_small(numbers.end.saturating_sub(numbers.start) * BLOCK_MAX as u64) {
            return None;
        }
        let mut chunks = leading_chunks(mem, string.tree, numbers.clone());
        chunks.truncate(count_cold(cache, &chunks));
        let (read, len_bytes) = ((string.tree, range.start), (chunks.len() * BLOCK_MAX) as u64);
        if is_small(len_bytes) || mem.recent_reads.is_repeated(read, len_bytes, cache_bytes) {
            return None;
        }
        let lease = Lease::take(chunks.len().div_ceil(CHUNKS_PER_BUFFER), cache_bytes)?;
        let range = numbers.start * size..(numbers.start + chunks.len() as u64) * size;
        let mut copy = DirectCopy { lease, range };
        copy.fill(cache, &chunks)?;
        let is_valid = copy.blocks().zip(&chunks).all(|(block, at)| is_full_chunk(*at, block));
        is_valid.then_some(copy)
    }
}

/// Returns the offsets of these chunks, up to the first that is missing or cannot be a full one.
fn leading_chunks(mem: &Mem, tree: Offset, mut numbers: Range<u64>) -> Vec<Offset> {
    let mut chunks = Vec::new();
    let _ = Chunks::visit(mem, tree, &[numbers.start], &mut |&[number], &[chunk]| {
        let is_next = numbers.next() == Some(number) && chunk.is_multiple_of(PAGE);
        chunks.extend(is_next.then_some(chunk));
        Ok(is_next)
    });
    chunks
}

/// Counts the leading chunks whose header is not in memory. Their checksum on the disk is thus the
/// current one, so a valid copy is never stale.
fn count_cold(cache: PageCache<'_>, chunks: &[Offset]) -> usize {
    let states = runs(chunks).flat_map(|run| {
        let missing = cache.missing(run[0], (run.len() * BLOCK_MAX) as u64);
        run.iter().map(move |at| missing.binary_search(&(at / PAGE)).is_ok())
    });
    states.take_while(|is_cold| *is_cold).count()
}

/// Groups chunks that are adjacent in the pool.
fn runs(chunks: &[Offset]) -> impl Iterator<Item = &[Offset]> {
    chunks.chunk_by(|at, next| next.wrapping_sub(*at) == BLOCK_MAX as u64)
}

fn is_full_chunk(at: Offset, block: &[u8]) -> bool {
    BlockHeader::of_copy(block)
        .is_some_and(|head| head.kind == kind::CHUNK && head.count as usize == CHUNK_BYTES)
        && crc_matches(at, block)
}

impl DirectCopy {
    /// Reads each run of adjacent chunks with one request.
    fn fill(&mut self, cache: PageCache<'_>, chunks: &[Offset]) -> Option<()> {
        let (file, mut reads) = (cache.direct_file()?, Vec::new());
        for (buffer, chunks) in self.lease.buffers.iter_mut().zip(chunks.chunks(CHUNKS_PER_BUFFER))
        {
            let mut rest = buffer.bytes_mut();
            for run in runs(chunks) {
                reads.push((run[0], rest.split_off_mut(..run.len() * BLOCK_MAX)?));
            }
        }
        with_queue(|queue| queue.read(file, &mut reads).ok())
    }

    fn blocks(&self) -> impl Iterator<Item = &[u8]> {
        self.lease
            .buffers
            .iter()
            .flat_map(|buffer| buffer.bytes().as_chunks::<BLOCK_MAX>().0)
            .map(|it| &it[..])
    }

    /// Returns the part of `range` that follows the copy.
    pub fn rest_of(&self, range: Range<u64>) -> Range<u64> {
        range.start.max(self.range.end).min(range.end)..range.end
    }

    /// Passes a range of `value`, which this is a copy of, to `sink` one chunk at a time. The range
    /// must not begin before the one that was read.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a chunk that follows the copy is corrupt.
    pub fn read<'a>(
        &'a self,
        value: Value<'a>,
        range: Range<u64>,
        mut sink: impl FnMut(&'a [u8]),
    ) -> Result<()> {
        let rest = self.rest_of(range.clone());
        let (mut at, end) = (range.start - self.range.start, rest.start - self.range.start);
        while at < end {
            let (number, within) = (at as usize / CHUNK_BYTES, at as usize % CHUNK_BYTES);
            let len_bytes = (CHUNK_BYTES - within).min((end - at) as usize);
            let start = number % CHUNKS_PER_BUFFER * BLOCK_MAX + HEADER + within;
            sink(&self.lease.buffers[number / CHUNKS_PER_BUFFER].bytes()[start..start + len_bytes]);
            at += len_bytes as u64;
        }
        value.read(rest, sink)
    }
}

/// Reads small ranges of the pool together, and passes each to `sink` with its number. Blocks. Stops
/// at the first failure.
pub(super) fn read_blocks(
    mem: &Mem,
    blocks: &[Range<Offset>],
    mut sink: impl FnMut(usize, &[u8]),
) -> Option<()> {
    let (cache_bytes, cache) = (mem.cache_bytes()?, mem.media().page_cache()?);
    let file = cache.direct_file().filter(|_| !blocks.is_empty())?;
    let mut lease = Lease::take(1, cache_bytes)?;
    let buffer = lease.buffers[0].bytes_mut();
    let mut numbers = Vec::from_iter(0..blocks.len());
    numbers.sort_unstable_by_key(|number| blocks[*number].start);
    // A block spans at most two pages.
    for numbers in numbers.chunks(BUFFER_BYTES / (2 * PAGE as usize)) {
        let pages_of = |block: &Range<Offset>| block.start / PAGE..block.end.div_ceil(PAGE);
        let mut pages = Vec::from_iter(numbers.iter().flat_map(|at| pages_of(&blocks[*at])));
        pages.sort_unstable();
        pages.dedup();
        let (mut rest, mut reads) = (&mut *buffer, Vec::new());
        for run in pages.chunk_by(|page, next| page + 1 == *next) {
            reads.push((run[0] * PAGE, rest.split_off_mut(..run.len() * PAGE as usize)?));
        }
        with_queue(|queue| queue.read(file, &mut reads).ok())?;
        for &number in numbers {
            let Range { start, end } = blocks[number];
            let from = pages.binary_search(&(start / PAGE)).ok()? as u64 * PAGE + start % PAGE;
            sink(number, &buffer[from as usize..(from + end - start) as usize]);
        }
    }
    Some(())
}

/// Buffers that are counted as taken.
struct Lease {
    buffers: Vec<DirectBuffer>,
    reserved: usize,
}

impl Lease {
    /// Takes so many buffers, unless that exceeds the budget.
    fn take(reserved: usize, cache_bytes: u64) -> Option<Lease> {
        let mut spares = SPARES.lock();
        let taken = spares.taken_buffers + reserved;
        if (taken * BUFFER_BYTES) as u64 > cache_bytes / BUFFERS_DIVISOR {
            return None;
        }
        let kept = spares.buffers.len().saturating_sub(reserved);
        let buffers = spares.buffers.split_off(kept);
        (spares.taken_buffers, spares.unused_buffers) = (taken, spares.unused_buffers.min(kept));
        drop(spares);
        let mut lease = Lease { buffers, reserved };
        while lease.buffers.len() < reserved {
            lease.buffers.push(DirectBuffer::new().ok()?);
        }
        Some(lease)
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        let mut spares = SPARES.lock();
        spares.taken_buffers -= self.reserved;
        spares.buffers.append(&mut self.buffers);
    }
}

/// Lends `work` a queue, which it returns on success.
fn with_queue(work: impl FnOnce(DirectQueue) -> Option<DirectQueue>) -> Option<()> {
    let mut spares = SPARES.lock();
    (spares.taken_queues < QUEUES_MAX).then(|| spares.taken_queues += 1)?;
    let spare = spares.queues.pop();
    drop(spares);
    let returned = spare.or_else(|| DirectQueue::new().ok()).and_then(work);
    let mut spares = SPARES.lock();
    spares.taken_queues -= 1;
    returned.map(|queue| spares.queues.push(queue))
}
