//! String functions. Lengths and offsets are in bytes, as in RediSearch. Non-string input yields
//! null.

use super::super::VALUE_BYTES;
use super::{Cost, Value};
use crate::query::text::lowercase::lower_case;

/// Bytes scanned per budget step.
const BYTES_PER_STEP: u64 = 4;

/// Returns the cost of a case conversion, which at most triples a letter's length.
pub(super) fn cost_of_case(values: &[&Value]) -> Cost {
    match values[0] {
        Value::Text(text) if text.is_ascii() => Cost { bytes: text.len() as u64, steps: 0 },
        Value::Text(text) => Cost { bytes: 3 * text.len() as u64, steps: text.len() as u64 },
        _ => Cost::default(),
    }
}

pub(super) fn lower(values: &[&Value]) -> Value {
    match values[0] {
        Value::Text(text) => Value::Text(lower_case(text)),
        _ => Value::Null,
    }
}

pub(super) fn upper(values: &[&Value]) -> Value {
    let Value::Text(text) = values[0] else { return Value::Null };
    if text.is_ascii() {
        return Value::Text(text.to_ascii_uppercase());
    }
    let mut upper = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        upper.extend(chunk.valid().to_uppercase().bytes());
        upper.extend(chunk.invalid());
    }
    Value::Text(upper)
}

pub(super) fn strlen(values: &[&Value]) -> Value {
    match values[0] {
        Value::Text(text) => Value::Number(text.len() as f64),
        _ => Value::Null,
    }
}

/// `substr(text, offset, count)`. A negative offset counts from the end. A negative count drops
/// that many trailing bytes.
pub(super) fn substr(values: &[&Value]) -> Value {
    part_of(values).map_or(Value::Null, |part| Value::Text(part.to_vec()))
}

pub(super) fn cost_of_substr(values: &[&Value]) -> Cost {
    Cost { bytes: part_of(values).map_or(0, |part| part.len() as u64), steps: 0 }
}

fn part_of<'v>(values: &[&'v Value]) -> Option<&'v [u8]> {
    let &[Value::Text(text), offset, count] = values else { return None };
    let (offset, count) = (offset.number()?, count.number()?);
    let len = text.len() as i64;
    let (offset, count) = (offset as i64, count as i64);
    let begin = if offset < 0 { len.saturating_add(offset) } else { offset };
    let end =
        if count < 0 { len.saturating_add(count) } else { begin.saturating_add(count).min(len) };
    let range = usize::try_from(begin).ok().zip(usize::try_from(end).ok());
    let part = range.and_then(|(begin, end)| text.get(begin..end));
    Some(part.unwrap_or_default())
}

pub(super) fn startswith(values: &[&Value]) -> Value {
    match values {
        [Value::Text(text), Value::Text(prefix)] => Value::from_bool(text.starts_with(prefix)),
        _ => Value::Null,
    }
}

/// Counts occurrences of the second string in the first. An empty one matches at every byte
/// boundary.
pub(super) fn contains(values: &[&Value]) -> Value {
    let [Value::Text(text), Value::Text(part)] = values else { return Value::Null };
    if part.is_empty() {
        return Value::Number(text.len() as f64 + 1.0);
    }
    Value::Number(memchr::memmem::find_iter(text, part).count() as f64)
}

/// Returns the cost of `contains`, which restarts its search after each match.
pub(super) fn cost_of_contains(values: &[&Value]) -> Cost {
    Cost { bytes: 0, steps: values[0].bytes() / values[1].bytes().max(BYTES_PER_STEP) }
}

/// Returns the cost of printing each argument at most once.
pub(super) fn cost_of_printing(values: &[&Value]) -> Cost {
    let bytes = values.iter().map(|value| value.printed_bytes()).sum();
    Cost { bytes, steps: values[0].bytes() / BYTES_PER_STEP }
}

/// `format("... %s ...", value, ...)`; `%%` is a percent sign.
pub(super) fn format(values: &[&Value]) -> Value {
    let Value::Text(pattern) = values[0] else { return Value::Null };
    let mut text = Vec::with_capacity(cost_of_printing(values).bytes as usize);
    let mut values = values[1..].iter();
    let mut bytes = pattern.iter();
    while let Some(&byte) = bytes.next() {
        match (byte, byte == b'%').1.then(|| bytes.next()) {
            None => text.push(byte),
            Some(Some(b'%')) => text.push(b'%'),
            Some(Some(b's')) => match values.next() {
                Some(value) => value.print_to(&mut text),
                None => return Value::Null,
            },
            Some(_) => return Value::Null,
        }
    }
    text.shrink_to_fit();
    Value::Text(text)
}

/// `split(text, separators, strip)`: splits at any of the separators, trims the `strip` characters
/// from each part, and drops empty parts.
pub(super) fn split(values: &[&Value]) -> Value {
    let Some(parts) = parts_of(values) else { return Value::Null };
    Value::List(parts.map(|part| Value::Text(part.to_vec())).collect())
}

pub(super) fn cost_of_split(values: &[&Value]) -> Cost {
    let parts = parts_of(values).into_iter().flatten();
    let bytes = parts.map(|part| VALUE_BYTES + part.len() as u64).sum();
    Cost { bytes, steps: values.iter().map(|value| value.bytes()).sum::<u64>() / BYTES_PER_STEP }
}

fn parts_of<'v>(values: &[&'v Value]) -> Option<impl Iterator<Item = &'v [u8]> + use<'v>> {
    let text = |at: usize, otherwise: &'static [u8]| match values.get(at).copied() {
        None => Some(otherwise),
        Some(Value::Text(text)) => Some(text.as_slice()),
        Some(_) => None,
    };
    let (whole, separates, strips) =
        (text(0, b"")?, set_of(text(1, b",")?), set_of(text(2, b" ")?));
    let parts = whole.split(move |byte| separates[usize::from(*byte)]).map(move |part| {
        let keep = |byte: &u8| !strips[usize::from(*byte)];
        let begin = part.iter().position(keep).unwrap_or(part.len());
        let end = part.iter().rposition(keep).map_or(begin, |last| last + 1);
        &part[begin..end]
    });
    Some(parts.filter(|part| !part.is_empty()))
}

/// Builds a byte membership table.
fn set_of(bytes: &[u8]) -> [bool; 256] {
    let mut set = [false; 256];
    bytes.iter().for_each(|byte| set[usize::from(*byte)] = true);
    set
}
