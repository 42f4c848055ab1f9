//! A human-readable diff of two values of a key.

use std::collections::BTreeMap;

use cairn_protocol::number::push_f64;
use cairn_store::{Record, Type, Value, View};

use super::equal::{same_bytes, same_nodes};
use super::json::{Document, Kind, Node, escape, push_step};
use super::parts::{ByName, Part, Sequence};
use super::stream::entry;
use super::typed::same_value;
use crate::base::failure::Outcome;

/// Callback for a changed part, with its name and its old and new text. A scalar value has no part
/// name.
pub(crate) type Each<'e> = dyn FnMut(Option<&[u8]>, [Option<Value<'_>>; 2]) -> Outcome + 'e;

/// Calls `each` for every difference between the old and the new value.
pub(crate) fn each_change<'a>(
    view: &View<'a>,
    [old, new]: [Option<&Record<'a>>; 2],
    each: &mut Each<'_>,
) -> Outcome {
    let Some(ty) = old.or(new).map(Record::ty) else { return Ok(()) };
    if new.is_some_and(|new| new.ty() != ty) {
        each_change(view, [old, None], each)?;
        return each_change(view, [None, new], each);
    }
    match ty {
        Type::Hash | Type::Set | Type::ZSet | Type::Module => {
            ByName::of(view, new)?.changes_since(&ByName::of(view, old)?, &mut |name, old, new| {
                show(each, Some(name), [old.map(text_of_part), new.map(text_of_part)])
            })
        }
        Type::List => of_lists(&Sequence::of(view, old)?, &Sequence::of(view, new)?, each),
        Type::Stream => of_streams(&Sequence::of(view, old)?, &Sequence::of(view, new)?, each),
        Type::Json => {
            let [old, new] =
                [old, new].map(|it| it.map_or(Ok(None), |it| Document::open(view, it)));
            let documents = [old?, new?];
            let [old, new] = documents.each_ref().map(|it| it.as_ref().map(Document::root));
            of_nodes(&mut b"$".to_vec(), [old.transpose()?, new.transpose()?], each)
        }
        Type::String | Type::Artifact => {
            if old.zip(new).map_or(Ok(false), |(old, new)| same_value(view, old, new))? {
                return Ok(());
            }
            let size = |it: &Record<'_>| Some(format!("{} bytes", it.artifact()?.len_bytes).into());
            match ty {
                Type::String => each(None, [old, new].map(|it| it.map(Record::value))),
                _ => show(each, None, [old.and_then(size), new.and_then(size)]),
            }
        }
    }
}

fn show(each: &mut Each<'_>, part: Option<&[u8]>, texts: [Option<Vec<u8>>; 2]) -> Outcome {
    each(part, texts.each_ref().map(|text| text.as_deref().map(Value::Inline)))
}

fn text_of_part(part: Part) -> Vec<u8> {
    let mut text = Vec::new();
    match part {
        Part::Field { value, .. } => text = value,
        Part::Member => {}
        Part::Entry(shape, body) => text = shape.text(&body),
        Part::Score(score) => push_f64(&mut text, score),
    }
    text
}

/// Compares the elements between the common head and the common tail, index by index.
fn of_lists<'a>(old: &Sequence<'a>, new: &Sequence<'a>, each: &mut Each<'_>) -> Outcome {
    let head = old.common_head(new)?;
    let (rest, mut tail) = (old.len().min(new.len()) - head, 0);
    for (was, is) in old.elements(old.len() - rest).zip(new.elements(new.len() - rest)) {
        tail = if same_bytes(was?, is?)? { tail + 1 } else { 0 };
    }
    let [mut olds, mut news] =
        [old, new].map(|list| list.elements(head).take((list.len() - head - tail) as usize));
    for index in head..old.len().max(new.len()) - tail {
        let pair = [olds.next().transpose()?, news.next().transpose()?];
        if differ(pair)? {
            each(Some(index.to_string().as_bytes()), pair)?;
        }
    }
    Ok(())
}

fn differ([old, new]: [Option<Value<'_>>; 2]) -> Outcome<bool> {
    Ok(!old.zip(new).map_or(Ok(false), |(old, new)| same_bytes(old, new))?)
}

fn of_streams<'a>(old: &Sequence<'a>, new: &Sequence<'a>, each: &mut Each<'_>) -> Outcome {
    let (head, mut by_id) = (old.common_head(new)?, BTreeMap::new());
    for (side, stream) in [old, new].into_iter().enumerate() {
        for kept in stream.elements(head) {
            let kept = kept?;
            by_id.entry(entry::id_of(kept.head()?)?).or_insert([None; 2])[side] = Some(kept);
        }
    }
    for (id, pair) in by_id {
        if differ(pair)? {
            let [old, new] = pair.map(|kept| kept.map(text_of_entry).transpose());
            show(each, Some(format!("{}-{}", id.ms, id.seq).as_bytes()), [old?, new?])?;
        }
    }
    Ok(())
}

/// Fields and values in turn, as a JSON array.
fn text_of_entry(kept: Value<'_>) -> Outcome<Vec<u8>> {
    let (bytes, mut text) = (entry::bytes(kept)?, b"[".to_vec());
    for (at, string) in entry::open(&bytes)?.1.enumerate() {
        text.extend_from_slice(if at == 0 { b"\"" } else { b",\"" });
        escape(String::from_utf8_lossy(string?).as_bytes(), &mut text);
        text.push(b'"');
    }
    text.push(b']');
    Ok(text)
}

fn of_nodes(path: &mut Vec<u8>, nodes: [Option<Node<'_>>; 2], each: &mut Each<'_>) -> Outcome {
    match nodes {
        [Some(old), Some(new)] if old.kind() == Kind::Object && new.kind() == Kind::Object => {
            for (name, members) in Node::side_by_side(nodes)? {
                let len = push_step(path, &name);
                of_nodes(path, members, each)?;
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
            show(each, Some(path), texts)
        }
    }
}
