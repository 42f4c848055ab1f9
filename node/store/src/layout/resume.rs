//! The resume file format: state that a process saves next to its pool, for the next process on the
//! same boot.
//!
//! The file is on tmpfs, is never synced, and is invalid after a reboot. It consists of
//! native-endian 8-byte words.
//!
//! ```text
//! 0       header    see `header`
//! 4096    state     two slots; the sequence's low bit selects the current one; see `state`
//! 12288   undo      data overwritten since the last savepoint: offset and length, then
//!                   the bytes, padded to words
//! ...     events    two areas of allocation events; each generation starts with its epoch
//! ```

use super::pool::{
    FIELD_TTLS, FULL_LIMIT, OVERFLOWING_KEYS, PAGE, SHARDED, STREAMS, SUPERBLOCK, SUPERBLOCK_AT,
};

/// The resume file's magic number.
pub const MAGIC: u64 = u64::from_ne_bytes(*b"cairnrsm");
/// Base format version. A build that does not know a file's version replays the log instead.
pub const VERSION: u64 = 2;
/// Format version used if the pool has features beyond [`FEATURES`]. It stops older builds from
/// resuming, even if the superblocks do not record those features yet.
pub const VERSION_WITH_NEW_FEATURES: u64 = 3;
/// Format version used from engine version 4 on, so that older builds do not resume from the file.
pub const VERSION_WITH_ENGINE_V4: u64 = 4;
/// The version from engine version 5 on.
pub const VERSION_WITH_ENGINE_V5: u64 = 5;
/// The version from engine version 6 on.
pub const VERSION_WITH_ENGINE_V6: u64 = 6;
/// The pool features known to builds that support only the base [`VERSION`].
pub const FEATURES: u32 = FULL_LIMIT | STREAMS | OVERFLOWING_KEYS | FIELD_TTLS | SHARDED;

/// Offset in the pool file of a copy of the savepoint sequence number, just after the first
/// superblock. It is written just before each savepoint is published, to detect a pool file that
/// was reverted to an earlier state.
pub const MARK_AT: u64 = SUPERBLOCK_AT[0] + SUPERBLOCK as u64;
const _: () = assert!(MARK_AT + PAGE <= SUPERBLOCK_AT[1]);

/// Byte offsets of the header's fields.
#[allow(missing_docs)]
pub mod header {
    pub const MAGIC: u64 = 0;
    pub const VERSION: u64 = 8;
    /// The pool's UUID, 16 bytes.
    pub const UUID: u64 = 16;
    /// The machine's boot id, 16 bytes.
    pub const BOOT_ID: u64 = 32;
    /// The highest epoch that this run may use, which uniquely identifies the run.
    pub const CEILING: u64 = 48;
    /// The pool's device and inode, and this file's inode, to detect copies.
    pub const FILES: [u64; 3] = [56, 64, 72];
    /// This file's ctime, in ns. Overwriting the file with a copy changes it, and it cannot be
    /// forged.
    pub const CTIME: u64 = 80;
    /// The first epoch whose value blocks have valid checksums at every savepoint; 0 if unknown.
    pub const VALUES_SEALED_FROM: u64 = 88;
    /// Incremented by a single store to publish each savepoint.
    pub const SEQUENCE: u64 = 128;
    /// The sequence number of the savepoint that the undo log restores.
    pub const UNDO_SEQUENCE: u64 = 136;
    pub const UNDO_BYTES: u64 = 144;
    /// The sequence of an invalidated savepoint.
    pub const LOST: u64 = 152;
}

/// Offsets of the two saved states.
pub const STATE_AT: [u64; 2] = [4096, 8192];
/// Word indexes of a saved state's fields.
#[allow(missing_docs)]
pub mod state {
    pub const EPOCH: usize = 0;
    pub const ROOT: usize = 1;
    pub const CATALOG: usize = 2;
    pub const TERM: usize = 3;
    pub const INDEX: usize = 4;
    pub const CLOCK_MS: usize = 5;
    pub const LIMIT_BYTES: usize = 6;
    /// The pool's `incompat` bits.
    pub const FEATURES: usize = 7;
    pub const LIVE_BYTES: usize = 8;
    pub const KEPT_BYTES: usize = 9;
    pub const EXTENTS: usize = 10;
    /// Number of leaked subtrees, and the offset of the first.
    pub const LEAKED: [usize; 2] = [11, 12];
    /// Index of the active event area.
    pub const AREA: usize = 13;
    /// Valid words in each event area.
    pub const EVENTS: [usize; 2] = [14, 15];
    /// Events up to this epoch are incomplete.
    pub const LOST_UPTO: usize = 16;
    pub const MEMBERSHIP_LEN: usize = 17;
    /// The last checkpointed epoch at the savepoint.
    pub const CHECKPOINTED: usize = 18;
    pub const WORDS: usize = 19;
}

/// Offset of the undo log.
pub const UNDO_AT: u64 = 12288;
/// Maximum size of the undo log.
pub const UNDO_BYTES_MAX: u64 = (4 << 20) - UNDO_AT;
/// Offsets of the two event areas.
pub const EVENTS_AT: [u64; 2] = [4 << 20, (4 << 20) + EVENTS_BYTES_MAX];
/// Maximum size of each event area.
pub const EVENTS_BYTES_MAX: u64 = 16 << 20;
/// The file's length. Most of it is sparse.
pub const FILE_BYTES: u64 = EVENTS_AT[1] + EVENTS_BYTES_MAX;

/// Tag of the word that starts a generation and holds its epoch. No event has this tag.
pub const GENERATION: u64 = 5 << 60;
