//! The bytes of a backup: the pools of one moment, in a file or a stream that stands on its own.
//!
//! Version 1 is one pool as of one commit:
//! ```text
//! header                 256 B
//! the pool's head        as it travels to another node: [`super::transfer::head`]
//! for each chunk:        length u32, the chunk: [`super::transfer::chunk`]
//! 0 u32                  no more chunks
//! end                     28 B
//! ```
//! Version 2 is data that are spread over several shards:
//! ```text
//! header                 256 B
//! for each shard:        its number u32, rising; its pool, as in version 1, with the same id
//! end                     28 B
//! ```
//! Commits of several pools have no common moment. So each of them but the first shard's, which holds
//! no data, has that moment as a snapshot named [`moment`], and is to be brought back to it.
//!
//! Version 3 is data with artifacts:
//! ```text
//! header                 256 B
//! the pools              a whole backup of version 1 or 2, with the same id
//! for each artifact:     its description, 28 B; its bytes
//! end                     28 B
//! ```
//!
//! The header is as long in every version, and its first 96 bytes mean the same, so that a build
//! can say whose backup it does not read. Little-endian, reserved bytes zero.

/// The newest format that this build writes and reads.
pub const VERSION: u32 = WITH_ARTIFACTS;
/// That of one pool.
pub const ONE: u32 = 1;
/// That of several.
pub const SEVERAL: u32 = 2;
/// That of pools with their artifacts.
pub const WITH_ARTIFACTS: u32 = 3;
/// Features that a build must know to read a backup. Those that it need not know stand in `compat`.
pub const INCOMPAT: u64 = 0;

/// How the snapshots begin that backups take. No client's has such a name.
pub const MOMENTS: &[u8] = b"\0backup:";

/// The snapshot that holds the moment of the backup with that id.
pub fn moment(id: &[u8; 16]) -> Vec<u8> {
    let id = u128::from_be_bytes(*id);
    [MOMENTS, format!("{id:032x}").as_bytes()].concat()
}

/// What stands first.
///
/// ```text
///   0  magic                8 B
///   8  version u32          12 crc32 u32 of these 256 bytes, with these four as zeros
///  16  compat u64           24 incompat u64
///  32  written by          48 B of text, zeros behind it: the build
///  80  id                  16 B, drawn for each backup
///  96  begun at u64        ms since 1970, by the clock of the node that was asked
/// 104  applied term u64   112 applied index u64: the last log entry in it
/// 120  clock ms u64        the shard's time at that entry; of several the first shard's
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

/// What stands last: without it a backup was cut short.
///
/// ```text
///  0  magic                8 B
///  8  bytes u64            before this end
/// 16  chunks u64           or, around several pools or artifacts, how many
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
