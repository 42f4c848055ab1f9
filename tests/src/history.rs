//! Histories of client operations, in a form independent of Cairn.

use std::fmt;

/// A written value. Values are unique within a history, so a read identifies the write it saw.
pub type Value = u64;

/// A key's value; `None` if the key does not exist, as at the start.
pub type State = Option<Value>;

/// One operation on one key.
///
/// It takes effect atomically between the two times, whose unit is arbitrary but shared by the
/// whole history. If one operation ends exactly when another begins, they count as concurrent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client that issued it.
    pub client: u64,
    /// The key.
    pub key: u64,
    /// The invocation time: at or just before the moment that the request was sent.
    pub invoked: u64,
    /// When the reply arrived. `None` if the outcome is unknown: it may take effect at any time
    /// after `invoked`, or never.
    pub returned: Option<u64>,
    /// The key's state when it took effect, if known.
    pub saw: Option<State>,
    /// The value written, if any.
    pub wrote: Option<Value>,
}

impl Operation {
    /// Creates an acknowledged write.
    pub fn write(client: u64, key: u64, value: Value, invoked: u64, returned: u64) -> Operation {
        let returned = Some(returned);
        Operation { client, key, invoked, returned, saw: None, wrote: Some(value) }
    }

    /// Creates a completed read.
    pub fn read(client: u64, key: u64, saw: State, invoked: u64, returned: u64) -> Operation {
        let returned = Some(returned);
        Operation { client, key, invoked, returned, saw: Some(saw), wrote: None }
    }

    /// A write whose previous value is known: SET with GET, GETSET, or a successful
    /// compare-and-set.
    pub fn swap(
        client: u64,
        key: u64,
        (saw, value): (State, Value),
        invoked: u64,
        returned: u64,
    ) -> Operation {
        let returned = Some(returned);
        Operation { client, key, invoked, returned, saw: Some(saw), wrote: Some(value) }
    }

    /// Marks the outcome as unknown. A compare-and-set keeps its expected value in `saw`; for other
    /// operations the caller must clear `saw`.
    pub fn unanswered(self) -> Operation {
        Operation { returned: None, ..self }
    }
}

/// Omits the times, which are only meaningful relative to other operations.
impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = |state: State| state.map_or_else(|| "nothing".into(), |v| v.to_string());
        write!(f, "client {} ", self.client)?;
        match (self.saw, self.wrote) {
            (None, Some(value)) => write!(f, "writes {value}"),
            (Some(saw), Some(value)) => write!(f, "writes {value} in place of {}", state(saw)),
            (Some(saw), None) => write!(f, "reads {}", state(saw)),
            (None, None) => write!(f, "reads"),
        }
    }
}
