//! Converts RESTORE payloads from newer servers to a format that every build reads, so that all
//! members apply them identically.

use cairn_engine::rdb::newer::{downgrade_payload, is_newer};
use cairn_protocol::command::databases::prefix_len;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::encode::push_request;
use cairn_protocol::resp::{Argv, Frames, Limits, RequestDecoder};

use super::{Connection, Disconnected, Requests};
use crate::server::connection::thread::Scratch;

/// The index of RESTORE's payload argument.
const PAYLOAD: usize = 3;

/// Whether a request has a payload in a newer format.
#[inline]
pub(super) fn has_newer_value(spec: &Spec, argv: Argv<'_>) -> bool {
    matches!(spec.id, CommandId::Restore | CommandId::RestoreAsking)
        && argv.get(PAYLOAD).is_some_and(is_newer)
}

impl Connection {
    /// Runs the requests from `at` on, with newer payloads converted.
    pub(super) async fn run_with_converted_payloads(
        &mut self,
        scratch: &mut Scratch,
        requests: Requests<'_>,
        at: usize,
    ) -> Result<(), Disconnected> {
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
        self.run_rewritten(scratch, &written.await.map_err(|_| Disconnected)?).await
    }

    /// Runs rewritten requests in place of the client's.
    pub(super) async fn run_rewritten(
        &mut self,
        scratch: &mut Scratch,
        input: &[u8],
    ) -> Result<(), Disconnected> {
        let (mut decoder, mut frames) = (RequestDecoder::new(Limits::AUTHENTICATED), Frames::new());
        decoder.decode(input, &mut frames, usize::MAX).map_err(|_| Disconnected)?;
        frames.hide_prefixes(input, prefix_len);
        Box::pin(self.run_requests(scratch, Requests { frames: &frames, input })).await
    }
}
