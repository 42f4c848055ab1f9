//! GROUPBY and its reducers.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::property_lookup::{IndexedRow, owned};
use super::sort::{compare, key};
use super::{Row, property_bytes};
use crate::base::failure::Outcome;
use crate::base::seeded_rng::SeededRng;
use crate::query::budget::Budget;
use crate::query::expression::{VALUE_BYTES, Value};

/// A function that reduces a group's rows, and the name of its result.
#[derive(Debug)]
pub(crate) struct Reducer {
    pub(super) kind: ReducerKind,
    pub(super) name: Vec<u8>,
}

/// A reducer function and its input property.
#[derive(Debug)]
pub(super) enum ReducerKind {
    Count,
    CountDistinct(Vec<u8>),
    Sum(Vec<u8>),
    Min(Vec<u8>),
    Max(Vec<u8>),
    Average(Vec<u8>),
    Deviation(Vec<u8>),
    /// The given quantile.
    Quantile(Vec<u8>, f64),
    /// All distinct values.
    List(Vec<u8>),
    /// The first row's value, optionally ordered by another property.
    First(Vec<u8>, Option<(Vec<u8>, bool)>),
    /// A random sample of the given size.
    Sample(Vec<u8>, usize),
}

/// Groups rows by the properties in `by`, in first-seen order. A list value joins one group per
/// element.
pub(super) fn group(
    lines: &[IndexedRow],
    numeric: &BTreeSet<Vec<u8>>,
    (by, reducers): (&[Vec<u8>], &[Reducer]),
    seed: u64,
    budget: &mut Budget,
) -> Outcome<Vec<IndexedRow>> {
    let (before, mut groups, mut choices) =
        (budget.reserved_bytes(), Groups::default(), Vec::new());
    for line in lines {
        choices.clear();
        for name in by {
            choices.push(match line.get(name, budget)? {
                Value::List(values) => &values[..],
                value => std::slice::from_ref(value),
            });
        }
        groups.add(line, by, &choices, budget)?;
    }
    let Groups { all, numbers, key_bytes, .. } = groups;
    drop(numbers);
    budget.release_to(before + key_bytes);
    let mut rng = SeededRng::new(seed);
    let reduced = all.into_iter().map(|(mut row, lines)| {
        for Reducer { kind, name } in reducers {
            budget.charge(lines.len() as u64)?;
            budget.reserve(property_bytes(name, &Value::Null))?;
            let before = budget.reserved_bytes();
            let value = kind.reduce(&mut GroupRows { lines: &lines, numeric, budget }, &mut rng)?;
            budget.release_to(before + value.bytes());
            row.push((name.clone(), value));
        }
        IndexedRow::new(row, budget)
    });
    reduced.collect()
}

/// The groups seen so far.
#[derive(Default)]
struct Groups<'l> {
    /// Each group's key properties and rows.
    all: Vec<(Row, Vec<&'l IndexedRow>)>,
    /// Maps encoded group keys to indexes in `all`.
    numbers: BTreeMap<Vec<u8>, usize>,
    /// Scratch buffer for the key being looked up.
    sought: Vec<u8>,
    /// Total size of the groups' key properties.
    key_bytes: u64,
}

impl<'l> Groups<'l> {
    /// Adds a row to a group for each combination of its property values.
    fn add(
        &mut self,
        line: &'l IndexedRow,
        by: &[Vec<u8>],
        choices: &[&[Value]],
        budget: &mut Budget,
    ) -> Outcome {
        let combinations = choices
            .iter()
            .fold(1u64, |combinations, each| combinations.saturating_mul(each.len() as u64));
        budget.reserve(combinations.saturating_mul(size_of::<&IndexedRow>() as u64))?;
        budget.charge(combinations.saturating_mul(by.len() as u64))?;
        let mut chosen = Vec::new();
        for combination in 0..combinations {
            chosen.clear();
            // Enumerate the combinations, with the last property varying fastest.
            choices.iter().rev().fold(combination as usize, |rest, each| {
                chosen.push(&each[rest % each.len()]);
                rest / each.len()
            });
            chosen.reverse();
            let number = self.number_of(by, &chosen, budget)?;
            self.all[number].1.push(line);
        }
        Ok(())
    }

    /// Returns the index of the group with these values, creating it if needed.
    fn number_of(
        &mut self,
        by: &[Vec<u8>],
        values: &[&Value],
        budget: &mut Budget,
    ) -> Outcome<usize> {
        let bytes = values.iter().map(|value| value.printed_bytes()).sum();
        // A new group's key is stored three times: in the scratch buffer, the map and the group's
        // row.
        budget.check_memory(3 * bytes)?;
        budget.read(bytes)?;
        self.sought.clear();
        for value in values {
            let identity = identity(value);
            let len = identity.as_ref().map_or(u32::MAX, |identity| identity.len() as u32);
            self.sought.extend_from_slice(&len.to_le_bytes());
            self.sought.extend_from_slice(&identity.unwrap_or_default());
        }
        if let Some(number) = self.numbers.get(&self.sought) {
            return Ok(*number);
        }
        let properties = by.iter().zip(values);
        let bytes = properties.clone().map(|(name, value)| property_bytes(name, value));
        let bytes = VALUE_BYTES + bytes.sum::<u64>();
        budget.reserve(bytes + self.sought.len() as u64)?;
        self.key_bytes += bytes;
        self.numbers.insert(self.sought.clone(), self.all.len());
        let row = properties.map(|(name, value)| (name.clone(), (*value).clone())).collect();
        self.all.push((row, Vec::new()));
        Ok(self.all.len() - 1)
    }
}

/// Returns a key that is equal for equal values. Printed numbers are unsuitable, since they have
/// only twelve digits.
fn identity(value: &Value) -> Option<Cow<'_, [u8]>> {
    Some(match value {
        Value::Null => return None,
        Value::Number(number) => (number + 0.0).to_string().into_bytes().into(),
        Value::Text(text) => text.into(),
        Value::List(_) => value.print().into(),
    })
}

/// A reducer's view of one group's rows.
struct GroupRows<'l, 'b> {
    lines: &'l [&'l IndexedRow],
    numeric: &'l BTreeSet<Vec<u8>>,
    budget: &'b mut Budget,
}

impl<'l> GroupRows<'l, '_> {
    /// Returns the rows' values for property `name`.
    fn values(&mut self, name: &[u8]) -> Outcome<Vec<Cow<'l, Value>>> {
        self.budget.reserve((self.lines.len() * size_of::<Value>()) as u64)?;
        let mut values = Vec::with_capacity(self.lines.len());
        for &line in self.lines {
            let value = line.value(name, self.numeric, self.budget)?;
            values.extend((*value != Value::Null).then_some(value));
        }
        Ok(values)
    }

    fn numbers(&mut self, name: &[u8]) -> Outcome<Vec<f64>> {
        let mut numbers = Vec::new();
        for value in self.values(name)? {
            self.budget.read(value.bytes())?;
            numbers.extend(value.number());
        }
        Ok(numbers)
    }

    /// Returns a property's distinct values.
    fn distinct(&mut self, name: &[u8]) -> Outcome<Vec<Cow<'l, Value>>> {
        let mut values = self.values(name)?;
        let (mut seen, mut is_new) = (BTreeSet::new(), Vec::with_capacity(values.len()));
        for value in &values {
            self.budget.read(value.bytes())?;
            let copied = if let Value::Text(_) = **value { 0 } else { value.printed_bytes() };
            self.budget.check_memory(copied)?;
            let is_first = seen.insert(identity(value));
            self.budget.reserve(if is_first { size_of::<Value>() as u64 + copied } else { 0 })?;
            is_new.push(is_first);
        }
        drop(seen);
        let mut is_new = is_new.into_iter();
        values.retain(|_| is_new.next() == Some(true));
        Ok(values)
    }

    /// Returns the row that sorts first by property `by`.
    fn first(&mut self, by: &[u8], descends: bool) -> Outcome<Option<&'l IndexedRow>> {
        let mut first: Option<(Cow<'l, Value>, &'l IndexedRow)> = None;
        for &line in self.lines {
            let key = key(line, by, self.numeric, self.budget)?;
            if first.as_ref().is_none_or(|(min, _)| compare(&key, min, descends).is_lt()) {
                first = Some((key, line));
            }
        }
        Ok(first.map(|(_, line)| line))
    }

    fn list(&mut self, values: Vec<Cow<'_, Value>>) -> Outcome<Value> {
        self.budget.reserve(values.iter().map(|value| VALUE_BYTES + value.bytes()).sum())?;
        let mut list: Vec<Value> = values.into_iter().map(Cow::into_owned).collect();
        list.shrink_to_fit();
        Ok(Value::List(list))
    }
}

impl ReducerKind {
    /// Returns the properties that the reducer reads.
    pub(super) fn inputs(&self) -> Vec<Vec<u8>> {
        match self {
            ReducerKind::Count => Vec::new(),
            ReducerKind::First(name, Some((by, _))) => vec![name.clone(), by.clone()],
            ReducerKind::CountDistinct(name)
            | ReducerKind::Sum(name)
            | ReducerKind::Min(name)
            | ReducerKind::Max(name)
            | ReducerKind::Average(name)
            | ReducerKind::Deviation(name)
            | ReducerKind::Quantile(name, _)
            | ReducerKind::List(name)
            | ReducerKind::First(name, None)
            | ReducerKind::Sample(name, _) => vec![name.clone()],
        }
    }

    fn reduce(&self, members: &mut GroupRows<'_, '_>, rng: &mut SeededRng) -> Outcome<Value> {
        Ok(match self {
            ReducerKind::Count => Value::Number(members.lines.len() as f64),
            ReducerKind::CountDistinct(name) => Value::Number(members.distinct(name)?.len() as f64),
            ReducerKind::Sum(name) => Value::Number(members.numbers(name)?.iter().sum()),
            ReducerKind::Min(name) => {
                Value::Number(members.numbers(name)?.into_iter().fold(f64::INFINITY, f64::min))
            }
            ReducerKind::Max(name) => {
                Value::Number(members.numbers(name)?.into_iter().fold(f64::NEG_INFINITY, f64::max))
            }
            ReducerKind::Average(name) => {
                let numbers = members.numbers(name)?;
                let sum: f64 = numbers.iter().sum();
                Value::Number(if numbers.is_empty() { 0.0 } else { sum / numbers.len() as f64 })
            }
            ReducerKind::Deviation(name) => Value::Number(deviation(&members.numbers(name)?)),
            ReducerKind::Quantile(name, part) => {
                let mut numbers = members.numbers(name)?;
                let at = (part * numbers.len() as f64).ceil().max(1.0) as usize - 1;
                numbers.len().checked_sub(1).map_or(Value::Null, |last| {
                    Value::Number(*numbers.select_nth_unstable_by(at.min(last), f64::total_cmp).1)
                })
            }
            ReducerKind::List(name) => {
                let values = members.distinct(name)?;
                members.list(values)?
            }
            ReducerKind::First(name, None) => match members.values(name)?.into_iter().next() {
                Some(value) => owned(value, members.budget)?,
                None => Value::Null,
            },
            ReducerKind::First(name, Some((by, descends))) => match members.first(by, *descends)? {
                Some(line) => {
                    owned(line.value(name, members.numeric, members.budget)?, members.budget)?
                }
                None => Value::Null,
            },
            ReducerKind::Sample(name, count) => {
                let mut values = members.values(name)?;
                let chosen = (0..(*count).min(values.len()))
                    .map(|_| values.swap_remove(rng.below(values.len() as u64) as usize));
                members.list(chosen.collect())?
            }
        })
    }
}

/// Returns the sample standard deviation.
fn deviation(numbers: &[f64]) -> f64 {
    if numbers.len() < 2 {
        return 0.0;
    }
    let count = numbers.len() as f64;
    let mean = numbers.iter().sum::<f64>() / count;
    let squares: f64 = numbers.iter().map(|number| (number - mean) * (number - mean)).sum();
    (squares / (count - 1.0)).sqrt()
}
