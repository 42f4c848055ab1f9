//! Vector set storage. An element's number is its index in the first list, so removal swaps in the
//! last element.
//!
//! ```text
//! element:     name length u16 | name | body
//! body:        vector | 1 and the attributes, if any
//! second list: `n` name -> number u32, the partitions under `ix`, attribute columns under `v`
//! words:       format (4 words) | number of elements with attributes
//! ```

use std::borrow::Cow;

use cairn_store::{Edit, Result, Store, Tree, Value};

use super::quantized::VectorFormat;
use super::{attribute_columns, bytes, corrupt_value};
use crate::base::failure::{Failure, Outcome};
use crate::values::vectors::{Metric, Partitions, VectorId};

const NAME: u8 = b'n';
/// Maximum size of an element's vector and attributes. Removing an element copies the last one into
/// its place, and that copy must fit even in a full pool.
const BODY_BYTES_MAX: usize = 1 << 20;

pub(super) fn partitions(format: VectorFormat) -> Partitions {
    Partitions { prefix: *b"ix", dimensions: format.dimensions, metric: Metric::Cosine }
}

pub(super) fn format_of(tree: &Tree<'_>) -> Result<VectorFormat> {
    let [words @ .., _, _, _] = tree.words()?;
    VectorFormat::from_words(words).ok_or_else(corrupt_value)
}

pub(crate) fn body(mut vector: Vec<u8>, attributes: Option<&[u8]>) -> Vec<u8> {
    if let Some(attributes) = attributes {
        vector.push(1);
        vector.extend_from_slice(attributes);
    }
    vector
}

/// Splits an element's body into its vector and attributes.
pub(super) fn split(format: VectorFormat, body: &[u8]) -> (&[u8], Option<&[u8]>) {
    let (vector, rest) = body.split_at(format.vector_bytes().min(body.len()));
    (vector, rest.get(1..))
}

pub(super) fn check(format: VectorFormat, name: &[u8], body: &[u8]) -> Outcome {
    Store::check_name(name)?;
    if body.len() > BODY_BYTES_MAX {
        return Err(Failure::reply("ERR a vector and its attributes are limited to 1 MiB"));
    }
    let is_vector = format.is_vector(split(format, body).0);
    if is_vector { Ok(()) } else { Err(Failure::reply("ERR invalid vector specification")) }
}

fn name_key(name: &[u8]) -> Vec<u8> {
    [&[NAME], name].concat()
}

fn number_in(value: &[u8]) -> Result<u32> {
    value.try_into().map(u32::from_le_bytes).map_err(|_| corrupt_value())
}

#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    pub(crate) number: u32,
    value: Value<'a>,
    name_end: u64,
    vector_end: u64,
}

impl<'a> Element<'a> {
    #[inline]
    pub(super) fn read(format: VectorFormat, number: u32, value: Value<'a>) -> Result<Element<'a>> {
        let len = bytes(value, 0..2)?;
        let name_end = 2 + u64::from(u16::from_le_bytes([len[0], len[1]]));
        let vector_end = name_end + format.vector_bytes() as u64;
        (vector_end <= value.len())
            .then_some(Element { number, value, name_end, vector_end })
            .ok_or_else(corrupt_value)
    }

    pub(crate) fn len_bytes(&self) -> u64 {
        self.value.len()
    }

    pub(crate) fn name(&self) -> Result<Cow<'a, [u8]>> {
        bytes(self.value, 2..self.name_end)
    }

    #[inline]
    pub(crate) fn vector(&self) -> Result<Cow<'a, [u8]>> {
        bytes(self.value, self.name_end..self.vector_end)
    }

    pub(crate) fn attributes(&self) -> Result<Option<Cow<'a, [u8]>>> {
        self.has_attributes()
            .then(|| bytes(self.value, self.vector_end + 1..self.value.len()))
            .transpose()
    }

    pub(super) fn body(&self) -> Result<Cow<'a, [u8]>> {
        bytes(self.value, self.name_end..self.value.len())
    }

    fn has_attributes(&self) -> bool {
        self.value.len() > self.vector_end
    }
}

#[derive(Clone, Copy)]
pub(crate) struct VectorSet<'a> {
    pub(crate) format: VectorFormat,
    pub(super) tree: Tree<'a>,
}

impl<'a> VectorSet<'a> {
    pub(crate) fn len(&self) -> u64 {
        self.tree.len()
    }

    /// Returns the number of elements that have attributes.
    pub(crate) fn attribute_count(&self) -> Result<u64> {
        Ok(self.tree.words()?[4])
    }

    pub(crate) fn at(&self, number: u32) -> Result<Element<'a>> {
        Element::read(
            self.format,
            number,
            self.tree.element(number.into())?.ok_or_else(corrupt_value)?,
        )
    }

    pub(crate) fn get(&self, name: &[u8]) -> Result<Option<Element<'a>>> {
        self.tree.named(&name_key(name))?.map(|value| self.at(number_in(value)?)).transpose()
    }

    /// Calls `each` with the names and numbers in order, starting at `from`, until it returns
    /// `false`.
    pub(crate) fn names_from(
        &self,
        from: &[u8],
        each: &mut dyn FnMut(&'a [u8], u32) -> Result<bool>,
    ) -> Result<()> {
        self.tree.named_from(&name_key(from), false, &mut |name, value| match name {
            [NAME, name @ ..] => each(name, number_in(value)?),
            _ => Ok(false),
        })
    }

    /// Verifies the partitions against the elements, and returns the number of indexed vectors.
    #[cfg(test)]
    pub(crate) fn indexed(&self) -> Result<u64> {
        partitions(self.format).check(&self.tree, &source(self.format))
    }
}

fn source(format: VectorFormat) -> impl Fn(&Tree<'_>, VectorId, &mut Vec<f32>) -> Result<()> {
    move |tree, id, out| {
        let vector = VectorSet { format, tree: *tree }.at(id.number)?.vector()?;
        format.push_direction(&vector, out);
        Ok(())
    }
}

fn index(edit: &mut Edit<'_>, format: VectorFormat, number: u32) -> Result<()> {
    partitions(format).insert(edit, VectorId { number, part: 0 }, &source(format))
}

fn unindex(edit: &mut Edit<'_>, format: VectorFormat, number: u32) -> Result<()> {
    partitions(format).remove(edit, VectorId { number, part: 0 }, &source(format)).map(drop)
}

fn set_words(edit: &mut Edit<'_>, format: VectorFormat, with_attributes: u64) -> Result<()> {
    let [dimensions, input, quantization, links] = format.words();
    edit.set_words([dimensions, input, quantization, links, with_attributes, 0, 0])
}

pub(super) fn put(
    edit: &mut Edit<'_>,
    format: VectorFormat,
    name: &[u8],
    body: &[u8],
) -> Result<bool> {
    let (set, (vector, attributes)) =
        (VectorSet { format, tree: edit.tree()? }, split(format, body));
    let element = [&(name.len() as u16).to_le_bytes(), name, body].concat();
    let with_attributes = set.attribute_count()?.saturating_add(attributes.is_some().into());
    let Some(old) = set.get(name)? else {
        let number = u32::try_from(set.len()).map_err(|_| corrupt_value())?;
        edit.list_push_back(&element)?;
        edit.put_named(&name_key(name), &number.to_le_bytes())?;
        set_words(edit, format, with_attributes)?;
        if number == 0 {
            attribute_columns::create(edit)?;
        }
        attribute_columns::put(edit, number, attributes, true)?;
        return index(edit, format, number).map(|()| true);
    };
    let (number, moves, had_attributes) =
        (old.number, *old.vector()? != *vector, old.has_attributes());
    if moves {
        unindex(edit, format, number)?;
    }
    edit.list_set(number.into(), &element)?;
    attribute_columns::put(edit, number, attributes, false)?;
    if moves {
        index(edit, format, number)?;
    }
    set_words(edit, format, with_attributes.saturating_sub(had_attributes.into())).map(|()| false)
}

pub(super) fn remove(edit: &mut Edit<'_>, format: VectorFormat, name: &[u8]) -> Result<()> {
    let set = VectorSet { format, tree: edit.tree()? };
    let Some(old) = set.get(name)? else { return Ok(()) };
    let with_attributes = set.attribute_count()?.saturating_sub(old.has_attributes().into());
    let (gap, last) = (old.number, set.len().saturating_sub(1) as u32);
    let moved = set.at(last)?;
    let (moved_name, moved) = (moved.name()?.into_owned(), moved.value.to_vec()?);
    Store::check_name(&moved_name).map_err(|_| corrupt_value())?;
    unindex(edit, format, gap)?;
    edit.remove_named(&name_key(name))?;
    if gap != last {
        unindex(edit, format, last)?;
        edit.list_set(gap.into(), &moved)?;
        edit.put_named(&name_key(&moved_name), &gap.to_le_bytes())?;
        index(edit, format, gap)?;
    }
    edit.list_remove(last.into(), 1)?;
    attribute_columns::swap_remove(edit, gap, last)?;
    set_words(edit, format, with_attributes)
}
