//! A run: lists of postings in the order of their names, in [pages](super::page) whose names begin alike.

use cairn_store::{Edit, Result, Tree};

use super::block::{Block, POSTINGS_MAX, Unpacked};
use super::page::{Input, PAGE_BYTES, Page, PageWriter, merge};
use crate::index::postings::{Elements, Number, RUN};

/// The bytes with which the names of a run's pages begin.
pub(super) const RUN_BYTES: usize = 5;
/// A page below this joins a neighbour, if both together have at most three times as much.
const SMALL_BYTES: usize = PAGE_BYTES / 4;
/// No list's name begins with this byte or a later one.
const END: &[u8] = &[0xff];

/// A run, by its number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run(pub(super) u32);

impl Run {
    /// The run of all postings but those of words.
    pub(super) const VALUES: Run = Run(0);

    fn prefix(self) -> [u8; RUN_BYTES] {
        let [a, b, c, d] = self.0.to_be_bytes();
        [RUN, a, b, c, d]
    }

    pub(super) fn name(self, list: &[u8], rest: &[u8]) -> Vec<u8> {
        [&self.prefix()[..], list, rest].concat()
    }

    /// Shows `visit` the pages from a name on, or those before it backwards, until it says `false`.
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

    /// The first of those.
    fn page<'a>(self, tree: &Tree<'a>, from: (&[u8], bool)) -> Result<Option<Page<'a>>> {
        let mut found = None;
        self.pages(tree, from, |page| {
            found = Some(page);
            Ok(false)
        })?;
        Ok(found)
    }

    /// The page that has a posting, or would get it.
    fn page_of<'a>(self, tree: &Tree<'a>, list: &[u8], number: Number) -> Result<Option<Page<'a>>> {
        let [a, b, c, d] = number.to_be_bytes();
        self.page(tree, (&self.name(list, &[a, b, c, d, 0]), true))
    }

    /// The first pages: all, or so many that a merge of `bytes` stops before the last one's end.
    pub(super) fn first_pages<'a>(self, tree: &Tree<'a>, bytes: usize) -> Result<Vec<Page<'a>>> {
        let (mut pages, mut sum) = (Vec::new(), 0);
        self.pages(tree, (&self.prefix(), false), |page| {
            pages.push(page);
            sum += page.bytes.len();
            Ok(sum - page.bytes.len() < bytes)
        })?;
        Ok(pages)
    }

    /// Shows `visit` the blocks of the lists from a name on, until it says `false`.
    pub(super) fn walk<'a>(
        self,
        tree: &Tree<'a>,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], Block<'a>) -> bool,
    ) -> Result<()> {
        let (sought, mut list) = (self.name(from, &[]), Vec::with_capacity(32));
        tree.named_from_before(&sought, &mut |name, bytes| {
            if name.first_chunk() != Some(&self.prefix()) {
                return Ok(*name < *sought);
            }
            let mut page = Page { name, bytes };
            page.skip_to(from)?;
            while let Some(next) = page.take()? {
                let block = next.read(&mut list)?;
                if !visit(&list, block) {
                    return Ok(false);
                }
            }
            Ok(true)
        })
    }

    /// The same for the lists before a name, backwards.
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

    /// The list and the document of the last posting.
    pub(super) fn last(self, tree: &Tree<'_>) -> Result<Option<(Vec<u8>, Number)>> {
        let mut last = None;
        self.walk_back(tree, END, &mut |list, block| {
            last = Some((list.to_vec(), block.last));
            false
        })?;
        Ok(last)
    }

    /// About how many postings the lists from one name up to another have: exactly, if they lie in two pages.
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

    /// The block that has a posting, if any has.
    pub(super) fn block_of<'a>(
        self,
        tree: &Tree<'a>,
        list: &[u8],
        number: Number,
    ) -> Result<Option<Block<'a>>> {
        let (block, _) =
            self.page_of(tree, list, number)?.unwrap_or_default().find(list, number)?;
        Ok(block.filter(|block| (block.first..=block.last).contains(&number)))
    }

    /// Gives a document a posting with these positions, or takes its posting out.
    pub(super) fn set(
        self,
        edit: &mut Edit<'_>,
        (list, number): (&[u8], Number),
        positions: Option<&[u8]>,
        unpacked: &mut Unpacked,
    ) -> Result<()> {
        let tree = edit.tree()?;
        let Some(page) = self.page_of(&tree, list, number)? else {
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
            // Most documents come in order, and leave full blocks behind them.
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
        match new.len() {
            _ if bytes.is_empty() => edit.remove_named(name).map(drop),
            ..SMALL_BYTES if positions.is_none() => self.join(edit, Page { name, bytes }),
            ..=PAGE_BYTES => edit.put_named(name, bytes).map(drop),
            _ => self.split(edit, Page { name, bytes }),
        }
    }

    /// Keeps a small page, together with a neighbour if one has room.
    fn join(self, edit: &mut Edit<'_>, page: Page<'_>) -> Result<()> {
        let tree = edit.tree()?;
        let before = self.page(&tree, (page.name, true))?.map(|other| [other, page]);
        let behind =
            self.page(&tree, (&[page.name, &[0]].concat(), false))?.map(|other| [page, other]);
        let fits =
            |[one, other]: &[Page<'_>; 2]| one.len_bytes() + other.len_bytes() <= 3 * SMALL_BYTES;
        if let Some(both) = before.into_iter().chain(behind).find(fits) {
            let joined = merge(&mut [Input::new(both.to_vec())?], self, usize::MAX)?;
            // Lists may share less with the other page's name, and a deletion must not take room.
            if joined.len_bytes() <= both[0].len_bytes() + both[1].len_bytes() {
                for name in both.map(|page| page.name.to_vec()) {
                    edit.remove_named(&name)?;
                }
                return put_all(edit, &joined);
            }
        }
        edit.put_named(page.name, page.bytes).map(drop)
    }

    /// Keeps a page that has outgrown its bytes as two, or more.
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
        put_all(edit, &merge(&mut [Input::new(vec![later])?], self, usize::MAX)?)
    }

    /// Takes out all before the rest of a page, or without one all.
    pub(super) fn trim(self, edit: &mut Edit<'_>, left: Option<Page<'_>>) -> Result<()> {
        let Some(left) = left else {
            return edit.remove_named_between(&self.prefix(), &self.name(END, &[]));
        };
        edit.remove_named_between(&self.prefix(), left.name)?;
        edit.put_named(left.name, left.bytes).map(drop)
    }
}

pub(super) fn put_all(edit: &mut Edit<'_>, pages: &Elements) -> Result<()> {
    pages.iter().try_for_each(|(name, bytes)| edit.put_named(name, bytes).map(drop))
}
