//! Path evaluation. Each step maps one list of values to the next, so long paths do not recurse.

use super::super::binary_encoding::JsonType;
use super::super::node::Node;
use super::PathStep;
use crate::base::failure::{Failure, Outcome};

/// Maximum number of matches after any step.
const MATCHES_MAX: usize = 1 << 21;
/// Base budget of visited values.
const VISITS_MIN: u64 = 1 << 20;
/// Additional budget per byte of the document.
const VISITS_PER_BYTE: u64 = 16;
/// Budget of a read that holds the shard's lock.
const VISITS_UNDER_LOCK: u64 = 4000;

/// The remaining budget of visited values. It bounds paths such as `$..*..*..*`.
#[derive(Debug)]
pub(crate) struct PathBudget {
    left: u64,
    /// Whether exhausting the budget defers the read instead of failing it.
    defers: bool,
}

impl PathBudget {
    /// Returns the budget for one command on a document. It is the same on every replica.
    pub(crate) fn for_document(root: &Node<'_>) -> PathBudget {
        PathBudget { left: VISITS_MIN + VISITS_PER_BYTE * root.range().len() as u64, defers: false }
    }

    /// Returns the budget for a read that holds the shard's lock.
    pub(crate) fn under_lock() -> PathBudget {
        PathBudget { left: VISITS_UNDER_LOCK, defers: true }
    }

    pub(crate) fn left(&self) -> u64 {
        self.left
    }

    #[inline]
    pub(crate) fn spend(&mut self, looks: usize) -> Outcome {
        cairn_protocol::fuel::burn(looks.min(1 << 20));
        match self.left.checked_sub(looks as u64) {
            Some(left) => self.left = left,
            None if self.defers => return Err(Failure::Deferred),
            None => {
                return Err(Failure::reply("ERR the path takes too much work in this document"));
            }
        }
        Ok(())
    }

    /// Charges for reading a whole value. String bytes are cheaper than container bytes, each of
    /// which may be a value.
    pub(crate) fn spend_on(&mut self, node: &Node<'_>) -> Outcome {
        let bytes_per_step = if node.kind() == JsonType::String { 64 } else { 8 };
        self.spend(1 + node.range().len() / bytes_per_step)
    }
}

pub(super) fn matches<'d>(
    steps: &[PathStep],
    start: Node<'d>,
    root: Node<'d>,
    work: &mut PathBudget,
) -> Outcome<Vec<Node<'d>>> {
    let (mut nodes, mut search) = (vec![start], Search { root, work, found: Vec::new() });
    for step in steps {
        for node in nodes.drain(..) {
            search.follow(step, node)?;
        }
        std::mem::swap(&mut nodes, &mut search.found);
        if nodes.is_empty() {
            break;
        }
    }
    Ok(nodes)
}

struct Search<'d, 'w> {
    root: Node<'d>,
    work: &'w mut PathBudget,
    found: Vec<Node<'d>>,
}

impl<'d> Search<'d, '_> {
    fn follow(&mut self, step: &PathStep, node: Node<'d>) -> Outcome {
        self.work.spend(1)?;
        match (step, node.kind()) {
            (PathStep::Names(names), JsonType::Object) => {
                names.iter().try_for_each(|name| self.member(&node, name))
            }
            (PathStep::Indices(indices), JsonType::Array) => indices.iter().try_for_each(|index| {
                let index = clamped(*index, node.len());
                self.elements(&node, index, node.len().min(index + 1), 1)
            }),
            (&PathStep::Slice { start, end, step }, JsonType::Array) => {
                let start = start.map_or(0, |start| clamped(start, node.len()));
                let end = end.map_or(node.len(), |end| clamped(end, node.len()));
                self.elements(&node, start, end, step)
            }
            (PathStep::Children, _) => self.elements(&node, 0, node.len(), 1),
            (PathStep::Descendants, _) => self.descendants(node),
            (PathStep::Filter(filter), JsonType::Array | JsonType::Object) => {
                for child in node.children() {
                    let child = child?;
                    if filter.holds(child, self.root, self.work)? {
                        self.keep(child)?;
                    }
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn member(&mut self, object: &Node<'d>, wanted: &[u8]) -> Outcome {
        self.work.spend(1)?;
        for member in object.members() {
            let (name, value) = member?;
            self.work.spend(1 + name.len() / 256)?;
            if *name == *wanted {
                return self.keep(value);
            }
        }
        Ok(())
    }

    fn elements(&mut self, node: &Node<'d>, start: usize, end: usize, step: usize) -> Outcome {
        if start >= end {
            return self.work.spend(1);
        }
        self.work.spend(end)?;
        let count = (end - start).div_ceil(step);
        node.children()
            .skip(start)
            .step_by(step)
            .take(count)
            .try_for_each(|child| self.keep(child?))
    }

    fn descendants(&mut self, node: Node<'d>) -> Outcome {
        self.work.spend(1)?;
        // Skip values without children, since the step that follows `..` cannot match anything in
        // them.
        if node.len() > 0 {
            self.keep(node)?;
        }
        node.children().try_for_each(|child| self.descendants(child?))
    }

    fn keep(&mut self, node: Node<'d>) -> Outcome {
        if self.found.len() == MATCHES_MAX {
            return Err(Failure::reply("ERR the path has more than 2097152 matches"));
        }
        self.found.push(node);
        Ok(())
    }
}

/// Resolves a possibly negative index, clamping it to `0..=len`. As in RedisJSON, an index before
/// the start means the first element.
pub(crate) fn clamped(index: i64, len: usize) -> usize {
    let distance = usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX).min(len);
    if index < 0 { len - distance } else { distance }
}
