//! The value of a vector's attribute, with the conversions of Redis's filters.

use std::borrow::Cow;

use crate::values::json::{JsonType, Node};

#[derive(Clone)]
pub(crate) enum Value<'a> {
    Null,
    Number(f64),
    Text(Cow<'a, [u8]>),
    List(Vec<Value<'a>>),
}

/// Whether a filter can use this byte in an attribute's name.
pub(crate) fn is_name_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"_-".contains(&byte)
}

pub(crate) fn number(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.trim_ascii_start().parse().ok()
}

impl<'a> Value<'a> {
    /// Returns None for an object, or an array containing one.
    pub(crate) fn of(node: &Node<'a>) -> Option<Value<'a>> {
        Some(match node.kind() {
            JsonType::Null => Value::Null,
            JsonType::String => Value::Text(node.string().ok()??),
            JsonType::Array => {
                Value::List(node.children().map(|it| Value::of(&it.ok()?)).collect::<Option<_>>()?)
            }
            _ => Value::Number(node.as_f64().or(node.as_bool().map(f64::from))?),
        })
    }

    pub(crate) fn number(&self) -> f64 {
        match self {
            Value::Number(number) => *number,
            Value::Text(text) if text.len() < 256 => number(text).unwrap_or(0.0),
            _ => 0.0,
        }
    }

    pub(crate) fn holds(&self) -> bool {
        match self {
            Value::Text(text) => !text.is_empty(),
            Value::List(_) => true,
            other => other.number() != 0.0,
        }
    }

    pub(crate) fn equals(&self, other: &Value<'_>) -> bool {
        match (self, other) {
            (Value::Text(one), Value::Text(other)) => one == other,
            (Value::Null, other) | (other, Value::Null) => matches!(other, Value::Null),
            _ => self.number() == other.number(),
        }
    }

    pub(crate) fn contains(&self, part: &Value<'_>) -> bool {
        match (self, part) {
            (Value::List(values), _) => values.iter().any(|value| value.equals(part)),
            (Value::Text(text), Value::Text(part)) => memchr::memmem::find(text, part).is_some(),
            _ => false,
        }
    }
}
