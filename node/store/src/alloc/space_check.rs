//! Checks that writes will fit before they are committed: a log operation that runs out of space
//! midway stops its replica.
//!
//! The check is conservative. It counts free slabs rather than bytes, because each size class may
//! need its own slab, and counts dead blocks only once they are reusable.

use super::{Alloc, LOADS_BEFORE_GROWTH, SLABS_PER_CHANGE, Slab, slab_record};
use crate::error::Result;
use crate::layout::pool::{
    BLOCK_MAX, CLASS_BY_WORDS, CLASS_BYTES, HEADER, SLAB, SLABS_PER_EXTENT, btree, list, root,
    slots, trie,
};

/// Upper bound on the space that operations need in a pool.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Demand {
    /// Total size of the blocks.
    pub bytes: u64,
    /// Bitmask of the size classes that the blocks may have.
    classes: u128,
}

impl Demand {
    /// A demand for `bytes` in blocks of any size.
    pub const fn of_any_size(bytes: u64) -> Demand {
        Demand { bytes, classes: (1 << CLASS_BYTES.len()) - 1 }
    }

    /// A demand for `bytes` in total, made up of items whose lengths are in `lengths`. Items longer
    /// than a block are split into chunks.
    pub fn of_lengths(bytes: u64, lengths: std::ops::RangeInclusive<u64>) -> Demand {
        let class = |len: u64| CLASS_BY_WORDS[len.min(BLOCK_MAX as u64).div_ceil(8) as usize];
        let (from, to) = (class(*lengths.start()), class(*lengths.end()));
        let mut classes = (from..=to).fold(0, |mask, class| mask | 1 << class);
        if *lengths.end() > BLOCK_MAX as u64 {
            // The last chunk has whatever length is left.
            let rest = |len: u64| len % (BLOCK_MAX - HEADER) as u64 + HEADER as u64;
            let (from, to) = (class(rest(*lengths.start())), class(rest(*lengths.end())));
            let all = (1 << CLASS_BYTES.len()) - 1;
            let is_whole = to < from || lengths.end() - lengths.start() > SLAB;
            classes |= 1 << class(BLOCK_MAX as u64) | NODE_CLASSES;
            classes |= if is_whole { all } else { (from..=to).fold(0, |mask, at| mask | 1 << at) };
        }
        Demand { bytes, classes }
    }

    /// A demand for `bytes` in tree and table nodes.
    pub const fn of_nodes(bytes: u64) -> Demand {
        Demand { bytes, classes: NODE_CLASSES }
    }

    /// Returns the demand for one block of `len` bytes.
    pub fn of_block(len: usize) -> Demand {
        let class = CLASS_BY_WORDS[len.div_ceil(8)];
        Demand { bytes: u64::from(CLASS_BYTES[class as usize]), classes: 1 << class }
    }

    /// Combines two demands.
    #[must_use]
    pub fn and(self, other: Demand) -> Demand {
        let bytes = self.bytes.saturating_add(other.bytes);
        Demand { bytes, classes: self.classes | other.classes }
    }
}

/// Size classes of the nodes on the path to keys and members, and of dropped-tree records.
const NODE_CLASSES: u128 = {
    let lengths = [
        root::LEN,
        slots::HIGH_LEN,
        slots::LOW_LEN,
        trie::LEAF_LEN,
        trie::directory_len(1),
        trie::directory_len(2),
        trie::directory_len(3),
        trie::directory_len(4),
        trie::directory_len(5),
        trie::directory_len(6),
        btree::NODE_LEN,
        list::LEN,
    ];
    let (mut classes, mut at) = (0, 0);
    while at < lengths.len() {
        classes |= 1 << CLASS_BY_WORDS[lengths[at].div_ceil(8)];
        at += 1;
    }
    classes
};

/// The reserve that must remain free after a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceReserve {
    /// None: for dropping a whole database or a snapshot, which allocates almost nothing.
    None,
    /// Enough to drop a snapshot, if any exist. Deletes must leave this reserve.
    Snapshots,
    /// Enough for one change of any kind.
    OneChange,
    /// Enough for one change, plus a copy-on-write delete.
    Deletes,
}

/// Slabs reserved for deletes, on top of those for one change.
const SLABS_FOR_DELETES: u64 = 8;
/// Additional slabs reserved for dropping snapshots while any exist. Under a snapshot, a delete may
/// consume space that only dropping the snapshot releases.
pub(crate) const SLABS_FOR_SNAPSHOTS: u64 = 12;
/// Maximum pool size, in extents, for which free space is counted per class.
const SCAN_EXTENTS_MAX: u64 = 512;

impl SpaceReserve {
    fn slabs(self) -> u64 {
        match self {
            SpaceReserve::None | SpaceReserve::Snapshots => 0,
            SpaceReserve::OneChange => SLABS_PER_CHANGE as u64,
            SpaceReserve::Deletes => SLABS_PER_CHANGE as u64 + SLABS_FOR_DELETES,
        }
    }
}

/// The free space at one point in time.
#[derive(Debug, Clone)]
pub struct FreeSpace {
    /// Slabs available to any size class.
    slabs: u64,
    /// Free bytes in the partial slabs of each class.
    by_class: [u64; CLASS_BYTES.len()],
    /// Number of slabs that would be available if the pool were empty.
    slabs_if_empty: u64,
    /// Slabs reserved for dropping snapshots.
    held: u64,
}

impl FreeSpace {
    /// Whether `demand` fits and leaves the `spare` reserve.
    pub fn fits(&self, demand: &Demand, spare: SpaceReserve) -> bool {
        self.shortfall_bytes(demand, spare) == 0
    }

    /// The shortfall for `demand`, in bytes of slabs.
    pub fn shortfall_bytes(&self, demand: &Demand, spare: SpaceReserve) -> u64 {
        if self.slabs >= max_slabs(demand, spare, self.held) {
            return 0;
        }
        let lacks = |(class, free_space): (usize, &u64)| {
            demand.classes & 1 << class != 0 && *free_space < demand.bytes
        };
        let lacking = self.by_class.iter().enumerate().filter(|&class| lacks(class)).count();
        let slabs = min_slabs(demand, spare, self.held) + lacking as u64;
        slabs.saturating_sub(self.slabs) * SLAB
    }

    /// Whether `demand` would fit in an empty pool.
    pub fn fits_empty_pool(&self, demand: &Demand, spare: SpaceReserve) -> bool {
        self.slabs_if_empty >= max_slabs(demand, spare, self.held)
    }
}

/// Slabs needed for `demand` if all its blocks have one size, plus the reserves (`held` is for
/// snapshots).
fn min_slabs(demand: &Demand, spare: SpaceReserve, held: u64) -> u64 {
    // Allow for the wasted tail of slabs whose block size does not divide evenly.
    let slabs = demand.bytes.div_ceil(SLAB);
    let held = if spare == SpaceReserve::None { 0 } else { held };
    spare.slabs() + held + slabs + slabs / 16
}

/// Slabs needed for `demand` if no partial slab has space.
fn max_slabs(demand: &Demand, spare: SpaceReserve, held: u64) -> u64 {
    min_slabs(demand, spare, held) + u64::from(demand.classes.count_ones())
}

impl Alloc {
    /// Slabs known to be available to any size class: free slabs in loaded extents, plus allowed
    /// growth.
    pub(crate) fn available_slabs(&self) -> u64 {
        self.slabs_to_grow_by() + self.usable_free_slabs()
    }

    /// Whether `demand` fits in free slabs alone and leaves the `spare` reserve.
    #[inline]
    pub(crate) fn fits_free_slabs(&self, demand: &Demand, spare: SpaceReserve) -> bool {
        self.available_slabs() >= max_slabs(demand, spare, self.held_slabs)
    }

    /// The space in free slabs alone, which needs no scan.
    pub(crate) fn free_slab_space(&self) -> FreeSpace {
        let (by_class, slabs_if_empty) = ([0; _], self.extents_allowed() * SLABS_PER_EXTENT);
        FreeSpace { slabs: self.available_slabs(), by_class, slabs_if_empty, held: self.held_slabs }
    }

    /// Returns the free space. In a large pool, partial slabs are not counted.
    pub(crate) fn free_space(&self) -> FreeSpace {
        let mut free_space = self.free_slab_space();
        if self.extents() <= SCAN_EXTENTS_MAX {
            for slab in self.extents.iter().flatten().flat_map(|extent| extent.iter()) {
                if let Some((class, free)) = slab_free_space(slab) {
                    free_space.by_class[class] += free;
                }
            }
        }
        free_space
    }

    /// Whether `count` more blocks of `len` bytes fit in existing slabs of their class.
    pub(crate) fn has_free_blocks(&self, len: usize, count: usize) -> bool {
        let class = Self::class_of(len);
        let of_class = &self.classes[class];
        let mut places = 0;
        for &slab in of_class.current.iter().chain(of_class.partial.iter()) {
            let extent = self.extents.get((slab / SLABS_PER_EXTENT) as usize);
            let extent = extent.and_then(Option::as_ref);
            // The list of partial slabs may have stale entries.
            let state = extent.map(|slabs| &slabs[(slab % SLABS_PER_EXTENT) as usize]);
            if let Some(state) = state.filter(|state| state.class as usize == class) {
                places += slab_free_space(state).map_or(0, |(_, bytes)| bytes as usize);
            }
            if places >= count * CLASS_BYTES[class] as usize {
                return true;
            }
        }
        false
    }

    /// Loads a few more extents if needed, and returns whether `slabs` slabs are available.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the records of an extent are corrupt.
    pub(crate) fn has_slabs(&mut self, slabs: u64) -> Result<bool> {
        for _ in 0..LOADS_BEFORE_GROWTH {
            if self.available_slabs() >= slabs || !self.load_next()? {
                break;
            }
        }
        Ok(self.available_slabs() >= slabs)
    }

    /// Loads extents until `demand` fits or all are loaded. Returns whether it fits.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when the records of an extent are corrupt.
    pub(crate) fn find_space(
        &mut self,
        demand: &Demand,
        spare: SpaceReserve,
        is_over_limit: bool,
    ) -> Result<bool> {
        while !self.fits_free_slabs(demand, spare) {
            if !self.load_next()? {
                // Only deletes can bring a pool back under its limit, but they need free space too.
                // The extent count alone does not show that a pool is over a lowered limit, since
                // the content may fill exactly the allowed extents.
                let has_outgrown = is_over_limit || self.extents() > self.extents_allowed();
                if has_outgrown && self.is_stuck_full() {
                    self.add_emergency_extent();
                }
                return Ok(self.free_space().fits(demand, spare));
            }
        }
        Ok(true)
    }
}

/// Returns a slab's class and free bytes, if it accepts allocations.
fn slab_free_space(slab: &Slab) -> Option<(usize, u64)> {
    let class = (!slab.leaving).then(|| CLASS_BYTES.get(slab.class as usize)).flatten()?;
    let free = slab_record::capacity(slab.class) - slab.used as usize;
    Some((slab.class as usize, free as u64 * u64::from(*class)))
}
