//! Pool statistics collected during a check, for `cairn inspect`.

use crate::blob::{Encoding, Type};
use crate::keyspace::Db;
use crate::layout::pool::{CLASS_BYTES, SLAB, kind, trie};
use std::collections::BTreeMap;

/// Buckets in the trie depth histogram. The last includes all deeper leaves.
pub const DEPTHS: usize = 12;

/// Totals for a group of blocks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tally {
    /// Number of blocks.
    pub blocks: u64,
    /// Bytes that the blocks actually use.
    pub used_bytes: u64,
    /// Bytes allocated, rounded up to size classes.
    pub bytes: u64,
}

/// Statistics for one database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DatabaseShape {
    /// The database's number.
    pub db: Db,
    /// Number of non-empty hash slots.
    pub slots: u64,
    /// Number of keys.
    pub keys: u64,
    /// Keys with a TTL.
    pub deadlines: u64,
    /// Size of the keys and values, as charged to the memory limit.
    pub bytes: u64,
}

/// Statistics for the keys of one type and encoding.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TypeShape {
    /// Number of keys.
    pub keys: u64,
    /// Keys whose values are in trees rather than inline.
    pub trees: u64,
    /// Elements in those trees.
    pub tree_elements: u64,
    /// Size of the keys and values, as charged to the memory limit.
    pub bytes: u64,
}

/// Slab usage of one size class.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ClassUse {
    /// Block size, in bytes.
    pub block_bytes: u64,
    /// Number of slabs assigned to the class.
    pub slabs: u64,
    /// Total number of blocks in those slabs.
    pub capacity: u64,
    /// Blocks used by live data, including dropped trees.
    pub live: u64,
    /// Blocks retained only for snapshots.
    pub kept: u64,
    /// Allocated blocks that nothing references.
    pub leaked: u64,
}

impl ClassUse {
    /// Returns the number of free blocks.
    pub fn free(&self) -> u64 {
        self.capacity.saturating_sub(self.live + self.kept + self.leaked)
    }

    /// Returns the total size of the class's slabs.
    pub fn slab_bytes(&self) -> u64 {
        self.slabs * SLAB
    }
}

/// Statistics of a pool.
#[derive(Debug, Clone, Default)]
pub struct Shape {
    /// Databases that hold keys.
    pub databases: Vec<DatabaseShape>,
    /// Totals for databases 16 and up, and for all branches.
    pub totals: crate::TableSums,
    /// Keys by type and encoding.
    pub types: BTreeMap<(Type, Encoding), TypeShape>,
    /// Live blocks by kind.
    pub kinds: [Tally; 20],
    /// The live blocks that belong to dropped trees waiting to be freed.
    pub dropped: Tally,
    /// Keys by trie depth.
    pub depths: [u64; DEPTHS],
    /// Histogram of key trie leaves by entry count.
    pub leaf_fill: [u64; trie::LEAF_ENTRIES + 1],
    /// Usage of each size class that has slabs.
    pub classes: Vec<ClassUse>,
    /// Slabs not assigned to a class.
    pub free_slabs: u64,
}

impl Shape {
    /// Bytes of slabs assigned to a class.
    pub fn slab_bytes(&self) -> u64 {
        self.classes.iter().map(ClassUse::slab_bytes).sum()
    }

    /// Returns the mean number of entries per key trie leaf.
    pub fn mean_leaf_fill(&self) -> f64 {
        let leaves: u64 = self.leaf_fill.iter().sum();
        let entries: u64 =
            (0..).zip(&self.leaf_fill).map(|(entries, leaves)| entries * leaves).sum();
        entries as f64 / leaves.max(1) as f64
    }

    pub(super) fn block(&mut self, kind: u8, used_bytes: usize, bytes: usize, dropped: bool) {
        let kinds = self.kinds.get_mut(kind as usize);
        for tally in kinds.into_iter().chain(dropped.then_some(&mut self.dropped)) {
            tally.blocks += 1;
            tally.used_bytes += used_bytes as u64;
            tally.bytes += bytes as u64;
        }
    }

    /// Records a non-empty database. Among databases with their own root block, only the largest
    /// are listed.
    pub(super) fn database(&mut self, shape: DatabaseShape) {
        const LISTED_MAX: usize = 64;
        if shape.keys == 0 {
            return;
        }
        self.databases.push(shape);
        if self.databases.len() > LISTED_MAX {
            let others = self.databases.iter().enumerate().filter(|(_, it)| it.db.is_in_table());
            if let Some((least, _)) = others.min_by_key(|(_, it)| it.bytes) {
                self.databases.remove(least);
            }
        }
    }

    pub(super) fn leaf(&mut self, entries: usize, depth: usize) {
        self.leaf_fill[entries.min(trie::LEAF_ENTRIES)] += 1;
        self.depths[depth.min(DEPTHS - 1)] += entries as u64;
    }

    pub(super) fn key(&mut self, ty: Type, encoding: Encoding, bytes: u64, elements: Option<u64>) {
        let shape = self.types.entry((ty, encoding)).or_default();
        shape.keys += 1;
        shape.bytes += bytes;
        shape.trees += u64::from(elements.is_some());
        shape.tree_elements += elements.unwrap_or(0);
    }

    /// Returns the entry for `class`, creating it if needed.
    pub(super) fn class(&mut self, class: u8) -> &mut ClassUse {
        let block_bytes = u64::from(CLASS_BYTES[class as usize]);
        let at = match self.classes.binary_search_by_key(&block_bytes, |class| class.block_bytes) {
            Ok(at) => at,
            Err(at) => {
                self.classes.insert(at, ClassUse { block_bytes, ..ClassUse::default() });
                at
            }
        };
        &mut self.classes[at]
    }
}

/// Returns the display name of a block kind.
pub fn kind_name(kind: usize) -> &'static str {
    const NAMES: [(u8, &str); 19] = [
        (kind::ROOT, "root"),
        (kind::SLOTS_HIGH, "slots, upper level"),
        (kind::SLOTS_LOW, "slots, lower level"),
        (kind::DIRECTORY, "trie directories"),
        (kind::LEAF, "trie leaves"),
        (kind::BLOB, "blobs: keys, members, values"),
        (kind::CHUNK, "chunks of long values"),
        (kind::TREE_LEAF, "B+tree leaves"),
        (kind::TREE_INNER, "B+tree inner nodes"),
        (kind::DROPPED, "lists of dropped trees"),
        (kind::LIST_CHUNK, "chunks of lists"),
        (kind::CATALOG, "catalogue of snapshots"),
        (kind::SNAPSHOT, "snapshots"),
        (kind::KEPT, "lists of kept blocks"),
        (kind::GARBAGE, "garbage of snapshots"),
        (kind::DERIVED, "what follows from databases"),
        (kind::TABLE, "table of databases"),
        (kind::DATABASE, "root blocks of databases"),
        (kind::FORK, "forks of databases"),
    ];
    NAMES.iter().find(|(number, _)| usize::from(*number) == kind).map_or("unknown", |(_, n)| *n)
}
