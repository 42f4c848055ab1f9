//! Types that Redis provides through modules. They share one store type, and each is a set of named
//! entries.
//!
//! This file dispatches on the type. Dumps, diffs and merges see an entry only as a name and an
//! opaque body.

pub(crate) mod attribute;
pub(crate) mod attribute_columns;
pub(crate) mod quantized;
pub(crate) mod suggestions;
pub(crate) mod vector_search;
pub(crate) mod vector_set;

use std::borrow::Cow;
use std::ops::Range;

use cairn_protocol::WireError;
use cairn_protocol::compat::Rule;
use cairn_store::{Edit, Encoding, Record, Result, Store, StoreError, Tree, Type, Value, View};

use crate::base::failure::Outcome;
use quantized::VectorFormat;
use suggestions::Suggestions;
use vector_set::VectorSet;

/// A module type, with the parameters that its entries share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ModuleType {
    Vectors(VectorFormat),
    Suggestions,
}

/// Callback for an entry's name and body. Returns `false` to stop.
pub(crate) type EntryVisitor<'e> = dyn FnMut(&[u8], &[u8]) -> Result<bool> + 'e;

impl ModuleType {
    pub(crate) fn encoding(self) -> Encoding {
        match self {
            ModuleType::Vectors(_) => Encoding::VectorSet,
            ModuleType::Suggestions => Encoding::Suggestions,
        }
    }

    /// Validates an entry for [`ModuleType::put`].
    pub(crate) fn check(self, name: &[u8], body: &[u8]) -> Outcome {
        match self {
            ModuleType::Vectors(format) => vector_set::check(format, name, body),
            ModuleType::Suggestions => suggestions::check(name, body),
        }
    }

    /// Returns the accounted size of a key without its entries.
    pub(crate) fn key_cost(self, key_len: usize) -> u64 {
        let index_bytes = match self {
            ModuleType::Vectors(format) => vector_set::partitions(format).added_bytes(),
            ModuleType::Suggestions => 0,
        };
        Store::cost(key_len, 0) + 2 * Store::list_cost() + index_bytes
    }

    /// Returns a conservative estimate of an entry's accounted size.
    pub(crate) fn cost(self, name: &[u8], body: &[u8]) -> u64 {
        let index_bytes = match self {
            ModuleType::Vectors(format) => format.dimensions as u64 / 4 + 64,
            ModuleType::Suggestions => name.len() as u64,
        };
        let [name, body] = [name, body].map(|bytes| bytes.len() as u64);
        Store::element_cost(name + body + 8) + Store::element_cost(name + 8) + index_bytes
    }

    /// Like [`ModuleType::cost`], including what the pool's engine version derives from the entry.
    pub(crate) fn cost_in(self, store: &Store, name: &[u8], body: &[u8]) -> u64 {
        let column_bytes = match self {
            ModuleType::Vectors(format) if store.supports(Rule::AttributeColumns) => {
                attribute_columns::cost(vector_set::split(format, body).1.unwrap_or_default())
            }
            _ => 0,
        };
        self.cost(name, body) + column_bytes
    }

    /// Adds or replaces an entry, and returns whether it is new.
    pub(crate) fn put(self, edit: &mut Edit<'_>, name: &[u8], body: &[u8]) -> Result<bool> {
        match self {
            ModuleType::Vectors(format) => vector_set::put(edit, format, name, body),
            ModuleType::Suggestions => suggestions::put(edit, name, body),
        }
    }

    /// Removes an entry, if it exists.
    pub(crate) fn remove(self, edit: &mut Edit<'_>, name: &[u8]) -> Result<()> {
        match self {
            ModuleType::Vectors(format) => vector_set::remove(edit, format, name),
            ModuleType::Suggestions => suggestions::remove(edit, name),
        }
    }

    /// Formats a body for display: the vector or score, then the attributes or payload.
    pub(crate) fn text(self, body: &[u8]) -> Vec<u8> {
        let (head, rest) = match self {
            ModuleType::Vectors(format) => {
                let (vector, attributes) = vector_set::split(format, body);
                (format!("{:?}", format.decode(vector)), attributes.unwrap_or_default())
            }
            ModuleType::Suggestions => {
                let (score, payload) = suggestions::split(body);
                (score.to_string(), payload)
            }
        };
        [head.as_bytes(), if rest.is_empty() { b"" } else { b" " }, rest].concat()
    }
}

/// A vector set or suggestion dictionary. It is never empty.
#[derive(Clone, Copy)]
pub(crate) struct ModuleValue<'a> {
    pub(crate) shape: ModuleType,
    tree: Tree<'a>,
}

impl<'a> ModuleValue<'a> {
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<ModuleValue<'a>> {
        if record.ty() != Type::Module {
            return Err(WireError::WrongType.into());
        }
        let tree = view.tree(record).ok_or_else(corrupt_value)?;
        let shape = match record.encoding() {
            Encoding::VectorSet => ModuleType::Vectors(vector_set::format_of(&tree)?),
            Encoding::Suggestions => ModuleType::Suggestions,
            _ => return Err(corrupt_value().into()),
        };
        Ok(ModuleValue { shape, tree })
    }

    pub(crate) fn vectors(self) -> Outcome<VectorSet<'a>> {
        let ModuleType::Vectors(format) = self.shape else {
            return Err(WireError::WrongType.into());
        };
        Ok(VectorSet { format, tree: self.tree })
    }

    pub(crate) fn suggestions(self) -> Outcome<Suggestions<'a>> {
        let ModuleType::Suggestions = self.shape else { return Err(WireError::WrongType.into()) };
        Ok(Suggestions(self.tree))
    }

    pub(crate) fn len(&self) -> u64 {
        self.tree.len()
    }

    /// Returns the body of the entry called `name`.
    pub(crate) fn get(&self, name: &[u8]) -> Result<Option<Vec<u8>>> {
        match self.shape {
            ModuleType::Vectors(format) => {
                let element = VectorSet { format, tree: self.tree }.get(name)?;
                element.map(|element| Ok(element.body()?.into_owned())).transpose()
            }
            ModuleType::Suggestions => Suggestions(self.tree).get(name),
        }
    }

    /// Calls `each` for every entry, in an order that depends only on the names.
    pub(crate) fn for_each(&self, each: &mut EntryVisitor<'_>) -> Result<()> {
        match self.shape {
            ModuleType::Vectors(format) => {
                let set = VectorSet { format, tree: self.tree };
                set.names_from(b"", &mut |name, number| each(name, &set.at(number)?.body()?))
            }
            ModuleType::Suggestions => Suggestions(self.tree).for_each(each),
        }
    }

    pub(crate) fn equals(&self, other: &ModuleValue<'_>) -> Result<bool> {
        let mut is_same = self.shape == other.shape && self.len() == other.len();
        self.for_each(&mut |name, body| {
            is_same = is_same && other.get(name)?.as_deref() == Some(body);
            Ok(is_same)
        })?;
        Ok(is_same)
    }
}

/// Returns a byte range of an element, copying only if it is stored in chunks.
#[inline]
fn bytes(element: Value<'_>, range: Range<u64>) -> Result<Cow<'_, [u8]>> {
    if range.start > range.end || range.end > element.len() {
        return Err(corrupt_value());
    }
    if let Some(bytes) = element.as_inline() {
        return Ok(Cow::Borrowed(&bytes[range.start as usize..range.end as usize]));
    }
    let mut bytes = Vec::new();
    element.read(range, |chunk| bytes.extend_from_slice(chunk))?;
    Ok(Cow::Owned(bytes))
}

#[cold]
fn corrupt_value() -> StoreError {
    StoreError::corrupt("a vector set or a dictionary of suggestions that cannot be read", 0)
}
