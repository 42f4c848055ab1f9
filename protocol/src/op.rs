//! The encoding of replicated operations, which the log stores and every replica applies.
//!
//! An *entry* is the payload of one log record: a header and the operations of a batch. The header
//! has every input to apply other than the data: the proposer's time and seed, and the engine
//! version. Operation `i` of an entry uses `seed + i`. All integers are little-endian; nonzero
//! reserved bytes are rejected.
//!
//! ```text
//! entry        bytes   field
//!  0            1      version: 1
//!  1            1      flags: bit 0, the leader evicts after the entry (engine version 4)
//!  2            2      engine_version
//!  4            4      count of operations
//!  8            8      now_ms: milliseconds since the Unix epoch
//! 16            8      seed
//! 24            4      space_kib (engine version 4)
//! 28            4      reserved
//! 32            ..     operations
//!
//! operation
//!  0            4      len: size of the operation, including this field
//!  4            2      command: a CommandId
//!  6            1      db: 0 to 15, or 16 for the hidden one; 0 with flag 1
//!  7            1      flags: bit 0, some argument is staged; bit 1, 64-bit database number;
//!                      bit 2, exactly-once (engine version 4); bit 3, fenced (5)
//!  8            4      argc
//! 12            8      with flag 1 only: the database
//! ..            4*argc end offset of each argument within the bytes that follow; bit 31: the
//!                      argument is the 8-byte id of a staged argument
//! ..            ..     bytes of the arguments, the command's name first
//! ..            8      with flag 3 only: the fencing token (`crate::fence`)
//! ..            19     with flag 2 only: the dedup id (`crate::once`)
//! ```

use std::fmt;

use crate::command::CommandId;
use crate::database;
use crate::fence::Fence;
use crate::once::{DEDUP_ID_BYTES, DedupId};
use crate::resp::Argv;

/// The version of the entry format.
pub const VERSION: u8 = 1;
/// Size of an entry's header.
pub const ENTRY_HEADER_BYTES: usize = 32;
/// Size of an operation's fixed header.
pub const OP_HEADER_BYTES: usize = 12;
/// Maximum size of an operation. Larger arguments are staged first.
pub const OP_BYTES_MAX: usize = (1 << 31) - 1;

const FLAG_EVICTS_AFTERWARDS: u8 = 1;
const FLAG_STAGED: u8 = 1;
const FLAG_DATABASE: u8 = 2;
const FLAG_ONCE: u8 = 4;
const FLAG_FENCED: u8 = 8;
/// The `db` byte that denotes the hidden database.
const STAGE_BYTE: u8 = 16;
const STAGED_BIT: u32 = crate::resp::STAGED_BIT;
const STAGE_ID_BYTES: usize = 8;

/// The fields common to all operations of an entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EntryHeader {
    /// The engine version to apply the entry with. Raised once every replica supports it.
    pub engine_version: u16,
    /// Number of operations in the entry.
    pub count: u32,
    /// The proposer's time, in milliseconds since the Unix epoch.
    pub now_ms: u64,
    /// The seed for the operations' randomness.
    pub seed: u64,
    /// Whether this entry may exceed the shard's memory limit, because the leader will evict keys
    /// afterwards.
    pub evicts_afterwards: bool,
    /// Pool space that the leader measured or budgeted for the operations, in KiB; 0 if
    /// unspecified.
    pub space_kib: u32,
}

/// Appends an entry's header.
pub fn encode_entry_header(out: &mut Vec<u8>, header: &EntryHeader) {
    let mut bytes = [0; ENTRY_HEADER_BYTES];
    bytes[0] = VERSION;
    bytes[1] = if header.evicts_afterwards { FLAG_EVICTS_AFTERWARDS } else { 0 };
    bytes[24..28].copy_from_slice(&header.space_kib.to_le_bytes());
    bytes[2..4].copy_from_slice(&header.engine_version.to_le_bytes());
    bytes[4..8].copy_from_slice(&header.count.to_le_bytes());
    bytes[8..16].copy_from_slice(&header.now_ms.to_le_bytes());
    bytes[16..24].copy_from_slice(&header.seed.to_le_bytes());
    out.extend_from_slice(&bytes);
}

/// Appends one operation.
///
/// # Panics
/// If the operation exceeds [`OP_BYTES_MAX`]. The proposer must stage large arguments first.
pub fn encode_op(out: &mut Vec<u8>, command: CommandId, db: u64, argv: Argv<'_>) {
    encode(out, command, db, argv, &[]);
}

/// Appends an operation without the bytes of its last argument, which the caller must write next.
///
/// # Panics
/// As [`encode_op`].
pub fn encode_op_head(out: &mut Vec<u8>, command: CommandId, db: u64, argv: Argv<'_>) {
    let (start, before) = (out.len(), argv.up_to(argv.len().saturating_sub(1)));
    push_header(out, command, db, argv.len(), 0);
    let len = out.len() - start + argv.len() * 4 + push_ends(out, argv);
    before.iter().for_each(|arg| out.extend_from_slice(arg));
    set_len(&mut out[start..], len);
}

/// Appends an operation with staged arguments. `staged` lists their positions and stage ids, sorted
/// by position. The values in `argv` at those positions are ignored.
///
/// # Panics
/// See [`encode_op`].
pub fn encode_op_staged(
    out: &mut Vec<u8>,
    command: CommandId,
    db: u64,
    argv: Argv<'_>,
    staged: &[(usize, u64)],
) {
    encode(out, command, db, argv, staged);
}

#[inline(always)]
fn encode(out: &mut Vec<u8>, command: CommandId, db: u64, argv: Argv<'_>, staged: &[(usize, u64)]) {
    let start = out.len();
    push_header(out, command, db, argv.len(), if staged.is_empty() { 0 } else { FLAG_STAGED });
    if staged.is_empty() {
        push_args(out, argv);
    } else {
        push_args_staged(out, argv, staged);
    }
    let len = out.len() - start;
    set_len(&mut out[start..], len);
}

/// Sets or removes the dedup id of the last operation in `out`, which begins at `start`.
pub fn set_dedup_id(out: &mut Vec<u8>, start: usize, once: Option<DedupId>) {
    if out[start + 7] & FLAG_ONCE != 0 {
        out[start + 7] &= !FLAG_ONCE;
        out.truncate(out.len() - DEDUP_ID_BYTES);
    }
    if let Some(once) = once {
        out[start + 7] |= FLAG_ONCE;
        out.extend_from_slice(&once.encode());
    }
    let len = out.len() - start;
    set_len(&mut out[start..], len);
}

/// Adds a fencing token to the last operation in `out`, which begins at `start` and must not have a
/// dedup id yet.
pub fn set_fence(out: &mut Vec<u8>, start: usize, fence: Fence) {
    debug_assert_eq!(out[start + 7] & (FLAG_FENCED | FLAG_ONCE), 0);
    out[start + 7] |= FLAG_FENCED;
    out.extend_from_slice(&fence.to_bytes());
    let len = out.len() - start;
    set_len(&mut out[start..], len);
}

/// Returns the command number of the first of `ops`, without validating it.
#[must_use]
#[inline]
pub fn first_command(ops: &[u8]) -> Option<u16> {
    ops.get(4..)?.first_chunk().copied().map(u16::from_le_bytes)
}

/// Returns the dedup id of the valid operation that fills `bytes`, without parsing its arguments.
#[must_use]
#[inline]
pub fn dedup_id_of(bytes: &[u8]) -> Option<DedupId> {
    bytes.last_chunk().filter(|_| bytes[7] & FLAG_ONCE != 0).map(DedupId::decode)
}

/// Appends everything before the table of end offsets, with a placeholder length of 0.
#[inline]
fn push_header(out: &mut Vec<u8>, command: CommandId, db: u64, argc: usize, flags: u8) {
    let (byte, named) = match db {
        ..database::CLASSIC => (db as u8, 0),
        database::STAGE => (STAGE_BYTE, 0),
        _ => (0, FLAG_DATABASE),
    };
    let [low, high] = command.number().to_le_bytes();
    out.extend_from_slice(&[0, 0, 0, 0, low, high, byte, named | flags]);
    out.extend_from_slice(&(argc as u32).to_le_bytes());
    if named != 0 {
        out.extend_from_slice(&db.to_le_bytes());
    }
}

#[inline]
fn set_len(op: &mut [u8], len: usize) {
    assert!(len <= OP_BYTES_MAX, "an operation of {len} bytes must be staged");
    op[..4].copy_from_slice(&(len as u32).to_le_bytes());
}

/// Appends the table of end offsets and returns the last offset.
#[inline]
fn push_ends(out: &mut Vec<u8>, argv: Argv<'_>) -> usize {
    let mut end = 0;
    argv.for_each(|arg| {
        end += arg.len();
        out.extend_from_slice(&(end as u32).to_le_bytes());
    });
    end
}

/// Appends the table of end offsets, then the argument bytes.
fn push_args(out: &mut Vec<u8>, argv: Argv<'_>) {
    let end = push_ends(out, argv);
    out.reserve(end);
    argv.for_each(|arg| out.extend_from_slice(arg));
}

/// Like `push_args`, but writes ids in place of staged arguments.
#[cold]
#[inline(never)]
fn push_args_staged(out: &mut Vec<u8>, argv: Argv<'_>, staged: &[(usize, u64)]) {
    let table = out.len();
    out.resize(table + argv.len() * 4, 0);
    let (body, mut staged) = (out.len(), staged.iter().peekable());
    for (i, arg) in argv.iter().enumerate() {
        let bit = match staged.next_if(|(position, _)| *position == i) {
            Some((_, id)) => {
                out.extend_from_slice(&id.to_le_bytes());
                STAGED_BIT
            }
            None => {
                out.extend_from_slice(arg);
                0
            }
        };
        let end = (out.len() - body) as u32 | bit;
        out[table + i * 4..][..4].copy_from_slice(&end.to_le_bytes());
    }
}

/// An error in decoding an entry. Offsets are from the entry's first byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpError {
    /// The entry was written by a newer build.
    Version {
        /// The entry's format version.
        found: u8,
    },
    /// Reserved bytes or flags are set: this build would misread the newer format.
    Reserved {
        /// The byte offset.
        offset: usize,
    },
    /// A command this build does not know.
    UnknownCommand {
        /// The command number.
        number: u16,
        /// The byte offset.
        offset: usize,
    },
    /// The entry is corrupt: its lengths are inconsistent.
    Corrupt {
        /// The byte offset.
        offset: usize,
    },
}

impl fmt::Display for OpError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Version { found } => write!(
                f,
                "log entry of format {found}, this build reads up to {VERSION}: start a newer node"
            ),
            Self::Reserved { offset } => write!(
                f,
                "log entry uses a field at byte {offset} that this build does not know: start a newer node"
            ),
            Self::UnknownCommand { number, offset } => write!(
                f,
                "log entry names command {number} at byte {offset}, unknown to this build: start a newer node"
            ),
            Self::Corrupt { offset } => {
                write!(f, "log entry is damaged at byte {offset}: repair the replica from a peer")
            }
        }
    }
}

impl std::error::Error for OpError {}

/// An entry, borrowed from a log record.
#[derive(Clone, Copy, Debug)]
pub struct EntryRef<'a> {
    header: EntryHeader,
    body: &'a [u8],
}

impl<'a> EntryRef<'a> {
    /// Decodes the header. The operations are validated lazily by [`EntryRef::ops`].
    ///
    /// # Errors
    /// See [`OpError`].
    pub fn decode(bytes: &'a [u8]) -> Result<Self, OpError> {
        let Some((head, body)) = bytes.split_first_chunk::<ENTRY_HEADER_BYTES>() else {
            return Err(OpError::Corrupt { offset: bytes.len() });
        };
        if head[0] != VERSION {
            return Err(OpError::Version { found: head[0] });
        }
        if head[1] & !FLAG_EVICTS_AFTERWARDS != 0 {
            return Err(OpError::Reserved { offset: 1 });
        }
        if let Some(offset) = (28..ENTRY_HEADER_BYTES).find(|offset| head[*offset] != 0) {
            return Err(OpError::Reserved { offset });
        }
        let header = EntryHeader {
            engine_version: u16::from_le_bytes([head[2], head[3]]),
            count: u32_at(head, 4).unwrap_or_default(),
            now_ms: u64_at(head, 8).unwrap_or_default(),
            seed: u64_at(head, 16).unwrap_or_default(),
            evicts_afterwards: head[1] == FLAG_EVICTS_AFTERWARDS,
            space_kib: u32_at(head, 24).unwrap_or_default(),
        };
        Ok(Self { header, body })
    }

    /// Returns the entry's header.
    #[must_use]
    pub fn header(&self) -> &EntryHeader {
        &self.header
    }

    /// Iterates over the operations in order, stopping after the first error.
    #[must_use]
    pub fn ops(&self) -> Ops<'a> {
        Ops { left: Some(self.header.count), body: self.body, at: 0, stopped: false }
    }
}

/// Iterates over concatenated operations, such as a transaction's body. Error offsets assume a
/// preceding entry header.
#[must_use]
pub fn operations(body: &[u8]) -> Ops<'_> {
    Ops { left: None, body, at: 0, stopped: false }
}

/// Splits `body` at operation boundaries into chunks of `bytes` or slightly more, each readable by
/// [`operations`].
pub fn op_chunks(mut body: &[u8], bytes: usize) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let mut end = 0;
        while end < bytes
            && let Some(len) = u32_at(body, end)
        {
            // Malformed input is passed through, for the decoder to report.
            end = end.saturating_add(len.max(1) as usize).min(body.len());
        }
        let (run, rest) = body.split_at(if end == 0 { body.len() } else { end });
        body = rest;
        (!run.is_empty()).then_some(run)
    })
}

/// An iterator over the operations of an entry or a transaction.
#[derive(Clone, Debug)]
pub struct Ops<'a> {
    /// Number of operations still expected; `None` reads to the end.
    left: Option<u32>,
    body: &'a [u8],
    at: usize,
    stopped: bool,
}

impl<'a> Iterator for Ops<'a> {
    type Item = Result<OpRef<'a>, OpError>;

    fn next(&mut self) -> Option<Self::Item> {
        let rest = &self.body[self.at..];
        let offset = ENTRY_HEADER_BYTES + self.at;
        if self.stopped || rest.is_empty() && self.left.is_none_or(|left| left == 0) {
            return None;
        }
        let op = match self.left {
            Some(0) => Err(OpError::Corrupt { offset }),
            _ => OpRef::split_first(rest, offset),
        };
        match op {
            Ok((op, len)) => {
                self.at += len;
                self.left = self.left.map(|left| left - 1);
                Some(Ok(op))
            }
            Err(error) => {
                self.stopped = true;
                Some(Err(error))
            }
        }
    }
}

/// One operation, borrowed from an entry.
#[derive(Clone, Copy, Debug)]
pub struct OpRef<'a> {
    /// The command to execute.
    pub command: CommandId,
    /// The selected database, or [`database::STAGE`].
    pub db: u64,
    flags: u8,
    argv: Argv<'a>,
    once: Option<&'a [u8; DEDUP_ID_BYTES]>,
    fence: Option<Fence>,
}

impl<'a> OpRef<'a> {
    /// Creates the same operation as [`encode_op`], but borrows the arguments instead of copying
    /// them.
    #[must_use]
    pub fn new(command: CommandId, db: u64, argv: Argv<'a>) -> Self {
        Self { command, db, flags: 0, argv, once: None, fence: None }
    }

    /// Decodes one operation that spans all of `bytes`.
    ///
    /// # Errors
    /// See [`OpError`]. Offsets are relative to the start of the operation.
    #[inline(always)]
    pub fn decode(bytes: &'a [u8]) -> Result<Self, OpError> {
        let (op, len) = Self::split_first(bytes, 0)?;
        if len == bytes.len() { Ok(op) } else { Err(OpError::Corrupt { offset: len }) }
    }

    /// Decodes the first operation of `bytes`, located at `offset`. Also returns its length.
    #[inline(always)]
    fn split_first(bytes: &'a [u8], offset: usize) -> Result<(Self, usize), OpError> {
        let corrupt = |at: usize| OpError::Corrupt { offset: offset + at };
        let len = u32_at(bytes, 0).ok_or(corrupt(0))? as usize;
        let op = bytes.get(..len).ok_or(corrupt(0))?;
        let (head, rest) = op.split_first_chunk::<OP_HEADER_BYTES>().ok_or(corrupt(0))?;
        let number = u16::from_le_bytes([head[4], head[5]]);
        let flags = head[7];
        if flags & !(FLAG_STAGED | FLAG_DATABASE | FLAG_ONCE | FLAG_FENCED) != 0 {
            return Err(OpError::Reserved { offset: offset + 7 });
        }
        let command = CommandId::from_u16(number)
            .ok_or(OpError::UnknownCommand { number, offset: offset + 4 })?;
        let (db, rest) = match (flags & FLAG_DATABASE, head[6]) {
            (0, STAGE_BYTE) => (database::STAGE, rest),
            (0, byte @ ..STAGE_BYTE) => (byte.into(), rest),
            (FLAG_DATABASE, 0) => split_database(rest).ok_or(corrupt(OP_HEADER_BYTES))?,
            _ => return Err(corrupt(6)),
        };
        let table_at = len - rest.len();
        let (rest, once) = match flags & FLAG_ONCE {
            0 => (rest, None),
            _ => {
                let (rest, once) = rest.split_last_chunk().ok_or(corrupt(7))?;
                if let Some(at) = DedupId::unknown_flag_at(once) {
                    return Err(OpError::Reserved { offset: offset + len - DEDUP_ID_BYTES + at });
                }
                (rest, Some(once))
            }
        };
        let (rest, fence) = match flags & FLAG_FENCED {
            0 => (rest, None),
            _ => {
                let (rest, fence) = rest.split_last_chunk().ok_or(corrupt(7))?;
                (rest, Some(Fence::from_bytes(*fence).ok_or(corrupt(7))?))
            }
        };
        let argc = u32_at(head, 8).unwrap_or_default() as usize;
        let table = argc.checked_mul(4).and_then(|n| rest.split_at_checked(n));
        let (ends, bytes) = table.ok_or(corrupt(8))?;
        let ends = ends.as_chunks::<4>().0;
        let op = Self { command, db, flags, argv: Argv::encoded(ends, bytes), once, fence };
        op.check_ends(ends, bytes.len()).map_err(|i| corrupt(table_at + i * 4))?;
        Ok((op, len))
    }

    /// Checks that the end offsets never decrease and cover the bytes exactly, and that staged
    /// arguments are ids and match the flag. `Err` holds the first invalid index.
    #[inline(always)]
    fn check_ends(&self, ends: &[[u8; 4]], len_bytes: usize) -> Result<(), usize> {
        let (mut start, mut staged) = (0, false);
        for (i, end) in ends.iter().enumerate() {
            let raw = u32::from_le_bytes(*end);
            let end = (raw & !STAGED_BIT) as usize;
            let is_staged = raw & STAGED_BIT != 0;
            if end < start || is_staged && end - start != STAGE_ID_BYTES {
                return Err(i);
            }
            staged |= is_staged;
            start = end;
        }
        if start != len_bytes || staged != self.has_staged() {
            return Err(ends.len());
        }
        Ok(())
    }

    /// Returns the arguments, starting with the command name. A staged argument appears as the
    /// bytes of its stage id.
    #[must_use]
    #[inline]
    pub fn argv(&self) -> Argv<'a> {
        self.argv
    }

    /// Returns the dedup id of an exactly-once operation.
    #[must_use]
    #[inline]
    pub fn dedup_id(&self) -> Option<DedupId> {
        self.once.map(DedupId::decode)
    }

    /// Returns the fencing token, if this is a step of a cluster operation.
    #[must_use]
    #[inline]
    pub fn fence(&self) -> Option<Fence> {
        self.fence
    }

    /// Returns whether any argument is staged.
    #[must_use]
    #[inline]
    pub fn has_staged(&self) -> bool {
        self.flags & FLAG_STAGED != 0
    }

    /// Returns the stage id of argument `i`, if it is staged.
    #[must_use]
    pub fn staged(&self, i: usize) -> Option<u64> {
        if !self.argv.is_staged(i) {
            return None;
        }
        u64_at(self.argv().get(i)?, 0)
    }
}

/// Splits off a leading 64-bit database number. Returns `None` if it is out of range, or is below
/// 16 and so should have used the one-byte encoding.
fn split_database(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (db, rest) = bytes.split_first_chunk()?;
    let db = u64::from_le_bytes(*db);
    (db >= database::CLASSIC && database::exists(db)).then_some((db, rest))
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEADER: EntryHeader = EntryHeader {
        engine_version: 3,
        count: 2,
        now_ms: 0x0102_0304_0506,
        seed: 77,
        evicts_afterwards: false,
        space_kib: 0,
    };

    #[test]
    fn chunks_hold_whole_operations() {
        let mut body = Vec::new();
        for key in [&b"a"[..], b"a longer key", b"c", b"d", b"e"] {
            encode_op(&mut body, CommandId::Get, 0, Argv::from(&[&b"GET"[..], key]));
        }
        for bytes in [1, 40, 60, 1000] {
            let all: Vec<&[u8]> = op_chunks(&body, bytes).collect();
            assert_eq!(all.concat(), body);
            assert!(all.iter().all(|run| operations(run).all(|op| op.is_ok())), "{bytes}");
            assert_eq!(all.len() == 1, bytes == 1000);
        }
        assert_eq!(op_chunks(&[0; 9], 4).flatten().count(), 9, "nonsense ends, too");
    }

    fn entry() -> Vec<u8> {
        let mut out = Vec::new();
        encode_entry_header(&mut out, &HEADER);
        encode_op(&mut out, CommandId::Set, 5, Argv::from(&[&b"SET"[..], b"key", b""]));
        let staged: [&[u8]; 3] = [b"set", b"k", b"ignored"];
        encode_op_staged(&mut out, CommandId::Set, 0, Argv::from(&staged), &[(2, 0xabcd)]);
        out
    }

    #[test]
    fn entries_round_trip() {
        let bytes = entry();
        let decoded = EntryRef::decode(&bytes).unwrap();
        assert_eq!(decoded.header(), &HEADER);
        let ops: Vec<_> = decoded.ops().collect::<Result<_, _>>().unwrap();
        assert_eq!(ops.len(), 2);
        assert_eq!((ops[0].command, ops[0].db), (CommandId::Set, 5));
        assert_eq!(ops[0].argv(), Argv::from(&[&b"SET"[..], b"key", b""]));
        assert!(!ops[0].has_staged());
        assert_eq!(ops[0].staged(2), None);
        assert!(ops[1].has_staged());
        assert_eq!((ops[1].staged(1), ops[1].staged(2)), (None, Some(0xabcd)));
        assert_eq!(&ops[1].argv()[1], b"k");
    }

    #[test]
    fn encoding_matches_the_documented_layout() {
        let mut out = Vec::new();
        encode_op(&mut out, CommandId::Del, 2, Argv::from(&[&b"del"[..], b"ab"]));
        let wanted: [&[u8]; 6] = [
            &[25, 0, 0, 0],
            &[100, 0, 2, 0],
            &[2, 0, 0, 0],
            &[3, 0, 0, 0],
            &[5, 0, 0, 0],
            b"delab",
        ];
        assert_eq!(out, wanted.concat());
        // Command numbers that need two bytes.
        for (command, number) in
            [(CommandId::ZAdd, [0x40, 1]), (CommandId::InternalStage, [0, 0xff])]
        {
            let mut out = Vec::new();
            encode_op(&mut out, command, 0, Argv::EMPTY);
            assert_eq!(out[4..6], number);
        }
        let mut out = Vec::new();
        encode_entry_header(&mut out, &HEADER);
        let wanted: [&[u8]; 5] = [
            &[1, 0, 3, 0, 2, 0, 0, 0],
            &[6, 5, 4, 3, 2, 1, 0, 0],
            &[77, 0, 0, 0, 0, 0, 0, 0],
            &[0; 8],
            &[],
        ];
        assert_eq!(out, wanted.concat());
    }

    #[test]
    fn every_truncation_is_detected() {
        let bytes = entry();
        for end in 0..bytes.len() {
            let outcome =
                EntryRef::decode(&bytes[..end]).and_then(|e| e.ops().try_for_each(|o| o.map(drop)));
            assert!(matches!(outcome, Err(OpError::Corrupt { .. })), "cut at {end}");
        }
        let longer = [&bytes[..], &[0]].concat();
        let outcome = EntryRef::decode(&longer).unwrap().ops().last().unwrap();
        assert_eq!(outcome.unwrap_err(), OpError::Corrupt { offset: bytes.len() });
    }

    #[test]
    fn unknown_or_corrupt_fields_are_rejected() {
        let broken = |at: usize, byte: u8| {
            let mut bytes = entry();
            bytes[at] = byte;
            EntryRef::decode(&bytes)
                .and_then(|e| e.ops().try_for_each(|o| o.map(drop)))
                .unwrap_err()
        };
        assert_eq!(broken(0, 2), OpError::Version { found: 2 });
        assert_eq!(broken(1, 2), OpError::Reserved { offset: 1 });
        assert_eq!(broken(31, 1), OpError::Reserved { offset: 31 });
        assert_eq!(broken(37, 0x7f), OpError::UnknownCommand { number: 0x7f02, offset: 36 });
        assert_eq!(broken(39, 16), OpError::Reserved { offset: 39 });
        assert_eq!(broken(39, 8), OpError::Corrupt { offset: 40 }, "flag without a token");
        assert_eq!(
            broken(39, 1),
            OpError::Corrupt { offset: 56 },
            "flag without a staged argument"
        );
        assert_eq!(broken(43, 0xff), OpError::Corrupt { offset: 40 }, "argc beyond the operation");
        assert_eq!(broken(44, 200), OpError::Corrupt { offset: 48 }, "ends that fall");
        assert_eq!(broken(32, 0), OpError::Corrupt { offset: 32 });
    }

    #[test]
    fn a_dedup_id_with_an_unknown_flag_is_rejected() {
        let mut bytes = Vec::new();
        encode_op(&mut bytes, CommandId::Incr, 0, Argv::from(&[&b"INCR"[..], b"n"]));
        let offset = bytes.len() + 8;
        set_dedup_id(&mut bytes, 0, Some(DedupId::default()));
        for bit in 0..8 {
            bytes[offset] = 1 << bit;
            let wanted = (bit >= 4).then_some(OpError::Reserved { offset });
            assert_eq!(OpRef::decode(&bytes).err(), wanted, "bit {bit}");
        }
    }

    #[test]
    fn a_head_and_the_last_argument_are_the_operation() {
        let words = [&b"SET"[..], b"key", b"a value"];
        for db in [0, database::STAGE, 1000] {
            let (mut whole, mut parts) = (vec![7], vec![7]);
            encode_op(&mut whole, CommandId::Set, db, Argv::from(&words));
            encode_op_head(&mut parts, CommandId::Set, db, Argv::from(&words));
            assert_eq!([&parts[..], words[2]].concat(), whole);
        }
    }
}
