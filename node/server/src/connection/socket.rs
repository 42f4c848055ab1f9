//! A connection's socket I/O: input buffering and output with backpressure. Knows nothing about
//! commands.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use cairn_host::buffer_budget::{BUFFERS, SMALL_BYTES};
use cairn_host::clock;
use cairn_host::metrics::Counter;
use cairn_protocol::resp::{Limits, RequestDecoder};
use futures_util::future::{Either, select};
use tokio::task::yield_now;

use super::input_backlog::Backlog;
use super::scratch_buffers::Scratch;
use super::thread::Thread;
use super::{Disconnected, READ_BYTES, READ_BYTES_MAX, READ_REQUESTS};
use crate::clients::outbox::OutboxChunk;
use crate::clients::registry::Client;
use crate::clients::tenant_account::{Account, UsageCounter};
use crate::net::stream::Stream;

/// A partial request larger than this is kept by swapping buffers instead of copying.
const SWAP_BYTES: usize = READ_BYTES / 2;

/// After this many rounds of push messages, reading the socket takes priority.
const MESSAGE_TURNS: u32 = 16;
/// Maximum message chunks per vectored write.
const CHUNKS_PER_WRITE: usize = 64;
/// Above this many queued bytes, a tenant's connections take turns sending.
const LONG_MESSAGE_BYTES: u64 = 128 << 10;

/// A client that reads nothing for this long is assumed to send its whole pipeline first.
const STALLED_MS: u64 = 200;

/// Why an idle connection woke up.
enum WakeReason {
    /// Input has arrived.
    Bytes(Box<Scratch>),
    /// Push messages are queued.
    Messages,
    /// The connection must close.
    End,
}

/// A client's socket and its buffers.
pub(super) struct Socket {
    pub(super) stream: Stream,
    pub(super) client: Arc<Client>,
    pub(super) thread: Rc<Thread>,
    /// The account of the client's tenant.
    pub(super) account: Option<Arc<Account>>,
    /// A partially received request.
    pub(super) partial: Vec<u8>,
    /// The mean size of recent requests.
    pub(super) request_bytes: usize,
    /// Further input, received while waiting to send replies.
    backlog: RefCell<Backlog>,
    /// Size limit for one request, and for the backlog.
    request_bytes_max: Cell<usize>,
    /// The total size of the output so far.
    pub(super) sent_bytes: Cell<u64>,
    /// Nothing more may be sent, because a write's outcome is unknown.
    broken: Cell<bool>,
}

impl Socket {
    pub(super) fn new(thread: &Rc<Thread>, stream: Stream, client: Arc<Client>) -> Socket {
        Socket {
            stream,
            client,
            thread: Rc::clone(thread),
            account: None,
            partial: Vec::new(),
            request_bytes: 0,
            backlog: RefCell::default(),
            sent_bytes: Cell::new(0),
            request_bytes_max: Cell::new(0),
            broken: Cell::new(false),
        }
    }

    /// Updates the request size limit.
    pub(super) fn set_limits(&self, limits: &Limits) {
        self.request_bytes_max.set(limits.max_query_bytes);
    }

    /// Whether nothing is buffered except a partial request.
    pub(super) fn is_quiescent(&mut self) -> bool {
        !self.broken.get() && self.backlog_bytes() == 0 && self.stream.has_sent_all()
    }

    /// Stops all further output because the outcome of a write is unknown.
    pub(super) fn abort_output(&self) {
        self.broken.set(true);
    }

    /// Waits for input and returns it appended to any partial request, sending push messages
    /// meanwhile. Returns `None` if the peer closed, the connection was killed, or the node is
    /// shutting down and no input is left.
    pub(super) async fn receive(&mut self, decoder: &RequestDecoder) -> Option<Box<Scratch>> {
        if !self.partial.is_empty() && !self.try_reserve_request(decoder) {
            Box::pin(self.reserve_request(decoder)).await.ok()?;
        }
        for turn in 0u32.. {
            self.send_messages().await.ok()?;
            // Messages published before a request precede its reply, but a steady stream of them
            // must not starve requests.
            match self.next_bytes(decoder, turn % MESSAGE_TURNS == MESSAGE_TURNS - 1).await {
                WakeReason::Bytes(scratch) => return Some(scratch),
                WakeReason::Messages => {}
                WakeReason::End => {
                    self.send_final_messages();
                    return None;
                }
            }
        }
        None
    }

    async fn next_bytes(&mut self, decoder: &RequestDecoder, reads_first: bool) -> WakeReason {
        let mut has_yielded = false;
        std::future::poll_fn(|cx| {
            if self.client.is_killed() {
                return Poll::Ready(WakeReason::End);
            }
            if !reads_first && self.client.outbox.has_pending() {
                return Poll::Ready(WakeReason::Messages);
            }
            // Borrow the buffers only for this poll, so that idle connections hold none.
            let mut scratch = self.thread.take_scratch();
            self.restore_partial(&mut scratch.input, decoder);
            let wanted_bytes = self.request_bytes.saturating_mul(READ_REQUESTS).min(READ_BYTES_MAX);
            scratch.input.reserve_exact(wanted_bytes.saturating_sub(scratch.input.len()));
            if self.take_backlog(&mut scratch.input) {
                self.partial = Vec::new();
                return Poll::Ready(WakeReason::Bytes(scratch));
            }
            let held = scratch.input.len();
            match self.stream.poll_read(cx, &mut scratch.input) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.partial = Vec::new();
                    self.thread.stats.count(Counter::total_net_input_bytes, n as u64);
                    self.thread.stats.count(Counter::total_reads_processed, 1);
                    Poll::Ready(WakeReason::Bytes(scratch))
                }
                Poll::Ready(_) => {
                    self.thread.put_scratch(scratch);
                    Poll::Ready(WakeReason::End)
                }
                Poll::Pending => {
                    debug_assert_eq!(held, scratch.input.len());
                    self.keep_partial(&mut scratch.input, 0);
                    self.thread.put_scratch(scratch);
                    if self.client.outbox.has_pending() {
                        return Poll::Ready(WakeReason::Messages);
                    }
                    if !self.thread.shared.stop.is_draining() {
                        return Poll::Pending;
                    }
                    // `Pending` may be due to cooperative scheduling or stale readiness. Yield once
                    // before concluding that there is no input.
                    if std::mem::replace(&mut has_yielded, true) {
                        return Poll::Ready(WakeReason::End);
                    }
                    let _ = pin!(yield_now()).poll(cx);
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Moves the partial request into `input` and reserves space for the rest. The request's
    /// declared length is untrusted, so the buffer at most doubles unless a larger one is available
    /// for reuse.
    fn restore_partial(&mut self, input: &mut Vec<u8>, decoder: &RequestDecoder) {
        if self.partial.is_empty() {
            return;
        }
        if self.partial.len() > SWAP_BYTES {
            std::mem::swap(&mut self.partial, input);
        } else {
            input.extend_from_slice(&self.partial);
        }
        let claimed = decoder.need_hint(input.len());
        let least = if claimed == 0 { READ_BYTES } else { claimed.min(READ_BYTES) };
        if input.capacity() - input.len() >= least {
            return;
        }
        match self.thread.large_buffers.take(input.len(), input.len() + claimed.max(least)) {
            Some(mut idle) => {
                idle.extend_from_slice(input);
                *input = idle;
            }
            None => input.reserve_exact(claimed.clamp(READ_BYTES, input.len().max(READ_BYTES))),
        }
    }

    /// Saves the input after the first `consumed` bytes for the next read.
    pub(super) fn keep_partial(&mut self, input: &mut Vec<u8>, consumed: usize) {
        let left = input.len() - consumed;
        if consumed > 0 {
            self.client.buffers.request.set(0);
        }
        if left > SWAP_BYTES {
            input.drain(..consumed);
            std::mem::swap(&mut self.partial, input);
        } else if self.partial.len() != left || consumed > 0 {
            self.partial.clear();
            self.partial.extend_from_slice(&input[consumed..]);
        }
        input.clear();
    }

    /// Reads available input into the backlog and registers for more. Stops at the request size
    /// limit or the end of the buffer budget, which applies backpressure.
    pub(super) fn fill_backlog(&self, cx: &mut Context<'_>, is_stalled: bool) {
        let mut backlog = self.backlog.borrow_mut();
        let before = backlog.len();
        let max_bytes = self.request_bytes_max.get();
        let (memory, mut is_full) = (&self.client.buffers.backlog, false);
        while !is_full && self.stream.poll_read_ready(cx).is_ready() {
            let read = match backlog.len() < max_bytes {
                true => backlog.fill(memory, is_stalled, |bytes| self.stream.try_read(bytes)),
                false => None,
            };
            match read {
                None => is_full = true,
                Some(Ok(1..)) => self.thread.stats.count(Counter::total_reads_processed, 1),
                Some(Err(error)) if error.kind() == io::ErrorKind::WouldBlock => {}
                // EOF or an error is noticed again after the backlog has been served.
                Some(Ok(0) | Err(_)) => break,
            }
        }
        self.client.set_backlog_full(is_full);
        let received = backlog.len() - before;
        if received > 0 {
            self.thread.stats.count(Counter::total_net_input_bytes, received as u64);
            self.client.note_query(backlog.len());
            // A client that is still sending does not count as stalled, except at shutdown.
            if !self.thread.shared.stop.is_draining() {
                self.client.note_output(clock::now(), self.client.waiting_bytes() as usize);
            }
        }
    }

    /// Moves as much of the backlog as fits into `input`. Returns false if it is empty.
    fn take_backlog(&mut self, input: &mut Vec<u8>) -> bool {
        self.backlog.get_mut().take(&self.client.buffers.backlog, input)
    }

    /// Returns the size of the backlog.
    pub(super) fn backlog_bytes(&mut self) -> usize {
        self.backlog.get_mut().len()
    }

    /// Sends all of `out`, waiting for the socket to become writable as needed. Releases the memory
    /// that was reserved for replies.
    pub(super) async fn flush(&self, out: &mut Vec<u8>) -> Result<(), Disconnected> {
        if out.is_empty() && !self.broken.get() {
            return Ok(());
        }
        self.check_output(out.len() as u64)?;
        let reserved = &self.client.buffers.replies;
        reserved.set(if out.len() > SMALL_BYTES { out.len() } else { 0 });
        let sent = self.send(out).await;
        self.count_sent(out.len() as u64);
        self.thread.stats.count(Counter::total_writes_processed, 1);
        out.clear();
        if reserved.bytes() > 0 {
            out.shrink_to(4 * BUFFERS.flush_bytes());
            reserved.set(0);
        }
        sent
    }

    #[inline]
    pub(super) fn count_sent(&self, bytes: u64) {
        self.thread.stats.count(Counter::total_net_output_bytes, bytes);
        self.sent_bytes.update(|sent| sent + bytes);
        if let Some(account) = &self.account {
            account.add(UsageCounter::BytesOut, bytes);
        }
    }

    /// Sends `out` with a file descriptor attached to its first byte.
    pub(super) async fn flush_with(
        &self,
        out: &mut Vec<u8>,
        file: BorrowedFd<'_>,
    ) -> Result<(), Disconnected> {
        self.check_output(out.len() as u64)?;
        let sent = loop {
            match self.stream.try_write_with(out, file) {
                Ok(sent) => break sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.client.note_output(clock::now(), out.len());
                    self.writable().await?;
                    self.client.note_output(clock::now(), 0);
                }
                Err(_) => return Err(Disconnected),
            }
        };
        self.count_sent(sent as u64);
        out.drain(..sent);
        self.flush(out).await
    }

    /// Fails if `bytes` exceeds the hard output buffer limit, or if no more replies may be sent.
    pub(super) fn check_output(&self, bytes: u64) -> Result<(), Disconnected> {
        if self.broken.get() || self.client.is_hung_up() {
            return Err(Disconnected);
        }
        let limit = self.client.output_limit(&self.thread.settings().output_limits).hard_bytes;
        if limit == 0 || bytes <= limit {
            return Ok(());
        }
        self.thread.stats.count(Counter::client_output_buffer_limit_disconnections, 1);
        tracing::warn!("closing client {}: its replies exceed the limit", self.client.address);
        Err(Disconnected)
    }

    /// Sends `bytes` without updating the output statistics.
    pub(super) async fn send(&self, mut bytes: &[u8]) -> Result<(), Disconnected> {
        let mut waited = false;
        loop {
            match self.stream.try_write(bytes) {
                Ok(sent) => bytes = &bytes[sent..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    waited = true;
                    self.client.note_output(clock::now(), bytes.len());
                    self.writable().await?;
                }
                Err(_) => return Err(Disconnected),
            }
            if bytes.is_empty() {
                break;
            }
        }
        if waited {
            self.client.note_output(clock::now(), 0);
        }
        Ok(())
    }

    /// Sends the queued push messages. Must not be called in the middle of a reply or while an
    /// earlier command is unanswered, since an invalidation could overtake the reply it applies to.
    pub(super) async fn send_messages(&self) -> Result<(), Disconnected> {
        let outbox = &self.client.outbox;
        if !outbox.has_pending() {
            return Ok(());
        }
        let (mut messages, mut waited) = (outbox.take(), false);
        while !messages.is_empty() {
            if let Some(account) = self.account_with_long_messages() {
                Box::pin(account.await_turn_to_send()).await;
                if self.client.is_killed() {
                    return Err(Disconnected);
                }
            }
            match self.send_some(&messages) {
                Ok(sent) => {
                    discard_sent(&mut messages, sent);
                    outbox.note_sent(sent);
                    self.count_sent(sent as u64);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    waited = true;
                    self.client.note_output(clock::now(), outbox.waiting_bytes() as usize);
                    self.writable().await?;
                }
                Err(_) => return Err(Disconnected),
            }
        }
        self.thread.stats.count(Counter::total_writes_processed, 1);
        if waited {
            self.client.note_output(clock::now(), 0);
            self.account.iter().for_each(|account| account.recount(&self.client));
        }
        Ok(())
    }

    /// Sends a closing client as many queued messages as the socket accepts without blocking, since
    /// they may have been published before it was killed. Must not be called while a message is
    /// partly sent.
    pub(super) fn send_final_messages(&self) {
        if self.account_with_long_messages().is_some() {
            return;
        }
        let mut messages = self.client.outbox.take();
        while !messages.is_empty()
            && let Ok(sent) = self.send_some(&messages)
        {
            discard_sent(&mut messages, sent);
        }
    }

    fn account_with_long_messages(&self) -> Option<&Account> {
        self.account.as_deref().filter(|_| self.client.outbox.waiting_bytes() > LONG_MESSAGE_BYTES)
    }

    fn send_some(&self, messages: &VecDeque<OutboxChunk>) -> io::Result<usize> {
        let mut pieces = [IoSlice::new(&[]); CHUNKS_PER_WRITE];
        let count = messages.len().min(CHUNKS_PER_WRITE);
        for (piece, message) in pieces.iter_mut().zip(messages) {
            *piece = IoSlice::new(message.bytes());
        }
        self.stream.try_write_vectored(&pieces[..count])
    }

    /// Awaits `wait` while sending push messages. All earlier replies must have been sent.
    pub(super) async fn wait_sending_messages<T>(
        &self,
        wait: impl Future<Output = T>,
    ) -> Result<T, Disconnected> {
        let mut wait = pin!(wait);
        loop {
            let woken = pin!(std::future::poll_fn(|_| match () {
                () if self.client.is_killed() => Poll::Ready(Err(Disconnected)),
                () if self.client.outbox.has_pending() => Poll::Ready(Ok(())),
                () => Poll::Pending,
            }));
            match select(wait.as_mut(), woken).await {
                Either::Left((done, _)) => return Ok(done),
                Either::Right((Ok(()), _)) => {}
                Either::Right((Err(Disconnected), _)) => {
                    self.send_final_messages();
                    return Err(Disconnected);
                }
            }
            let sending = pin!(self.send_messages());
            match select(wait.as_mut(), sending).await {
                // Finish a partly sent message, or the stream would be corrupted.
                Either::Left((done, sending)) => return sending.await.map(|()| done),
                Either::Right((sent, _)) => sent?,
            }
        }
    }

    /// Waits until the socket is writable or the connection is killed. Keeps receiving meanwhile,
    /// since a client may send everything before it reads.
    pub(super) async fn writable(&self) -> Result<(), Disconnected> {
        let mut is_stalled = false;
        std::future::poll_fn(|cx| {
            if self.client.is_killed() {
                return Poll::Ready(Err(Disconnected));
            }
            let ready = self.stream.poll_write_ready(cx);
            if ready.is_pending() {
                is_stalled |= self.client.stalled_ms(clock::now()) >= STALLED_MS;
                self.fill_backlog(cx, is_stalled);
                self.account.iter().for_each(|account| account.recount(&self.client));
            }
            ready.map_err(|_| Disconnected)
        })
        .await
    }

    /// Whether the client has closed its end, or its connection was killed.
    pub(super) fn is_disconnected(&self) -> bool {
        // Unread input may precede the EOF, so reading cannot detect it.
        self.client.is_killed() || self.stream.is_read_closed()
    }
}

/// Removes the first `sent` bytes from `messages`.
fn discard_sent(messages: &mut VecDeque<OutboxChunk>, mut sent: usize) {
    while let Some(message) = messages.front_mut().filter(|_| sent > 0) {
        let len = message.bytes().len();
        if sent < len {
            message.advance(sent);
            return;
        }
        sent -= len;
        messages.pop_front();
    }
}
