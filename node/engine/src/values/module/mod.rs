//! The types that modules add to Redis. They share one type of the store, and each is a set of named entries.
//!
//! The arms here are their table. Dumps, comparisons and merges know an entry only as a name with a body of bytes.

pub(crate) mod quantized;
pub(crate) mod similar;
pub(crate) mod suggestions;
pub(crate) mod vector_set;

use std::borrow::Cow;
use std::ops::Range;

use cairn_protocol::WireError;
use cairn_store::{Edit, Encoding, Record, Result, Store, StoreError, Tree, Type, Value, View};

use crate::base::failure::Outcome;
use quantized::Format;
use suggestions::Suggestions;
use vector_set::VectorSet;

/// The type of a value, with all that its entries must have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    Vectors(Format),
    Suggestions,
}

/// Is shown the name and the body of an entry; `false` ends the walk.
pub(crate) type EachEntry<'e> = dyn FnMut(&[u8], &[u8]) -> Result<bool> + 'e;

impl Shape {
    pub(crate) fn encoding(self) -> Encoding {
        match self {
            Shape::Vectors(_) => Encoding::VectorSet,
            Shape::Suggestions => Encoding::Suggestions,
        }
    }

    /// Refuses an entry that [`Shape::put`] cannot take.
    pub(crate) fn check(self, name: &[u8], body: &[u8]) -> Outcome {
        match self {
            Shape::Vectors(format) => vector_set::check(format, name, body),
            Shape::Suggestions => suggestions::check(name, body),
        }
    }

    /// The content of a key without its entries.
    pub(crate) fn key_cost(self, key_len: usize) -> u64 {
        let index_bytes = match self {
            Shape::Vectors(format) => vector_set::partitions(format).added_bytes(),
            Shape::Suggestions => 0,
        };
        Store::cost(key_len, 0) + 2 * Store::list_cost() + index_bytes
    }

    /// About the content that an entry adds, and rather too much.
    pub(crate) fn cost(self, name: &[u8], body: &[u8]) -> u64 {
        let index_bytes = match self {
            Shape::Vectors(format) => format.dimensions as u64 / 4 + 64,
            Shape::Suggestions => name.len() as u64,
        };
        let [name, body] = [name, body].map(|bytes| bytes.len() as u64);
        Store::element_cost(name + body + 8) + Store::element_cost(name + 8) + index_bytes
    }

    /// Adds an entry, or replaces it; says whether it is new.
    pub(crate) fn put(self, edit: &mut Edit<'_>, name: &[u8], body: &[u8]) -> Result<bool> {
        match self {
            Shape::Vectors(format) => vector_set::put(edit, format, name, body),
            Shape::Suggestions => suggestions::put(edit, name, body),
        }
    }

    /// Removes an entry, if it is there.
    pub(crate) fn remove(self, edit: &mut Edit<'_>, name: &[u8]) -> Result<()> {
        match self {
            Shape::Vectors(format) => vector_set::remove(edit, format, name),
            Shape::Suggestions => suggestions::remove(edit, name),
        }
    }

    /// A body for people: the vector or the score, and behind it the attributes or the payload.
    pub(crate) fn text(self, body: &[u8]) -> Vec<u8> {
        let (head, rest) = match self {
            Shape::Vectors(format) => {
                let (vector, attributes) = vector_set::split(format, body);
                (format!("{:?}", format.numbers(vector)), attributes.unwrap_or_default())
            }
            Shape::Suggestions => {
                let (score, payload) = suggestions::split(body);
                (score.to_string(), payload)
            }
        };
        [head.as_bytes(), if rest.is_empty() { b"" } else { b" " }, rest].concat()
    }
}

/// A value of one of these types. It has at least one entry.
#[derive(Clone, Copy)]
pub(crate) struct Module<'a> {
    pub(crate) shape: Shape,
    tree: Tree<'a>,
}

impl<'a> Module<'a> {
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<Module<'a>> {
        if record.ty() != Type::Module {
            return Err(WireError::WrongType.into());
        }
        let tree = view.tree(record).ok_or_else(damaged)?;
        let shape = match record.encoding() {
            Encoding::VectorSet => Shape::Vectors(vector_set::format_of(&tree)?),
            Encoding::Suggestions => Shape::Suggestions,
            _ => return Err(damaged().into()),
        };
        Ok(Module { shape, tree })
    }

    pub(crate) fn vectors(self) -> Outcome<VectorSet<'a>> {
        let Shape::Vectors(format) = self.shape else { return Err(WireError::WrongType.into()) };
        Ok(VectorSet { format, tree: self.tree })
    }

    pub(crate) fn suggestions(self) -> Outcome<Suggestions<'a>> {
        let Shape::Suggestions = self.shape else { return Err(WireError::WrongType.into()) };
        Ok(Suggestions(self.tree))
    }

    pub(crate) fn len(&self) -> u64 {
        self.tree.len()
    }

    /// The body of an entry.
    pub(crate) fn get(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.shape {
            Shape::Vectors(format) => {
                let element = VectorSet { format, tree: self.tree }.get(name)?;
                element.map(|element| Ok(element.body()?.into_owned())).transpose()
            }
            Shape::Suggestions => Suggestions(self.tree).get(name),
        }
    }

    /// Shows all entries, in an order that only their names decide.
    pub(crate) fn for_each(&self, each: &mut EachEntry<'_>) -> Result<()> {
        match self.shape {
            Shape::Vectors(format) => {
                let set = VectorSet { format, tree: self.tree };
                set.names_from(b"", &mut |name, number| each(name, &set.at(number)?.body()?))
            }
            Shape::Suggestions => Suggestions(self.tree).for_each(each),
        }
    }

    pub(crate) fn equals(&self, other: &Module<'_>) -> Result<bool> {
        let mut is_same = self.shape == other.shape && self.len() == other.len();
        self.for_each(&mut |name, body| {
            is_same = is_same && other.get(name)?.as_deref() == Some(body);
            Ok(is_same)
        })?;
        Ok(is_same)
    }
}

/// A part of an element, which is copied only if the element lies in chunks.
#[inline]
fn bytes(element: Value<'_>, range: Range<u64>) -> Result<Cow<'_, [u8]>> {
    if range.start > range.end || range.end > element.len() {
        return Err(damaged());
    }
    if let Some(bytes) = element.as_inline() {
        return Ok(Cow::Borrowed(&bytes[range.start as usize..range.end as usize]));
    }
    let mut bytes = Vec::new();
    element.read(range, |piece| bytes.extend_from_slice(piece))?;
    Ok(Cow::Owned(bytes))
}

#[cold]
fn damaged() -> StoreError {
    StoreError::corrupt("a vector set or a dictionary of suggestions that cannot be read", 0)
}
