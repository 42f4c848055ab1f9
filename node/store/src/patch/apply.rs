//! Applies a patch.

use super::{Patch, PatchHeader, Step};
use crate::blob::{Body, ChunkWriter, Chunks, Record, Type, Value};
use crate::btree::chunk_len;
use crate::collection::{Edit, ListPart};
use crate::error::Result;
use crate::heap::{Cell, Heap};
use crate::keyspace::{Db, Key};
use crate::layout::pool::{CHUNK_BYTES, HEADER};
use crate::list;
use crate::pool::Store;
use crate::value_types::Trees;

impl Store {
    /// Applies a patch to a key, even an expired one. Returns false, and changes nothing, if the
    /// patch is malformed or the key lacks the structure and length of its base.
    ///
    /// # Errors
    /// [`crate::StoreError::Full`], after which the patch may be partially applied;
    /// [`crate::StoreError::TooLong`]; [`crate::StoreError::Corrupt`].
    pub fn apply_patch(&mut self, db: Db, key: &Key<'_>, patch: Patch<'_>) -> Result<bool> {
        let Some(header) = PatchHeader::decode(patch.header) else { return Ok(false) };
        let Some(steps) = Step::decode_all(patch.steps, header.steps) else { return Ok(false) };
        let meta = header.meta;
        let base = self.get(db, key)?.filter(|record| {
            record.is_patchable()
                && record.ty().trees() == meta.ty.trees()
                && Some(record.patch_len()) == header.base_len
        });
        if base.is_some() != header.base_len.is_some()
            || meta.ty == Type::Artifact
            || !steps.iter().all(|step| step.is_valid_for(&header))
        {
            return Ok(false);
        }
        let chunks = match base.map(|base| base.value()) {
            Some(Value::Chunked(chunks)) => chunks.tree,
            _ => 0,
        };
        let base = base.map(|base| (base.at, base.meta));
        let change = |edit: &mut Edit<'_>| patch_collection(edit, &header, &steps);
        self.within(db, |store| match base {
            _ if meta.ty == Type::String => store.patch_string(db, key, chunks, &header, &steps),
            None => store.build(db, key, meta, change),
            Some((at, old_meta)) => {
                if old_meta != meta {
                    store.mark_type_used(meta.ty);
                    store.rewrite(db, key, at, meta)?;
                }
                store.edit(db, key, change).map(drop)
            }
        })?;
        Ok(true)
    }

    /// Moves the base's chunk `tree` to a new blob and changes it there.
    fn patch_string(
        &mut self,
        db: Db,
        key: &Key<'_>,
        tree: u64,
        header: &PatchHeader,
        steps: &[Step<'_>],
    ) -> Result<()> {
        self.check_lengths(key, header.string_bytes)?;
        self.recycle_for_chunks((steps.len() * CHUNK_BYTES) as u64);
        let at =
            self.write_blob(key, header.meta, &Body::Chunks { tree, len: header.string_bytes })?;
        let record = Record::read(&self.heap.mem, at)?;
        let (blob_len, cell) = (record.len(), Cell { at: record.fields_at() });
        // Changing the tree may free the old blob's root, so link the new blob even on error.
        let done = patch_chunks(&mut self.heap, cell, header, steps);
        self.heap.seal(at, blob_len)?;
        match self.link_blob(db, key, at)? {
            Some(old) if header.base_len.is_some() => self.free_blob_shallow(old)?,
            Some(old) => self.free_blob(old)?,
            None => {}
        }
        done
    }
}

/// A string that shrinks loses the chunk in which it now ends, and all later ones.
fn patch_chunks(
    heap: &mut Heap,
    cell: Cell,
    header: &PatchHeader,
    steps: &[Step<'_>],
) -> Result<()> {
    if header.base_len > Some(header.string_bytes) {
        let first = [header.string_bytes / CHUNK_BYTES as u64];
        while let Some((number, [chunk])) = Chunks::seek(&heap.mem, heap.get(cell)?, &first)? {
            let len = HEADER + chunk_len(&heap.mem, chunk)?;
            Chunks::remove(heap, cell, &number)?;
            heap.free(chunk, len)?;
        }
    }
    for step in steps {
        if let Step::PutChunk { number, bytes } = step {
            ChunkWriter { cell }.write(heap, number * CHUNK_BYTES as u64, bytes)?;
        }
    }
    Ok(())
}

fn patch_collection(edit: &mut Edit<'_>, header: &PatchHeader, steps: &[Step<'_>]) -> Result<()> {
    use ListPart::{Elements, Secondary};
    let is_scored = header.meta.ty == Type::ZSet;
    edit.set_next_number(header.next_number);
    if header.meta.ty.has_two_lists() {
        edit.set_words(header.words)?;
    }
    steps.iter().try_for_each(|step| match *step {
        Step::PutMember { name, value, deadline_ms, number } => match score(value) {
            Some(score) if is_scored => {
                // An update would keep a zero's old sign.
                if score == 0.0 {
                    edit.zset_remove(name)?;
                }
                edit.zset_put(name, score).map(drop)
            }
            _ => edit.put_numbered(name, value, deadline_ms, number),
        },
        Step::RemoveMember { name } if is_scored => edit.zset_remove(name).map(drop),
        Step::RemoveMember { name } => edit.remove(name).map(drop),
        Step::InsertElement { list: Elements, index, element } => edit.list_insert(index, element),
        Step::InsertElement { list: Secondary, index, element } => {
            let heap = &edit.store.heap;
            let index = index.min(list::len(&heap.mem, heap.get(edit.order_cell())?)?);
            edit.with_element(Secondary, element, |list, item| list.insert(index, item))
        }
        Step::RemoveElements { list: Elements, index, count } => edit.list_remove(index, count),
        Step::RemoveElements { list: Secondary, index, count } => {
            edit.change_list(Secondary, |list| list.remove(index, count))
        }
        // Only valid for strings.
        Step::PutChunk { .. } => Ok(()),
    })
}

fn score(value: &[u8]) -> Option<f64> {
    value.try_into().ok().map(f64::from_le_bytes).filter(|score| !score.is_nan())
}

impl Step<'_> {
    /// Whether the value has the structure that the step changes.
    fn is_valid_for(&self, header: &PatchHeader) -> bool {
        use Trees::{Fields, List, Members, Scored, TwoLists};
        match (*self, header.meta.ty.trees()) {
            (Step::PutMember { .. }, Fields) => true,
            (Step::PutMember { deadline_ms: None, number: None, .. }, Members) => true,
            (Step::PutMember { value, .. }, Scored) => score(value).is_some(),
            (Step::RemoveMember { .. }, Members | Fields | Scored) => true,
            (Step::InsertElement { list, .. } | Step::RemoveElements { list, .. }, trees) => {
                trees == TwoLists || trees == List && list == ListPart::Elements
            }
            (Step::PutChunk { number, bytes }, Trees::None) => {
                let start = number.saturating_mul(CHUNK_BYTES as u64);
                start.saturating_add(bytes.len() as u64) <= header.string_bytes
            }
            _ => false,
        }
    }
}
