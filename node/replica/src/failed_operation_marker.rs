//! The file beside a pool that records the operation at which its replica is stuck. `cairn repair`
//! displays it, and records in it that the operator abandons the operation.

use std::fmt;

use cairn_engine::OpPosition;
use cairn_protocol::ids::LogIndex;

const GIVEN_UP: &str = "given up";

/// Where a replica is stuck, and why.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StuckNote {
    /// The operation that it cannot apply.
    pub at: OpPosition,
    /// The error, on one line.
    pub reason: String,
    /// Whether an operator has accepted the loss of the operation.
    pub is_loss_accepted: bool,
}

impl StuckNote {
    pub(crate) fn new(at: OpPosition, reason: &dyn fmt::Display) -> StuckNote {
        StuckNote {
            at,
            reason: reason.to_string().replace(['\n', '\r'], " "),
            is_loss_accepted: false,
        }
    }

    /// Parses the file's contents.
    pub(crate) fn parse(text: &str) -> Option<StuckNote> {
        let mut lines = text.lines();
        let (entry, op) = lines.next()?.split_once(' ')?;
        let at = OpPosition { entry: LogIndex(entry.parse().ok()?), op: op.parse().ok()? };
        let reason = lines.next()?.to_owned();
        Some(StuckNote { at, reason, is_loss_accepted: lines.next() == Some(GIVEN_UP) })
    }
}

impl fmt::Display for StuckNote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} {}\n{}", self.at.entry, self.at.op, self.reason)?;
        if self.is_loss_accepted { writeln!(f, "{GIVEN_UP}") } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_cannot_forge_the_operators_consent() {
        let note = StuckNote::new(OpPosition { entry: LogIndex(7), op: 2 }, &"a key\ngiven up");
        assert_eq!(StuckNote::parse(&note.to_string()), Some(note.clone()));
        let given_up = StuckNote { is_loss_accepted: true, ..note };
        assert_eq!(StuckNote::parse(&given_up.to_string()), Some(given_up));
    }
}
