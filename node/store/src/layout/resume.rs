//! The resume file: what a process that ends leaves beside a pool, for the next one on the same boot.
//!
//! It is a file of memory: nothing of it is synced, and none of it is worth anything once the machine was
//! started anew. All of it is words of 8 bytes, in the machine's own order.
//!
//! ```text
//! 0       header    see `header`
//! 4096    state     two of them; the one that counts is that of the sequence's last bit; see `state`
//! 12288   undo      what the changes since the last savepoint have written over: place and length, then
//!                   the bytes, padded to words
//! ...     events    two areas: what became of blocks, a generation's behind a word that names its epoch
//! ```

use super::pool::{
    FIELD_DEADLINES, FILLS_LIMIT, OVERFLOWING_KEYS, PAGE, SPREAD, STREAMS, SUPERBLOCK,
    SUPERBLOCK_AT,
};

/// "cairnrsm".
pub const MAGIC: u64 = u64::from_ne_bytes(*b"cairnrsm");
/// A build resumes from files of versions that it knows; without one it replays the log.
pub const VERSION: u64 = 2;
/// The version where the pool makes use of more than [`FEATURES`]: its superblocks may not say so yet.
pub const VERSION_WITH_MORE: u64 = 3;
/// The version from the switch to the fourth engine on, for the same reason.
pub const VERSION_WITH_FOURTH_ENGINE: u64 = 4;
/// The same for the fifth engine.
pub const VERSION_WITH_FIFTH_ENGINE: u64 = 5;
/// The features that a build knows if it knows only the first version.
pub const FEATURES: u32 = FILLS_LIMIT | STREAMS | OVERFLOWING_KEYS | FIELD_DEADLINES | SPREAD;

/// Where in the pool's file, behind its first superblock, the sequence stands too: a moment before it counts
/// here. So a pool that was put back to an earlier state is told.
pub const MARK_AT: u64 = SUPERBLOCK_AT[0] + SUPERBLOCK as u64;
const _: () = assert!(MARK_AT + PAGE <= SUPERBLOCK_AT[1]);

/// Words of the header.
#[allow(missing_docs)]
pub mod header {
    pub const MAGIC: u64 = 0;
    pub const VERSION: u64 = 8;
    /// 16 bytes: the pool's.
    pub const UUID: u64 = 16;
    /// 16 bytes: this boot of the machine.
    pub const BOOT_ID: u64 = 32;
    /// The last epoch that this run may use: no other run has the same.
    pub const CEILING: u64 = 48;
    /// Device and inode of the pool, and of this file: a copy of either is none.
    pub const FILES: [u64; 3] = [56, 64, 72];
    /// When this file was last changed by anything but stores into mapped pages, in ns, as the system says:
    /// who puts a copy in its place changes that, and can set it to nothing else.
    pub const CHANGED: u64 = 80;
    /// Raised by each savepoint, in one store: it then counts.
    pub const SEQUENCE: u64 = 128;
    /// The sequence that the undo log goes back to.
    pub const UNDO_SEQUENCE: u64 = 136;
    pub const UNDO_BYTES: u64 = 144;
    /// A sequence that nobody can go back to any more.
    pub const LOST: u64 = 152;
}

/// Where the states are.
pub const STATE_AT: [u64; 2] = [4096, 8192];
/// Words of a state, by number.
#[allow(missing_docs)]
pub mod state {
    pub const EPOCH: usize = 0;
    pub const ROOT: usize = 1;
    pub const CATALOGUE: usize = 2;
    pub const TERM: usize = 3;
    pub const INDEX: usize = 4;
    pub const CLOCK_MS: usize = 5;
    pub const LIMIT_BYTES: usize = 6;
    /// The pool's `incompat` bits.
    pub const FEATURES: usize = 7;
    pub const LIVE_BYTES: usize = 8;
    pub const KEPT_BYTES: usize = 9;
    pub const EXTENTS: usize = 10;
    /// Pieces that have leaked, and where the first lies.
    pub const LEAKED: [usize; 2] = [11, 12];
    /// The area that events go to.
    pub const AREA: usize = 13;
    /// How many words count in each.
    pub const EVENTS: [usize; 2] = [14, 15];
    /// Events up to this epoch are not all there.
    pub const LOST_UPTO: usize = 16;
    pub const MEMBERSHIP_LEN: usize = 17;
    /// The last epoch that was committed then.
    pub const COMMITTED: usize = 18;
    pub const WORDS: usize = 19;
}

/// Where the undo log begins, and how long it may become.
pub const UNDO_AT: u64 = 12288;
/// See [`UNDO_AT`].
pub const UNDO_BYTES_MAX: u64 = (4 << 20) - UNDO_AT;
/// Where the areas of events are.
pub const EVENTS_AT: [u64; 2] = [4 << 20, (4 << 20) + EVENTS_BYTES_MAX];
/// How long each may become.
pub const EVENTS_BYTES_MAX: u64 = 16 << 20;
/// The length of the file, most of which is a hole.
pub const FILE_BYTES: u64 = EVENTS_AT[1] + EVENTS_BYTES_MAX;

/// Above the epoch of a generation whose events follow: no event has this tag.
pub const GENERATION: u64 = 5 << 60;
