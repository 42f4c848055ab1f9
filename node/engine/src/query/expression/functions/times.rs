//! Time functions, on Unix seconds in UTC.

use super::super::calendar::{UtcTime, format, parse};
use super::{Cost, Value};

/// The default format of `timefmt`.
const DEFAULT_FORMAT: &[u8] = b"%FT%TZ";
/// Maximum output per pattern byte: `%c` is two bytes and expands to seven fields.
const BYTES_PER_PATTERN_BYTE: u64 = 16;
const STEPS_PER_PATTERN_BYTE: u64 = 16;

/// Applies a function to a timestamp. Times before 1970 yield null.
pub(super) fn of_moment(values: &[&Value], compute: impl FnOnce(UtcTime) -> i64) -> Value {
    match values[0].number().and_then(UtcTime::at).filter(|_| values[0].number() >= Some(0.0)) {
        Some(time) => Value::Number(compute(time) as f64),
        None => Value::Null,
    }
}

/// `timefmt(time, format)`: formats a time like `strftime`.
pub(super) fn timefmt(values: &[&Value]) -> Value {
    let pattern = match values.get(1) {
        None => DEFAULT_FORMAT,
        Some(Value::Text(pattern)) => pattern,
        Some(_) => return Value::Null,
    };
    let text = values[0].number().and_then(UtcTime::at).and_then(|time| format(time, pattern));
    text.filter(|text| !text.is_empty()).map_or(Value::Null, Value::Text)
}

pub(super) fn cost_of_timefmt(values: &[&Value]) -> Cost {
    let len = values.get(1).map_or(DEFAULT_FORMAT.len() as u64, |pattern| pattern.bytes());
    Cost { bytes: len * BYTES_PER_PATTERN_BYTE, steps: len * STEPS_PER_PATTERN_BYTE }
}

pub(super) fn cost_of_parsetime(values: &[&Value]) -> Cost {
    Cost { bytes: 0, steps: values[1].bytes() }
}

/// `parsetime(text, format)`: parses a time like `strptime`.
pub(super) fn parsetime(values: &[&Value]) -> Value {
    let [Value::Text(text), Value::Text(pattern)] = values else { return Value::Null };
    parse(text, pattern).map_or(Value::Null, |seconds| Value::Number(seconds as f64))
}
