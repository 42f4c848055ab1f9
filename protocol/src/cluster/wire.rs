//! Message serialization. This is the only file that depends on the codec.
//!
//! The codec is bincode 2.0.1 with fixed-width little-endian integers: a list is its length (u64)
//! and its elements, an option starts with a byte 0 or 1, and an enum with its discriminant (u32).
//! bincode is no longer maintained, but the format is simple enough to implement by hand, and
//! fixtures pin every byte. `record!` and `choice!` define the fields and their order.
//!
//! Declared lengths are not trusted for allocation: lists grow as elements are decoded, strings are
//! short, and payloads are slices of the received buffer. Trailing bytes are an error.

use std::fmt;

use bincode::config::{Configuration, Fixint, Limit, LittleEndian};
use bincode::de::read::{Reader, SliceReader};
use bincode::de::{Decode, Decoder, DecoderImpl};
use bincode::enc::write::Writer;
use bincode::enc::{Encode, Encoder, EncoderImpl};
use bincode::error::{DecodeError, EncodeError};
use bytes::Bytes;

use super::envelope::{self, Envelope, EnvelopeError, HEAD_BYTES_MAX, Kind, PAYLOAD_BYTES_MAX};
use super::message::*;
use super::release::Release;
use crate::checksum::{ChecksummedBytes, PRECOMPUTE_BYTES_MIN};
use crate::ids::{ClusterId, LogIndex, NodeId, ShardId, Term};

/// Maximum size of a string field, such as an address, zone or reason.
pub const TEXT_BYTES_MAX: usize = 1024;
/// Maximum number of elements in a list field.
pub const LIST_LEN_MAX: usize = 1 << 16;

/// Smaller payloads are copied after the head, which is cheaper than sending a separate buffer.
const COPY_BYTES_BELOW: usize = 2048;

type Codec = Configuration<LittleEndian, Fixint, Limit<HEAD_BYTES_MAX>>;
const CODEC: Codec = bincode::config::standard()
    .with_little_endian()
    .with_fixed_int_encoding()
    .with_limit::<HEAD_BYTES_MAX>();

/// An error in encoding or decoding a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireError {
    /// The envelope is invalid.
    Envelope(EnvelopeError),
    /// The head is invalid for its message type.
    Head {
        /// The message type.
        kind: Kind,
        /// The reason.
        why: String,
    },
    /// A request instead of a reply, the reverse, or an unexpected message type.
    Unexpected {
        /// The type received.
        kind: Kind,
        /// Whether the message was a reply.
        is_reply: bool,
    },
    /// The message exceeds a size limit; the sender must split it.
    TooLong {
        /// The message kind.
        kind: Kind,
        /// The oversized part: "head" or "payload".
        part: &'static str,
        /// The part's size in bytes.
        len: usize,
        /// The limit in bytes.
        limit: usize,
    },
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Envelope(error) => error.fmt(f),
            Self::Head { kind, why } => write!(f, "message {kind:?} is malformed: {why}"),
            Self::Unexpected { kind, is_reply: true } => {
                write!(f, "unexpected reply {kind:?}")
            }
            Self::Unexpected { kind, is_reply: false } => {
                write!(f, "unexpected request {kind:?}")
            }
            Self::TooLong { kind, part, len, limit } => {
                write!(f, "{part} of message {kind:?} has {len} bytes, limit {limit}: split it")
            }
        }
    }
}

impl std::error::Error for WireError {}

impl From<EnvelopeError> for WireError {
    fn from(error: EnvelopeError) -> Self {
        Self::Envelope(error)
    }
}

/// The addressing fields of an envelope, which do not derive from the message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressing {
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender.
    pub from: NodeId,
    /// The recipient; 0 for any node.
    pub to: NodeId,
    /// Echoed in the reply.
    pub request_id: u64,
    /// The shard that the message concerns, or [`ShardId::NONE`].
    pub shard: ShardId,
}

impl Addressing {
    /// Returns the addressing of the reply to `envelope`.
    #[must_use]
    pub fn reply_to(envelope: &Envelope, cluster: ClusterId, me: NodeId) -> Self {
        let Envelope { from, request_id, shard, .. } = *envelope;
        Self { cluster, from: me, to: from, request_id, shard }
    }
}

/// Encodes a request as buffers to be sent in order.
///
/// # Errors
/// [`WireError::TooLong`].
pub fn encode_request(stamp: &Addressing, request: &Request) -> Result<Vec<Bytes>, WireError> {
    let mut out = Out::new(stamp, request.kind(), false);
    request.put_body(&mut out)?;
    out.finish()
}

/// Encodes a reply as buffers to be sent in order.
///
/// # Errors
/// [`WireError::TooLong`].
pub fn encode_reply(stamp: &Addressing, reply: &Reply) -> Result<Vec<Bytes>, WireError> {
    let mut out = Out::new(stamp, reply.kind(), true);
    reply.put_body(&mut out)?;
    out.finish()
}

/// Decodes a request. `body` is everything after `envelope`.
///
/// # Errors
/// The check that failed.
pub fn decode_request(envelope: &Envelope, body: Bytes) -> Result<Request, WireError> {
    if envelope.is_reply {
        return Err(unexpected(envelope));
    }
    Request::take_body(envelope, &body)
}

/// Decodes the reply to a request of kind `request_kind`.
///
/// # Errors
/// The check that failed.
pub fn decode_reply(
    envelope: &Envelope,
    request_kind: Kind,
    body: Bytes,
) -> Result<Reply, WireError> {
    if !envelope.is_reply || envelope.kind != request_kind && envelope.kind != Kind::Refused {
        return Err(unexpected(envelope));
    }
    Reply::take_body(envelope, &body)
}

pub(super) fn unexpected(envelope: &Envelope) -> WireError {
    WireError::Unexpected { kind: envelope.kind, is_reply: envelope.is_reply }
}

fn crc_of(head: &[u8], payload: &[ChecksummedBytes]) -> u32 {
    payload.iter().fold(crc32fast::hash(head), |crc, piece| piece.update(crc))
}

/// A message being encoded: space for the envelope, followed by the head.
pub(super) struct Out {
    envelope: Envelope,
    bytes: Head,
    payload: Vec<ChecksummedBytes>,
}

struct Head(Vec<u8>);

impl Writer for Head {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

impl Out {
    fn new(stamp: &Addressing, kind: Kind, is_reply: bool) -> Out {
        let Addressing { cluster, from, to, request_id, shard } = *stamp;
        let envelope = Envelope {
            kind,
            is_reply,
            features: 0,
            cluster,
            from,
            to,
            request_id,
            shard,
            head_len: 0,
            payload_len: 0,
            body_crc: 0,
        };
        let mut bytes = Vec::with_capacity(512);
        bytes.resize(envelope::BYTES, 0);
        Out { envelope, bytes: Head(bytes), payload: Vec::new() }
    }

    pub(super) fn put<T: Field>(&mut self, body: &T) -> Result<(), WireError> {
        let kind = self.envelope.kind;
        let mut encoder = EncoderImpl::new(&mut self.bytes, CODEC);
        body.put(&mut encoder).map_err(|e| WireError::Head { kind, why: format!("{e:?}") })?;
        body.gather(&mut self.payload);
        Ok(())
    }

    /// Fills in the envelope and appends the payload.
    fn finish(mut self) -> Result<Vec<Bytes>, WireError> {
        let kind = self.envelope.kind;
        let head = &self.bytes.0[envelope::BYTES..];
        let payload_len = self.payload.iter().map(|piece| piece.len()).sum();
        self.envelope.head_len = checked_len(kind, "head", head.len(), HEAD_BYTES_MAX)?;
        self.envelope.payload_len = checked_len(kind, "payload", payload_len, PAYLOAD_BYTES_MAX)?;
        self.envelope.body_crc = crc_of(head, &self.payload);
        self.bytes.0[..envelope::BYTES].copy_from_slice(&self.envelope.encode());
        Ok(join_small(self.bytes.0, self.payload))
    }
}

fn checked_len(kind: Kind, part: &'static str, len: usize, limit: usize) -> Result<u32, WireError> {
    let fits = u32::try_from(len).ok().filter(|_| len <= limit);
    fits.ok_or(WireError::TooLong { kind, part, len, limit })
}

/// Returns the buffers to send, coalescing the small ones.
fn join_small(head: Vec<u8>, payload: Vec<ChecksummedBytes>) -> Vec<Bytes> {
    let mut pieces = Vec::with_capacity(1 + payload.len().min(16));
    let mut open = head;
    for piece in payload {
        if piece.len() < COPY_BYTES_BELOW {
            open.extend_from_slice(&piece);
        } else {
            if !open.is_empty() {
                pieces.push(Bytes::from(std::mem::take(&mut open)));
            }
            pieces.push(piece.into_bytes());
        }
    }
    if !open.is_empty() {
        pieces.push(Bytes::from(open));
    }
    pieces
}

/// Decodes a message body, verifying its length and checksum.
pub(super) fn take<T: Field>(envelope: &Envelope, bytes: &Bytes) -> Result<T, WireError> {
    if bytes.len() != envelope.body_len() {
        let why = format!("{} bytes follow, {} were announced", bytes.len(), envelope.body_len());
        return Err(WireError::Head { kind: envelope.kind, why });
    }
    let head = &bytes[..envelope.head_len as usize];
    let payload = bytes.slice(head.len()..);
    let mut decoder = DecoderImpl::new(SliceReader::new(head), CODEC, payload);
    let body = T::take(&mut decoder).and_then(|body| {
        if decoder.reader().peek_read(1).is_some() {
            return Err(DecodeError::Other("bytes left over after its fields"));
        }
        if !decoder.context().is_empty() {
            return Err(DecodeError::Other("payload left over"));
        }
        Ok(body)
    });
    let crc = match &body {
        // Reuse the checksums of large entries, computed during decoding.
        Ok(body) if bytes.len() >= PRECOMPUTE_BYTES_MIN => {
            let mut payload = Vec::new();
            body.gather(&mut payload);
            crc_of(head, &payload)
        }
        _ => crc32fast::hash(bytes),
    };
    if crc != envelope.body_crc {
        return Err(EnvelopeError::BodyCrc.into());
    }
    body.map_err(|e| WireError::Head { kind: envelope.kind, why: format!("{e:?}") })
}

/// A field of a message head. The decoder's context is the unconsumed payload.
pub(super) trait Field: Sized {
    fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError>;
    fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError>;
    /// Collects the payload buffers, in the order in which [`Field::take`] consumes them.
    fn gather(&self, _: &mut Vec<ChecksummedBytes>) {}
}

macro_rules! primitives {
    ($($ty:ty)+) => {
        $(impl Field for $ty {
            fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
                self.encode(to)
            }
            fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
                <$ty>::decode(from)
            }
        })+
    };
}

macro_rules! newtypes {
    ($($ty:ident($inner:ty))+) => {
        $(impl Field for $ty {
            fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
                self.0.encode(to)
            }
            fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
                <$inner>::decode(from).map($ty)
            }
        })+
    };
}

macro_rules! record {
    ($($ty:ident { $($field:ident),* $(,)? })+) => {
        $(impl Field for $ty {
            fn put<E: Encoder>(&self, _to: &mut E) -> Result<(), EncodeError> {
                $(self.$field.put(_to)?;)*
                Ok(())
            }
            fn take<D: Decoder<Context = Bytes>>(_from: &mut D) -> Result<Self, DecodeError> {
                $(let $field = Field::take(_from)?;)*
                Ok($ty { $($field),* })
            }
            fn gather(&self, _payload: &mut Vec<ChecksummedBytes>) {
                $(self.$field.gather(_payload);)*
            }
        })+
    };
}

macro_rules! choice {
    ($($ty:ident {
        $($number:literal => $variant:ident $(($one:ident))? $({ $($field:ident),+ })?,)+
    })+) => {
        $(impl Field for $ty {
            fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
                match self {
                    $(Self::$variant $(($one))? $({ $($field),+ })? => {
                        let number: u32 = $number;
                        number.encode(to)?;
                        $($one.put(to)?;)?
                        $($($field.put(to)?;)+)?
                    })+
                }
                Ok(())
            }
            fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
                match u32::decode(from)? {
                    $($number => {
                        $(let $one = Field::take(from)?;)?
                        $($(let $field = Field::take(from)?;)+)?
                        Ok(Self::$variant $(($one))? $({ $($field),+ })?)
                    })+
                    _ => Err(DecodeError::Other(concat!("no such ", stringify!($ty)))),
                }
            }
            fn gather(&self, _payload: &mut Vec<ChecksummedBytes>) {
                #[allow(unused_variables)] // Most variants have no payload.
                match self {
                    $(Self::$variant $(($one))? $({ $($field),+ })? => {
                        $($one.gather(_payload);)?
                        $($($field.gather(_payload);)+)?
                    })+
                }
            }
        })+
    };
}

primitives! { bool u8 u16 u32 u64 [u8; 16] }
newtypes! { NodeId(u64) ShardId(u32) LogIndex(u64) Term(u64) ClusterId([u8; 16]) SnapshotId([u8; 16]) Release([u8; 3]) }

impl<T: Field> Field for Option<T> {
    fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        self.is_some().encode(to)?;
        self.as_ref().map_or(Ok(()), |value| value.put(to))
    }

    fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
        if bool::decode(from)? { T::take(from).map(Some) } else { Ok(None) }
    }

    fn gather(&self, payload: &mut Vec<ChecksummedBytes>) {
        self.iter().for_each(|value| value.gather(payload));
    }
}

impl<T: Field> Field for Vec<T> {
    fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        if self.len() > LIST_LEN_MAX {
            return Err(EncodeError::Other("a list is too long"));
        }
        (self.len() as u64).encode(to)?;
        self.iter().try_for_each(|value| value.put(to))
    }

    fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
        let len = take_len(from, LIST_LEN_MAX)?;
        // Trust the declared length only for a small preallocation.
        let mut list = Vec::with_capacity(len.min(64));
        for _ in 0..len {
            list.push(T::take(from)?);
        }
        Ok(list)
    }

    fn gather(&self, payload: &mut Vec<ChecksummedBytes>) {
        self.iter().for_each(|value| value.gather(payload));
    }
}

fn take_len<D: Decoder>(from: &mut D, limit: usize) -> Result<usize, DecodeError> {
    let len = u64::decode(from)?;
    let len = usize::try_from(len).ok().filter(|len| *len <= limit);
    len.ok_or(DecodeError::Other("a length is beyond its limit"))
}

impl Field for String {
    fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        if self.len() > TEXT_BYTES_MAX {
            return Err(EncodeError::Other("a text is too long"));
        }
        (self.len() as u64).encode(to)?;
        to.writer().write(self.as_bytes())
    }

    fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
        let len = take_len(from, TEXT_BYTES_MAX)?;
        let mut bytes = [0; TEXT_BYTES_MAX];
        from.reader().read(&mut bytes[..len])?;
        let text = std::str::from_utf8(&bytes[..len]);
        text.map(str::to_owned).map_err(|_| DecodeError::Other("a text is not UTF-8"))
    }
}

/// A payload field: the length goes in the head, and the bytes after the head.
impl Field for Bytes {
    fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        (self.len() as u64).encode(to)
    }

    fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
        let len = take_len(from, PAYLOAD_BYTES_MAX)?;
        let rest = from.context();
        if len > rest.len() {
            return Err(DecodeError::Other("less payload than its fields claim"));
        }
        Ok(rest.split_to(len))
    }

    fn gather(&self, payload: &mut Vec<ChecksummedBytes>) {
        payload.push(ChecksummedBytes::on_demand(self.clone()));
    }
}

/// Encoded as payload, like [`Bytes`].
impl Field for ChecksummedBytes {
    fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        (self.len() as u64).encode(to)
    }

    fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
        <Bytes as Field>::take(from).map(ChecksummedBytes::new)
    }

    fn gather(&self, payload: &mut Vec<ChecksummedBytes>) {
        payload.push(self.clone());
    }
}

impl Field for (u16, u16) {
    fn put<E: Encoder>(&self, to: &mut E) -> Result<(), EncodeError> {
        self.0.put(to)?;
        self.1.put(to)
    }

    fn take<D: Decoder<Context = Bytes>>(from: &mut D) -> Result<Self, DecodeError> {
        Ok((u16::take(from)?, u16::take(from)?))
    }
}

impl Field for ReadIndexRequest {
    fn put<E: Encoder>(&self, _: &mut E) -> Result<(), EncodeError> {
        Ok(())
    }

    fn take<D: Decoder<Context = Bytes>>(_: &mut D) -> Result<Self, DecodeError> {
        Ok(Self)
    }
}

record! {
    Vote { term, node, committed }
    LogId { term, index }
    Entry { id, kind, payload }
    Member { node, address }
    Hello { node, cluster, versions, features, release, oldest_peer, boot_id, class, address }
    Introduce { member, expect, shards, cluster, met }
    BootstrapRequest { cluster, shards, members }
    BootstrapReply { cluster }
    Join { member, capacity_bytes, zone, kept }
    GroupHeartbeat { shard, vote, prev, commit }
    Heartbeat { sequence, now_ms, groups }
    GroupHeartbeatReply { shard, outcome }
    HeartbeatReply { sequence, now_ms, groups }
    AppendEntries { vote, prev, commit, entries }
    VoteRequest { vote, last, leadership_transfer }
    VoteReply { vote, granted, last }
    TransferLeader { from, to, last }
    SnapshotBegin { id, vote, last, membership_at, reserve_bytes, head }
    SnapshotChunk { id, vote, chunk, records, payload }
    SnapshotEnd { id, vote, chunks }
    SnapshotProgress { vote, next_chunk, installed }
    Forward { kind, session, sequence, resp, flags, count, payload }
    Messages { stream, sequence, payload }
    MessagesAck { in_step }
    Refused { code, text }
}

choice! {
    EntryKind { 0 => Blank, 1 => Operations, 2 => Membership, }
    Joined { 0 => Accepted { cluster, members }, 1 => Elsewhere { leader }, 2 => Lost, }
    AppendReply { 0 => Success, 1 => Partial(last), 2 => Conflict, 3 => HigherVote(vote), }
    TransferReply {
        0 => Accepted,
        1 => VoteChanged { expected, actual },
        2 => LogNotFlushed { expected, actual },
    }
    ForwardKind { 0 => Write, 1 => Read, }
    Forwarded { 0 => Done { count, flags, payload }, 1 => NotLeader { leader }, }
    ReadIndex { 0 => At(index), 1 => NotLeader { leader }, }
    RefusedCode {
        0 => Version,
        1 => Cluster,
        2 => Identity,
        3 => Malformed,
        4 => Busy,
        5 => Unavailable,
        6 => Failed,
        7 => Removed,
    }
}

#[cfg(test)]
mod tests;
