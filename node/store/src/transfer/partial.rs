//! A *partial* pool: a backup opened without reading it. Each slab is fetched at its first access.
//!
//! Until then its record claims that all its blocks are in use, so nothing is allocated there. Such
//! a pool leaks space and fails a check. It serves one thread, to read a few databases and to replay
//! their operations.

use std::collections::{BTreeSet, HashSet};
use std::ops::Range;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use super::chunk::{self, Slab};
use super::{Head, TransferError};
use crate::alloc::{slab_at, slab_of, slab_record};
use crate::error::{Result, StoreError};
use crate::keyspace::{Db, View};
use crate::layout::pool::{
    OFFSET_MASK, PAGE, RECORDS_PER_EXTENT_BYTES, SLAB, SUPERBLOCK_AT, dropped, file_bytes,
    records_at,
};
use crate::layout::transfer::{self, SLABS_PER_CHUNK};
use crate::layout::{backup, pool};
use crate::media::FileMedia;
use crate::persist::Mem;
use crate::pool::Superblock;

/// Fetching slabs one by one is slow. After this many, or one in this many, all are fetched.
const SINGLE_FETCHES_MAX: usize = 256;

/// The places of the slabs in a backup of one pool.
///
/// Its encoding is the pool's head, and a u32 for each slab: its length in its chunk, or 0 if it is
/// empty, below its class in the top byte.
#[derive(Clone, Debug)]
pub struct SlabIndex {
    head: Head,
    slabs: Vec<u32>,
}

impl SlabIndex {
    pub(super) fn new(head: Head) -> SlabIndex {
        SlabIndex { head, slabs: Vec::new() }
    }

    /// Adds the next chunk.
    pub(super) fn add(&mut self, slabs: &[Slab<'_>]) {
        self.slabs.resize(self.slabs.len() + SLABS_PER_CHUNK as usize, 0);
        for slab in slabs {
            self.slabs[slab.slab as usize] =
                u32::from(slab.class) << 24 | slab.encoded_len() as u32;
        }
    }

    /// Encodes the index.
    pub fn encode(&self) -> Vec<u8> {
        let slabs = self.slabs.iter().flat_map(|slab| slab.to_le_bytes());
        self.head.encode().into_iter().chain(slabs).collect()
    }

    /// Decodes an index.
    ///
    /// # Errors
    /// It is malformed, or from a newer build.
    pub fn decode(bytes: &[u8]) -> super::Result<SlabIndex> {
        let (head, slabs) = bytes.split_at(transfer::head::LEN.min(bytes.len()));
        let head = Head::decode(head)?;
        let slabs: Vec<_> = slabs.as_chunks().0.iter().map(|it| u32::from_le_bytes(*it)).collect();
        let is_valid = slabs.len() as u64 == head.chunks() * SLABS_PER_CHUNK
            && slabs.iter().all(|slab| ((slab >> 24) as usize) < pool::CLASS_BYTES.len());
        is_valid.then_some(SlabIndex { head, slabs }).ok_or(TransferError::corrupt("the index"))
    }

    /// Returns each slab's bytes in the backup.
    fn ranges(&self) -> Vec<Range<u64>> {
        let mut end = (backup::header::LEN + transfer::head::LEN) as u64;
        let range = |(slab, number): (&u32, u64)| {
            let starts_chunk = number.is_multiple_of(SLABS_PER_CHUNK);
            let start = end + if starts_chunk { 4 + transfer::chunk::BODY as u64 } else { 0 };
            end = start + u64::from(slab % (1 << 24));
            start..end
        };
        self.slabs.iter().zip(0..).map(range).collect()
    }
}

/// Receives the bytes of the range at a position.
pub type EachRange<'a> = dyn FnMut(usize, &[u8]) -> std::result::Result<(), String> + 'a;

/// Reads ascending ranges of a backup.
pub type ReadRanges =
    dyn Fn(&[Range<u64>], &mut EachRange<'_>) -> std::result::Result<(), String> + Send + Sync;

/// The slabs that a partial pool lacks, and their source.
pub struct Partial {
    epoch: u64,
    ranges: Vec<Range<u64>>,
    is_missing: Vec<AtomicBool>,
    read: Box<ReadRanges>,
    single_fetches: AtomicUsize,
    failure: OnceLock<String>,
}

impl Partial {
    /// Creates the file of a partial pool.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn create(path: &Path, index: &SlabIndex, read: Box<ReadRanges>) -> Result<Partial> {
        let (state, ranges) = (index.head.state(), index.ranges());
        let (media, _) = FileMedia::open(path, file_bytes(state.extents))?;
        let mem = Arc::new(Mem::new(Box::new(media)));
        let records = (0..state.extents).map(|it| (records_at(it), RECORDS_PER_EXTENT_BYTES));
        let backed: Vec<_> =
            SUPERBLOCK_AT.map(|at| (at, PAGE)).into_iter().chain(records).collect();
        mem.grow(file_bytes(state.extents), &backed)?;
        for (slab, number) in index.slabs.iter().zip(0..).filter(|(slab, _)| **slab != 0) {
            let class = (slab >> 24) as u8;
            let (mut bits, blocks) =
                (slab_record::empty_bitmap(class), slab_record::capacity(class));
            for (word, first) in bits.iter_mut().zip((0..).step_by(64)) {
                *word = u64::MAX >> 64usize.saturating_sub(blocks - first);
            }
            slab_record::write(&mem, number, 0, state.epoch, class, &bits)?;
        }
        Superblock { sequence: 1, ..state.clone() }.write(&mem, 1)?;
        Superblock { sequence: 2, ..state.clone() }.write(&mem, 0)?;
        let is_missing = ranges.iter().map(|range| AtomicBool::new(!range.is_empty())).collect();
        let (single_fetches, failure) = Default::default();
        Ok(Partial { epoch: state.epoch, ranges, is_missing, read, single_fetches, failure })
    }

    /// Returns the error of a failed fetch. Some readers take an error for missing data, so nothing
    /// that was read since is reliable.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    fn missing_slab_at(&self, offset: u64) -> Option<usize> {
        let slab = slab_of(offset)?.0 as usize;
        self.is_missing.get(slab)?.load(Ordering::Relaxed).then_some(slab)
    }

    /// Fetches the slab at `offset`, if it is missing.
    pub(crate) fn require(&self, mem: &Mem, offset: u64) -> Result<()> {
        let Some(slab) = self.missing_slab_at(offset) else { return Ok(()) };
        let fetches_max = SINGLE_FETCHES_MAX.max(self.ranges.len() / SINGLE_FETCHES_MAX);
        match self.single_fetches.fetch_add(1, Ordering::Relaxed) < fetches_max {
            true => self.fetch(mem, [slab_at(slab as u64)].into_iter()),
            false => self.fetch(mem, (0..self.ranges.len() as u64).map(slab_at)),
        }
    }

    /// Fetches the missing slabs at these offsets together.
    fn fetch(&self, mem: &Mem, offsets: impl Iterator<Item = u64>) -> Result<()> {
        let slabs: BTreeSet<_> = offsets.filter_map(|at| self.missing_slab_at(at)).collect();
        let (slabs, ranges): (Vec<_>, Vec<_>) =
            slabs.into_iter().map(|slab| (slab, self.ranges[slab].clone())).unzip();
        if self.failure().is_none() && !slabs.is_empty() {
            let put = &mut |at: usize, bytes: &[u8]| {
                self.put(mem, slabs[at] as u64, bytes).map_err(|error| error.to_string())
            };
            (self.read)(&ranges, put).unwrap_or_else(|why| drop(self.failure.set(why)));
        }
        self.failure().map_or(Ok(()), |why| Err(StoreError::Stopped(why.to_owned())))
    }

    fn put(&self, mem: &Mem, number: u64, bytes: &[u8]) -> Result<()> {
        let parsed = chunk::parse_slab(bytes, number / SLABS_PER_CHUNK, self.epoch);
        let (slab, _) = parsed
            .filter(|(slab, _)| slab.slab == number && slab.first_corrupt().is_none())
            .ok_or_else(|| StoreError::corrupt("an invalid slab in the backup", slab_at(number)))?;
        // A store into a hole would kill the process if the file system is full.
        mem.preallocate(&[(slab_at(number), SLAB)])?;
        self.is_missing[number as usize].store(false, Ordering::Relaxed);
        slab.blocks().try_for_each(|(at, block)| mem.store(at, block))
    }
}

impl View<'_> {
    /// In a partial pool, fetches the keys and indexes of these databases.
    ///
    /// # Errors
    /// A fetch fails, or the data is corrupt.
    pub fn fetch_databases(&self, dbs: &[Db]) -> Result<()> {
        let mut trees = Vec::new();
        for db in dbs.iter().flat_map(|db| [*db, db.derived()]) {
            if let Some(row) = self.verified_row(db)? {
                trees.extend(crate::keyspace::trees_of_row(self.mem, row)?);
            }
        }
        self.fetch_trees(trees, |_| true)
    }

    /// In a partial pool, fetches the system records and the list of databases.
    ///
    /// # Errors
    /// As [`Self::fetch_databases`].
    pub fn fetch_catalog(&self) -> Result<()> {
        let table = vec![(self.table_pointer(), dropped::TABLE)];
        self.fetch_trees(table, |what| {
            matches!(what, dropped::STATES | dropped::STATE | dropped::MEMBERS)
        })?;
        let records =
            self.verified_row(Db::STAGE)?.map(|row| crate::keyspace::trees_of_row(self.mem, row));
        self.fetch_trees(records.transpose()?.into_iter().flatten().collect(), |_| true)
    }

    /// Walks trees a level at a time, so that each level takes one round of requests.
    fn fetch_trees(&self, mut level: Vec<(u64, u64)>, descends: fn(u64) -> bool) -> Result<()> {
        let Some(partial) = self.mem.partial() else { return Ok(()) };
        // Snapshots share most of their blocks.
        let mut seen = HashSet::new();
        while !level.is_empty() {
            level.retain(|(pointer, _)| pointer & OFFSET_MASK != 0 && seen.insert(*pointer));
            partial.fetch(self.mem, level.iter().map(|(pointer, _)| *pointer))?;
            for (pointer, what) in std::mem::take(&mut level) {
                let below = self.tree_block(pointer, what)?.into_iter().flat_map(|it| it.below);
                level.extend(below.filter(|(_, what)| descends(*what)));
            }
        }
        Ok(())
    }
}
