//! The payloads of [`PeerRequest::ReadIndex`](super::forward::PeerRequest::ReadIndex) and its reply.
//!
//! The request lists shards (u32 each). The reply has the term, index and time for each (u64 each),
//! or zeros if the node cannot provide them. All are little-endian.

use bytes::Bytes;

use super::message::LogId;
use crate::ids::{LogIndex, ShardId, Term};

/// Maximum number of shards per request, more than any cluster has.
const SHARDS_MAX: usize = 4096;

/// The state of a shard's leader at some point between the request and the reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadIndex {
    /// The leader's last applied entry, which is from its own term.
    pub applied: LogId,
    /// The leader's time, used for key expiry.
    pub now_ms: u64,
}

pub(super) fn encode_shards(shards: &[ShardId]) -> Bytes {
    shards.iter().flat_map(|shard| shard.0.to_le_bytes()).collect()
}

pub(super) fn decode_shards(payload: &[u8]) -> Vec<ShardId> {
    let numbers = payload.as_chunks().0.iter().take(SHARDS_MAX);
    numbers.map(|bytes| ShardId(u32::from_le_bytes(*bytes))).collect()
}

/// Encodes the read indexes, in request order.
#[must_use]
pub fn encode_answers(answers: &[Option<ReadIndex>]) -> Bytes {
    let words = answers.iter().flat_map(|answer| {
        let ReadIndex { applied, now_ms } = answer.unwrap_or_default();
        [applied.term.0, applied.index.0, now_ms]
    });
    words.flat_map(u64::to_le_bytes).collect()
}

/// Decodes the read indexes, ignoring a truncated last one.
pub fn decode_answers(payload: &[u8]) -> impl Iterator<Item = Option<ReadIndex>> {
    payload.as_chunks::<8>().0.as_chunks::<3>().0.iter().map(|words| {
        let [term, index, now_ms] = words.map(u64::from_le_bytes);
        let applied = LogId { term: Term(term), index: LogIndex(index) };
        (term != 0).then_some(ReadIndex { applied, now_ms })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Pins the wire format, which other builds depend on.
    #[test]
    fn requests_and_replies_round_trip() {
        assert_eq!(encode_shards(&[ShardId(1), ShardId(258)])[..], [1, 0, 0, 0, 2, 1, 0, 0]);
        assert_eq!(decode_shards(&[7, 0, 0, 0, 1]), [ShardId(7)]);
        let applied = LogId { term: Term(2), index: LogIndex(3) };
        let answers = [Some(ReadIndex { applied, now_ms: 4 }), None];
        let bytes = encode_answers(&answers);
        assert_eq!(bytes[..], [2, 3, 4, 0, 0, 0].map(u64::to_le_bytes).concat());
        assert!(decode_answers(&bytes).eq(answers));
        assert_eq!(decode_answers(&bytes[..23]).count(), 0);
    }
}
