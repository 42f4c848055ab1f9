//! What has happened to keys of a shard, as a node tells it to one that has no replica of the shard: the
//! payload of the answer to [`Ask::Feed`](super::forward::Ask::Feed).
//!
//! ```text
//! bytes       field
//!  0      8   the log entry behind which nothing is left out
//!  8      8   the last entry that this tells of
//! 16          what has happened, one behind the other:
//!
//!  0      1   what: 1 an event of a key, 2 a key has changed, 3 any key may have changed,
//!             4 a script has published to a channel, 5 to a shard channel
//!  1      4   the kind of event, a bit
//!  5      8   the log entry that did it
//! 13      8   1: the key's database; 2: the client that changed it, by its session;
//!             3: one more than the database, or 0 for all; 4, 5: the tenant, or 0
//! 21      4   bytes of the name: of the event, the key, the channel
//! 25      4   bytes behind the name: the event's key, the message; 2: the database (u64), if the node tells it
//! 29          both
//! ```
//! Little-endian. It tells of whole entries.

use crate::ids::LogIndex;

const HEADER_BYTES: usize = 29;

/// What has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum What {
    /// An event of a key of this database.
    Event(u64),
    /// A key has changed, by a client's session; 0: by nobody in particular.
    Changed(u64),
    /// Any key may have changed: of this database, or of all.
    AllChanged(Option<u64>),
    /// A script has published a message; whether to a shard channel, and for which tenant.
    Published(bool, Option<u64>),
}

/// One thing that has happened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item<'a> {
    /// What.
    pub what: What,
    /// Its kind, a bit that the engine knows.
    pub class: u32,
    /// The log entry that did it.
    pub index: LogIndex,
    /// The name of the event, the key, the channel.
    pub name: &'a [u8],
    /// The event's key, the message.
    pub rest: &'a [u8],
}

impl Item<'_> {
    /// Appends its bytes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (what, number) = match self.what {
            What::Event(db) => (1, db),
            What::Changed(session) => (2, session),
            What::AllChanged(db) => (3, db.map_or(0, |db| db + 1)),
            What::Published(is_sharded, tenant) => (4 + u8::from(is_sharded), tenant.unwrap_or(0)),
        };
        out.push(what);
        out.extend_from_slice(&self.class.to_le_bytes());
        out.extend_from_slice(&self.index.0.to_le_bytes());
        out.extend_from_slice(&number.to_le_bytes());
        for part in [self.name, self.rest] {
            // Keys and messages are arguments of commands: 512 MiB at most.
            out.extend_from_slice(&(part.len() as u32).to_le_bytes());
        }
        out.extend_from_slice(self.name);
        out.extend_from_slice(self.rest);
    }
}

/// What an answer tells.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page<'a> {
    /// The log entry behind which nothing is left out.
    pub since: LogIndex,
    /// The last entry that it tells of.
    pub upto: LogIndex,
    /// What has happened, in order.
    pub items: Vec<Item<'a>>,
}

/// The bytes before the items of a page.
#[must_use]
pub fn encode_head(since: LogIndex, upto: LogIndex) -> [u8; 16] {
    let mut head = [0; 16];
    head[..8].copy_from_slice(&since.0.to_le_bytes());
    head[8..].copy_from_slice(&upto.0.to_le_bytes());
    head
}

impl<'a> Page<'a> {
    /// Reads an answer; None where it makes no sense.
    #[must_use]
    pub fn decode(bytes: &'a [u8]) -> Option<Page<'a>> {
        let mut rest = bytes;
        let (since, upto) = (index(&mut rest)?, index(&mut rest)?);
        let mut items = Vec::new();
        while !rest.is_empty() {
            items.push(item(&mut rest)?);
        }
        Some(Page { since, upto, items })
    }
}

fn item<'a>(rest: &mut &'a [u8]) -> Option<Item<'a>> {
    let mut header = take(rest, HEADER_BYTES)?;
    let [what] = *array(&mut header)?;
    let class = u32::from_le_bytes(*array(&mut header)?);
    let index = index(&mut header)?;
    let number = u64::from_le_bytes(*array(&mut header)?);
    let what = match what {
        1 => What::Event(number),
        2 => What::Changed(number),
        3 => What::AllChanged(number.checked_sub(1)),
        4 | 5 => What::Published(what == 5, crate::database::tenant(number)),
        _ => return None,
    };
    let [name, behind] =
        [u32::from_le_bytes(*array(&mut header)?), u32::from_le_bytes(*array(&mut header)?)];
    let (name, behind) = (take(rest, name as usize)?, take(rest, behind as usize)?);
    Some(Item { what, class, index, name, rest: behind })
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
        let item = |what, name, rest| Item { what, class: 2, index: LogIndex(9), name, rest };
        let mut bytes = encode_head(LogIndex(3), LogIndex(9)).to_vec();
        for item in [
            item(What::Event(5), b"set", b"key"),
            item(What::Changed(77), b"key", b""),
            item(What::AllChanged(Some(0)), b"", b""),
            item(What::Published(false, None), b"news", b"hello"),
            item(What::Published(true, Some(0xc000_4001)), b"", b""),
        ] {
            item.encode(&mut bytes);
        }
        bytes
    }

    /// These bytes are what nodes of other builds send and read.
    #[test]
    fn a_page_reads_back_and_lies_as_the_table_says() {
        let bytes = page();
        assert_eq!(bytes[..16], *b"\x03\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0");
        let event = b"\x01\x02\0\0\0\x09\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0\x03\0\0\0\x03\0\0\0setkey";
        assert_eq!(bytes[16..51], *event);
        let read = Page::decode(&bytes).expect("well-formed");
        assert_eq!((read.since, read.upto, read.items.len()), (LogIndex(3), LogIndex(9), 5));
        let mut again = encode_head(read.since, read.upto).to_vec();
        read.items.iter().for_each(|item| item.encode(&mut again));
        assert_eq!(again, bytes);
    }

    #[test]
    fn what_is_cut_short_or_unknown_is_refused() {
        let bytes = page();
        let whole = (0..bytes.len()).filter(|len| Page::decode(&bytes[..*len]).is_some()).count();
        assert_eq!(whole, 5, "it may end before each item");
        let mut odd = bytes.clone();
        odd[16] = 6;
        assert_eq!(Page::decode(&odd), None);
        let mut long = bytes;
        long[16 + 21..16 + 25].copy_from_slice(&[0xff; 4]);
        assert_eq!(Page::decode(&long), None);
    }
}
