//! No acknowledged write is lost: each is in an applied entry.
//!
//! [`cairn_tests::linearize`] also checks that the history is linearizable.

use std::collections::BTreeMap;

use cairn_protocol::ids::LogIndex;

use super::log_matching::LogMatching;
use super::state_machine_safety::StateMachineSafety;
use super::{Result, Violation};

/// The unique values of acknowledged writes.
#[derive(Default)]
pub struct Acknowledged(Vec<String>);

impl Acknowledged {
    /// Records an acknowledged write.
    pub fn record(&mut self, value: String) {
        self.0.push(value);
    }

    /// Returns the number of acknowledged writes.
    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// Returns each write's log index, in acknowledgement order.
    pub(super) fn log_indexes(
        &self,
        chosen: &StateMachineSafety,
        entries: &LogMatching,
    ) -> Result<Vec<LogIndex>> {
        let mut places = BTreeMap::new();
        for id in chosen.chosen() {
            let payload = entries.payload(id).unwrap_or_default();
            let ends = payload.len().saturating_sub(VALUE_BYTES - 1);
            let values = (0..ends).map(|at| &payload[at..at + VALUE_BYTES]);
            for value in values.filter(|bytes| is_value(bytes)) {
                // The first entry that contains a value is its write. Later entries may repeat the
                // value in a retry or a script's reply.
                places.entry(value).or_insert(id.index);
            }
        }
        let place = |value: &String| {
            places.get(value.as_bytes()).copied().ok_or_else(|| Violation {
                invariant: "no acknowledged write is lost",
                what: format!("{value} was acknowledged, and no entry that was applied holds it"),
            })
        };
        self.0.iter().map(place).collect()
    }
}

/// Length of a value's prefix: a letter and eight digits.
const VALUE_BYTES: usize = 9;

fn is_value(bytes: &[u8]) -> bool {
    bytes[0] == b'v' && bytes[1..].iter().all(u8::is_ascii_digit)
}
