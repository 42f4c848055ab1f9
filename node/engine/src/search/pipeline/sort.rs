//! SORTBY of FT.AGGREGATE.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::{Row, property};
use crate::search::expression::Value;

/// How two values stand to each other: numbers come before texts, and what is nothing comes last.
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

/// Sorts rows by one property after the other.
pub(super) fn sort(rows: &mut Vec<Row>, numeric: &BTreeSet<Vec<u8>>, by: &[(Vec<u8>, bool)]) {
    let keys = |row: &Row| -> Vec<Value> {
        by.iter().map(|(name, _)| property(row, numeric, name)).collect()
    };
    let mut keyed: Vec<(Vec<Value>, Row)> =
        std::mem::take(rows).into_iter().map(|row| (keys(&row), row)).collect();
    keyed.sort_by(|(one, _), (other, _)| {
        let pairs = one.iter().zip(other).zip(by);
        let mut orders = pairs.map(|((one, other), (_, descends))| compare(one, other, *descends));
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    });
    rows.extend(keyed.into_iter().map(|(_, row)| row));
}
