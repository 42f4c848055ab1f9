//! A shard's change feed, for nodes without a replica of the shard: the payload of the reply to
//! [`PeerRequest::Feed`](super::forward::PeerRequest::Feed).
//!
//! ```text
//! bytes       field
//!  0      8   log index after which the page is complete
//!  8      8   last log index covered
//! 16          items, concatenated:
//!
//!  0      1   kind: 1 keyspace event, 2 a key has changed, 3 any key may have changed,
//!             4 a script has published to a channel, 5 to a shard channel
//!  1      4   event class bit
//!  5      8   index of the log entry that caused it
//! 13      8   1: the key's database; 2: the session of the client that changed it;
//!             3: the database plus one, or 0 for all; 4, 5: the tenant, or 0
//! 21      4   length of the name: the event, key or channel
//! 25      4   length of the data: the event's key, or the message; 2: the database (u64), if sent
//! 29          the name, then the data
//! ```
//! Little-endian. A page always covers whole log entries.

use crate::ids::LogIndex;

const HEADER_BYTES: usize = 29;

/// The kind of a feed item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedItemKind {
    /// A keyspace event in this database.
    Event(u64),
    /// A key was changed by this client session; 0 if by no particular client.
    Changed(u64),
    /// Any key may have changed in the given database, or in all databases if `None`.
    AllChanged(Option<u64>),
    /// A script published a message. Carries whether the channel is a shard channel, and the
    /// tenant.
    Published(bool, Option<u64>),
}

/// One item of the change feed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeedItem<'a> {
    /// The item's kind.
    pub what: FeedItemKind,
    /// The event class, a bit defined by the engine.
    pub class: u32,
    /// The log entry that caused it.
    pub index: LogIndex,
    /// The event name, key or channel.
    pub name: &'a [u8],
    /// The event's key, or the message.
    pub rest: &'a [u8],
}

impl FeedItem<'_> {
    /// Appends the encoded item.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (what, number) = match self.what {
            FeedItemKind::Event(db) => (1, db),
            FeedItemKind::Changed(session) => (2, session),
            FeedItemKind::AllChanged(db) => (3, db.map_or(0, |db| db + 1)),
            FeedItemKind::Published(is_sharded, tenant) => {
                (4 + u8::from(is_sharded), tenant.unwrap_or(0))
            }
        };
        out.push(what);
        out.extend_from_slice(&self.class.to_le_bytes());
        out.extend_from_slice(&self.index.0.to_le_bytes());
        out.extend_from_slice(&number.to_le_bytes());
        for part in [self.name, self.rest] {
            // The cast is safe: keys and messages are command arguments, of at most 512 MiB.
            out.extend_from_slice(&(part.len() as u32).to_le_bytes());
        }
        out.extend_from_slice(self.name);
        out.extend_from_slice(self.rest);
    }
}

/// One page of the change feed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FeedPage<'a> {
    /// The page has every item after this log index, up to `upto`.
    pub since: LogIndex,
    /// The last log index covered.
    pub upto: LogIndex,
    /// The items, in order.
    pub items: Vec<FeedItem<'a>>,
}

/// Encodes a page's header.
#[must_use]
pub fn encode_head(since: LogIndex, upto: LogIndex) -> [u8; 16] {
    let mut head = [0; 16];
    head[..8].copy_from_slice(&since.0.to_le_bytes());
    head[8..].copy_from_slice(&upto.0.to_le_bytes());
    head
}

impl<'a> FeedPage<'a> {
    /// Decodes a page. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<FeedPage<'a>> {
        let mut rest = bytes;
        let (since, upto) = (index(&mut rest)?, index(&mut rest)?);
        let mut items = Vec::new();
        while !rest.is_empty() {
            items.push(item(&mut rest)?);
        }
        Some(FeedPage { since, upto, items })
    }
}

fn item<'a>(rest: &mut &'a [u8]) -> Option<FeedItem<'a>> {
    let mut header = take(rest, HEADER_BYTES)?;
    let [what] = *array(&mut header)?;
    let class = u32::from_le_bytes(*array(&mut header)?);
    let index = index(&mut header)?;
    let number = u64::from_le_bytes(*array(&mut header)?);
    let what = match what {
        1 => FeedItemKind::Event(number),
        2 => FeedItemKind::Changed(number),
        3 => FeedItemKind::AllChanged(number.checked_sub(1)),
        4 | 5 => FeedItemKind::Published(what == 5, crate::database::tenant(number)),
        _ => return None,
    };
    let [name, behind] =
        [u32::from_le_bytes(*array(&mut header)?), u32::from_le_bytes(*array(&mut header)?)];
    let (name, behind) = (take(rest, name as usize)?, take(rest, behind as usize)?);
    Some(FeedItem { what, class, index, name, rest: behind })
}

fn index(rest: &mut &[u8]) -> Option<LogIndex> {
    Some(LogIndex(u64::from_le_bytes(*array(rest)?)))
}

fn array<'a, const N: usize>(rest: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (first, behind) = rest.split_first_chunk()?;
    *rest = behind;
    Some(first)
}

fn take<'a>(rest: &mut &'a [u8], len: usize) -> Option<&'a [u8]> {
    let (first, behind) = rest.split_at_checked(len)?;
    *rest = behind;
    Some(first)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page() -> Vec<u8> {
        let item = |what, name, rest| FeedItem { what, class: 2, index: LogIndex(9), name, rest };
        let mut bytes = encode_head(LogIndex(3), LogIndex(9)).to_vec();
        for item in [
            item(FeedItemKind::Event(5), b"set", b"key"),
            item(FeedItemKind::Changed(77), b"key", b""),
            item(FeedItemKind::AllChanged(Some(0)), b"", b""),
            item(FeedItemKind::Published(false, None), b"news", b"hello"),
            item(FeedItemKind::Published(true, Some(0xc000_4001)), b"", b""),
        ] {
            item.encode(&mut bytes);
        }
        bytes
    }

    /// Pins the wire format, which other builds depend on.
    #[test]
    fn a_page_round_trips_in_the_documented_layout() {
        let bytes = page();
        assert_eq!(bytes[..16], *b"\x03\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0");
        let event = b"\x01\x02\0\0\0\x09\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x03\0\0\0\x03\0\0\0setkey";
        assert_eq!(bytes[16..51], *event);
        let read = FeedPage::decode(&bytes).expect("well-formed");
        assert_eq!((read.since, read.upto, read.items.len()), (LogIndex(3), LogIndex(9), 5));
        let mut again = encode_head(read.since, read.upto).to_vec();
        read.items.iter().for_each(|item| item.encode(&mut again));
        assert_eq!(again, bytes);
    }

    #[test]
    fn truncated_or_unknown_input_is_rejected() {
        let bytes = page();
        let whole =
            (0..bytes.len()).filter(|len| FeedPage::decode(&bytes[..*len]).is_some()).count();
        assert_eq!(whole, 5, "it may end before each item");
        let mut odd = bytes.clone();
        odd[16] = 6;
        assert_eq!(FeedPage::decode(&odd), None);
        let mut long = bytes;
        long[16 + 21..16 + 25].copy_from_slice(&[0xff; 4]);
        assert_eq!(FeedPage::decode(&long), None);
    }
}
