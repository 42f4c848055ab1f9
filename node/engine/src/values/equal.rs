//! Logical equality of values, independent of their storage.
//!
//! It ignores whether a value is packed or in trees, and the order of hash fields, set members and
//! object members.

use std::collections::BTreeMap;

use cairn_store::{Result, Value};

use super::hashes_and_sets::Members;
use super::json::{JsonType, Node};
use super::list::List;
use super::stream::group::{Consumer, Group, Groups, Pending};
use super::stream::id::StreamId;
use super::stream::{Stream, StreamMeta};
use super::zset::ZSet;
use crate::base::failure::Outcome;

/// Comparison batch sizes: elements of a list or stream, and bytes of a large string.
pub(super) const PAGE_ELEMENTS: u64 = 1024;
const PAGE_BYTES: u64 = 64 << 10;

/// A list element, or a stream entry in the plain encoding, in which equal entries have equal bytes.
pub(crate) enum Element<'a> {
    Stored(Value<'a>),
    Decoded(Vec<u8>),
}

impl Element<'_> {
    pub(crate) fn value(&self) -> Value<'_> {
        match self {
            Element::Stored(value) => *value,
            Element::Decoded(bytes) => Value::Inline(bytes),
        }
    }

    pub(crate) fn equals(&self, other: &Element<'_>) -> Result<bool> {
        same_bytes(self.value(), other.value())
    }
}

pub(super) fn same_lists<'a>(a: &List<'a>, b: &List<'a>) -> Result<bool> {
    let pages = |from| Ok([page_of_list(a, from)?, page_of_list(b, from)?]);
    Ok(a.len() == b.len() && same_pages(a.len(), pages)?)
}

pub(super) fn same_bytes(a: Value<'_>, b: Value<'_>) -> Result<bool> {
    if let (Some(a), Some(b)) = (a.as_inline(), b.as_inline()) {
        return Ok(a == b);
    }
    let (mut is_same, mut pages) = (a.len() == b.len(), [Vec::new(), Vec::new()]);
    let mut from = 0;
    while is_same && from < a.len() {
        for (value, page) in [a, b].into_iter().zip(&mut pages) {
            page.clear();
            value.read(from..from + PAGE_BYTES, |chunk| page.extend_from_slice(chunk))?;
        }
        (is_same, from) = (pages[0] == pages[1], from + PAGE_BYTES);
    }
    Ok(is_same)
}

pub(super) fn same_members(a: &Members<'_>, b: &Members<'_>) -> Outcome<bool> {
    if a.len() != b.len() {
        return Ok(false);
    }
    let has = |name: &[u8], value: Value<'_>| -> Outcome<bool> {
        let Some(other) = b.get(name)? else { return Ok(false) };
        Ok(same_bytes(value, other)? && a.expiry_of(name)? == b.expiry_of(name)?)
    };
    let mut has_all = Ok(true);
    a.for_each(&mut |name, value| {
        has_all = has(name, value);
        Ok(matches!(has_all, Ok(true)))
    })?;
    has_all
}

pub(super) fn same_scores(a: &ZSet<'_>, b: &ZSet<'_>) -> Outcome<bool> {
    let mut is_same = a.len() == b.len();
    if is_same {
        a.for_each(&mut |name, score| {
            is_same = b.score(name)? == Some(score);
            Ok(is_same)
        })?;
    }
    Ok(is_same)
}

/// Compares two sequences of `len` elements. `pages` returns a page of each, starting at an index.
fn same_pages<'a>(len: u64, pages: impl Fn(u64) -> Result<[Vec<Element<'a>>; 2]>) -> Result<bool> {
    for from in (0..len).step_by(PAGE_ELEMENTS as usize) {
        let [a, b] = pages(from)?;
        for (a, b) in a.into_iter().zip(b) {
            if !a.equals(&b)? {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

pub(super) fn page_of_list<'a>(list: &List<'a>, from: u64) -> Result<Vec<Element<'a>>> {
    let mut page = Vec::new();
    match list {
        List::Packed(packed) => {
            for element in packed.iter().skip(from as usize).take(PAGE_ELEMENTS as usize) {
                page.push(Element::Stored(Value::Inline(element?)));
            }
        }
        List::Tree(tree) => tree.elements(from, false, &mut |element| {
            page.push(Element::Stored(element));
            Ok((page.len() as u64) < PAGE_ELEMENTS)
        })?,
    }
    Ok(page)
}

pub(super) fn page_of_stream<'a>(stream: &Stream<'a>, from: u64) -> Result<Vec<Element<'a>>> {
    let mut page = Vec::new();
    stream.walk(from, PAGE_ELEMENTS, false, &mut |entry| {
        page.push(entry.to_plain()?.map_or(Element::Stored(entry.stored), Element::Decoded));
        Ok(true)
    })?;
    Ok(page)
}

/// Compares two streams. Ignores the internal numbers of groups and consumers, which depend on
/// creation order and are invisible to clients.
pub(super) fn same_streams<'a>(a: &Stream<'a>, b: &Stream<'a>) -> Result<bool> {
    let totals =
        |stream: &Stream<'_>| stream.metadata().map(|all| StreamMeta { next_group: 0, ..all });
    let pages = |from| Ok([page_of_stream(a, from)?, page_of_stream(b, from)?]);
    Ok(a.len() == b.len()
        && totals(a)? == totals(b)?
        && same_pages(a.len(), pages)?
        && same_consumer_groups(a, b)?)
}

/// Compares the consumer groups of two streams with equal group counts. A packed stream has none.
pub(super) fn same_consumer_groups(a: &Stream<'_>, b: &Stream<'_>) -> Result<bool> {
    let (Some(a), Some(b)) = (a.groups(), b.groups()) else { return Ok(true) };
    let mut is_same = true;
    a.each_group(&mut |(name, own)| {
        is_same = match b.group(name)? {
            Some(other) => same_groups((a, own), (b, other))?,
            None => false,
        };
        Ok(is_same)
    })?;
    Ok(is_same)
}

fn same_groups((a, own): (Groups<'_>, Group), (b, other): (Groups<'_>, Group)) -> Result<bool> {
    let mut is_same =
        other == Group { number: other.number, next_consumer: other.next_consumer, ..own };
    if is_same {
        a.each_consumer(own.number, &mut |(name, consumer)| {
            let theirs = b.consumer(other.number, name)?;
            is_same = theirs.is_some_and(|it| it == Consumer { number: it.number, ..consumer });
            Ok(is_same)
        })?;
    }
    if is_same {
        a.each_pending(own.number, StreamId::MIN, &mut |(id, pending)| {
            is_same = match b.pending(other.number, id)? {
                Some(it) if it == (Pending { consumer: it.consumer, ..pending }) => {
                    a.name_of(own.number, pending.consumer)?
                        == b.name_of(other.number, it.consumer)?
                }
                _ => false,
            };
            Ok(is_same)
        })?;
    }
    Ok(is_same)
}

/// Compares two JSON values. Unlike [`Node::equals`], distinguishes 1 from 1.0, as JSON.TYPE does.
pub(super) fn same_nodes(a: &Node<'_>, b: &Node<'_>) -> Result<bool> {
    if a.kind() != b.kind() || a.len() != b.len() {
        return Ok(false);
    }
    match a.kind() {
        JsonType::Array => {
            for (a, b) in a.children().zip(b.children()) {
                if !same_nodes(&a?, &b?)? {
                    return Ok(false);
                }
            }
        }
        JsonType::Object => {
            let others = b.entries().collect::<Result<BTreeMap<_, _>>>()?;
            for member in a.entries() {
                let (name, own) = member?;
                if !others.get(&*name).map_or(Ok(false), |other| same_nodes(&own, other))? {
                    return Ok(false);
                }
            }
        }
        _ => return a.equals(b),
    }
    Ok(true)
}
