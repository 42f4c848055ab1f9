//! The rejection of a removed node, which release 0.1.0 sends as a text without its code.

use cairn_protocol::cluster::message::{Refused, RefusedCode};
use cairn_transport::refused;

/// The error for a removed node. Release 0.1.0 and `cairn health` match this exact text, so it must not change.
pub const NODE_REMOVED: &str = "this node was taken out of its cluster: ask another, or start this \
                                one with an empty --dir to have it join again";

/// Returns the rejection of a removed node.
pub fn removed_refusal() -> Refused {
    refused(RefusedCode::Removed, NODE_REMOVED)
}

/// Returns the code of a rejection from this release or the previous one.
pub fn refusal_code(refusal: &Refused) -> RefusedCode {
    if refusal.text == NODE_REMOVED { RefusedCode::Removed } else { refusal.code }
}
