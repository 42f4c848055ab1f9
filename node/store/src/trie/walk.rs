//! Trie traversal, in hash order or node by node.

use super::{HASH_BITS, Leaf, Pointer, directory_word, index_in, leaf_words};
use crate::error::Result;
use crate::heap::{Offset, expect};
use crate::layout::pool::trie::{LEAF_ENTRIES, LEAF_LEN, directory_len};
use crate::layout::pool::{OFFSET_MASK, kind};
use crate::persist::Mem;

/// Number of a directory's children to prefetch at once.
const PREFETCH_LEAVES: usize = 16;

/// The position of a walk in hash order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Position {
    /// The next leaf's range starts at this hash.
    At(u64),
    /// The walk is complete.
    End,
}

/// Visits the leaves below `root` in hash order, beginning with the one whose range contains
/// `from`. `visit` gets the hash that follows the leaf's range (0 after the last) and its entries
/// (in no order), and returns whether to continue. Returns where the next walk should begin.
///
/// # Errors
/// [`crate::StoreError::Corrupt`] when a node is corrupt; any error from `visit`.
pub fn visit_from(
    mem: &Mem,
    root: u64,
    from: u64,
    visit: &mut dyn FnMut(u64, &Leaf) -> Result<bool>,
) -> Result<Position> {
    let mut hash = from;
    loop {
        let (leaf, depth) = locate(mem, root, hash, |_| true)?;
        let next = position_after(hash, depth);
        if let Some(leaf) = leaf {
            let end = if let Position::At(next) = next { next } else { 0 };
            if !visit(end, &Leaf::read(mem, leaf, (hash, depth), |_| true)?)? {
                return Ok(next);
            }
        }
        match next {
            Position::At(next) => hash = next,
            Position::End => return Ok(Position::End),
        }
    }
}

/// Returns the leaf for `hash` and the start of the next one. Calls `block` for each node on the
/// path, including the leaf.
///
/// # Errors
/// [`crate::StoreError::Corrupt`] when a node is corrupt.
#[inline]
pub(crate) fn leaf_at(
    mem: &Mem,
    root: u64,
    hash: u64,
    mut block: impl FnMut(Offset),
) -> Result<(Option<Offset>, Position)> {
    let (leaf, depth) = locate(mem, root, hash, |at| {
        block(at);
        true
    })?;
    Ok((leaf, position_after(hash, depth)))
}

/// Prefetches the leaf whose range contains `hash`, and the next few in its directory.
pub(crate) fn prefetch_leaves(mem: &Mem, root: u64, hash: u64) {
    // The directories are read without checking that they are resident.
    if mem.is_paged() {
        return;
    }
    let (mut word, mut depth, mut last) = (root, 0, None);
    while let Ok(Pointer::Directory(directory, k)) = Pointer::of(word)
        && depth + k <= HASH_BITS
    {
        let index = index_in(hash, depth, k);
        word = mem.word(directory_word(directory, index).at).unwrap_or(0);
        (depth, last) = (depth + k, Some((directory, index..1 << k)));
    }
    let Some((directory, rest)) = last else { return };
    for index in rest.take(PREFETCH_LEAVES) {
        prefetch_node(mem, mem.word(directory_word(directory, index).at).unwrap_or(0));
    }
}

/// Prefetches a node's first two cache lines, which is the size of a leaf.
#[inline]
pub(crate) fn prefetch_node(mem: &Mem, pointer: u64) {
    mem.prefetch(pointer & OFFSET_MASK);
    mem.prefetch((pointer & OFFSET_MASK) + 64);
}

/// Returns the entries of the leaf at `hash` that `other`'s leaf lacks, and the position after
/// the leaf. A subtree shared with `other` has none, and is skipped as a whole. Where the leaves
/// cover different ranges, some shared entries remain.
///
/// # Errors
/// As [`leaf_at`].
pub(crate) fn unshared_entries_at(
    mem: &Mem,
    [root, other]: [u64; 2],
    hash: u64,
) -> Result<(Leaf, Position)> {
    // Record the nodes on the other trie's path. A shared node has the same depth in both tries.
    // Sharing deeper than 12 levels may be missed, which is harmless.
    let (mut theirs, mut level) = ([0; 12], 0);
    let (their_leaf, _) = locate(mem, other, hash, |at| {
        theirs[level.min(11)] = at;
        level += 1;
        true
    })?;
    let mut is_shared = false;
    let (leaf, depth) = locate(mem, root, hash, |at| {
        is_shared = theirs.contains(&at);
        !is_shared
    })?;
    let mut unshared = Leaf::default();
    if let Some(leaf) = leaf.filter(|_| !is_shared) {
        let (known, count) = their_leaf.map_or(Ok(Default::default()), |it| entries(mem, it))?;
        unshared = Leaf::read(mem, leaf, (hash, depth), |entry| !known[..count].contains(&entry))?;
    }
    Ok((unshared, position_after(hash, depth)))
}

/// The position after all hashes that share `depth` bits with `hash`.
#[inline]
fn position_after(hash: u64, depth: u32) -> Position {
    let rest = if depth == 0 { u64::MAX } else { u64::MAX >> 1 >> (depth - 1) };
    (hash | rest).checked_add(1).map_or(Position::End, Position::At)
}

/// Returns a leaf's entries, unordered, and their count.
///
/// # Errors
/// As [`leaf_at`].
pub(crate) fn entries(mem: &Mem, leaf: Offset) -> Result<([Offset; LEAF_ENTRIES], usize)> {
    let mut entries = [0; LEAF_ENTRIES];
    let words = leaf_words(mem, leaf)?;
    let count = words.len();
    entries.iter_mut().zip(words).for_each(|(entry, word)| *entry = word & OFFSET_MASK);
    Ok((entries, count))
}

/// The leaf whose range contains `hash`, and the number of bits its hashes share. The descent stops
/// without a leaf at a directory for which `block` returns false.
fn locate(
    mem: &Mem,
    root: u64,
    hash: u64,
    mut block: impl FnMut(Offset) -> bool,
) -> Result<(Option<Offset>, u32)> {
    let (mut word, mut depth, mut k) = (root, 0, 0);
    loop {
        match Pointer::of(word)? {
            Pointer::Nothing => return Ok((None, depth)),
            Pointer::Leaf(leaf, local) => {
                block(leaf);
                return Ok((Some(leaf), depth - k + local));
            }
            Pointer::Directory(directory, bits) => {
                if depth + bits > HASH_BITS {
                    return Err(crate::StoreError::corrupt(
                        "a trie deeper than its hash",
                        directory,
                    ));
                }
                if !block(directory) {
                    return Ok((None, depth));
                }
                mem.verify(directory, directory_len(bits))?;
                word = mem.word(directory_word(directory, index_in(hash, depth, bits)).at)?;
                depth += bits;
                k = bits;
            }
        }
    }
}

/// A trie node and its children.
pub struct Node {
    /// The node's offset.
    pub at: Offset,
    /// The node's length, in bytes.
    pub len: usize,
    /// A directory's child pointers.
    pub nodes: Vec<u64>,
    /// A leaf's entries.
    pub entries: Vec<Offset>,
}

/// Reads the node that `pointer` leads to; `None` where there is none.
///
/// # Errors
/// [`crate::StoreError::Corrupt`] when the node is corrupt.
pub fn node(mem: &Mem, pointer: u64) -> Result<Option<Node>> {
    match Pointer::of(pointer)? {
        Pointer::Nothing => Ok(None),
        Pointer::Directory(at, k) => {
            mem.verify(at, directory_len(k))?;
            expect(mem, at, kind::DIRECTORY, "a trie directory")?;
            let mut nodes: Vec<u64> = Vec::new();
            for index in 0..1usize << k {
                let word = mem.word(directory_word(at, index).at)?;
                // Entries that share a leaf are adjacent.
                if word != 0 && nodes.last() != Some(&word) {
                    nodes.push(word);
                }
            }
            Ok(Some(Node { at, len: directory_len(k), nodes, entries: Vec::new() }))
        }
        Pointer::Leaf(at, _) => {
            let entries = leaf_words(mem, at)?.map(|word| word & OFFSET_MASK).collect();
            Ok(Some(Node { at, len: LEAF_LEN, nodes: Vec::new(), entries }))
        }
    }
}
