//! Query evaluation.
//!
//! Each query node evaluates to a document set. An intersection starts with its most selective
//! child, and probes the remaining documents individually where other children have many matches.
//! One of plain words usually takes [a single pass](intersection).

mod adjacency;
pub(super) mod doc_sets;
mod expand;
mod intersection;
mod nearest;
mod per_document;
mod phrases;
pub(super) mod postings;
mod proximity;

use std::collections::{BTreeMap, HashMap};

use cairn_store::{Db, Record, Tree, View};
use roaring::RoaringBitmap;

pub(crate) use nearest::{DocFilter, KnnLimits, Neighbour};

use self::doc_sets::Union;
use self::intersection::Intersection;
use self::postings::{Blocks, POSTINGS_PER_ELEMENT};
use super::expired_fields::ExpiredFields;
use crate::base::failure::Outcome;
use crate::index::definition::{Definition, Field};
use crate::index::document_lengths;
use crate::index::incremental_update::{DocMeta, IndexState, document};
use crate::index::postings::{
    DOCUMENT, DocId, GEO, MISSING, NUMERIC, TERM, number_of_bits, ordered_bits, prefix_end,
    tag_name, term_name, with_doc_id, word_of,
};
use crate::index::runs::PostingLists;
use crate::keyspace::ReadContext;
use crate::query::budget::Budget;
use crate::query::syntax::ast::{Bound, Node, NodeKind, TagValue};
use crate::query::text::terms::stem_term;
use crate::values::geo::{Area, Position, Shape};

/// Work budget charged for reading a key's field. Visiting one index element costs 1.
pub(crate) const FIELD_WORK: u64 = 32;
/// Work budget charged for looking up a document in an index.
pub(crate) const LOOKUP_WORK: u64 = 16;
/// Work budget charged for counting the index elements in a range.
const COUNT_WORK: u64 = 8;

/// The state of one query's evaluation.
pub(crate) struct Evaluation<'a> {
    pub(crate) view: View<'a>,
    pub(crate) db: Db,
    pub(crate) tree: Tree<'a>,
    pub(crate) lists: PostingLists,
    known_blocks: BTreeMap<Vec<u8>, Blocks<'a>>,
    /// Cached document frequencies of terms that occur in several fields.
    pub(super) known_counts: BTreeMap<Vec<u8>, u64>,
    /// The latest intersection of words, which is usually the query's result.
    pub(super) intersection: Option<Intersection>,
    pub(crate) definition: &'a Definition,
    pub(super) expired: ExpiredFields,
    pub(crate) budget: Budget,
    /// The command's SLOP and INORDER options.
    pub(crate) slop: Option<u32>,
    pub(crate) in_order: bool,
    /// Each distance property that the query yields: its name, and its value for each document.
    pub(crate) distances: Vec<(Vec<u8>, HashMap<DocId, f64>)>,
}

impl<'a> Evaluation<'a> {
    /// Starts an evaluation for a read command.
    pub(crate) fn new(
        cx: &ReadContext<'a>,
        definition: &'a Definition,
        tree: Tree<'a>,
    ) -> Outcome<Self> {
        Ok(Evaluation {
            view: cx.view,
            db: cx.db,
            tree,
            lists: PostingLists::of(&tree)?,
            known_blocks: BTreeMap::new(),
            known_counts: BTreeMap::new(),
            intersection: None,
            definition,
            expired: ExpiredFields::of(&cx.view, cx.db, definition, cx.now_ms)?,
            budget: cx.query_budget(),
            slop: None,
            in_order: false,
            distances: Vec::new(),
        })
    }

    /// Charges for visited elements.
    #[inline]
    pub(crate) fn charge(&mut self, elements: u64) -> Outcome {
        self.budget.charge(elements)
    }

    /// Returns a document's key name and record.
    pub(crate) fn key_of(&mut self, number: DocId) -> Outcome<Option<(&'a [u8], Record<'a>)>> {
        self.charge(LOOKUP_WORK)?;
        let Some((key, _)) = document(&self.tree, number)? else { return Ok(None) };
        Ok(self.view.get(self.db, &self.view.key(key))?.map(|record| (key, record)))
    }

    /// Registers the names of the distance properties that a query node yields. A shard must know
    /// them even if it has no matches.
    pub(crate) fn name_distances(&mut self, node: &Node) -> Outcome {
        match &node.kind {
            NodeKind::VectorRange { distance_as: Some(name), .. } => {
                self.yield_distances(name, &[]);
                self.budget.step(self.distances.len() as u64)
            }
            NodeKind::And(parts) | NodeKind::Or(parts) => {
                parts.iter().try_for_each(|part| self.name_distances(part))
            }
            NodeKind::Not(part) | NodeKind::Optional(part) => self.name_distances(part),
            _ => Ok(()),
        }
    }

    /// Saves the neighbours' distances under `name`, for use in the reply.
    pub(crate) fn yield_distances(&mut self, name: &[u8], found: &[Neighbour]) {
        let known = self.distances.iter().position(|(other, _)| other == name);
        let at = known.unwrap_or_else(|| {
            self.distances.push((name.to_vec(), HashMap::new()));
            self.distances.len() - 1
        });
        self.distances[at].1.extend(found.iter().map(|near| (near.number, near.distance)));
    }

    /// Intersects `found` with a node's matches. Tests each document individually if the node has
    /// far more matches than `found`.
    pub(crate) fn narrow(&mut self, found: &RoaringBitmap, part: &Node) -> Outcome<RoaringBitmap> {
        // Testing one document costs as much as scanning this many postings.
        let postings =
            LOOKUP_WORK * if self.lists.are_packed() { 2 * POSTINGS_PER_ELEMENT } else { 1 };
        match &part.kind {
            _ if found.is_empty() => Ok(RoaringBitmap::new()),
            NodeKind::VectorRange { .. } => self.within_radius(part, DocFilter::These(found)),
            _ => match self.lookups_per_document(part) {
                Some(each)
                    if self.estimate_matches(part)? / each.max(1) > found.len() * postings =>
                {
                    self.retain(found, part)
                }
                _ => Ok(self.matches(part)? & found),
            },
        }
    }

    /// Evaluates a VECTOR_RANGE clause.
    fn within_radius(&mut self, part: &Node, among: DocFilter<'_>) -> Outcome<RoaringBitmap> {
        let NodeKind::VectorRange { field, radius, blob, distance_as, effort, .. } = &part.kind
        else {
            return Ok(RoaringBitmap::new());
        };
        let reach = KnnLimits::new(u64::MAX, Some(*radius), effort);
        let found = self.nearest((field, blob), among, reach)?;
        if let Some(name) = distance_as {
            self.yield_distances(name, &found);
        }
        Ok(found.iter().map(|near| near.number).collect())
    }

    /// Returns the documents that a node matches.
    pub(crate) fn matches(&mut self, node: &Node) -> Outcome<RoaringBitmap> {
        match &node.kind {
            NodeKind::All | NodeKind::Optional(_) => self.all(),
            NodeKind::Nothing => Ok(RoaringBitmap::new()),
            NodeKind::Prefix(prefix) => {
                let (from, fields) = ([&[TERM], &prefix[..]].concat(), self.fields_of(node));
                let has = |field| fields.as_ref().is_none_or(|fields| fields.contains(&field));
                self.between([&from, &prefix_end(&from)], &|list| {
                    word_of(list).is_some_and(|it| has(it.1))
                })
            }
            NodeKind::Word { .. }
            | NodeKind::Suffix(_)
            | NodeKind::Infix(_)
            | NodeKind::Wildcard(_)
            | NodeKind::Fuzzy { .. } => {
                let (terms, fields) = (self.terms_in(node)?, self.fields_of(node));
                self.with_terms(&terms, fields.as_deref())
            }
            NodeKind::Phrase(words) => self.phrase(node, words),
            NodeKind::And(parts) => self.all_of(node, parts),
            NodeKind::Or(parts) => {
                // Building one set for all words is cheaper than merging a set per word.
                let is_word = |part: &&Node| {
                    matches!(part.kind, NodeKind::Word { .. }) && part.fields == parts[0].fields
                };
                let (mut terms, fields) =
                    (Vec::new(), parts.first().and_then(|it| self.fields_of(it)));
                for word in parts.iter().filter(is_word) {
                    terms.extend(self.terms_in(word)?);
                }
                let mut found = self.with_terms(&terms, fields.as_deref())?;
                for part in parts.iter().filter(|part| !is_word(part)) {
                    found |= self.matches(part)?;
                }
                Ok(found)
            }
            NodeKind::Not(part) => Ok(self.all()? - self.matches(part)?),
            NodeKind::Tags { field, values } => self.tags(field, values),
            NodeKind::Range { field, min, max } => match self.range(field, *min, *max) {
                Some([from, to]) => self.between([&from, &to], &|_| true),
                None => Ok(RoaringBitmap::new()),
            },
            NodeKind::Geo { field, lon, lat, radius, unit } => {
                self.near(field, *lon, *lat, radius * unit.metres())
            }
            NodeKind::Missing { field } => match self.definition.field(field) {
                Some((at, field)) if field.missing => self.missing(at as u8),
                _ => Ok(RoaringBitmap::new()),
            },
            NodeKind::VectorRange { .. } => {
                self.within_radius(node, DocFilter::AllBut(&RoaringBitmap::new()))
            }
        }
    }

    /// Returns the named field if it has this type. Other fields match nothing.
    pub(crate) fn field(&self, name: &[u8], kind: &str) -> Option<(usize, &Field)> {
        self.definition.field(name).filter(|(_, field)| field.kind.name() == kind)
    }

    /// Visits each document's metadata.
    pub(crate) fn each_document(
        &mut self,
        documents: u64,
        mut visit: impl FnMut(DocMeta),
    ) -> Outcome {
        self.charge(documents + LOOKUP_WORK)?;
        Ok(self.tree.named_from(&[DOCUMENT], false, &mut |name, value| {
            Ok(name.starts_with(&[DOCUMENT])
                && DocMeta::read(name, value).map(&mut visit).is_some())
        })?)
    }

    /// Returns the documents that lack `field`.
    fn missing(&mut self, field: u8) -> Outcome<RoaringBitmap> {
        let mut found = self.with_prefix(&[MISSING, field])?;
        if self.expired.exist() {
            let all = self.all()?;
            found |= self.expired_in(field, &all)?;
        }
        Ok(found)
    }

    /// Returns the documents of all lists with this name prefix.
    pub(super) fn with_prefix(&mut self, prefix: &[u8]) -> Outcome<RoaringBitmap> {
        self.between([prefix, &prefix_end(prefix)], &|_| true)
    }

    /// Returns all documents in the index.
    pub(crate) fn all(&mut self) -> Outcome<RoaringBitmap> {
        let (mut found, state) = (RoaringBitmap::new(), IndexState::of(&self.tree)?);
        if self.has_no_gaps(state)? {
            self.charge(state.documents / 1024)?;
            found.insert_range(1..=state.last as DocId);
            return Ok(found);
        }
        let mut found = Union::default();
        if self.lists.are_packed() {
            self.charge(state.documents / POSTINGS_PER_ELEMENT)?;
            document_lengths::walk(&self.tree, 0, |row| {
                found.extend(row.documents());
                true
            })?;
        } else {
            self.each_document(state.documents, |known| found.extend([known.number]))?;
        }
        Ok(found.finish())
    }

    /// Whether all document IDs from 1 to the last assigned are in use.
    fn has_no_gaps(&self, state: IndexState) -> Outcome<bool> {
        let before = |number| self.tree.names_before(&with_doc_id(vec![DOCUMENT], number));
        Ok(state.documents == state.last
            && state.last < u64::from(DocId::MAX)
            && before(state.last as DocId + 1)? - before(1)? == state.documents)
    }

    /// Returns the numbers of the text fields that a node searches; `None` for all.
    pub(crate) fn fields_of(&self, node: &Node) -> Option<Vec<u8>> {
        let names = node.fields.as_ref()?;
        let fields = names.iter().filter_map(|name| self.field(name, "TEXT"));
        Some(fields.map(|(at, _)| at as u8).collect())
    }

    fn tags(&mut self, field: &[u8], values: &[TagValue]) -> Outcome<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        let Some((at, _)) = self.field(field, "TAG") else { return Ok(found) };
        for value in values {
            found |= match value {
                TagValue::Exact(tag) => self.with_prefix(&tag_name(at, tag))?,
                TagValue::Prefix(tag) => {
                    let mut name = tag_name(at, tag);
                    name.pop();
                    self.with_prefix(&name)?
                }
                _ => {
                    let mut all = RoaringBitmap::new();
                    for tag in self.expand_tags(at, value)? {
                        all |= self.with_prefix(&tag_name(at, &tag))?;
                    }
                    all
                }
            };
        }
        Ok(found)
    }

    /// Converts a numeric range to the range of posting list names that covers it.
    fn range(&self, field: &[u8], min: Bound, max: Bound) -> Option<[Vec<u8>; 2]> {
        let (at, _) = self.field(field, "NUMERIC")?;
        let first = ordered_bits(min.value).checked_add(u64::from(!min.inclusive))?;
        let last = ordered_bits(max.value).checked_sub(u64::from(!max.inclusive))?;
        (first <= last).then(|| names_between([NUMERIC, at as u8], first, last))
    }

    fn near(&mut self, field: &[u8], lon: f64, lat: f64, radius_m: f64) -> Outcome<RoaringBitmap> {
        let mut found = RoaringBitmap::new();
        let Some((at, _)) = self.field(field, "GEO") else { return Ok(found) };
        let prefix = [GEO, at as u8];
        let Some(area) = area(lon, lat, radius_m) else { return Ok(found) };
        for cell in area.cells() {
            let (first, last) = cell.scores();
            let [from, to] = names_between(prefix, ordered_bits(first), ordered_bits(last));
            found |= self.between([&from, &to], &|list| {
                let score = list.last_chunk().map(|bits| number_of_bits(u64::from_be_bytes(*bits)));
                score.is_some_and(|score| is_within(&area, Position::of_score(score)))
            })?;
        }
        Ok(found)
    }

    /// Returns the documents that match all of `parts`.
    fn all_of(&mut self, node: &Node, parts: &[Node]) -> Outcome<RoaringBitmap> {
        let is_needed =
            |part: &&Node| !matches!(part.kind, NodeKind::Not(_) | NodeKind::Optional(_));
        let (mut needed, mut terms) = (Vec::new(), Vec::new());
        for part in parts {
            if let NodeKind::Word { word, stem } = &part.kind {
                terms.extend(terms_of(word, stem.as_deref()));
            }
        }
        self.preload_blocks(&terms)?;
        for part in parts.iter().filter(is_needed) {
            needed.push((self.estimate_matches(part)?, part));
        }
        // Vectors are compared last, when the fewest documents are left.
        needed.sort_by_key(|(max, part)| (matches!(part.kind, NodeKind::VectorRange { .. }), *max));
        let are_words = parts.iter().all(|part| matches!(part.kind, NodeKind::Word { .. }));
        let common = if are_words { self.intersect(&needed)? } else { None };
        let (mut found, needed) = match (common, &needed[..]) {
            (Some(common), _) => (common, &[][..]),
            (None, [(_, first), rest @ ..]) => (self.matches(first)?, rest),
            (None, []) => (self.all()?, &[][..]),
        };
        for (_, part) in needed {
            found = self.narrow(&found, part)?;
        }
        for part in parts {
            if let NodeKind::Not(part) = &part.kind {
                found -= self.narrow(&found, part)?;
            }
        }
        let (slop, in_order) = (node.slop.or(self.slop), node.in_order.unwrap_or(self.in_order));
        match slop.is_some() || in_order {
            true => self.retain_near(found, node, parts, slop, in_order),
            false => Ok(found),
        }
    }

    /// Cheaply estimates an upper bound on a node's matches.
    fn estimate_matches(&mut self, node: &Node) -> Outcome<u64> {
        self.charge(match &node.kind {
            NodeKind::Tags { values, .. } => values.len() as u64 * COUNT_WORK,
            _ => COUNT_WORK,
        })?;
        Ok(match &node.kind {
            NodeKind::Word { word, stem } => {
                let mut sum = 0;
                for term in terms_of(word, stem.as_deref()) {
                    let name = term_name(&term);
                    // Counting in each segment would cost more than finding the blocks, which are needed anyway.
                    sum += match self.lists.are_packed() {
                        true => {
                            self.blocks(&term)?.iter().map(|(_, block)| block.len() as u64).sum()
                        }
                        false => self.lists.count(&self.tree, &name, &prefix_end(&name))?,
                    };
                }
                sum
            }
            NodeKind::Tags { field, values } => {
                let (Some((at, _)), mut sum) = (self.field(field, "TAG"), 0) else { return Ok(0) };
                for value in values {
                    let TagValue::Exact(tag) = value else { return Ok(u64::MAX) };
                    let name = tag_name(at, tag);
                    sum += self.lists.count(&self.tree, &name, &prefix_end(&name))?;
                }
                sum
            }
            NodeKind::Range { field, min, max } => match self.range(field, *min, *max) {
                Some([from, to]) => self.lists.count(&self.tree, &from, &to)?,
                None => 0,
            },
            NodeKind::Or(parts) => {
                let mut sum = 0u64;
                for part in parts {
                    sum = sum.saturating_add(self.estimate_matches(part)?);
                }
                sum
            }
            NodeKind::And(parts) => {
                let mut lower_bound = u64::MAX;
                for part in parts {
                    lower_bound = lower_bound.min(self.estimate_matches(part)?);
                }
                lower_bound
            }
            NodeKind::Nothing => 0,
            _ => u64::MAX,
        })
    }
}

/// Returns the index terms that a word matches.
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

/// Returns the half-open name range of the lists for `first..=last`.
fn names_between(prefix: [u8; 2], first: u64, last: u64) -> [Vec<u8>; 2] {
    let [from, last] = [first, last].map(|bits| [&prefix[..], &bits.to_be_bytes()].concat());
    [from, prefix_end(&last)]
}

pub(super) fn area(lon: f64, lat: f64, radius_m: f64) -> Option<Area> {
    Some(Area { centre: Position::new(lon, lat)?, shape: Shape::Circle { radius: radius_m } })
}

pub(super) fn is_within(area: &Area, place: Position) -> bool {
    area.distance_m(place).is_some()
}
