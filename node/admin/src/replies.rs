//! Access to the parts of RESP2 replies.

use cairn_protocol::resp::Value;

/// Returns an array's elements. Other replies have none.
pub(super) fn items(reply: &Value) -> &[Value] {
    if let Value::Array(items) = reply { items } else { &[] }
}

/// Returns the strings in an array.
pub(super) fn strings(reply: &Value) -> impl Iterator<Item = &[u8]> {
    items(reply).iter().filter_map(Value::as_bytes)
}

/// Returns a field of a map.
pub(super) fn field<'a>(reply: &'a Value, name: &str) -> Option<&'a Value> {
    let mut pairs = items(reply).as_chunks::<2>().0.iter();
    pairs.find(|pair| pair[0].as_bytes() == Some(name.as_bytes())).map(|pair| &pair[1])
}

/// Returns an integer, unless it is negative.
pub(super) fn unsigned(reply: &Value) -> Option<u64> {
    if let Value::Int(number) = reply { u64::try_from(*number).ok() } else { None }
}

/// Returns an integer field of a map, unless it is negative.
pub(super) fn number(reply: &Value, name: &str) -> Option<u64> {
    field(reply, name).and_then(unsigned)
}

/// A reply to INFO. Any other reply has no fields.
pub(super) struct Info(String);

impl From<&Value> for Info {
    fn from(reply: &Value) -> Info {
        Info(String::from_utf8_lossy(reply.as_bytes().unwrap_or_default()).into_owned())
    }
}

impl Info {
    /// Returns each field's name and value.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub(super) fn field(&self, name: &str) -> Option<&str> {
        self.fields().find_map(|(field, value)| (field == name).then_some(value))
    }

    pub(super) fn number(&self, name: &str) -> Option<u64> {
        self.field(name)?.trim().parse().ok()
    }
}
