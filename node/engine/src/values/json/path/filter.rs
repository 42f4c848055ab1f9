//! JSONPath filter expressions: `[?(..)]`.

use std::cmp::Ordering;

use regex_lite::{Regex, RegexBuilder};

use super::super::binary_encoding::JsonType;
use super::super::document::Document;
use super::super::node::Node;
use super::PathStep;
use super::find::{PathBudget, matches};
use crate::base::failure::Outcome;

/// Maximum size of a compiled regex. Matching time grows with it.
const PATTERN_BYTES_MAX: usize = 64 << 10;
/// Cost of compiling a regex, in visited values.
const COMPILE_COST: usize = 500;

#[derive(Clone, Debug)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Term),
    Compare(Term, Comparison, Term),
    /// A match against a literal regex. `None` if it is invalid, in which case nothing matches.
    Matches(Term, Option<Pattern>),
}

#[derive(Clone, Debug)]
pub(super) enum Term {
    /// A literal, in the binary encoding.
    Value(Vec<u8>),
    /// A path from the current value, `@`.
    Current(Vec<PathStep>),
    /// A path from the root, `$`.
    Root(Vec<PathStep>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Comparison {
    Equal,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}

/// A regular expression. `regex_lite` has no Unicode tables, so all builds find the same matches.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    regex: Regex,
    /// Approximate number of automaton states visited per input byte.
    states: usize,
}

impl Pattern {
    pub(super) fn new(text: &[u8]) -> Option<Pattern> {
        let builder =
            RegexBuilder::new(str::from_utf8(text).ok()?).size_limit(PATTERN_BYTES_MAX).build();
        // A counted repetition expands a few characters into many states.
        let states = if text.contains(&b'{') { text.len().max(256) } else { text.len() };
        Some(Pattern { regex: builder.ok()?, states })
    }

    fn is_match(&self, node: &Node<'_>, work: &mut PathBudget) -> Outcome<bool> {
        if node.kind() != JsonType::String {
            return Ok(false);
        }
        let cost = node.range().len().saturating_mul(1 + self.states / 8);
        work.spend(1 + cost)?;
        cairn_protocol::fuel::check_ahead(cost);
        let text = node.string()?.unwrap_or_default();
        Ok(str::from_utf8(&text).is_ok_and(|text| self.regex.is_match(text)))
    }
}

impl Filter {
    pub(super) fn holds(
        &self,
        current: Node<'_>,
        root: Node<'_>,
        work: &mut PathBudget,
    ) -> Outcome<bool> {
        work.spend(1)?;
        match self {
            Filter::Any(filters) | Filter::All(filters) => {
                let decisive = matches!(self, Filter::Any(_));
                for filter in filters {
                    if filter.holds(current, root, work)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Filter::Not(filter) => Ok(!filter.holds(current, root, work)?),
            Filter::Exists(term) => term.with(current, root, work, |_, _| Ok(true)),
            Filter::Matches(_, None) => Ok(false),
            Filter::Matches(term, Some(pattern)) => {
                term.with(current, root, work, |node, work| pattern.is_match(node, work))
            }
            Filter::Compare(left, comparison, right) => {
                left.with(current, root, work, |left, work| {
                    right.with(current, root, work, |right, work| {
                        comparison.holds(left, right, work)
                    })
                })
            }
        }
    }
}

impl Term {
    /// Calls `test` with the term's value. Returns `false` for a path that does not have exactly
    /// one match.
    fn with(
        &self,
        current: Node<'_>,
        root: Node<'_>,
        work: &mut PathBudget,
        test: impl FnOnce(&Node<'_>, &mut PathBudget) -> Outcome<bool>,
    ) -> Outcome<bool> {
        let found = match self {
            Term::Value(bytes) => return test(&Document::of(bytes).root()?, work),
            Term::Current(steps) => matches(steps, current, root, work)?,
            Term::Root(steps) => matches(steps, root, root, work)?,
        };
        match &found[..] {
            [node] => test(node, work),
            _ => Ok(false),
        }
    }
}

impl Comparison {
    fn holds(self, left: &Node<'_>, right: &Node<'_>, work: &mut PathBudget) -> Outcome<bool> {
        if left.kind() == right.kind() {
            work.spend_on(left)?;
            work.spend_on(right)?;
        }
        let wanted = match self {
            Comparison::Equal => return Ok(left.equals(right)?),
            Comparison::Matches => {
                work.spend(COMPILE_COST + right.range().len())?;
                let pattern = right.string()?.and_then(|text| Pattern::new(&text));
                return pattern.map_or(Ok(false), |pattern| pattern.is_match(left, work));
            }
            Comparison::Less => Ordering::is_lt,
            Comparison::LessOrEqual => Ordering::is_le,
            Comparison::Greater => Ordering::is_gt,
            Comparison::GreaterOrEqual => Ordering::is_ge,
        };
        Ok(order(left, right)?.is_some_and(wanted))
    }
}

/// Orders two values, or returns `None` if they are not comparable.
fn order(left: &Node<'_>, right: &Node<'_>) -> Outcome<Option<Ordering>> {
    Ok(match (left.kind(), right.kind()) {
        (JsonType::String, JsonType::String) => Some(left.string()?.cmp(&right.string()?)),
        (JsonType::Boolean, JsonType::Boolean) => Some(left.as_bool().cmp(&right.as_bool())),
        (JsonType::Null, JsonType::Null) => Some(Ordering::Equal),
        _ => left.number().zip(right.number()).and_then(|(left, right)| left.compare(right)),
    })
}
