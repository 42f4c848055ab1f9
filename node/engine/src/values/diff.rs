//! A human-readable diff of two values of a key.

use std::collections::BTreeMap;

use cairn_protocol::number::push_f64;
use cairn_store::{Record, Type, Value, View};

use super::collection_views::{ElementValue, KeyedCollection, Sequence};
use super::equal::{Element, same_bytes, same_nodes};
use super::json::{Document, JsonType, Node, escape, push_step};
use super::stream::entry::{self, Entry};
use super::typed::same_value;
use crate::base::failure::Outcome;

/// Callback for a changed part, with its name and its old and new text. A scalar value has no part
/// name.
pub(crate) type DiffVisitor<'e> = dyn FnMut(Option<&[u8]>, [Option<Value<'_>>; 2]) -> Outcome + 'e;

/// Calls `each` for every difference between the old and the new value.
pub(crate) fn each_change<'a>(
    view: &View<'a>,
    [old, new]: [Option<&Record<'a>>; 2],
    each: &mut DiffVisitor<'_>,
) -> Outcome {
    let Some(ty) = old.or(new).map(Record::ty) else { return Ok(()) };
    if new.is_some_and(|new| new.ty() != ty) {
        each_change(view, [old, None], each)?;
        return each_change(view, [None, new], each);
    }
    match ty {
        Type::Hash | Type::Set | Type::ZSet | Type::Module => KeyedCollection::of(view, new)?
            .changes_since(&KeyedCollection::of(view, old)?, &mut |name, old, new| {
                emit(each, Some(name), [old.map(text_of_part), new.map(text_of_part)])
            }),
        Type::List => diff_lists(&Sequence::of(view, old)?, &Sequence::of(view, new)?, each),
        Type::Stream => diff_streams(&Sequence::of(view, old)?, &Sequence::of(view, new)?, each),
        Type::Json => {
            let [old, new] =
                [old, new].map(|it| it.map_or(Ok(None), |it| Document::open(view, it)));
            let documents = [old?, new?];
            let [old, new] = documents.each_ref().map(|it| it.as_ref().map(Document::root));
            diff_nodes(&mut b"$".to_vec(), [old.transpose()?, new.transpose()?], each)
        }
        Type::String | Type::Artifact => {
            if old.zip(new).map_or(Ok(false), |(old, new)| same_value(view, old, new))? {
                return Ok(());
            }
            let size = |it: &Record<'_>| Some(format!("{} bytes", it.artifact()?.len_bytes).into());
            match ty {
                Type::String => each(None, [old, new].map(|it| it.map(Record::value))),
                _ => emit(each, None, [old.and_then(size), new.and_then(size)]),
            }
        }
    }
}

fn emit(each: &mut DiffVisitor<'_>, part: Option<&[u8]>, texts: [Option<Vec<u8>>; 2]) -> Outcome {
    each(part, texts.each_ref().map(|text| text.as_deref().map(Value::Inline)))
}

fn text_of_part(part: ElementValue) -> Vec<u8> {
    let mut text = Vec::new();
    match part {
        ElementValue::Field { value, .. } => text = value,
        ElementValue::Member => {}
        ElementValue::Entry(shape, body) => text = shape.text(&body),
        ElementValue::Score(score) => push_f64(&mut text, score),
    }
    text
}

/// Compares the elements between the common head and the common tail, index by index.
fn diff_lists<'a>(old: &Sequence<'a>, new: &Sequence<'a>, each: &mut DiffVisitor<'_>) -> Outcome {
    let head = old.common_prefix_len(new)?;
    let (rest, mut tail) = (old.len().min(new.len()) - head, 0);
    for (was, is) in old.elements(old.len() - rest).zip(new.elements(new.len() - rest)) {
        tail = if was?.equals(&is?)? { tail + 1 } else { 0 };
    }
    let [mut olds, mut news] =
        [old, new].map(|list| list.elements(head).take((list.len() - head - tail) as usize));
    for index in head..old.len().max(new.len()) - tail {
        let pair = [olds.next().transpose()?, news.next().transpose()?];
        let pair = values_of(&pair);
        if differ(pair)? {
            each(Some(index.to_string().as_bytes()), pair)?;
        }
    }
    Ok(())
}

fn values_of<'e>(pair: &'e [Option<Element<'_>>; 2]) -> [Option<Value<'e>>; 2] {
    pair.each_ref().map(|element| element.as_ref().map(Element::value))
}

fn differ([old, new]: [Option<Value<'_>>; 2]) -> Outcome<bool> {
    Ok(!old.zip(new).map_or(Ok(false), |(old, new)| same_bytes(old, new))?)
}

fn diff_streams<'a>(old: &Sequence<'a>, new: &Sequence<'a>, each: &mut DiffVisitor<'_>) -> Outcome {
    let (head, mut by_id) = (old.common_prefix_len(new)?, BTreeMap::new());
    for (side, stream) in [old, new].into_iter().enumerate() {
        for stored in stream.elements(head) {
            let stored = stored?;
            let id = entry::id_of(stored.value().head()?)?;
            by_id.entry(id).or_insert([None, None])[side] = Some(stored);
        }
    }
    for (id, pair) in by_id {
        let pair = values_of(&pair);
        if differ(pair)? {
            let [old, new] = pair.map(|stored| stored.map(text_of_entry).transpose());
            emit(each, Some(format!("{}-{}", id.ms, id.seq).as_bytes()), [old?, new?])?;
        }
    }
    Ok(())
}

/// Formats a stream entry as a JSON array of alternating fields and values.
fn text_of_entry(stored: Value<'_>) -> Outcome<Vec<u8>> {
    let mut text = b"[".to_vec();
    Entry::from(stored).with_strings(|_, strings| {
        for (at, string) in strings.iter().enumerate() {
            text.extend_from_slice(if at == 0 { b"\"" } else { b",\"" });
            escape(String::from_utf8_lossy(string).as_bytes(), &mut text);
            text.push(b'"');
        }
    })?;
    text.push(b']');
    Ok(text)
}

fn diff_nodes(
    path: &mut Vec<u8>,
    nodes: [Option<Node<'_>>; 2],
    each: &mut DiffVisitor<'_>,
) -> Outcome {
    match nodes {
        [Some(old), Some(new)]
            if old.kind() == JsonType::Object && new.kind() == JsonType::Object =>
        {
            for (name, members) in Node::zip_members(nodes)? {
                let len = push_step(path, &name);
                diff_nodes(path, members, each)?;
                path.truncate(len);
            }
            Ok(())
        }
        [Some(old), Some(new)] if same_nodes(&old, &new)? => Ok(()),
        _ => {
            let mut texts = [None, None];
            for (node, text) in nodes.iter().zip(&mut texts) {
                node.map(|node| node.print(text.insert(Vec::new()))).transpose()?;
            }
            emit(each, Some(path), texts)
        }
    }
}
