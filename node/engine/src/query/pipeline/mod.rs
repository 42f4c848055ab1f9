//! The FT.AGGREGATE pipeline: computes, filters, groups, sorts and limits rows in command order. It
//! is independent of the rows' source, so rows from several shards share one pipeline.

mod group;
mod parse;
mod property_lookup;
mod sort;

use std::collections::BTreeSet;

pub(crate) use parse::take_step;
pub(crate) use sort::compare;

use self::property_lookup::{IndexedRow, TypedRow, owned};
use super::budget::Budget;
use super::expression::{Expression, VALUE_BYTES, Value};
use crate::base::failure::{Failure, Outcome};

/// The property holding a document's key.
pub(crate) const KEY: &[u8] = b"__key";
/// The property holding a document's score.
pub(crate) const SCORE: &[u8] = b"__score";
/// Default row limit of SORTBY, as in RediSearch.
const SORTED_ROWS: usize = 10;

/// A document's or group's properties, in insertion order.
pub(crate) type Row = Vec<(Vec<u8>, Value)>;

/// Rows, and the properties that are numeric but stored as text.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    pub(crate) numeric: BTreeSet<Vec<u8>>,
    pub(crate) rows: Vec<Row>,
}

/// A pipeline step.
#[derive(Debug)]
pub(crate) enum PipelineStep {
    /// APPLY: computes a property.
    Apply(Expression, Vec<u8>),
    /// FILTER: keeps matching rows.
    Filter(Expression),
    /// GROUPBY with its reducers.
    Group(Vec<Vec<u8>>, Vec<group::Reducer>),
    /// SORTBY: the sort keys (`true` is descending) and MAX, where 0 keeps all rows.
    Sort(Vec<(Vec<u8>, bool)>, Option<usize>),
    /// LIMIT: offset and count.
    Limit(usize, usize),
}

/// Sets or replaces a numeric property.
pub(crate) fn set(row: &mut Row, name: &[u8], number: f64, budget: &mut Budget) -> Outcome {
    let value = Value::Number(number);
    budget.read((name.len() + row.len()) as u64)?;
    match row.iter_mut().find(|(other, _)| other == name) {
        Some((_, old)) => *old = value,
        None => {
            budget.reserve(property_bytes(name, &value))?;
            row.push((name.to_vec(), value));
        }
    }
    Ok(())
}

/// Returns a property's memory use.
pub(crate) fn property_bytes(name: &[u8], value: &Value) -> u64 {
    VALUE_BYTES + name.len() as u64 + value.bytes()
}

/// Returns a row's memory use.
pub(crate) fn row_bytes(row: &[(Vec<u8>, Value)]) -> u64 {
    VALUE_BYTES + row.iter().map(|(name, value)| property_bytes(name, value)).sum::<u64>()
}

impl PipelineStep {
    /// Returns the properties that the step reads.
    fn inputs(&self) -> Vec<Vec<u8>> {
        let mut names: Vec<Vec<u8>> = Vec::new();
        match self {
            PipelineStep::Apply(expression, _) | PipelineStep::Filter(expression) => {
                expression.properties(&mut |name| names.push(name.to_vec()));
            }
            PipelineStep::Group(by, reducers) => {
                names.extend(by.iter().cloned());
                reducers.iter().for_each(|reducer| names.extend(reducer.kind.inputs()));
            }
            PipelineStep::Sort(by, _) => names.extend(by.iter().map(|(name, _)| name.clone())),
            PipelineStep::Limit(..) => {}
        }
        names
    }
}

/// Returns the properties to load from documents: those read before any step produces them.
///
/// # Errors
/// A step reads a property that an earlier GROUPBY dropped.
pub(crate) fn required_properties(steps: &[PipelineStep]) -> Outcome<Vec<Vec<u8>>> {
    let (mut needed, mut made, mut is_grouped) = (Vec::new(), BTreeSet::new(), false);
    for step in steps {
        for name in step.inputs().into_iter().filter(|name| !made.contains(name)) {
            if is_grouped {
                return Err(unknown_property(
                    &name,
                    "GROUPBY leaves only its own properties and reducers",
                ));
            }
            needed.push(name);
        }
        match step {
            PipelineStep::Apply(_, name) => drop(made.insert(name.clone())),
            PipelineStep::Group(by, reducers) => {
                made = by
                    .iter()
                    .chain(reducers.iter().map(|reducer| &reducer.name))
                    .cloned()
                    .collect();
                is_grouped = true;
            }
            PipelineStep::Filter(_) | PipelineStep::Sort(..) | PipelineStep::Limit(..) => {}
        }
    }
    Ok(needed)
}

/// Returns the error for a property that no row can have. Otherwise a misspelt name would silently
/// filter out all rows.
pub(crate) fn unknown_property(name: &[u8], remedy: &str) -> Failure {
    Failure::text(format!(
        "ERR Property `{}` not loaded nor in schema: {remedy}",
        name.escape_ascii()
    ))
}

impl Rows {
    /// Runs all steps and returns the row count before the final limits. `seed` drives random
    /// sampling.
    pub(crate) fn run(
        &mut self,
        steps: &[PipelineStep],
        seed: u64,
        budget: &mut Budget,
    ) -> Outcome<usize> {
        let Rows { numeric, rows } = self;
        let lines = std::mem::take(rows).into_iter().map(|row| IndexedRow::new(row, budget));
        let mut lines = lines.collect::<Outcome<Vec<IndexedRow>>>()?;
        let mut total = lines.len();
        let last_cut = steps.iter().rposition(|step| matches!(step, PipelineStep::Limit(..)));
        for (at, step) in steps.iter().enumerate() {
            budget.charge(lines.len().max(1) as u64)?;
            match step {
                PipelineStep::Apply(expression, name) => {
                    for line in &mut lines {
                        let seen = TypedRow { line, numeric };
                        let value = owned(expression.evaluate(&seen, budget)?, budget)?;
                        line.set(name, value, budget)?;
                    }
                    numeric.remove(name);
                }
                PipelineStep::Filter(condition) => {
                    for line in std::mem::take(&mut lines) {
                        if condition.holds(&TypedRow { line: &line, numeric }, budget)? {
                            lines.push(line);
                        }
                    }
                    total = lines.len();
                }
                PipelineStep::Group(by, reducers) => {
                    lines = group::group(&lines, numeric, (by, reducers), seed, budget)?;
                    *numeric = by.iter().filter_map(|name| numeric.take(name)).collect();
                    total = lines.len();
                }
                PipelineStep::Sort(by, max) => {
                    sort::sort(&mut lines, numeric, by, budget)?;
                    match max {
                        None if last_cut.is_none_or(|cut| cut < at) => lines.truncate(SORTED_ROWS),
                        None | Some(0) => {}
                        Some(max) => lines.truncate(*max),
                    }
                }
                PipelineStep::Limit(offset, count) => {
                    lines.drain(..(*offset).min(lines.len()));
                    lines.truncate(*count);
                }
            }
        }
        *rows = lines.into_iter().map(IndexedRow::into_row).collect();
        Ok(total)
    }
}
