//! A pipeline row with property lookup by name.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use super::{Row, property_bytes};
use crate::base::failure::Outcome;
use crate::query::budget::Budget;
use crate::query::expression::{Row as Properties, VALUE_BYTES, Value};

/// Number of leading properties searched linearly. Later ones are indexed.
const LINEAR_SEARCH_MAX: usize = 128;

/// A row with a name index for the properties beyond [`LINEAR_SEARCH_MAX`].
#[derive(Debug, Default)]
pub(super) struct IndexedRow {
    row: Row,
    places: BTreeMap<Vec<u8>, usize>,
}

impl IndexedRow {
    pub(super) fn new(row: Row, budget: &mut Budget) -> Outcome<IndexedRow> {
        let mut places = BTreeMap::new();
        for (at, (name, _)) in row.iter().enumerate().skip(LINEAR_SEARCH_MAX) {
            budget.reserve(VALUE_BYTES + name.len() as u64)?;
            places.entry(name.clone()).or_insert(at);
        }
        Ok(IndexedRow { row, places })
    }

    pub(super) fn into_row(self) -> Row {
        self.row
    }

    fn position(&self, name: &[u8], budget: &mut Budget) -> Outcome<Option<usize>> {
        budget.read((name.len() + self.row.len().min(LINEAR_SEARCH_MAX)) as u64)?;
        let early = self.row.iter().take(LINEAR_SEARCH_MAX).position(|(other, _)| other == name);
        Ok(early.or_else(|| self.places.get(name).copied()))
    }

    /// Returns a property's stored value, or `Null` if it is missing.
    pub(super) fn get(&self, name: &[u8], budget: &mut Budget) -> Outcome<&Value> {
        Ok(self.position(name, budget)?.map_or(&Value::Null, |at| &self.row[at].1))
    }

    /// Sets or replaces a property. The value must already be charged to the budget.
    pub(super) fn set(&mut self, name: &[u8], value: Value, budget: &mut Budget) -> Outcome {
        if let Some(at) = self.position(name, budget)? {
            budget.release(std::mem::replace(&mut self.row[at].1, value).bytes());
            return Ok(());
        }
        budget.reserve(property_bytes(name, &Value::Null))?;
        if self.row.len() >= LINEAR_SEARCH_MAX {
            budget.reserve(VALUE_BYTES + name.len() as u64)?;
            self.places.insert(name.to_vec(), self.row.len());
        }
        self.row.push((name.to_vec(), value));
        Ok(())
    }

    /// Returns a property's value, parsed as a number if it is in `numeric`.
    pub(super) fn value(
        &self,
        name: &[u8],
        numeric: &BTreeSet<Vec<u8>>,
        budget: &mut Budget,
    ) -> Outcome<Cow<'_, Value>> {
        let value = self.get(name, budget)?;
        if !(matches!(value, Value::Text(_)) && numeric.contains(name)) {
            return Ok(Cow::Borrowed(value));
        }
        budget.read(value.bytes())?;
        Ok(Cow::Owned(value.number().map_or(Value::Null, Value::Number)))
    }
}

/// A row as expressions see it.
pub(super) struct TypedRow<'a> {
    pub(super) line: &'a IndexedRow,
    pub(super) numeric: &'a BTreeSet<Vec<u8>>,
}

impl Properties for TypedRow<'_> {
    fn value(&self, name: &[u8], budget: &mut Budget) -> Outcome<Cow<'_, Value>> {
        self.line.value(name, self.numeric, budget)
    }
}

/// Converts to an owned value, charging for any copy first.
pub(super) fn owned(value: Cow<'_, Value>, budget: &mut Budget) -> Outcome<Value> {
    if let Cow::Borrowed(value) = value {
        budget.reserve(value.bytes())?;
    }
    Ok(value.into_owned())
}
