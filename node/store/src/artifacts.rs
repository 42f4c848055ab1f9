//! Artifact keys, and the scan for all artifacts that a pool references.
//!
//! A file may be deleted only when no key, snapshot, branch or pinned root references it. The
//! allocator already tracks this: a blob stays allocated while it is reachable from any of them. So
//! an artifact key's value is padded to put its blob in one fixed size class, whatever the key's
//! length, and a scan reads only the slabs of that class.

use std::sync::{Arc, Weak};

use cairn_protocol::artifact::{Artifact, KEY_BYTES_MAX};

use crate::alloc::{slab_at, slab_of, slab_record};
use crate::blob::{Record, Type};
use crate::error::{Result, StoreError};
use crate::heap::Offset;
use crate::layout::pool::blob::{ARTIFACT_BLOCK_BYTES, ARTIFACT_VALUE_BYTES, TYPE_MASK};
use crate::layout::pool::{CLASS_BYTES, SLABS_PER_EXTENT, kind};
use crate::persist::Mem;
use crate::pool::Store;

/// Slabs scanned per search step.
const SLABS_PER_STEP: u64 = 256;

/// Encodes the value of a key that references `artifact`.
pub fn value_of(artifact: &Artifact) -> Vec<u8> {
    let mut value = artifact.encode().to_vec();
    value.resize(ARTIFACT_VALUE_BYTES, 0);
    value
}

/// Rejects an artifact key so long that its blob would exceed the scanned size class.
pub(crate) fn check_key(ty: Type, key: &[u8]) -> Result<()> {
    if ty != Type::Artifact || key.len() <= KEY_BYTES_MAX {
        return Ok(());
    }
    let (len_bytes, max_bytes) = (key.len() as u64, KEY_BYTES_MAX as u64);
    Err(StoreError::TooLong { what: "the key of an artifact", len_bytes, max_bytes })
}

/// Returns the record at `at`, if that block is an artifact key's blob.
pub(crate) fn blob_at(mem: &Mem, at: Offset) -> Result<Option<Record<'_>>> {
    let [.., block_kind, aux] = mem.word(at)?.to_le_bytes();
    let is_one = block_kind == kind::BLOB && aux & TYPE_MASK == Type::Artifact as u8;
    is_one.then(|| Record::read(mem, at)).transpose()
}

impl Record<'_> {
    /// Returns the referenced artifact, or `None` if the key has another type.
    pub fn artifact(&self) -> Option<Artifact> {
        Artifact::decode(self.value().as_inline().filter(|_| self.ty() == Type::Artifact)?)
    }

    /// Returns the artifact's length, or 0 if the key has another type.
    #[inline]
    pub fn file_bytes(&self) -> u64 {
        match self.ty() {
            Type::Artifact => self.artifact().map_or(0, |artifact| artifact.len_bytes),
            _ => 0,
        }
    }
}

/// A blob that references an artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The artifact.
    pub artifact: Artifact,
    /// The artifact is only staged: no key has referenced it yet.
    pub is_staged: bool,
    at: Offset,
}

/// The progress and results of a scan for a pool's artifact references.
#[derive(Clone, Debug)]
pub struct ArtifactSearch {
    pool: Weak<Mem>,
    /// The pool's count of written references when the search began.
    puts: u64,
    next_slab: u64,
    found: Vec<Reference>,
}

impl ArtifactSearch {
    /// Returns the references found. Some may be in blobs that are about to be freed.
    pub fn found(&self) -> &[Reference] {
        &self.found
    }
}

impl Store {
    /// Whether the pool has ever referenced an artifact.
    pub fn has_artifacts(&self) -> bool {
        self.features & crate::layout::pool::ARTIFACTS != 0
    }

    /// Starts a search. If the pool is written between steps, the caller must take a pin before the
    /// first step. Otherwise a reference could move from an unscanned slab into a scanned one.
    pub fn search_artifacts(&self) -> ArtifactSearch {
        let pool = Arc::downgrade(&self.heap.mem);
        ArtifactSearch { pool, puts: self.artifact_puts, next_slab: 0, found: Vec::new() }
    }

    /// Runs one bounded step. Returns whether the search is complete.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`]: the set of referenced artifacts is then unknown.
    pub fn step_artifact_search(&self, search: &mut ArtifactSearch) -> Result<bool> {
        if !self.is_searched_by(search) {
            return Err(StoreError::corrupt("a pool that was replaced during a search", 0));
        }
        let slabs =
            if self.has_artifacts() { self.heap.alloc.extents() * SLABS_PER_EXTENT } else { 0 };
        for slab in search.next_slab..slabs.min(search.next_slab + SLABS_PER_STEP) {
            for at in self.blocks_for_artifacts(slab)? {
                search.found.extend(self.reference_at(at)?);
            }
        }
        search.next_slab += SLABS_PER_STEP;
        Ok(search.next_slab >= slabs)
    }

    /// Whether a search result is still current: no artifact key has been written since, and the
    /// references in `some` still exist.
    pub fn is_search_current(&self, search: &ArtifactSearch, some: &[Reference]) -> bool {
        let exists = |reference: &Reference| {
            let blocks = self.blocks_for_artifacts(slab_of(reference.at)?.0).ok()?;
            blocks.contains(&reference.at).then(|| self.reference_at(reference.at).ok())??
        };
        self.is_searched_by(search)
            && search.puts == self.artifact_puts
            && some.iter().all(|reference| exists(reference) == Some(*reference))
    }

    /// Returns all references in a pool that is not being written.
    ///
    /// # Errors
    /// As [`Store::step_artifact_search`].
    pub fn artifacts(&self) -> Result<Vec<Reference>> {
        let mut search = self.search_artifacts();
        while !self.step_artifact_search(&mut search)? {}
        Ok(search.found)
    }

    fn is_searched_by(&self, search: &ArtifactSearch) -> bool {
        std::ptr::eq(search.pool.as_ptr(), Arc::as_ptr(&self.heap.mem))
    }

    /// Returns a slab's allocated blocks, if its size class is the one for artifact blobs.
    fn blocks_for_artifacts(&self, slab: u64) -> Result<Vec<Offset>> {
        let in_use = self.heap.alloc.slab_in_use(slab)?;
        let is_wanted =
            |class: u8| usize::from(CLASS_BYTES[usize::from(class)]) == ARTIFACT_BLOCK_BYTES;
        let Some((class, bits)) = in_use.filter(|(class, _)| is_wanted(*class)) else {
            return Ok(Vec::new());
        };
        let taken = (0..slab_record::capacity(class))
            .filter(|index| bits[index / 64] >> (index % 64) & 1 != 0);
        Ok(taken.map(|index| slab_at(slab) + (index * ARTIFACT_BLOCK_BYTES) as u64).collect())
    }

    fn reference_at(&self, at: Offset) -> Result<Option<Reference>> {
        let Some(record) = blob_at(&self.heap.mem, at)? else { return Ok(None) };
        let artifact =
            record.artifact().ok_or(StoreError::corrupt("an artifact without an id", at))?;
        Ok(Some(Reference { artifact, is_staged: record.has_key(artifact.id.stage())?, at }))
    }
}
