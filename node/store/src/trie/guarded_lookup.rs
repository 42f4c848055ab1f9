//! A descent that checks a predicate before reading each node.

use super::{HASH_BITS, Pointer, directory_word, index_in, leaf_words, tag_at};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::trie::{LEAF_LEN, directory_len};
use crate::layout::pool::{OFFSET_BITS, OFFSET_MASK};
use crate::persist::Mem;

/// Descends from `root` towards `hash`, as long as `may_touch` accepts each node's offset and
/// length. Returns the entry most likely to hold the key, without reading it.
///
/// # Errors
/// As [`find`](super::find).
pub(crate) fn find_guarded(
    mem: &Mem,
    root: u64,
    hash: u64,
    mut may_touch: impl FnMut(Offset, usize) -> bool,
) -> Result<Option<Offset>> {
    let (mut word, mut depth, mut k) = (root, 0, 0);
    loop {
        match Pointer::of(word)? {
            Pointer::Directory(directory, bits) if depth + bits <= HASH_BITS => {
                if !may_touch(directory, directory_len(bits)) {
                    return Ok(None);
                }
                word = mem.word(directory_word(directory, index_in(hash, depth, bits)).at)?;
                (depth, k) = (depth + bits, bits);
            }
            Pointer::Leaf(leaf, local) => {
                if !may_touch(leaf, LEAF_LEN) {
                    return Ok(None);
                }
                let tag = tag_at(hash, depth - k + local);
                let found = leaf_words(mem, leaf)?.find(|word| (word >> OFFSET_BITS) as u16 == tag);
                return Ok(found.map(|word| word & OFFSET_MASK));
            }
            Pointer::Nothing | Pointer::Directory(..) => return Ok(None),
        }
    }
}
