//! Applies a sequence of assignments to static paths in one pass.
//!
//! The assignments are grouped by their next path step, and each container passes them down to its
//! children.

use std::collections::BTreeMap;

use super::binary_encoding::{self, JsonType};
use super::change::DocumentChange;
use super::document::Document;
use super::edit::Edits;
use super::node::Node;
use super::parse::EncodedValue;
use super::path::{Path, StaticStep, clamped};
use super::{DEPTH_MAX, out_of_range, too_deep};
use crate::base::failure::Outcome;

/// An assignment of a value to a path.
#[derive(Clone, Copy)]
struct Set<'s> {
    path: &'s Path,
    value: &'s EncodedValue,
    /// Index in the sequence. New members are added in this order.
    number: usize,
}

/// Plans the assignments in `sets`, whose paths must be [static](Path::is_static). Each sees the
/// effects of earlier ones, and creates its target member if it is missing. Returns `None` if none
/// applies.
pub(crate) fn set_all(
    document: &Document<'_>,
    sets: &[(Path, EncodedValue)],
) -> Outcome<Option<DocumentChange>> {
    let sets = sets.iter().enumerate().map(|(number, (path, value))| Set { path, value, number });
    let mut edits = Edits::default();
    set_at(&mut edits, &document.root()?, &sets.collect::<Vec<_>>(), 0)?;
    edits.finish(document)
}

/// Applies the assignments whose first `depth` path steps lead to `node`.
fn set_at(edits: &mut Edits<'_>, node: &Node<'_>, sets: &[Set<'_>], depth: usize) -> Outcome {
    let (within, replacing) = split_at_first_value(sets, depth);
    if replacing.is_empty() {
        return set_within(edits, node, within, depth);
    }
    // Assignments that a later one overwrites must still be checked for errors.
    set_within(&mut Edits::default(), node, within, depth)?;
    edits.replace(node, last_value(replacing, depth)?.into())
}

/// Splits `sets` at the first one whose path ends at `depth`.
fn split_at_first_value<'a, 's>(
    sets: &'a [Set<'s>],
    depth: usize,
) -> (&'a [Set<'s>], &'a [Set<'s>]) {
    sets.split_at(sets.iter().position(|set| set.path.len() == depth).unwrap_or(sets.len()))
}

/// Returns a node's final value after `sets`, the first of which replaces it.
fn last_value(sets: &[Set<'_>], depth: usize) -> Outcome<Vec<u8>> {
    let mut bytes = Vec::new();
    for run in sets.chunk_by(|_, next| next.path.len() > depth) {
        let (value, mut edits) = (run[0].value, Edits::default());
        if depth + value.depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let document = Document::of(&value.bytes);
        set_within(&mut edits, &document.root()?, &run[1..], depth)?;
        bytes = edits
            .finish(&document)?
            .unwrap_or_else(|| DocumentChange::noop(&document))
            .into_whole(&document)?;
    }
    Ok(bytes)
}

/// Applies the assignments whose paths continue below `node`.
fn set_within(edits: &mut Edits<'_>, node: &Node<'_>, sets: &[Set<'_>], depth: usize) -> Outcome {
    let mut by_name: BTreeMap<&[u8], Vec<Set<'_>>> = BTreeMap::new();
    let mut by_index: BTreeMap<usize, Vec<Set<'_>>> = BTreeMap::new();
    for set in sets {
        match (set.path.static_step(depth), node.kind()) {
            (Some(StaticStep::Name(name)), JsonType::Object) => {
                by_name.entry(name).or_default().push(*set)
            }
            (Some(StaticStep::Index(index)), JsonType::Array)
                if clamped(index, node.len()) < node.len() =>
            {
                by_index.entry(clamped(index, node.len())).or_default().push(*set);
            }
            _ => missing_target(set)?,
        }
    }
    let (mut elements, mut passed) = (node.children(), 0);
    for (index, sets) in by_index {
        let element =
            elements.nth(index - passed).ok_or_else(binary_encoding::corrupt_document)??;
        set_at(edits, &element, &sets, depth + 1)?;
        passed = index + 1;
    }
    let mut members = node.members();
    while !by_name.is_empty()
        && let Some(member) = members.next()
    {
        let (name, value) = member?;
        if let Some(sets) = by_name.remove(&*name) {
            set_at(edits, &value, &sets, depth + 1)?;
        }
    }
    let mut added = BTreeMap::new();
    for (name, sets) in by_name {
        let (early, adding) = split_at_first_value(&sets, depth + 1);
        early.iter().try_for_each(missing_target)?;
        if let Some(first) = adding.first() {
            let mut member = Vec::new();
            binary_encoding::write_string(name, &mut member);
            member.extend_from_slice(&last_value(adding, depth + 1)?);
            added.insert(first.number, member);
        }
    }
    added.into_values().try_for_each(|member| edits.push_member(node, member))
}

/// Handles an assignment whose target is missing: an error for an array index, otherwise a no-op.
fn missing_target(set: &Set<'_>) -> Outcome {
    match set.path.static_step(set.path.len() - 1) {
        Some(StaticStep::Index(_)) => Err(out_of_range()),
        _ => Ok(()),
    }
}
