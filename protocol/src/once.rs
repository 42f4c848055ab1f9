//! The dedup id by which a shard recognises a retried operation, for exactly-once execution.
//!
//! A *sender* has one request in flight at a time, with increasing timestamps, so a shard needs to
//! keep only the replies to each sender's latest request. Timestamps are close to cluster time, so
//! a shard can expire old senders and still detect a request that may have come from one.
//!
//! ```text
//! bytes       field
//!  0      8   sender
//!  8      1   flags: bit 0 RESP3, bit 1 from a client, bit 2 binding, bit 3 no-touch reads
//!  9      7   time_us
//! 16      1   step
//! 17      2   part
//! ```

use crate::number::parse_u64;
use crate::resp::Proto;
use crate::slot::SlotId;

/// Size of an encoded dedup id.
pub const DEDUP_ID_BYTES: usize = 19;
/// Number of arguments in the prefix `CAIRN.ONCE id time`.
pub const PREFIX_WORDS: usize = 3;
/// Maximum difference between a client's timestamp and cluster time.
pub const WINDOW_US: u64 = 60_000_000;
/// The parts of a cross-shard transaction are numbered from this. Lower numbers belong to multi-key
/// commands that are not atomic.
pub const FIRST_ATOMIC_PART: u16 = 1 << 15;
const TIME_US_MAX: u64 = (1 << 56) - 1;

/// The kind of sender. Each kind has its own quota of dedup records, so clients cannot starve
/// nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SenderKind {
    /// A node that forwards a batch. It retries on the same shard.
    #[default]
    Node,
    /// A client using `CAIRN.ONCE`. Its retry goes to whichever shard then owns the keys.
    Client,
}

impl SenderKind {
    /// Both kinds, indexed by discriminant.
    pub const ALL: [SenderKind; 2] = [SenderKind::Node, SenderKind::Client];

    /// Returns the key prefix of this kind's dedup records in the hidden database.
    #[must_use]
    pub const fn tag(self) -> &'static [u8; 6] {
        [b"{node}", b"{once}"][self as usize]
    }

    /// Returns the hash slot of those keys.
    #[must_use]
    pub const fn slot(self) -> SlotId {
        SlotId::new([14143, 12076][self as usize]).expect("a slot")
    }
}

/// An operation's dedup id, with the settings that a replica needs to produce its reply.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DedupId {
    /// The kind of sender.
    pub kind: SenderKind,
    /// The sender's id.
    pub sender: u64,
    /// The request's time, in microseconds since the Unix epoch.
    pub time_us: u64,
    /// The command's index in a client's request.
    pub step: u8,
    /// The part number within a multi-shard command or a node's batch; 0 means the whole.
    pub part: u16,
    /// The RESP version of the reply.
    pub proto: Proto,
    /// Whether to record the reply even for a script that writes nothing, because another attempt
    /// may be in flight.
    pub always_records_reply: bool,
    /// Reads do not update their keys' access metadata.
    pub peeks: bool,
}

impl DedupId {
    pub(crate) fn encode(&self) -> [u8; DEDUP_ID_BYTES] {
        let flags = u64::from(self.proto == Proto::Resp3)
            | (self.kind as u64) << 1
            | u64::from(self.always_records_reply) << 2
            | u64::from(self.peeks) << 3;
        let mut bytes = [self.step; DEDUP_ID_BYTES];
        bytes[..8].copy_from_slice(&self.sender.to_le_bytes());
        bytes[8..16].copy_from_slice(&(self.time_us << 8 | flags).to_le_bytes());
        bytes[17..].copy_from_slice(&self.part.to_le_bytes());
        bytes
    }

    /// Returns the offset of an unknown flag, which [`DedupId::decode`] would ignore.
    #[inline]
    pub(crate) fn unknown_flag_at(bytes: &[u8; DEDUP_ID_BYTES]) -> Option<usize> {
        (bytes[8] >> 4 != 0).then_some(8)
    }

    #[inline]
    pub(crate) fn decode(bytes: &[u8; DEDUP_ID_BYTES]) -> DedupId {
        let word = |at: usize| u64::from_le_bytes(bytes.as_chunks().0[at]);
        let has = |bit: u8| bytes[8] >> bit & 1 == 1;
        DedupId {
            kind: SenderKind::ALL[usize::from(has(1))],
            sender: word(0),
            time_us: word(1) >> 8,
            step: bytes[16],
            part: u16::from_le_bytes([bytes[17], bytes[18]]),
            proto: if has(0) { Proto::Resp3 } else { Proto::Resp2 },
            always_records_reply: has(2),
            peeks: has(3),
        }
    }
}

/// Parses a client's timestamp: `time_us` or `time_us-step`.
#[must_use]
pub fn parse_time(word: &[u8]) -> Option<(u64, u32)> {
    // Fast path: present-day timestamps have 16 digits.
    let (time_us, rest) = match word.as_chunks::<8>().0 {
        [high @ [b'1'..=b'9', ..], low, ..]
            if let (Some(high), Some(low), None | Some(b'-')) =
                (eight_digits(*high), eight_digits(*low), word.get(16)) =>
        {
            (high * 100_000_000 + low, &word[16..])
        }
        _ => {
            let (time, rest) = word.split_at(memchr::memchr(b'-', word).unwrap_or(word.len()));
            (parse_u64(time).filter(|time_us| *time_us <= TIME_US_MAX)?, rest)
        }
    };
    Some((time_us, rest.get(1..).map_or(Some(0), parse_u64)?.try_into().ok()?))
}

/// Parses eight digits with SWAR, combining them into pairs, then fours, then the result.
fn eight_digits(text: [u8; 8]) -> Option<u64> {
    const EACH: u64 = u64::MAX / 0xff;
    let digits = u64::from_le_bytes(text) ^ (u64::from(b'0') * EACH);
    if (digits | digits.wrapping_add(6 * EACH)) & (0xf0 * EACH) != 0 {
        return None;
    }
    let pairs = (digits * 10 + (digits >> 8)) & 0x00ff_00ff_00ff_00ff;
    let fours = (pairs * 100 + (pairs >> 16)) & 0x0000_ffff_0000_ffff;
    Some((fours * 10_000 + (fours >> 32)) & 0xffff_ffff)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::CommandId;
    use crate::op::{OpRef, encode_op, set_dedup_id};
    use crate::resp::Argv;

    #[test]
    fn a_dedup_id_is_added_replaced_and_removed() {
        let mut op = Vec::new();
        encode_op(&mut op, CommandId::Incr, 77, Argv::from(&[&b"INCR"[..], b"k"]));
        let (plain, kind, proto) = (op.clone(), SenderKind::Client, Proto::Resp3);
        let first =
            DedupId { sender: u64::MAX, time_us: TIME_US_MAX, peeks: true, ..DedupId::default() };
        let second = DedupId {
            kind,
            proto,
            step: 3,
            part: 700,
            always_records_reply: true,
            ..DedupId::default()
        };
        for once in [Some(first), Some(second), None] {
            set_dedup_id(&mut op, 0, once);
            let read = OpRef::decode(&op).unwrap();
            assert_eq!((read.dedup_id(), read.db, &read.argv()[1]), (once, 77, &b"k"[..]));
        }
        assert_eq!(op, plain);
    }

    #[test]
    fn dedup_record_slots_match_their_tags() {
        SenderKind::ALL.iter().for_each(|it| assert_eq!(crate::slot::slot_of(it.tag()), it.slot()));
    }

    #[test]
    fn the_timestamp_fast_path_matches_the_general_parser() {
        for (at, byte) in (0..18).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut word = *b"1798440399765432-7";
            word[at] = byte;
            for word in [&word[..16], &word[..17], &word] {
                let mut parts = word.splitn(2, |byte| *byte == b'-').map(parse_u64);
                let time_us = parts.next().flatten().filter(|time_us| *time_us <= TIME_US_MAX);
                let step = parts.next().unwrap_or(Some(0)).and_then(|step| step.try_into().ok());
                assert_eq!(parse_time(word), time_us.zip(step), "{}", word.escape_ascii());
            }
        }
    }

    #[test]
    fn a_time_may_have_a_step() {
        assert_eq!([parse_time(b"12"), parse_time(b"12-300")], [Some((12, 0)), Some((12, 300))]);
        for wrong in ["", "-1", "1-", "1-2-3", "1.5", "1-4294967296", "72057594037927936"] {
            assert_eq!(parse_time(wrong.as_bytes()), None, "{wrong}");
        }
    }
}
