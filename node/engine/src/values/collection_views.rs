//! Uniform views of collections for diffs and merges: keyed or sequential.

use cairn_store::{Record, Result, Store, Tree, Type, View};

use super::equal::{Element, PAGE_ELEMENTS, page_of_list, page_of_stream};
use super::hashes_and_sets::Members;
use super::list::List;
use super::module::{ModuleType, ModuleValue};
use super::stream::Stream;
use super::zset::ZSet;
use crate::base::failure::Outcome;

/// Collections with at most this many members are compared in full, which keeps a small hash's
/// field order.
const COMPARED_WHOLE_MAX: u64 = 128;

/// The value of one element of a keyed collection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum ElementValue {
    Field {
        value: Vec<u8>,
        deadline_ms: Option<u64>,
    },
    Member,
    Score(f64),
    /// The body of an entry in a module value.
    Entry(ModuleType, Vec<u8>),
}

impl ElementValue {
    /// Returns an upper bound on the element's accounted size.
    pub(crate) fn cost(&self, name: &[u8]) -> u64 {
        match self {
            ElementValue::Field { value, .. } => Store::member_cost(name.len(), value.len() as u64),
            ElementValue::Member => Store::member_cost(name.len(), 0),
            ElementValue::Score(_) => Store::zset_member_cost(name.len()),
            ElementValue::Entry(shape, body) => shape.cost(name, body),
        }
    }
}

/// Callback for a changed name, with its old and new value.
pub(crate) type ChangeVisitor<'e> =
    dyn FnMut(&[u8], Option<ElementValue>, Option<ElementValue>) -> Outcome + 'e;

/// A hash, a set, a sorted set or a module's value.
pub(crate) enum KeyedCollection<'a> {
    /// A missing key, which is equivalent to an empty collection.
    Empty,
    Hash(Members<'a>),
    Set(Members<'a>),
    ZSet(ZSet<'a>),
    Module(ModuleValue<'a>),
}

impl<'a> KeyedCollection<'a> {
    pub(crate) fn of(view: &View<'a>, record: Option<&Record<'a>>) -> Outcome<KeyedCollection<'a>> {
        let Some(record) = record else { return Ok(KeyedCollection::Empty) };
        Ok(match record.ty() {
            Type::Hash => KeyedCollection::Hash(Members::of(view, record, Type::Hash)?),
            Type::Set => KeyedCollection::Set(Members::of(view, record, Type::Set)?),
            Type::Module => KeyedCollection::Module(ModuleValue::of(view, record)?),
            _ => KeyedCollection::ZSet(ZSet::of(view, record)?),
        })
    }

    pub(crate) fn len(&self) -> u64 {
        match self {
            KeyedCollection::Empty => 0,
            KeyedCollection::Hash(members) | KeyedCollection::Set(members) => members.len(),
            KeyedCollection::ZSet(set) => set.len(),
            KeyedCollection::Module(value) => value.len(),
        }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Outcome<Option<ElementValue>> {
        Ok(match self {
            KeyedCollection::Empty => None,
            KeyedCollection::Hash(fields) => {
                let value = fields.get(name)?.map(|value| value.to_vec()).transpose()?;
                let deadline_ms = fields.expiry_of(name)?.flatten();
                value.map(|value| ElementValue::Field { value, deadline_ms })
            }
            KeyedCollection::Set(members) => {
                members.contains(name)?.then_some(ElementValue::Member)
            }
            KeyedCollection::ZSet(set) => set.score(name)?.map(ElementValue::Score),
            KeyedCollection::Module(value) => {
                value.get(name)?.map(|body| ElementValue::Entry(value.shape, body))
            }
        })
    }

    /// Calls `each` for every name whose value differs from `old`. The order is independent of
    /// which blocks they share.
    pub(crate) fn changes_since(
        &self,
        old: &KeyedCollection<'a>,
        each: &mut ChangeVisitor<'_>,
    ) -> Outcome {
        for name in self.unshared_names(old)? {
            let (was, is) = (old.get(&name)?, self.get(&name)?);
            if was != is {
                each(&name, was, is)?;
            }
        }
        for name in old.unshared_names(self)? {
            if self.get(&name)?.is_none() {
                each(&name, old.get(&name)?, None)?;
            }
        }
        Ok(())
    }

    fn unshared_names(&self, other: &KeyedCollection<'a>) -> Outcome<Vec<Vec<u8>>> {
        let mut names = Vec::new();
        let mut push = |name: &[u8]| {
            names.push(name.to_vec());
            true
        };
        match (self, self.large_tree().zip(other.large_tree())) {
            (_, Some((own, other))) => {
                own.for_each_unshared(&other, &mut |it| Ok(push(&it.key()?)))?
            }
            (KeyedCollection::Empty, _) => {}
            (KeyedCollection::Hash(all) | KeyedCollection::Set(all), _) => {
                all.for_each(&mut |it, _| Ok(push(it)))?
            }
            (KeyedCollection::ZSet(set), _) => set.for_each(&mut |name, _| Ok(push(name)))?,
            (KeyedCollection::Module(value), _) => value.for_each(&mut |name, _| Ok(push(name)))?,
        }
        Ok(names)
    }

    fn large_tree(&self) -> Option<Tree<'a>> {
        match self {
            KeyedCollection::Hash(Members::Tree(tree))
            | KeyedCollection::Set(Members::Tree(tree))
            | KeyedCollection::ZSet(ZSet::Tree(tree)) => {
                (tree.len() > COMPARED_WHOLE_MAX).then_some(*tree)
            }
            _ => None,
        }
    }
}

/// The elements of a list, or the entries of a stream.
pub(crate) enum Sequence<'a> {
    Empty,
    List(List<'a>),
    Stream(Stream<'a>),
}

impl<'a> Sequence<'a> {
    pub(crate) fn of(view: &View<'a>, record: Option<&Record<'a>>) -> Outcome<Sequence<'a>> {
        Ok(match record {
            None => Sequence::Empty,
            Some(record) if record.ty() == Type::List => Sequence::List(List::of(view, record)?),
            Some(record) => Sequence::Stream(Stream::of(view, record)?),
        })
    }

    pub(crate) fn len(&self) -> u64 {
        match self {
            Sequence::Empty => 0,
            Sequence::List(list) => list.len(),
            Sequence::Stream(stream) => stream.len(),
        }
    }

    /// Returns the elements from index `from` on.
    pub(crate) fn elements(&self, from: u64) -> impl Iterator<Item = Result<Element<'a>>> {
        (from..self.len()).step_by(PAGE_ELEMENTS as usize).flat_map(move |from| {
            let page = match self {
                Sequence::Empty => Ok(Vec::new()),
                Sequence::List(list) => page_of_list(list, from),
                Sequence::Stream(stream) => page_of_stream(stream, from),
            };
            page.map_or_else(|error| vec![Err(error)], |page| page.into_iter().map(Ok).collect())
        })
    }

    /// Like `elements`, but returns owned copies.
    pub(crate) fn copies(&self, from: u64) -> Result<Vec<Vec<u8>>> {
        self.elements(from).map(|element| element?.value().to_vec()).collect()
    }

    /// Returns the length of the common prefix.
    pub(crate) fn common_prefix_len(&self, other: &Sequence<'a>) -> Result<u64> {
        let mut count = 0;
        for (own, other) in self.elements(0).zip(other.elements(0)) {
            if !own?.equals(&other?)? {
                break;
            }
            count += 1;
        }
        Ok(count)
    }
}
