//! Vector set commands.

#[cfg(test)]
mod column_tests;
mod edit;
mod get;
mod similar;
#[cfg(test)]
mod tests;

use std::ops::RangeInclusive;

use cairn_protocol::command::Args;
use cairn_protocol::number::parse_u64;

pub(crate) use edit::{vadd, vrem, vsetattr};
pub(crate) use get::{vcard, vdim, vemb, vgetattr, vinfo, vismember, vrandmember, vrange};
pub(crate) use similar::{vlinks, vsim};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::ReadContext;
use crate::values::module::ModuleValue;
use crate::values::module::quantized::{DIMENSIONS_MAX, VectorFormat, floats};
use crate::values::module::vector_set::{Element, VectorSet};

const EF_RANGE: RangeInclusive<u64> = 1..=1_000_000;

fn set_at<'a>(cx: &mut ReadContext<'a>, key: &[u8]) -> Outcome<Option<VectorSet<'a>>> {
    cx.module(key)?.map(ModuleValue::vectors).transpose()
}

fn element_at<'a>(
    cx: &mut ReadContext<'a>,
    key: &[u8],
    name: &[u8],
) -> Outcome<Option<(VectorSet<'a>, Element<'a>)>> {
    let Some(set) = set_at(cx, key)? else { return Ok(None) };
    Ok(set.get(name)?.map(|element| (set, element)))
}

/// Parses `FP32 blob | VALUES count number ...`.
fn parse_vector(args: &mut Args<'_>) -> Outcome<Vec<f32>> {
    let numbers: Option<Vec<f32>> = match args.keyword_with_value("FP32") {
        Some(blob) => (blob.len().is_multiple_of(4) && blob.len() <= 4 * DIMENSIONS_MAX)
            .then(|| floats(blob).collect()),
        None => {
            let count = args
                .keyword_with_value("VALUES")
                .and_then(parse_u64)
                .filter(|it| *it <= DIMENSIONS_MAX as u64);
            (0..count.unwrap_or(0)).map(|_| Some(args.float().ok()? as f32)).collect()
        }
    };
    numbers.filter(|numbers| !numbers.is_empty()).ok_or_else(invalid_vector)
}

/// Parses `option` and its integer value, if it is next.
fn parse_bounded_option(
    args: &mut Args<'_>,
    option: &str,
    range: RangeInclusive<u64>,
) -> Outcome<Option<u64>> {
    let Some(text) = args.keyword_with_value(option) else { return Ok(None) };
    let number = parse_u64(text).filter(|number| range.contains(number));
    number.map(Some).ok_or_else(|| Failure::text(format!("ERR invalid {option}")))
}

/// Encodes a client's vector in the set's format.
fn encode(format: VectorFormat, numbers: &[f32], reduces: bool) -> Outcome<Vec<u8>> {
    let (given, input) = (numbers.len(), format.input_dimensions);
    let vector = match reduces {
        true if given == input => format.encode(&format.reduce(numbers)),
        true => {
            return Err(Failure::text(format!(
                "ERR Input dimension mismatch for projection - got {given} but projection expects {input}"
            )));
        }
        false if given == format.dimensions => format.encode(numbers),
        false => return Err(dimension_mismatch(given, format)),
    };
    vector.ok_or_else(invalid_vector)
}

fn invalid_vector() -> Failure {
    Failure::reply("ERR invalid vector specification")
}

fn dimension_mismatch(given: usize, format: VectorFormat) -> Failure {
    let own = format.dimensions;
    Failure::text(format!("ERR Vector dimension mismatch - got {given} but set has {own}"))
}

fn wrong_arity(command: &str) -> Failure {
    Failure::text(format!("ERR wrong number of arguments for '{command}' command"))
}
