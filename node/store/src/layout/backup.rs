//! The backup format: a self-contained, point-in-time copy of the pools, as a file or stream.
//!
//! Version 1 is one pool as of one checkpoint:
//! ```text
//! header                 256 B
//! the pool's head        as in a snapshot transfer: [`super::transfer::head`]
//! for each chunk:        length u32, the chunk: [`super::transfer::chunk`]
//! 0 u32                  no more chunks
//! end                     28 B
//! ```
//! Version 2 is sharded data:
//! ```text
//! header                 256 B
//! for each shard:        its number u32, ascending; its pool, as in version 1, with the same id
//! end                     28 B
//! ```
//! Checkpoints of different pools are not synchronized. So each pool except the first shard's,
//! which holds no data, has a snapshot named by [`backup_snapshot_name`], and must be rolled back to it on
//! restore.
//!
//! Version 3 is data with artifacts:
//! ```text
//! header                 256 B
//! the pools              a whole backup of version 1 or 2, with the same id
//! for each artifact:     its description, 28 B; its bytes
//! end                     28 B
//! ```
//!
//! The header's length and its first 96 bytes are the same in every version, so a build can report
//! which build wrote an unsupported backup. Little-endian, reserved bytes zero.

/// The newest format that this build writes and reads.
pub const VERSION: u32 = WITH_ARTIFACTS;
/// Format version for a single pool.
pub const SINGLE_SHARD: u32 = 1;
/// Format version for several shards.
pub const MULTI_SHARD: u32 = 2;
/// Format version for pools with artifacts.
pub const WITH_ARTIFACTS: u32 = 3;
/// Features that a build must support to read a backup. Optional ones go in `compat`.
pub const INCOMPAT: u64 = 0;

/// Name prefix of the snapshots that backups take. No client snapshot has it.
pub const SNAPSHOT_PREFIX: &[u8] = b"\0backup:";

/// Returns the snapshot name for the backup with this id.
pub fn backup_snapshot_name(id: &[u8; 16]) -> Vec<u8> {
    let id = u128::from_be_bytes(*id);
    [SNAPSHOT_PREFIX, format!("{id:032x}").as_bytes()].concat()
}

/// The backup header.
///
/// ```text
///   0  magic                8 B
///   8  version u32          12 crc32 u32 of these 256 bytes, with these four as zeros
///  16  compat u64           24 incompat u64
///  32  written by          48 B of text, zero-padded: the build
///  80  id                  16 B, random for each backup
///  96  begun at u64        ms since 1970, by the clock of the node that was asked
/// 104  applied term u64   112 applied index u64: the last log entry in it
/// 120  clock ms u64        the shard's time at that entry; if sharded, the first shard's
/// 128  keys u64           136 live bytes u64
/// 144  chunks u64         152 shards u64, 0 in version 1
/// 160  artifacts u64       0 before version 3
/// 168  reserved
/// ```
pub mod header {
    #![allow(missing_docs)]
    pub const MAGIC: [u8; 8] = *b"CAIRNBK\x01";
    pub const VERSION: usize = 8;
    pub const CRC: usize = 12;
    pub const COMPAT: usize = 16;
    pub const INCOMPAT: usize = 24;
    pub const WRITTEN_BY: usize = 32;
    pub const WRITTEN_BY_MAX: usize = 48;
    pub const ID: usize = 80;
    pub const BEGUN_MS: usize = 96;
    pub const TERM: usize = 104;
    pub const INDEX: usize = 112;
    pub const CLOCK_MS: usize = 120;
    pub const KEYS: usize = 128;
    pub const LIVE_BYTES: usize = 136;
    pub const CHUNKS: usize = 144;
    pub const SHARDS: usize = 152;
    pub const ARTIFACTS: usize = 160;
    pub const LEN: usize = 256;
    const _: () = assert!(WRITTEN_BY + WRITTEN_BY_MAX == ID && ID + 16 == BEGUN_MS);
}

/// The trailer. A backup without it is truncated.
///
/// ```text
///  0  magic                8 B
///  8  bytes u64            before this trailer
/// 16  chunks u64           or the number of pools or artifacts
/// 24  crc32 u32            of all before it, from the header's first byte on
/// ```
pub mod end {
    #![allow(missing_docs)]
    pub const MAGIC: [u8; 8] = *b"CAIRNEND";
    pub const BYTES: usize = 8;
    pub const CHUNKS: usize = 16;
    pub const CRC: usize = 24;
    pub const LEN: usize = 28;
}
