//! The pub/sub stream between nodes: a sequence of items.
//!
//! ```text
//! bytes       field
//!  0      1   kind: 1 message to a channel, 2 message to a shard channel,
//!             3 subscribers of a channel, 4 of a pattern, 5 of a shard channel; +8 for a tenant
//!  1      4   length of the name
//!  5      4   length of the message, or the subscriber count
//!  9      4   the tenant's number, only for a tenant
//!             the name, then the message
//! ```
//! Little-endian. The stream is chunked at arbitrary offsets, so an item may exceed the size of a
//! node-to-node message.

use std::fmt;

use bytes::{Buf, Bytes, BytesMut};

/// Maximum size of a name or message, the same as for a command argument.
const PART_BYTES_MAX: usize = 512 << 20;
const HEADER_BYTES: usize = 9;
/// Marks a tenant's item. Builds without tenant support are never members of a cluster that has
/// tenants.
const TENANT_FLAG: u8 = 8;

/// The kind of a subscription.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SubscriptionKind {
    /// A channel.
    Channel,
    /// A channel pattern.
    Pattern,
    /// A shard channel, which patterns do not match.
    ShardChannel,
}

impl SubscriptionKind {
    /// All kinds.
    pub const ALL: [SubscriptionKind; 3] =
        [SubscriptionKind::Channel, SubscriptionKind::Pattern, SubscriptionKind::ShardChannel];
}

/// A channel that a message is published to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Channel<'a> {
    /// The owning tenant; `None` for the channels of all other users.
    pub tenant: Option<u64>,
    /// Whether this is a shard channel.
    pub is_sharded: bool,
    /// The channel's name.
    pub name: &'a [u8],
}

/// An item of the pub/sub stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubSubItem {
    /// A published message.
    Message {
        /// The tenant that owns the channel.
        tenant: Option<u64>,
        /// Whether the channel is a shard channel.
        is_sharded: bool,
        /// The channel's name.
        channel: Bytes,
        /// The message body.
        payload: Bytes,
    },
    /// The sender's current subscriber count for a channel or pattern.
    Subscribers {
        /// The subscribers' tenant.
        tenant: Option<u64>,
        /// The kind of subscription.
        subject: SubscriptionKind,
        /// The channel or pattern.
        name: Bytes,
        /// Number of subscribers, possibly 0.
        count: u32,
    },
}

/// Encodes an [`PubSubItem::Message`].
#[must_use]
pub fn encode_message(channel: Channel<'_>, payload: &[u8]) -> Bytes {
    encode(1 + u8::from(channel.is_sharded), channel.tenant, channel.name, payload.len(), payload)
}

/// Encodes an [`PubSubItem::Subscribers`].
#[must_use]
pub fn encode_subscribers(
    tenant: Option<u64>,
    subject: SubscriptionKind,
    name: &[u8],
    count: usize,
) -> Bytes {
    encode(3 + subject as u8, tenant, name, count, &[])
}

/// The casts cannot truncate: lengths are those of command arguments, and clients number in the
/// thousands.
fn encode(what: u8, tenant: Option<u64>, name: &[u8], second: usize, payload: &[u8]) -> Bytes {
    let mut bytes =
        Vec::with_capacity(HEADER_BYTES + size_of::<u32>() + name.len() + payload.len());
    bytes.push(what | tenant.map_or(0, |_| TENANT_FLAG));
    bytes.extend_from_slice(&(name.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&(second as u32).to_le_bytes());
    bytes.extend(tenant.into_iter().flat_map(|tenant| (tenant as u32).to_le_bytes()));
    bytes.extend_from_slice(name);
    bytes.extend_from_slice(payload);
    bytes.into()
}

/// The pub/sub stream is malformed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Malformed;

impl fmt::Display for Malformed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("malformed Pub/Sub message from a peer")
    }
}

impl std::error::Error for Malformed {}

/// An incremental decoder of the pub/sub stream.
#[derive(Debug, Default)]
pub struct PubSubDecoder {
    held: BytesMut,
}

impl PubSubDecoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.held.extend_from_slice(bytes);
    }

    /// Returns the next item, or `None` if it is incomplete.
    ///
    /// # Errors
    /// [`Malformed`]: the rest of the stream is unreadable too.
    pub fn next_item(&mut self) -> Result<Option<PubSubItem>, Malformed> {
        let Some(header) = self.held.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let word = |at: usize| {
            u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let (what, name_len, second) = (header[0] & !TENANT_FLAG, word(1) as usize, word(5));
        let tenant_len = if header[0] & TENANT_FLAG == 0 { 0 } else { size_of::<u32>() };
        let payload_len = if what <= 2 { second as usize } else { 0 };
        if !(1..=5).contains(&what) || name_len.max(payload_len) > PART_BYTES_MAX {
            return Err(Malformed);
        }
        if self.held.len() < HEADER_BYTES + tenant_len + name_len + payload_len {
            return Ok(None);
        }
        self.held.advance(HEADER_BYTES);
        let tenant = (tenant_len > 0).then(|| self.held.get_u32_le().into());
        let name = self.held.split_to(name_len).freeze();
        let payload = self.held.split_to(payload_len).freeze();
        Ok(Some(match what {
            1 | 2 => PubSubItem::Message { tenant, is_sharded: what == 2, channel: name, payload },
            _ => {
                let subject = SubscriptionKind::ALL[usize::from(what) - 3];
                PubSubItem::Subscribers { tenant, subject, name, count: second }
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn samples() -> Vec<PubSubItem> {
        let name = |text: &'static str| Bytes::from_static(text.as_bytes());
        let message = |is_sharded: bool, channel, payload| PubSubItem::Message {
            tenant: is_sharded.then_some(0xc000_4001),
            is_sharded,
            channel: name(channel),
            payload: name(payload),
        };
        let subscribers = |subject| PubSubItem::Subscribers {
            tenant: None,
            subject,
            name: name("news"),
            count: 70_000,
        };
        let all = SubscriptionKind::ALL.into_iter().map(subscribers);
        [message(false, "news", "hello"), message(true, "", "")].into_iter().chain(all).collect()
    }

    fn encoded(item: &PubSubItem) -> Bytes {
        match item {
            PubSubItem::Message { tenant, is_sharded, channel, payload } => encode_message(
                Channel { tenant: *tenant, is_sharded: *is_sharded, name: channel },
                payload,
            ),
            PubSubItem::Subscribers { tenant, subject, name, count } => {
                encode_subscribers(*tenant, *subject, name, *count as usize)
            }
        }
    }

    #[test]
    fn items_round_trip_in_any_chunk_size() {
        let bytes: Vec<u8> = samples().iter().flat_map(encoded).collect();
        assert_eq!(bytes[..9], *b"\x01\x04\0\0\0\x05\0\0\0");
        for piece in [1, 2, 7, bytes.len()] {
            let (mut items, mut read) = (PubSubDecoder::default(), Vec::new());
            for piece in bytes.chunks(piece) {
                items.push(piece);
                while let Some(item) = items.next_item().expect("well-formed") {
                    read.push(item);
                }
            }
            assert_eq!(read, samples());
            assert!(items.held.is_empty());
        }
    }

    #[test]
    fn a_malformed_header_is_rejected_without_waiting_for_the_body() {
        let first = |bytes: &[u8]| {
            let mut items = PubSubDecoder::default();
            items.push(bytes);
            items.next_item()
        };
        assert_eq!(first(&[0; 9]), Err(Malformed));
        assert_eq!(first(&[6, 0, 0, 0, 0, 0, 0, 0, 0]), Err(Malformed));
        assert_eq!(first(&[1, 0xff, 0xff, 0xff, 0xff, 0, 0, 0, 0]), Err(Malformed));
        assert_eq!(first(&[1, 1, 0, 0, 0, 1, 0, 0, 0]), Ok(None));
        assert_eq!(first(&[3, 0, 0, 0, 0, 0xff, 0xff, 0xff]), Ok(None));
    }
}
