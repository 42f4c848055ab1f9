//! Replies too large for one message between nodes. The first chunk is sent immediately. The rest
//! is held here until the forwarding node fetches it, over the bulk connection to avoid
//! head-of-line blocking. Deferred reads run one at a time, when their chunk is requested.
//!
//! The node that executed the commands serves the reply, even if it no longer leads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_host::buffer_budget::BUFFERS;
use cairn_protocol::cluster::forward::MORE;
use cairn_protocol::cluster::message::{Forwarded, Refused, RefusedCode};
use cairn_protocol::ids::NodeId;
use cairn_raft::runtime::Instant;
use cairn_replica::batch::forwarded_reply::{Answer, Part, is_ready, ready_bytes, split_ready};
use cairn_replica::pinned_read::{MAX_PIN_TIME, PinnedRead};
use cairn_transport::refused;
use parking_lot::Mutex;

/// Size of the first chunk.
const FIRST_CHUNK_BYTES: usize = 1 << 20;
/// Size of later chunks on a node with less RAM than data.
pub const PAGED_CHUNK_BYTES: usize = 1 << 20;
/// A reply is dropped after this long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Size of the ticket that prefixes every chunk but the last.
const TICKET_BYTES: usize = 8;

/// The unfetched remainders of large replies.
#[derive(Debug, Default)]
pub struct PendingReplies(Mutex<PendingState>);

#[derive(Debug, Default)]
struct PendingState {
    /// The most recently issued ticket number.
    last: u64,
    remainders: BTreeMap<(NodeId, u64), Remainder>,
}

#[derive(Debug)]
struct Remainder {
    parts: VecDeque<Part>,
    last_request: Instant,
}

impl PendingReplies {
    /// Returns the whole answer, or its first chunk while holding the rest for `to`.
    ///
    /// # Errors
    /// Other replies that wait here already exceed the buffer budget. The answer is dropped, although
    /// its commands were executed.
    pub fn first_chunk(
        &self,
        to: NodeId,
        answer: Answer,
        now: Instant,
    ) -> Result<Forwarded, Refused> {
        let Answer { count, flags, mut parts } = answer;
        let is_whole = is_ready(&parts) && ready_bytes(&parts) <= FIRST_CHUNK_BYTES;
        let chunk = split_ready(&mut parts, FIRST_CHUNK_BYTES);
        if is_whole {
            return Ok(Forwarded::Done { count, flags, payload: chunk });
        }
        self.forget_old(now);
        let mut held = self.0.lock();
        // The replies to writes are produced without a reservation.
        let held_bytes = || held.remainders.values().map(|rest| ready_bytes(&rest.parts) as u64);
        if ready_bytes(&parts) > FIRST_CHUNK_BYTES
            && held_bytes().sum::<u64>() > BUFFERS.limit_bytes()
        {
            return Err(refused(RefusedCode::Failed, "too many large replies are in flight"));
        }
        held.last += 1;
        let ticket = held.last;
        let payload = held.keep((to, ticket), &chunk, parts, now);
        Ok(Forwarded::Done { count, flags: flags | MORE, payload })
    }

    /// Whether any reply is still to be fetched.
    pub fn has_pending(&self, now: Instant) -> bool {
        self.forget_old(now);
        !self.0.lock().remainders.is_empty()
    }

    /// Drops idle replies, whose node or client is gone.
    pub fn forget_old(&self, now: Instant) {
        self.forget(|rest| now - rest.last_request >= IDLE_TIMEOUT);
    }

    /// Drops the replies that hold buffers and were not requested for `grace`.
    pub fn forget_stalled(&self, grace: Duration, now: Instant) {
        self.forget(|rest| now - rest.last_request >= grace && ready_bytes(&rest.parts) > 0);
    }

    fn forget(&self, is_dropped: impl Fn(&Remainder) -> bool) {
        let dropped: Vec<_> =
            self.0.lock().remainders.extract_if(.., |_, rest| is_dropped(rest)).collect();
        // Freed outside the lock, since that can be slow.
        drop(dropped);
    }

    /// Renews a reply's idle timeout.
    pub fn keep_alive(&self, key: (NodeId, u64), now: Instant) {
        if let Some(rest) = self.0.lock().remainders.get_mut(&key) {
            rest.last_request = now;
        }
    }

    /// Returns a read that has pinned the pool for too long.
    pub fn held_too_long(&self, now: Instant) -> Option<Arc<PinnedRead>> {
        let held = self.0.lock();
        let mut parts = held.remainders.values().flat_map(|rest| &rest.parts);
        parts.find_map(|part| match part {
            Part::Read(read, since) if now - *since >= MAX_PIN_TIME => Some(Arc::clone(read)),
            _ => None,
        })
    }

    /// Replaces a deferred read with `part`, unless it was fetched meanwhile. Drops the rest of the
    /// reply if `part` is `None`.
    pub fn replace_read(&self, read: &Arc<PinnedRead>, part: Option<Part>) {
        let mut held = self.0.lock();
        let holds = |rest: &Remainder| rest.parts.iter().any(|part| part.is(read));
        let Some(key) = held.remainders.iter().find(|(_, rest)| holds(rest)).map(|at| *at.0) else {
            return;
        };
        match part {
            Some(part) => {
                let rest = held.remainders.get_mut(&key).expect("found above");
                let there = rest.parts.iter_mut().find(|part| part.is(read));
                *there.expect("found above") = part;
            }
            None => {
                let dropped = held.remainders.remove(&key);
                drop(held);
                drop(dropped);
                tracing::warn!(
                    "aborting a reply to a slow client at node {}: copying it would exceed \
                     buffer-memory",
                    key.0,
                );
            }
        }
    }

    /// Takes the reply held for `to` under `ticket`.
    ///
    /// # Errors
    /// The ticket is unknown or has expired.
    pub fn take(&self, to: NodeId, ticket: u64) -> Result<VecDeque<Part>, Refused> {
        let taken = self.0.lock().remainders.remove(&(to, ticket)).map(|rest| rest.parts);
        let gone = || refused(RefusedCode::Failed, "the rest of that reply is no longer available");
        taken.ok_or_else(gone)
    }

    /// Builds the message for the next chunk, and holds `left` under the same ticket.
    pub fn next_chunk(
        &self,
        (to, ticket): (NodeId, u64),
        chunk: Bytes,
        left: VecDeque<Part>,
        now: Instant,
    ) -> Forwarded {
        if left.is_empty() {
            return Forwarded::Done { count: 0, flags: 0, payload: chunk };
        }
        let payload = self.0.lock().keep((to, ticket), &chunk, left, now);
        Forwarded::Done { count: 0, flags: MORE, payload }
    }
}

impl PendingState {
    /// Stores the remaining `parts`, and returns `chunk` prefixed with the ticket.
    fn keep(
        &mut self,
        key: (NodeId, u64),
        chunk: &[u8],
        parts: VecDeque<Part>,
        now: Instant,
    ) -> Bytes {
        self.remainders.insert(key, Remainder { parts, last_request: now });
        Bytes::from([&key.1.to_le_bytes()[..], chunk].concat())
    }
}

/// Splits a non-final chunk into its ticket and its bytes.
pub fn split_ticket(payload: &Bytes) -> Option<(u64, &[u8])> {
    let (ticket, chunk) = payload.split_first_chunk::<TICKET_BYTES>()?;
    Some((u64::from_le_bytes(*ticket), chunk))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TO: NodeId = NodeId(3);
    const REPLY_CHUNK_BYTES: usize = 8 << 20;

    fn start() -> Instant {
        Instant::from_nanos(1)
    }

    fn bytes(len: usize) -> Bytes {
        (0..len).map(|at| (at / 7) as u8).collect::<Vec<_>>().into()
    }

    fn answer(len: usize) -> Answer {
        Answer { count: 9, flags: 1, parts: [Part::Ready(bytes(len))].into() }
    }

    fn next(
        remainders: &PendingReplies,
        to: NodeId,
        ticket: u64,
        now: Instant,
    ) -> Result<Forwarded, Refused> {
        let mut left = remainders.take(to, ticket)?;
        let chunk = split_ready(&mut left, REPLY_CHUNK_BYTES);
        Ok(remainders.next_chunk((to, ticket), chunk, left, now))
    }

    /// Fetches and concatenates all chunks of an answer.
    fn fetched(remainders: &PendingReplies, first: Forwarded) -> Vec<u8> {
        let (mut all, mut chunk) = (Vec::new(), first);
        loop {
            let Forwarded::Done { flags, payload, .. } = chunk else { panic!("{chunk:?}") };
            if flags & MORE == 0 {
                all.extend_from_slice(&payload);
                return all;
            }
            let (ticket, bytes) = split_ticket(&payload).expect("a ticket");
            all.extend_from_slice(bytes);
            chunk = next(remainders, TO, ticket, start()).expect("the next piece");
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_large_reply_is_chunked_and_then_freed() {
        let remainders = PendingReplies::default();
        for len in [
            0,
            1,
            FIRST_CHUNK_BYTES,
            FIRST_CHUNK_BYTES + 1,
            FIRST_CHUNK_BYTES + REPLY_CHUNK_BYTES,
            20 << 20,
        ] {
            let first = remainders.first_chunk(TO, answer(len), start()).expect("cut");
            let Forwarded::Done { count: 9, flags, payload } = &first else { panic!("{first:?}") };
            assert!(payload.len() <= FIRST_CHUNK_BYTES + TICKET_BYTES);
            assert_eq!((flags & 1, flags & MORE != 0), (1, len > FIRST_CHUNK_BYTES));
            assert_eq!(fetched(&remainders, first), bytes(len), "{len}");
        }
        assert!(!remainders.has_pending(start()));
    }

    #[test]
    fn parts_are_put_together_up_to_a_length() {
        let remainders = PendingReplies::default();
        let parts = [3, 2 << 20, 0, 5].map(|len| Part::Ready(bytes(len)));
        let answer = Answer { count: 9, flags: 1, parts: parts.into() };
        let first = remainders.first_chunk(TO, answer, start()).expect("cut");
        let whole = [3, 2 << 20, 0, 5].map(bytes).concat();
        assert_eq!(fetched(&remainders, first), whole);
        let parts = [3, 4].map(|len| Part::Ready(bytes(len)));
        let answer = Answer { count: 9, flags: 1, parts: parts.into() };
        let Forwarded::Done { flags: 1, payload, .. } =
            remainders.first_chunk(TO, answer, start()).expect("cut")
        else {
            panic!("it is short enough");
        };
        assert_eq!(payload, [3, 4].map(bytes).concat());
    }

    #[test]
    fn a_ticket_is_per_node_single_use_and_expires() {
        let remainders = PendingReplies::default();
        let start = start();
        let first = remainders.first_chunk(TO, answer(2 << 20), start).expect("cut");
        let Forwarded::Done { payload, .. } = first else { panic!("done") };
        let (ticket, _) = split_ticket(&payload).expect("a ticket");
        assert!(next(&remainders, NodeId(4), ticket, start).is_err(), "another node's");
        assert!(next(&remainders, TO, ticket, start).is_ok());
        assert!(next(&remainders, TO, ticket, start).is_err(), "a second time");
        remainders.first_chunk(TO, answer(2 << 20), start).expect("cut");
        remainders.first_chunk(TO, answer(2 << 20), start + IDLE_TIMEOUT).expect("cut");
        assert_eq!(remainders.0.lock().remainders.len(), 1, "the old one is forgotten");
    }

    #[test]
    fn only_replies_that_are_not_being_fetched_count_as_stalled() {
        let (remainders, grace) = (PendingReplies::default(), Duration::from_secs(2));
        remainders.first_chunk(TO, answer(2 << 20), start()).expect("cut");
        remainders.first_chunk(TO, answer(2 << 20), start() + grace).expect("cut");
        remainders.forget_stalled(grace, start() + grace);
        assert_eq!(Vec::from_iter(remainders.0.lock().remainders.keys()), [&(TO, 2)]);
    }
}
