//! Read-ahead for the lists of a [paged](crate::paging) pool.

use std::ops::Range;

use super::{Chunk, Sequence, len, walk_chunks};
use crate::blob::Value;
use crate::error::Result;
use crate::heap::Offset;
use crate::paging::Window;
use crate::persist::Mem;

/// Within a probe, visits the chunks that hold `ranks`, and calls `want_blob` with the blobs of those
/// elements.
pub(crate) fn want(mem: &Mem, root: Offset, ranks: Range<u64>, want_blob: impl Fn(Offset)) {
    Sequence::want(mem, root, &ranks, &mut |_, &[pointer], first| {
        Chunk::read(mem, pointer)?.each_blob_element(mem, &mut |index, _, blob| {
            ranks.contains(&(first + index)).then(|| want_blob(blob));
            Ok(())
        })?;
        Ok(true)
    });
}

/// Like [`super::walk`], with read-ahead.
#[cold]
pub(super) fn walk<'a>(
    mem: &'a Mem,
    root: Offset,
    from: u64,
    reverse: bool,
    visit: &mut dyn FnMut(Value<'a>) -> Result<bool>,
) -> Result<()> {
    let (first, mut window) = (from.min(len(mem, root)?.saturating_sub(1)), Window::default());
    walk_chunks(mem, root, from, reverse, &mut |element| {
        let goes_on = visit(element)?;
        if goes_on && let Some(ranks) = window.advance(first, reverse) {
            mem.read_ahead(|| want(mem, root, ranks.clone(), |blob| mem.want(blob)));
        }
        Ok(goes_on)
    })
}
