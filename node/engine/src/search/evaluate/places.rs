//! Words that must stand near each other, or one behind the other.

use std::collections::BTreeMap;

use roaring::RoaringBitmap;

use super::{Evaluation, LOOK_UP};
use crate::failure::Outcome;
use crate::search::postings::{Number, read_positions, term_name, term_posting, with_number};
use crate::search::query::ast::{Kind, Node};

/// Where words stand in a document: in each field, in order.
type Places = BTreeMap<u8, Vec<u32>>;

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
        let mut words = Vec::new();
        for part in parts {
            let fields = self.fields_of(if part.fields.is_some() { part } else { node });
            match &part.kind {
                Kind::Optional(_) => {}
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
