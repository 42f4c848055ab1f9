//! A value within a document.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use cairn_store::Result;

use super::binary_encoding::{Header, JsonType, Number, corrupt_document};
use super::document::Cursor;
use super::{DEPTH_MAX, escape, print};

/// A value and its position in the document.
#[derive(Clone, Copy)]
pub(crate) struct Node<'d> {
    pub(super) head: Header,
    /// A cursor at the start of the body.
    pub(super) body: Cursor<'d>,
    /// Offset of the header.
    at: u32,
    /// Offset of the name for an object member; otherwise equal to `at`.
    from: u32,
    /// Offset of the parent's header.
    parent: u32,
    /// Number of enclosing containers.
    depth: u8,
}

/// A member's escaped name and its value.
pub(crate) type Member<'d> = (Cow<'d, [u8]>, Node<'d>);

/// An escaped name, and its value in each of several objects.
type Matched<'d, const N: usize> = (Cow<'d, [u8]>, [Option<Node<'d>>; N]);

impl<'d> Node<'d> {
    #[inline]
    pub(super) fn root(mut body: Cursor<'d>) -> Result<Node<'d>> {
        Ok(Node { head: body.read_header()?, body, at: 0, from: 0, parent: 0, depth: 0 })
    }

    pub(crate) fn kind(&self) -> JsonType {
        match self.head {
            Header::Null => JsonType::Null,
            Header::Boolean(_) => JsonType::Boolean,
            Header::Number(Number::Float(_)) => JsonType::Float,
            Header::Number(_) => JsonType::Integer,
            Header::String { .. } => JsonType::String,
            Header::Array { .. } | Header::Packed { .. } => JsonType::Array,
            Header::Object { .. } => JsonType::Object,
        }
    }

    pub(crate) fn as_bool(&self) -> Option<bool> {
        if let Header::Boolean(value) = self.head { Some(value) } else { None }
    }

    pub(crate) fn number(&self) -> Option<Number> {
        if let Header::Number(number) = self.head { Some(number) } else { None }
    }

    pub(crate) fn as_f64(&self) -> Option<f64> {
        self.number().map(Number::as_f64)
    }

    /// Returns the unescaped text, if the node is a string.
    pub(crate) fn string(&self) -> Result<Option<Cow<'d, [u8]>>> {
        match self.head {
            Header::String { .. } => Ok(Some(escape::unescape(self.body_bytes()?))),
            _ => Ok(None),
        }
    }

    /// Returns the number of elements or members, or 0 for a scalar.
    pub(crate) fn len(&self) -> usize {
        match self.head {
            Header::Array { count, .. } | Header::Object { count, .. } => count as usize,
            Header::Packed { count, .. } => count.into(),
            _ => 0,
        }
    }

    /// Iterates over an array's elements or an object's values.
    pub(crate) fn children(&self) -> Children<'d> {
        Children { of: *self, next: self.body, left: self.len() }
    }

    /// Iterates over an object's members, with names still escaped.
    pub(super) fn members(&self) -> impl Iterator<Item = Result<Member<'d>>> + use<'d> {
        let mut children = self.children();
        std::iter::from_fn(move || children.next_member())
    }

    /// Iterates over an object's members, with names unescaped.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Result<Member<'d>>> + use<'d> {
        self.members().map(|member| member.map(|(name, value)| (escape::unescape(name), value)))
    }

    /// Matches up the members of several objects by name, in order of first appearance.
    pub(crate) fn zip_members<const N: usize>(
        objects: [Option<Node<'d>>; N],
    ) -> Result<Vec<Matched<'d, N>>> {
        let (mut all, mut places) = (Vec::new(), BTreeMap::new());
        for (side, object) in objects.iter().enumerate() {
            for member in object.iter().flat_map(Node::members) {
                let (name, value) = member?;
                let place = *places.entry(name.clone()).or_insert(all.len());
                all.extend((place == all.len()).then_some((name, [None; N])));
                let (_, values): &mut Matched<'d, N> = &mut all[place];
                values[side] = Some(value);
            }
        }
        Ok(all)
    }

    /// Appends the elements of a numeric array. For any other value, returns `false` and appends
    /// nothing.
    pub(crate) fn floats(&self, out: &mut Vec<f64>) -> Result<bool> {
        if let Header::Packed { pack, .. } = self.head {
            out.extend(self.body_bytes()?.chunks_exact(pack.width()).map(|bits| pack.exact(bits)));
            return Ok(true);
        }
        if self.kind() != JsonType::Array {
            return Ok(false);
        }
        let before = out.len();
        for child in self.children() {
            let Some(value) = child?.as_f64() else {
                out.truncate(before);
                return Ok(false);
            };
            out.push(value);
        }
        Ok(true)
    }

    /// Appends the value as compact JSON.
    pub(crate) fn print(&self, out: &mut Vec<u8>) -> Result<()> {
        let body = self.body_bytes()?;
        out.reserve(body.len() + body.len() / 4 + 8);
        print::compact(self.head, &body, self.depth(), out)
    }

    /// Compares two values for equality. Member order is ignored, and 1 equals 1.0.
    pub(crate) fn equals(&self, other: &Node<'_>) -> Result<bool> {
        if let (Some(one), Some(other)) = (self.number(), other.number()) {
            return Ok(one.compare(other).is_some_and(|order| order.is_eq()));
        }
        if self.kind() != other.kind() || self.len() != other.len() {
            return Ok(false);
        }
        match self.kind() {
            JsonType::Array => {
                for (one, other) in self.children().zip(other.children()) {
                    if !one?.equals(&other?)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            JsonType::Object => self.has_members_of(other),
            _ => Ok(self.head == other.head && self.body_bytes()? == other.body_bytes()?),
        }
    }

    fn has_members_of(&self, other: &Node<'_>) -> Result<bool> {
        let own = self.members().collect::<Result<BTreeMap<_, _>>>()?;
        for member in other.members() {
            let (name, value) = member?;
            match own.get(&*name) {
                Some(found) if found.equals(&value)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Returns the node's byte offset, which is unique in its document.
    pub(crate) fn offset(&self) -> usize {
        self.at as usize
    }

    /// Returns the node's byte range.
    pub(crate) fn range(&self) -> Range<usize> {
        self.offset()..self.body.at + self.head.body_bytes()
    }

    pub(crate) fn is_root(&self) -> bool {
        self.depth == 0
    }

    /// Returns the node's byte range, including a member's name.
    pub(super) fn range_with_name(&self) -> Range<usize> {
        self.from as usize..self.range().end
    }

    pub(super) fn parent(&self) -> usize {
        self.parent as usize
    }

    pub(crate) fn depth(&self) -> usize {
        self.depth.into()
    }

    #[inline]
    pub(super) fn body_bytes(&self) -> Result<Cow<'d, [u8]>> {
        { self.body }.take(self.head.body_bytes())
    }

    /// Appends the node's binary encoding.
    pub(super) fn write(&self, out: &mut Vec<u8>) -> Result<()> {
        self.head.write(out);
        { self.body }.copy(self.head.body_bytes(), out)
    }
}

/// Returns the total encoded size of `nodes`, counting duplicates.
pub(crate) fn bytes_of<'n>(nodes: impl IntoIterator<Item = &'n Node<'n>>) -> u64 {
    nodes.into_iter().map(|node| node.range().len() as u64).sum()
}

/// An iterator over a container's direct children.
#[derive(Clone)]
pub(crate) struct Children<'d> {
    of: Node<'d>,
    next: Cursor<'d>,
    left: usize,
}

impl<'d> Children<'d> {
    /// Returns the next child and its name, which is empty for an array element.
    #[inline]
    fn next_member(&mut self) -> Option<Result<Member<'d>>> {
        self.left = self.left.checked_sub(1)?;
        let member = self.read();
        if member.is_err() {
            self.left = 0;
        }
        Some(member)
    }

    #[inline]
    fn read(&mut self) -> Result<Member<'d>> {
        let from = self.next.at as u32;
        let name = match self.of.head {
            Header::Object { .. } => {
                let len = self.next.read_header()?.body_bytes();
                self.next.take(len)?
            }
            _ => Cow::Borrowed(&[][..]),
        };
        let at = self.next.at as u32;
        let head = match self.of.head {
            Header::Packed { pack, .. } => {
                Header::Number(pack.number(&self.next.take(pack.width())?))
            }
            _ => self.next.read_header()?,
        };
        let body = self.next;
        self.next.skip(head.body_bytes());
        if self.next.at > self.of.range().end || self.of.depth() >= DEPTH_MAX {
            return Err(corrupt_document());
        }
        let (parent, depth) = (self.of.at, self.of.depth + 1);
        Ok((name, Node { head, body, at, from, parent, depth }))
    }
}

impl<'d> Iterator for Children<'d> {
    type Item = Result<Node<'d>>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_member()?.map(|(_, value)| value))
    }

    /// Skips packed numbers without decoding them.
    fn nth(&mut self, skipped: usize) -> Option<Self::Item> {
        let skipped = skipped.min(self.left);
        if let Header::Packed { pack, .. } = self.of.head {
            self.next.skip(skipped * pack.width());
            self.left -= skipped;
        } else if let Some(corruption) = self.by_ref().take(skipped).find(Result::is_err) {
            return Some(corruption);
        }
        self.next()
    }
}
