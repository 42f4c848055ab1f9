//! Merges lists and streams to which the branch has only appended.

use cairn_store::{Result, View};

use super::{MergeEdit, Sides};
use crate::base::failure::Outcome;
use crate::values::collection_views::Sequence;
use crate::values::equal::same_consumer_groups;
use crate::values::stream::id::StreamId;
use crate::values::stream::idempotent_producers::Producers;
use crate::values::stream::{Stream, StreamMeta};

/// Appends the branch's new elements to the origin's. Returns `None` if there are none, or if that
/// would lose a change.
pub(super) fn merge<'a>(view: &View<'a>, sides: Sides<'_, 'a>) -> Outcome<Option<MergeEdit>> {
    let [base, ours, theirs] = sides.map(|record| Sequence::of(view, record));
    let (base, ours, theirs) = (base?, ours?, theirs?);
    if theirs.len() <= base.len() || theirs.common_prefix_len(&base)? < base.len() {
        return Ok(None);
    }
    let mut entries = theirs.copies(base.len())?;
    let (Sequence::Stream(our_stream), Sequence::Stream(their_stream)) = (&ours, &theirs) else {
        return Ok(has_subsequence(&ours, &base)?.then_some(MergeEdit::Append(entries)));
    };
    let Some((from, totals)) = stream_insert_position(&base, our_stream, their_stream)? else {
        return Ok(None);
    };
    entries.extend(ours.copies(from)?);
    let tracked = their_stream.groups().map(|groups| Producers::ids(groups.0)).transpose()?;
    let (mut producer_ids, first_new) =
        (tracked.unwrap_or_default(), their_stream.id_at(base.len())?);
    producer_ids.retain(|id| Some(id.entry) >= first_new);
    Ok(Some(MergeEdit::Entries { from, entries, totals, producer_ids }))
}

/// Returns whether `base` is a subsequence of `list`. It need not be a prefix, since an earlier
/// merge may have interleaved the origin's own elements.
fn has_subsequence<'a>(list: &Sequence<'a>, base: &Sequence<'a>) -> Result<bool> {
    let mut wanted = base.elements(0);
    let mut next = wanted.next().transpose()?;
    for element in list.elements(0) {
        let Some(sought) = &next else { break };
        if element?.equals(sought)? {
            next = wanted.next().transpose()?;
        }
    }
    Ok(next.is_none())
}

/// Returns the index at which to insert the branch's new entries in the origin's stream, and the
/// resulting stream metadata.
fn stream_insert_position(
    base: &Sequence<'_>,
    ours: &Stream<'_>,
    theirs: &Stream<'_>,
) -> Result<Option<(u64, StreamMeta)>> {
    let (old, has_same_readers) = match base {
        Sequence::Stream(base) => (base.metadata()?, same_consumer_groups(base, theirs)?),
        _ => (
            StreamMeta::default(),
            theirs.metadata()?.next_group == StreamMeta::default().next_group,
        ),
    };
    let (own, new, count) = (ours.metadata()?, theirs.metadata()?, theirs.len() - base.len());
    let ids = theirs.id_at(base.len())?.zip(theirs.id_at(theirs.len() - 1)?);
    let (first, last) = ids.unwrap_or_default();
    let with_new = |it: StreamMeta| StreamMeta {
        last: it.last.max(last),
        added: it.added.wrapping_add(count),
        ..it
    };
    if !has_same_readers || with_new(StreamMeta { next_group: new.next_group, ..old }) != new {
        return Ok(None);
    }
    if first > own.last {
        return Ok(Some((ours.len(), with_new(own))));
    }
    // Otherwise the branch's entries must go before all the origin's new entries, none of which may
    // have been deleted or delivered.
    let known = ours.seek(old.last)?;
    let from = known.place + u64::from(known.is_there);
    let fits = ours.id_at(from)?.is_some_and(|next| last < next)
        && first > old.last
        && own.added.wrapping_sub(ours.len()) == old.added.wrapping_sub(base.len())
        && last_delivered(ours)? < first;
    Ok(fits.then(|| (from, with_new(own))))
}

fn last_delivered(stream: &Stream<'_>) -> Result<StreamId> {
    let mut last = StreamId::MIN;
    if let Some(groups) = stream.groups() {
        groups.each_group(&mut |(_, group)| {
            last = last.max(group.last);
            Ok(true)
        })?;
    }
    Ok(last)
}
