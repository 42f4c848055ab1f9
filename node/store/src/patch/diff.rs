//! Computes the patches that turn one value into another.

use std::borrow::Cow;
use std::ops::Range;

use super::list_diff::{are_equal, for_each_hunk};
use super::{Patch, PatchHeader, Step};
use crate::blob::{Encoding, Meta, Record, Type, Value};
use crate::collection::field_order::{next_number, number_of};
use crate::collection::{ListPart, Tree};
use crate::error::Result;
use crate::heap::Offset;
use crate::keyspace::View;
use crate::layout::pool::CHUNK_BYTES;
use crate::list;
use crate::persist::Mem;
use crate::value_types::Trees;

/// A patch ends once it has this many bytes or steps. A single element is never split.
const PATCH_BYTES: usize = 30 << 10;
const PATCH_STEPS: u16 = 512;
/// A base this many times larger than the value is ignored. Removing its elements would cost more
/// than copying the value, and the two can share little.
const BASE_FACTOR_MAX: u64 = 16;

impl<'a> View<'a> {
    /// Calls `each` with the patches that recreate a [patchable](Record::is_patchable) record of
    /// this view, including its expired fields. `base` is a record, with its view, that the receiver
    /// got through patches and still holds unchanged. An equal base yields no patch.
    ///
    /// # Errors
    /// [`crate::StoreError::Corrupt`] when a block is corrupt; any error from `each`.
    pub fn patches(
        &self,
        record: &Record<'a>,
        base: Option<(View<'a>, Record<'a>)>,
        each: &mut dyn FnMut(Patch<'_>) -> Result<()>,
    ) -> Result<()> {
        // Offsets in different pools are unrelated.
        let base = base.filter(|(view, _)| std::ptr::eq(view.mem, self.mem));
        let base = base.map(|(_, base)| base).filter(|base| {
            base.is_patchable()
                && base.ty() == record.ty()
                && base.bytes() / BASE_FACTOR_MAX <= record.bytes()
        });
        let (view, base_len) = (self.at(0), base.map(|base| base.patch_len()));
        let header_of = |record: &Record<'_>| -> Result<PatchHeader> {
            let [_, words @ ..] = record.stream_fields(view.mem)?;
            let (string_bytes, next_number) = (record.value().len(), next_number(view.mem, record));
            Ok(PatchHeader {
                meta: record.meta,
                base_len,
                steps: 0,
                string_bytes,
                next_number,
                words,
            })
        };
        let mut out = PatchWriter {
            header: header_of(record)?,
            steps: Vec::new(),
            len: base_len.unwrap_or(0),
            each,
        };
        let old = base.and_then(|base| view.tree(&base));
        match (view.tree(record), record.ty().trees()) {
            (None, _) => {
                out.string(base.map_or(Value::Inline(&[]), |it| it.value()), record.value())?
            }
            (Some(new), Trees::List | Trees::TwoLists) => {
                let old = old.map(|old| old.roots).unwrap_or_default();
                out.list(view.mem, ListPart::Elements, [old.tree, new.roots.tree])?;
                out.list(view.mem, ListPart::Secondary, [old.order, new.roots.order])?;
            }
            (Some(new), _) => out.members(old, new)?,
        }
        match base.as_ref().map(header_of).transpose()? == Some(out.header) {
            true => Ok(()),
            false => out.flush(record.meta),
        }
    }
}

/// Groups steps into patches.
struct PatchWriter<'e> {
    header: PatchHeader,
    steps: Vec<u8>,
    /// The receiver's length after all steps so far.
    len: u64,
    each: &'e mut dyn FnMut(Patch<'_>) -> Result<()>,
}

impl PatchWriter<'_> {
    /// Adds a step that changes the value's length by `growth`.
    fn push(&mut self, step: Step<'_>, growth: i64) -> Result<()> {
        let meta = self.header.meta;
        let is_full = self.steps.len() >= PATCH_BYTES || self.header.steps >= PATCH_STEPS;
        // A patch must not leave a collection empty if that would delete it.
        if is_full && (self.len > 0 || meta.ty.has_two_lists()) {
            self.flush(match meta.ty {
                // An incomplete document cannot be parsed, and indexes would try. It stays a plain
                // list of chunks until the last patch.
                Type::Json => Meta { ty: Type::List, encoding: Encoding::Quicklist, ..meta },
                _ => meta,
            })?;
        }
        step.encode(&mut self.steps);
        self.header.steps = self.header.steps.saturating_add(1);
        self.len = self.len.saturating_add_signed(growth);
        Ok(())
    }

    fn flush(&mut self, meta: Meta) -> Result<()> {
        let header = PatchHeader { meta, ..self.header }.encode();
        (self.each)(Patch { header: &header, steps: &self.steps })?;
        (self.header.base_len, self.header.steps) = (Some(self.len), 0);
        self.steps.clear();
        Ok(())
    }

    /// Sends the chunks that differ. Missing chunks read as zeros, so a sparse string stays sparse.
    fn string(&mut self, old: Value<'_>, new: Value<'_>) -> Result<()> {
        let size = CHUNK_BYTES as u64;
        self.len = new.len();
        if old.as_large() == new.as_large() {
            return Ok(());
        }
        let kept_bytes = if old.len() > new.len() { new.len() / size * size } else { old.len() };
        for number in 0..new.len().div_ceil(size) {
            let (start, end) = (number * size, (number + 1) * size);
            let (had, bytes) = (read(old, start..end.min(kept_bytes))?, read(new, start..end)?);
            let is_same = std::ptr::eq(&*had, &*bytes)
                || bytes.strip_prefix(&*had).is_some_and(|rest| rest.iter().all(|byte| *byte == 0));
            if !is_same {
                self.push(Step::PutChunk { number, bytes: &bytes }, 0)?;
            }
        }
        Ok(())
    }

    /// Sends removals first, so that the receiver never holds both versions.
    fn members<'a>(&mut self, old: Option<Tree<'a>>, new: Tree<'a>) -> Result<()> {
        let mem = new.mem();
        let Some(old) = old else {
            return new.for_each(&mut |member| self.member(mem, None, member).map(|()| true));
        };
        old.for_each_unshared(&new, &mut |member| {
            let name = member.key()?;
            if new.member(&name)?.is_none() {
                self.push(Step::RemoveMember { name: &name }, -1)?;
            }
            Ok(true)
        })?;
        new.for_each_unshared(&old, &mut |member| {
            self.member(mem, old.member(&member.key()?)?, member).map(|()| true)
        })
    }

    fn member(&mut self, mem: &Mem, old: Option<Record<'_>>, new: &Record<'_>) -> Result<()> {
        let (deadline_ms, number) = (new.deadline_ms(), number_of(mem, new.at)?);
        if let Some(old) = old
            && (old.deadline_ms(), number_of(mem, old.at)?) == (deadline_ms, number)
            && are_equal(old.value(), new.value())?
        {
            return Ok(());
        }
        let (name, value) = (&*new.key()?, &*read(new.value(), 0..u64::MAX)?);
        self.push(Step::PutMember { name, value, deadline_ms, number }, old.is_none().into())
    }

    /// Sends each hunk's removal before its insertions, so that a sorted list stays sorted.
    fn list(&mut self, mem: &Mem, list: ListPart, roots: [Offset; 2]) -> Result<()> {
        let growth = i64::from(list == ListPart::Elements);
        for_each_hunk(mem, roots, &mut |count, inserted| {
            let mut index = inserted.start;
            if count > 0 {
                self.push(Step::RemoveElements { list, index, count }, -growth * count as i64)?;
            }
            if inserted.is_empty() {
                return Ok(());
            }
            list::walk(mem, roots[1], index, false, &mut |element| {
                let element = &*read(element, 0..u64::MAX)?;
                self.push(Step::InsertElement { list, index, element }, growth)?;
                index += 1;
                Ok(index < inserted.end)
            })
        })
    }
}

/// Returns a range of a value, copying it only if it is not contiguous.
fn read(value: Value<'_>, range: Range<u64>) -> Result<Cow<'_, [u8]>> {
    let mut bytes = Cow::Borrowed(&[][..]);
    value.read(range, |piece| match bytes.is_empty() {
        true => bytes = Cow::Borrowed(piece),
        false => bytes.to_mut().extend_from_slice(piece),
    })?;
    Ok(bytes)
}
