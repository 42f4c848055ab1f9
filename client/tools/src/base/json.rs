//! Conversion of replies, bytes and timestamps to JSON.

use cairn_client::Value;
pub use serde_json::{Value as Json, json};

/// Returns a string, or `{"hex": ...}` for invalid UTF-8.
pub fn bytes_to_json(bytes: &[u8]) -> Json {
    str::from_utf8(bytes).map_or_else(|_| json!({"hex": hex::encode(bytes)}), Json::from)
}

/// Converts a reply to JSON. `-` in field names becomes `_`, so that they need no quoting in jq.
pub fn reply_to_json(reply: &Value) -> Json {
    let name =
        |it: &Value| String::from_utf8_lossy(it.as_bytes().unwrap_or_default()).replace('-', "_");
    match reply {
        Value::Int(number) => json!(number),
        Value::Double(number) => json!(number),
        Value::Array(items) => items.iter().map(reply_to_json).collect(),
        Value::Map(pairs) => pairs.iter().map(|(key, it)| (name(key), reply_to_json(it))).collect(),
        other => other.as_bytes().map_or(Json::Null, bytes_to_json),
    }
}

/// Formats a Unix time in ms as `2026-12-28T02:00:00Z`. Returns null if the time is unset.
pub fn time_to_json(ms: &Json) -> Json {
    let time = ms.as_i64().filter(|ms| *ms > 0).map(|ms| jiff::Timestamp::from_second(ms / 1000));
    json!(time.and_then(Result::ok).map(|time| time.to_string()))
}

/// Returns the elements of an array, or an empty slice for any other value.
pub fn items(list: &Json) -> &[Json] {
    list.as_array().map_or(&[], Vec::as_slice)
}
