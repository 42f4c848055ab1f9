//! A page: blocks sorted by list and document, stored in one index element.
//!
//! A page's name consists of its run, a list and a document. Its postings sort at or after that
//! name, and before the next page's. Each block has this header, with lengths as varints:
//!
//! ```text
//! length of the list prefix shared with the page's name; suffix length; block length; suffix
//! ```
//!
//! Blocks are thus independent of their neighbours, which an update copies verbatim.

use std::cmp::Ordering;
use std::ops::Range;

use cairn_store::{Result, StoreError};

use super::block::{Block, POSTINGS_MAX, Unpacked};
use super::run::{RUN_BYTES, Run};
use crate::index::postings::Elements;
use crate::query::text::tokenizer::head_of;
use crate::values::stream::varint::{push_varint, take_varint};

/// Maximum size of a page and its name, unless it has a single block. Two such pages fill a store
/// chunk.
pub(super) const PAGE_BYTES: usize = 997;
/// Maximum size of a merged block, so that several fit in a page.
const JOINED_BYTES: usize = 310;

pub(super) fn corrupt_postings() -> StoreError {
    StoreError::corrupt("postings of an index that cannot be read", 0)
}

fn shared_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// A page, or its unread remainder.
#[derive(Clone, Copy, Default)]
pub(super) struct Page<'a> {
    pub(super) name: &'a [u8],
    pub(super) bytes: &'a [u8],
}

/// A block in a page. Its list's name is `shared` followed by `rest`.
#[derive(Clone, Copy)]
pub(super) struct PageEntry<'a> {
    shared: &'a [u8],
    rest: &'a [u8],
    block: &'a [u8],
}

impl<'a> PageEntry<'a> {
    /// Returns the block and writes its list's name to `list`.
    #[inline]
    pub(super) fn read(&self, list: &mut Vec<u8>) -> Result<Block<'a>> {
        list.clear();
        list.extend_from_slice(self.shared);
        list.extend_from_slice(self.rest);
        Block::read(self.block).ok_or_else(corrupt_postings)
    }
}

impl<'a> Page<'a> {
    pub(super) fn len_bytes(&self) -> usize {
        self.name.len() + self.bytes.len()
    }

    #[inline]
    fn list(&self) -> &'a [u8] {
        self.name.get(RUN_BYTES..self.name.len().saturating_sub(4)).unwrap_or_default()
    }

    /// Consumes the first block.
    #[inline(always)]
    pub(super) fn take(&mut self) -> Result<Option<PageEntry<'a>>> {
        match self.bytes.is_empty() {
            true => Ok(None),
            false => self.parse_entry().map(Some).ok_or_else(corrupt_postings),
        }
    }

    #[inline(always)]
    fn parse_entry(&mut self) -> Option<PageEntry<'a>> {
        let [shared, rest, block] = match self.bytes.split_first_chunk() {
            Some((&[a, b, c], behind)) if a | b | c < 0x80 => {
                self.bytes = behind;
                [a.into(), b.into(), c.into()]
            }
            _ => {
                let mut len = || usize::try_from(take_varint(&mut self.bytes)?).ok();
                [len()?, len()?, len()?]
            }
        };
        Some(PageEntry {
            shared: self.list().get(..shared)?,
            rest: self.bytes.split_off(..rest)?,
            block: self.bytes.split_off(..block)?,
        })
    }

    /// Skips the blocks of all lists before `list`.
    pub(super) fn skip_to(&mut self, list: &[u8]) -> Result<()> {
        if list <= self.list() {
            return Ok(());
        }
        let (common, mut ahead) = (shared_len(self.list(), list), *self);
        while let Some(PageEntry { shared, rest, .. }) = ahead.take()? {
            // A list that shares a longer prefix with the page's name sorts earlier.
            let ordering = common.cmp(&shared.len()).then_with(|| rest.iter().cmp(&list[common..]));
            if ordering != Ordering::Less {
                break;
            }
            *self = ahead;
        }
        Ok(())
    }

    /// Returns the block where a document's posting belongs and its byte range, or else the
    /// insertion point.
    pub(super) fn find(
        &self,
        list: &[u8],
        number: u32,
    ) -> Result<(Option<Block<'a>>, Range<usize>)> {
        let (mut rest, len) = (*self, self.bytes.len());
        rest.skip_to(list)?;
        let (mut found, mut range) = (None, len - rest.bytes.len()..len - rest.bytes.len());
        while let Some(next) = rest.take()?
            && list.strip_prefix(next.shared) == Some(next.rest)
        {
            let block = Block::read(next.block).ok_or_else(corrupt_postings)?;
            if found.is_some() && block.first > number {
                break;
            }
            (found, range) = (Some(block), range.end..len - rest.bytes.len());
        }
        Ok((found, range))
    }

    /// Whether the page begins with another list than the one in its name.
    pub(super) fn has_lost_first_list(mut self) -> Result<bool> {
        let named = self.list();
        Ok(self.take()?.is_some_and(|first| named.strip_prefix(first.shared) != Some(first.rest)))
    }

    /// Appends a block, encoded relative to this page's name.
    pub(super) fn write(&self, list: &[u8], block: &Block<'_>, out: &mut Vec<u8>) {
        let shared = shared_len(self.list(), list);
        push_varint(out, shared as u64);
        push_varint(out, (list.len() - shared) as u64);
        let len_at = out.len();
        out.push(0);
        out.extend_from_slice(&list[shared..]);
        let begin = out.len();
        block.write(out);
        let len = out.len() - begin;
        out[len_at] = len as u8;
        if len >= 0x80 {
            out[len_at] |= 0x80;
            out.insert(len_at + 1, (len >> 7) as u8);
        }
    }
}

/// Builds pages from blocks that are appended in sorted order.
pub(super) struct PageWriter {
    run: Run,
    pages: Elements,
    name: Vec<u8>,
    bytes: Vec<u8>,
}

impl PageWriter {
    pub(super) fn new(run: Run) -> PageWriter {
        let bytes = Vec::with_capacity(2 * PAGE_BYTES);
        PageWriter { run, pages: Elements::default(), name: Vec::new(), bytes }
    }

    pub(super) fn push(&mut self, list: &[u8], block: &Block<'_>) {
        let before = self.bytes.len();
        if before == 0 {
            self.name = self.run.name(list, &block.first.to_be_bytes());
        }
        Page { name: &self.name, bytes: &[] }.write(list, block, &mut self.bytes);
        if before > 0 && self.name.len() + self.bytes.len() > PAGE_BYTES {
            self.pages.push(&[&self.name], &self.bytes[..before]);
            self.bytes.clear();
            self.push(list, block);
        }
    }

    /// Appends several blocks of one list, merging small neighbours.
    fn push_joined(&mut self, list: &[u8], mut blocks: &[Block<'_>], joined: &mut Unpacked) {
        while let Some(first) = blocks.first() {
            let (mut len, mut bytes) = (0, 0);
            let fitting = blocks.iter().take_while(|block| {
                (len, bytes) = (len + block.len(), bytes + block.len_bytes());
                len <= POSTINGS_MAX && bytes <= JOINED_BYTES
            });
            let count = fitting.count().max(1);
            if count == 1 {
                self.push(list, first);
            } else {
                joined.clear();
                blocks[..count].iter().for_each(|block| joined.push(block));
                joined.pack(|block| self.push(list, block));
            }
            blocks = &blocks[count..];
        }
    }

    pub(super) fn finish(mut self) -> Elements {
        if !self.bytes.is_empty() {
            self.pages.push(&[&self.name], &self.bytes);
        }
        self.pages
    }
}

/// A cursor over the pages of one merge input.
pub(super) struct MergeInput<'a> {
    later: std::vec::IntoIter<Page<'a>>,
    /// The unread rest of the current page. `left` starts at the next block, and `ahead` just after
    /// that block.
    left: Page<'a>,
    ahead: Page<'a>,
    block: Option<Block<'a>>,
    list: Vec<u8>,
    /// The first bytes of the list's name, which decide most comparisons.
    head: u64,
}

impl<'a> MergeInput<'a> {
    pub(super) fn new(pages: Vec<Page<'a>>) -> Result<MergeInput<'a>> {
        let (later, left, list) = (pages.into_iter(), Page::default(), Vec::with_capacity(32));
        let mut input = MergeInput { later, left, ahead: left, block: None, list, head: 0 };
        input.advance()?;
        Ok(input)
    }

    /// Returns the unread rest of the current page; `None` if the input is exhausted.
    pub(super) fn left(&self) -> Option<Page<'a>> {
        self.block.map(|_| self.left)
    }

    fn advance(&mut self) -> Result<()> {
        if self.ahead.bytes.is_empty() {
            self.ahead = self.later.next().unwrap_or_default();
        }
        self.left = self.ahead;
        self.block = self.ahead.take()?.map(|next| next.read(&mut self.list)).transpose()?;
        self.head = self.block.map_or(u64::MAX, |_| head_of(&self.list));
        Ok(())
    }
}

/// Merges the inputs into new pages for run `into`, stopping after reading `max_bytes` of blocks.
/// The inputs must be in ascending document order.
pub(super) fn merge(
    inputs: &mut [MergeInput<'_>],
    into: Run,
    max_bytes: usize,
) -> Result<Elements> {
    let (mut writer, mut joined) = (PageWriter::new(into), Unpacked::default());
    let (mut list, mut blocks, mut read_bytes) = (Vec::new(), Vec::new(), 0);
    while read_bytes < max_bytes {
        let head = inputs.iter().map(|input| input.head).min().unwrap_or(0);
        let firsts = inputs.iter().filter(|input| input.head == head && input.block.is_some());
        let Some(min) = firsts.map(|input| &input.list).min() else { break };
        list.clone_from(min);
        blocks.clear();
        for input in inputs.iter_mut() {
            while input.head == head
                && read_bytes < max_bytes
                && let Some(block) = input.block.filter(|_| input.list == list)
            {
                blocks.push(block);
                read_bytes += input.left.bytes.len() - input.ahead.bytes.len();
                input.advance()?;
            }
        }
        writer.push_joined(&list, &blocks, &mut joined);
    }
    Ok(writer.finish())
}
