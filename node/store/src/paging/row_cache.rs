//! Keeps the popular rows of tables in RAM, one by one.
//!
//! In the page cache a small row holds a whole page, so scattered rows need many times their size.
//! Cold rows are therefore [read directly](super::direct_reads), and only their blobs are kept.
//!
//! Writers never invalidate this cache. A blob is known by the birth of the checkpointed leaf that
//! points to it, and any change to the blob makes a newer leaf. Each use verifies the copy, and after
//! any failure the caller reads the mapping, which reports the error.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use parking_lot::RwLock;
use quick_cache::OptionsBuilder;
use quick_cache::sync::{Cache, DefaultLifecycle};

use super::direct_reads::read_blocks;
use crate::alloc::Alloc;
use crate::blob::{blob_len, plain_value_in};
use crate::error::Result;
use crate::heap::{BlockHeader, Offset};
use crate::media::PageCache;
use crate::persist::{Mem, crc_matches};

/// Larger rows use enough of their pages.
pub const CACHED_ROW_BYTES_MAX: usize = 2048;
/// The bytes that an entry takes besides its blob, including its share of evicted entries' keys.
const ENTRY_BYTES: u64 = 120;
/// A cache is freed after so many reviews without a lookup.
const IDLE_REVIEWS_MAX: u32 = 600;

type FixedHasher = BuildHasherDefault<DefaultHasher>;
type Blobs = Cache<BlobId, Arc<[u8]>, ByBytes, FixedHasher>;

/// Identifies a blob for the life of its pool.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct BlobId {
    pub(crate) at: Offset,
    /// The birth of a checkpointed leaf that points to it.
    pub(crate) leaf_birth: u64,
}

#[derive(Clone)]
struct ByBytes;

impl quick_cache::Weighter<BlobId, Arc<[u8]>> for ByBytes {
    fn weight(&self, _: &BlobId, blob: &Arc<[u8]>) -> u64 {
        blob.len() as u64 + ENTRY_BYTES
    }
}

/// A pool's cached rows.
#[derive(Default)]
pub struct RowCache {
    blobs: RwLock<Option<Arc<Blobs>>>,
    reviews_left: AtomicU32,
}

impl RowCache {
    /// Whether rows have been looked up recently.
    pub fn is_wanted(&self) -> bool {
        self.reviews_left.load(Relaxed) > 0
    }

    /// Limits the cache to its share of the RAM. The kernel cannot reclaim it, so it also leaves as much
    /// free as it takes. Call once a second.
    pub fn review(&self, share_bytes: u64, free_bytes: u64) {
        let is_wanted = self.reviews_left.try_update(Relaxed, Relaxed, |left| left.checked_sub(1));
        let current = self.blobs.read().clone();
        let used_bytes = current.as_ref().map_or(0, |blobs| blobs.weight());
        let limit_bytes = is_wanted.map_or(0, |_| share_bytes.min(used_bytes.midpoint(free_bytes)));
        match current {
            // Evicting scattered entries would return no pages.
            Some(blobs) if limit_bytes > used_bytes / 4 * 3 => {
                blobs.set_capacity(limit_bytes.max(used_bytes));
            }
            Some(blobs) => {
                *self.blobs.write() = None;
                // Freeing millions of entries takes too long for the caller.
                let free = || (drop(blobs), crate::release_free_heap());
                let _ = std::thread::Builder::new().name("cairn-free".into()).spawn(free);
            }
            None if limit_bytes > 0 => *self.blobs.write() = Some(empty_cache(limit_bytes).into()),
            None => {}
        }
    }
}

fn empty_cache(limit_bytes: u64) -> Blobs {
    // It also bounds the evicted keys that are remembered.
    let count = (limit_bytes / (4 * ENTRY_BYTES)) as usize + 1;
    let options = OptionsBuilder::new()
        .weight_capacity(limit_bytes)
        .estimated_items_capacity(count)
        // Readers wait while a shard's table grows.
        .shards((count >> 14).max(8))
        .build();
    let options = options.expect("both capacities are set");
    Cache::with_options(options, ByBytes, FixedHasher::default(), DefaultLifecycle::default())
}

/// A row's verified blob.
pub(crate) enum Row<'a> {
    Mapped(&'a [u8]),
    Copied(Arc<[u8]>),
}

impl Row<'_> {
    pub(crate) fn value(&self) -> Option<&[u8]> {
        let blob = match self {
            Row::Mapped(blob) => blob,
            Row::Copied(blob) => &blob[..],
        };
        plain_value_in(blob).map(|(_, value)| value)
    }
}

/// Collects rows of one size, and reads the cold ones together.
pub(crate) struct RowReader<'a, 'n> {
    mem: &'a Mem,
    pages: PageCache<'a>,
    blobs: Option<Arc<Blobs>>,
    value_bytes: usize,
    rows: Vec<Option<Row<'a>>>,
    /// The rows that need the disk, with their names and positions.
    cold: Vec<(BlobId, &'n [u8], usize)>,
}

impl<'a, 'n> RowReader<'a, 'n> {
    /// Returns `None` unless such rows are cached.
    pub(crate) fn new(mem: &'a Mem, value_bytes: usize) -> Option<Self> {
        let is_cached = mem.is_paged() && value_bytes <= CACHED_ROW_BYTES_MAX;
        let pages = mem.media().page_cache().filter(|_| is_cached)?;
        mem.row_cache.reviews_left.store(IDLE_REVIEWS_MAX, Relaxed);
        let blobs = mem.row_cache.blobs.read().clone();
        Some(RowReader { mem, pages, blobs, value_bytes, rows: Vec::new(), cold: Vec::new() })
    }

    /// Adds the next row, given the blob that probably holds it.
    ///
    /// # Errors
    /// [`crate::StoreError::NotResident`], within a probe.
    pub(crate) fn push(&mut self, name: &'n [u8], id: Option<BlobId>) -> Result<()> {
        let row = id.map(|id| self.find(name, id)).transpose()?;
        self.rows.push(row.flatten());
        Ok(())
    }

    fn find(&mut self, name: &'n [u8], id: BlobId) -> Result<Option<Row<'a>>> {
        let len_bytes = block_bytes(name, self.value_bytes);
        cairn_protocol::fuel::burn_bytes(len_bytes);
        if let Some(blob) = self.blobs.as_ref().and_then(|blobs| blobs.get(&id)) {
            return Ok(is_row(id, name, &blob).then_some(Row::Copied(blob)));
        }
        if self.pages.is_resident(id.at, len_bytes as u64, &mut Vec::new()) {
            let blob = self.mem.bytes(id.at, len_bytes).ok();
            return Ok(blob.filter(|blob| is_row(id, name, blob)).map(Row::Mapped));
        }
        self.mem.check_resident(id.at, len_bytes)?;
        self.cold.push((id, name, self.rows.len()));
        Ok(None)
    }

    /// Reads the cold rows, which blocks. Returns all rows, with `None` for those to look up as usual.
    pub(crate) fn finish(mut self) -> Vec<Option<Row<'a>>> {
        let range = |(id, name, _): &(BlobId, &[u8], usize)| {
            id.at..id.at + block_bytes(name, self.value_bytes) as u64
        };
        // A second insertion would count as a use.
        let mut copies = HashMap::<_, Arc<[u8]>, FixedHasher>::default();
        read_blocks(self.mem, &Vec::from_iter(self.cold.iter().map(range)), |number, blob| {
            let (id, name, position) = self.cold[number];
            if is_row(id, name, blob) {
                let copy = copies.entry(id).or_insert_with(|| blob.into());
                self.rows[position] = Some(Row::Copied(Arc::clone(copy)));
            }
        });
        if let Some(blobs) = &self.blobs {
            copies.into_iter().for_each(|(id, copy)| blobs.insert(id, copy));
        }
        self.rows
    }
}

fn block_bytes(name: &[u8], value_bytes: usize) -> usize {
    Alloc::block_bytes(blob_len(name.len(), value_bytes, false, 0))
}

/// Whether `blob` is the intact block `id`, and holds the member `name`.
fn is_row(id: BlobId, name: &[u8], blob: &[u8]) -> bool {
    let is_whole = |value: &[u8]| block_bytes(name, value.len()) == blob.len();
    BlockHeader::of_copy(blob).is_some_and(|head| head.birth <= id.leaf_birth)
        && plain_value_in(blob).is_some_and(|(key, value)| key == name && is_whole(value))
        && crc_matches(id.at, blob)
}
