//! Paths in RedisJSON's dialect, which differs from RFC 9535.
//!
//! A path that is `$`, or starts with `$.` or `$[`, is a JSONPath. Any other is a legacy path: it
//! has the same steps without the `$`, and commands reply with the result of only one match. See
//! the "Path" page of Redis's documentation.

mod filter;
mod find;
mod parse;

pub(crate) use find::PathBudget;
pub(super) use find::clamped;

use super::node::Node;
use crate::base::failure::Outcome;
use filter::Filter;

/// A parsed path.
#[derive(Clone, Debug)]
pub(crate) struct Path {
    steps: Vec<PathStep>,
    is_legacy: bool,
}

/// One step of a path.
#[derive(Clone, Debug)]
enum PathStep {
    /// The members with these escaped names.
    Names(Vec<Vec<u8>>),
    /// The elements with these indices; negative ones count from the end.
    Indices(Vec<i64>),
    Slice {
        start: Option<i64>,
        end: Option<i64>,
        step: usize,
    },
    /// All elements or members.
    Children,
    /// The value and all its descendants.
    Descendants,
    Filter(Filter),
}

/// A step of a static path.
pub(crate) enum StaticStep<'p> {
    /// An escaped member name.
    Name(&'p [u8]),
    Index(i64),
}

impl Path {
    /// Parses a path. A syntax error includes its position.
    #[inline]
    pub(crate) fn parse(text: &[u8]) -> Outcome<Path> {
        let is_legacy = Path::is_legacy_text(text);
        let steps =
            if Path::is_root_text(text) { Vec::new() } else { parse::steps(text, is_legacy)? };
        Ok(Path { steps, is_legacy })
    }

    /// Whether `text` is `$` or `.`, the usual spellings of the root path.
    pub(crate) fn is_root_text(text: &[u8]) -> bool {
        matches!(text, b"$" | b".")
    }

    /// Whether `text` is interpreted as a legacy path.
    pub(crate) fn is_legacy_text(text: &[u8]) -> bool {
        !matches!(text, [b'$'] | [b'$', b'.' | b'[', ..])
    }

    pub(crate) fn is_legacy(&self) -> bool {
        self.is_legacy
    }

    pub(crate) fn is_root(&self) -> bool {
        self.steps.is_empty()
    }

    /// Returns the number of steps.
    pub(crate) fn len(&self) -> usize {
        self.steps.len()
    }

    /// Returns whether the path is static: it has at most one match in any document.
    pub(crate) fn is_static(&self) -> bool {
        self.steps.iter().all(|step| match step {
            PathStep::Names(names) => names.len() == 1,
            PathStep::Indices(indices) => indices.len() == 1,
            _ => false,
        })
    }

    /// Returns the parent's path and the last step, or `None` if the path is the root or not
    /// [static](Self::is_static).
    pub(crate) fn split_last(&self) -> Option<(Path, StaticStep<'_>)> {
        let (_, before) = self.steps.split_last().filter(|_| self.is_static())?;
        Some((
            Path { steps: before.to_vec(), is_legacy: self.is_legacy },
            self.static_step(before.len())?,
        ))
    }

    /// Returns the step at index `before` of a [static](Self::is_static) path.
    pub(super) fn static_step(&self, before: usize) -> Option<StaticStep<'_>> {
        match self.steps.get(before)? {
            PathStep::Names(names) => Some(StaticStep::Name(&names[0])),
            PathStep::Indices(indices) => Some(StaticStep::Index(indices[0])),
            _ => None,
        }
    }

    /// Returns the matches under `root`, including duplicates.
    pub(crate) fn find<'d>(&self, root: Node<'d>) -> Outcome<Vec<Node<'d>>> {
        self.find_within(root, &mut PathBudget::for_document(&root))
    }

    /// Like `find`, with the caller's work budget.
    pub(crate) fn find_within<'d>(
        &self,
        root: Node<'d>,
        work: &mut PathBudget,
    ) -> Outcome<Vec<Node<'d>>> {
        find::matches(&self.steps, root, root, work)
    }
}
