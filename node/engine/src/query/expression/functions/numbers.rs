//! Numeric functions.

use super::Value;

/// Applies a unary function. A non-numeric string yields NaN.
pub(super) fn of_one(values: &[&Value], compute: fn(f64) -> f64) -> Value {
    match values[0] {
        Value::Null | Value::List(_) => Value::Null,
        value => Value::Number(value.number().map_or(f64::NAN, compute)),
    }
}

/// `pow(a, b)`, equivalent to `a^b`.
pub(super) fn pow(values: &[&Value]) -> Value {
    match (values[0].number(), values[1].number()) {
        (Some(base), Some(exponent)) => Value::Number(libm::pow(base, exponent)),
        _ => Value::Null,
    }
}

/// Returns the minimum or maximum of the numeric arguments, as chosen by `better`.
pub(super) fn best(values: &[&Value], better: fn(f64, f64) -> f64) -> Value {
    values
        .iter()
        .copied()
        .filter_map(Value::number)
        .reduce(better)
        .map_or(Value::Null, Value::Number)
}
