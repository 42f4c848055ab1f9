//! Three-way merges of one key. The sides are the base, ours (the origin) and theirs (the branch),
//! in that order.
//!
//! This module only plans. Results depend only on logical values, since block sharing differs
//! between replicas.

mod conflicts;
mod documents;
mod sequences;

pub(crate) use conflicts::{Conflict, ConflictLocation, Conflicts, Side};

use cairn_store::{Record, Store, Type, View};

use super::collection_views::{ElementValue, KeyedCollection};
use super::json::DocumentChange;
use super::module::{ModuleType, ModuleValue};
use super::stream::StreamMeta;
use super::stream::idempotent_producers::TrackedId;
use super::typed::same_value;
use crate::base::failure::Outcome;

/// A key's record in the base, ours and theirs, or `None` where it is missing.
pub(crate) type Sides<'r, 'a> = [Option<&'r Record<'a>>; 3];

/// The change that a merge makes to our value.
pub(crate) enum MergeEdit {
    Keep,
    Remove,
    /// Replace our value with theirs.
    Take,
    /// Add, change or remove fields or members.
    Parts(Type, Vec<(Vec<u8>, Option<ElementValue>)>),
    /// Append to a list.
    Append(Vec<Vec<u8>>),
    /// Replace a stream's entries from index `from` on.
    Entries {
        from: u64,
        entries: Vec<Vec<u8>>,
        totals: StreamMeta,
        /// The idempotency IDs of the branch's new entries.
        producer_ids: Vec<TrackedId>,
    },
    Document(DocumentChange),
}

/// The result for a key that the merge changes.
pub(crate) struct MergedKey {
    pub(crate) edit: MergeEdit,
    pub(crate) deadline_ms: Option<u64>,
    /// Approximate change in the key's accounted size.
    pub(crate) growth_bytes: i64,
}

/// Merges a key element by element, or as a single value if `is_whole`. Returns `None` if ours is
/// unchanged.
pub(crate) fn merge<'a>(
    view: &View<'a>,
    key: &[u8],
    sides: Sides<'_, 'a>,
    is_whole: bool,
    conflicts: &mut Conflicts,
) -> Outcome<Option<MergedKey>> {
    let ([base, ours, theirs], mut deadline_ms) = (sides, merge_expiry(sides));
    let whole = if theirs.is_some() { MergeEdit::Take } else { MergeEdit::Remove };
    let of_parts = if is_whole { None } else { merge_elements(view, key, sides, conflicts)? };
    let edit = match of_parts {
        Some(edit) => edit,
        None if ours.or(theirs).is_none() || same(view, base, theirs)? => MergeEdit::Keep,
        None if same(view, base, ours)? => whole,
        None => {
            let is_equal = same(view, ours, theirs)?;
            match conflicts.resolve(key, ConflictLocation::Key, is_equal) {
                _ if is_equal => MergeEdit::Keep,
                Side::Ours => return Ok(None),
                Side::Theirs => {
                    deadline_ms = theirs.and_then(Record::deadline_ms);
                    whole
                }
            }
        }
    };
    let [base_bytes, our_bytes, their_bytes] =
        sides.map(|record| record.map_or(0, Store::accounted_bytes) as i64);
    // Assume that the origin's key grows as much as the branch's did. It can grow more if the
    // branch overwrote elements that the origin no longer has.
    let with_parts = |written_bytes: u64| {
        (their_bytes - base_bytes).max((their_bytes - our_bytes).min(written_bytes as i64))
    };
    let growth_bytes = match &edit {
        MergeEdit::Keep if ours.is_none_or(|it| it.deadline_ms() == deadline_ms) => {
            return Ok(None);
        }
        MergeEdit::Keep => 0,
        MergeEdit::Remove => -our_bytes,
        MergeEdit::Take => their_bytes - our_bytes,
        MergeEdit::Append(_) | MergeEdit::Entries { .. } => their_bytes - base_bytes,
        MergeEdit::Parts(_, parts) => with_parts(
            parts.iter().filter_map(|(name, part)| Some(part.as_ref()?.cost(name))).sum(),
        ),
        MergeEdit::Document(change) => with_parts(change.cost(key.len())),
    };
    Ok(Some(MergedKey { edit, deadline_ms, growth_bytes }))
}

fn same<'a>(view: &View<'a>, a: Option<&Record<'a>>, b: Option<&Record<'a>>) -> Outcome<bool> {
    a.zip(b).map_or(Ok(a.or(b).is_none()), |(a, b)| same_value(view, a, b))
}

/// TTLs never conflict, since many applications extend them on every read.
fn merge_expiry(sides: Sides<'_, '_>) -> Option<u64> {
    match sides.map(|record| record.map(Record::deadline_ms)) {
        [_, None, only] | [_, only, None] => only.flatten(),
        [base, ours, Some(theirs)] if base == ours => theirs,
        [base, Some(ours), theirs] if base == theirs => ours,
        [_, Some(ours), Some(theirs)] => Some(ours?.max(theirs?)),
    }
}

/// Merges element by element. Returns `None` if the value must be treated as a whole.
fn merge_elements<'a>(
    view: &View<'a>,
    key: &[u8],
    sides: Sides<'_, 'a>,
    conflicts: &mut Conflicts,
) -> Outcome<Option<MergeEdit>> {
    let [base, ours, theirs] = sides;
    let is_of_all = |ty: &Type| sides.iter().flatten().all(|record| record.ty() == *ty);
    let Some(ty) = base.or(ours).map(Record::ty).filter(is_of_all) else { return Ok(None) };
    match ty {
        _ if theirs.is_none() && same(view, base, ours)? => Ok(Some(MergeEdit::Remove)),
        Type::Module if !have_one_shape(view, sides)? => Ok(None),
        Type::Hash | Type::Set | Type::ZSet | Type::Module => {
            let [base, ours, theirs] = sides.map(|record| KeyedCollection::of(view, record));
            merge_keyed(key, ty, [base?, ours?, theirs?], conflicts).map(Some)
        }
        _ if ours.and(theirs).is_none() => Ok(None),
        Type::List | Type::Stream => sequences::merge(view, sides),
        Type::Json => documents::merge(view, key, sides, conflicts),
        Type::String | Type::Artifact => Ok(None),
    }
}

fn have_one_shape<'a>(view: &View<'a>, sides: Sides<'_, 'a>) -> Outcome<bool> {
    let shapes = sides.into_iter().flatten().map(|record| Ok(ModuleValue::of(view, record)?.shape));
    Ok(shapes.collect::<Outcome<Vec<_>>>()?.windows(2).all(|pair| pair[0] == pair[1]))
}

fn merge_keyed(
    key: &[u8],
    ty: Type,
    [base, ours, theirs]: [KeyedCollection<'_>; 3],
    conflicts: &mut Conflicts,
) -> Outcome<MergeEdit> {
    let (mut parts, mut len) = (Vec::new(), ours.len());
    theirs.changes_since(&base, &mut |name, old, new| {
        let own = ours.get(name)?;
        // Changes such as removing an element or adding a set member are idempotent, so both sides
        // can make them without conflict.
        let is_idempotent = matches!(
            (&old, &new),
            (_, None | Some(ElementValue::Member)) | (None, Some(ElementValue::Score(0.0)))
        );
        let is_idempotent = is_idempotent
            || matches!((&old, &new), (None, Some(ElementValue::Entry(ModuleType::Vectors(_), _))));
        let place = if ty == Type::Hash {
            ConflictLocation::Field(name)
        } else {
            ConflictLocation::Member(name)
        };
        let is_agreed = own == old || own == new && is_idempotent;
        if (is_agreed || conflicts.resolve(key, place, own == new) == Side::Theirs) && own != new {
            len = (len + u64::from(own.is_none())).saturating_sub(new.is_none().into());
            parts.push((name.to_vec(), new));
        }
        Ok(())
    })?;
    Ok(match len {
        _ if parts.is_empty() => MergeEdit::Keep,
        0 => MergeEdit::Remove,
        _ => MergeEdit::Parts(ty, parts),
    })
}
