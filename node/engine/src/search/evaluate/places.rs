//! Words that must stand near each other, or one behind the other.

use std::collections::{BTreeMap, BTreeSet};

use roaring::RoaringBitmap;

use super::nearness::{stand_in_order, stand_together};
use super::{Evaluation, LOOK_UP};
use crate::base::failure::Outcome;
use crate::index::postings::{Number, read_positions, term_name, term_posting, with_number};
use crate::query::budget::Budget;
use crate::query::syntax::ast::{Kind, Node};
use crate::search::score::has_words;

/// The memory that the places of a word in one document take, beside the numbers themselves.
const PLACES_BYTES: u64 = 400;

/// Where words stand in a document: in each field, in order.
type Places = BTreeMap<u8, Vec<u32>>;
/// A word of a query: the terms that it stands for, and the fields that it is sought in.
type Word = (Vec<Vec<u8>>, Option<Vec<u8>>);

impl Evaluation<'_> {
    /// The documents that have these words one behind the other.
    pub(super) fn phrase(&mut self, node: &Node, words: &[Vec<u8>]) -> Outcome<RoaringBitmap> {
        let mut found: Option<RoaringBitmap> = None;
        for word in words.iter().collect::<BTreeSet<_>>() {
            let mut with_word = RoaringBitmap::new();
            self.add_term(node, word, &mut with_word)?;
            found = Some(found.map_or(with_word.clone(), |found| found & with_word));
        }
        let words = self.words_of(node, [node].into_iter())?;
        self.with_words_near(found.unwrap_or_default(), &words, Some(0), true)
    }

    /// Those of the documents in which the words of a part stand as near as asked.
    pub(super) fn retain_near(
        &mut self,
        found: RoaringBitmap,
        node: &Node,
        parts: &[Node],
        slop: Option<u32>,
        in_order: bool,
    ) -> Outcome<RoaringBitmap> {
        let words = self
            .words_of(node, parts.iter().filter(|part| !matches!(part.kind, Kind::Optional(_))))?;
        self.with_words_near(found, &words, slop, in_order)
    }

    /// The same for words. The places of a word are read once, however often the query has it.
    fn with_words_near(
        &mut self,
        found: RoaringBitmap,
        words: &[Word],
        slop: Option<u32>,
        in_order: bool,
    ) -> Outcome<RoaringBitmap> {
        if words.len() < 2 {
            return Ok(found);
        }
        let different = Vec::from_iter(words.iter().collect::<BTreeSet<&Word>>());
        let order: Vec<usize> =
            words.iter().map(|word| different.partition_point(|other| *other < word)).collect();
        let (before, mut kept) = (self.budget.held_bytes(), RoaringBitmap::new());
        for number in found {
            let mut places = Vec::new();
            for (terms, fields) in &different {
                places.push(self.places_of(terms, fields.as_deref(), number)?);
            }
            if stand_near(&places, &order, (slop, in_order), &mut self.budget)? {
                kept.insert(number);
            }
            self.budget.release_to(before);
        }
        Ok(kept)
    }

    /// How far apart the words of a query stand in each document. TFIDF and BM25 divide their scores by that.
    pub(crate) fn spans(&mut self, root: &Node, found: &RoaringBitmap) -> Outcome<Vec<u32>> {
        let words = match &root.kind {
            Kind::And(parts) | Kind::Or(parts) => {
                let parts: Vec<&Node> = parts.iter().filter(|part| has_words(part)).collect();
                match parts[..] {
                    // The others are filters.
                    [part] => return self.spans(part, found),
                    _ => self.words_of(root, parts.into_iter())?,
                }
            }
            Kind::Phrase(_) => self.words_of(root, [root].into_iter())?,
            _ => Vec::new(),
        };
        if words.len() < 2 {
            return Ok(vec![1; found.len() as usize]);
        }
        let mut all: BTreeMap<Number, Vec<Places>> = BTreeMap::new();
        for word in &words {
            for (number, places) in self.places_in(word, found)? {
                all.entry(number).or_default().push(places);
            }
        }
        Ok(found.iter().map(|number| all.get(&number).map_or(1, |words| span(words))).collect())
    }

    /// The places of a word in those of the documents that have it, by one walk for each term.
    fn places_in(
        &mut self,
        (terms, fields): &Word,
        found: &RoaringBitmap,
    ) -> Outcome<BTreeMap<Number, Places>> {
        let mut all: BTreeMap<Number, Places> = BTreeMap::new();
        for term in terms {
            let (mut bytes, room_bytes) = (0, self.budget.room_bytes());
            self.walk(&term_name(term), &mut |name, value| {
                let is_meant = |field| fields.as_ref().is_none_or(|fields| fields.contains(field));
                if let Some(at) = term_posting(name)
                    && found.contains(at.number)
                    && is_meant(&at.field)
                {
                    let positions = all.entry(at.number).or_default().entry(at.field).or_default();
                    read_positions(value, positions);
                    bytes += PLACES_BYTES + 4 * value.len() as u64;
                }
                bytes <= room_bytes
            })?;
            self.budget.hold(bytes)?;
        }
        all.values_mut()
            .flat_map(Places::values_mut)
            .for_each(|positions| positions.sort_unstable());
        Ok(all)
    }

    /// The words of these parts of a query.
    fn words_of<'n>(
        &mut self,
        node: &Node,
        parts: impl Iterator<Item = &'n Node>,
    ) -> Outcome<Vec<Word>> {
        let mut words = Vec::new();
        for part in parts {
            let fields = self.fields_of(if part.fields.is_some() { part } else { node });
            match &part.kind {
                Kind::Phrase(phrase) => {
                    words.extend(phrase.iter().map(|word| (vec![word.clone()], fields.clone())));
                }
                _ => {
                    // A part without words, such as a tag, stands nowhere.
                    let terms = self.terms_in(part)?;
                    words.extend((!terms.is_empty()).then_some((terms, fields)));
                }
            }
        }
        Ok(words)
    }

    fn places_of(
        &mut self,
        terms: &[Vec<u8>],
        fields: Option<&[u8]>,
        number: Number,
    ) -> Outcome<Places> {
        let (mut places, text_fields) = (Places::new(), self.definition.fields.len() as u8);
        let all: Vec<u8> = fields.map_or_else(|| (0..text_fields).collect(), <[u8]>::to_vec);
        for term in terms {
            for &field in &all {
                let name = with_number([&term_name(term)[..], &[field]].concat(), number);
                let mut positions = Vec::new();
                self.tree.named_from(&name, false, &mut |there, value| {
                    let is_same = there.starts_with(&name) && term_posting(there).is_some();
                    if is_same {
                        read_positions(value, &mut positions);
                    }
                    Ok(is_same)
                })?;
                self.charge(LOOK_UP + positions.len() as u64)?;
                self.budget.hold(size_of_val(&positions[..]) as u64)?;
                if !positions.is_empty() {
                    places.entry(field).or_default().extend(positions);
                }
            }
        }
        for positions in places.values_mut() {
            positions.sort_unstable();
            positions.dedup();
        }
        Ok(places)
    }
}

/// The root of the summed squares of the least distances between neighbouring words, rounded down as in RediSearch.
/// Words that share no field count as next to each other.
fn span(words: &[Places]) -> u32 {
    let square = |pair: &[Places]| {
        let shared = pair[0].iter().filter_map(|(field, one)| Some((one, pair[1].get(field)?)));
        let distances = shared.flat_map(|(one, other)| {
            one.iter().flat_map(|place| {
                let after = other.partition_point(|other| other < place);
                other
                    .iter()
                    .skip(after.saturating_sub(1))
                    .take(2)
                    .map(|other| other.abs_diff(*place))
            })
        });
        u64::from(distances.min().unwrap_or(1)).pow(2)
    };
    words.windows(2).map(square).fold(0, u64::saturating_add).isqrt().max(1) as u32
}

/// Whether one place of each word can be chosen, all in one field, with at most `slop` other words between them.
/// `order` has the words of the query, as places in `words`.
fn stand_near(
    words: &[Places],
    order: &[usize],
    (slop, in_order): (Option<u32>, bool),
    budget: &mut Budget,
) -> Outcome<bool> {
    for field in words.first().into_iter().flat_map(Places::keys) {
        let places: Option<Vec<&[u32]>> =
            words.iter().map(|word| word.get(field).map(Vec::as_slice)).collect();
        let Some(places) = places else { continue };
        let are_near = match (in_order, slop) {
            (true, _) => stand_in_order(&places, order, slop, budget)?,
            (false, Some(slop)) => stand_together(&places, order, slop, budget)?,
            (false, None) => true,
        };
        if are_near {
            return Ok(true);
        }
    }
    Ok(false)
}
