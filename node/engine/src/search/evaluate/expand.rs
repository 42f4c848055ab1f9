//! Expands patterns to terms and tags by scanning each run's distinct entries.

use std::collections::BTreeMap;

use memchr::memmem::Finder;

use super::postings::BLOCK_BYTES;
use super::{Evaluation, LOOKUP_WORK, terms_of};
use crate::base::failure::Outcome;
use crate::index::postings::{TAG, TERM, prefix_end, push_word, read_word, word_of};
use crate::index::runs::Block;
use crate::query::budget::Budget;
use crate::query::syntax::ast::{Node, NodeKind, TagValue};
use crate::query::text::fuzzy::Fuzzy;
use crate::query::text::wildcard::Pattern;

/// The smallest first byte of a word. Stems sort below it.
const FIRST_OF_WORDS: u8 = 2;
/// 64-bit words of pattern state updated per budget step.
const WORDS_PER_STEP: u64 = 4;

/// A predicate on the words that have a pattern's literal prefix.
enum TermMatcher<'a> {
    All,
    Suffix(&'a [u8]),
    Infix(Box<Finder<'a>>),
    Wildcard(Pattern),
    Fuzzy(Fuzzy),
}

impl TermMatcher<'_> {
    /// Whether a word matches. A match's bytes are charged to the budget.
    fn accepts(&mut self, word: &[u8], budget: &mut Budget) -> Outcome<bool> {
        let len = word.len() as u64;
        budget.step(match self {
            TermMatcher::Wildcard(pattern) => len * pattern.width(word).div_ceil(WORDS_PER_STEP),
            TermMatcher::Fuzzy(_) => len,
            _ => len / 4,
        })?;
        let is_selected = match self {
            TermMatcher::All => true,
            TermMatcher::Suffix(end) => word.ends_with(end),
            TermMatcher::Infix(part) => part.find(word).is_some(),
            TermMatcher::Wildcard(pattern) => pattern.matches(word),
            TermMatcher::Fuzzy(fuzzy) => fuzzy.matches(word),
        };
        budget.reserve(if is_selected { len } else { 0 })?;
        Ok(is_selected)
    }
}

/// Matching terms, each with its posting blocks if they were requested.
type MatchingTerms<'a> = BTreeMap<Vec<u8>, Vec<(u8, Block<'a>)>>;

impl<'a> Evaluation<'a> {
    /// Returns a node's terms, excluding negated ones.
    pub(crate) fn terms_in(&mut self, node: &Node) -> Outcome<Vec<Vec<u8>>> {
        self.charge(1)?;
        match &node.kind {
            NodeKind::Word { word, stem } => Ok(terms_of(word, stem.as_deref())),
            NodeKind::Phrase(words) => Ok(words.clone()),
            NodeKind::Optional(part) => self.terms_in(part),
            NodeKind::And(parts) | NodeKind::Or(parts) => {
                let mut terms = Vec::new();
                for part in parts {
                    terms.extend(self.terms_in(part)?);
                }
                Ok(terms)
            }
            pattern => self.expand(pattern),
        }
    }

    /// Returns the terms that match a pattern.
    pub(super) fn expand(&mut self, kind: &NodeKind) -> Outcome<Vec<Vec<u8>>> {
        let (mut beginning, mut matcher) = match kind {
            NodeKind::Prefix(prefix) => (prefix.clone(), TermMatcher::All),
            NodeKind::Suffix(end) => (Vec::new(), TermMatcher::Suffix(end)),
            NodeKind::Infix(part) => (Vec::new(), TermMatcher::Infix(Box::new(Finder::new(part)))),
            NodeKind::Wildcard(text) => {
                let pattern = Pattern::new(text);
                (pattern.literal_prefix(), TermMatcher::Wildcard(pattern))
            }
            NodeKind::Fuzzy { word, distance } => {
                (Vec::new(), TermMatcher::Fuzzy(Fuzzy::new(word, *distance)))
            }
            _ => return Ok(Vec::new()),
        };
        beginning.insert(0, TERM);
        // Keep the blocks, since looking up each term in each segment would cost far more than this
        // scan.
        let keeps_blocks = self.lists.are_packed();
        let found = self.scan_terms(&beginning, keeps_blocks, &mut |word, budget| {
            let is_word = word.first().is_some_and(|&first| first >= FIRST_OF_WORDS);
            Ok(is_word && matcher.accepts(word, budget)?)
        })?;
        let keep = |(term, blocks): (Vec<u8>, _)| {
            self.cache_blocks(&term, blocks);
            term
        };
        Ok(found.into_iter().map(keep).collect())
    }

    /// Returns a field's tags that match a pattern.
    pub(crate) fn expand_tags(&mut self, field: usize, value: &TagValue) -> Outcome<Vec<Vec<u8>>> {
        let (prefix, mut matcher) = match value {
            TagValue::Suffix(end) => (Vec::new(), TermMatcher::Suffix(end)),
            TagValue::Infix(part) => (Vec::new(), TermMatcher::Infix(Box::new(Finder::new(part)))),
            TagValue::Wildcard(text) => {
                let pattern = Pattern::new(text);
                (pattern.literal_prefix(), TermMatcher::Wildcard(pattern))
            }
            TagValue::Exact(tag) | TagValue::Prefix(tag) => return Ok(vec![tag.clone()]),
        };
        let mut from = vec![TAG, field as u8];
        push_word(&mut from, &prefix);
        let found = self.scan_terms(&from, false, &mut |tag, budget| {
            matcher.accepts(&read_word(tag), budget)
        })?;
        Ok(found.into_keys().map(|tag| read_word(&tag)).collect())
    }

    /// Returns the encoded words accepted by `takes`, among the lists with this prefix.
    fn scan_terms(
        &mut self,
        prefix: &[u8],
        keeps_blocks: bool,
        takes: &mut dyn FnMut(&[u8], &mut Budget) -> Outcome<bool>,
    ) -> Outcome<MatchingTerms<'a>> {
        let mut found = MatchingTerms::new();
        for source in self.lists.sources(prefix) {
            let (mut next, mut last, mut is_taken) = (Some(prefix.to_vec()), Vec::new(), None);
            while let Some(from) = next.take() {
                let mut passed = 0;
                self.walk_in(source, &from, |list, block, budget| {
                    let Some((word, field)) = word_of(list).filter(|_| list.starts_with(prefix))
                    else {
                        return Ok(false);
                    };
                    budget.charge(1)?;
                    if is_taken.is_none() || word != last {
                        word.clone_into(&mut last);
                        (is_taken, passed) = (Some(takes(word, budget)?), 0);
                        if is_taken == Some(true) {
                            found.entry(word.to_vec()).or_default();
                        }
                    }
                    if keeps_blocks
                        && is_taken == Some(true)
                        && let Some(blocks) = found.get_mut(word)
                    {
                        budget.reserve(BLOCK_BYTES)?;
                        blocks.push((field, block));
                    } else {
                        passed += 1;
                        next = (passed > LOOKUP_WORK).then(|| prefix_end(list));
                    }
                    Ok(next.is_none())
                })?;
            }
        }
        Ok(found)
    }
}
