//! A client's queue of push messages: Pub/Sub messages and invalidations.
//!
//! A producer enqueues a message and wakes the connection's task, which drains the queue between
//! two batches of replies. Producers never wait: a client that exceeds its output buffer limit is
//! closed. A message is encoded once per protocol. Large messages are shared among recipients;
//! small ones are copied contiguously, which is cheaper than reference counting.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::{Buf, Bytes, BytesMut};
use cairn_protocol::resp::{Proto, Writer};
use parking_lot::Mutex;

/// Messages up to this size are copied for each recipient; larger ones are shared.
const SMALL_MESSAGE_BYTES: usize = 1 << 10;
/// Initial capacity and maximum size of a chunk of small messages.
const INITIAL_CHUNK_BYTES: usize = 2 << 10;
const MAX_CHUNK_BYTES: usize = 32 << 10;

/// A message for any number of clients, encoded at most once per RESP version.
pub struct Message<'a> {
    encode: &'a dyn Fn(&mut Writer<'_>),
    resp2: Option<Encoded>,
    resp3: Option<Encoded>,
}

/// A message encoded for one RESP version.
enum Encoded {
    Short(Vec<u8>),
    Long(Bytes),
}

/// A chunk of queued output: one large message or several small ones.
#[derive(Debug)]
pub enum OutboxChunk {
    /// Concatenated small messages.
    Copied(BytesMut),
    /// A large message, shared with other recipients.
    Shared(Bytes),
}

impl OutboxChunk {
    /// Returns the unsent bytes.
    pub fn bytes(&self) -> &[u8] {
        match self {
            OutboxChunk::Copied(bytes) => bytes,
            OutboxChunk::Shared(bytes) => bytes,
        }
    }

    /// Discards the first `sent` bytes.
    pub fn advance(&mut self, sent: usize) {
        match self {
            OutboxChunk::Copied(bytes) => bytes.advance(sent),
            OutboxChunk::Shared(bytes) => bytes.advance(sent),
        }
    }
}

impl<'a> Message<'a> {
    /// Creates a message. `encode` is called at most once per protocol.
    pub fn new(encode: &'a dyn Fn(&mut Writer<'_>)) -> Message<'a> {
        Message { encode, resp2: None, resp3: None }
    }

    fn in_proto(&mut self, proto: Proto) -> &Encoded {
        let encoded = match proto {
            Proto::Resp2 => &mut self.resp2,
            Proto::Resp3 => &mut self.resp3,
        };
        encoded.get_or_insert_with(|| {
            let mut bytes = Vec::with_capacity(SMALL_MESSAGE_BYTES);
            (self.encode)(&mut Writer::new(&mut bytes, proto));
            match bytes.len() {
                0..=SMALL_MESSAGE_BYTES => Encoded::Short(bytes),
                _ => Encoded::Long(bytes.into()),
            }
        })
    }
}

impl Encoded {
    fn len(&self) -> usize {
        match self {
            Encoded::Short(bytes) => bytes.len(),
            Encoded::Long(bytes) => bytes.len(),
        }
    }

    fn append_to(&self, messages: &mut VecDeque<OutboxChunk>) {
        match (self, messages.back_mut()) {
            (Encoded::Long(bytes), _) => messages.push_back(OutboxChunk::Shared(bytes.clone())),
            (Encoded::Short(bytes), Some(OutboxChunk::Copied(last)))
                if last.len() + bytes.len() <= MAX_CHUNK_BYTES =>
            {
                last.extend_from_slice(bytes);
            }
            (Encoded::Short(bytes), _) => {
                let mut first = BytesMut::with_capacity(INITIAL_CHUNK_BYTES);
                first.extend_from_slice(bytes);
                messages.push_back(OutboxChunk::Copied(first));
            }
        }
    }
}

/// The queue of unsent messages for one client.
#[derive(Debug, Default)]
pub struct Outbox {
    /// Queued bytes, including those being sent. The connection checks this before reading.
    waiting_bytes: AtomicU64,
    /// The bytes allocated for this queue since it was last empty.
    allocated_bytes: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    messages: VecDeque<OutboxChunk>,
    /// The protocol for new messages.
    proto: Proto,
    /// The queue overflowed and accepts no more messages.
    is_closed: bool,
}

impl Default for State {
    fn default() -> State {
        State { messages: VecDeque::new(), proto: Proto::Resp2, is_closed: false }
    }
}

/// High-water mark at which the connection is woken without waiting for the producer to finish.
const WAKE_THRESHOLD_BYTES: u64 = 64 << 10;

/// The outcome of enqueuing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The queue was empty; the caller must wake the connection.
    First,
    /// The queue already had messages, so the connection needs no wakeup.
    Appended,
    /// The high-water mark was crossed; the caller must wake the connection immediately.
    HighWater,
    /// The limit was exceeded; the caller must close the client.
    OverLimit,
    /// The client is being closed.
    Closed,
}

impl Outbox {
    /// Enqueues a message. `most` limits the queued bytes; 0 means unlimited.
    pub fn put(&self, message: &mut Message<'_>, most: u64) -> PutOutcome {
        let mut state = self.state.lock();
        if state.is_closed {
            return PutOutcome::Closed;
        }
        let is_first = message.resp2.is_none() && message.resp3.is_none();
        let message = message.in_proto(state.proto);
        let bytes = message.len() as u64;
        if bytes == 0 {
            // The message has no representation in this protocol.
            return PutOutcome::Appended;
        }
        let before = self.waiting_bytes.fetch_add(bytes, Ordering::Release);
        let now = before + bytes;
        if most > 0 && now > most {
            state.is_closed = true;
            state.messages = VecDeque::new();
            return PutOutcome::OverLimit;
        }
        // A shared message counts for its first recipient.
        let own = if is_first || matches!(message, Encoded::Short(_)) { bytes } else { 0 };
        let earlier = self.allocated_bytes.load(Ordering::Relaxed).min(before);
        self.allocated_bytes.store(earlier + own, Ordering::Relaxed);
        message.append_to(&mut state.messages);
        match before {
            0 => PutOutcome::First,
            _ if before < WAKE_THRESHOLD_BYTES && now >= WAKE_THRESHOLD_BYTES => {
                PutOutcome::HighWater
            }
            _ => PutOutcome::Appended,
        }
    }

    /// Returns the number of unsent bytes.
    pub fn waiting_bytes(&self) -> u64 {
        self.waiting_bytes.load(Ordering::Acquire)
    }

    /// Returns about how many of the unsent bytes are not counted for another client.
    pub fn own_bytes(&self) -> u64 {
        self.allocated_bytes.load(Ordering::Relaxed).min(self.waiting_bytes())
    }

    /// Whether there is something to send.
    #[inline]
    pub fn has_pending(&self) -> bool {
        self.waiting_bytes() > 0
    }

    /// Takes all queued messages. The caller must report progress with `note_sent`.
    pub fn take(&self) -> VecDeque<OutboxChunk> {
        std::mem::take(&mut self.state.lock().messages)
    }

    /// Records that `bytes` were sent.
    pub fn note_sent(&self, bytes: usize) {
        self.waiting_bytes.fetch_sub(bytes as u64, Ordering::Release);
    }

    /// Whether the output buffer limit was exceeded.
    pub fn has_overflowed(&self) -> bool {
        self.state.lock().is_closed
    }

    /// Appends all queued messages to `out`.
    pub fn move_to(&self, out: &mut Vec<u8>) {
        if self.has_pending() {
            self.move_chunks(self.take(), out);
        }
    }

    /// Switches the protocol, moving messages already encoded in the old one to `out`.
    pub fn set_proto(&self, proto: Proto, out: &mut Vec<u8>) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.proto, proto) != proto {
            self.move_chunks(std::mem::take(&mut state.messages), out);
        }
    }

    fn move_chunks(&self, chunks: VecDeque<OutboxChunk>, out: &mut Vec<u8>) {
        for chunk in chunks {
            out.extend_from_slice(chunk.bytes());
            self.note_sent(chunk.bytes().len());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_message_is_encoded_once_for_each_protocol() {
        let calls = Cell::new(0);
        let encode = |w: &mut Writer<'_>| {
            calls.set(calls.get() + 1);
            w.push(1);
            w.bulk(b"x");
        };
        let mut message = Message::new(&encode);
        let [old, new, other] = [(); 3].map(|()| Outbox::default());
        new.set_proto(Proto::Resp3, &mut Vec::new());
        for outbox in [&old, &new, &other] {
            assert_eq!(outbox.put(&mut message, 0), PutOutcome::First);
        }
        assert_eq!(calls.get(), 2);
        assert_eq!(old.take()[0].bytes(), b"*1\r\n$1\r\nx\r\n");
        assert_eq!(new.take()[0].bytes(), b">1\r\n$1\r\nx\r\n");
        assert_eq!(other.take()[0].bytes(), b"*1\r\n$1\r\nx\r\n");
    }

    #[test]
    fn queued_bytes_count_until_sent() {
        let outbox = Outbox::default();
        let encode = |w: &mut Writer<'_>| w.raw(b"12345");
        let mut message = Message::new(&encode);
        assert_eq!(outbox.put(&mut message, 10), PutOutcome::First);
        assert_eq!(outbox.put(&mut message, 10), PutOutcome::Appended);
        let taken = outbox.take();
        assert_eq!((taken[0].bytes(), outbox.waiting_bytes()), (&b"1234512345"[..], 10));
        assert_eq!(outbox.take().len(), 0);
        outbox.note_sent(5);
        assert_eq!(outbox.put(&mut message, 10), PutOutcome::Appended);
        assert_eq!(outbox.put(&mut message, 10), PutOutcome::OverLimit);
        assert_eq!(outbox.put(&mut message, 0), PutOutcome::Closed);
        assert!(outbox.take().is_empty(), "nobody will send them");
    }

    #[test]
    fn messages_keep_their_order_and_a_backlog_wakes_the_client() {
        let outbox = Outbox::default();
        let (mut wanted, mut put) = (Vec::new(), Vec::new());
        for len in [
            1,
            SMALL_MESSAGE_BYTES,
            SMALL_MESSAGE_BYTES + 1,
            2,
            3,
            WAKE_THRESHOLD_BYTES as usize,
            4,
        ] {
            let text = vec![b'a' + wanted.len() as u8 % 26; len];
            put.push(outbox.put(&mut Message::new(&|w| w.raw(&text)), 0));
            wanted.extend(text);
        }
        let mut wanted_put = [PutOutcome::Appended; 7];
        (wanted_put[0], wanted_put[5]) = (PutOutcome::First, PutOutcome::HighWater);
        assert_eq!(put, wanted_put);
        let mut sent = Vec::new();
        outbox.move_to(&mut sent);
        assert!(sent == wanted && !outbox.has_pending());
    }

    #[test]
    fn a_protocol_switch_flushes_queued_messages() {
        let outbox = Outbox::default();
        let encode = |w: &mut Writer<'_>| w.push(0);
        outbox.put(&mut Message::new(&encode), 0);
        let mut before = Vec::new();
        outbox.set_proto(Proto::Resp3, &mut before);
        assert_eq!((before.as_slice(), outbox.has_pending()), (&b"*0\r\n"[..], false));
        outbox.put(&mut Message::new(&encode), 0);
        outbox.set_proto(Proto::Resp3, &mut before);
        assert!(outbox.has_pending(), "nothing has changed");
        outbox.move_to(&mut before);
        assert_eq!((before.as_slice(), outbox.has_pending()), (&b"*0\r\n>0\r\n"[..], false));
    }
}
