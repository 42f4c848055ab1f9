//! Commands that modify JSON arrays. An array that the path matches twice is modified twice.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};

use super::resp_encoding::ReplyFormat;
use super::{NO_ARRAY, checked_total_bytes, edit, path_at, reply_each, reply_len};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::WriteContext;
use crate::values::json::{EncodedValue, JsonType, Node, Path, parse};

/// JSON.ARRAPPEND key path value [value ...]
pub(crate) fn arrappend(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    insert(cx, argv, None, w)
}

/// JSON.ARRINSERT key path index value [value ...]
pub(crate) fn arrinsert(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    insert(cx, argv, Some(Args::new(argv, 3).int()?), w)
}

fn insert(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    index: Option<i64>,
    w: &mut Writer<'_>,
) -> Outcome {
    let texts = argv.iter().skip(3 + usize::from(index.is_some()));
    let values = EncodedValue::joined(texts.map(|text| parse(text, None)))?;
    let (path, count) = (path_at(argv, 2)?, argv.len() - 3 - usize::from(index.is_some()));
    edit(cx, &argv[1], &path, |nodes, edits| {
        let mut lengths = BTreeMap::new();
        let mut results = each_array(&nodes, index.is_some(), |array| {
            let len = array.len() as i64;
            let index = index.map_or(len, |index| if index < 0 { len + index } else { index });
            if !(0..=len).contains(&index) {
                return Err(Failure::reply("ERR index out of bounds"));
            }
            edits.insert(array, index as usize, &values, count)?;
            let len = lengths.entry(array.offset()).or_insert(array.len());
            *len += count;
            Ok(*len)
        })?;
        if index.is_some() && path.is_legacy() {
            // JSON.ARRINSERT is the only write that replies with the first match's result.
            results.reverse();
        }
        reply_each(w, &path, results, NO_ARRAY, reply_len)
    })
}

/// JSON.ARRPOP key [FORMAT format] [path [index]]
pub(crate) fn arrpop(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut args = Args::new(argv, 2);
    let format = match args.left() > 1 && args.keyword("FORMAT") {
        true => ReplyFormat::named(args.take()?, "STRINGS")?,
        false => ReplyFormat::Text,
    };
    let path = Path::parse(args.take().unwrap_or(b"."))?;
    let index = if args.is_empty() { -1 } else { args.int()? };
    if path.is_legacy() && format != ReplyFormat::Text {
        return Err(Failure::reply("ERR legacy paths are supported only with FORMAT STRINGS"));
    }
    edit(cx, &argv[1], &path, |nodes, edits| {
        // Repeated pops at the same index remove a contiguous range.
        let mut gaps = BTreeMap::<usize, Range<usize>>::new();
        let results = each_array(&nodes, true, |array| {
            let gap = gaps.entry(array.offset()).or_insert(0..0);
            let Some(last) = (array.len() - gap.len()).checked_sub(1) else { return Ok(None) };
            let index = clamped(index, last);
            let index = if index < gap.start { index } else { index + gap.len() };
            *gap = if gap.start == gap.end {
                index..index + 1
            } else {
                gap.start.min(index)..gap.end.max(index + 1)
            };
            let element = array.children().nth(index).transpose()?;
            element.iter().try_for_each(|element| edits.remove(element))?;
            Ok(element)
        })?;
        reply_each(w, &path, results, NO_ARRAY, |element, w| match element {
            Some(element) => format.reply(&element, w),
            None => {
                w.null();
                Ok(())
            }
        })
    })
}

/// JSON.ARRTRIM key path start stop: `stop` is inclusive
pub(crate) fn arrtrim(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (path, mut args) = (path_at(argv, 2)?, Args::new(argv, 3));
    let (start, stop) = (args.int()?, args.int()?);
    edit(cx, &argv[1], &path, |nodes, edits| {
        let mut kept = BTreeMap::new();
        let results = each_array(&nodes, true, |array| {
            let (_, range) = kept.entry(array.offset()).or_insert((*array, 0..array.len()));
            *range = match range.len().checked_sub(1) {
                Some(last)
                    if start <= last as i64 && clamped(start, last) <= clamped(stop, last) =>
                {
                    range.start + clamped(start, last)..range.start + clamped(stop, last) + 1
                }
                _ => 0..0,
            };
            Ok(range.len())
        })?;
        for (array, range) in kept.into_values() {
            edits.remove_elements(&array, 0..range.start)?;
            edits.remove_elements(&array, range.end..array.len())?;
        }
        reply_each(w, &path, results, NO_ARRAY, reply_len)
    })
}

/// Calls `change` for each match that is an array. Set `walks` if `change` scans the elements.
fn each_array<'d, T>(
    nodes: &[Node<'d>],
    walks: bool,
    mut change: impl FnMut(&Node<'d>) -> Outcome<T>,
) -> Outcome<Vec<Option<T>>> {
    let is_array = |node: &Node<'_>| node.kind() == JsonType::Array;
    if walks {
        checked_total_bytes(nodes.iter().filter(|node| is_array(node)))?;
    }
    nodes.iter().map(|node| is_array(node).then(|| change(node)).transpose()).collect()
}

/// Resolves a possibly negative index and clamps it to `0..=last`.
fn clamped(index: i64, last: usize) -> usize {
    let index = if index < 0 { index + 1 + last as i64 } else { index };
    index.clamp(0, last as i64) as usize
}
