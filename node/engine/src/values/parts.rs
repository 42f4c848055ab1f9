//! Uniform views of collections for diffs and merges: keyed or sequential.

use cairn_store::{Record, Result, Store, Tree, Type, Value, View};

use super::equal::{PAGE_ELEMENTS, page_of_list, page_of_stream, same_bytes};
use super::list::List;
use super::members::Members;
use super::module::{Module, Shape};
use super::stream::Stream;
use super::zset::ZSet;
use crate::base::failure::Outcome;

/// Collections with at most this many members are compared in full, which keeps a small hash's
/// field order.
const COMPARED_WHOLE_MAX: u64 = 128;

/// The value of one element of a keyed collection.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Part {
    Field {
        value: Vec<u8>,
        deadline_ms: Option<u64>,
    },
    Member,
    Score(f64),
    /// The body of an entry.
    Entry(Shape, Vec<u8>),
}

impl Part {
    /// Returns an upper bound on the element's accounted size.
    pub(crate) fn cost(&self, name: &[u8]) -> u64 {
        match self {
            Part::Field { value, .. } => Store::member_cost(name.len(), value.len() as u64),
            Part::Member => Store::member_cost(name.len(), 0),
            Part::Score(_) => Store::ranked_cost(name.len()),
            Part::Entry(shape, body) => shape.cost(name, body),
        }
    }
}

/// Callback for a changed name, with its old and new value.
pub(crate) type EachChange<'e> = dyn FnMut(&[u8], Option<Part>, Option<Part>) -> Outcome + 'e;

/// A hash, a set, a sorted set or a module's value.
pub(crate) enum ByName<'a> {
    /// An empty collection has no key.
    Empty,
    Hash(Members<'a>),
    Set(Members<'a>),
    ZSet(ZSet<'a>),
    Module(Module<'a>),
}

impl<'a> ByName<'a> {
    pub(crate) fn of(view: &View<'a>, record: Option<&Record<'a>>) -> Outcome<ByName<'a>> {
        let Some(record) = record else { return Ok(ByName::Empty) };
        Ok(match record.ty() {
            Type::Hash => ByName::Hash(Members::of(view, record, Type::Hash)?),
            Type::Set => ByName::Set(Members::of(view, record, Type::Set)?),
            Type::Module => ByName::Module(Module::of(view, record)?),
            _ => ByName::ZSet(ZSet::of(view, record)?),
        })
    }

    pub(crate) fn len(&self) -> u64 {
        match self {
            ByName::Empty => 0,
            ByName::Hash(members) | ByName::Set(members) => members.len(),
            ByName::ZSet(set) => set.len(),
            ByName::Module(value) => value.len(),
        }
    }

    pub(crate) fn get(&self, name: &[u8]) -> Outcome<Option<Part>> {
        Ok(match self {
            ByName::Empty => None,
            ByName::Hash(fields) => {
                let value = fields.get(name)?.map(|value| value.to_vec()).transpose()?;
                let deadline_ms = fields.deadline_of(name)?.flatten();
                value.map(|value| Part::Field { value, deadline_ms })
            }
            ByName::Set(members) => members.contains(name)?.then_some(Part::Member),
            ByName::ZSet(set) => set.score(name)?.map(Part::Score),
            ByName::Module(value) => value.get(name)?.map(|body| Part::Entry(value.shape, body)),
        })
    }

    /// Calls `each` for every name whose value differs from `old`. The order is independent of
    /// which blocks they share.
    pub(crate) fn changes_since(&self, old: &ByName<'a>, each: &mut EachChange<'_>) -> Outcome {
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

    fn unshared_names(&self, other: &ByName<'a>) -> Outcome<Vec<Vec<u8>>> {
        let mut names = Vec::new();
        let mut push = |name: &[u8]| {
            names.push(name.to_vec());
            true
        };
        match (self, self.large_tree().zip(other.large_tree())) {
            (_, Some((own, other))) => own.unshared(&other, &mut |it| Ok(push(&it.key()?)))?,
            (ByName::Empty, _) => {}
            (ByName::Hash(all) | ByName::Set(all), _) => all.for_each(&mut |it, _| Ok(push(it)))?,
            (ByName::ZSet(set), _) => set.for_each(&mut |name, _| Ok(push(name)))?,
            (ByName::Module(value), _) => value.for_each(&mut |name, _| Ok(push(name)))?,
        }
        Ok(names)
    }

    fn large_tree(&self) -> Option<Tree<'a>> {
        match self {
            ByName::Hash(Members::Tree(tree))
            | ByName::Set(Members::Tree(tree))
            | ByName::ZSet(ZSet::Tree(tree)) => (tree.len() > COMPARED_WHOLE_MAX).then_some(*tree),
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
    pub(crate) fn elements(&self, from: u64) -> impl Iterator<Item = Result<Value<'a>>> {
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
        self.elements(from).map(|element| element?.to_vec()).collect()
    }

    /// Returns the length of the common prefix.
    pub(crate) fn common_head(&self, other: &Sequence<'a>) -> Result<u64> {
        let mut count = 0;
        for (own, other) in self.elements(0).zip(other.elements(0)) {
            if !same_bytes(own?, other?)? {
                break;
            }
            count += 1;
        }
        Ok(count)
    }
}
