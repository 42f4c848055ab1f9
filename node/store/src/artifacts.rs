//! The keys of artifacts, and the search for all artifacts that a pool names.
//!
//! A file may go only when no key, snapshot, branch or pinned root names it. The allocator knows exactly that: a blob
//! stays allocated while any of them leads to it. So the value of such a key is padded until its blob has one size
//! class, whatever its key, and a search reads the slabs of that class alone.

use std::sync::{Arc, Weak};

use cairn_protocol::artifact::{Artifact, KEY_MAX};

use crate::alloc::{record, slab_at, slab_of};
use crate::blob::{Record, Type};
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::blob::{ARTIFACT_BLOCK_BYTES, ARTIFACT_VALUE_BYTES, TYPE_MASK};
use crate::layout::pool::{CLASS_BYTES, SLABS_PER_EXTENT, kind};
use crate::persist::Mem;
use crate::pool::Store;

/// The slabs that one step of a search looks at.
const SLABS_A_STEP: u64 = 256;

/// The value of a key that names `artifact`.
pub fn value_of(artifact: &Artifact) -> Vec<u8> {
    let mut value = artifact.encode().to_vec();
    value.resize(ARTIFACT_VALUE_BYTES, 0);
    value
}

/// Refuses a key with which a blob of this type would leave the size class that is searched.
pub(crate) fn check_key(ty: Type, key: &[u8]) -> Result<()> {
    if ty != Type::Artifact || key.len() <= KEY_MAX {
        return Ok(());
    }
    let (len_bytes, max_bytes) = (key.len() as u64, KEY_MAX as u64);
    Err(StoreError::TooLong { what: "the key of an artifact", len_bytes, max_bytes })
}

/// The block at `at`, if it is the blob of an artifact's key.
pub(crate) fn blob_at(mem: &Mem, at: Offset) -> Result<Option<Record<'_>>> {
    let [.., block_kind, aux] = mem.word(at)?.to_le_bytes();
    let is_one = block_kind == kind::BLOB && aux & TYPE_MASK == Type::Artifact as u8;
    is_one.then(|| Record::read(mem, at)).transpose()
}

impl Record<'_> {
    /// The artifact that the key names; None if it has another type.
    pub fn artifact(&self) -> Option<Artifact> {
        Artifact::decode(self.value().as_inline().filter(|_| self.ty() == Type::Artifact)?)
    }

    /// The length of that artifact; 0 without one.
    #[inline]
    pub fn file_bytes(&self) -> u64 {
        match self.ty() {
            Type::Artifact => self.artifact().map_or(0, |artifact| artifact.len_bytes),
            _ => 0,
        }
    }
}

/// A blob that names an artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The artifact.
    pub artifact: Artifact,
    /// The blob is a stage: no key has had the artifact yet.
    pub is_staged: bool,
    at: Offset,
}

/// A search for all references of a pool, and its result.
#[derive(Clone, Debug)]
pub struct ArtifactSearch {
    pool: Weak<Mem>,
    /// The pool's count of written references when the search began.
    puts: u64,
    next_slab: u64,
    found: Vec<Reference>,
}

impl ArtifactSearch {
    /// The references that were found. Some may be in blobs that are about to be freed.
    pub fn found(&self) -> &[Reference] {
        &self.found
    }
}

impl Store {
    /// Whether the pool has ever named an artifact.
    pub fn has_artifacts(&self) -> bool {
        self.features & crate::layout::pool::ARTIFACTS != 0
    }

    /// Begins a search. If the pool is written between its steps, the caller must take a pin before the first one: a
    /// reference could else move from a slab that is still to come into one that was searched.
    pub fn search_artifacts(&self) -> ArtifactSearch {
        let pool = Arc::downgrade(&self.heap.mem);
        ArtifactSearch { pool, puts: self.artifact_puts, next_slab: 0, found: Vec::new() }
    }

    /// Takes a short step; returns whether the search is over.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]: nobody can say then which artifacts the pool names.
    pub fn go_on_searching(&self, search: &mut ArtifactSearch) -> Result<bool> {
        if !self.is_searched_by(search) {
            return Err(StoreError::corrupt("a pool that was replaced during a search", 0));
        }
        let slabs =
            if self.has_artifacts() { self.heap.alloc.extents() * SLABS_PER_EXTENT } else { 0 };
        for slab in search.next_slab..slabs.min(search.next_slab + SLABS_A_STEP) {
            for at in self.blocks_for_artifacts(slab)? {
                search.found.extend(self.reference_at(at)?);
            }
        }
        search.next_slab += SLABS_A_STEP;
        Ok(search.next_slab >= slabs)
    }

    /// Whether a search would find no other artifacts now, as far as `some` of its references can tell.
    pub fn still_finds(&self, search: &ArtifactSearch, some: &[Reference]) -> bool {
        let is_there = |reference: &Reference| {
            let blocks = self.blocks_for_artifacts(slab_of(reference.at)?.0).ok()?;
            blocks.contains(&reference.at).then(|| self.reference_at(reference.at).ok())??
        };
        self.is_searched_by(search)
            && search.puts == self.artifact_puts
            && some.iter().all(|reference| is_there(reference) == Some(*reference))
    }

    /// All references of a pool that nobody writes to.
    ///
    /// # Errors
    /// As [`Store::go_on_searching`].
    pub fn artifacts(&self) -> Result<Vec<Reference>> {
        let mut search = self.search_artifacts();
        while !self.go_on_searching(&mut search)? {}
        Ok(search.found)
    }

    fn is_searched_by(&self, search: &ArtifactSearch) -> bool {
        std::ptr::eq(search.pool.as_ptr(), Arc::as_ptr(&self.heap.mem))
    }

    /// The allocated blocks of a slab, if it has the size class of references.
    fn blocks_for_artifacts(&self, slab: u64) -> Result<Vec<Offset>> {
        let in_use = self.heap.alloc.slab_in_use(slab)?;
        let is_wanted =
            |class: u8| usize::from(CLASS_BYTES[usize::from(class)]) == ARTIFACT_BLOCK_BYTES;
        let Some((class, bits)) = in_use.filter(|(class, _)| is_wanted(*class)) else {
            return Ok(Vec::new());
        };
        let taken =
            (0..record::capacity(class)).filter(|index| bits[index / 64] >> (index % 64) & 1 != 0);
        Ok(taken.map(|index| slab_at(slab) + (index * ARTIFACT_BLOCK_BYTES) as u64).collect())
    }

    fn reference_at(&self, at: Offset) -> Result<Option<Reference>> {
        let Some(record) = blob_at(&self.heap.mem, at)? else { return Ok(None) };
        let artifact =
            record.artifact().ok_or(StoreError::corrupt("an artifact without an id", at))?;
        Ok(Some(Reference { artifact, is_staged: record.has_key(artifact.id.stage())?, at }))
    }
}
