//! Words that must stand near each other, or one behind the other.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::{Evaluation, LOOK_UP};
use crate::failure::Outcome;
use crate::search::postings::{Number, read_positions, term_name, term_posting, with_number};
use crate::search::query::ast::{Kind, Node};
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
        for word in words {
            let mut with_word = RoaringBitmap::new();
            self.add_term(node, word, &mut with_word)?;
            found = Some(found.map_or(with_word.clone(), |found| found & with_word));
        }
        let (fields, mut kept) = (self.fields_of(node), RoaringBitmap::new());
        for number in found.unwrap_or_default() {
            let mut places = Vec::new();
            for word in words {
                places.push(self.places_of(
                    std::slice::from_ref(word),
                    fields.as_deref(),
                    number,
                )?);
            }
            if stand_near(&places, Some(0), true) {
                kept.insert(number);
            }
        }
        Ok(kept)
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
        if words.len() < 2 {
            return Ok(found);
        }
        let mut kept = RoaringBitmap::new();
        for number in found {
            let mut places = Vec::new();
            for (terms, fields) in &words {
                places.push(self.places_of(terms, fields.as_deref(), number)?);
            }
            if stand_near(&places, slop, in_order) {
                kept.insert(number);
            }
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
            let mut bytes = 0;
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
                true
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
fn stand_near(words: &[Places], slop: Option<u32>, in_order: bool) -> bool {
    let Some(first) = words.first() else { return true };
    first.keys().any(|field| {
        let places: Option<Vec<&[u32]>> =
            words.iter().map(|word| word.get(field).map(Vec::as_slice)).collect();
        places.is_some_and(|places| match in_order {
            true => stand_in_order(&places, slop),
            false => stand_together(&places, slop),
        })
    })
}

/// Takes for each place of the last word the latest places of those before it.
fn stand_in_order(places: &[&[u32]], slop: Option<u32>) -> bool {
    let Some((last, before)) = places.split_last() else { return true };
    last.iter().any(|&end| {
        let mut next = end;
        for word in before.iter().rev() {
            match word.partition_point(|&place| place < next).checked_sub(1) {
                Some(at) => next = word[at],
                None => return false,
            }
        }
        slop.is_none_or(|slop| end - next < slop.saturating_add(places.len() as u32))
    })
}

/// Moves the earliest word on until the window is short enough.
fn stand_together(places: &[&[u32]], slop: Option<u32>) -> bool {
    let Some(slop) = slop else { return true };
    let mut at = vec![0; places.len()];
    loop {
        let now = || places.iter().zip(&at).map(|(word, &at)| word[at]);
        let (Some(first), Some(last)) = (now().min(), now().max()) else { return true };
        let mut chosen: Vec<u32> = now().collect();
        chosen.sort_unstable();
        chosen.dedup();
        if chosen.len() == places.len() && last - first < slop.saturating_add(places.len() as u32) {
            return true;
        }
        let earliest = (0..places.len()).min_by_key(|&word| places[word][at[word]]).unwrap_or(0);
        at[earliest] += 1;
        if at[earliest] == places[earliest].len() {
            return false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_stand_near_each_other_or_not() {
        type Row<'a> = (&'a [&'a [u32]], Option<u32>, bool, bool);
        let rows: &[Row<'_>] = &[
            (&[&[0], &[1]], Some(0), true, true),
            (&[&[1], &[0]], Some(0), true, false),
            (&[&[1], &[0]], Some(0), false, true),
            (&[&[0, 7], &[3, 8]], Some(0), true, true),
            (&[&[0], &[3]], Some(1), true, false),
            (&[&[0], &[3]], Some(2), true, true),
            (&[&[0], &[3]], None, true, true),
            (&[&[0, 1], &[0, 1]], Some(0), false, true),
            (&[&[5], &[5]], Some(0), false, false),
            (&[&[0, 4], &[2], &[6]], Some(2), false, true),
        ];
        for (places, slop, in_order, wanted) in rows {
            let near = match in_order {
                true => stand_in_order(places, *slop),
                false => stand_together(places, *slop),
            };
            assert_eq!(near, *wanted, "{places:?} {slop:?} {in_order}");
        }
    }
}
