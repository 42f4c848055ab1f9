//! Keeps a connection within the node's buffer budget: reserves its large requests and its
//! transaction before they are buffered, and produces replies no faster than they are sent.

use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use cairn_host::buffer_budget::{BUFFERS, SMALL_BYTES};
use cairn_host::clock;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::resp::{Argv, Proto, RequestDecoder, Writer};
use tokio::time::timeout;

use super::scratch_buffers::Scratch;
use super::socket::Socket;
use super::{Connection, Disconnected, READ_BYTES};

/// Commands are held as they were received, in a batch, and in a log entry or a message.
const COPIES_PER_COMMAND: usize = 3;
/// A large argument is staged, so only about this much of it is copied at a time.
const STAGED_BYTES: usize = 2 << 20;
/// Arguments of this mean size are staged.
const STAGED_ARGUMENT_BYTES: usize = 4 << 10;
/// The bytes that a command needs for each argument, beside its contents.
const ARGUMENT_BYTES: usize = 8;
/// The largest reply that a read produces without a reservation.
const INLINE_REPLY_BYTES: usize = 256 << 10;
/// A client that has only closed its sending side still gets replies that take less than this.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(1);
/// The rest of a rejected request is discarded until it pauses for this long, or for this long in
/// total. A client that is still sending would not see the error.
const LINGER_PAUSE: Duration = Duration::from_secs(1);
const LINGER_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the memory for executing a request of which `len_bytes` have arrived.
fn request_bytes(decoder: &RequestDecoder, len_bytes: usize) -> usize {
    let len_bytes = len_bytes + decoder.need_hint(len_bytes);
    if len_bytes <= SMALL_BYTES {
        return 0;
    }
    let is_staged = decoder.held_bytes() / ARGUMENT_BYTES * STAGED_ARGUMENT_BYTES <= len_bytes;
    let copied_bytes = if is_staged { len_bytes.min(STAGED_BYTES) } else { len_bytes };
    len_bytes + (COPIES_PER_COMMAND - 1) * copied_bytes + decoder.held_bytes()
}

/// Appends a reply to `out`. A large one becomes the buffer, so that it is never held twice.
pub(super) fn append_reply(out: &mut Vec<u8>, mut reply: Vec<u8>) {
    if reply.len() < BUFFERS.flush_bytes() {
        return out.extend_from_slice(&reply);
    }
    reply.reserve_exact(out.len());
    reply.splice(..0, out.drain(..));
    *out = reply;
}

impl Socket {
    /// Reserves the partial request as far as its size is known, if that needs no wait.
    pub(super) fn try_reserve_request(&self, decoder: &RequestDecoder) -> bool {
        self.client.buffers.request.try_grow_to(request_bytes(decoder, self.partial.len()))
    }

    /// Waits for the memory of the partial request. If it is refused, the client gets an error and
    /// must be closed, like one that exceeds any other limit on requests.
    pub(super) async fn reserve_request(
        &mut self,
        decoder: &RequestDecoder,
    ) -> Result<(), Disconnected> {
        self.partial.shrink_to(self.partial.len() + READ_BYTES);
        let (reserved, bytes) =
            (&self.client.buffers.request, request_bytes(decoder, self.partial.len()));
        let grown = self.wait_sending_messages(reserved.grow(bytes - reserved.bytes())).await?;
        let Err(refusal) = grown else {
            // The wait was not the client's fault.
            self.client.note_active(clock::now());
            return Ok(());
        };
        tracing::warn!("closing client {}: {}", self.client.address, refusal.text());
        self.thread.shared.metrics.error("OOM");
        self.partial = Vec::new();
        self.client.buffers.release();
        let mut buffer = Vec::with_capacity(READ_BYTES);
        Writer::new(&mut buffer, Proto::Resp2).error(&refusal);
        self.flush(&mut buffer).await?;
        let start = clock::now();
        while start.elapsed() < LINGER_TIMEOUT {
            buffer.clear();
            let read = std::future::poll_fn(|cx| self.stream.poll_read(cx, &mut buffer));
            let Ok(Ok(1..)) = timeout(LINGER_PAUSE, read).await else { break };
        }
        Err(Disconnected)
    }

    /// Awaits `work`, but drops it if the client has gone while it waits for memory. A long read
    /// that `is_discardable` is dropped at any point.
    pub(super) async fn unless_gone<T>(
        &self,
        is_discardable: bool,
        work: impl Future<Output = T>,
    ) -> Result<T, Disconnected> {
        let (mut work, mut start) = (pin!(work), None);
        std::future::poll_fn(|cx| {
            if let Poll::Ready(done) = work.as_mut().poll(cx) {
                return Poll::Ready(Ok(done));
            }
            let may_drop = is_discardable || self.client.buffers.account().is_waiting();
            let is_gone = may_drop
                && start.get_or_insert_with(clock::now).elapsed() >= HALF_CLOSED_TIMEOUT
                && self.is_disconnected();
            if is_gone { Poll::Ready(Err(Disconnected)) } else { Poll::Pending }
        })
        .await
    }
}

/// Limits the reads in a batch by the size of earlier replies. All replies of a batch belong to one
/// point in time, so they must be kept if the client is slow.
pub(super) struct ReadWindow {
    /// The keys that a batch may read.
    keys_max: u64,
    /// The keys of the current or last batch, and the connection's output before it.
    keys: u64,
    output_bytes: u64,
    is_submitted: bool,
}

impl Default for ReadWindow {
    fn default() -> ReadWindow {
        ReadWindow { keys_max: 4, keys: 0, output_bytes: 0, is_submitted: true }
    }
}

impl ReadWindow {
    /// The window opens to at most this multiple of the last batch.
    const GROWTH: u64 = 16;

    /// Returns the keys that the next batch may read, given the connection's output so far.
    pub(super) fn next_keys_max(&self, output_bytes: u64) -> u64 {
        if self.keys == 0 {
            return self.keys_max;
        }
        let reply_bytes = output_bytes.saturating_sub(self.output_bytes).max(1);
        let fitting = self.keys * 2 * BUFFERS.flush_bytes() as u64 / reply_bytes;
        fitting.min(self.keys_max.max(Self::GROWTH * self.keys))
    }

    /// Counts a batched read. Returns whether the batch is full.
    fn add(&mut self, keys: u64, output_bytes: u64) -> bool {
        if std::mem::take(&mut self.is_submitted) {
            self.keys_max = self.next_keys_max(output_bytes);
            (self.keys, self.output_bytes) = (0, output_bytes);
        }
        self.keys += keys;
        self.keys >= self.keys_max
    }

    /// Ends the current batch.
    #[inline]
    pub(super) fn submit(&mut self) {
        self.is_submitted = true;
    }
}

/// Whether a command's reply can hold a value that stays stored, so that repeating it is free.
#[inline]
pub(super) fn may_return_stored_value(spec: &Spec) -> bool {
    spec.answered_by != AnsweredBy::Write || matches!(spec.id, CommandId::GetEx | CommandId::HGetEx)
}

/// Returns the number of values that a read names.
#[inline]
pub(super) fn values_read(spec: &Spec, argv: Argv<'_>) -> usize {
    let is_multiple = matches!(spec.id, CommandId::MGet | CommandId::HMGet | CommandId::JsonMGet);
    if is_multiple { argv.len() - 1 } else { 1 }
}

impl Connection {
    /// Counts the stored values that a batched command may return. Returns whether the batch must
    /// be submitted.
    pub(super) fn fills_window(&mut self, scratch: &Scratch, values: usize) -> bool {
        let output_bytes = self.socket.sent_bytes.get() + scratch.out.len() as u64;
        self.read_window.add(values as u64, output_bytes)
    }

    /// Returns the memory for the transaction with one more command, or 0 if that is small.
    fn transaction_bytes(&self, argv: Argv<'_>) -> usize {
        let Some(queue) = self.caller.session.queue.as_ref().filter(|it| !it.is_discarded()) else {
            return 0;
        };
        let bytes =
            queue.bytes() + argv.total_bytes() + ARGUMENT_BYTES * (queue.len() + argv.len());
        if bytes <= SMALL_BYTES { 0 } else { COPIES_PER_COMMAND * bytes }
    }

    /// Reserves the memory for queueing a command, if that needs no wait.
    pub(super) fn try_reserve_queued(&self, argv: Argv<'_>) -> bool {
        self.caller.client.buffers.transaction.try_grow_to(self.transaction_bytes(argv))
    }

    /// Waits for the memory for queueing a command. Returns false if the command was rejected
    /// instead, which aborts its transaction.
    pub(super) async fn reserve_queued(
        &mut self,
        scratch: &mut Scratch,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<bool, Disconnected> {
        self.socket.flush(&mut scratch.out).await?;
        let reserved = &self.caller.client.buffers.transaction;
        let grown = reserved.grow(self.transaction_bytes(argv).saturating_sub(reserved.bytes()));
        let Err(refusal) = self.socket.wait_sending_messages(grown).await? else { return Ok(true) };
        self.caller.session.queue.iter_mut().for_each(|queue| queue.discard());
        reserved.set(0);
        scratch.refuse(&self.caller, Some(spec), &refusal);
        Ok(false)
    }

    /// Releases the memory of the requests that have finished.
    #[inline]
    pub(super) fn release_finished(&self, scratch: &Scratch) {
        if !scratch.batches.is_busy() {
            let buffers = &self.caller.client.buffers;
            if scratch.out.len() < BUFFERS.flush_bytes() {
                buffers.replies.set(0);
            }
            if self.caller.session.queue.is_none() {
                buffers.transaction.set(0);
            }
        }
    }

    /// Sends the replies so far. After many, waits until the budget could hold as many again.
    pub(super) async fn flush_and_pace(&self, scratch: &mut Scratch) -> Result<(), Disconnected> {
        let (flush_bytes, account) = (BUFFERS.flush_bytes(), self.caller.client.buffers.account());
        let is_large = scratch.out.len() >= flush_bytes;
        self.socket.flush(&mut scratch.out).await?;
        if is_large {
            let room = account.reserve(flush_bytes + INLINE_REPLY_BYTES);
            // After a refusal, the next replies are counted when they are sent.
            drop(self.socket.unless_gone(false, room).await?);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_window_opens_for_small_replies_and_closes_for_large_ones() {
        let (mut window, mut output_bytes) = (ReadWindow::default(), 0);
        let sizes = [10, 10, 10, 4 << 20, 4 << 20, 10, 10].map(|reply_bytes| {
            let reads = (1..=512).find(|_| window.add(1, output_bytes)).unwrap_or(512);
            output_bytes += reads * reply_bytes;
            window.submit();
            reads
        });
        assert_eq!(sizes, [4, 64, 512, 512, 1, 1, 16]);
    }
}
