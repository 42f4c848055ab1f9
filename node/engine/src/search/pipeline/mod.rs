//! The steps of FT.AGGREGATE: rows go in, and are computed, filtered, grouped, sorted and cut in the order in which the
//! command has it. It does not matter where the rows come from, so those of several shards go through one pipeline.

mod group;
mod parse;
mod sort;

use std::collections::BTreeSet;

pub(crate) use parse::take_step;
pub(crate) use sort::compare;

use super::budget::Budget;
use super::expression::{Expression, Row as Properties, Value};
use crate::failure::{Failure, Outcome};

/// The property that has a document's key.
pub(crate) const KEY: &[u8] = b"__key";
/// The property that has its score.
pub(crate) const SCORE: &[u8] = b"__score";
/// Rows that SORTBY leaves where the command does not say how many, as in RediSearch.
const SORTED_ROWS: usize = 10;
/// The memory of a property beside its bytes.
const PROPERTY_BYTES: u64 = 96;

/// Properties of a document, or of a group, in the order in which they came.
pub(crate) type Row = Vec<(Vec<u8>, Value)>;

/// Rows, and which of their properties stand for numbers though they are kept as text.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    pub(crate) numeric: BTreeSet<Vec<u8>>,
    pub(crate) rows: Vec<Row>,
}

/// A step.
#[derive(Debug)]
pub(crate) enum Step {
    /// APPLY: one more property.
    Apply(Expression, Vec<u8>),
    /// FILTER: rows for which this holds stay.
    Filter(Expression),
    /// GROUPBY with its reducers.
    Group(Vec<Vec<u8>>, Vec<group::Reducer>),
    /// SORTBY, by each property in turn; `true` begins with the greatest. MAX says how many rows stay; 0 stands for all.
    Sort(Vec<(Vec<u8>, bool)>, Option<usize>),
    /// LIMIT: so many rows, behind so many others.
    Limit(usize, usize),
}

/// A row as expressions see it.
struct Seen<'a> {
    row: &'a Row,
    numeric: &'a BTreeSet<Vec<u8>>,
}

impl Properties for Seen<'_> {
    fn value(&self, name: &[u8]) -> Value {
        property(self.row, self.numeric, name)
    }
}

/// The value of a property, as what it stands for.
fn property(row: &Row, numeric: &BTreeSet<Vec<u8>>, name: &[u8]) -> Value {
    let value = row.iter().find(|(other, _)| other == name).map(|(_, value)| value);
    match value {
        Some(Value::Text(_)) if numeric.contains(name) => {
            value.and_then(Value::number).map_or(Value::Null, Value::Number)
        }
        Some(value) => value.clone(),
        None => Value::Null,
    }
}

/// Gives a row a property, in the place of one of the same name.
pub(crate) fn set(row: &mut Row, name: &[u8], value: Value) {
    match row.iter_mut().find(|(other, _)| other == name) {
        Some((_, old)) => *old = value,
        None => row.push((name.to_vec(), value)),
    }
}

/// The memory that a property takes.
pub(crate) fn property_bytes(name: &[u8], value: &Value) -> u64 {
    let bytes = match value {
        Value::Null | Value::Number(_) => 0,
        Value::Text(text) => text.len() as u64,
        Value::List(values) => values.iter().map(|value| property_bytes(b"", value)).sum(),
    };
    PROPERTY_BYTES + name.len() as u64 + bytes
}

/// The memory that a row takes.
pub(crate) fn row_bytes(row: &[(Vec<u8>, Value)]) -> u64 {
    PROPERTY_BYTES + row.iter().map(|(name, value)| property_bytes(name, value)).sum::<u64>()
}

impl Step {
    /// The properties that it looks at.
    fn looked_at(&self) -> Vec<Vec<u8>> {
        let mut names: Vec<Vec<u8>> = Vec::new();
        match self {
            Step::Apply(expression, _) | Step::Filter(expression) => {
                expression.properties(&mut |name| names.push(name.to_vec()));
            }
            Step::Group(by, reducers) => {
                names.extend(by.iter().cloned());
                reducers.iter().for_each(|reducer| names.extend(reducer.kind.looked_at()));
            }
            Step::Sort(by, _) => names.extend(by.iter().map(|(name, _)| name.clone())),
            Step::Limit(..) => {}
        }
        names
    }
}

/// The properties that steps need of the documents: those that no step before has made.
///
/// # Errors
/// A step looks at a property that a group before it has hidden.
pub(crate) fn needed(steps: &[Step]) -> Outcome<Vec<Vec<u8>>> {
    let (mut needed, mut made, mut is_grouped) = (Vec::new(), BTreeSet::new(), false);
    for step in steps {
        for name in step.looked_at().into_iter().filter(|name| !made.contains(name)) {
            if is_grouped {
                return Err(unknown_property(
                    &name,
                    "GROUPBY leaves only its own properties and reducers",
                ));
            }
            needed.push(name);
        }
        match step {
            Step::Apply(_, name) => drop(made.insert(name.clone())),
            Step::Group(by, reducers) => {
                made = by
                    .iter()
                    .chain(reducers.iter().map(|reducer| &reducer.name))
                    .cloned()
                    .collect();
                is_grouped = true;
            }
            Step::Filter(_) | Step::Sort(..) | Step::Limit(..) => {}
        }
    }
    Ok(needed)
}

/// The error for a property that no row can have. Without it a misspelt name would silently filter out all rows.
pub(crate) fn unknown_property(name: &[u8], remedy: &str) -> Failure {
    Failure::text(format!(
        "ERR Property `{}` not loaded nor in schema: {remedy}",
        name.escape_ascii()
    ))
}

impl Rows {
    /// Takes the rows through all steps; returns how many there were before the last steps cut them. Samples are drawn
    /// from `seed`.
    pub(crate) fn run(&mut self, steps: &[Step], seed: u64, budget: &mut Budget) -> Outcome<usize> {
        let Rows { numeric, rows } = self;
        let mut total = rows.len();
        for (at, step) in steps.iter().enumerate() {
            budget.charge(rows.len() as u64)?;
            match step {
                Step::Apply(expression, name) => {
                    for row in rows.iter_mut() {
                        let value = expression.evaluate(&Seen { row, numeric });
                        budget.hold(property_bytes(name, &value))?;
                        set(row, name, value);
                    }
                    numeric.remove(name);
                }
                Step::Filter(condition) => {
                    rows.retain(|row| condition.evaluate(&Seen { row, numeric }).holds());
                    total = rows.len();
                }
                Step::Group(by, reducers) => {
                    *rows = group::group(rows, numeric, (by, reducers), seed, budget)?;
                    numeric.retain(|name| by.contains(name));
                    total = rows.len();
                }
                Step::Sort(by, most) => {
                    sort::sort(rows, numeric, by);
                    let is_cut = steps[at..].iter().any(|step| matches!(step, Step::Limit(..)));
                    match most {
                        None if !is_cut => rows.truncate(SORTED_ROWS),
                        None | Some(0) => {}
                        Some(most) => rows.truncate(*most),
                    }
                }
                Step::Limit(offset, count) => {
                    rows.drain(..(*offset).min(rows.len()));
                    rows.truncate(*count);
                }
            }
        }
        Ok(total)
    }
}
