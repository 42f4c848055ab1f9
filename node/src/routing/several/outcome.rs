//! The combined answer of several shards.

use cairn_protocol::WireError;
use cairn_protocol::resp::Writer;

use super::snapshots::{Described, write_fields};

/// The merged result of a multi-shard command.
#[derive(Debug)]
pub enum Outcome {
    /// All shards succeeded.
    Done,
    /// The sum of the shards' counts.
    Sum(i64),
    /// A reply for each key, in the order of the keys.
    Each(Vec<Vec<u8>>),
    /// The elements of all their arrays: how many there are, and their bytes.
    Elements(Vec<(u64, Vec<u8>)>),
    /// A SCAN page: the next cursor and the encoded keys.
    Page(u64, Vec<u8>),
    /// The description of one snapshot, or of all.
    Snapshots(Described),
    /// One shard's complete reply, in the client's protocol.
    One(Vec<u8>),
    /// The command failed with this error.
    Refused(WireError),
}

impl Outcome {
    /// Writes it as a reply.
    pub fn write(&self, w: &mut Writer<'_>) {
        match self {
            Outcome::Done => w.ok(),
            Outcome::Sum(sum) => w.int(*sum),
            Outcome::Each(replies) => {
                w.array(replies.len());
                replies.iter().for_each(|reply| w.raw(reply));
            }
            Outcome::Elements(parts) => {
                let count: u64 = parts.iter().map(|(count, _)| count).sum();
                w.array(usize::try_from(count).unwrap_or(usize::MAX));
                parts.iter().for_each(|(_, elements)| w.raw(elements));
            }
            Outcome::Page(cursor, found) => {
                w.array(2);
                w.bulk(cursor.to_string().as_bytes());
                w.raw(found);
            }
            Outcome::Snapshots(Described::All(snapshots)) => {
                w.array(snapshots.len());
                snapshots.iter().for_each(|fields| write_fields(fields, w));
            }
            Outcome::Snapshots(Described::One(fields)) => write_fields(fields, w),
            Outcome::One(reply) => w.raw(reply),
            Outcome::Refused(error) => w.error(error),
        }
    }
}
