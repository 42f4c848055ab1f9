//! Compares the latest checkpoints of a thread's root graph. `_messages.py` does so in Python.

use std::collections::{BTreeMap, BTreeSet};

use super::channels::{Channels, Element};
use super::row::{Details, ELEMENTS_MAX, Row, push_fields};
use super::thread_fields::{NAME_BYTES, NEW, OLD, ThreadFields, Unreadable};
use super::values::{Message, messages};
use crate::base::Outcome;
use crate::history::comparison::Comparison;
use crate::history::connection::Connection;

const ROOT_CHECKPOINTS: &[u8] = b"c%\0";

pub async fn details(states: &mut Comparison<'_, impl Connection>, key: &[u8]) -> Outcome<Details> {
    let mut details = Details::default();
    match compare(states, key, &mut details).await {
        Err(error) if error.is::<Unreadable>() => details.notes.push(error.to_string()),
        outcome => outcome?,
    }
    Ok(details)
}

async fn compare(
    states: &mut Comparison<'_, impl Connection>,
    key: &[u8],
    details: &mut Details,
) -> Outcome {
    let mut fields = ThreadFields::open(states, key).await?;
    for (side, verb) in [(NEW, "added"), (OLD, "removed")] {
        let count = fields.changed(side, b"c").len();
        let noun = if count == 1 { "checkpoint" } else { "checkpoints" };
        details.notes.extend((count > 0).then(|| format!("{count} {noun} {verb}")));
    }
    let shared = fields.last_unchanged(ROOT_CHECKPOINTS).await?;
    let heads =
        [OLD, NEW].map(|side| fields.changed(side, ROOT_CHECKPOINTS).pop().max(shared.clone()));
    // Older writes differ only because they were pruned.
    let writes_from = shared.or(heads[OLD].clone().min(heads[NEW].clone())).unwrap_or_default();
    let (mut sides, mut is_cut) = ([Channels::new(), Channels::new()], false);
    for (side, head) in heads.iter().enumerate() {
        let Some(head) = head else { continue };
        let (channels, has_more) = fields.channels(side, head, &writes_from).await?;
        (sides[side], is_cut) = (channels, is_cut || has_more);
    }
    for channel in BTreeSet::from_iter(sides.iter().flat_map(Channels::keys)) {
        let [old, new] = sides.each_ref().map(|it| it.get(channel).map_or(&[][..], Vec::as_slice));
        let (gone, come) = (without(old, new), without(new, old));
        let old = decode(&mut fields, OLD, channel, gone).await?;
        let new = decode(&mut fields, NEW, channel, come).await?;
        is_cut |= old.is_cut || new.is_cut;
        let rows = rows(channel, old, new);
        fields.charge(rows.len() * (NAME_BYTES + channel.len()))?;
        details.rows.extend(rows);
    }
    details.notes.extend(is_cut.then(|| "only the latest changes are shown".to_owned()));
    Ok(())
}

/// Subtracts one multiset from another, in order.
fn without<T: Clone + Ord>(some: &[T], others: &[T]) -> Vec<T> {
    let mut counts = BTreeMap::<&T, i64>::new();
    others.iter().for_each(|it| *counts.entry(it).or_default() += 1);
    let left = some
        .iter()
        .filter(|it| *counts.entry(it).and_modify(|count| *count -= 1).or_insert(-1) < 0);
    left.cloned().collect()
}

/// The content that only one side of a channel has.
#[derive(Default)]
struct Decoded {
    messages: Vec<Message>,
    /// Other values, as JSON.
    values: Vec<String>,
    placeholders: Vec<&'static str>,
    is_cut: bool,
}

async fn decode(
    fields: &mut ThreadFields<'_, '_, impl Connection>,
    side: usize,
    channel: &str,
    elements: Vec<Element>,
) -> Outcome<Decoded> {
    let (mut decoded, skipped) = (Decoded::default(), elements.len().saturating_sub(ELEMENTS_MAX));
    for element in elements.into_iter().skip(skipped) {
        match fields.value(side, element).await? {
            Ok(value) => match messages(&value, channel.ends_with("messages")) {
                Some(found) => {
                    fields.charge(found.len() * NAME_BYTES)?;
                    decoded.messages.extend(found);
                }
                None => decoded.values.push(value.to_string()),
            },
            Err(placeholder) => decoded.placeholders.push(placeholder),
        }
    }
    decoded.is_cut = skipped > 0;
    Ok(decoded)
}

fn rows(channel: &str, old: Decoded, new: Decoded) -> Vec<Row> {
    let mut rows = message_rows(channel, &old.messages, &new.messages);
    if let ([old], [new]) = (&old.values[..], &new.values[..]) {
        push_fields(&mut rows, &[channel], [Some(old), Some(new)]);
    } else {
        rows.extend(old.values.iter().map(|it| one_sided(OLD, channel, it)));
        rows.extend(new.values.iter().map(|it| one_sided(NEW, channel, it)));
    }
    rows.extend(old.placeholders.iter().map(|it| one_sided(OLD, channel, it)));
    rows.extend(new.placeholders.iter().map(|it| one_sided(NEW, channel, it)));
    rows
}

/// Returns the removed messages, then the added and edited ones.
fn message_rows(channel: &str, old: &[Message], new: &[Message]) -> Vec<Row> {
    let part = |it: &Message| match channel {
        "messages" => it.role.clone(),
        _ => format!("{channel:.100}, {}", it.role),
    };
    let (gone, come) = (without(old, new), without(new, old));
    let ids = BTreeSet::from_iter(come.iter().flat_map(|it| &it.id));
    let (edited, removed): (Vec<_>, Vec<_>) =
        gone.iter().partition(|it| it.id.as_ref().is_some_and(|id| ids.contains(id)));
    let mut edited = BTreeMap::from_iter(edited.into_iter().map(|it| (&it.id, it.text.clone())));
    let removed = removed.into_iter().map(|it| one_sided(OLD, &part(it), &it.text));
    let added = come.iter().map(|it| Row {
        part: Some(part(it)),
        sides: [edited.remove(&it.id), Some(it.text.clone())],
    });
    removed.chain(added).collect()
}

fn one_sided(side: usize, part: &str, text: &str) -> Row {
    Row {
        part: Some(format!("{part:.200}")),
        sides: [OLD, NEW].map(|at| (at == side).then(|| text.to_owned())),
    }
}
