//! A trace of a pool's stores, flushes and fences, and the crash images that it allows.
//!
//! The code under test runs once, on a recording [`super::CrashMedia`]. The images at every point
//! are derived from the trace, optionally without the flushes or fences of one call site.

use super::{Granularity, Site};
use std::collections::BTreeMap;
use std::sync::Arc;

const PAGE: usize = 4096;
/// Cache line size in bytes: the granularity at which stores are recorded.
pub(super) const LINE: usize = 64;

/// A sparse copy of a medium, without its all-zero pages. Clones share unchanged pages.
#[derive(Debug, Clone, Default)]
pub struct Pages {
    len: u64,
    pages: BTreeMap<u64, Arc<[u8; PAGE]>>,
}

impl Pages {
    /// Builds a sparse copy of `bytes`.
    pub fn of(bytes: &[u8]) -> Pages {
        let mut pages = Pages { len: bytes.len() as u64, pages: BTreeMap::new() };
        for (number, page) in bytes.chunks(PAGE).enumerate() {
            if ![0; PAGE].starts_with(page) {
                pages.write((number * PAGE) as u64, page);
            }
        }
        pages
    }

    /// Returns the medium's length.
    pub fn len_bytes(&self) -> u64 {
        self.len
    }

    /// Iterates over the offsets and contents of the nonzero pages.
    pub fn filled(&self) -> impl Iterator<Item = (u64, &[u8])> {
        self.pages.iter().map(|(number, page)| {
            let at = number * PAGE as u64;
            (at, &page[..(self.len - at).min(PAGE as u64) as usize])
        })
    }

    /// Reads bytes within one page. Missing pages read as zeros.
    pub fn read(&self, offset: u64, into: &mut [u8]) {
        let within = offset as usize % PAGE;
        match self.pages.get(&(offset / PAGE as u64)) {
            Some(page) => into.copy_from_slice(&page[within..within + into.len()]),
            None => into.fill(0),
        }
    }

    /// Writes bytes within one page, growing as needed.
    pub fn write(&mut self, offset: u64, bytes: &[u8]) {
        self.len = self.len.max(offset + bytes.len() as u64);
        let page = self.pages.entry(offset / PAGE as u64).or_insert_with(|| Arc::new([0; PAGE]));
        let within = offset as usize % PAGE;
        Arc::make_mut(page)[within..within + bytes.len()].copy_from_slice(bytes);
    }

    fn grow(&mut self, len: u64) {
        self.len = self.len.max(len);
    }

    /// Truncates to `len`, a page boundary, and returns the removed pages.
    fn cut(&mut self, len: u64) -> Pages {
        let pages = self.pages.split_off(&(len / PAGE as u64));
        Pages { len: std::mem::replace(&mut self.len, len), pages }
    }

    fn unit(&self, at: u64, len: usize) -> Box<[u8]> {
        let mut bytes = vec![0; len];
        self.read(at, &mut bytes);
        bytes.into()
    }
}

/// An operation on a medium.
#[derive(Debug, Clone)]
pub enum Event {
    /// The cache lines that changed since the previous event.
    Stored(Vec<(u64, [u8; LINE])>),
    /// The medium grew to this length.
    Grew(u64),
    /// The medium was truncated to this length.
    Shrank(u64),
    /// A flush of a range.
    Flush(Site, u64, u64),
    /// A fence, optionally limited to an (offset, length) range.
    Fence(Site, Option<(u64, u64)>),
    /// From here on, a crash may recover any state in (first, last), as numbered by the test.
    Mark(usize, usize),
}

/// A complete recording.
#[derive(Debug, Clone, Default)]
pub struct Trace {
    /// The durable contents at the start.
    pub start: Pages,
    /// The operations since then.
    pub events: Vec<Event>,
}

/// A flush or a fence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Persist {
    /// A flush.
    Flush,
    /// A fence.
    Fence,
}

/// The flushes or fences of one call site, to be skipped in a replay.
pub type SkippedSite = (Persist, Site);

impl Trace {
    /// Returns the trace's distinct flush and fence call sites.
    pub fn sites(&self) -> Vec<SkippedSite> {
        let mut sites: Vec<SkippedSite> = self.events.iter().filter_map(Event::site).collect();
        sites.sort_by_key(|(kind, site)| (site.file(), site.line(), site.column(), *kind));
        sites.dedup();
        sites
    }
}

impl Event {
    fn site(&self) -> Option<SkippedSite> {
        match *self {
            Event::Flush(site, ..) => Some((Persist::Flush, site)),
            Event::Fence(site, _) => Some((Persist::Fence, site)),
            _ => None,
        }
    }
}

/// A page or cache line whose current contents are not durable.
#[derive(Debug, Clone)]
struct Dirty {
    durable: Box<[u8]>,
    /// Its later versions, oldest first.
    versions: Vec<Box<[u8]>>,
}

/// Steps through a trace, tracking what is durable and what may be.
///
/// After a crash, each dirty unit independently holds its durable contents or those at any later
/// flush or fence. At page granularity a fence makes everything, or its whole range, durable. At
/// cache-line granularity it covers only flushed lines, as of their flush.
///
/// Truncated data may reappear until the first fence after the medium regrows.
pub struct Replay<'a> {
    events: std::slice::Iter<'a, Event>,
    granularity: Granularity,
    lost: Option<SkippedSite>,
    now: Pages,
    durable: Pages,
    durable_hash: u64,
    dirty: BTreeMap<u64, Dirty>,
    flushed: BTreeMap<u64, Box<[u8]>>,
    cut_off: Option<TruncatedTail>,
}

/// Durable pages past a truncation point.
#[derive(Default)]
struct TruncatedTail {
    pages: Pages,
    has_grown: bool,
}

impl<'a> Replay<'a> {
    /// Starts at the beginning of the trace, skipping the operations of `lost`.
    pub fn new(
        trace: &'a Trace,
        granularity: Granularity,
        lost: Option<SkippedSite>,
    ) -> Replay<'a> {
        Replay {
            events: trace.events.iter(),
            granularity,
            lost,
            now: trace.start.clone(),
            durable: trace.start.clone(),
            durable_hash: 0,
            dirty: BTreeMap::new(),
            flushed: BTreeMap::new(),
            cut_off: None,
        }
    }

    /// Returns the next event without applying it.
    pub fn peek(&self) -> Option<&'a Event> {
        self.events.as_slice().first()
    }

    /// Applies the next event.
    pub fn step(&mut self) -> Option<&'a Event> {
        let event = self.events.next()?;
        if event.site().is_some_and(|(kind, site)| {
            self.lost.is_some_and(|(lost, at)| lost == kind && same_site(at, site))
        }) {
            return Some(event);
        }
        match event {
            Event::Stored(lines) => self.store(lines),
            Event::Grew(len) => {
                self.now.grow(*len);
                self.durable.grow(*len);
                if let Some(cut_off) = &mut self.cut_off {
                    cut_off.has_grown = true;
                }
            }
            Event::Shrank(len) => self.shrink(*len),
            Event::Flush(_, offset, len) => self.flush(*offset, *len),
            Event::Fence(_, within) => self.fence(*within),
            Event::Mark(..) => {}
        }
        Some(event)
    }

    fn store(&mut self, lines: &[(u64, [u8; LINE])]) {
        let unit = self.granularity.unit();
        for (at, bytes) in lines {
            self.now.write(*at, bytes);
        }
        let mut units: Vec<u64> = lines.iter().map(|(at, _)| at / unit as u64).collect();
        units.dedup();
        for at in units.into_iter().map(|number| number * unit as u64) {
            let durable = || Dirty { durable: self.durable.unit(at, unit), versions: Vec::new() };
            let dirty = self.dirty.entry(at).or_insert_with(durable);
            dirty.versions.push(self.now.unit(at, unit));
        }
    }

    fn shrink(&mut self, len: u64) {
        drop(self.now.cut(len));
        let pages = self.durable.cut(len);
        self.dirty.split_off(&len);
        self.flushed.split_off(&len);
        self.durable_hash ^= hash(len, b"cut off");
        let before = self.cut_off.get_or_insert_default();
        // Keep the larger length: pages removed by an earlier truncation lie at higher offsets.
        before.pages.len = before.pages.len.max(pages.len);
        before.pages.pages.extend(pages.pages);
        before.has_grown = false;
    }

    fn flush(&mut self, offset: u64, len: u64) {
        if self.granularity == Granularity::Page {
            return;
        }
        let from = offset / LINE as u64 * LINE as u64;
        for (at, dirty) in self.dirty.range(from..offset + len) {
            if let Some(last) = dirty.versions.last() {
                self.flushed.insert(*at, last.clone());
            }
        }
    }

    fn fence(&mut self, within: Option<(u64, u64)>) {
        // A cache-line fence cannot be limited to a range.
        let within = within.filter(|_| self.granularity == Granularity::Page);
        if within.is_none() {
            self.cut_off.take_if(|cut_off| cut_off.has_grown);
        }
        let range = within.map_or(0..u64::MAX, |(offset, len)| offset..offset + len);
        let durable: Vec<(u64, Box<[u8]>)> = match self.granularity {
            Granularity::Page => {
                let meant = self.dirty.range(range);
                meant.map(|(at, _)| (*at, self.last(*at))).collect()
            }
            Granularity::CacheLine => std::mem::take(&mut self.flushed).into_iter().collect(),
        };
        for (at, bytes) in durable {
            let Some(mut dirty) = self.dirty.remove(&at) else { continue };
            self.durable_hash ^= hash(at, &dirty.durable) ^ hash(at, &bytes);
            self.durable.write(at, &bytes);
            if dirty.versions.last().is_some_and(|last| *last != bytes) {
                let kept = dirty.versions.iter().rposition(|version| *version == bytes);
                dirty.versions.drain(..=kept.unwrap_or(0));
                dirty.durable = bytes;
                self.dirty.insert(at, dirty);
            }
        }
    }

    fn last(&self, at: u64) -> Box<[u8]> {
        self.now.unit(at, self.granularity.unit())
    }

    /// Returns the offset of each dirty page or cache line, with its number of versions.
    pub fn dirty(&self) -> Vec<(u64, usize)> {
        self.dirty.iter().map(|(at, dirty)| (*at, dirty.versions.len())).collect()
    }

    /// Returns the durable image and its hash.
    pub fn durable(&self) -> (Pages, u64) {
        (self.durable.clone(), self.durable_hash)
    }

    /// Adds truncated pages back to a crash image, if a crash could still undo the truncation.
    /// Returns the value to XOR into the image's hash.
    pub fn restore_truncated(&self, image: &mut Pages) -> Option<u64> {
        let cut_off = &self.cut_off.as_ref()?.pages;
        image.grow(cut_off.len);
        image.pages.extend(cut_off.pages.iter().map(|(at, page)| (*at, page.clone())));
        Some(hash(cut_off.len, b"put back"))
    }

    /// Writes one version of the dirty page or cache line at `at` into a crash image. To simulate a
    /// torn write, word `i` is written only if bit `i % 64` of `mask` is set. Returns the value to
    /// XOR into the image's hash.
    pub fn put(&self, image: &mut Pages, at: u64, version: usize, mask: u64) -> u64 {
        let Some(dirty) = self.dirty.get(&at) else { return 0 };
        let mut bytes = dirty.durable.clone();
        let version = dirty.versions[version].chunks(8);
        for (index, (to, from)) in bytes.chunks_mut(8).zip(version).enumerate() {
            if mask >> (index % 64) & 1 == 1 {
                to.copy_from_slice(from);
            }
        }
        image.write(at, &bytes);
        hash(at, &dirty.durable) ^ hash(at, &bytes)
    }
}

/// Compares call sites by value, since the compiler may emit several `Location`s for one site.
fn same_site(a: Site, b: Site) -> bool {
    (a.file(), a.line(), a.column()) == (b.file(), b.line(), b.column())
}

fn hash(at: u64, bytes: &[u8]) -> u64 {
    bytes.chunks(8).fold(crate::hash::mix(at), |hash, word| {
        let mut bytes = [0; 8];
        bytes[..word.len()].copy_from_slice(word);
        crate::hash::mix(hash ^ u64::from_le_bytes(bytes))
    })
}
