//! A trie on 64-bit hashes, used for a slot's keys and for large hashes and sets.
//!
//! Directories of 2^k pointers lead to leaves of 14 entries. A directory doubles up to 64 entries,
//! as in extendible hashing (Fagin et al., 1979): several adjacent entries point to a leaf whose
//! local depth is below k. Beyond that size, a full leaf becomes a subdirectory. Each leaf entry
//! caches 16 bits of its key's hash, from a window that moves with depth, so splits rarely need to
//! read the key.

pub(crate) mod earliest_expiry;
mod leaf;
#[cfg(test)]
mod tests;
mod walk;

pub use leaf::Leaf;
pub use walk::{Node, Position, node, visit_from};
pub(crate) use walk::{entries, leaf_at, prefetch_leaves, prefetch_node, unshared_entries_at};

use self::earliest_expiry::EarliestExpiry;
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Heap, Offset, expect, head};
use crate::layout::pool::earliest::OWN_MASK;
pub use crate::layout::pool::trie::LEAF_ENTRIES;
use crate::layout::pool::trie::{K_MAX, LEAF_LEN, TO_DIRECTORY, TO_LEAF, directory_len};
use crate::layout::pool::{HEADER, OFFSET_BITS, OFFSET_MASK, kind};
use crate::persist::Mem;

/// Key comparison and hashing for trie entries.
pub trait Entries {
    /// Whether the entry at `entry` has the key that is looked for.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the entry cannot be read.
    fn is_key(&self, mem: &Mem, entry: Offset) -> Result<bool>;
    /// Returns the hash of the entry's key.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the entry cannot be read.
    fn hash_of(&self, mem: &Mem, entry: Offset) -> Result<u64>;
}

/// Hash width, in bits.
pub(crate) const HASH_BITS: u32 = 64;
/// Sibling leaves are merged when they have fewer entries than this in total.
const MERGE_BELOW: usize = LEAF_ENTRIES / 2 + 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pointer {
    Nothing,
    /// A leaf and its local depth: the number of directory index bits that its keys share.
    Leaf(Offset, u32),
    /// A directory of 2^k entries.
    Directory(Offset, u32),
}

impl Pointer {
    #[inline]
    pub(crate) fn of(word: u64) -> Result<Pointer> {
        let (offset, tag) = (word & OFFSET_MASK, word >> OFFSET_BITS);
        let bits = (tag >> 2) as u32;
        match tag & 3 {
            _ if word == 0 => Ok(Pointer::Nothing),
            TO_LEAF if bits <= K_MAX => Ok(Pointer::Leaf(offset, bits)),
            TO_DIRECTORY if (1..=K_MAX).contains(&bits) => Ok(Pointer::Directory(offset, bits)),
            _ => Err(StoreError::corrupt("a trie pointer of an unknown kind", offset)),
        }
    }
}

fn to_leaf(leaf: Offset, depth: u32) -> u64 {
    leaf | (TO_LEAF | u64::from(depth) << 2) << OFFSET_BITS
}

fn to_directory(directory: Offset, k: u32) -> u64 {
    directory | (TO_DIRECTORY | u64::from(k) << 2) << OFFSET_BITS
}

/// Returns the 16 hash bits that a leaf at `depth` caches for an entry.
#[inline]
fn tag_at(hash: u64, depth: u32) -> u16 {
    (hash << (8 * window(depth)) >> 48) as u16
}

fn window(depth: u32) -> u32 {
    (depth / 8).min(6)
}

#[inline]
fn index_in(hash: u64, depth: u32, k: u32) -> usize {
    (hash << depth >> (HASH_BITS - k)) as usize
}

#[inline]
fn directory_word(directory: Offset, index: usize) -> Cell {
    Cell::new(directory, HEADER / 8 + index)
}

#[inline]
fn leaf_word(leaf: Offset, index: usize) -> Cell {
    Cell::new(leaf, HEADER / 8 + index)
}

#[inline(always)]
fn leaf_count(mem: &Mem, leaf: Offset) -> Result<usize> {
    cairn_protocol::fuel::burn(1);
    mem.verify(leaf, LEAF_LEN)?;
    let count = (expect(mem, leaf, kind::LEAF, "a trie leaf")?.count & OWN_MASK) as usize;
    if count <= LEAF_ENTRIES { Ok(count) } else { Err(too_full(leaf, count)) }
}

#[inline]
fn set_leaf_count(heap: &mut Heap, leaf: Offset, count: usize) -> Result<()> {
    let others = head(&heap.mem, leaf)?.count & !OWN_MASK;
    heap.set_count(leaf, others | count as u32)
}

/// Allocates a directory of 2^k entries to replace the node `old`.
fn directory_for(heap: &mut Heap, old: Offset, k: u32) -> Result<Offset> {
    let old = head(&heap.mem, old)?;
    heap.make(kind::DIRECTORY, old.aux, old.count & !OWN_MASK, directory_len(k))
}

#[cold]
#[inline(never)]
fn too_full(leaf: Offset, count: usize) -> StoreError {
    StoreError::corrupt(format!("a trie leaf of {count} entries"), leaf)
}

/// Iterates over a leaf's entries as tagged words.
#[inline(always)]
fn leaf_words(mem: &Mem, leaf: Offset) -> Result<impl ExactSizeIterator<Item = u64> + Clone> {
    let count = leaf_count(mem, leaf)?;
    let (words, _) = mem.bytes(leaf_word(leaf, 0).at, count * 8)?.as_chunks();
    Ok(words.iter().map(|word| u64::from_le_bytes(*word)))
}

/// Searches a leaf at `depth`. Returns the matching entry's index and offset, if any, and the
/// leaf's entry count.
#[inline(always)]
fn find_in_leaf<E: Entries>(
    mem: &Mem,
    leaf: Offset,
    depth: u32,
    hash: u64,
    entries: &E,
) -> Result<(Option<(usize, Offset)>, usize)> {
    let (tag, words) = (tag_at(hash, depth), leaf_words(mem, leaf)?);
    let count = words.len();
    for (index, word) in words.enumerate() {
        if (word >> OFFSET_BITS) as u16 == tag {
            let entry = word & OFFSET_MASK;
            if entries.is_key(mem, entry)? {
                return Ok((Some((index, entry)), count));
            }
        }
    }
    Ok((None, count))
}

/// Looks a key up below the pointer `root`; returns its entry.
///
/// # Errors
/// [`StoreError::Corrupt`] when a node on the path is corrupt.
#[inline]
pub fn find<E: Entries>(mem: &Mem, root: u64, hash: u64, entries: &E) -> Result<Option<Offset>> {
    let Some((leaf, depth)) = find_leaf(mem, root, hash)? else { return Ok(None) };
    let (found, _) = find_in_leaf(mem, leaf, depth, hash, entries)?;
    if found.is_none() {
        // A corrupt entry would look like a missing one.
        mem.verify_data(leaf, LEAF_LEN)?;
    }
    Ok(found.map(|(_, entry)| entry))
}

/// Returns the leaf for `hash` and its first entry that may have the key, without reading the entry.
///
/// # Errors
/// [`StoreError::Corrupt`] when a node on the path is corrupt.
pub(crate) fn find_candidate(mem: &Mem, root: u64, hash: u64) -> Result<Option<(Offset, Offset)>> {
    let Some((leaf, depth)) = find_leaf(mem, root, hash)? else { return Ok(None) };
    let word = leaf_words(mem, leaf)?.find(|it| (it >> OFFSET_BITS) as u16 == tag_at(hash, depth));
    Ok(word.map(|word| (leaf, word & OFFSET_MASK)))
}

/// Returns the leaf for `hash`, and its depth.
#[inline(always)]
fn find_leaf(mem: &Mem, root: u64, hash: u64) -> Result<Option<(Offset, u32)>> {
    let (mut word, mut depth, mut k) = (root, 0, 0);
    loop {
        match Pointer::of(word)? {
            Pointer::Nothing => return Ok(None),
            Pointer::Leaf(leaf, local) => return Ok(Some((leaf, depth - k + local))),
            Pointer::Directory(directory, bits) => {
                if depth + bits > HASH_BITS {
                    return Err(StoreError::corrupt("a trie deeper than its hash", directory));
                }
                mem.verify(directory, directory_len(bits))?;
                word = mem.word(directory_word(directory, index_in(hash, depth, bits)).at)?;
                depth += bits;
                k = bits;
            }
        }
    }
}

/// Advances one level towards `hash` and prefetches the next node. Interleaving many keys' steps
/// hides their cache misses. Returns `false` when the descent is done.
///
/// # Errors
/// [`StoreError::Corrupt`] when a node on the path is corrupt.
#[inline(always)]
pub fn step(mem: &Mem, hash: u64, at: &mut PrefetchCursor) -> Result<bool> {
    match Pointer::of(at.word)? {
        Pointer::Nothing => Ok(false),
        Pointer::Directory(directory, k) => {
            if at.depth + k > HASH_BITS {
                return Ok(false);
            }
            at.word = mem.word(directory_word(directory, index_in(hash, at.depth, k)).at)?;
            at.depth += k;
            at.k = k;
            at.fetch(mem, hash);
            Ok(true)
        }
        Pointer::Leaf(leaf, local) => {
            let tag = tag_at(hash, at.depth - at.k + local);
            for word in leaf_words(mem, leaf)? {
                if (word >> OFFSET_BITS) as u16 == tag {
                    // A key with a value of 100 bytes spans three cache lines.
                    (0..3).for_each(|line| mem.prefetch((word & OFFSET_MASK) + line * 64));
                }
            }
            Ok(false)
        }
    }
}

/// Like [`step`], within a probe of a paged pool. It ends at the leaf.
///
/// # Errors
/// [`StoreError::NotResident`]; [`StoreError::Corrupt`] when a node on the path is corrupt.
pub(crate) fn probe_step(mem: &Mem, hash: u64, at: &mut PrefetchCursor) -> Result<bool> {
    match Pointer::of(at.word)? {
        Pointer::Nothing => Ok(false),
        Pointer::Directory(directory, k) => {
            mem.check_resident(directory, directory_len(k))?;
            step(mem, hash, at)
        }
        Pointer::Leaf(leaf, _) => mem.check_resident(leaf, LEAF_LEN).map(|_| false),
    }
}

/// The state of a stepwise descent.
#[derive(Debug, Clone, Copy)]
pub struct PrefetchCursor {
    word: u64,
    depth: u32,
    k: u32,
}

impl PrefetchCursor {
    /// Starts a descent from `root`, and prefetches its first cache line.
    #[inline]
    pub fn new(mem: &Mem, root: u64, hash: u64) -> PrefetchCursor {
        let step = PrefetchCursor { word: root, depth: 0, k: 0 };
        step.fetch(mem, hash);
        step
    }

    #[inline]
    fn fetch(&self, mem: &Mem, hash: u64) {
        match Pointer::of(self.word) {
            Ok(Pointer::Directory(directory, k)) if self.depth + k <= HASH_BITS => {
                // Also prefetch the directory's header, which writers read to decide whether to
                // copy it.
                mem.prefetch(directory);
                mem.prefetch(directory_word(directory, index_in(hash, self.depth, k)).at);
            }
            Ok(Pointer::Leaf(leaf, _)) => prefetch_node(mem, leaf),
            _ => {}
        }
    }
}

/// The position of an existing or newly inserted leaf entry.
#[derive(Debug, Clone, Copy)]
pub struct EntryAt {
    word: Cell,
    tag: u16,
    /// The previous entry at this position, if any.
    pub old: Option<Offset>,
}

impl EntryAt {
    /// Writes the entry. A place from [`upsert`] must be filled before the trie is touched again.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    #[inline(always)]
    pub fn fill(self, heap: &mut Heap, entry: Offset) -> Result<()> {
        heap.set(self.word, entry | u64::from(self.tag) << OFFSET_BITS)
    }
}

/// A cell with its position in the trie.
#[derive(Clone, Copy)]
struct Branch {
    cell: Cell,
    /// Hash bits used above the directory that holds `cell`.
    depth: u32,
    /// The directory that holds `cell`, its k, and `cell`'s index in it. `None` at the root.
    parent: Option<(Offset, u32, usize)>,
    /// The cell that points to that directory; `cell` itself at the root.
    above: Cell,
}

impl Branch {
    /// Returns the number of hash bits shared by all keys of a leaf with local depth `local`.
    fn leaf_depth(&self, local: u32) -> u32 {
        self.depth + local
    }
}

/// Makes every directory on the path to `hash` writable, stopping at a leaf or an empty cell.
#[inline(always)]
fn descend(heap: &mut Heap, root: Cell, hash: u64) -> Result<Branch> {
    let mut branch = Branch { cell: root, depth: 0, parent: None, above: root };
    while let Pointer::Directory(_, k) = Pointer::of(heap.get(branch.cell)?)? {
        branch = step_into(heap, branch, k, hash)?;
    }
    Ok(branch)
}

fn step_into(heap: &mut Heap, branch: Branch, k: u32, hash: u64) -> Result<Branch> {
    let depth = branch.depth + branch.parent.map_or(0, |(_, k, _)| k);
    let directory = heap.own_at(branch.cell, directory_len(k))?;
    if depth + k > HASH_BITS {
        return Err(StoreError::corrupt("a trie deeper than its hash", directory));
    }
    let index = index_in(hash, depth, k);
    let cell = directory_word(directory, index);
    Ok(Branch { cell, depth, parent: Some((directory, k, index)), above: branch.cell })
}

/// Finds or creates the slot for a key below `root` (a cell of an owned block). The caller writes
/// the entry with [`EntryAt::fill`].
///
/// # Errors
/// [`StoreError::Full`]; [`StoreError::TooLong`] when more than 14 keys share all 64 bits of their
/// hash, which takes knowing the hash key.
pub fn upsert<E: Entries>(heap: &mut Heap, root: Cell, hash: u64, entries: &E) -> Result<EntryAt> {
    let mut branch = descend(heap, root, hash)?;
    loop {
        match Pointer::of(heap.get(branch.cell)?)? {
            Pointer::Nothing => return first_in_leaf(heap, branch, hash),
            Pointer::Directory(_, k) => branch = step_into(heap, branch, k, hash)?,
            Pointer::Leaf(leaf, local) => {
                let depth = branch.leaf_depth(local);
                let (found, count) = find_in_leaf(&heap.mem, leaf, depth, hash, entries)?;
                if found.is_some() || count < LEAF_ENTRIES {
                    let leaf = own_leaf(heap, branch, leaf, local)?;
                    let index = found.map_or(count, |(index, _)| index);
                    if found.is_none() {
                        set_leaf_count(heap, leaf, count + 1)?;
                    }
                    let old = found.map(|(_, entry)| entry);
                    return Ok(EntryAt {
                        word: leaf_word(leaf, index),
                        tag: tag_at(hash, depth),
                        old,
                    });
                }
                branch = split(heap, branch, leaf, local, hash, entries)?;
            }
        }
    }
}

fn first_in_leaf(heap: &mut Heap, branch: Branch, hash: u64) -> Result<EntryAt> {
    let local = branch.parent.map_or(0, |(_, k, _)| k);
    let leaf = heap.make(kind::LEAF, 0, 1, LEAF_LEN)?;
    heap.set(branch.cell, to_leaf(leaf, local))?;
    let tag = tag_at(hash, branch.leaf_depth(local));
    Ok(EntryAt { word: leaf_word(leaf, 0), tag, old: None })
}

/// Makes the path to the leaf for `hash` writable, and calls `visit` with the cell of each entry in
/// that leaf, if it exists.
///
/// # Errors
/// [`StoreError::Full`]; any error from `visit`.
pub(crate) fn own_path(
    heap: &mut Heap,
    root: Cell,
    hash: u64,
    visit: &mut dyn FnMut(&mut Heap, Cell) -> Result<()>,
) -> Result<()> {
    let branch = descend(heap, root, hash)?;
    if let Pointer::Leaf(leaf, local) = Pointer::of(heap.get(branch.cell)?)? {
        let leaf = own_leaf(heap, branch, leaf, local)?;
        for index in 0..leaf_count(&heap.mem, leaf)? {
            visit(heap, leaf_word(leaf, index))?;
        }
    }
    Ok(())
}

/// Returns the directory entries that share `index`'s leaf, whose local depth is `local`.
fn sharers(k: u32, index: usize, local: u32) -> std::ops::Range<usize> {
    let span = 1 << (k - local);
    let first = index & !(span - 1);
    first..first + span
}

/// Sets every directory entry that covers `branch`'s leaf to `word`.
fn point(heap: &mut Heap, branch: Branch, local: u32, word: u64) -> Result<()> {
    let Some((directory, k, index)) = branch.parent else {
        return heap.set(branch.cell, word);
    };
    if local > k {
        return Err(StoreError::corrupt("a trie leaf deeper than its directory", directory));
    }
    for entry in sharers(k, index, local) {
        heap.set(directory_word(directory, entry), word)?;
    }
    Ok(())
}

#[inline(always)]
fn own_leaf(heap: &mut Heap, branch: Branch, leaf: Offset, local: u32) -> Result<Offset> {
    let owned = heap.own(leaf, LEAF_LEN)?;
    if owned != leaf {
        point(heap, branch, local, to_leaf(owned, local))?;
    }
    Ok(owned)
}

/// Splits a full leaf by one more bit, growing its directory if needed; returns the branch that
/// `hash` takes afterwards.
fn split<E: Entries>(
    heap: &mut Heap,
    branch: Branch,
    leaf: Offset,
    local: u32,
    hash: u64,
    entries: &E,
) -> Result<Branch> {
    if branch.leaf_depth(local) >= HASH_BITS {
        return Err(StoreError::TooLong {
            what: "a set of keys with one hash",
            len_bytes: LEAF_ENTRIES as u64 + 1,
            max_bytes: LEAF_ENTRIES as u64,
        });
    }
    let branch = match branch.parent {
        Some((_, k, _)) if local < k => branch,
        Some((directory, k, _)) if k < K_MAX => {
            return double(heap, branch, directory, k, hash);
        }
        // At the root, or under a full directory: the leaf becomes a directory of two.
        _ => return promote_to_directory(heap, branch, leaf, hash),
    };
    let sides = divide(heap, leaf, branch.leaf_depth(local), entries)?;
    let Some((directory, k, index)) = branch.parent else { return Ok(branch) };
    let range = sharers(k, index, local);
    let middle = range.start + range.len() / 2;
    for entry in range {
        let side = sides[usize::from(entry >= middle)];
        let word = if side == 0 { 0 } else { to_leaf(side, local + 1) };
        heap.set(directory_word(directory, entry), word)?;
    }
    Ok(branch)
}

/// Replaces a leaf by a directory of two entries that both point to it.
fn promote_to_directory(
    heap: &mut Heap,
    branch: Branch,
    leaf: Offset,
    hash: u64,
) -> Result<Branch> {
    let directory = directory_for(heap, leaf, 1)?;
    for index in 0..2 {
        heap.set(directory_word(directory, index), to_leaf(leaf, 0))?;
    }
    heap.set(branch.cell, to_directory(directory, 1))?;
    step_into(heap, branch, 1, hash)
}

/// Doubles a directory and returns the branch of `hash` in it.
fn double(heap: &mut Heap, branch: Branch, old: Offset, k: u32, hash: u64) -> Result<Branch> {
    let new = directory_for(heap, old, k + 1)?;
    for index in 0..1usize << k {
        let word = heap.get(directory_word(old, index))?;
        heap.set(directory_word(new, 2 * index), word)?;
        heap.set(directory_word(new, 2 * index + 1), word)?;
    }
    heap.set(branch.above, to_directory(new, k + 1))?;
    heap.free(old, directory_len(k))?;
    let index = index_in(hash, branch.depth, k + 1);
    Ok(Branch { cell: directory_word(new, index), parent: Some((new, k + 1, index)), ..branch })
}

/// Splits a leaf by the hash bit at `depth`. Returns the two leaves, with 0 for an empty one.
fn divide<E: Entries>(
    heap: &mut Heap,
    leaf: Offset,
    depth: u32,
    entries: &E,
) -> Result<[Offset; 2]> {
    let mut sides: [([u64; LEAF_ENTRIES], usize); 2] = [([0; LEAF_ENTRIES], 0); 2];
    for index in 0..leaf_count(&heap.mem, leaf)? {
        let word = heap.get(leaf_word(leaf, index))?;
        let bit = word >> OFFSET_BITS >> (15 - (depth - 8 * window(depth))) & 1;
        let (words, count) = &mut sides[bit as usize];
        words[*count] = retag(&heap.mem, word, depth, depth + 1, entries)?;
        *count += 1;
    }
    let earliest = EarliestExpiry::below(&heap.mem, leaf);
    let leaves = match (sides[0].1, sides[1].1) {
        (0, _) => [0, heap.own(leaf, LEAF_LEN)?],
        (_, 0) => [heap.own(leaf, LEAF_LEN)?, 0],
        _ => {
            let right = heap.make(kind::LEAF, 0, 0, LEAF_LEN)?;
            [heap.own(leaf, LEAF_LEN)?, right]
        }
    };
    for (leaf, (words, count)) in leaves.into_iter().zip(sides).filter(|(leaf, _)| *leaf != 0) {
        fill_leaf(heap, leaf, &words[..count])?;
        if earliest != EarliestExpiry::NEVER {
            earliest_expiry::of_leaf(&heap.mem, leaf, earliest)?.write(heap, leaf)?;
        }
    }
    Ok(leaves)
}

/// Recomputes a leaf entry's hash tag for a move from depth `from` to `to`.
fn retag<E: Entries>(mem: &Mem, word: u64, from: u32, to: u32, entries: &E) -> Result<u64> {
    if window(from) == window(to) {
        return Ok(word);
    }
    let entry = word & OFFSET_MASK;
    let hash = entries.hash_of(mem, entry)?;
    Ok(entry | u64::from(tag_at(hash, to)) << OFFSET_BITS)
}

fn fill_leaf(heap: &mut Heap, leaf: Offset, words: &[u64]) -> Result<()> {
    for (index, &word) in words.iter().enumerate() {
        heap.set(leaf_word(leaf, index), word)?;
    }
    set_leaf_count(heap, leaf, words.len())
}

/// Removes a key and returns its entry, which the caller must free. `root` must be in an owned
/// block.
///
/// # Errors
/// [`StoreError::Full`] if the path cannot be copied even using the reserve.
pub fn remove<E: Entries>(
    heap: &mut Heap,
    root: Cell,
    hash: u64,
    entries: &E,
) -> Result<Option<Offset>> {
    if find(&heap.mem, heap.get(root)?, hash, entries)?.is_none() {
        return Ok(None);
    }
    take(heap, root, hash, entries).map(Some)
}

/// Removes a key that is known to exist.
pub(crate) fn take<E: Entries>(
    heap: &mut Heap,
    root: Cell,
    hash: u64,
    entries: &E,
) -> Result<Offset> {
    let branch = descend(heap, root, hash)?;
    let Pointer::Leaf(leaf, local) = Pointer::of(heap.get(branch.cell)?)? else {
        return Err(StoreError::corrupt("a trie that changed while it was read", branch.cell.at));
    };
    let depth = branch.leaf_depth(local);
    let (Some((index, entry)), count) = find_in_leaf(&heap.mem, leaf, depth, hash, entries)? else {
        return Err(StoreError::corrupt("a trie that changed while it was read", leaf));
    };
    if count == 1 {
        heap.free(leaf, LEAF_LEN)?;
        point(heap, branch, local, 0)?;
    } else {
        let leaf = own_leaf(heap, branch, leaf, local)?;
        let last = heap.get(leaf_word(leaf, count - 1))?;
        heap.set(leaf_word(leaf, index), last)?;
        set_leaf_count(heap, leaf, count - 1)?;
    }
    if count <= MERGE_BELOW {
        // Leave a corrupt sibling alone.
        while shrink_once(heap, root, hash, entries).or_else(ignore_corruption)? {}
    }
    Ok(entry)
}

fn ignore_corruption(error: StoreError) -> Result<bool> {
    match error {
        StoreError::Corrupt(_) => Ok(false),
        error => Err(error),
    }
}

/// Merges the leaf of `hash` with its sibling, or shrinks its directory. Returns whether it did. On
/// corruption, nothing is changed.
fn shrink_once<E: Entries>(heap: &mut Heap, root: Cell, hash: u64, entries: &E) -> Result<bool> {
    let branch = descend(heap, root, hash)?;
    let Some((directory, k, index)) = branch.parent else { return Ok(false) };
    let (leaf, local) = match Pointer::of(heap.get(branch.cell)?)? {
        Pointer::Leaf(leaf, local) => (leaf, local),
        _ => (0, widest_empty_range(heap, directory, k, index)?),
    };
    if local > 0 && merge_leaves(heap, branch, leaf, local, entries)? {
        return Ok(true);
    }
    halve(heap, branch, directory, k)
}

/// Returns the local depth of the widest aligned range of empty entries around `index`.
fn widest_empty_range(heap: &Heap, directory: Offset, k: u32, index: usize) -> Result<u32> {
    let mut local = k;
    while local > 0 {
        for entry in sharers(k, index, local - 1) {
            if heap.get(directory_word(directory, entry))? != 0 {
                return Ok(local);
            }
        }
        local -= 1;
    }
    Ok(0)
}

/// Merges a leaf of local depth `local` with its sibling, if both are small. `leaf` is 0 for an
/// empty range.
fn merge_leaves<E: Entries>(
    heap: &mut Heap,
    branch: Branch,
    leaf: Offset,
    local: u32,
    entries: &E,
) -> Result<bool> {
    let Some((directory, k, index)) = branch.parent else { return Ok(false) };
    let sibling_index = sharers(k, index, local).start ^ (1 << (k - local));
    let sibling = match Pointer::of(heap.get(directory_word(directory, sibling_index))?)? {
        Pointer::Leaf(sibling, depth) if depth == local => sibling,
        Pointer::Nothing if widest_empty_range(heap, directory, k, sibling_index)? <= local => 0,
        _ => return Ok(false),
    };
    if leaf == 0 && sibling == 0 {
        return Ok(false);
    }
    let depth = branch.leaf_depth(local);
    let mut words = [0; LEAF_ENTRIES * 2];
    let mut count = 0;
    for side in [leaf, sibling].into_iter().filter(|&side| side != 0) {
        heap.mem.verify_data(side, LEAF_LEN)?;
        for index in 0..leaf_count(&heap.mem, side)? {
            words[count] = heap.get(leaf_word(side, index))?;
            count += 1;
        }
    }
    if count >= MERGE_BELOW {
        return Ok(false);
    }
    let (keep, drop) = if leaf == 0 { (sibling, 0) } else { (leaf, sibling) };
    for word in &mut words[..count] {
        *word = retag(&heap.mem, *word, depth, depth - 1, entries)?;
    }
    let earliest =
        EarliestExpiry::below(&heap.mem, keep).min(EarliestExpiry::below(&heap.mem, drop));
    let joined = heap.own(keep, LEAF_LEN)?;
    earliest.write(heap, joined)?;
    fill_leaf(heap, joined, &words[..count])?;
    if drop != 0 {
        heap.free(drop, LEAF_LEN)?;
    }
    point(heap, branch, local - 1, to_leaf(joined, local - 1))?;
    Ok(true)
}

/// Halves a directory whose entry pairs are all equal. A single remaining entry replaces the
/// directory.
fn halve(heap: &mut Heap, branch: Branch, directory: Offset, k: u32) -> Result<bool> {
    for index in (0..1usize << k).step_by(2) {
        let left = heap.get(directory_word(directory, index))?;
        let right = heap.get(directory_word(directory, index + 1))?;
        if left != right || matches!(Pointer::of(left)?, Pointer::Directory(..)) {
            return Ok(false);
        }
    }
    if k == 1 {
        let only = heap.get(directory_word(directory, 0))?;
        heap.free(directory, directory_len(1))?;
        return replace_with_leaf(heap, branch.above, branch.depth, only);
    }
    let new = directory_for(heap, directory, k - 1)?;
    for index in 0..1usize << (k - 1) {
        let word = heap.get(directory_word(directory, 2 * index))?;
        heap.set(directory_word(new, index), word)?;
    }
    heap.set(branch.above, to_directory(new, k - 1))?;
    heap.free(directory, directory_len(k))?;
    Ok(true)
}

/// Replaces a directory with a leaf or an empty cell. Under a full directory, the leaf's local
/// depth is 6.
fn replace_with_leaf(heap: &mut Heap, cell: Cell, depth: u32, word: u64) -> Result<bool> {
    let local = if depth == 0 { 0 } else { K_MAX };
    let word = match Pointer::of(word)? {
        Pointer::Leaf(leaf, _) => to_leaf(leaf, local),
        _ => 0,
    };
    heap.set(cell, word)?;
    Ok(true)
}
