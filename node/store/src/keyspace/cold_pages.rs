//! Finds the non-resident pages that a lookup needs, without blocking on them.
//!
//! A lookup descends as far as its pages are in memory, and reports the next ones. The caller
//! fetches the pages of many lookups together and repeats. Each round starts at the root, so the
//! pool may change in between.

use super::{Db, View};
use crate::alloc::Alloc;
use crate::blob::{Record, Type, Value};
use crate::collection::ENTRY_BYTES;
use crate::error::Result;
use crate::hash::siphash13;
use crate::layout::pool::{BLOCK_MAX, HEADER};
use crate::media::PageCache;
use crate::persist::Mem;
use crate::trie;

/// A key to prefetch, optionally with members of its collection.
#[derive(Debug, Clone)]
pub struct Lookup<'a> {
    /// The key's database.
    pub db: Db,
    /// The key's name.
    pub key: &'a [u8],
    /// Names of fields or members.
    pub members: Vec<&'a [u8]>,
}

impl View<'_> {
    /// Appends to `missing` the non-resident pages that `lookup` needs next, and drops members that
    /// are fully resident. Returns true if nothing is missing. Corruption is left for the command
    /// to report.
    pub fn find_missing_pages(&self, lookup: &mut Lookup<'_>, missing: &mut Vec<u64>) -> bool {
        let Some(cache) = self.mem.media().page_cache() else { return true };
        let before = missing.len();
        let mut probe = Probe { mem: self.mem, cache, missing };
        let key = self.key(lookup.key);
        let mean_bytes = mean_bytes(self.content_bytes(lookup.db), self.len(lookup.db));
        // Slot tables are few and used by every command, so assume that they are resident.
        let root = self.trie_of(lookup.db, key.slot);
        if let Ok(Some(record)) = root.and_then(|root| probe.record(root, key.hash, mean_bytes)) {
            self.probe_members(&record, &mut lookup.members, &mut probe);
        }
        missing.len() == before
    }

    /// Whether the pool is larger than memory.
    pub fn is_paged(&self) -> bool {
        self.mem.media().page_cache().is_some_and(|cache| cache.exceeds_memory())
    }

    /// Pages in the data for many lookups together, blocking until it is read. The caller must not
    /// hold a lock.
    pub fn fetch(&self, mut lookups: Vec<Lookup<'_>>) {
        /// Enough rounds to descend the key trie and then a collection's member trie.
        const ROUNDS_MAX: usize = 16;
        let Some(cache) = self.mem.media().page_cache() else { return };
        for _ in 0..ROUNDS_MAX {
            let mut missing = Vec::new();
            lookups.retain_mut(|lookup| !self.find_missing_pages(lookup, &mut missing));
            cache.fetch(missing);
        }
    }

    fn probe_members(
        &self,
        record: &Record<'_>,
        names: &mut Vec<&[u8]>,
        probe: &mut Probe<'_, '_>,
    ) {
        let (Value::Tree(roots), Type::Hash | Type::Set | Type::ZSet) =
            (record.value(), record.ty())
        else {
            return;
        };
        let mean_bytes = mean_bytes(roots.bytes, roots.len);
        names.retain(|name| {
            let before = probe.missing.len();
            let _ = probe.record(roots.tree, siphash13(&self.hash_key, name), mean_bytes);
            probe.missing.len() > before
        });
    }
}

/// Estimates an entry's block size as the mean over `count` entries, so that one disk read can
/// fetch the whole block. The real length is stored only in the block itself. The estimate suits
/// vector tables, whose entries all have the same length.
fn mean_bytes(all_bytes: u64, count: u64) -> usize {
    match (all_bytes / count.max(1)).saturating_sub(ENTRY_BYTES) {
        mean if mean <= BLOCK_MAX as u64 => HEADER.max(mean as usize),
        _ => HEADER,
    }
}

/// Reads resident blocks, and records the pages of non-resident ones.
struct Probe<'a, 'm> {
    mem: &'a Mem,
    cache: PageCache<'a>,
    missing: &'m mut Vec<u64>,
}

impl<'a> Probe<'a, '_> {
    /// Returns the record for `hash` in a trie, if it exists and is fully resident.
    fn record(&mut self, root: u64, hash: u64, mean_bytes: usize) -> Result<Option<Record<'a>>> {
        let mem = self.mem;
        let Some(at) = trie::find_guarded(mem, root, hash, |at, len| self.is_resident(at, len))?
        else {
            return Ok(None);
        };
        if !self.is_resident(at, mean_bytes) {
            return Ok(None);
        }
        let record = Record::read(mem, at)?;
        Ok(self.is_resident(at, record.len()).then_some(record))
    }

    /// Whether a block is resident. For an unverified block this includes the padding, which its
    /// checksum covers.
    fn is_resident(&mut self, at: u64, len_bytes: usize) -> bool {
        let len_bytes = if self.mem.trusts(at) { len_bytes } else { Alloc::block_bytes(len_bytes) };
        self.cache.is_resident(at, len_bytes as u64, self.missing)
    }
}
