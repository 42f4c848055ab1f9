//! Replies, bytes and times as JSON.

use cairn_client::Value;
pub use serde_json::{Value as Json, json};

use super::hex;

/// Returns a string, or `{"hex": ...}` for invalid UTF-8.
pub fn bytes_to_json(bytes: &[u8]) -> Json {
    str::from_utf8(bytes).map_or_else(|_| json!({"hex": hex(bytes)}), Json::from)
}

/// Fields get `_` in place of `-`, so that jq needs no quotes for them.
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

/// Milliseconds since 1970 as `2026-12-28T02:00:00Z`; null for none.
pub fn time_to_json(ms: &Json) -> Json {
    let time = ms.as_i64().filter(|ms| *ms > 0).map(|ms| jiff::Timestamp::from_second(ms / 1000));
    json!(time.and_then(Result::ok).map(|time| time.to_string()))
}

/// The elements of an array. Other values have none.
pub fn items(list: &Json) -> &[Json] {
    list.as_array().map_or(&[], Vec::as_slice)
}
