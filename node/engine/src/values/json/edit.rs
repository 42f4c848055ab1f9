//! Document edits, as replaced byte ranges.
//!
//! All offsets refer to the original document. An edit within a replaced or removed value has no
//! effect.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use super::binary_encoding::{self, Header, JsonType, Number, corrupt_document};
use super::change::{DocumentChange, Splice};
use super::document::Document;
use super::node::Node;
use super::packed_arrays::{self, PackedType};
use super::parse::EncodedValue;
use super::{BYTES_MAX, DEPTH_MAX, too_deep, too_long};
use crate::base::failure::Outcome;

/// A splice in the body of a container or string.
struct Edit<'v> {
    splice: Splice<'v>,
    /// The change in the container's element count.
    more: isize,
}

/// A batch of edits to one document.
#[derive(Default)]
pub(crate) struct Edits<'v> {
    /// Keyed by the offset of the value whose body they change.
    by_owner: BTreeMap<usize, Vec<Edit<'v>>>,
    /// A replacement for the whole document.
    root: Option<Cow<'v, [u8]>>,
    new_bytes: usize,
}

impl<'v> Edits<'v> {
    /// Replaces a node. If it is replaced several times, the first wins.
    pub(crate) fn set(&mut self, node: &Node<'_>, value: &'v EncodedValue) -> Outcome {
        check_depth(node, value.depth)?;
        self.replace(node, Cow::Borrowed(&value.bytes))
    }

    pub(crate) fn set_number(&mut self, node: &Node<'_>, number: Number) -> Outcome {
        self.replace(node, encode_header(Header::Number(number)))
    }

    pub(crate) fn set_bool(&mut self, node: &Node<'_>, value: bool) -> Outcome {
        self.replace(node, encode_header(Header::Boolean(value)))
    }

    /// Empties an array or an object.
    pub(crate) fn clear(&mut self, node: &Node<'_>) -> Outcome {
        let (bytes, count) = (0, 0);
        match node.kind() {
            JsonType::Object => self.replace(node, encode_header(Header::Object { bytes, count })),
            _ => self.replace(node, encode_header(Header::Array { bytes, count })),
        }
    }

    /// Removes a node from its parent.
    pub(crate) fn remove(&mut self, node: &Node<'_>) -> Outcome {
        self.add(node.parent(), node.range_with_name(), Cow::Borrowed(&[]), -1)
    }

    /// Removes array elements. `indices` must be in bounds.
    pub(crate) fn remove_elements(&mut self, array: &Node<'_>, indices: Range<usize>) -> Outcome {
        if indices.is_empty() {
            return Ok(());
        }
        let range = offset_of(array, indices.start)?..offset_of(array, indices.end)?;
        self.add(array.offset(), range, Cow::Borrowed(&[]), -(indices.len() as isize))
    }

    /// Inserts `count` [joined](EncodedValue::joined) values at `index`, which may equal the array's
    /// length.
    pub(crate) fn insert(
        &mut self,
        array: &Node<'_>,
        index: usize,
        values: &'v EncodedValue,
        count: usize,
    ) -> Outcome {
        check_depth(array, 1 + values.depth)?;
        let at = offset_of(array, index)?;
        self.add(array.offset(), at..at, Cow::Borrowed(&values.bytes), count as isize)
    }

    /// Appends a member to an object. `name` must be new and already escaped.
    pub(crate) fn add_member(
        &mut self,
        object: &Node<'_>,
        name: &[u8],
        value: &EncodedValue,
    ) -> Outcome {
        check_depth(object, 1 + value.depth)?;
        let mut member = Vec::new();
        binary_encoding::write_string(name, &mut member);
        member.extend_from_slice(&value.bytes);
        self.push_member(object, member)
    }

    /// Copies a member from the same depth of another document, replacing `own` if there is one.
    pub(crate) fn copy(
        &mut self,
        object: &Node<'_>,
        name: &[u8],
        own: Option<Node<'_>>,
        value: &Node<'_>,
    ) -> Outcome {
        let mut bytes = Vec::new();
        if own.is_none() {
            binary_encoding::write_string(name, &mut bytes);
        }
        value.write(&mut bytes)?;
        match own {
            Some(own) => self.replace(&own, bytes.into()),
            None => self.push_member(object, bytes),
        }
    }

    /// Appends the JSON string `more` to `string`.
    pub(crate) fn append(&mut self, string: &Node<'_>, more: &'v EncodedValue) -> Outcome {
        let (end, text) = (string.range().end, Header::split(&mut &more.bytes[..])?.1);
        self.add(string.offset(), end..end, Cow::Borrowed(text), 0)
    }

    pub(super) fn push_member(&mut self, object: &Node<'_>, member: Vec<u8>) -> Outcome {
        let end = object.range().end;
        self.add(object.offset(), end..end, Cow::Owned(member), 1)
    }

    pub(super) fn replace(&mut self, node: &Node<'_>, bytes: Cow<'v, [u8]>) -> Outcome {
        if node.is_root() {
            self.root.get_or_insert(bytes);
            return Ok(());
        }
        self.add(node.parent(), node.range(), bytes, 0)
    }

    fn add(
        &mut self,
        owner: usize,
        range: Range<usize>,
        bytes: Cow<'v, [u8]>,
        more: isize,
    ) -> Outcome {
        self.new_bytes += bytes.len();
        cairn_protocol::fuel::check_size(self.new_bytes);
        if self.new_bytes > BYTES_MAX {
            return Err(too_long());
        }
        self.by_owner
            .entry(owner)
            .or_default()
            .push(Edit { splice: Splice { range, bytes }, more });
        Ok(())
    }

    /// Converts the edits into a document change, or returns `None` if there are no edits.
    pub(crate) fn finish(mut self, document: &Document<'_>) -> Outcome<Option<DocumentChange>> {
        if let Some(bytes) = self.root {
            return Ok(Some(DocumentChange::Whole(bytes.into_owned())));
        }
        if self.by_owner.is_empty() {
            return Ok(None);
        }
        let mut splices = Vec::new();
        let growth = self.rewrite(&document.root()?, &mut splices)?;
        let len = document.len_bytes().saturating_add_signed(growth);
        if growth > 0 && len > BYTES_MAX {
            return Err(too_long());
        }
        Ok(Some(DocumentChange::of(document, &splices, len)?))
    }

    /// Appends the splices for all edits within a node in offset order, including new headers for
    /// the enclosing containers. Returns the node's growth in bytes.
    fn rewrite(&mut self, node: &Node<'_>, splices: &mut Vec<Splice<'v>>) -> Outcome<isize> {
        let mut own = self.by_owner.remove(&node.offset()).unwrap_or_default();
        own.sort_by_key(|edit| (edit.splice.range.start, !edit.splice.range.is_empty()));
        own.dedup_by(|later, earlier| later.splice.range.start < earlier.splice.range.end);
        if let Header::Packed { pack, .. } = node.head {
            let splice = Splice { range: node.range(), bytes: repacked(node, pack, &own)?.into() };
            let growth = splice.growth();
            splices.push(splice);
            return Ok(growth);
        }
        let more = own.iter().map(|edit| edit.more).sum();
        let mut growth: isize = own.iter().map(|edit| edit.splice.growth()).sum();
        let head_at = splices.len();
        splices.push(Splice { range: node.offset()..node.body.at, bytes: Cow::Borrowed(&[]) });
        let mut own = own.into_iter().map(|edit| edit.splice).peekable();
        let (mut children, mut done) = (node.children(), node.body.at);
        while let Some((&inner, _)) = self.by_owner.range(done..node.range().end).next() {
            if let Some(splice) = own.next_if(|splice| splice.range.start <= inner) {
                done = done.max(splice.range.end);
                splices.push(splice);
                continue;
            }
            let holds = |child: &Node<'_>| child.range().contains(&inner);
            let child = children.find(|child| child.as_ref().map_or(true, holds));
            let child = child.ok_or_else(corrupt_document)??;
            growth += self.rewrite(&child, splices)?;
            done = child.range().end;
        }
        splices.extend(own);
        let bytes = node.head.body_bytes().saturating_add_signed(growth) as u32;
        let count = node.len().saturating_add_signed(more) as u32;
        let head = match node.head {
            Header::Object { .. } => Header::Object { bytes, count },
            Header::Array { .. } => Header::Array { bytes, count },
            _ => Header::String { bytes },
        };
        // An unchanged header must not dirty its chunk.
        splices[head_at] = match head == node.head {
            true => Splice::noop(node.offset()),
            false => Splice { range: node.offset()..node.body.at, bytes: encode_header(head) },
        };
        Ok(growth + splices[head_at].growth())
    }
}

/// Fails if replacing `node` with a value nested `levels` deep would exceed the depth limit.
pub(super) fn check_depth(node: &Node<'_>, levels: usize) -> Outcome {
    if node.depth() + levels > DEPTH_MAX { Err(too_deep()) } else { Ok(()) }
}

fn encode_header(head: Header) -> Cow<'static, [u8]> {
    let mut bytes = Vec::new();
    head.write(&mut bytes);
    Cow::Owned(bytes)
}

/// Returns the offset of an array element, or the array's end offset.
fn offset_of(array: &Node<'_>, index: usize) -> Outcome<usize> {
    if index >= array.len() {
        return Ok(array.range().end);
    }
    Ok(array.children().nth(index).ok_or_else(corrupt_document)??.offset())
}

/// Re-encodes a packed array with its edits applied. It stays packed if the new elements allow it.
fn repacked(array: &Node<'_>, pack: PackedType, edits: &[Edit<'_>]) -> Outcome<Vec<u8>> {
    let (mut body, mut done) = (Vec::new(), 0);
    let mut pending = edits.iter().map(|edit| &edit.splice).peekable();
    for child in array.children() {
        let child = child?;
        while let Some(splice) = pending.next_if(|splice| splice.range.start <= child.offset()) {
            body.extend_from_slice(&splice.bytes);
            done = splice.range.end;
        }
        if child.offset() >= done {
            child.head.write(&mut body);
        }
    }
    pending.for_each(|splice| body.extend_from_slice(&splice.bytes));
    let (mut numbers, mut out) = (Vec::new(), Vec::new());
    let pack = match packed_arrays::read_numbers(&body, &mut numbers) {
        true if pack.preserves(&numbers) => Some(pack),
        true => PackedType::narrowest_for(&numbers),
        false => None,
    };
    if let Some(pack) = pack {
        pack.write(&numbers, &mut out);
        return Ok(out);
    }
    let count = array.len().saturating_add_signed(edits.iter().map(|edit| edit.more).sum());
    Header::Array { bytes: body.len() as u32, count: count as u32 }.write(&mut out);
    out.extend_from_slice(&body);
    Ok(out)
}
