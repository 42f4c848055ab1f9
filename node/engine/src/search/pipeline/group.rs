//! GROUPBY and its reducers.

use std::collections::{BTreeMap, BTreeSet};

use super::sort::compare;
use super::{Row, property, row_bytes};
use crate::failure::Outcome;
use crate::search::budget::Budget;
use crate::search::expression::Value;
use crate::seed::Draws;

/// A function that reduces a group's rows, and the name of its result.
#[derive(Debug)]
pub(crate) struct Reducer {
    pub(super) kind: Kind,
    pub(super) name: Vec<u8>,
}

/// A reducer; what it looks at is a property.
#[derive(Debug)]
pub(super) enum Kind {
    Count,
    CountDistinct(Vec<u8>),
    Sum(Vec<u8>),
    Min(Vec<u8>),
    Max(Vec<u8>),
    Average(Vec<u8>),
    Deviation(Vec<u8>),
    /// The value that so large a part of them does not exceed.
    Quantile(Vec<u8>, f64),
    /// All different values.
    List(Vec<u8>),
    /// That of the first row, by another property if one is named.
    First(Vec<u8>, Option<(Vec<u8>, bool)>),
    /// So many of them at random.
    Sample(Vec<u8>, usize),
}

/// Makes one row of all that agree in the properties of `by`, in the order in which the groups are met. A list counts
/// as each of its elements.
pub(super) fn group(
    rows: &[Row],
    numeric: &BTreeSet<Vec<u8>>,
    (by, reducers): (&[Vec<u8>], &[Reducer]),
    seed: u64,
    budget: &mut Budget,
) -> Outcome<Vec<Row>> {
    let mut numbers: BTreeMap<Vec<Vec<u8>>, usize> = BTreeMap::new();
    let mut groups: Vec<(Row, Vec<&Row>)> = Vec::new();
    for row in rows {
        let mut keys: Vec<Row> = vec![Row::new()];
        for name in by {
            let stored = row.iter().find(|(other, _)| other == name).map(|(_, value)| value);
            let each = match stored {
                Some(Value::List(values)) => values.clone(),
                Some(value) => vec![value.clone()],
                None => vec![Value::Null],
            };
            if each.len() > 1 {
                // Several lists multiply the keys.
                let bytes: u64 = keys.iter().map(|key| row_bytes(key)).sum();
                budget.hold(bytes.saturating_mul(each.len() as u64))?;
            }
            let with = |key: Row| {
                each.iter().map(move |value| {
                    key.iter().cloned().chain([(name.clone(), value.clone())]).collect()
                })
            };
            keys = keys.into_iter().flat_map(with).collect();
        }
        for key in keys {
            let printed = key.iter().map(|(_, value)| identity(value)).collect();
            let number = *numbers.entry(printed).or_insert_with(|| {
                groups.push((key, Vec::new()));
                groups.len() - 1
            });
            groups[number].1.push(row);
        }
    }
    let mut draws = Draws::new(seed);
    let reduced = groups.into_iter().map(|(mut key, rows)| {
        for reducer in reducers {
            budget.charge(rows.len() as u64)?;
            key.push((reducer.name.clone(), reducer.kind.reduce(&rows, numeric, &mut draws)));
        }
        budget.hold(row_bytes(&key))?;
        Ok(key)
    });
    reduced.collect()
}

/// Bytes that are equal for equal values. Printed numbers would not do: they have only twelve digits.
fn identity(value: &Value) -> Vec<u8> {
    match value {
        Value::Null => Vec::new(),
        Value::Number(number) => format!("={}", number + 0.0).into_bytes(),
        value => [b"=", &value.print()[..]].concat(),
    }
}

impl Kind {
    /// The properties that it looks at.
    pub(super) fn looked_at(&self) -> Vec<Vec<u8>> {
        match self {
            Kind::Count => Vec::new(),
            Kind::First(name, Some((by, _))) => vec![name.clone(), by.clone()],
            Kind::CountDistinct(name)
            | Kind::Sum(name)
            | Kind::Min(name)
            | Kind::Max(name)
            | Kind::Average(name)
            | Kind::Deviation(name)
            | Kind::Quantile(name, _)
            | Kind::List(name)
            | Kind::First(name, None)
            | Kind::Sample(name, _) => vec![name.clone()],
        }
    }

    fn reduce(&self, rows: &[&Row], numeric: &BTreeSet<Vec<u8>>, draws: &mut Draws) -> Value {
        let values = |name: &[u8]| -> Vec<Value> {
            let values = rows.iter().map(|row| property(row, numeric, name));
            values.filter(|value| *value != Value::Null).collect()
        };
        let numbers =
            |name: &[u8]| -> Vec<f64> { values(name).iter().filter_map(Value::number).collect() };
        let different = |name: &[u8]| -> Vec<Value> {
            let mut seen = BTreeSet::new();
            values(name).into_iter().filter(|value| seen.insert(identity(value))).collect()
        };
        match self {
            Kind::Count => Value::Number(rows.len() as f64),
            Kind::CountDistinct(name) => Value::Number(different(name).len() as f64),
            Kind::Sum(name) => Value::Number(numbers(name).iter().sum()),
            Kind::Min(name) => {
                Value::Number(numbers(name).into_iter().fold(f64::INFINITY, f64::min))
            }
            Kind::Max(name) => {
                Value::Number(numbers(name).into_iter().fold(f64::NEG_INFINITY, f64::max))
            }
            Kind::Average(name) => {
                let numbers = numbers(name);
                let sum: f64 = numbers.iter().sum();
                Value::Number(if numbers.is_empty() { 0.0 } else { sum / numbers.len() as f64 })
            }
            Kind::Deviation(name) => Value::Number(deviation(&numbers(name))),
            Kind::Quantile(name, part) => {
                let mut numbers = numbers(name);
                numbers.sort_by(f64::total_cmp);
                let at = (part * numbers.len() as f64).ceil().max(1.0) as usize - 1;
                numbers
                    .get(at.min(numbers.len().saturating_sub(1)))
                    .map_or(Value::Null, |number| Value::Number(*number))
            }
            Kind::List(name) => Value::List(different(name)),
            Kind::First(name, None) => values(name).into_iter().next().unwrap_or(Value::Null),
            Kind::First(name, Some((by, descends))) => {
                let key = |row: &&&Row| property(row, numeric, by);
                let first =
                    rows.iter().min_by(|one, other| compare(&key(one), &key(other), *descends));
                first.map_or(Value::Null, |row| property(row, numeric, name))
            }
            Kind::Sample(name, count) => {
                let mut values = values(name);
                let chosen = (0..(*count).min(values.len()))
                    .map(|_| values.swap_remove(draws.below(values.len() as u64) as usize));
                Value::List(chosen.collect())
            }
        }
    }
}

/// The standard deviation of a sample.
fn deviation(numbers: &[f64]) -> f64 {
    if numbers.len() < 2 {
        return 0.0;
    }
    let count = numbers.len() as f64;
    let mean = numbers.iter().sum::<f64>() / count;
    let squares: f64 = numbers.iter().map(|number| (number - mean) * (number - mean)).sum();
    (squares / (count - 1.0)).sqrt()
}
