//! Which documents match a query.
//!
//! Each part of a query becomes the set of its documents. Of parts that must all match the one with the fewest is looked
//! up first; where the others have many, only the documents that are left are asked for them.

mod expand;
mod nearest;
mod nearness;
mod places;
mod single;

use std::collections::HashMap;

use cairn_store::{Db, Record, Tree, View};
use roaring::RoaringBitmap;

pub(crate) use nearest::{Among, Near, Reach};

use crate::base::failure::Outcome;
use crate::index::definition::{Definition, Field};
use crate::index::elements::{State, document};
use crate::index::postings::{
    DOCUMENT, MISSING, NUMERIC, Number, PLACE, TERM, behind, last_number, number_of_bits,
    ordered_bits, tag_name, term_name, term_posting, with_number,
};
use crate::keyspace::{Hold, ReadContext};
use crate::query::budget::Budget;
use crate::query::syntax::ast::{Bound, Kind, Node, TagValue};
use crate::query::text::terms::stem_term;
use crate::values::geo::{Area, Position, Shape};

/// Reading a field of a key costs as much as going through so many elements.
pub(crate) const FIELD_WORK: u64 = 32;
/// Looking for a document in an index costs as much as going through so many elements.
pub(crate) const LOOK_UP: u64 = 16;
/// Counting the names between two others costs as much as going through so many elements.
const COUNT_WORK: u64 = 8;

/// A query that is being answered.
pub(crate) struct Evaluation<'a> {
    pub(crate) view: View<'a>,
    pub(crate) db: Db,
    pub(crate) tree: Tree<'a>,
    pub(crate) definition: &'a Definition,
    pub(crate) budget: Budget,
    /// The SLOP and the INORDER of the command.
    pub(crate) slop: Option<u32>,
    pub(crate) in_order: bool,
    /// The distances that the query yields, each kind under its name.
    pub(crate) distances: Vec<(Vec<u8>, HashMap<Number, f64>)>,
}

impl<'a> Evaluation<'a> {
    /// For one command that reads.
    pub(crate) fn new(cx: &ReadContext<'a>, definition: &'a Definition, tree: Tree<'a>) -> Self {
        Evaluation {
            view: cx.view,
            db: cx.db,
            tree,
            definition,
            budget: Budget::new(cx.hold == Hold::Lock),
            slop: None,
            in_order: false,
            distances: Vec::new(),
        }
    }

    /// Counts elements that are looked at.
    #[inline]
    pub(crate) fn charge(&mut self, elements: u64) -> Outcome {
        self.budget.charge(elements)
    }

    /// The key of a document, and its record.
    pub(crate) fn key_of(&mut self, number: Number) -> Outcome<Option<(&'a [u8], Record<'a>)>> {
        self.charge(LOOK_UP)?;
        let Some((key, _)) = document(&self.tree, number)? else { return Ok(None) };
        Ok(self.view.get(self.db, &self.view.key(key))?.map(|record| (key, record)))
    }

    /// Names the distances that a part of a query may yield: a shard without a match has to know them too.
    pub(crate) fn name_distances(&mut self, node: &Node) -> Outcome {
        match &node.kind {
            Kind::VectorRange { distance_as: Some(name), .. } => {
                self.yield_distances(name, &[]);
                self.budget.step(self.distances.len() as u64)
            }
            Kind::And(parts) | Kind::Or(parts) => {
                parts.iter().try_for_each(|part| self.name_distances(part))
            }
            Kind::Not(part) | Kind::Optional(part) => self.name_distances(part),
            _ => Ok(()),
        }
    }

    /// Keeps distances for the reply, under a name.
    pub(crate) fn yield_distances(&mut self, name: &[u8], found: &[Near]) {
        let known = self.distances.iter().position(|(other, _)| other == name);
        let at = known.unwrap_or_else(|| {
            self.distances.push((name.to_vec(), HashMap::new()));
            self.distances.len() - 1
        });
        self.distances[at].1.extend(found.iter().map(|near| (near.number, near.distance)));
    }

    /// Those of the documents that a part of a query matches; the cheapest way depends on how many they are.
    pub(crate) fn narrow(&mut self, found: &RoaringBitmap, part: &Node) -> Outcome<RoaringBitmap> {
        match &part.kind {
            _ if found.is_empty() => Ok(RoaringBitmap::new()),
            Kind::VectorRange { .. } => self.within_radius(part, Among::These(found)),
            _ => match self.look_ups(part) {
                Some(each) if self.most(part)? / each.max(1) > found.len() * LOOK_UP => {
                    self.retain(found, part)
                }
                _ => Ok(self.matches(part)? & found),
            },
        }
    }

    /// VECTOR_RANGE
    fn within_radius(&mut self, part: &Node, among: Among<'_>) -> Outcome<RoaringBitmap> {
        let Kind::VectorRange { field, radius, blob, distance_as, .. } = &part.kind else {
            return Ok(RoaringBitmap::new());
        };
        let reach = Reach { count: u64::MAX, radius: Some(*radius) };
        let found = self.nearest((field, blob), among, reach)?;
        if let Some(name) = distance_as {
            self.yield_distances(name, &found);
        }
        Ok(found.iter().map(|near| near.number).collect())
    }

    /// The documents that a part of a query matches.
    pub(crate) fn matches(&mut self, node: &Node) -> Outcome<RoaringBitmap> {
        match &node.kind {
            Kind::All | Kind::Optional(_) => self.all(),
            Kind::Nothing => Ok(RoaringBitmap::new()),
            Kind::Word { word, stem } => {
                let mut found = RoaringBitmap::new();
                for term in terms_of(word, stem.as_deref()) {
                    self.add_term(node, &term, &mut found)?;
                }
                Ok(found)
            }
            Kind::Prefix(prefix) => {
                let mut from = vec![TERM];
                from.extend_from_slice(prefix);
                self.add_terms(node, &from)
            }
            Kind::Suffix(_) | Kind::Infix(_) | Kind::Wildcard(_) | Kind::Fuzzy { .. } => {
                let mut found = RoaringBitmap::new();
                for term in self.expand(&node.kind)? {
                    self.add_term(node, &term, &mut found)?;
                }
                Ok(found)
            }
            Kind::Phrase(words) => self.phrase(node, words),
            Kind::And(parts) => self.all_of(node, parts),
            Kind::Or(parts) => {
                let mut found = RoaringBitmap::new();
                for part in parts {
                    found |= self.matches(part)?;
                }
                Ok(found)
            }
            Kind::Not(part) => Ok(self.all()? - self.matches(part)?),
            Kind::Tags { field, values } => self.tags(field, values),
            Kind::Range { field, min, max } => self.range(field, *min, *max),
            Kind::Geo { field, lon, lat, radius, unit } => {
                self.near(field, *lon, *lat, radius * unit.metres())
            }
            Kind::Missing { field } => match self.definition.field(field) {
                Some((at, field)) if field.missing => self.below(&[MISSING, at as u8]),
                _ => Ok(RoaringBitmap::new()),
            },
            Kind::VectorRange { .. } => {
                self.within_radius(node, Among::AllBut(&RoaringBitmap::new()))
            }
        }
    }

    /// A field that a query names, if the index has one of this kind: whoever asks for another finds nothing.
    pub(crate) fn field(&self, name: &[u8], kind: &str) -> Option<(usize, &Field)> {
        self.definition.field(name).filter(|(_, field)| field.kind.name() == kind)
    }

    /// Shows `visit` the names that begin with this one, with what is kept under each, until it says `false`.
    pub(crate) fn walk(
        &mut self,
        prefix: &[u8],
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Outcome {
        self.walk_from(prefix, &mut |name, value| name.starts_with(prefix) && visit(name, value))
    }

    /// The same for all names from one on.
    fn walk_from(&mut self, from: &[u8], visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Outcome {
        let (tree, mut outcome, mut seen) = (self.tree, Ok(()), 0);
        tree.named_from(from, false, &mut |name, value| {
            if !visit(name, value) {
                return Ok(false);
            }
            seen += 1;
            if seen == 256 {
                outcome = self.charge(std::mem::take(&mut seen));
            }
            Ok(outcome.is_ok())
        })?;
        outcome?;
        self.charge(seen + LOOK_UP)
    }

    /// The documents at the ends of the names that begin so.
    fn below(&mut self, prefix: &[u8]) -> Outcome<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        self.walk(prefix, &mut |name, _| {
            found.extend(last_number(name));
            true
        })?;
        Ok(found)
    }

    /// Every document.
    pub(crate) fn all(&mut self) -> Outcome<RoaringBitmap> {
        let (mut found, state) = (RoaringBitmap::new(), State::of(&self.tree)?);
        if self.has_no_gaps(state)? {
            self.charge(state.documents / 1024)?;
            found.insert_range(1..=state.last as Number);
            return Ok(found);
        }
        self.walk(&[DOCUMENT], &mut |name, _| {
            found.extend(name.get(1..5).and_then(last_number));
            true
        })?;
        Ok(found)
    }

    /// Whether the documents have the numbers from 1 to the last one that was given.
    fn has_no_gaps(&self, state: State) -> Outcome<bool> {
        let before = |number| self.tree.names_before(&with_number(vec![DOCUMENT], number));
        Ok(state.documents == state.last
            && state.last < u64::from(Number::MAX)
            && before(state.last as Number + 1)? - before(1)? == state.documents)
    }

    /// The numbers of the text fields that a part looks at; `None` for all.
    pub(crate) fn fields_of(&self, node: &Node) -> Option<Vec<u8>> {
        let names = node.fields.as_ref()?;
        let fields = names.iter().filter_map(|name| self.field(name, "TEXT"));
        Some(fields.map(|(at, _)| at as u8).collect())
    }

    fn add_term(&mut self, node: &Node, term: &[u8], found: &mut RoaringBitmap) -> Outcome {
        let (name, fields) = (term_name(term), self.fields_of(node));
        let Some(fields) = fields else {
            return self.walk(&name, &mut |name, _| {
                found.extend(term_posting(name).map(|posting| posting.number));
                true
            });
        };
        for field in fields {
            let name = [&name[..], &[field]].concat();
            self.walk(&name, &mut |name, _| {
                found.extend(term_posting(name).map(|posting| posting.number));
                true
            })?;
        }
        Ok(())
    }

    /// The documents of all terms whose names begin so.
    fn add_terms(&mut self, node: &Node, from: &[u8]) -> Outcome<RoaringBitmap> {
        let (fields, mut found) = (self.fields_of(node), RoaringBitmap::new());
        self.walk(from, &mut |name, _| {
            if let Some(posting) = term_posting(name)
                && fields.as_ref().is_none_or(|fields| fields.contains(&posting.field))
            {
                found.insert(posting.number);
            }
            true
        })?;
        Ok(found)
    }

    fn tags(&mut self, field: &[u8], values: &[TagValue]) -> Outcome<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        let Some((at, _)) = self.field(field, "TAG") else { return Ok(found) };
        for value in values {
            found |= match value {
                TagValue::Exact(tag) => self.below(&tag_name(at, tag))?,
                TagValue::Prefix(tag) => {
                    let mut name = tag_name(at, tag);
                    name.pop();
                    self.below(&name)?
                }
                _ => {
                    let mut all = RoaringBitmap::new();
                    for tag in self.expand_tags(at, value)? {
                        all |= self.below(&tag_name(at, &tag))?;
                    }
                    all
                }
            };
        }
        Ok(found)
    }

    fn range(&mut self, field: &[u8], min: Bound, max: Bound) -> Outcome<RoaringBitmap> {
        let mut numbers = Vec::new();
        let at = self.field(field, "NUMERIC").map(|(at, _)| at);
        let Some((prefix, first, last)) = at.and_then(|at| bits_between(at, min, max)) else {
            return Ok(RoaringBitmap::new());
        };
        self.walk_from(&[&prefix[..], &first.to_be_bytes()].concat(), &mut |name, _| {
            let bits = name.strip_prefix(&prefix[..]).and_then(|rest| rest.first_chunk());
            let is_within = bits.is_some_and(|bits| u64::from_be_bytes(*bits) <= last);
            if is_within {
                numbers.extend(last_number(name));
            }
            is_within
        })?;
        // In order they are put in ten times as fast.
        numbers.sort_unstable();
        Ok(numbers.into_iter().collect())
    }

    fn near(&mut self, field: &[u8], lon: f64, lat: f64, radius_m: f64) -> Outcome<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        let Some((at, _)) = self.field(field, "GEO") else { return Ok(found) };
        let prefix = [PLACE, at as u8];
        let Some(area) = area(lon, lat, radius_m) else { return Ok(found) };
        for cell in area.cells() {
            let (first, last) = cell.scores();
            let (first, last) = (ordered_bits(first), ordered_bits(last));
            self.walk_from(&[&prefix[..], &first.to_be_bytes()].concat(), &mut |name, _| {
                let bits = name.strip_prefix(&prefix[..]).and_then(|rest| rest.first_chunk());
                let Some(bits) = bits.map(|bits| u64::from_be_bytes(*bits)) else { return false };
                if bits <= last && is_within(&area, Position::of_score(number_of_bits(bits))) {
                    found.extend(last_number(name));
                }
                bits <= last
            })?;
        }
        Ok(found)
    }

    /// The documents that all parts match.
    fn all_of(&mut self, node: &Node, parts: &[Node]) -> Outcome<RoaringBitmap> {
        let is_needed = |part: &&Node| !matches!(part.kind, Kind::Not(_) | Kind::Optional(_));
        let mut needed = Vec::new();
        for part in parts.iter().filter(is_needed) {
            needed.push((self.most(part)?, part));
        }
        // Vectors are compared last, when the fewest documents are left.
        needed.sort_by_key(|(most, part)| (matches!(part.kind, Kind::VectorRange { .. }), *most));
        let mut needed = needed.into_iter();
        let mut found = match needed.next() {
            Some((_, part)) => self.matches(part)?,
            None => self.all()?,
        };
        for (_, part) in needed {
            found = self.narrow(&found, part)?;
        }
        for part in parts {
            if let Kind::Not(part) = &part.kind {
                found -= self.narrow(&found, part)?;
            }
        }
        let (slop, in_order) = (node.slop.or(self.slop), node.in_order.unwrap_or(self.in_order));
        match slop.is_some() || in_order {
            true => self.retain_near(found, node, parts, slop, in_order),
            false => Ok(found),
        }
    }

    /// How many documents a part matches at the most, told without going through them.
    fn most(&mut self, node: &Node) -> Outcome<u64> {
        self.charge(match &node.kind {
            Kind::Tags { values, .. } => values.len() as u64 * COUNT_WORK,
            _ => COUNT_WORK,
        })?;
        let between = |tree: &Tree<'_>, from: &[u8], to: &[u8]| -> Outcome<u64> {
            Ok(tree.names_before(to)?.saturating_sub(tree.names_before(from)?))
        };
        Ok(match &node.kind {
            Kind::Word { word, stem } => {
                let mut sum = 0;
                for term in terms_of(word, stem.as_deref()) {
                    let name = term_name(&term);
                    sum += between(&self.tree, &name, &behind(&name))?;
                }
                sum
            }
            Kind::Tags { field, values } => {
                let (Some((at, _)), mut sum) = (self.field(field, "TAG"), 0) else { return Ok(0) };
                for value in values {
                    let TagValue::Exact(tag) = value else { return Ok(u64::MAX) };
                    let name = tag_name(at, tag);
                    sum += between(&self.tree, &name, &behind(&name))?;
                }
                sum
            }
            Kind::Range { field, min, max } => {
                let at = self.field(field, "NUMERIC").map(|(at, _)| at);
                match at.and_then(|at| bits_between(at, *min, *max)) {
                    Some((prefix, first, last)) => {
                        let first = [&prefix[..], &first.to_be_bytes()].concat();
                        let last = [&prefix[..], &last.to_be_bytes()].concat();
                        between(&self.tree, &first, &behind(&with_number(last, Number::MAX)))?
                    }
                    None => 0,
                }
            }
            Kind::Or(parts) => {
                let mut sum = 0u64;
                for part in parts {
                    sum = sum.saturating_add(self.most(part)?);
                }
                sum
            }
            Kind::And(parts) => {
                let mut least = u64::MAX;
                for part in parts {
                    least = least.min(self.most(part)?);
                }
                least
            }
            Kind::Nothing => 0,
            _ => u64::MAX,
        })
    }
}

/// A word as the terms under which documents have it.
pub(crate) fn terms_of(word: &[u8], stem: Option<&[u8]>) -> Vec<Vec<u8>> {
    let mut terms = vec![word.to_vec()];
    if let Some(stem) = stem {
        terms.push(stem_term(stem));
        if stem != word {
            terms.push(stem.to_vec());
        }
    }
    terms
}

/// The prefix of a field's numbers, and the first and last of their bit patterns between two bounds.
fn bits_between(field: usize, min: Bound, max: Bound) -> Option<([u8; 2], u64, u64)> {
    let first = ordered_bits(min.value).checked_add(u64::from(!min.inclusive))?;
    let last = ordered_bits(max.value).checked_sub(u64::from(!max.inclusive))?;
    (first <= last).then_some(([NUMERIC, field as u8], first, last))
}

pub(super) fn area(lon: f64, lat: f64, radius_m: f64) -> Option<Area> {
    Some(Area { centre: Position::new(lon, lat)?, shape: Shape::Circle { radius: radius_m } })
}

pub(super) fn is_within(area: &Area, place: Position) -> bool {
    area.distance_m(place).is_some()
}
