//! Extracts raw field values from keys for indexing.
//!
//! This is the only place where hashes and JSON documents differ.

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_protocol::number::push_f64;
use cairn_store::{Record, Type, View};

use super::definition::{Definition, Field, FieldType, Source};
use super::vector::VectorSpace;
use crate::base::failure::{Failure, Outcome};
use crate::query::budget::Budget;
use crate::query::expression::{VALUE_BYTES, Value as Shown};
use crate::query::pipeline::Row;
use crate::query::text::language::Language;
use crate::query::text::tokenizer::TextVersion;
use crate::values::hashes_and_sets::Members;
use crate::values::json::{self, Document, Node, Path};

/// The field name of a whole JSON document in replies.
const WHOLE: &[u8] = b"$";
/// How far the total size of a field's matches may exceed the document's size. A path can match the
/// same value a million times.
const REPEATED_BYTES_MAX: u64 = 1024;
/// Values of at least this size are stored once, however many fields share them.
const SHARED_BYTES: usize = 1024;
/// Written in place of the value count if a field's values equal an earlier field's. The offset of
/// those values follows.
const SHARED: [u8; 4] = [0xff; 4];
/// Type tag of a pseudo-value that precedes a field's text and names its language. Changing the
/// language thus changes the field, which causes it to be reindexed.
const LANGUAGE: u8 = 5;

/// The location of a field's values within a key.
#[derive(Clone, Debug)]
pub(crate) enum Locator {
    /// A hash field.
    Member(Vec<u8>),
    /// A path in a JSON document.
    Path(Path),
}

impl Locator {
    pub(crate) fn parse(definition: &Definition, text: &[u8]) -> Outcome<Locator> {
        let is_older = definition.analysis.version == TextVersion::Ascii;
        match (definition.source, text) {
            (Source::Hash, _) => Ok(Locator::Member(text.to_vec())),
            // RediSearch reads `$t` as `$.t`. Older indexes treat the `$` as part of the name.
            (Source::Json, [b'$', rest @ ..]) if Path::is_legacy_text(text) && !is_older => {
                Path::parse(&[b"$.", rest].concat()).map(Locator::Path)
            }
            (Source::Json, _) => Path::parse(text).map(Locator::Path),
        }
    }

    /// Resolves a RETURN or LOAD name to an indexed field or any other location. In JSON documents,
    /// other locations must be paths that start with `$`.
    pub(crate) fn named(definition: &Definition, name: &[u8]) -> Outcome<Option<Locator>> {
        match definition.field(name) {
            Some((_, field)) => Ok(Some(field.place.clone())),
            None if definition.source == Source::Json && !name.starts_with(WHOLE) => Ok(None),
            None => Locator::parse(definition, name).map(Some),
        }
    }
}

/// A field value. A hash field has one string; a JSON field may have any number of values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Value<'a> {
    Text(&'a [u8]),
    Number(f64),
    Bool(bool),
    /// An object or nested array, which no field type accepts.
    Other,
}

/// A key's encoded field values: a count per field, then each value with its type and length. Empty
/// if the key does not belong in the index.
pub(crate) type Values = Vec<u8>;

/// Reads a key's values for all fields of the schema.
///
/// # Errors
/// Propagates store errors.
pub(crate) fn values(
    definition: &Definition,
    view: &View<'_>,
    record: Option<&Record<'_>>,
) -> cairn_store::Result<Values> {
    let mut out = Values::new();
    if let Some(record) = record.filter(|record| has_source_type(definition.source, record))
        && definition.admits(view, record)?
    {
        let language = definition.language_of(view, record)?;
        let mut long: Vec<Range<usize>> = Vec::new();
        for field in &definition.fields {
            let start = out.len();
            let is_stemmed = matches!(field.kind, FieldType::Text { stemmed: true, .. });
            push_counted(&mut out, |out| {
                let language = language.filter(|_| is_stemmed);
                language.iter().for_each(|it| push_bytes(out, LANGUAGE, it.name().as_bytes()));
                Ok(u32::from(language.is_some()) + push_field(out, view, record, field)?)
            })?;
            if let Some(same) = long.iter().find(|it| out[it.start..it.end] == out[start..]) {
                out.truncate(start);
                out.extend(SHARED.into_iter().chain(same.start.to_le_bytes()));
            } else if out.len() - start >= SHARED_BYTES {
                long.push(start..out.len());
            }
        }
    }
    Ok(out)
}

/// Reads a key's values for one field.
pub(crate) fn values_of(
    view: &View<'_>,
    record: &Record<'_>,
    field: &Field,
) -> cairn_store::Result<Values> {
    let mut out = Values::new();
    push_counted(&mut out, |out| push_field(out, view, record, field))?;
    Ok(out)
}

/// Whether a key has the type that the index covers: hash or JSON.
pub(crate) fn has_source_type(source: Source, record: &Record<'_>) -> bool {
    match source {
        Source::Hash => record.ty() == Type::Hash,
        Source::Json => record.ty() == Type::Json,
    }
}

fn push_field(
    out: &mut Values,
    view: &View<'_>,
    record: &Record<'_>,
    field: &Field,
) -> Outcome<u32> {
    match &field.place {
        Locator::Member(name) => {
            let text = member(view, record, name)?;
            text.iter().for_each(|text| push(out, Value::Text(text)));
            Ok(text.is_some().into())
        }
        Locator::Path(path) => match Document::open(view, record)? {
            Some(document) => push_matches(out, &document, path, field.kind),
            None => Ok(0),
        },
    }
}

/// Writes a field's values, prefixed by their count. An overly expensive path yields an invalid
/// value, so that the document is rejected.
fn push_counted(
    out: &mut Values,
    push_all: impl FnOnce(&mut Values) -> Outcome<u32>,
) -> cairn_store::Result<()> {
    let at = out.len();
    out.extend_from_slice(&[0; 4]);
    let count = match push_all(out) {
        Ok(count) => count,
        Err(Failure::Store(error)) => return Err(error),
        Err(_) => {
            out.truncate(at + 4);
            push(out, Value::Other);
            1
        }
    };
    out[at..at + 4].copy_from_slice(&count.to_le_bytes());
    Ok(())
}

fn member(view: &View<'_>, record: &Record<'_>, name: &[u8]) -> Outcome<Option<Vec<u8>>> {
    let hash = Members::of(view, record, Type::Hash)?;
    Ok(hash.get(name)?.map(|value| value.to_vec()).transpose()?)
}

/// Writes the values at a path and returns their count. Flattens non-vector arrays and skips nulls.
fn push_matches(
    out: &mut Values,
    document: &Document<'_>,
    path: &Path,
    kind: FieldType,
) -> Outcome<u32> {
    let (matches, mut count) = (path.find(document.root()?)?, 0);
    if json::bytes_of(&matches) > document.len_bytes() as u64 + REPEATED_BYTES_MAX {
        return Err(Failure::reply("ERR the path leads to the same values too often"));
    }
    for node in matches {
        match (kind, node.kind()) {
            (_, json::JsonType::Null) => {}
            (FieldType::Vector(space), _) => {
                push(out, blob(space, &node)?.as_deref().map_or(Value::Other, Value::Text));
                count += 1;
            }
            (_, json::JsonType::Array) => {
                for element in node.children() {
                    count += u32::from(push_scalar(out, &element?)?);
                }
            }
            _ => count += u32::from(push_scalar(out, &node)?),
        }
    }
    Ok(count)
}

/// Appends a JSON value to `out`. Returns false if it is null.
fn push_scalar(out: &mut Values, node: &Node<'_>) -> Outcome<bool> {
    match (node.string()?, node.as_f64(), node.as_bool()) {
        (Some(text), ..) => push(out, Value::Text(&text)),
        (_, Some(number), _) => push(out, Value::Number(number)),
        (.., Some(value)) => push(out, Value::Bool(value)),
        _ if node.kind() == json::JsonType::Null => return Ok(false),
        _ => push(out, Value::Other),
    }
    Ok(true)
}

/// Converts a JSON array to a vector blob, if it is valid for `space`.
fn blob(space: VectorSpace, node: &Node<'_>) -> Outcome<Option<Vec<u8>>> {
    let (mut numbers, mut blob) = (Vec::new(), Vec::new());
    if node.len() != space.dimensions || !node.floats(&mut numbers)? {
        return Ok(None);
    }
    blob.reserve(space.blob_bytes());
    Ok(numbers.into_iter().all(|number| space.element.push(number, &mut blob)).then_some(blob))
}

/// How document values are rendered in replies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RenderStyle {
    /// Whether a path yields a JSON array of all its matches, as in dialect 3 and later.
    pub(crate) lists_matches: bool,
    /// Keeps numbers numeric, for use in expressions.
    pub(crate) keeps_numbers: bool,
}

/// Loads the value at `place` in reply form.
pub(crate) fn load_value(
    view: &View<'_>,
    record: &Record<'_>,
    place: &Locator,
    style: RenderStyle,
    budget: &mut Budget,
) -> Outcome<Option<Shown>> {
    let path = match place {
        Locator::Member(name) => {
            let hash = Members::of(view, record, Type::Hash)?;
            let Some(value) = hash.get(name)? else { return Ok(None) };
            budget.check_memory(value.len())?;
            return Ok(Some(Shown::Text(value.to_vec()?)));
        }
        Locator::Path(path) => path,
    };
    let Some(document) = Document::open(view, record)? else { return Ok(None) };
    let (matches, mut text) = (budget.find(path, document.root()?)?, Vec::new());
    let Some(first) = matches.first() else { return Ok(None) };
    budget.check_memory(json::bytes_of([first]))?;
    match (first.string()?, first.as_f64(), first.as_bool()) {
        _ if style.lists_matches && !(style.keeps_numbers && is_one_scalar(&matches)) => {
            budget.check_memory(json::bytes_of(&matches))?;
            for node in &matches {
                text.push(if text.is_empty() { b'[' } else { b',' });
                node.print(&mut text)?;
                // JSON text can be several times larger than the binary encoding.
                budget.check_memory(text.len() as u64)?;
            }
            text.push(b']');
        }
        (Some(string), ..) => text = string.into_owned(),
        (_, Some(number), _) if style.keeps_numbers => return Ok(Some(Shown::Number(number))),
        (_, Some(number), _) if first.kind() == json::JsonType::Float => {
            push_f64(&mut text, number)
        }
        (.., Some(value)) => return Ok(Some(Shown::Number(u8::from(value).into()))),
        _ if first.kind() == json::JsonType::Null => return Ok(None),
        _ => first.print(&mut text)?,
    }
    Ok(Some(Shown::Text(text)))
}

fn is_one_scalar(matches: &[Node<'_>]) -> bool {
    matches!(matches, [node] if !matches!(node.kind(), json::JsonType::Array | json::JsonType::Object))
}

/// Adds all hash fields, or the whole JSON document, to a row and charges them to the budget.
pub(crate) fn load_all_values(
    view: &View<'_>,
    record: &Record<'_>,
    style: RenderStyle,
    row: &mut Row,
    budget: &mut Budget,
) -> Outcome {
    if let Some(document) = Document::open(view, record)? {
        budget.check_memory(document.len_bytes() as u64)?;
        let text = document.text()?;
        budget.reserve(VALUE_BYTES + text.len() as u64)?;
        let text = if style.lists_matches { [b"[", &text[..], b"]"].concat() } else { text };
        row.push((WHOLE.to_vec(), Shown::Text(text)));
        return Ok(());
    }
    let named: BTreeSet<&[u8]> = row.iter().map(|(name, _)| &name[..]).collect();
    let (mut others, mut outcome) = (Row::new(), Ok(()));
    Members::of(view, record, Type::Hash)?.for_each(&mut |name, value| {
        if !named.contains(name) {
            outcome = budget.reserve(VALUE_BYTES + name.len() as u64 + value.len());
            if outcome.is_ok() {
                others.push((name.to_vec(), Shown::Text(value.to_vec()?)));
            }
        }
        Ok(outcome.is_ok())
    })?;
    row.append(&mut others);
    outcome
}

fn push(out: &mut Values, value: Value<'_>) {
    let number;
    let (kind, bytes): (u8, &[u8]) = match value {
        Value::Text(text) => (0, text),
        Value::Number(value) => {
            number = value.to_bits().to_le_bytes();
            (1, &number)
        }
        Value::Bool(value) => (2 + u8::from(value), &[]),
        Value::Other => (4, &[]),
    };
    push_bytes(out, kind, bytes);
}

fn push_bytes(out: &mut Values, kind: u8, bytes: &[u8]) {
    out.push(kind);
    out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
    out.extend_from_slice(bytes);
}

/// An iterator over the fields encoded by [`values`].
#[derive(Clone)]
pub(crate) struct Fields<'a> {
    all: &'a [u8],
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    pub(crate) fn new(values: &'a [u8]) -> Fields<'a> {
        Fields { all: values, rest: values }
    }
}

impl<'a> Iterator for Fields<'a> {
    /// The encoded field, which can be compared bytewise.
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        let (count, mut rest) = self.rest.split_first_chunk::<4>()?;
        if *count == SHARED {
            let start;
            (start, self.rest) = rest.split_first_chunk()?;
            return Fields::new(self.all.get(usize::from_le_bytes(*start)..)?).next();
        }
        for _ in 0..u32::from_le_bytes(*count) {
            (_, rest) = take(rest)?;
        }
        self.rest.split_off(..self.rest.len() - rest.len())
    }
}

/// Iterates over the values of a field from [`Fields`].
pub(crate) fn decode_values(field: &[u8]) -> impl Iterator<Item = Value<'_>> {
    let mut rest = field.get(4..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (value, behind) = take(rest)?;
        rest = behind;
        Some(value)
    })
    .skip(usize::from(field.get(4) == Some(&LANGUAGE)))
}

/// Returns an encoded field's language, if its document specifies one.
pub(crate) fn language(field: &[u8]) -> Option<Language> {
    match take(field.get(4..).filter(|values| values.first() == Some(&LANGUAGE))?)? {
        (Value::Text(name), _) => Language::named(name),
        _ => None,
    }
}

fn take(bytes: &[u8]) -> Option<(Value<'_>, &[u8])> {
    let (&kind, rest) = bytes.split_first()?;
    let (len, rest) = rest.split_first_chunk::<4>()?;
    let (bytes, rest) = rest.split_at_checked(u32::from_le_bytes(*len) as usize)?;
    let value = match kind {
        0 | LANGUAGE => Value::Text(bytes),
        1 => Value::Number(f64::from_bits(u64::from_le_bytes(bytes.try_into().ok()?))),
        2 | 3 => Value::Bool(kind == 3),
        _ => Value::Other,
    };
    Some((value, rest))
}

/// Describes a field's type mismatch, for FT.INFO.
pub(crate) fn mismatch(field: &Field, value: Value<'_>) -> String {
    if let FieldType::Vector(space) = field.kind {
        let (name, dimensions, element) =
            (field.name.escape_ascii(), space.dimensions, space.element.name());
        let found = match value {
            Value::Text(blob) => format!("{} bytes instead of {}", blob.len(), space.blob_bytes()),
            _ => "no array of so many such numbers".to_owned(),
        };
        return format!("field '{name}' is a VECTOR of {dimensions} {element}, and has {found}");
    }
    let found = match value {
        Value::Text(text) => {
            format!("'{}'", text[..text.len().min(64)].escape_ascii())
        }
        Value::Number(number) => number.to_string(),
        Value::Bool(value) => value.to_string(),
        Value::Other => "an object or a nested array".to_owned(),
    };
    format!(
        "field '{}' is {} and cannot hold {found}",
        field.name.escape_ascii(),
        field.kind.name()
    )
}
