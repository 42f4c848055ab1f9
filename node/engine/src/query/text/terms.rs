//! The words of a document, as an index keeps them.

use std::collections::BTreeMap;

use super::language::Language;
use super::stop_words::StopWords;
use super::words::{Words, normal_form};

/// The first byte of a stem among the terms of an index. No word begins with it, since control
/// characters separate words.
pub(crate) const STEM_MARK: u8 = 1;

/// How many positions lie between two texts of one field, as the strings of a JSON array are. So
/// no phrase reaches from one into the next.
const GAP: u32 = 100;

/// How text is taken apart: what an index says about its language.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Analysis {
    /// The language of the stems.
    pub(crate) language: Language,
    /// The words that are not kept.
    pub(crate) stop_words: StopWords,
}

/// The terms of one field of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Terms {
    /// Where each word stands, and each stem (behind [`STEM_MARK`]) that differs from its word. The
    /// positions ascend, and there are as many as the term is frequent.
    pub(crate) positions: BTreeMap<Vec<u8>, Vec<u32>>,
    /// How many words there are, without stop words.
    pub(crate) len: u32,
    next: u32,
}

impl Terms {
    /// Adds a text. `stemmed` is false for a field with NOSTEM.
    pub(crate) fn add(&mut self, text: &[u8], analysis: &Analysis, stemmed: bool) {
        if self.next > 0 {
            self.next = self.next.saturating_add(GAP);
        }
        for word in Words::of(text) {
            let word = normal_form(&word);
            // Stop words take no position: a phrase is found with and without them.
            if analysis.stop_words.contains(&word) {
                continue;
            }
            if stemmed {
                let stem = analysis.language.stem(&word);
                if stem != word {
                    self.note(stem_term(&stem));
                }
            }
            self.note(word);
            self.len = self.len.saturating_add(1);
            self.next = self.next.saturating_add(1);
        }
    }

    fn note(&mut self, term: Vec<u8>) {
        self.positions.entry(term).or_default().push(self.next);
    }
}

/// The term under which an index keeps the words with this stem.
pub(crate) fn stem_term(stem: &[u8]) -> Vec<u8> {
    [&[STEM_MARK], stem].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(terms: &Terms) -> Vec<(String, Vec<u32>)> {
        let text = |term: &[u8]| String::from_utf8(term.to_vec()).unwrap().replace('\u{1}', "+");
        terms.positions.iter().map(|(term, at)| (text(term), at.clone())).collect()
    }

    fn row(term: &str, positions: &[u32]) -> (String, Vec<u32>) {
        (term.to_owned(), positions.to_vec())
    }

    #[test]
    fn words_and_stems_have_positions_and_stop_words_none() {
        let mut terms = Terms::default();
        terms.add(b"The runner is running and RUNNING home", &Analysis::default(), true);
        let wanted =
            [row("+run", &[1, 2]), row("home", &[3]), row("runner", &[0]), row("running", &[1, 2])];
        assert_eq!((found(&terms), terms.len), (wanted.to_vec(), 4));
    }

    #[test]
    fn texts_of_one_field_stand_apart_and_nostem_keeps_words_only() {
        let mut terms = Terms::default();
        terms.add(b"running late", &Analysis::default(), false);
        terms.add(b"late again", &Analysis::default(), false);
        let wanted = [row("again", &[103]), row("late", &[1, 102]), row("running", &[0])];
        assert_eq!((found(&terms), terms.len), (wanted.to_vec(), 4));
    }
}
