//! Vector sets and suggestion dictionaries, in the [module format](super::modules).
//!
//! ```text
//! trietype0 1:     count | each: string and 0, score, payload and 0      version 0 has no payloads
//! vectorset 1000:  format (4 words) | count | each: name, body
//! ```
//!
//! Version 0 of `vectorset` needs a [graph](super::hnsw_graph), which is expensive to build. Version
//! 1000 is specific to Cairn, and Redis rejects it.

use super::modules::{END, ModuleId, ModuleItem, STRING, id, integer, read_item, string};
use super::{Part, PartVisitor, RdbError, Source, hnsw_graph, write};
use crate::values::module::quantized::VectorFormat;
use crate::values::module::{self, ModuleType, suggestions};

pub(super) const VECTORS: &str = "vectorset";
const SUGGESTIONS: &str = "trietype0";
const WITHOUT_LINKS: u64 = 1000;
const UNSIGNED: u8 = 2;
const DOUBLE: u8 = 4;

impl ModuleId {
    /// Returns whether this is a supported vector set or suggestion format.
    pub(super) fn has_entries(&self) -> bool {
        matches!(
            (&self.name[..], self.version),
            (VECTORS, 0 | WITHOUT_LINKS) | (SUGGESTIONS, 0 | 1)
        )
    }
}

/// Returns whether a module value is a vector set or suggestion dictionary. Both need engine
/// version 4.
pub(crate) fn are_entries(mut value: &[u8]) -> bool {
    ModuleId::read(&mut value).is_ok_and(|module| module.has_entries())
}

/// Streams the value's RDB body to `put`.
pub(crate) fn write(
    value: &module::ModuleValue<'_>,
    put: &mut dyn FnMut(&[u8]) -> cairn_store::Result<()>,
) -> cairn_store::Result<()> {
    let (id, words) = match value.shape {
        ModuleType::Vectors(format) => (id(VECTORS, WITHOUT_LINKS), format.words().to_vec()),
        ModuleType::Suggestions => (id(SUGGESTIONS, 1), Vec::new()),
    };
    let mut out = write::length(id).as_bytes().to_vec();
    push_integers(&mut out, words.into_iter().chain([value.len()]));
    put(&out)?;
    value.for_each(&mut |name, body| {
        out.clear();
        match value.shape {
            ModuleType::Vectors(_) => {
                [name, body].into_iter().for_each(|text| push_string(&mut out, text))
            }
            ModuleType::Suggestions => {
                let (score, payload) = suggestions::split(body);
                push_string(&mut out, &[name, b"\0"].concat());
                out.push(DOUBLE);
                out.extend(f64::from(score).to_le_bytes());
                push_string(&mut out, &[payload, b"\0"].concat());
            }
        }
        put(&out).map(|()| true)
    })?;
    put(&[END as u8])
}

/// Reads a whole module value, without validating its entries.
pub(super) fn read<E: From<RdbError>>(
    module: &ModuleId,
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    match (&module.name[..], module.version) {
        (VECTORS, 0) => hnsw_graph::read(source, each)?,
        (VECTORS, _) => {
            let format =
                VectorFormat::from_words(four_integers(source)?).ok_or(RdbError::Malformed)?;
            for _ in 0..integer(source)? {
                each(Part::Entry(ModuleType::Vectors(format), &string(source)?, &string(source)?))?;
            }
        }
        (_, version) => {
            for _ in 0..integer(source)? {
                let name = terminated(source)?;
                let ModuleItem::Float(score) = read_item(source)? else {
                    return Err(RdbError::Malformed.into());
                };
                let payload = if version > 0 { terminated(source)? } else { Vec::new() };
                each(Part::Entry(
                    ModuleType::Suggestions,
                    &name,
                    &suggestions::body(score as f32, &payload),
                ))?;
            }
        }
    }
    if let ModuleItem::End = read_item(source)? { Ok(()) } else { Err(RdbError::Malformed.into()) }
}

pub(super) fn push_integers(out: &mut Vec<u8>, integers: impl IntoIterator<Item = u64>) {
    for integer in integers {
        out.push(UNSIGNED);
        out.extend_from_slice(write::length(integer).as_bytes());
    }
}

pub(super) fn push_string(out: &mut Vec<u8>, text: &[u8]) {
    out.push(STRING as u8);
    write::push_string(out, text);
}

pub(super) fn four_integers(source: &mut impl Source) -> Result<[u64; 4], RdbError> {
    Ok([integer(source)?, integer(source)?, integer(source)?, integer(source)?])
}

fn terminated(source: &mut impl Source) -> Result<Vec<u8>, RdbError> {
    let mut text = string(source)?;
    text.pop();
    Ok(text)
}
