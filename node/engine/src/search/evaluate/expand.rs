//! Words and tags that fit a pattern: the different ones of an index are gone through, and each is looked at once.

use super::{Evaluation, LOOK_UP, terms_of};
use crate::failure::Outcome;
use crate::search::postings::{TAG, TERM, push_word, read_word, tag_of, term_posting};
use crate::search::query::ast::{Kind, Node, TagValue};
use crate::search::text::fuzzy::Fuzzy;
use crate::search::text::wildcard::Pattern;

/// The least byte that a word begins with. Below it stand the stems.
const FIRST_OF_WORDS: u8 = 2;

/// Whether a word is meant.
type Fits<'a> = Box<dyn FnMut(&[u8]) -> bool + 'a>;

impl Evaluation<'_> {
    /// The terms that a part of a query looks for; not those that it rules out.
    pub(crate) fn terms_in(&mut self, node: &Node) -> Outcome<Vec<Vec<u8>>> {
        match &node.kind {
            Kind::Word { word, stem } => Ok(terms_of(word, stem.as_deref())),
            Kind::Phrase(words) => Ok(words.clone()),
            Kind::Optional(part) => self.terms_in(part),
            Kind::And(parts) | Kind::Or(parts) => {
                let mut terms = Vec::new();
                for part in parts {
                    terms.extend(self.terms_in(part)?);
                }
                Ok(terms)
            }
            pattern => self.expand(pattern),
        }
    }

    /// The terms that a pattern of a query means.
    pub(super) fn expand(&mut self, kind: &Kind) -> Outcome<Vec<Vec<u8>>> {
        let (mut beginning, mut fits): (Vec<u8>, Fits<'_>) = match kind {
            Kind::Prefix(prefix) => (prefix.clone(), Box::new(|_| true)),
            Kind::Suffix(end) => (Vec::new(), Box::new(|word| word.ends_with(end))),
            Kind::Infix(part) => (Vec::new(), Box::new(|word| holds(word, part))),
            Kind::Wildcard(text) => {
                let pattern = Pattern::new(text);
                (pattern.beginning(), Box::new(move |word| pattern.matches(word)))
            }
            Kind::Fuzzy { word, distance } => {
                let mut fuzzy = Fuzzy::new(word, *distance);
                (Vec::new(), Box::new(move |word| fuzzy.matches(word)))
            }
            _ => return Ok(Vec::new()),
        };
        beginning.insert(0, TERM);
        let mut found = Vec::new();
        self.each_word(
            &beginning,
            |name| term_posting(name).map(|posting| posting.term.to_vec()),
            &mut |word| {
                if word.first().is_some_and(|&first| first >= FIRST_OF_WORDS) && fits(word) {
                    found.push(word.to_vec());
                }
            },
        )?;
        Ok(found)
    }

    /// The tags of a field that a pattern of a query means.
    pub(crate) fn expand_tags(&mut self, field: usize, value: &TagValue) -> Outcome<Vec<Vec<u8>>> {
        let (beginning, mut fits): (Vec<u8>, Fits<'_>) = match value {
            TagValue::Suffix(end) => (Vec::new(), Box::new(|tag| tag.ends_with(end))),
            TagValue::Infix(part) => (Vec::new(), Box::new(|tag| holds(tag, part))),
            TagValue::Wildcard(text) => {
                let pattern = Pattern::new(text);
                (pattern.beginning(), Box::new(move |tag| pattern.matches(tag)))
            }
            TagValue::Exact(tag) | TagValue::Prefix(tag) => return Ok(vec![tag.clone()]),
        };
        let (mut from, mut found) = (vec![TAG, field as u8], Vec::new());
        push_word(&mut from, &beginning);
        self.each_word(&from, |name| tag_of(name).map(<[u8]>::to_vec), &mut |tag| {
            let tag = read_word(tag);
            if fits(&tag) {
                found.push(tag);
            }
        })?;
        Ok(found)
    }

    /// Shows `visit` each different word, as names have it, among those that begin so.
    fn each_word(
        &mut self,
        beginning: &[u8],
        word_of: impl Fn(&[u8]) -> Option<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8]),
    ) -> Outcome {
        // In a name, a head of one or two bytes stands before the word.
        let (mut from, tree) = (beginning.to_vec(), self.tree);
        loop {
            let mut found = None;
            tree.named_from(&from, false, &mut |name, _| {
                if name.starts_with(beginning) {
                    found = word_of(name).map(|word| {
                        let head = if name[0] == TAG { 2 } else { 1 };
                        (name[..head + word.len()].to_vec(), word)
                    });
                }
                Ok(false)
            })?;
            self.charge(2 * LOOK_UP)?;
            let Some((name, word)) = found else { return Ok(()) };
            visit(&word);
            // A word ends with 0. So what begins with it and goes on stands behind this.
            from = name;
            from.push(1);
        }
    }
}

fn holds(word: &[u8], part: &[u8]) -> bool {
    memchr::memmem::find(word, part).is_some()
}
