//! Converts RESTORE payloads from newer servers to a format that every build reads, so that all
//! members apply them identically.

use cairn_engine::rdb::downgrade::{downgrade_payload, is_newer};
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::encode::push_request;

use super::{Disconnected, Requests};

/// The index of RESTORE's payload argument.
const PAYLOAD: usize = 3;

/// Whether a request has a payload in a newer format.
#[inline]
pub(super) fn has_newer_value(spec: &Spec, argv: Argv<'_>) -> bool {
    matches!(spec.id, CommandId::Restore | CommandId::RestoreAsking)
        && argv.get(PAYLOAD).is_some_and(is_newer)
}

/// Encodes the requests from `at` on, with newer payloads converted.
pub(super) async fn convert_payloads(
    requests: Requests<'_>,
    at: usize,
) -> Result<Vec<u8>, Disconnected> {
    let requests: Vec<(usize, Vec<Vec<u8>>)> = (at..requests.len())
        .map(|at| {
            (
                requests.frames.hidden(at),
                requests.with_prefixes(at).iter().map(<[u8]>::to_vec).collect(),
            )
        })
        .collect();
    let written = tokio::task::spawn_blocking(move || {
        let mut written = Vec::new();
        for (hidden, mut words) in requests {
            let is_restore = words[hidden].to_ascii_lowercase().starts_with(b"restore");
            if let Some(payload) = words.get_mut(hidden + PAYLOAD).filter(|_| is_restore)
                && is_newer(payload)
            {
                // An invalid payload becomes empty, which RESTORE rejects.
                *payload = downgrade_payload(payload).unwrap_or_default();
            }
            push_request(&mut written, words.iter().map(Vec::as_slice));
        }
        written
    });
    written.await.map_err(|_| Disconnected)
}
