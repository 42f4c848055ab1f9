//! [Probes](crate::paging) for the blocks that a command will access under one key.

use std::ops::Range;

use super::{Db, Key, View};
use crate::blob::{Record, Type, Value};
use crate::collection::Tree;
use crate::error::Result;
use crate::layout::pool::{CHUNK_BYTES, dropped};
use crate::paging::MissingPages;
use crate::trie::earliest_expiry::EarliestExpiry;
use crate::zset_order::Bound;
use crate::{list, trie};

/// Maximum blocks that one probe of a whole value visits, even if the pool is corrupt.
const BLOCKS_MAX: usize = 16 << 10;
/// Maximum elements and string bytes that one probe of a range covers.
const RANGE_ELEMENTS_MAX: u64 = 4096;
const RANGE_BYTES_MAX: u64 = 8 << 20;
/// A write to a list up to this size may read all of it, to decide which encoding it reports.
const LISTPACK_BYTES: u64 = 12 << 10;
/// Bytes of a resident key's blob that a probe brings into the CPU cache.
const CPU_PREFETCH_BYTES: usize = 1280;

/// A key to prefetch, with parts of its value.
#[derive(Debug, Clone)]
pub struct Lookup<'a> {
    /// The key's database.
    pub db: Db,
    /// The key's name.
    pub key: &'a [u8],
    /// Names of fields or members, each with its new score if it gets one.
    pub members: Vec<(&'a [u8], Option<f64>)>,
    /// What else is accessed.
    pub reach: Reach,
    /// Whether the key will be changed.
    pub is_write: bool,
}

/// The part of a value that is accessed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// Only what the key's blob holds.
    Key,
    /// So many elements at each end of a list, stream or sorted set, or the end of a string.
    Ends(u64),
    /// The elements of a list or the bytes of a string between two inclusive indexes, which count
    /// from the end if they are negative.
    Range(i64, i64),
    /// All of a value of up to so many bytes, and otherwise its ends.
    Whole(u64),
}

impl<'a> View<'a> {
    /// Whether the pool is larger than memory.
    #[inline]
    pub fn is_paged(&self) -> bool {
        self.mem.is_paged()
    }

    /// See [`Mem::probe`](crate::persist::Mem::probe).
    ///
    /// # Errors
    /// The missing pages.
    pub fn probe<T>(&self, work: impl FnOnce() -> T) -> std::result::Result<T, MissingPages> {
        self.mem.probe(work)
    }

    /// Runs `work`, which gathers statistics, on the blocks that are in memory. Returns false if it
    /// lacked any; it may then have been ended early.
    pub fn without_disk(&self, work: impl FnOnce()) -> bool {
        const MISSING_PAGES_MAX: usize = 512;
        self.mem.probe_some(MISSING_PAGES_MAX, work).is_ok()
    }

    /// See [`Mem::if_resident`](crate::persist::Mem::if_resident).
    pub fn if_resident<T>(&self, work: impl FnOnce() -> T) -> Option<T> {
        self.mem.if_resident(work)
    }

    /// Returns the non-resident pages that `lookup` needs next. Corruption is left for the command to
    /// report.
    pub fn missing_pages(&self, lookup: &Lookup<'_>) -> MissingPages {
        self.mem.probe(|| self.want(lookup)).err().unwrap_or_default()
    }

    /// Reads the data of many lookups together, blocking until it is in memory. The iterator runs
    /// within the probes, so its own reads are batched too.
    pub fn fetch<'k>(&self, lookups: impl Iterator<Item = Lookup<'k>> + Clone) {
        self.mem.read_ahead(|| lookups.clone().for_each(|lookup| drop(self.want(&lookup))));
    }

    fn want(&self, lookup: &Lookup<'_>) -> Result<()> {
        let key = self.key(lookup.key);
        let Some(record) = self.get(lookup.db, &key)? else { return Ok(()) };
        if !lookup.is_write {
            // The command runs next.
            self.mem.prefetch_bytes(record.at, record.len().min(CPU_PREFETCH_BYTES));
        }
        if lookup.is_write && record.deadline_ms().is_some() {
            self.want_next_expiry(lookup.db, &key, &record)?;
        }
        let whole_bytes = match lookup.reach {
            Reach::Whole(bytes_max) => bytes_max,
            Reach::Ends(_) if record.ty() == Type::List => LISTPACK_BYTES,
            _ => 0,
        };
        if record.bytes() <= whole_bytes {
            if record.is_nested() {
                self.want_tree(record.at, dropped::BLOB);
            }
            return Ok(());
        }
        match (record.value(), self.tree(&record), lookup.reach) {
            (_, Some(tree), _) => self.want_in_collection(&tree, record.ty(), lookup),
            (Value::Chunked(chunks), _, Reach::Range(first, last)) => {
                chunks.want(resolve(first, last, record.value().len(), RANGE_BYTES_MAX));
            }
            (Value::Chunked(chunks), _, Reach::Ends(_) | Reach::Whole(_)) => {
                let len = record.value().len();
                chunks.want(len.saturating_sub(CHUNK_BYTES as u64)..len);
            }
            _ => {}
        }
        Ok(())
    }

    /// Changing the key that expires first in its leaf reads the others, to find the next.
    fn want_next_expiry(&self, db: Db, key: &Key<'_>, record: &Record<'_>) -> Result<()> {
        let (leaf, _) = trie::leaf_at(self.mem, self.trie_of(db, key.slot)?, key.hash, |_| {})?;
        let own = EarliestExpiry::of_blob(self.mem, record.at);
        if let Some(leaf) = leaf.filter(|leaf| EarliestExpiry::below(self.mem, *leaf) == own) {
            let (entries, count) = trie::entries(self.mem, leaf)?;
            entries[..count].iter().for_each(|entry| self.mem.want(*entry));
        }
        Ok(())
    }

    fn want_in_collection(&self, tree: &Tree<'a>, ty: Type, lookup: &Lookup<'_>) {
        let (roots, len) = (tree.roots, tree.roots.len);
        let ends = |count: u64, len: u64| {
            let count = count.min(RANGE_ELEMENTS_MAX);
            [0..count, len.saturating_sub(count)..len]
        };
        let ranges = match lookup.reach {
            Reach::Key => [0..0, 0..0],
            Reach::Ends(count) => ends(count, len),
            Reach::Whole(_) => ends(1, len),
            Reach::Range(first, last) => [resolve(first, last, len, RANGE_ELEMENTS_MAX), 0..0],
        };
        for ranks in ranges.into_iter().filter(|ranks| !ranks.is_empty()) {
            match ty {
                Type::Hash | Type::Set => {}
                Type::ZSet => crate::zset_order::want(self.mem, roots.order, ranks),
                _ => list::want(self.mem, roots.tree, ranks, |blob| {
                    self.want_tree(blob, dropped::BLOB);
                }),
            }
        }
        if ty.has_two_lists() && lookup.reach != Reach::Key {
            let len = list::len(self.mem, roots.order).unwrap_or(0);
            for ranks in ends(1, len) {
                list::want(self.mem, roots.order, ranks, |blob| self.mem.want(blob));
            }
        }
        if matches!(ty, Type::Hash | Type::Set | Type::ZSet) {
            for (name, score) in &lookup.members {
                let _ = self.want_member(tree, name, ty == Type::ZSet && lookup.is_write);
                if let Some(score) = score.filter(|_| ty == Type::ZSet) {
                    let _ = tree.count_below(Bound::BeforeMember(score, name));
                }
            }
        }
    }

    fn want_member(&self, tree: &Tree<'a>, name: &[u8], is_reordered: bool) -> Result<()> {
        let Some(member) = tree.member(name)? else { return Ok(()) };
        if let Value::Chunked(chunks) = member.value() {
            chunks.want(0..member.value().len().min(RANGE_BYTES_MAX));
        }
        if is_reordered && let Some(score) = tree.score(name)? {
            tree.rank_of(score, name)?;
        }
        Ok(())
    }

    /// Visits all resident blocks below `pointer`, so that all missing children are found at once.
    pub(crate) fn want_tree(&self, pointer: u64, what: u64) {
        let mut waiting = vec![(pointer, what)];
        for _ in 0..BLOCKS_MAX {
            let Some((pointer, what)) = waiting.pop() else { return };
            if let Ok(Some(block)) = self.tree_block(pointer, what) {
                waiting.extend(block.below);
            }
        }
    }
}

/// Converts inclusive indexes into a range within `len`, of at most `count_max`.
fn resolve(first: i64, last: i64, len: u64, count_max: u64) -> Range<u64> {
    let from_end =
        |index: i64| if index < 0 { len.checked_add_signed(index) } else { Some(index as u64) };
    let start = from_end(first).unwrap_or(0).min(len);
    start..from_end(last).map_or(0, |last| last + 1).min(len).min(start + count_max)
}
