//! Extracts index terms from text.

use super::language::Language;
use super::stem_cache::StemCache;
use super::stop_words::StopWords;
use super::tokenizer::{TextVersion, head_of, read_word_at, spans, word_at};

/// The prefix that marks an index term as a stem. No word starts with it, since control characters
/// separate words.
pub(crate) const STEM_MARK: u8 = 1;

/// Position gap between a field's values, such as a JSON array's strings, so that phrases do not
/// span them.
const POSITION_GAP: u32 = 100;

/// An index's text analysis settings.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Analysis {
    /// The stemming language.
    pub(crate) language: Language,
    /// Words that are not indexed.
    pub(crate) stop_words: StopWords,
    pub(crate) version: TextVersion,
}

impl Analysis {
    /// Tokenizes and normalizes a text. Stop words take no position, so a phrase matches with or
    /// without them.
    pub(crate) fn words(&self, text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let words = spans(text, self.version).map(|span| word_at(text, span));
        words.filter(|word| !self.stop_words.contains(word))
    }
}

/// A term at a position.
#[derive(Clone, Copy)]
struct Occurrence {
    /// The term's first bytes, zero-padded. Terms contain no zeros, so the padding gives the
    /// length.
    head: u64,
    /// Offset of a long term's suffix in `rests`, plus one.
    rest: u32,
    position: u32,
}

/// The terms of one document field: its words, plus each stem that differs from its word. Stems are
/// prefixed with [`STEM_MARK`].
#[derive(Clone, Default)]
pub(crate) struct Terms {
    occurrences: Vec<Occurrence>,
    /// The zero-terminated suffixes of long terms.
    rests: Vec<u8>,
    /// Word count, excluding stop words.
    pub(crate) len: u32,
    /// The document's own language, if it has one.
    pub(crate) language: Option<Language>,
    next: u32,
}

impl Terms {
    /// Tokenizes `text` and adds its terms. `stemmed` is false for a NOSTEM field.
    pub(crate) fn add(&mut self, text: &[u8], analysis: &Analysis, stemmed: bool) {
        if self.next > 0 {
            self.next = self.next.saturating_add(POSITION_GAP);
        }
        let (language, mut stem) = (self.language.unwrap_or(analysis.language), vec![STEM_MARK]);
        StemCache::with(|stems| {
            let mut word = Vec::new();
            for span in spans(text, analysis.version) {
                read_word_at(text, span, &mut word);
                if analysis.stop_words.contains(&word) {
                    continue;
                }
                if stemmed {
                    stem.truncate(1);
                    stems.push(&word, (language, analysis.version), &mut stem);
                    if stem[1..] != *word {
                        self.push_occurrence(&stem);
                    }
                }
                self.push_occurrence(&word);
                self.len = self.len.saturating_add(1);
                self.next = self.next.saturating_add(1);
            }
        });
    }

    /// Adds the term that represents an empty string.
    pub(crate) fn add_empty(&mut self) {
        self.occurrences.push(Occurrence { head: 0, rest: 0, position: 0 });
    }

    fn push_occurrence(&mut self, term: &[u8]) {
        let mut rest = 0;
        if let Some(bytes @ [_, ..]) = term.get(size_of::<u64>()..) {
            rest = (self.rests.len() + 1) as u32;
            self.rests.extend_from_slice(bytes);
            self.rests.push(0);
        }
        self.occurrences.push(Occurrence { head: head_of(term), rest, position: self.next });
    }

    /// Visits the terms in order, each with its ascending positions.
    pub(crate) fn each(mut self, mut visit: impl FnMut(&[u8], &[u32])) {
        let rest = |it: &Occurrence| {
            let all = self.rests.get((it.rest as usize).wrapping_sub(1)..).unwrap_or_default();
            all.iter().take_while(|byte| **byte != 0)
        };
        let (mut term, mut positions) = (Vec::new(), Vec::new());
        self.occurrences.sort_by_key(|it| it.head);
        for same_term in self.occurrences.chunk_by_mut(|one, other| one.head == other.head) {
            same_term.sort_by(|one, other| rest(one).cmp(rest(other)));
            for same in same_term.chunk_by(|one, other| rest(one).eq(rest(other))) {
                term.clear();
                term.extend(same[0].head.to_be_bytes());
                term.truncate(term.len() - same[0].head.trailing_zeros() as usize / 8);
                term.extend(rest(&same[0]));
                positions.clear();
                positions.extend(same.iter().map(|it| it.position));
                visit(&term, &positions);
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn positions(&self) -> std::collections::BTreeMap<Vec<u8>, Vec<u32>> {
        let mut all = std::collections::BTreeMap::new();
        self.clone().each(|term, positions| drop(all.insert(term.to_vec(), positions.to_vec())));
        all
    }
}

/// Returns the index term for a stem.
pub(crate) fn stem_term(stem: &[u8]) -> Vec<u8> {
    [&[STEM_MARK], stem].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(terms: &Terms) -> Vec<(String, Vec<u32>)> {
        let text = |term: &[u8]| String::from_utf8(term.to_vec()).unwrap().replace('\u{1}', "+");
        terms.positions().iter().map(|(term, at)| (text(term), at.clone())).collect()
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
    fn values_have_position_gaps_and_nostem_skips_stems() {
        let mut terms = Terms::default();
        terms.add(b"running late", &Analysis::default(), false);
        terms.add(b"late again", &Analysis::default(), false);
        let wanted = [row("again", &[103]), row("late", &[1, 102]), row("running", &[0])];
        assert_eq!((found(&terms), terms.len), (wanted.to_vec(), 4));
    }
}
