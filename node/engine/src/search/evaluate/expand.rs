//! Words and tags that fit a pattern: the different ones of an index are gone through, and each is looked at once.

use memchr::memmem::Finder;

use super::{Evaluation, LOOK_UP, terms_of};
use crate::base::failure::Outcome;
use crate::index::postings::{TAG, TERM, push_word, read_word, tag_of, term_posting};
use crate::query::budget::Budget;
use crate::query::syntax::ast::{Kind, Node, TagValue};
use crate::query::text::fuzzy::Fuzzy;
use crate::query::text::wildcard::Pattern;

/// The least byte that a word begins with. Below it stand the stems.
const FIRST_OF_WORDS: u8 = 2;
/// Words of 64 bits that a pattern moves in one small step.
const WORDS_A_STEP: u64 = 4;

/// The words that a part of a query means, among those with the right beginning.
enum Meant<'a> {
    All,
    Ending(&'a [u8]),
    Holding(Box<Finder<'a>>),
    Fitting(Pattern),
    Near(Fuzzy),
}

impl Meant<'_> {
    /// Whether a word is one of them. The budget holds its bytes then.
    fn takes(&mut self, word: &[u8], budget: &mut Budget) -> Outcome<bool> {
        let len = word.len() as u64;
        budget.step(match self {
            Meant::Fitting(pattern) => len * pattern.width(word).div_ceil(WORDS_A_STEP),
            Meant::Near(_) => len,
            _ => len / 4,
        })?;
        let is_meant = match self {
            Meant::All => true,
            Meant::Ending(end) => word.ends_with(end),
            Meant::Holding(part) => part.find(word).is_some(),
            Meant::Fitting(pattern) => pattern.matches(word),
            Meant::Near(fuzzy) => fuzzy.matches(word),
        };
        budget.hold(if is_meant { len } else { 0 })?;
        Ok(is_meant)
    }
}

impl Evaluation<'_> {
    /// The terms that a part of a query looks for; not those that it rules out.
    pub(crate) fn terms_in(&mut self, node: &Node) -> Outcome<Vec<Vec<u8>>> {
        self.charge(1)?;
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
        let (mut beginning, mut meant) = match kind {
            Kind::Prefix(prefix) => (prefix.clone(), Meant::All),
            Kind::Suffix(end) => (Vec::new(), Meant::Ending(end)),
            Kind::Infix(part) => (Vec::new(), Meant::Holding(Box::new(Finder::new(part)))),
            Kind::Wildcard(text) => {
                let pattern = Pattern::new(text);
                (pattern.beginning(), Meant::Fitting(pattern))
            }
            Kind::Fuzzy { word, distance } => {
                (Vec::new(), Meant::Near(Fuzzy::new(word, *distance)))
            }
            _ => return Ok(Vec::new()),
        };
        beginning.insert(0, TERM);
        let mut found = Vec::new();
        self.each_word(
            &beginning,
            |name| term_posting(name).map(|posting| posting.term.to_vec()),
            &mut |word, budget| {
                let is_word = word.first().is_some_and(|&first| first >= FIRST_OF_WORDS);
                if is_word && meant.takes(word, budget)? {
                    found.push(word.to_vec());
                }
                Ok(())
            },
        )?;
        Ok(found)
    }

    /// The tags of a field that a pattern of a query means.
    pub(crate) fn expand_tags(&mut self, field: usize, value: &TagValue) -> Outcome<Vec<Vec<u8>>> {
        let (beginning, mut meant) = match value {
            TagValue::Suffix(end) => (Vec::new(), Meant::Ending(end)),
            TagValue::Infix(part) => (Vec::new(), Meant::Holding(Box::new(Finder::new(part)))),
            TagValue::Wildcard(text) => {
                let pattern = Pattern::new(text);
                (pattern.beginning(), Meant::Fitting(pattern))
            }
            TagValue::Exact(tag) | TagValue::Prefix(tag) => return Ok(vec![tag.clone()]),
        };
        let (mut from, mut found) = (vec![TAG, field as u8], Vec::new());
        push_word(&mut from, &beginning);
        self.each_word(&from, |name| tag_of(name).map(<[u8]>::to_vec), &mut |tag, budget| {
            let tag = read_word(tag);
            if meant.takes(&tag, budget)? {
                found.push(tag);
            }
            Ok(())
        })?;
        Ok(found)
    }

    /// Shows `visit` each different word, as names have it, among those that begin so.
    fn each_word(
        &mut self,
        beginning: &[u8],
        word_of: impl Fn(&[u8]) -> Option<Vec<u8>>,
        visit: &mut dyn FnMut(&[u8], &mut Budget) -> Outcome,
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
            visit(&word, &mut self.budget)?;
            // A word ends with 0. So what begins with it and goes on stands behind this.
            from = name;
            from.push(1);
        }
    }
}
