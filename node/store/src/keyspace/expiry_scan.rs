//! Finds keys by expiry time. A search enters only nodes whose earliest expiry time is in range.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use super::{CURSOR_HASH_BITS, Db, Record, View};
use crate::error::Result;
use crate::heap::Offset;
use crate::layout::pool::{OFFSET_MASK, root, slots};
use crate::persist::Mem;
use crate::trie::earliest_expiry::{EarliestExpiry, body_words, check_depth, pointers};
use crate::trie::{self, Pointer};

/// Callback for each key, or for corruption that hides keys; `false` ends the search.
pub type EachExpired<'v, 'a> = dyn FnMut(Result<Record<'a>>) -> bool + 'v;

/// The kind of a block on the path to keys. Deeper levels sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Blob,
    /// An expiry tree entry; the pointer field holds its rank.
    Listed,
    /// Holds the number of hash bits consumed above this node.
    Trie(Reverse<u32>),
    LowSlots,
    HighSlots,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Node {
    level: Level,
    /// The [cursor](View::scan) at which the node's keys start. For a blob, this is its leaf's
    /// cursor.
    cursor: u64,
    pointer: u64,
}

impl Node {
    fn earliest(self, mem: &Mem) -> EarliestExpiry {
        match self.level {
            Level::Blob => EarliestExpiry::of_blob(mem, self.pointer),
            _ => EarliestExpiry::below(mem, self.pointer),
        }
    }

    /// Appends the node's children in cursor order, and prefetches them.
    fn children(self, mem: &Mem, out: &mut Vec<Node>) -> Result<()> {
        let at: Offset = self.pointer & OFFSET_MASK;
        let mut push = |level, width: u64, pointers: &mut dyn Iterator<Item = u64>| {
            let mut last = 0;
            for (number, pointer) in (0..).zip(pointers) {
                // Directory entries that share a leaf are adjacent.
                if pointer != 0 && std::mem::replace(&mut last, pointer) != pointer {
                    mem.prefetch(pointer & OFFSET_MASK);
                    out.push(Node { level, cursor: self.cursor + number * width, pointer });
                }
            }
        };
        let slot_width: u64 = 1 << CURSOR_HASH_BITS;
        match self.level {
            Level::Blob | Level::Listed => {}
            Level::HighSlots => {
                let width = slots::FANOUT as u64 * slot_width;
                push(Level::LowSlots, width, &mut body_words(mem, at, slots::HIGH_LEN)?);
            }
            Level::LowSlots => {
                let mut tries = body_words(mem, at, slots::LOW_LEN)?.step_by(slots::ENTRY_WORDS);
                push(Level::Trie(Reverse(0)), slot_width, &mut tries);
            }
            Level::Trie(Reverse(depth)) => match Pointer::of(self.pointer)? {
                Pointer::Nothing => {}
                Pointer::Directory(_, k) => {
                    check_depth(at, depth + k)?;
                    let width = slot_width.unbounded_shr(depth + k);
                    push(Level::Trie(Reverse(depth + k)), width, &mut pointers(mem, at, k)?);
                }
                Pointer::Leaf(..) => {
                    let (entries, count) = trie::entries(mem, at)?;
                    push(Level::Blob, 0, &mut entries.into_iter().take(count));
                }
            },
        }
        Ok(())
    }
}

impl<'a> View<'a> {
    fn top(&self, db: Db) -> Result<Node> {
        let level = if db.is_flat() { Level::Trie(Reverse(0)) } else { Level::HighSlots };
        Ok(Node { level, cursor: 0, pointer: self.row_word(db, root::SLOTS)? })
    }

    /// Returns the record at `at`, unless its key is in the expiry tree.
    fn unlisted_at(&self, db: Db, at: Offset, may_list: bool) -> Result<Option<Record<'a>>> {
        let record = Record::read(self.mem, at)?;
        let is_listed = match record.deadline_ms().filter(|_| may_list) {
            Some(ms) => self.is_listed(db, &self.key(&record.key()?), ms)?,
            None => false,
        };
        Ok((!is_listed).then_some(record))
    }

    /// Returns a lower bound on a database's first key expiry, accurate to 64 ms.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the root or the expiry tree is corrupt.
    pub fn first_expiry_ms(&self, db: Db) -> Result<Option<u64>> {
        let listed_ms = self.expiry_entry(db, 0)?.map(|deadline| deadline.ms());
        Ok(self.top(db)?.earliest(self.mem).ms().into_iter().chain(listed_ms).min())
    }

    /// Visits the keys that expire by `upto_ms` and are not [in the expiry tree](View::listed),
    /// leaf by leaf from `cursor`. If `each` ends the search, returns the cursor of its last leaf.
    pub fn unlisted(
        &self,
        (db, cursor): (Db, u64),
        upto_ms: u64,
        each: &mut EachExpired<'_, 'a>,
    ) -> ControlFlow<u64> {
        let (upto, may_list) = (EarliestExpiry::of(Some(upto_ms)), self.may_list(db));
        let mut stack = match self.top(db) {
            Ok(top) if top.earliest(self.mem) <= upto => vec![top],
            Ok(_) => Vec::new(),
            Err(corruption) => {
                each(Err(corruption));
                Vec::new()
            }
        };
        while let Some(node) = stack.pop() {
            let is_passed = |next: &Node| node.cursor < next.cursor && next.cursor <= cursor;
            if stack.last().is_some_and(is_passed) || node.earliest(self.mem) > upto {
                continue;
            }
            let others = stack.len();
            let found = match node.level {
                Level::Blob => self.unlisted_at(db, node.pointer, may_list),
                _ => node.children(self.mem, &mut stack).map(|()| None),
            };
            stack[others..].reverse();
            let is_due = |record: &Record<'_>| record.deadline_ms() <= Some(upto_ms);
            if found.map(|found| found.filter(is_due)).transpose().is_some_and(|it| !each(it)) {
                return ControlFlow::Break(node.cursor);
            }
        }
        ControlFlow::Continue(())
    }

    /// Iterates over the keys that expire by `upto_ms`, earliest first, yielding errors for
    /// corruption. If very many expire within 64 ms, their order is arbitrary.
    pub fn by_expiry(&self, db: Db, upto_ms: u64) -> ByExpiry<'a> {
        let (heap, children) = Default::default();
        ByExpiry { view: *self, db, upto_ms, heap, children, has_begun: false, waiting: 0 }
    }

    /// Returns the earliest key expired at `now_ms`, across databases 0 to 15 and the hidden ones.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when it cannot be read.
    pub fn next_expired(&self, now_ms: u64) -> Result<Option<(Db, Vec<u8>)>> {
        let first = |db| Some(self.by_expiry(db, now_ms).next()?.map(|record| (db, record)));
        let firsts: Vec<_> = Db::fixed().filter_map(first).collect::<Result<_>>()?;
        let first = firsts.into_iter().min_by_key(|(_, record)| record.deadline_ms());
        first.map(|(db, record)| Ok((db, record.key()?.into_owned()))).transpose()
    }
}

/// Maximum number of keys buffered to sort those that expire within the same 64 ms.
const SORTED_KEYS_MAX: usize = 1024;

/// The iterator returned by [`View::by_expiry`].
pub struct ByExpiry<'a> {
    view: View<'a>,
    db: Db,
    upto_ms: u64,
    /// A min-heap of nodes, keyed by a lower bound on their keys' expiry times.
    heap: BinaryHeap<Reverse<(u64, Node)>>,
    children: Vec<Node>,
    has_begun: bool,
    /// Number of keys in `heap`.
    waiting: usize,
}

impl<'a> ByExpiry<'a> {
    fn push(&mut self, node: Node) {
        let mem = self.view.mem;
        let Some(mut ms) = node.earliest(mem).ms().filter(|ms| *ms <= self.upto_ms) else { return };
        if node.level == Level::Blob {
            self.waiting += 1;
            if self.waiting <= SORTED_KEYS_MAX {
                let record = Record::read(mem, node.pointer).ok();
                ms = record.and_then(|record| record.deadline_ms()).unwrap_or(ms);
            }
        }
        self.heap.push(Reverse((ms, node)));
    }

    fn push_listed(&mut self, rank: u64) {
        let ms = match self.view.expiry_entry(self.db, rank) {
            Ok(deadline) => deadline.map(|it| it.ms()).filter(|ms| *ms <= self.upto_ms),
            // The corruption is reported when this node is popped.
            Err(_) => (rank < self.view.expires(self.db)).then_some(0),
        };
        let node = Node { level: Level::Listed, cursor: 0, pointer: rank };
        self.heap.extend(ms.map(|ms| Reverse((ms, node))));
    }

    fn find(&mut self) -> Result<Option<Record<'a>>> {
        let (view, db) = (self.view, self.db);
        if !std::mem::replace(&mut self.has_begun, true) {
            self.push(view.top(db)?);
            self.push_listed(0);
        }
        while let Some(Reverse((_, node))) = self.heap.pop() {
            let found = match node.level {
                Level::Blob => {
                    self.waiting -= 1;
                    view.unlisted_at(db, node.pointer, view.may_list(db))?
                }
                Level::Listed => {
                    self.push_listed(node.pointer + 1);
                    view.expiry_entry(db, node.pointer)?.map(|it| view.key_of(&it)).transpose()?
                }
                _ => {
                    node.children(view.mem, &mut self.children)?;
                    while let Some(child) = self.children.pop() {
                        self.push(child);
                    }
                    None
                }
            };
            if found.is_some_and(|record| record.deadline_ms() <= Some(self.upto_ms)) {
                return Ok(found);
            }
        }
        Ok(None)
    }
}

impl<'a> Iterator for ByExpiry<'a> {
    type Item = Result<Record<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.find().transpose()
    }
}
