//! Diffs two lists of one pool.
//!
//! Shared subtrees match without being read. The elements between them are matched by content,
//! because a copied chunk still shares its large elements, and compaction copies chunks without
//! changing them. Matching is greedy: the result is always correct, but not always minimal.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use crate::blob::Value;
use crate::error::Result;
use crate::heap::Offset;
use crate::list::{self, Sequence};
use crate::persist::Mem;

/// Elements of each list that are searched for the next match. This spans several chunks.
const WINDOW: usize = 4096;
/// After a difference, the lists realign where this many elements or bytes are equal. One small
/// element can match by chance, and the large ones around it would then be sent again.
const ANCHOR_ELEMENTS: usize = 8;
const ANCHOR_BYTES: u64 = 32;

/// Callback for a hunk: the number of old elements to remove, and the indexes of the new elements
/// that replace them.
type EachHunk<'e> = dyn FnMut(u64, Range<u64>) -> Result<()> + 'e;

/// Visits the differences between the old and the new list, in order.
pub(super) fn for_each_hunk(mem: &Mem, roots: [Offset; 2], each: &mut EachHunk<'_>) -> Result<()> {
    let lens = [list::len(mem, roots[0])?, list::len(mem, roots[1])?];
    let mut hunks = Hunks { done: [0, 0], each };
    for (starts, count) in Sequence::shared_runs(mem, roots)?.into_iter().chain([(lens, 0)]) {
        let gaps = [0, 1].map(|side| Gap {
            root: roots[side],
            left: hunks.done[side]..starts[side],
            window: VecDeque::new(),
        });
        match_by_content(mem, gaps, &mut hunks)?;
        hunks.matched(starts, count)?;
    }
    Ok(())
}

/// Turns ascending matches into the hunks between them.
struct Hunks<'h, 'e> {
    /// The end of the last match in each list.
    done: [u64; 2],
    each: &'h mut EachHunk<'e>,
}

impl Hunks<'_, '_> {
    fn matched(&mut self, starts: [u64; 2], count: u64) -> Result<()> {
        if starts != self.done {
            (self.each)(starts[0].saturating_sub(self.done[0]), self.done[1]..starts[1])?;
        }
        self.done = starts.map(|start| start + count);
        Ok(())
    }
}

/// The unmatched elements of one list before the next shared subtree.
struct Gap<'a> {
    root: Offset,
    left: Range<u64>,
    /// The first elements of `left`.
    window: VecDeque<Value<'a>>,
}

impl<'a> Gap<'a> {
    fn len(&self) -> usize {
        self.left.end.saturating_sub(self.left.start) as usize
    }

    fn refill(&mut self, mem: &'a Mem) -> Result<()> {
        let (wanted, loaded) = (self.len().min(WINDOW), self.window.len());
        if loaded >= wanted.min(WINDOW / 2) {
            return Ok(());
        }
        list::walk(mem, self.root, self.left.start + loaded as u64, false, &mut |element| {
            self.window.push_back(element);
            Ok(self.window.len() < wanted)
        })
    }

    fn skip(&mut self, count: usize) {
        self.left.start += count as u64;
        self.window.drain(..count.min(self.window.len()));
    }
}

fn match_by_content<'a>(
    mem: &'a Mem,
    [mut old, mut new]: [Gap<'a>; 2],
    hunks: &mut Hunks<'_, '_>,
) -> Result<()> {
    while old.len() > 0 && new.len() > 0 {
        old.refill(mem)?;
        new.refill(mem)?;
        match nearest_match([&old.window, &new.window])? {
            Some([in_old, in_new]) => {
                hunks
                    .matched([old.left.start + in_old as u64, new.left.start + in_new as u64], 1)?;
                old.skip(in_old + 1);
                new.skip(in_new + 1);
            }
            // A long run was removed or inserted, most likely on the longer side.
            None if old.len() > new.len() => old.skip(old.window.len().max(1)),
            None => new.skip(new.window.len().max(1)),
        }
    }
    Ok(())
}

/// Returns the positions of the next matching pair, at a cost proportional to their distance.
fn nearest_match(windows: [&VecDeque<Value<'_>>; 2]) -> Result<Option<[usize; 2]>> {
    if let [Some(old), Some(new)] = windows.map(VecDeque::front)
        && are_equal(*old, *new)?
    {
        return Ok(Some([0, 0]));
    }
    let mut seen = [BTreeMap::new(), BTreeMap::new()];
    for at in 0..windows[0].len().max(windows[1].len()) {
        let anchors = [anchor(windows[0], at)?, anchor(windows[1], at)?];
        if anchors[0] == anchors[1] && are_equal(windows[0][at], windows[1][at])? {
            return Ok(Some([at, at]));
        }
        for (side, anchor) in anchors.into_iter().enumerate().filter(|(_, it)| !it.is_empty()) {
            if let Some(&earlier) = seen[1 - side].get(&anchor)
                && are_equal(windows[side][at], windows[1 - side][earlier])?
            {
                return Ok(Some(if side == 0 { [at, earlier] } else { [earlier, at] }));
            }
            seen[side].entry(anchor).or_insert(at);
        }
    }
    Ok(None)
}

/// Returns the length and first bytes of enough elements from `at` on to identify that position.
fn anchor<'a>(window: &VecDeque<Value<'a>>, at: usize) -> Result<Vec<(u64, &'a [u8])>> {
    let (mut anchor, mut bytes) = (Vec::new(), 0);
    for element in (at..at + ANCHOR_ELEMENTS).map_while(|at| window.get(at)) {
        anchor.push((element.len(), element.head()?));
        bytes += element.len();
        if bytes >= ANCHOR_BYTES {
            break;
        }
    }
    Ok(anchor)
}

/// Whether two elements of one pool have the same bytes.
pub(super) fn are_equal(one: Value<'_>, other: Value<'_>) -> Result<bool> {
    Ok(match (one, other) {
        _ if one.len() != other.len() => false,
        (Value::Inline(one), Value::Inline(other)) => std::ptr::eq(one, other) || one == other,
        _ => one.as_large() == other.as_large() || one.to_vec()? == other.to_vec()?,
    })
}
