//! The merged reply of several shards.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Proto, Writer};

use super::snapshots::{SnapshotDescriptions, write_fields};

/// The merged result of a multi-shard command.
#[derive(Debug)]
pub enum MergedReply {
    /// All shards succeeded.
    Done,
    /// The sum of the shards' counts.
    Sum(i64),
    /// A reply for each key, in the order of the keys.
    Each(Vec<Vec<u8>>),
    /// Each shard's array, as an element count and the encoded elements.
    Elements(Vec<(u64, Vec<u8>)>),
    /// A SCAN page: the next cursor and the encoded keys.
    Page(u64, Vec<u8>),
    /// The description of one snapshot or of all snapshots.
    Snapshots(SnapshotDescriptions),
    /// One shard's complete reply, in the client's protocol.
    One(Vec<u8>),
    /// The command failed with this error.
    Refused(WireError),
}

impl MergedReply {
    /// Returns the RESP reply.
    pub fn encode(self, proto: Proto) -> Vec<u8> {
        if let MergedReply::One(reply) = self {
            return reply;
        }
        let mut reply = Vec::new();
        self.write(&mut Writer::new(&mut reply, proto));
        reply
    }

    /// Writes the RESP reply.
    pub fn write(&self, w: &mut Writer<'_>) {
        match self {
            MergedReply::Done => w.ok(),
            MergedReply::Sum(sum) => w.int(*sum),
            MergedReply::Each(replies) => {
                w.array(replies.len());
                replies.iter().for_each(|reply| w.raw(reply));
            }
            MergedReply::Elements(parts) => {
                let count: u64 = parts.iter().map(|(count, _)| count).sum();
                w.array(usize::try_from(count).unwrap_or(usize::MAX));
                parts.iter().for_each(|(_, elements)| w.raw(elements));
            }
            MergedReply::Page(cursor, found) => {
                w.array(2);
                w.bulk(cursor.to_string().as_bytes());
                w.raw(found);
            }
            MergedReply::Snapshots(SnapshotDescriptions::All(snapshots)) => {
                w.array(snapshots.len());
                snapshots.iter().for_each(|fields| write_fields(fields, w));
            }
            MergedReply::Snapshots(SnapshotDescriptions::One(fields)) => write_fields(fields, w),
            MergedReply::One(reply) => w.raw(reply),
            MergedReply::Refused(error) => w.error(error),
        }
    }
}
