//! A run: posting lists sorted by name, in [pages](super::page) with a common name prefix.

use cairn_protocol::compat::Rule;
use cairn_store::{Edit, NameCursor, Result, Tree};

use super::block::{Block, POSTINGS_MAX, Unpacked};
use super::page::{MergeInput, PAGE_BYTES, Page, PageWriter, merge};
use crate::index::postings::{DocId, Elements, RUN};

/// Length of a run's page name prefix.
pub(super) const RUN_BYTES: usize = 5;
/// A page below this size is merged with a neighbour if together they are at most three times this
/// size.
const SMALL_BYTES: usize = PAGE_BYTES / 4;
/// A sentinel that sorts after every list name.
const END: &[u8] = &[0xff];

/// A run's ID.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run(pub(super) u32);

impl Run {
    /// The run for all non-term postings.
    pub(super) const VALUES: Run = Run(0);

    pub(super) fn prefix(self) -> [u8; RUN_BYTES] {
        let [a, b, c, d] = self.0.to_be_bytes();
        [RUN, a, b, c, d]
    }

    pub(super) fn name(self, list: &[u8], rest: &[u8]) -> Vec<u8> {
        [&self.prefix()[..], list, rest].concat()
    }

    /// Visits pages from `name` onward, or backwards before it, until `visit` returns `false`.
    fn pages<'a>(
        self,
        tree: &Tree<'a>,
        (name, reverse): (&[u8], bool),
        mut visit: impl FnMut(Page<'a>) -> Result<bool>,
    ) -> Result<()> {
        tree.named_from(name, reverse, &mut |name, bytes| {
            Ok(name.first_chunk() == Some(&self.prefix()) && visit(Page { name, bytes })?)
        })
    }

    /// Returns the first page in the given direction.
    fn page<'a>(self, tree: &Tree<'a>, from: (&[u8], bool)) -> Result<Option<Page<'a>>> {
        let mut found = None;
        self.pages(tree, from, |page| {
            found = Some(page);
            Ok(false)
        })?;
        Ok(found)
    }

    /// Returns the page where a posting belongs, with its index among the tree's names.
    fn page_of<'a>(
        self,
        tree: &Tree<'a>,
        list: &[u8],
        number: DocId,
    ) -> Result<Option<(u64, Page<'a>)>> {
        let [a, b, c, d] = number.to_be_bytes();
        let last = tree.last_named_before(&self.name(list, &[a, b, c, d, 0]))?;
        let own = last.filter(|(_, (name, _))| name.first_chunk() == Some(&self.prefix()));
        Ok(own.map(|(index, (name, bytes))| (index, Page { name, bytes })))
    }

    /// Returns the run's first pages: enough that a merge step of `bytes` cannot exhaust them, or
    /// all pages if the run is shorter.
    pub(super) fn first_pages<'a>(self, tree: &Tree<'a>, bytes: usize) -> Result<Vec<Page<'a>>> {
        let (mut pages, mut sum) = (Vec::new(), 0);
        self.pages(tree, (&self.prefix(), false), |page| {
            pages.push(page);
            sum += page.bytes.len();
            Ok(sum - page.bytes.len() < bytes)
        })?;
        Ok(pages)
    }

    pub(super) fn page_count(self, tree: &Tree<'_>) -> Result<u64> {
        let end = tree.names_before(&self.name(END, &[]))?;
        Ok(end.saturating_sub(tree.names_before(&self.prefix())?))
    }

    /// Visits blocks from the list `from` onward, until `visit` returns `false`.
    pub(super) fn walk<'a>(
        self,
        tree: &Tree<'a>,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], Block<'a>) -> bool,
    ) -> Result<()> {
        let start = tree.seek_name(&self.name(from, &[]))?;
        self.walk_at(tree, (from, &start), &mut Vec::with_capacity(32), visit)
    }

    /// Like [`Self::walk`], given the position of `from` in this run, and a buffer for list names.
    #[inline]
    pub(super) fn walk_at<'a>(
        self,
        tree: &Tree<'a>,
        (from, start): (&[u8], &NameCursor),
        list: &mut Vec<u8>,
        mut visit: impl FnMut(&[u8], Block<'a>) -> bool,
    ) -> Result<()> {
        tree.named_from_before(start, &mut |name, bytes| {
            if name.first_chunk() != Some(&self.prefix()) {
                return Ok(*name < self.prefix()[..]);
            }
            let mut page = Page { name, bytes };
            page.skip_to(from)?;
            while let Some(next) = page.take()? {
                let block = next.read(list)?;
                if !visit(list, block) {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Visits the blocks of the lists before `before`, in reverse.
    pub(super) fn walk_back<'a>(
        self,
        tree: &Tree<'a>,
        before: &[u8],
        visit: &mut dyn FnMut(&[u8], Block<'a>) -> bool,
    ) -> Result<()> {
        let (mut list, mut all) = (Vec::new(), Vec::new());
        self.pages(tree, (&self.name(before, &[]), true), |mut page| {
            while let Some(next) = page.take()? {
                all.push(next);
            }
            while let Some(next) = all.pop() {
                let block = next.read(&mut list)?;
                if *list < *before && !visit(&list, block) {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// Returns the list name and document ID of the run's last posting.
    pub(super) fn last(self, tree: &Tree<'_>) -> Result<Option<(Vec<u8>, DocId)>> {
        let mut last = None;
        self.walk_back(tree, END, &mut |list, block| {
            last = Some((list.to_vec(), block.last));
            false
        })?;
        Ok(last)
    }

    /// Estimates the number of postings in the lists `from..to`. Exact if they span at most two
    /// pages.
    pub(super) fn count(self, tree: &Tree<'_>, from: &[u8], to: &[u8]) -> Result<u64> {
        let (name, mut list) = (self.name(from, &[]), Vec::new());
        let mut count_in = |page: Option<Page<'_>>| -> Result<u64> {
            let (mut page, mut count) = (page.unwrap_or_default(), 0);
            page.skip_to(from)?;
            while let Some(next) = page.take()?
                && let block = next.read(&mut list)?
                && *list < *to
            {
                count += block.len() as u64;
            }
            Ok(count)
        };
        let first = count_in(self.page(tree, (&name, true))?)?;
        let each = count_in(self.page(tree, (&name, false))?)?;
        if each == 0 {
            return Ok(first);
        }
        let pages =
            tree.names_before(&self.name(to, &[]))?.saturating_sub(tree.names_before(&name)?);
        Ok(first + pages * each)
    }

    /// Returns the only block that may contain a posting.
    pub(super) fn block_of<'a>(
        self,
        tree: &Tree<'a>,
        list: &[u8],
        number: DocId,
    ) -> Result<Option<Block<'a>>> {
        let (_, page) = self.page_of(tree, list, number)?.unwrap_or_default();
        let (block, _) = page.find(list, number)?;
        Ok(block.filter(|block| (block.first..=block.last).contains(&number)))
    }

    /// Sets a document's positions in a list, or removes its posting.
    pub(super) fn set(
        self,
        edit: &mut Edit<'_>,
        (list, number): (&[u8], DocId),
        positions: Option<&[u8]>,
        unpacked: &mut Unpacked,
    ) -> Result<()> {
        let tree = edit.tree()?;
        let Some((index, page)) = self.page_of(&tree, list, number)? else {
            let Some(positions) = positions else { return Ok(()) };
            let mut writer = PageWriter::new(self);
            writer.push(list, &Block::of_one(number, positions));
            let pages = writer.finish();
            return pages
                .iter()
                .try_for_each(|(name, bytes)| self.join(edit, Page { name, bytes }));
        };
        let (block, mut range) = page.find(list, number)?;
        unpacked.clear();
        match block {
            // Documents mostly arrive in order, so keep the full block and start a new one.
            Some(block) if block.len() == POSTINGS_MAX && number > block.last => {
                range.start = range.end
            }
            Some(block) => unpacked.push(&block),
            None => {}
        }
        unpacked.set(number, positions);
        let mut new = Vec::with_capacity(page.len_bytes() + SMALL_BYTES);
        new.extend_from_slice(page.name);
        new.extend_from_slice(&page.bytes[..range.start]);
        unpacked.pack(|block| page.write(list, block, &mut new));
        new.extend_from_slice(&page.bytes[range.end..]);
        let (name, bytes) = new.split_at(page.name.len());
        if positions.is_none() && self.rename_if_stale(edit, Page { name, bytes })? {
            return Ok(());
        }
        match new.len() {
            _ if bytes.is_empty() => edit.remove_named(name).map(drop),
            ..SMALL_BYTES if positions.is_none() => self.join(edit, Page { name, bytes }),
            ..=PAGE_BYTES => edit.replace_named_at(index, name, bytes),
            _ => self.split(edit, Page { name, bytes }),
        }
    }

    /// Stores a page under the name of its first list, if its name is that of a list that it has
    /// lost: the term may be personal data. Returns whether it did. A later name shares longer
    /// prefixes with the blocks, so the page does not grow.
    fn rename_if_stale(self, edit: &mut Edit<'_>, page: Page<'_>) -> Result<bool> {
        if !edit.supports(Rule::RenamedPostingPages) || !page.has_lost_first_list()? {
            return Ok(false);
        }
        let (mut writer, mut rest, mut list) = (PageWriter::new(self), page, Vec::new());
        while let Some(next) = rest.take()? {
            let block = next.read(&mut list)?;
            writer.push(&list, &block);
        }
        edit.remove_named(page.name)?;
        for (name, bytes) in writer.finish().iter() {
            match name.len() + bytes.len() {
                ..SMALL_BYTES => self.join(edit, Page { name, bytes })?,
                _ => edit.put_named(name, bytes).map(drop)?,
            }
        }
        Ok(true)
    }

    /// Stores a small page, merged with a neighbour if they fit.
    fn join(self, edit: &mut Edit<'_>, page: Page<'_>) -> Result<()> {
        let tree = edit.tree()?;
        let before = self.page(&tree, (page.name, true))?.map(|other| [other, page]);
        let behind =
            self.page(&tree, (&[page.name, &[0]].concat(), false))?.map(|other| [page, other]);
        let fits =
            |[one, other]: &[Page<'_>; 2]| one.len_bytes() + other.len_bytes() <= 3 * SMALL_BYTES;
        if let Some(both) = before.into_iter().chain(behind).find(fits) {
            let joined = merge(&mut [MergeInput::new(both.to_vec())?], self, usize::MAX)?;
            // Prefix compression may be worse under the other page's name, and a deletion must not
            // grow the index.
            if joined.len_bytes() <= both[0].len_bytes() + both[1].len_bytes() {
                for name in both.map(|page| page.name.to_vec()) {
                    edit.remove_named(&name)?;
                }
                return put_all(edit, &joined);
            }
        }
        edit.put_named(page.name, page.bytes).map(drop)
    }

    /// Stores an oversized page as two or more pages.
    fn split(self, edit: &mut Edit<'_>, page: Page<'_>) -> Result<()> {
        let (mut later, mut ahead) = (page, page);
        while ahead.take()?.is_some()
            && page.bytes.len() - ahead.bytes.len()
                <= PAGE_BYTES.saturating_sub(page.name.len()) / 2
        {
            later = ahead;
        }
        match &page.bytes[..page.bytes.len() - later.bytes.len()] {
            [] => edit.remove_named(page.name)?,
            bytes => edit.put_named(page.name, bytes)?,
        };
        put_all(edit, &merge(&mut [MergeInput::new(vec![later])?], self, usize::MAX)?)
    }

    /// Removes everything before `left`, or the whole run if it is `None`.
    pub(super) fn trim(self, edit: &mut Edit<'_>, left: Option<Page<'_>>) -> Result<()> {
        let Some(left) = left else {
            return edit.remove_named_between(&self.prefix(), &self.name(END, &[]));
        };
        edit.remove_named_between(&self.prefix(), left.name)?;
        if self.rename_if_stale(edit, left)? {
            return Ok(());
        }
        edit.put_named(left.name, left.bytes).map(drop)
    }
}

pub(super) fn put_all(edit: &mut Edit<'_>, pages: &Elements) -> Result<()> {
    pages.iter().try_for_each(|(name, bytes)| edit.put_named(name, bytes).map(drop))
}
