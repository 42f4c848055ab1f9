//! Multiplexes all small requests and replies to a peer on one stream, which lasts as long as the
//! connection. Messages from one event loop iteration are sent in one write. A call thus needs no
//! stream, task or timer of its own.
//!
//! The stream is unidirectional, and the peer has its own. Replies carry the request id, so none
//! waits for a slower one. A large reply gets a separate stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::cluster::{Envelope, envelope};
use futures_util::FutureExt;
use parking_lot::{Mutex, MutexGuard};
use quinn::{Connection, SendStream};
use tokio::sync::{Notify, oneshot};
use tokio::time::{self, Instant};

use super::link::{PROBE_INTERVAL, SilenceMonitor};
use super::{
    AbortOnDrop, CallError, EncodedRequest, MessageWriter, Net, NodeId, close_code, dial,
    unreachable,
};

/// Maximum size of a multiplexed message. A larger one would delay the others.
pub(super) const MAX_MESSAGE_BYTES: usize = 32 << 10;
/// Once so many messages have had a write to themselves, waiting for others only adds a system call.
const LONE_MESSAGES_MAX: u32 = 64;
/// The connection is closed if the peer leaves this much unread.
const UNSENT_BYTES_MAX: usize = 64 << 20;

/// Returns whether a message is small enough to be multiplexed.
pub(super) fn is_short(envelope: &Envelope) -> bool {
    envelope::BYTES + envelope.body_len() <= MAX_MESSAGE_BYTES
}

/// The sending half of a multiplexed stream, and its pending calls.
pub(super) struct MuxStream {
    pub connection: Connection,
    to: NodeId,
    state: Mutex<State>,
    has_unsent: Notify,
    has_earlier_deadline: Notify,
}

#[derive(Default)]
struct State {
    unsent: Vec<u8>,
    last_write_bytes: usize,
    /// Messages since two last shared a write.
    lone_messages: u32,
    /// The pending calls, keyed by request id.
    calls: BTreeMap<u64, PendingCall>,
    /// The time of the next deadline check; `None` while no call is pending.
    next_check: Option<Instant>,
    /// Whether a call has timed out and no reply has arrived since.
    is_late: bool,
    has_ended: bool,
}

struct PendingCall {
    due: Instant,
    /// Delivers the reply, or `None` if the call times out.
    reply: oneshot::Sender<Option<(Envelope, Bytes)>>,
}

/// Owns an open multiplexed stream. Dropping it fails the pending calls, including at runtime
/// shutdown.
pub(super) struct MuxGuard {
    pub mux: Arc<MuxStream>,
    net: Arc<Net>,
    _tasks: [AbortOnDrop; 2],
}

impl MuxGuard {
    /// Opens a connection's multiplexed stream on the current runtime, if the peer allows it.
    pub fn new(net: &Arc<Net>, to: NodeId, connection: &Connection) -> Option<MuxGuard> {
        let stream = connection.open_uni().now_or_never()?.ok()?;
        let (state, has_unsent, has_earlier_deadline) = Default::default();
        let connection = connection.clone();
        let mux = Arc::new(MuxStream { connection, to, state, has_unsent, has_earlier_deadline });
        let tasks = [
            tokio::spawn(Arc::clone(&mux).write_loop(stream)),
            tokio::spawn(Arc::clone(&mux).deadline_loop(Arc::clone(net))),
        ];
        net.mux_streams.write().insert(mux.connection.stable_id(), Arc::clone(&mux));
        let _tasks = tasks.map(|task| AbortOnDrop(task.abort_handle()));
        Some(MuxGuard { mux, net: Arc::clone(net), _tasks })
    }
}

impl Drop for MuxGuard {
    fn drop(&mut self) {
        self.net.mux_streams.write().remove(&self.mux.connection.stable_id());
        let ended = State { has_ended: true, ..State::default() };
        let before = std::mem::replace(&mut *self.mux.state.lock(), ended);
        // Wake the callers outside the lock.
        drop(before);
    }
}

/// Removes a pending call when its caller is cancelled.
struct CallGuard<'t>(&'t MuxStream, u64);

impl Drop for CallGuard<'_> {
    fn drop(&mut self) {
        let _call = self.0.state.lock().calls.remove(&self.1);
    }
}

impl MuxStream {
    /// Whether a call has timed out, and no reply has come since.
    pub fn is_late(&self) -> bool {
        self.state.lock().is_late
    }

    /// Sends a small request and returns the undecoded reply. Any executor may poll it.
    pub async fn call(
        &self,
        request: &EncodedRequest,
        deadline: Duration,
    ) -> Result<(Envelope, Bytes), CallError> {
        let (to, id, due) = (self.to, request.stamp.request_id, Instant::now() + deadline);
        let (reply, replied) = oneshot::channel();
        {
            let mut state = self.state.lock();
            if state.has_ended {
                return Err(unreachable(to, self.close_reason()));
            }
            state.calls.insert(id, PendingCall { due, reply });
            if state.next_check.is_none_or(|next| due < next) {
                state.next_check = Some(due);
                self.has_earlier_deadline.notify_one();
            }
            self.queue(state, &request.chunks);
        }
        let _guard = CallGuard(self, id);
        match replied.await {
            Ok(reply) => reply.ok_or(CallError::Timeout { to, after: deadline }),
            Err(_) => Err(CallError::Broken { to, why: self.close_reason() }),
        }
    }

    fn close_reason(&self) -> String {
        let reason = self.connection.close_reason();
        reason.map_or_else(|| "this node is shutting down".to_owned(), |reason| dial::why(&reason))
    }

    /// Whether a pending call is waiting for `reply`.
    pub fn awaits(&self, reply: &Envelope) -> bool {
        let mut state = self.state.lock();
        state.is_late = false;
        state.calls.contains_key(&reply.request_id)
    }

    /// Delivers a reply to its pending call.
    pub fn complete(&self, envelope: Envelope, body: Bytes) {
        let mut state = self.state.lock();
        state.is_late = false;
        let call = state.calls.remove(&envelope.request_id);
        drop(state);
        if let Some(call) = call {
            // The caller may just have been cancelled.
            let _ = call.reply.send(Some((envelope, body)));
        }
    }

    /// Sends a small reply.
    pub fn send(&self, chunks: &[Bytes]) {
        self.queue(self.state.lock(), chunks);
    }

    /// Sends a reply on a dedicated stream. Returns `None` if the peer has disconnected or stopped
    /// the stream.
    pub async fn send_on_new_stream(&self, chunks: Vec<Bytes>) -> Option<MessageWriter> {
        let mut outbox = MessageWriter::new(self.connection.open_uni().await.ok()?);
        outbox.send(chunks).await.ok().map(|()| outbox)
    }

    fn queue(&self, mut state: MutexGuard<'_, State>, chunks: &[Bytes]) {
        let before_bytes = state.unsent.len();
        if before_bytes > UNSENT_BYTES_MAX {
            drop(state);
            return self.connection.close(close_code::REFUSED, b"the peer does not read");
        }
        // Usually about as much follows as the last write took, so allocate once.
        let expected_bytes = state.last_write_bytes.min(MAX_MESSAGE_BYTES);
        state.unsent.reserve(expected_bytes.saturating_sub(before_bytes));
        chunks.iter().for_each(|chunk| state.unsent.extend_from_slice(chunk));
        state.lone_messages =
            if before_bytes == 0 { state.lone_messages.saturating_add(1) } else { 0 };
        drop(state);
        if before_bytes == 0 {
            self.has_unsent.notify_one();
        }
    }

    async fn write_loop(self: Arc<Self>, mut stream: SendStream) {
        loop {
            self.has_unsent.notified().await;
            // A reply often wakes a chain of tasks that each send a message. Yield to let them run,
            // so that their messages share one write.
            if self.state.lock().lone_messages < LONE_MESSAGES_MAX {
                tokio::task::yield_now().await;
            }
            let unsent = {
                let mut state = self.state.lock();
                state.last_write_bytes = state.unsent.len();
                std::mem::take(&mut state.unsent)
            };
            if stream.write_chunk(unsent.into()).await.is_err() {
                break;
            }
        }
        if self.connection.close_reason().is_none() {
            self.connection.close(close_code::REFUSED, b"the peer does not read");
        }
    }

    async fn deadline_loop(self: Arc<Self>, net: Arc<Net>) {
        loop {
            self.has_earlier_deadline.notified().await;
            let (mut silence, mut next_probe) =
                (SilenceMonitor::default(), Instant::now() + PROBE_INTERVAL);
            while let Some(next) = self.expire_calls(next_probe) {
                if Instant::now() >= next_probe {
                    next_probe = Instant::now() + PROBE_INTERVAL;
                    net.peer(self.to)
                        .inspect(|peer| silence.check(&self.connection, &peer.answers));
                }
                // Check the deadlines again when the timer fires or a call with an earlier deadline
                // arrives.
                let _ = time::timeout_at(next, self.has_earlier_deadline.notified()).await;
            }
        }
    }

    /// Fails the calls that have timed out. If others are pending, returns the next check time, at
    /// most `latest`.
    fn expire_calls(&self, latest: Instant) -> Option<Instant> {
        let (now, mut state) = (Instant::now(), self.state.lock());
        let overdue: Vec<_> = state.calls.extract_if(.., |_, call| call.due <= now).collect();
        let next = state.calls.values().map(|call| call.due.min(latest)).min();
        state.next_check = next;
        state.is_late |= !overdue.is_empty();
        drop(state);
        for (_, call) in overdue {
            // The caller may just have been cancelled.
            let _ = call.reply.send(None);
        }
        next
    }
}
