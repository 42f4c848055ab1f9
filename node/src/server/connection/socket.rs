//! The socket of a connection: what the client has sent and is not answered yet, what it is sent at its
//! own pace. Knows no command.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::Future;
use std::io::{self, IoSlice};
use std::os::fd::BorrowedFd;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use cairn_protocol::resp::{Limits, RequestDecoder};
use futures_util::future::{Either, select};
use tokio::task::yield_now;

use super::ahead::Backlog;
use super::{Gone, READ_BYTES, READ_BYTES_MAX, READ_REQUESTS};
use crate::ops::clock;
use crate::ops::metrics::Counter;
use crate::server::clients::account::{Account, Count};
use crate::server::clients::outbox::Piece;
use crate::server::clients::registry::Client;
use crate::server::connection::thread::{Scratch, Thread};
use crate::server::net::stream::Stream;

/// A request that came in part is moved into the socket's own buffer by swapping rather than copying when
/// it is longer than this.
const SWAP_BYTES: usize = READ_BYTES / 2;

/// How often messages are sent before the socket is read whatever else there is to tell.
const MESSAGE_TURNS: u32 = 16;
/// Messages that are handed to the kernel at once.
const MESSAGES_AT_ONCE: usize = 64;
/// A tenant's connections take turns to send so many bytes of messages.
const LONG_MESSAGE_BYTES: u64 = 128 << 10;

/// What a connection that has answered everything wakes up for.
enum Woken {
    /// The client has sent something.
    Bytes(Box<Scratch>),
    /// There is something to tell it.
    Messages,
    /// It is over.
    End,
}

/// A client's socket and what waits on either side of it.
pub(super) struct Socket {
    pub(super) stream: Stream,
    pub(super) client: Arc<Client>,
    pub(super) thread: Rc<Thread>,
    /// That of the client's tenant.
    pub(super) account: Option<Arc<Account>>,
    /// The beginning of a request whose rest has not come yet.
    pub(super) partial: Vec<u8>,
    /// The mean length of the last requests.
    pub(super) request_bytes: usize,
    /// What came behind that while replies waited to be taken.
    ahead: RefCell<Backlog>,
    /// Bytes that one request may have, and that are received ahead at most.
    request_bytes_max: Cell<usize>,
    /// Nothing more may be sent: it is not known what became of a write.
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
            ahead: RefCell::new(Backlog::new(&thread.shared.sent_ahead)),
            request_bytes_max: Cell::new(0),
            broken: Cell::new(false),
        }
    }

    /// Changes how much the client may send.
    pub(super) fn set_limits(&self, limits: &Limits) {
        self.request_bytes_max.set(limits.max_query_bytes);
    }

    /// Whether nothing is on its way but the beginning of a request.
    pub(super) fn is_at_rest(&mut self) -> bool {
        !self.broken.get() && self.ahead_bytes() == 0 && self.stream.has_sent_all()
    }

    /// Has nothing more sent: a write of the client's may have been executed, or may yet be, and nobody
    /// here will know.
    pub(super) fn break_off(&self) {
        self.broken.set(true);
    }

    /// Waits for bytes and returns them behind those of an incomplete request. None when the peer
    /// has closed, the connection was killed, or the node stops and nothing is left to answer. Messages
    /// for the client are sent meanwhile, for nothing is being answered.
    pub(super) async fn receive(&mut self, decoder: &RequestDecoder) -> Option<Box<Scratch>> {
        for turn in 0u32.. {
            self.send_messages().await.ok()?;
            // What was published before a request came is sent before its reply. But a client that is
            // always told something has its requests read too.
            match self.next_bytes(decoder, turn % MESSAGE_TURNS == MESSAGE_TURNS - 1).await {
                Woken::Bytes(scratch) => return Some(scratch),
                Woken::Messages => {}
                Woken::End => {
                    self.send_last();
                    return None;
                }
            }
        }
        None
    }

    async fn next_bytes(&mut self, decoder: &RequestDecoder, reads_first: bool) -> Woken {
        let mut looked_again = false;
        std::future::poll_fn(|cx| {
            if self.client.is_killed() {
                return Poll::Ready(Woken::End);
            }
            if !reads_first && self.client.outbox.has_some() {
                return Poll::Ready(Woken::Messages);
            }
            // The buffers are only borrowed for this look: while nothing comes nobody holds them.
            let mut scratch = self.thread.take_scratch();
            self.restore_partial(&mut scratch.input, decoder);
            let room = self.request_bytes.saturating_mul(READ_REQUESTS).min(READ_BYTES_MAX);
            scratch.input.reserve_exact(room.saturating_sub(scratch.input.len()));
            if self.take_ahead(&mut scratch.input) {
                self.partial = Vec::new();
                return Poll::Ready(Woken::Bytes(scratch));
            }
            let held = scratch.input.len();
            match self.stream.poll_read(cx, &mut scratch.input) {
                Poll::Ready(Ok(n)) if n > 0 => {
                    self.partial = Vec::new();
                    self.thread.stats.count(Counter::total_net_input_bytes, n as u64);
                    self.thread.stats.count(Counter::total_reads_processed, 1);
                    Poll::Ready(Woken::Bytes(scratch))
                }
                Poll::Ready(_) => {
                    self.thread.put_scratch(scratch);
                    Poll::Ready(Woken::End)
                }
                Poll::Pending => {
                    debug_assert_eq!(held, scratch.input.len());
                    self.keep_partial(&mut scratch.input, 0);
                    self.thread.put_scratch(scratch);
                    if self.client.outbox.has_some() {
                        return Poll::Ready(Woken::Messages);
                    }
                    if !self.thread.shared.stop.has_begun() {
                        return Poll::Pending;
                    }
                    // The runtime may only have wanted others to have a turn, or not have looked at
                    // the socket of late: once it has, what is not there has not been received.
                    if std::mem::replace(&mut looked_again, true) {
                        return Poll::Ready(Woken::End);
                    }
                    let _ = pin!(yield_now()).poll(cx);
                    Poll::Pending
                }
            }
        })
        .await
    }

    /// Puts an incomplete request in front of what is about to be read, with room for the rest as
    /// far as it is known: an idle buffer, or else at most doubling, since the peer has only claimed those bytes.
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
        match self.thread.long_buffers.take(input.len(), input.len() + claimed.max(least)) {
            Some(mut idle) => {
                idle.extend_from_slice(input);
                *input = idle;
            }
            None => input.reserve_exact(claimed.clamp(READ_BYTES, input.len().max(READ_BYTES))),
        }
    }

    /// Keeps what follows the first `consumed` bytes for the next read.
    pub(super) fn keep_partial(&mut self, input: &mut Vec<u8>, consumed: usize) {
        let left = input.len() - consumed;
        if left > SWAP_BYTES {
            input.drain(..consumed);
            std::mem::swap(&mut self.partial, input);
        } else if self.partial.len() != left || consumed > 0 {
            self.partial.clear();
            self.partial.extend_from_slice(&input[consumed..]);
        }
        input.clear();
    }

    /// Takes what the client has sent by now and wakes the task when more comes, unless it has sent as
    /// much as one request may have: it must take replies first.
    pub(super) fn receive_ahead(&self, cx: &mut Context<'_>) {
        let mut ahead = self.ahead.borrow_mut();
        let before = ahead.len();
        let most = self.request_bytes_max.get();
        while ahead.has_room(most) && self.stream.poll_read_ready(cx).is_ready() {
            match ahead.fill(|bytes| self.stream.try_read(bytes)) {
                Ok(1..) => self.thread.stats.count(Counter::total_reads_processed, 1),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                // Nothing more will come; that shows when all before it is answered.
                Ok(0) | Err(_) => break,
            }
        }
        let received = ahead.len() - before;
        if received > 0 {
            self.thread.stats.count(Counter::total_net_input_bytes, received as u64);
            self.client.note_query(ahead.len());
            // Who still sends is not asked to read yet, unless the node stops.
            if !self.thread.shared.stop.has_begun() {
                self.client.note_output(clock::now(), self.client.waiting_bytes() as usize);
            }
        }
    }

    /// Moves what was received before its turn to `input`, as much as there is room for; false when
    /// there is nothing.
    fn take_ahead(&mut self, input: &mut Vec<u8>) -> bool {
        self.ahead.get_mut().take(input)
    }

    /// Bytes that were received before their turn.
    pub(super) fn ahead_bytes(&mut self) -> usize {
        self.ahead.get_mut().len()
    }

    /// Sends what is in `out`, waiting for the client where it must.
    pub(super) async fn flush(&self, out: &mut Vec<u8>) -> Result<(), Gone> {
        if out.is_empty() && !self.broken.get() {
            return Ok(());
        }
        self.check_output(out.len() as u64)?;
        let sent = self.send(out).await;
        self.count_sent(out.len() as u64);
        self.thread.stats.count(Counter::total_writes_processed, 1);
        out.clear();
        sent
    }

    #[inline]
    pub(super) fn count_sent(&self, bytes: u64) {
        self.thread.stats.count(Counter::total_net_output_bytes, bytes);
        if let Some(account) = &self.account {
            account.add(Count::BytesOut, bytes);
        }
    }

    /// Sends `out` with a descriptor, which comes with the first byte.
    pub(super) async fn flush_with(
        &self,
        out: &mut Vec<u8>,
        file: BorrowedFd<'_>,
    ) -> Result<(), Gone> {
        self.check_output(out.len() as u64)?;
        let sent = loop {
            match self.stream.try_write_with(out, file) {
                Ok(sent) => break sent,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.client.note_output(clock::now(), out.len());
                    self.writable().await?;
                    self.client.note_output(clock::now(), 0);
                }
                Err(_) => return Err(Gone),
            }
        };
        self.count_sent(sent as u64);
        out.drain(..sent);
        self.flush(out).await
    }

    /// Closes a client whose replies are longer than the configuration allows, or must not be sent.
    pub(super) fn check_output(&self, bytes: u64) -> Result<(), Gone> {
        if self.broken.get() || self.client.is_hung_up() {
            return Err(Gone);
        }
        let limit = self.client.output_limit(&self.thread.settings().output_limits).hard_bytes;
        if limit == 0 || bytes <= limit {
            return Ok(());
        }
        self.thread.stats.count(Counter::client_output_buffer_limit_disconnections, 1);
        tracing::warn!("closing client {}: its replies exceed the limit", self.client.address);
        Err(Gone)
    }

    /// Sends `bytes` without counting them.
    pub(super) async fn send(&self, mut bytes: &[u8]) -> Result<(), Gone> {
        let mut waited = false;
        loop {
            match self.stream.try_write(bytes) {
                Ok(sent) => bytes = &bytes[sent..],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    waited = true;
                    self.client.note_output(clock::now(), bytes.len());
                    self.writable().await?;
                }
                Err(_) => return Err(Gone),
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

    /// Sends the messages that wait for the client. Not while a reply is begun, or while a command that
    /// came before them is unanswered: it may be told to forget what that reply tells it.
    pub(super) async fn send_messages(&self) -> Result<(), Gone> {
        let outbox = &self.client.outbox;
        if !outbox.has_some() {
            return Ok(());
        }
        let (mut messages, mut waited) = (outbox.take(), false);
        while !messages.is_empty() {
            if let Some(account) = self.account_with_long_messages() {
                Box::pin(account.await_turn_to_send()).await;
                if self.client.is_killed() {
                    return Err(Gone);
                }
            }
            match self.send_some(&messages) {
                Ok(sent) => {
                    forget_sent(&mut messages, sent);
                    outbox.note_sent(sent);
                    self.count_sent(sent as u64);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    waited = true;
                    self.client.note_output(clock::now(), outbox.waiting_bytes() as usize);
                    self.writable().await?;
                }
                Err(_) => return Err(Gone),
            }
        }
        self.thread.stats.count(Counter::total_writes_processed, 1);
        if waited {
            self.client.note_output(clock::now(), 0);
            self.account.iter().for_each(|account| account.recount(&self.client));
        }
        Ok(())
    }

    /// Sends the messages that still wait for a client that is about to be closed, as far as its socket takes
    /// them at once: they may have been published before it was killed. Nothing may have been sent in part.
    pub(super) fn send_last(&self) {
        if self.account_with_long_messages().is_some() {
            return;
        }
        let mut messages = self.client.outbox.take();
        while !messages.is_empty()
            && let Ok(sent) = self.send_some(&messages)
        {
            forget_sent(&mut messages, sent);
        }
    }

    fn account_with_long_messages(&self) -> Option<&Account> {
        self.account.as_deref().filter(|_| self.client.outbox.waiting_bytes() > LONG_MESSAGE_BYTES)
    }

    fn send_some(&self, messages: &VecDeque<Piece>) -> io::Result<usize> {
        let mut pieces = [IoSlice::new(&[]); MESSAGES_AT_ONCE];
        let count = messages.len().min(MESSAGES_AT_ONCE);
        for (piece, message) in pieces.iter_mut().zip(messages) {
            *piece = IoSlice::new(message.bytes());
        }
        self.stream.try_write_vectored(&pieces[..count])
    }

    /// Waits for something that may take long, and sends messages meanwhile. All replies to commands
    /// before must have been sent.
    pub(super) async fn attend<T>(&self, wait: impl Future<Output = T>) -> Result<T, Gone> {
        let mut wait = pin!(wait);
        loop {
            let woken = pin!(std::future::poll_fn(|_| match () {
                () if self.client.is_killed() => Poll::Ready(Err(Gone)),
                () if self.client.outbox.has_some() => Poll::Ready(Ok(())),
                () => Poll::Pending,
            }));
            match select(wait.as_mut(), woken).await {
                Either::Left((done, _)) => return Ok(done),
                Either::Right((Ok(()), _)) => {}
                Either::Right((Err(Gone), _)) => {
                    self.send_last();
                    return Err(Gone);
                }
            }
            let sending = pin!(self.send_messages());
            match select(wait.as_mut(), sending).await {
                // A message that has begun is sent to its end, or what follows it would be of it.
                Either::Left((done, sending)) => return sending.await.map(|()| done),
                Either::Right((sent, _)) => sent?,
            }
        }
    }

    /// Waits until the socket takes bytes again, or the connection is killed. What the client sends
    /// meanwhile is taken: it may send all before it reads any.
    pub(super) async fn writable(&self) -> Result<(), Gone> {
        std::future::poll_fn(|cx| {
            if self.client.is_killed() {
                return Poll::Ready(Err(Gone));
            }
            let ready = self.stream.poll_write_ready(cx);
            if ready.is_pending() {
                self.receive_ahead(cx);
                self.account.iter().for_each(|account| account.recount(&self.client));
            }
            ready.map_err(|_| Gone)
        })
        .await
    }

    /// Whether the client has closed its end, or its connection was killed.
    pub(super) fn has_gone(&self) -> bool {
        // What it has sent meanwhile stays to be read, so reading does not tell.
        self.client.is_killed() || self.stream.is_read_closed()
    }
}

/// Takes the first bytes away from `messages`.
fn forget_sent(messages: &mut VecDeque<Piece>, mut sent: usize) {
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
