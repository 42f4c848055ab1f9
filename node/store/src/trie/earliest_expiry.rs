//! The earliest expiry time below a node, stored in the node's header. It takes no extra space, and
//! a write updates it only in blocks that it has copied anyway.

use super::{HASH_BITS, Pointer, directory_word, index_in, leaf_words};
use crate::error::{Result, StoreError};
use crate::heap::{Heap, Offset, head};
use crate::layout::pool::earliest::{NEVER, OWN_BITS, OWN_MASK, TICK_BITS};
use crate::layout::pool::trie::directory_len;
use crate::layout::pool::{HEADER, OFFSET_MASK, blob};
use crate::persist::Mem;

/// An expiry time, rounded down to a 64 ms tick.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct EarliestExpiry(u64);

impl EarliestExpiry {
    pub(crate) const NEVER: EarliestExpiry = EarliestExpiry(NEVER);

    #[inline]
    pub(crate) fn of(deadline_ms: Option<u64>) -> EarliestExpiry {
        deadline_ms
            .map_or(EarliestExpiry::NEVER, |ms| EarliestExpiry((ms >> TICK_BITS).min(NEVER - 1)))
    }

    /// Returns the start of the tick in Unix milliseconds, or `None` if nothing expires.
    pub(crate) fn ms(self) -> Option<u64> {
        (self != EarliestExpiry::NEVER).then_some(self.0 << TICK_BITS)
    }

    /// Reads the earliest expiry time from the node at `pointer`. The node's checksum is not
    /// verified, so that a corrupt node cannot fail a write to its sibling. A wrong time affects
    /// only keys that are unreadable anyway.
    #[inline]
    pub(crate) fn below(mem: &Mem, pointer: u64) -> EarliestExpiry {
        let Some(Ok(head)) = (pointer != 0).then(|| entered_head(mem, pointer & OFFSET_MASK))
        else {
            return EarliestExpiry::NEVER;
        };
        EarliestExpiry(
            NEVER - ((u64::from(head.aux) << u32::BITS | u64::from(head.count)) >> OWN_BITS),
        )
    }

    /// Reads the expiry time from a key's blob, without verifying the blob's checksum.
    #[inline]
    pub(crate) fn of_blob(mem: &Mem, at: Offset) -> EarliestExpiry {
        let has_one = entered_head(mem, at).is_ok_and(|head| head.aux & blob::DEADLINE != 0);
        EarliestExpiry::of(has_one.then(|| mem.word(at + HEADER as u64).ok()).flatten())
    }

    /// Stores this time in an owned node's header.
    #[inline]
    pub(crate) fn write(self, heap: &mut Heap, node: Offset) -> Result<()> {
        if EarliestExpiry::below(&heap.mem, node) == self {
            return Ok(());
        }
        let (old, bits) = (head(&heap.mem, node)?, (NEVER - self.0) << OWN_BITS);
        heap.set_head(node, old.kind, (bits >> u32::BITS) as u8, bits as u32 | old.count & OWN_MASK)
    }

    /// Returns the earliest time that `read` finds in these blocks. `self` is a known lower bound,
    /// so the search stops on reaching it.
    #[inline]
    pub(crate) fn min_over(
        self,
        mem: &Mem,
        pointers: impl Iterator<Item = u64> + Clone,
        read: impl Fn(&Mem, Offset) -> EarliestExpiry,
    ) -> EarliestExpiry {
        let blocks = pointers.map(|pointer| pointer & OFFSET_MASK);
        blocks.clone().for_each(|block| mem.prefetch(block));
        mem.read_blocks_ahead(blocks.clone());
        let mut earliest = EarliestExpiry::NEVER;
        for block in blocks {
            earliest = earliest.min(read(mem, block));
            if earliest <= self {
                break;
            }
        }
        earliest
    }
}

/// A key's expiry time before and after a write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpiryChange {
    pub(crate) old: EarliestExpiry,
    pub(crate) new: EarliestExpiry,
}

impl ExpiryChange {
    /// Updates an ancestor of the key. `find` recomputes the minimum from its already updated
    /// children.
    #[inline]
    pub(crate) fn update_node(
        self,
        heap: &mut Heap,
        node: Offset,
        find: impl FnOnce(&Mem) -> Result<EarliestExpiry>,
    ) -> Result<()> {
        let was = EarliestExpiry::below(&heap.mem, node);
        if self.new < was {
            return self.new.write(heap, node);
        }
        // Recompute the minimum if this key may have held it. Check that the node is writable: a
        // removal may have replaced the key's directory with an immutable leaf from an older epoch.
        if self.old == was && self.new > was && heap.owns(node)? {
            return find(&heap.mem)?.write(heap, node);
        }
        Ok(())
    }

    /// Updates the nodes on the path to `hash`, starting at `pointer`, with `depth` hash bits
    /// consumed.
    pub(crate) fn update_path(
        self,
        heap: &mut Heap,
        pointer: u64,
        hash: u64,
        depth: u32,
    ) -> Result<()> {
        match Pointer::of(pointer)? {
            Pointer::Nothing => Ok(()),
            Pointer::Leaf(leaf, _) => {
                self.update_node(heap, leaf, |mem| of_leaf(mem, leaf, self.old))
            }
            Pointer::Directory(directory, k) => {
                check_depth(directory, depth + k)?;
                let below = heap.get(directory_word(directory, index_in(hash, depth, k)))?;
                self.update_path(heap, below, hash, depth + k)?;
                self.update_node(heap, directory, |mem| {
                    Ok(self.old.min_over(mem, pointers(mem, directory, k)?, EarliestExpiry::below))
                })
            }
        }
    }
}

pub(crate) fn check_depth(directory: Offset, depth: u32) -> Result<()> {
    match depth <= HASH_BITS {
        true => Ok(()),
        false => Err(StoreError::corrupt("a trie deeper than its hash", directory)),
    }
}

/// Returns the earliest expiry time in a leaf, given the lower bound `least`.
pub(super) fn of_leaf(mem: &Mem, leaf: Offset, least: EarliestExpiry) -> Result<EarliestExpiry> {
    Ok(least.min_over(mem, leaf_words(mem, leaf)?, EarliestExpiry::of_blob))
}

/// Iterates over a directory's child pointers.
#[inline]
pub(crate) fn pointers(
    mem: &Mem,
    directory: Offset,
    k: u32,
) -> Result<impl Iterator<Item = u64> + Clone> {
    body_words(mem, directory, directory_len(k))
}

/// The words after a block's header.
#[inline]
pub(crate) fn body_words(
    mem: &Mem,
    block: Offset,
    len: usize,
) -> Result<impl Iterator<Item = u64> + Clone> {
    mem.verify(block, len)?;
    let (words, _) = mem.bytes(block + HEADER as u64, len - HEADER)?.as_chunks();
    Ok(words.iter().map(|word| u64::from_le_bytes(*word)))
}

#[inline(always)]
fn entered_head(mem: &Mem, block: Offset) -> Result<crate::heap::BlockHeader> {
    mem.enter(block, Some(HEADER + 8))?;
    head(mem, block)
}
