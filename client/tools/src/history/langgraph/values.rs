//! Decodes the values that LangGraph's serializer writes, and finds the messages in them.

use std::io::Read;

use rmpv::Value as Packed;

use super::row::{TOO_LARGE, VALUE_BYTES_MAX};
use crate::base::json::{Json, items, json};

const DEPTH_MAX: usize = 48;
const COMPRESSED_TAGS: [&[u8]; 2] = [b"zstd (upgrade cairn-kv)\0", b"\xffzstd\0"];
/// The package writes windows of at most 2 MiB.
const WINDOW_LOG_MAX: u32 = 23;
const CORRUPT: &str = "(corrupt)";

pub fn unpack(mut bytes: &[u8]) -> Option<Packed> {
    rmpv::decode::read_value_with_max_depth(&mut bytes, 2 * DEPTH_MAX).ok()
}

/// Returns a blob's plain form, or a placeholder that says why there is none.
pub fn decompress(blob: Vec<u8>) -> Result<Vec<u8>, &'static str> {
    let Some(frame) = COMPRESSED_TAGS.iter().find_map(|tag| blob.strip_prefix(*tag)) else {
        return Ok(blob);
    };
    let mut plain = Vec::new();
    let read = zstd::Decoder::with_buffer(frame).and_then(|mut decoder| {
        decoder.window_log_max(WINDOW_LOG_MAX)?;
        decoder.take(VALUE_BYTES_MAX as u64 + 1).read_to_end(&mut plain)
    });
    if read.map_err(|_| CORRUPT)? > VALUE_BYTES_MAX { Err(TOO_LARGE) } else { Ok(plain) }
}

/// Decodes a type tag, a zero byte and data, or returns a placeholder.
pub fn decode(payload: &[u8]) -> Result<Json, &'static str> {
    let at = payload.iter().position(|byte| *byte == 0).ok_or(CORRUPT)?;
    let data = &payload[at + 1..];
    match &payload[..at] {
        b"null" => Ok(Json::Null),
        b"msgpack" => Ok(to_json(&unpack(data).ok_or(CORRUPT)?, 0)),
        b"json" => serde_json::from_slice(data).map_err(|_| CORRUPT),
        tag if tag.contains(&b'+') => Err("(encrypted)"),
        _ => Err("(binary)"),
    }
}

fn to_json(value: &Packed, depth: usize) -> Json {
    let inner = |value: &Packed| to_json(value, depth + 1);
    match value {
        _ if depth > DEPTH_MAX => json!("..."),
        Packed::Nil => Json::Null,
        Packed::Boolean(is) => json!(is),
        Packed::Integer(number) => number.as_i64().map_or(json!(number.as_u64()), Json::from),
        Packed::F32(_) | Packed::F64(_) => json!(value.as_f64()),
        Packed::String(text) => json!(String::from_utf8_lossy(text.as_bytes())),
        Packed::Binary(bytes) => json!(format!("({} bytes)", bytes.len())),
        Packed::Array(all) => all.iter().map(inner).collect(),
        Packed::Map(pairs) => {
            let name = |key: &Packed| key.as_str().map_or_else(|| key.to_string(), str::to_owned);
            pairs.iter().map(|(key, value)| (name(key), inner(value))).collect()
        }
        // A Python object is its module, its class and its constructor's arguments.
        Packed::Ext(code, bytes) => match unpack(bytes) {
            Some(object) if object[1].as_str().is_some_and(|class| class.starts_with("Secret")) => {
                json!("(secret)")
            }
            Some(object) => inner(if (0..=5).contains(code) { &object[2] } else { &object }),
            None => json!(CORRUPT),
        },
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Message {
    pub id: Option<String>,
    pub role: String,
    pub text: String,
}

/// Returns the messages that a value consists of, if it does. `allows_short_forms` also accepts
/// `"text"` and `["role", "text"]`.
pub fn messages(value: &Json, allows_short_forms: bool) -> Option<Vec<Message>> {
    let is_role = |it: &Json| {
        ["user", "human", "ai", "assistant", "system", "tool", "remove"]
            .iter()
            .any(|role| it == role)
    };
    let (role, text) = match (value, items(value)) {
        (Json::String(text), _) if allows_short_forms => ("human", text.clone()),
        (_, [role, Json::String(text)]) if allows_short_forms && is_role(role) => {
            (role.as_str()?, text.clone())
        }
        (_, []) if !allows_short_forms && value.is_array() => return None,
        (Json::Array(all), _) => {
            let found: Option<Vec<_>> =
                all.iter().map(|it| messages(it, allows_short_forms)).collect();
            return Some(found?.into_iter().flatten().collect());
        }
        _ => {
            let kind = value
                .get("type")
                .filter(|it| is_role(it) || value.get("additional_kwargs").is_some());
            (value.get("role").or(kind)?.as_str()?, text_of(value)?)
        }
    };
    let role = match role {
        "user" => "human",
        "assistant" | "AIMessageChunk" => "ai",
        role => role,
    };
    Some(vec![Message { id: value["id"].as_str().map(str::to_owned), role: role.to_owned(), text }])
}

/// Returns a message's text, the types of its other content blocks, and its tool calls.
fn text_of(message: &Json) -> Option<String> {
    let block = |it: &Json| match (it.as_str().or(it["text"].as_str()), it["type"].as_str()) {
        (Some(text), _) => text.to_owned(),
        (None, Some(kind)) => format!("[{kind}]"),
        (None, None) => it.to_string(),
    };
    let mut parts = match message.get("content")? {
        _ if message["type"] == "remove" => vec![block(&message["id"])],
        Json::Null => Vec::new(),
        Json::Array(blocks) => blocks.iter().map(block).collect(),
        content => vec![block(content)],
    };
    parts.extend(items(&message["tool_calls"]).iter().map(|call| match call["name"].as_str() {
        Some(name) => format!("calls {name}({})", call["args"]),
        None => format!("calls {call}"),
    }));
    parts.retain(|part| !part.is_empty());
    Some(parts.join(" "))
}
