//! Compatibility with older builds: the errors that they identify by text.
//!
//! For everything else, ask `Replica::supports` about the cluster's engine version, or
//! `has_feature` about one peer's protocol.

use cairn_protocol::cluster::message::{Refused, RefusedCode};
use cairn_transport::refused;

/// The error for a removed node. Released builds match this exact text, so it must not change.
pub const NODE_REMOVED: &str = "this node was taken out of its cluster: ask another, or start this \
                                one with an empty --dir to have it join again";

/// Returns [`RefusedCode::Removed`] in the form that every build understands. Older builds cannot
/// decode that code, and the transport does not keep a removed node's features.
pub fn removed_refusal() -> Refused {
    refused(RefusedCode::Malformed, NODE_REMOVED)
}

/// Returns the code of a rejection from any build.
pub fn refusal_code(refusal: &Refused) -> RefusedCode {
    if refusal.text == NODE_REMOVED { RefusedCode::Removed } else { refusal.code }
}

/// Whether a coordinator rejected an administrative command because its build lacks it.
pub fn is_unknown_admin_command(error: &str) -> bool {
    error.contains("is of a build that does not know this")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removal_is_sent_and_recognised_as_in_released_builds() {
        let text = "this node was taken out of its cluster: ask another, or start this one with an \
                    empty --dir to have it join again";
        let released = refused(RefusedCode::Malformed, text);
        assert_eq!(removed_refusal(), released);
        assert_eq!(refusal_code(&released), RefusedCode::Removed);
        assert_eq!(refusal_code(&refused(RefusedCode::Malformed, "x")), RefusedCode::Malformed);
    }
}
