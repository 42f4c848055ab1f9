//! SORTBY of FT.AGGREGATE.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::property_lookup::IndexedRow;
use crate::base::failure::Outcome;
use crate::query::budget::Budget;
use crate::query::expression::Value;

/// Compares values for sorting: numbers before strings, and nulls always last.
pub(crate) fn compare(one: &Value, other: &Value, is_descending: bool) -> Ordering {
    let order = match (one, other) {
        (Value::Null, Value::Null) => return Ordering::Equal,
        (Value::Null, _) => return Ordering::Greater,
        (_, Value::Null) => return Ordering::Less,
        (Value::Number(one), Value::Number(other)) => one.total_cmp(other),
        (Value::Number(_), _) => Ordering::Less,
        (_, Value::Number(_)) => Ordering::Greater,
        (Value::Text(one), Value::Text(other)) => one.cmp(other),
        (one, other) => one.print().cmp(&other.print()),
    };
    if is_descending { order.reverse() } else { order }
}

/// Returns a row's sort key. A list is printed once here instead of per comparison.
pub(super) fn key<'l>(
    line: &'l IndexedRow,
    name: &[u8],
    numeric: &BTreeSet<Vec<u8>>,
    budget: &mut Budget,
) -> Outcome<Cow<'l, Value>> {
    let value = line.value(name, numeric, budget)?;
    budget.read(value.bytes())?;
    if !matches!(*value, Value::List(_)) {
        return Ok(value);
    }
    budget.reserve(value.printed_bytes())?;
    Ok(Cow::Owned(Value::Text(value.print())))
}

/// Sorts rows by the properties in `by`, most significant first.
pub(super) fn sort(
    lines: &mut Vec<IndexedRow>,
    numeric: &BTreeSet<Vec<u8>>,
    by: &[(Vec<u8>, bool)],
    budget: &mut Budget,
) -> Outcome {
    let (before, count) = (budget.reserved_bytes(), lines.len().saturating_mul(by.len()));
    budget.reserve((count as u64).saturating_mul(size_of::<Value>() as u64))?;
    budget.step(count as u64 * u64::from(lines.len().max(1).ilog2()))?;
    let mut keys = Vec::with_capacity(count);
    for line in lines.iter() {
        for (name, _) in by {
            keys.push(key(line, name, numeric, budget)?);
        }
    }
    let mut places: Vec<usize> = (0..lines.len()).collect();
    places.sort_by(|one, other| {
        cairn_protocol::fuel::burn(by.len());
        let pairs = keys[one * by.len()..].iter().zip(&keys[other * by.len()..]).zip(by);
        let mut orders = pairs.map(|((one, other), (_, descends))| compare(one, other, *descends));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    });
    drop(keys);
    budget.release_to(before);
    *lines = places.into_iter().map(|at| std::mem::take(&mut lines[at])).collect();
    Ok(())
}
