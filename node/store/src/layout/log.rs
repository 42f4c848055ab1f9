//! The Raft log format: segment files `NNNNNN.seg` in `<dir>/log/`.
//!
//! Everything is little-endian; reserved bytes are zero. A segment is a header sector followed by
//! batches. A batch is one or more contiguous records made durable by one write. Bytes after the
//! last complete batch of the newest segment are meaningless: zeros in a new file, or stale data in
//! a recycled one.
//!
//! ```text
//! 0           512                                                     segment_bytes
//! +-----------+--------------+--------+-----------------+-- - - - - - -+
//! | header    | opening      | batch  | batch           | old bytes    |
//! | (sector)  | batch: marks | r r r  | r               |              |
//! +-----------+--------------+--------+-----------------+-- - - - - - -+
//! ```
//!
//! Storage assumptions: on files, 512-byte sector writes are atomic; if one tears anyway, its
//! checksum fails and the log refuses to open. In memory (tmpfs, DAX) only aligned 8-byte writes
//! are atomic, so a recycled segment's header is replaced in three steps, each durable before the
//! next: set the magic to "CAIRNOPN", write the rest, and restore the magic. A file with that magic
//! holds nothing needed, and is deleted at the next open.
//!
//! ## Segment header, 512 bytes
//! ```text
//!   0  magic "CAIRNLOG"
//!   8  version u16          | 10 reserved u16        | 12 compat u32
//!  16  incompat u32         | 20 ro_compat u32
//!  24  uuid [16]            of the log: files of two nodes never mix; salts the record checksums
//!  40  boot_id [16]         of the machine that opened this segment
//!  56  generation u64       0 = spare, never opened; else never reused
//!  64  segment_bytes u64    the file's length
//!  72  file_number u32      the NNNNNN of its own name | 76 prev_file u32
//!  80  prev_generation u64  the segment before this one, 0 = none
//!  88  prev_end u32         where that one's last batch ends | 92 prev_crc u32 of its last record
//!  96  first_live u64       generation of the oldest segment still needed
//! 104  reserved, zero
//! 508  crc32 u32            of bytes 0..508
//! ```
//!
//! ## Record header, 56 bytes, then the payload, then zeros to a multiple of 8
//! ```text
//!   0  crc32 u32        of bytes 4..56, seeded with the crc32 of uuid and generation
//!   4  payload_crc u32
//!   8  generation u64   of its segment: stale records never look valid
//!  16  durable_to u32   bytes of this segment known durable when this was written
//!  20  batch_end u32    where its batch ends
//!  24  prev_crc u32     the crc32 of the record before, across segments
//!  28  payload_len u32
//!  32  shard u32
//!  36  kind u8          | 37 flags u8      | 38 reserved u16
//!  40  term u64
//!  48  index u64
//! ```
//!
//! | kind | term, index | flags | payload |
//! |---|---|---|---|
//! | 1 normal, 2 membership, 3 blank | the entry's | `MOVED` | the entry's bytes |
//! | 4 vote | 0 | | opaque, at most [`MAX_VOTE_BYTES`] |
//! | 5 truncate | the last entry kept | `NOTHING` when none is | |
//! | 6 purge | the last entry purged | | `first_live` u64 once it is applied |
//! | 7 mark | 0 | | the shard's state, below; only in the opening batch |
//!
//! ## Sync marker, 16 bytes
//! Follows the last batch after each sync, until the next batch overwrites it. It is not synced
//! itself. Recovery thus knows that a defect before `durable_to` is no torn write.
//! ```text
//!   0  check u32        of `durable_to`, seeded like a record's checksum
//!   4  durable_to u32   bytes of this segment that are durable
//!   8  generation u64   of its segment
//! ```
//!
//! ## Payload of a mark
//! ```text
//!   0  present u8: bit 0 vote, bit 1 purged, bit 2 last | 1 reserved [7]
//!   8  first u64                    index of the first entry held, when there is one
//!  16  purged term u64, index u64
//!  32  last term u64, index u64
//!  48  the vote's bytes
//! ```

/// First bytes of every segment.
pub const MAGIC: [u8; 8] = *b"CAIRNLOG";
/// First bytes of a segment file whose header is being replaced.
pub const MAGIC_REPLACING: [u8; 8] = *b"CAIRNOPN";
/// The format this build writes, and the newest it reads.
pub const VERSION: u16 = 1;

/// Features an older build may ignore. None yet.
pub const COMPAT: u32 = 0;
/// Features a build must know to open the log at all. None yet.
pub const INCOMPAT: u32 = 0;
/// Features a build must know to write to the log. None yet.
pub const RO_COMPAT: u32 = 0;

/// The unit of atomic writes.
pub const SECTOR_BYTES: usize = 512;
/// Length of the segment header: one sector, so that a crash leaves the old one or the new one.
pub const HEADER_BYTES: usize = 512;
/// Length of a record header.
pub const RECORD_BYTES: usize = 56;
/// Length of a sync marker.
pub const SYNC_MARKER_BYTES: usize = 16;
/// Record alignment, in bytes.
pub const ALIGN: usize = 8;
/// Default segment length.
pub const SEGMENT_BYTES: u64 = 16 << 20;
/// Segment length on small devices: just enough for the largest entry.
pub const SMALL_SEGMENT_BYTES: u64 = 9 << 20;
/// Minimum segment length, used by tests.
pub const MIN_SEGMENT_BYTES: u64 = 4096;
/// Maximum segment length, limited by 32-bit offsets.
pub const MAX_SEGMENT_BYTES: u64 = 1 << 30;
/// Maximum record payload in a normal segment: 8 MiB plus slack for the caller's framing. Higher
/// layers stage anything larger in chunks.
pub const MAX_PAYLOAD_BYTES: usize = (8 << 20) + (64 << 10);

/// Returns the maximum record payload for segments of `segment_bytes`.
pub const fn max_payload_bytes(segment_bytes: u64) -> usize {
    match segment_bytes < SMALL_SEGMENT_BYTES {
        true => segment_bytes as usize / 2,
        false => MAX_PAYLOAD_BYTES,
    }
}

/// Maximum size of an encoded vote.
pub const MAX_VOTE_BYTES: usize = 256;
/// Length of a mark record's payload, excluding its vote.
pub const MARK_BYTES: usize = 48;
/// Length of a purge record's payload.
pub const PURGE_BYTES: usize = 8;

/// Offsets in the segment header.
pub mod header {
    /// Magic bytes.
    pub const MAGIC: usize = 0;
    /// Format version.
    pub const VERSION: usize = 8;
    /// Compatible feature bits.
    pub const COMPAT: usize = 12;
    /// Incompatible feature bits.
    pub const INCOMPAT: usize = 16;
    /// Feature bits that a writer must know.
    pub const RO_COMPAT: usize = 20;
    /// The log's UUID.
    pub const UUID: usize = 24;
    /// Boot id of the machine.
    pub const BOOT_ID: usize = 40;
    /// The segment's generation.
    pub const GENERATION: usize = 56;
    /// Length of the file.
    pub const SEGMENT_BYTES: usize = 64;
    /// Number in the file's name.
    pub const FILE_NUMBER: usize = 72;
    /// File number of the previous segment.
    pub const PREV_FILE: usize = 76;
    /// Generation of the previous segment.
    pub const PREV_GENERATION: usize = 80;
    /// End offset of the previous segment.
    pub const PREV_END: usize = 88;
    /// Checksum of the previous segment's last record.
    pub const PREV_CRC: usize = 92;
    /// Oldest generation still needed.
    pub const FIRST_LIVE: usize = 96;
    /// First reserved byte.
    pub const RESERVED: usize = 104;
    /// Checksum of the preceding header bytes.
    pub const CRC: usize = 508;
}

/// Offsets in a record header.
pub mod record {
    /// Checksum of the rest of the header.
    pub const CRC: usize = 0;
    /// Checksum of the payload.
    pub const PAYLOAD_CRC: usize = 4;
    /// Generation of the segment.
    pub const GENERATION: usize = 8;
    /// The segment's durable length when the record was written.
    pub const DURABLE_TO: usize = 16;
    /// End offset of the record's batch.
    pub const BATCH_END: usize = 20;
    /// Checksum of the previous record.
    pub const PREV_CRC: usize = 24;
    /// Length of the payload.
    pub const PAYLOAD_LEN: usize = 28;
    /// Shard ID.
    pub const SHARD: usize = 32;
    /// Record kind.
    pub const KIND: usize = 36;
    /// Flags.
    pub const FLAGS: usize = 37;
    /// Reserved.
    pub const RESERVED: usize = 38;
    /// Raft term.
    pub const TERM: usize = 40;
    /// Raft log index.
    pub const INDEX: usize = 48;
}

/// Kinds of records.
pub mod kind {
    /// An entry with operations.
    pub const NORMAL: u8 = 1;
    /// A membership change entry.
    pub const MEMBERSHIP: u8 = 2;
    /// An empty entry, with which a leader begins its term.
    pub const BLANK: u8 = 3;
    /// A vote.
    pub const VOTE: u8 = 4;
    /// Entries after an index are discarded.
    pub const TRUNCATE: u8 = 5;
    /// Entries up to an index are no longer needed.
    pub const PURGE: u8 = 6;
    /// A shard's log state at the start of the segment.
    pub const MARK: u8 = 7;
}

/// Entry flag: relocated from an older segment, so that segment can be freed.
pub const FLAG_MOVED: u8 = 1;
/// Truncate flag: all entries are discarded.
pub const FLAG_NOTHING: u8 = 2;
/// Truncate flag, set with `FLAG_NOTHING`: the shard has left this node, so its vote and purge
/// state are dropped too. Only a node with several shards writes it.
pub const FLAG_FORGOTTEN: u8 = 4;

/// Offsets and bits in the payload of a mark.
pub mod mark {
    /// Flags for the fields that are present.
    pub const PRESENT: usize = 0;
    /// Index of the first retained entry.
    pub const FIRST: usize = 8;
    /// ID of the last purged entry.
    pub const PURGED: usize = 16;
    /// ID of the last entry.
    pub const LAST: usize = 32;
    /// The vote.
    pub const VOTE: usize = 48;
    /// Set if the vote is present.
    pub const HAS_VOTE: u8 = 1;
    /// Set if the purged log ID is present.
    pub const HAS_PURGED: u8 = 2;
    /// Set if the last log ID is present.
    pub const HAS_LAST: u8 = 4;
}

const _: () = {
    assert!(HEADER_BYTES == SECTOR_BYTES && HEADER_BYTES.is_multiple_of(ALIGN));
    assert!(header::VERSION == header::MAGIC + MAGIC.len());
    assert!(header::INCOMPAT == header::COMPAT + 4 && header::RO_COMPAT == header::INCOMPAT + 4);
    assert!(header::UUID == header::RO_COMPAT + 4 && header::BOOT_ID == header::UUID + 16);
    assert!(header::GENERATION == header::BOOT_ID + 16);
    assert!(header::SEGMENT_BYTES == header::GENERATION + 8);
    assert!(header::FILE_NUMBER == header::SEGMENT_BYTES + 8);
    assert!(header::PREV_FILE == header::FILE_NUMBER + 4);
    assert!(header::PREV_GENERATION == header::PREV_FILE + 4);
    assert!(header::PREV_END == header::PREV_GENERATION + 8);
    assert!(header::PREV_CRC == header::PREV_END + 4 && header::FIRST_LIVE == header::PREV_CRC + 4);
    assert!(header::RESERVED == header::FIRST_LIVE + 8 && header::CRC + 4 == HEADER_BYTES);
    assert!(
        record::PAYLOAD_CRC == record::CRC + 4 && record::GENERATION == record::PAYLOAD_CRC + 4
    );
    assert!(record::DURABLE_TO == record::GENERATION + 8);
    assert!(record::BATCH_END == record::DURABLE_TO + 4);
    assert!(record::PREV_CRC == record::BATCH_END + 4);
    assert!(record::PAYLOAD_LEN == record::PREV_CRC + 4);
    assert!(record::SHARD == record::PAYLOAD_LEN + 4 && record::KIND == record::SHARD + 4);
    assert!(record::FLAGS == record::KIND + 1 && record::RESERVED == record::FLAGS + 1);
    assert!(record::TERM == record::RESERVED + 2 && record::INDEX == record::TERM + 8);
    assert!(RECORD_BYTES == record::INDEX + 8 && RECORD_BYTES.is_multiple_of(ALIGN));
    assert!(mark::PURGED == mark::FIRST + 8 && mark::LAST == mark::PURGED + 16);
    assert!(mark::VOTE == mark::LAST + 16 && mark::VOTE == MARK_BYTES);
    assert!(MAX_SEGMENT_BYTES < u32::MAX as u64 && MIN_SEGMENT_BYTES > HEADER_BYTES as u64);
    // The largest record must fit even if marks take a quarter of the segment.
    assert!((MAX_PAYLOAD_BYTES + RECORD_BYTES) as u64 <= SEGMENT_BYTES * 3 / 4 - 512);
};

/// Returns a record's stored length: header and payload, zero-padded to [`ALIGN`].
#[must_use]
pub const fn record_bytes(payload_len: usize) -> usize {
    (RECORD_BYTES + payload_len).next_multiple_of(ALIGN)
}
