//! The pool file format: superblocks, extents, slab records, and the blocks inside slabs.
//!
//! ```text
//! 0          superblock copy 0 (4 KiB)
//! 1 MiB      superblock copy 1 (4 KiB)
//! 2 MiB      group 0: one extent of slab records, then 85 data extents of 2 MiB
//! 174 MiB    group 1: ...
//! ```
//! A group's record extent holds 24 KiB for each of its 85 data extents: two copies of 32 slab
//! records, 12 KiB each, so that the copies never share a 4 KiB page. Nothing else is at a computed
//! offset; all other blocks live in slabs and are found from the data root.
//!
//! Storage assumptions: writing a page rewrites its unchanged bytes as they were, and a tear
//! happens between 512-byte sectors (files) or 8-byte words (DAX), not inside.

/// Page size in bytes: the unit of persistence for page-cached files.
pub const PAGE: u64 = 4096;
/// Extent size in bytes: the unit in which a pool grows.
pub const EXTENT: u64 = 2 << 20;
/// Slab size in bytes. A slab holds blocks of one size class.
pub const SLAB: u64 = 64 << 10;
/// Slabs in an extent.
pub const SLABS_PER_EXTENT: u64 = EXTENT / SLAB;
/// Data extents in a group, after the extent with their slab records.
pub const GROUP_DATA_EXTENTS: u64 = EXTENT / RECORDS_PER_EXTENT_BYTES;
/// Size of an extent group, in bytes.
pub const GROUP: u64 = (GROUP_DATA_EXTENTS + 1) * EXTENT;
/// Offset of the first extent group.
pub const GROUPS_AT: u64 = EXTENT;

// ---------------------------------------------------------------- superblock

/// First bytes of a superblock.
pub const MAGIC: [u8; 8] = *b"CAIRNPL\x01";
/// The format this build writes, and the newest it reads.
pub const VERSION: u32 = 1;
/// Features an older build may ignore.
pub const COMPAT: u32 = 0;
/// Features that a build must support to open the pool.
pub const INCOMPAT: u32 = FULL_LIMIT
    | STREAMS
    | OVERFLOWING_KEYS
    | FIELD_TTLS
    | SHARDED
    | NEWER_STREAMS
    | DERIVED
    | JSON
    | NUMBERED_FIELDS
    | DATABASES
    | ARTIFACTS
    | ENGINE_V4
    | ENGINE_V5
    | PLACEHOLDER
    | ENGINE_V6;
/// Content may use the full memory limit. An older build would refuse writes that other replicas
/// accept.
pub const FULL_LIMIT: u32 = 1;
/// The data is sharded. An older build would serve only this pool's keys.
pub const SHARDED: u32 = 16;
/// The pool has held a stream, which an older build would treat as corruption.
pub const STREAMS: u32 = 2;
/// The pool has held a key, field or member that does not fit in a blob.
pub const OVERFLOWING_KEYS: u32 = 4;
/// The pool has held a hash field with a TTL.
pub const FIELD_TTLS: u32 = 8;
/// A stream entry was released by its consumer or given a producer id. An older build would treat
/// that metadata as corruption.
pub const NEWER_STREAMS: u32 = 32;
/// The pool has held derived data, which an older build would not keep up to date.
pub const DERIVED: u32 = 128;
/// The pool has held a JSON document, which an older build would treat as corruption.
pub const JSON: u32 = 256;
/// The pool has held a hash field with an insertion-order number, which an older build would treat
/// as corruption.
pub const NUMBERED_FIELDS: u32 = 512;
/// The pool has a table of databases, whose keys an older build would not see.
pub const DATABASES: u32 = 1024;
/// The pool has referenced an artifact, whose key an older build would treat as corruption.
pub const ARTIFACTS: u32 = 2048;
/// Entries follow the rules of engine version 4; an older build would apply them differently.
pub const ENGINE_V4: u32 = 4096;
/// Entries follow the rules of engine version 5.
pub const ENGINE_V5: u32 = 8192;
/// The data was discarded to make space for a full sync. An older build would serve the pool as
/// empty.
pub const PLACEHOLDER: u32 = 16384;
/// Entries follow the rules of engine version 6.
pub const ENGINE_V6: u32 = 32768;
/// Features that a build must support to write to the pool.
pub const RO_COMPAT: u32 = 0;

/// Offsets of the two superblock copies.
pub const SUPERBLOCK_AT: [u64; 2] = [0, 1 << 20];
/// Size of one superblock copy, in bytes.
pub const SUPERBLOCK: usize = 4096;

/// Offsets inside a superblock.
///
/// ```text
///    0  magic                8 B
///    8  version u32          12 compat u32      16 incompat u32     20 ro_compat u32
///   24  uuid                16 B
///   40  sequence u64        which copy is newer
///   48  epoch u64           of the data root
///   56  ceiling u64         no epoch above it has ever been used
///   64  root u64            offset of the root block, 0 = an empty pool
///   72  applied term u64    80  applied index u64
///   88  clock_ms u64        the shard's time
///   96  hash key            16 B
///  112  extents u64         data extents in the file
///  120  live bytes u64      of all blocks reachable from the root
///  128  snapshots u64       snapshot catalog, 0 = none
///  136  membership len u32  140 aborted range count u32
///  144  limit bytes u64     the shard's replicated memory limit, 0 = not set yet
///  152  reserved
/// 1024  membership          up to 1024 B, opaque to the store
/// 2048  aborted ranges      up to 64 of {after u64, up to and including u64}
/// 3072  reserved
/// 4092  crc32 of bytes 0..4092
/// ```
pub mod sb {
    #![allow(missing_docs)]
    pub const VERSION: usize = 8;
    pub const COMPAT: usize = 12;
    pub const INCOMPAT: usize = 16;
    pub const RO_COMPAT: usize = 20;
    pub const UUID: usize = 24;
    pub const SEQUENCE: usize = 40;
    pub const EPOCH: usize = 48;
    pub const CEILING: usize = 56;
    pub const ROOT: usize = 64;
    pub const APPLIED_TERM: usize = 72;
    pub const APPLIED_INDEX: usize = 80;
    pub const CLOCK_MS: usize = 88;
    pub const HASH_KEY: usize = 96;
    pub const EXTENTS: usize = 112;
    pub const LIVE_BYTES: usize = 120;
    pub const SNAPSHOTS: usize = 128;
    pub const MEMBERSHIP_LEN: usize = 136;
    pub const ABORTED_RANGE_COUNT: usize = 140;
    pub const LIMIT_BYTES: usize = 144;
    pub const MEMBERSHIP: usize = 1024;
    pub const MEMBERSHIP_MAX: usize = 1024;
    pub const ABORTED_RANGES: usize = 2048;
    pub const ABORTED_RANGES_MAX: usize = 64;
    pub const CRC: usize = 4092;
    const _: () = assert!(LIMIT_BYTES + 8 <= MEMBERSHIP);
    const _: () = assert!(MEMBERSHIP + MEMBERSHIP_MAX == ABORTED_RANGES);
    const _: () =
        assert!(ABORTED_RANGES + ABORTED_RANGES_MAX * 16 <= CRC && CRC + 4 == super::SUPERBLOCK);
}

// -------------------------------------------------------------- slab records

/// Size of a slab record, in bytes.
///
/// ```text
///  0  epoch u64        of the checkpoint that wrote it, 0 = never written
///  8  crc32 u32        of bytes 0..8 and 12..288
/// 12  class u8         index into CLASS_BYTES
/// 13  reserved
/// 16  epoch u64        repeated: a write torn between words leaves an epoch that was not
///                      checkpointed; corruption does not
/// 24  reserved
/// 32  bitmap           256 B, bit i = block i is live in that epoch
/// ```
pub const RECORD: usize = 288;
/// Offsets inside a slab record.
pub mod record {
    #![allow(missing_docs)]
    pub const EPOCH: usize = 0;
    pub const CRC: usize = 8;
    pub const CLASS: usize = 12;
    pub const EPOCH_AGAIN: usize = 16;
    pub const BITMAP: usize = 32;
    pub const BITMAP_BYTES: usize = 256;
    const _: () = assert!(BITMAP + BITMAP_BYTES == super::RECORD);
}
/// Slab records in a page; the rest of the page is reserved.
pub const RECORDS_PER_PAGE: u64 = PAGE / RECORD as u64;
/// Size of one copy of an extent's slab records, rounded up to whole pages.
pub const RECORD_COPY: u64 = SLABS_PER_EXTENT.div_ceil(RECORDS_PER_PAGE) * PAGE;
/// Size of both copies of an extent's slab records.
pub const RECORDS_PER_EXTENT_BYTES: u64 = 2 * RECORD_COPY;

const _: () = assert!(GROUP_DATA_EXTENTS == 85 && RECORD_COPY == 12 << 10);
const _: () = assert!(SLAB as usize / 32 <= record::BITMAP_BYTES * 8);

/// Returns the offset of data extent `extent`.
pub const fn extent_at(extent: u64) -> u64 {
    GROUPS_AT + extent / GROUP_DATA_EXTENTS * GROUP + (1 + extent % GROUP_DATA_EXTENTS) * EXTENT
}

/// Returns the data extent that contains `offset`, or `None` for superblocks and slab records.
pub const fn extent_of(offset: u64) -> Option<u64> {
    if offset < GROUPS_AT {
        return None;
    }
    let (group, within) = ((offset - GROUPS_AT) / GROUP, (offset - GROUPS_AT) % GROUP / EXTENT);
    if within == 0 { None } else { Some(group * GROUP_DATA_EXTENTS + within - 1) }
}

/// Returns the offset of a data extent's two copies of slab records.
pub const fn records_at(extent: u64) -> u64 {
    GROUPS_AT
        + extent / GROUP_DATA_EXTENTS * GROUP
        + extent % GROUP_DATA_EXTENTS * RECORDS_PER_EXTENT_BYTES
}

/// Returns the offset of one copy of a slab's record. `slab` is numbered across all data extents.
pub const fn record_at(slab: u64, copy: u64) -> u64 {
    let (extent, within) = (slab / SLABS_PER_EXTENT, slab % SLABS_PER_EXTENT);
    records_at(extent)
        + copy * RECORD_COPY
        + within / RECORDS_PER_PAGE * PAGE
        + within % RECORDS_PER_PAGE * RECORD as u64
}

/// Returns the file size needed for `extents` data extents.
pub const fn file_bytes(extents: u64) -> u64 {
    if extents == 0 { GROUPS_AT } else { extent_at(extents - 1) + EXTENT }
}

/// Bytes of data extents and their records that fit in a file of `file_bytes`.
pub const fn capacity_within(file_bytes: u64) -> u64 {
    let left = file_bytes.saturating_sub(GROUPS_AT);
    let last_group = (left % GROUP / EXTENT).saturating_sub(1);
    (left / GROUP * GROUP_DATA_EXTENTS + last_group) * (EXTENT + RECORDS_PER_EXTENT_BYTES)
}

// --------------------------------------------------------------- size classes

/// The block size of each class. Sizes grow by 8 bytes up to 256, then by about an eighth, and
/// include the exact sizes of fixed-size nodes. Each divides a slab with little waste.
pub const CLASS_BYTES: [u16; 67] = class_bytes();
/// Maximum block size, in bytes.
pub const BLOCK_MAX: usize = 16384;
const LARGE: [u16; 38] = [
    272, 304, 336, 376, 424, 472, 512, 528, 592, 664, 744, 832, 936, 1040, 1168, 1304, 1456, 1632,
    1820, 2048, 2256, 2520, 2848, 3088, 3448, 3640, 4096, 4680, 5040, 5456, 5952, 6552, 7280, 8192,
    9360, 10920, 13104, 16384,
];

const fn class_bytes() -> [u16; 67] {
    let mut out = [0u16; 67];
    let mut i = 0;
    while i < 29 {
        out[i] = 32 + 8 * i as u16;
        i += 1;
    }
    while i < 67 {
        out[i] = LARGE[i - 29] / 8 * 8;
        i += 1;
    }
    out
}

/// Class index by size in words of 8 bytes.
pub static CLASS_BY_WORDS: [u8; BLOCK_MAX / 8 + 1] = class_by_words();

const fn class_by_words() -> [u8; BLOCK_MAX / 8 + 1] {
    let mut out = [0u8; BLOCK_MAX / 8 + 1];
    let (mut words, mut class) = (0, 0);
    while words < out.len() {
        while (CLASS_BYTES[class] as usize) < words * 8 {
            class += 1;
        }
        out[words] = class as u8;
        words += 1;
    }
    out
}

const _: () = assert!(CLASS_BYTES[66] as usize == BLOCK_MAX);

// --------------------------------------------------------------------- blocks

/// Size of the header that starts every block.
///
/// ```text
///  0  birth u48      epoch in which the block was written
///  6  kind u8        block kind
///  7  aux u8         kind-specific
///  8  count u32      kind-specific
/// 12  crc32 u32      of the whole class size with these four as zeros, seeded with the offset's
///                    low half
/// ```
pub const HEADER: usize = 16;
/// Offset of a block's crc32.
pub const BLOCK_CRC: usize = 12;

/// Block kinds.
pub mod kind {
    #![allow(missing_docs)]
    /// The root of all databases.
    pub const ROOT: u8 = 1;
    /// Slots, upper level: 128 pointers.
    pub const SLOTS_HIGH: u8 = 2;
    /// Slots, lower level: 128 of {trie, key and TTL counts, bytes}.
    pub const SLOTS_LOW: u8 = 3;
    /// A trie directory.
    pub const DIRECTORY: u8 = 4;
    /// A trie leaf.
    pub const LEAF: u8 = 5;
    /// A key with its value.
    pub const BLOB: u8 = 6;
    /// A chunk of a large value.
    pub const CHUNK: u8 = 7;
    /// A B+tree leaf.
    pub const TREE_LEAF: u8 = 8;
    /// An inner B+tree node.
    pub const TREE_INNER: u8 = 9;
    /// A page of the list of dropped trees.
    pub const DROPPED: u8 = 10;
    /// A chunk of a list.
    pub const LIST_CHUNK: u8 = 11;
    /// The snapshot catalog.
    pub const CATALOG: u8 = 12;
    /// A snapshot.
    pub const SNAPSHOT: u8 = 13;
    /// A page that lists blocks retained only for snapshots.
    pub const KEPT: u8 = 14;
    /// Garbage from a dropped snapshot or a rollback.
    pub const GARBAGE: u8 = 15;
    /// Rows for the databases' derived data.
    pub const DERIVED: u8 = 16;
    /// The database table, with its totals.
    pub const TABLE: u8 = 17;
    /// The root block of a database.
    pub const DATABASE: u8 = 18;
    /// A state that several databases descend from.
    pub const FORK: u8 = 19;
}

/// Width of a pointer's offset. The upper 16 bits are its tag.
pub const OFFSET_BITS: u32 = 48;
/// Mask for the offset in a tagged pointer.
pub const OFFSET_MASK: u64 = (1 << OFFSET_BITS) - 1;
/// Mask of a 48-bit birth epoch.
pub const BIRTH_MASK: u64 = (1 << 48) - 1;

/// Root block: a row of words for each database, then the shard's own.
///
/// ```text
///  16 + 40 d   database d of 17: {slots, keys, keys with a TTL, bytes, expiry tree}
/// 696          dropped trees
/// 704          bit i: the shard's setting i is not its default
/// 712 + 8 i    setting i of 13, 0 where it is its default
/// 816          the table of databases, see `table`; bit d of the tag: database d has a root block
/// 824          derived data, see `derived`; 0 = nothing
/// ```
/// Settings are opaque to the store. They are stored here because they affect how operations are
/// applied, and so must travel with the data. Each database has an expiry tree of its own, so that
/// FLUSHDB and SWAPDB need not touch a key. Its entries are {expiry time, slot, hash, keys that
/// share these}; the time's top bit marks a hash's earliest field expiry. From engine version 4 on,
/// key expiry times are no longer listed there: see [`earliest`].
pub mod root {
    #![allow(missing_docs)]
    pub const DATABASES: usize = 17;
    pub const ROW_WORDS: usize = 5;
    /// Returns the word index of a database's row.
    pub const fn row(db: usize) -> usize {
        2 + db * ROW_WORDS
    }
    pub const SLOTS: usize = 0;
    pub const KEYS: usize = 1;
    pub const EXPIRES: usize = 2;
    /// Flag in the `EXPIRES` word, set once the expiry tree lists no keys.
    pub const UNLISTED: u64 = 1 << 63;
    pub const BYTES: usize = 3;
    pub const EXPIRY: usize = 4;
    pub const DROPPED: usize = 2 + DATABASES * ROW_WORDS;
    pub const SETTINGS_GIVEN: usize = DROPPED + 1;
    pub const SETTINGS: usize = SETTINGS_GIVEN + 1;
    pub const SETTINGS_MAX: usize = 13;
    pub const TABLE: usize = SETTINGS + SETTINGS_MAX;
    pub const DERIVED: usize = TABLE + 1;
    pub const LEN: usize = 832;
    const _: () = assert!((DERIVED + 1) * 8 == LEN);
}

/// Derived data, such as indexes: one row for each of the databases 0 to 15, laid out like the root
/// block's rows.
pub mod derived {
    #![allow(missing_docs)]
    use super::root::ROW_WORDS;

    pub const DATABASES: usize = 16;
    /// Returns the word index of a database's row.
    pub const fn row(db: usize) -> usize {
        2 + db * ROW_WORDS
    }
    pub const LEN: usize = row(DATABASES) * 8;
}

/// The table of databases: four B+trees, and sums over the databases that have no row in the root.
///
/// ```text
///  16  blocks         {table key -> root block or fork}
///  24  due            {ms, database}: maintenance is due at that time
///  32  unsettled      {table key}: pending background work
///  40  forks          how many were ever made
///  48  databases      56 snapshots      64 keys      72 keys with a TTL
///  80  content bytes  88 content bytes of derived data
///  96  members        {family u32 << 32 | group u32, member}: see `member_group`
/// 104  keys of the indexed named databases               112 those with a TTL
/// ```
/// The table ends at 96 until a tenant is indexed, which takes engine version 6. The
/// header's `count` is the number of bytes beyond 96.
///
/// A fork's table key is its serial number. A database's table key has the top bit set, its unit
/// from bit 48 on, the upper 18 bits of its family from bit 21 on, and its number in the family
/// below them.
pub mod table {
    #![allow(missing_docs)]
    pub const BLOCKS: usize = 2;
    pub const DUE: usize = 3;
    pub const UNSETTLED: usize = 4;
    pub const FORKS: usize = 5;
    pub const DATABASES: usize = 6;
    pub const SNAPSHOTS: usize = 7;
    pub const KEYS: usize = 8;
    pub const EXPIRES: usize = 9;
    pub const BYTES: usize = 10;
    pub const DERIVED_BYTES: usize = 11;
    pub const MEMBERS: usize = 12;
    pub const NAMED_KEYS: usize = 13;
    pub const NAMED_EXPIRES: usize = 14;
    pub const SHORT_LEN: usize = 96;
    pub const LEN: usize = 120;
    const _: () = assert!(MEMBERS * 8 == SHORT_LEN && (NAMED_EXPIRES + 1) * 8 == LEN);
}

/// The groups in the index of a tenant's members. A member without a name of its own is in the
/// group that is its owner's member number. A named database is in up to three.
pub mod member_group {
    /// Plus the binary logarithm of its number of keys, rounded down, if it has any.
    pub const KEYS: u64 = 1 << 21;
    /// The same for its keys with a TTL.
    pub const EXPIRES: u64 = KEYS + 64;
    /// Plus the hash of its name, modulo 2^30.
    pub const NAMES: u64 = 1 << 30;
    /// The end of all groups.
    pub const END: u64 = 1 << 31;
    const _: () = assert!(KEYS == cairn_protocol::database::MEMBERS);
}

/// The root block of a database, and a fork. Both begin with a state: rows and ancestry.
///
/// ```text
///  16  a row for the keys            56  a row for derived data; both are zero for the databases 0 to 15
///  96  table key of the parent fork  104 the parent's epoch; both are zero without a parent
/// 112  left: pages of dropped trees that the parent sees and this state does not
/// 120  unsorted: the same, with blocks among them that are newer than the parent
///
/// fork      128 children   136 the XOR of their table keys
/// database  header: aux = role, count = length of the name
///           128 number     136 due_ms, 0 = never      144 used_ms      152 created_ms   160 ttl_ms
///           168 limit bytes                           176 inherited bytes
///           184 content bytes of relatives u48, relatives u16
///           192 origin u24, next member u24, policy u8
///           200 snapshots to keep u16, branches at most u16, scheduled snapshots to keep u10, their period in seconds u22
///           208 name
/// tenant's  header: count = 48 + length of the name
///           208 bytes of its artifacts; in the first of the family: 216 those of the members 0 to 15
///           224 history: bytes at most    232 bytes as measured   240 bytes replaced    248 the same when measured
///           256 name
/// ```
/// In the row of a family from 16 on, a trie replaces the slots.
pub mod state {
    #![allow(missing_docs)]
    use super::root::ROW_WORDS;

    pub const KEYS_ROW: usize = 2;
    pub const DERIVED_ROW: usize = KEYS_ROW + ROW_WORDS;
    pub const PARENT: usize = DERIVED_ROW + ROW_WORDS;
    pub const PARENT_EPOCH: usize = PARENT + 1;
    pub const LEFT: usize = PARENT + 2;
    pub const UNSORTED: usize = PARENT + 3;

    pub const CHILDREN: usize = 16;
    pub const CHILDREN_XOR: usize = 17;
    pub const FORK_LEN: usize = 144;

    pub const NUMBER: usize = 16;
    pub const DUE_MS: usize = 17;
    pub const USED_MS: usize = 18;
    pub const CREATED_MS: usize = 19;
    pub const TTL_MS: usize = 20;
    pub const LIMIT_BYTES: usize = 21;
    pub const INHERITED_BYTES: usize = 22;
    pub const RELATIVES: usize = 23;
    pub const MEMBERS: usize = 24;
    pub const COUNTS: usize = 25;
    pub const LEN: usize = 208;
    pub const NAME_MAX: usize = 255;
    const _: () = assert!(UNSORTED + 1 == NUMBER && (COUNTS + 1) * 8 == LEN);

    pub const FILE_BYTES: usize = 26;
    pub const FAMILY_FILE_BYTES: usize = 27;
    pub const HISTORY: usize = 28;
    pub const TENANT_LEN: usize = 256;
    /// Maximum value of the block header's `count` field.
    pub const COUNT_MAX: usize = TENANT_LEN - LEN + NAME_MAX;
    const _: () = assert!(FILE_BYTES * 8 == LEN && (HISTORY + 4) * 8 == TENANT_LEN);
}

/// A database's two-level slot table, 128 x 128.
pub mod slots {
    #![allow(missing_docs)]
    pub const FANOUT: usize = 128;
    pub const HIGH_LEN: usize = super::HEADER + FANOUT * 8;
    /// Words of a slot's entry: {trie, keys u32 | keys with a TTL u32 << 32, bytes}.
    pub const ENTRY_WORDS: usize = 3;
    pub const LOW_LEN: usize = super::HEADER + FANOUT * ENTRY_WORDS * 8;
}

/// The earliest expiry time of the keys below a slot table, directory or leaf, stored in that
/// block's header.
///
/// The value has 36 bits: the high 8 are the header's `aux`, and the low 28 are the top bits of its
/// `count`. It is `NEVER - deadline_ms / 64`, clamped to at least 1, so that zero means no expiry.
pub mod earliest {
    #![allow(missing_docs)]
    pub const TICK_BITS: u32 = 6;
    /// Number of low bits of `count` that are not used for the expiry time.
    pub const OWN_BITS: u32 = 4;
    pub const OWN_MASK: u32 = (1 << OWN_BITS) - 1;
    pub const NEVER: u64 = (1 << (40 - OWN_BITS)) - 1;
    const _: () = assert!(super::trie::LEAF_ENTRIES <= OWN_MASK as usize);
}

/// Trie: directories of 2^k pointers, and leaves of 14 {hash tag u16, offset u48}.
///
/// In a pointer's tag, bits 0-1 give the target's kind (0 none, 1 leaf, 2 directory), and bits 2-5
/// a directory's k or a leaf's local depth. The local depth is the number of the directory's k bits
/// that the leaf's keys share, so 2^(k - depth) adjacent entries point to it (extendible hashing
/// within one node). The low bits of a leaf's `count` are its number of entries; see [`earliest`]
/// for the rest.
pub mod trie {
    #![allow(missing_docs)]
    pub const LEAF_ENTRIES: usize = 14;
    pub const LEAF_LEN: usize = super::HEADER + LEAF_ENTRIES * 8;
    pub const K_MAX: u32 = 6;
    pub const TO_LEAF: u64 = 1;
    pub const TO_DIRECTORY: u64 = 2;
    pub const fn directory_len(k: u32) -> usize {
        super::HEADER + (8 << k)
    }
    const _: () = assert!(LEAF_LEN == 128 && directory_len(K_MAX) == 528);
}

/// Elements of a stream's second list are {length u8 < 255, name, value}, or {255, length u16,
/// name, value}, and are sorted by name.
pub mod named {
    #![allow(missing_docs)]
    /// Length escape: a u16 length follows.
    pub const LONG: u8 = 255;
    /// Maximum length of a client-supplied name, which is stored in an element's name or value.
    pub const NAME_MAX: usize = super::blob::KEY_INLINE_MAX;
    /// Maximum combined length of name and value, so that an element is contiguous.
    pub const ELEMENT_MAX: usize = NAME_MAX + 1000;
    const _: () = assert!(super::HEADER + 16 + 3 + ELEMENT_MAX <= super::BLOCK_MAX);
}

/// Blob: a key and its value.
///
/// ```text
///  0  header; aux = type in bits 0-3, flags in bits 4-7
///  8  encoding u8, key length u8, inline value length u16    (the header's count)
/// 16  [deadline_ms u64]     flag DEADLINE
///     [key length u64]      flag LONG_KEY: the key length above is 0
///     [tree u64, length u64] flag NESTED, a string: the value is chunks below a tree
///     [tree u64, elements u64, bytes u64, order u64]
///                           flag NESTED, a collection: members or chunks, their accounted
///                           size, and a sorted set's order, the expiry tree of a hash's
///                           fields or a stream's second list
///     [bytes u64, 7 words]  flag NESTED, a stream: the second list's accounted size, and the
///                           engine's stream-wide metadata
///     key, value            no value with NESTED
/// ```
/// A collection without NESTED is packed into the value. A key longer than KEY_INLINE_MAX is
/// replaced by {tree u64, hash u64}: its chunk tree and its keyed hash.
///
/// A field of a small hash may have the type NUMBERED: a string of up to 255 bytes, whose number is
/// in bytes 8 and 11. The hash's own blob has the next number in the place of the inline value
/// length.
pub mod blob {
    #![allow(missing_docs)]
    pub const DEADLINE: u8 = 0x10;
    pub const LONG_KEY: u8 = 0x20;
    pub const NESTED: u8 = 0x40;
    pub const TYPE_MASK: u8 = 0x0f;
    pub const NUMBERED: u8 = 0x0f;
    /// The bits of a NUMBERED blob's `count` that are not used for the field's insertion-order
    /// number.
    pub const NON_NUMBER_MASK: u32 = 0x00ff_ff00;
    /// Maximum inline key length: a block minus all optional fields.
    pub const KEY_INLINE_MAX: usize = 15_000;
    /// Size of the fields that replace a longer key.
    pub const OVERFLOW_FIELDS: usize = 16;
    /// Maximum key length. The key and its operation must fit in one log record.
    pub const KEY_MAX: usize = 4_000_000;
    /// Maximum size of a packed collection, in bytes.
    pub const PACKED_MAX: usize = 1024;
    /// Maximum size of a set or sorted set stored as a table of integers, in bytes. Unlike
    /// [`PACKED_MAX`], this does not fit beside every key.
    pub const TABLE_MAX: usize = 4098;
    /// Size of an artifact key's value: its descriptor, zero-padded so that the blob falls in the
    /// [`ARTIFACT_BLOCK_BYTES`] size class.
    pub const ARTIFACT_VALUE_BYTES: usize = 9352;
    pub const ARTIFACT_BLOCK_BYTES: usize = 10920;
    const _: () = {
        let shortest = super::HEADER + ARTIFACT_VALUE_BYTES;
        let class = super::CLASS_BY_WORDS[shortest.div_ceil(8)];
        assert!(super::CLASS_BYTES[class as usize] as usize == ARTIFACT_BLOCK_BYTES);
        assert!(shortest + 16 + cairn_protocol::artifact::KEY_BYTES_MAX <= ARTIFACT_BLOCK_BYTES);
    };
    /// Size of a NESTED string's fields.
    pub const CHUNKS_FIELDS: usize = 16;
    /// Size of a NESTED collection's fields.
    pub const ROOTS_FIELDS: usize = 32;
    /// Engine-defined words of a NESTED stream.
    pub const STREAM_WORDS: usize = 7;
    /// Size of a NESTED stream's fields.
    pub const STREAM_FIELDS: usize = ROOTS_FIELDS + 8 + 8 * STREAM_WORDS;
    const _: () = assert!(super::HEADER + 16 + KEY_INLINE_MAX + STREAM_FIELDS <= super::BLOCK_MAX);
    const _: () = assert!(super::HEADER + 16 + KEY_INLINE_MAX + PACKED_MAX <= super::BLOCK_MAX);
}

/// Maximum payload of a chunk of a large value. The header's count holds the actual length.
pub const CHUNK_BYTES: usize = BLOCK_MAX - HEADER;
const _: () = assert!(CHUNK_BYTES == cairn_protocol::checksum::CHUNK_BYTES);

/// B+tree: nodes of 512 bytes, entries of K key words and V value words; an inner entry is the
/// smallest key below a child, the child's offset and the number of leaf entries below it.
pub mod btree {
    #![allow(missing_docs)]
    pub const NODE_LEN: usize = 512;
    pub const WORDS: usize = (NODE_LEN - super::HEADER) / 8;
    /// The `aux` of a small leaf, which can only be the root of a list (engine version 5).
    pub const SMALL: u8 = 1;
    pub const SMALL_LEN: usize = super::trie::directory_len(3);
}

/// List: a B+tree without keys, whose entries are chunks; a pointer's tag is the number of its
/// chunk's elements.
///
/// ```text
///  0  header; count = elements, aux = index into LENS
/// 16  start u16, end u16       byte range of the elements in the block
/// 20  listpack u16             bytes that those not in blobs would take in a listpack
/// 22  long u16                 elements in blobs
/// 24  blobs u64                accounted size of those blobs, in bytes
/// 32  elements, which can be read from either end, with free space on both sides:
///     {length u8 < 254, bytes, length u8}
///     {254, length u16, bytes, length u16, 254}
///     {255, blob u48, 255}     longer than INLINE_MAX
/// ```
pub mod list {
    #![allow(missing_docs)]
    pub const LEN: usize = 2048;
    /// Chunk sizes. From engine version 5, a short list's chunks can be smaller than `LEN`. These
    /// size classes hold other nodes too, so a write needs no further slabs in reserve.
    pub const LENS: [usize; 5] = [LEN, 1040, 528, 272, 128];
    pub const PLACE: usize = super::HEADER;
    pub const BLOBS: usize = PLACE + 8;
    pub const BODY: usize = BLOBS + 8;
    pub const CAPACITY: usize = LEN - BODY;
    /// Length escape: a u16 length follows.
    pub const MIDDLE: u8 = 254;
    /// Length escape: the element is in a blob.
    pub const LONG: u8 = 255;
    /// Maximum inline element length, so that a split chunk always has space for another element.
    pub const INLINE_MAX: usize = 1000;
    /// The limit for lists and documents from engine version 5. Longer elements can leave a third
    /// of a chunk unused, whereas a blob wastes at most an eighth.
    pub const COMPACT_INLINE_MAX: usize = 512;
    /// From this length on, two elements fill a chunk. They stay inline, and share a disk read.
    pub const PAIRED_MIN: usize = 940;
    const _: () = assert!(BODY == 32 && CAPACITY / 2 < 1 << 16);
    // A listpack adds up to four bytes of overhead per element.
    const _: () = assert!(INLINE_MAX + 6 <= CAPACITY / 2 && CAPACITY * 3 < 1 << 16);
}

/// A page of a drop list: {next u64, then count entries of {pointer, what u16, epoch u48}}. Blocks
/// born in or before the epoch belong to a fork, and are not freed.
pub mod dropped {
    #![allow(missing_docs)]
    pub const LEN: usize = 528;
    pub const ENTRIES: usize = (LEN - super::HEADER - 8) / 16;
    /// An upper slot table: 128 pointers to lower tables. This and the following kinds are the
    /// values of `what`.
    pub const SLOTS_HIGH: u64 = 1;
    /// A lower slot table.
    pub const SLOTS_LOW: u64 = 2;
    /// A trie of blobs.
    pub const KEYS: u64 = 3;
    /// A tree of chunks.
    pub const CHUNKS: u64 = 4;
    /// The expiry tree of a database or a hash.
    pub const EXPIRY: u64 = 5;
    /// A sorted set's order tree. Its members are in a separate trie of blobs.
    pub const ORDER: u64 = 6;
    /// A sequence of chunks: a list, or either of a stream's two lists.
    pub const LIST: u64 = 7;
    /// A chunk of a list with elements in blobs.
    pub const LIST_CHUNK: u64 = 8;
    /// A root abandoned by a rollback.
    pub const ROOT: u64 = 9;
    /// Pages of a dropped-tree list, with their trees.
    pub const PAGES: u64 = 10;
    /// A blob, freed together with the leaf that points to it.
    pub const BLOB: u64 = 11;
    /// A chunk of a large value, freed together with the node that points to it.
    pub const CHUNK: u64 = 12;
    /// A single block, excluding its children. The pointer's tag is its length.
    pub const BLOCK: u64 = 14;
    /// The table of databases.
    pub const TABLE: u64 = 15;
    /// The database table's tree of root blocks and forks.
    pub const STATES: u64 = 16;
    /// A root block or a fork.
    pub const STATE: u64 = 17;
    /// The database table's tree of due times.
    pub const DUE: u64 = 18;
    /// The database table's tree of pending background work.
    pub const UNSETTLED: u64 = 19;
    /// The pages of a drop list, excluding the trees that they list.
    pub const BARE_PAGES: u64 = 20;
    /// The database table's index of tenants' members.
    pub const MEMBERS: u64 = 21;
    /// Number of low bits that hold an entry's kind.
    pub const KIND_BITS: u32 = 16;
}

/// Snapshots, in blocks that no snapshot sees. The superblock points to the catalog.
///
/// ```text
/// catalog     16 newest snapshot u64   24 newest garbage u64   32 kept bytes u64
/// snapshot     8 name length           16 older snapshot u64   24 epoch u64    32 root u64
///             40 taken_ms u64          48 log index u64        56 live bytes u64
///             64 kept blocks u64       72 kept pages u64       80 name
/// kept page    8 how many              16 next page u64        24 offsets
/// garbage     16 older garbage u64     24 epoch u64            32 kept pages u64
///             40 alive up to u64       48 abandoned trees u64, pages of dropped trees
/// ```
/// A snapshot's aux is 1 when it was dropped but is still needed for garbage collection. A snapshot
/// retains the blocks that it sees and that died before the next one was taken, or until now if it
/// is the newest.
pub mod snapshot {
    #![allow(missing_docs)]
    pub const CATALOG_LEN: usize = 40;
    pub const NEWEST: usize = 2;
    pub const GARBAGE: usize = 3;
    pub const KEPT_BYTES: usize = 4;

    pub const LEN: usize = 80;
    pub const NAME_MAX: usize = 255;
    pub const OLDER: usize = 2;
    pub const EPOCH: usize = 3;
    pub const ROOT: usize = 4;
    pub const TAKEN_MS: usize = 5;
    pub const INDEX: usize = 6;
    pub const LIVE_BYTES: usize = 7;
    pub const KEPT: usize = 8;
    pub const PAGES: usize = 9;

    pub const PAGE_LEN: usize = 512;
    pub const PAGE_NEXT: usize = 2;
    pub const PAGE_ENTRIES: usize = (PAGE_LEN - 24) / 8;

    pub const DROPPED: u8 = 1;

    pub const GARBAGE_LEN: usize = 56;
    pub const GARBAGE_OLDER: usize = 2;
    pub const GARBAGE_EPOCH: usize = 3;
    pub const GARBAGE_PAGES: usize = 4;
    pub const GARBAGE_ALIVE: usize = 5;
    pub const GARBAGE_TREES: usize = 6;
    const _: () = assert!((PAGES + 1) * 8 == LEN && LEN + NAME_MAX <= super::BLOCK_MAX);
    const _: () = assert!((GARBAGE_TREES + 1) * 8 == GARBAGE_LEN);
    const _: () = assert!((KEPT_BYTES + 1) * 8 == CATALOG_LEN);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn classes_grow_and_fit_their_slab() {
        for pair in CLASS_BYTES.windows(2) {
            assert!(pair[0] < pair[1], "{pair:?}");
        }
        for bytes in CLASS_BYTES {
            assert_eq!(bytes % 8, 0);
            let left_over = SLAB as usize % bytes as usize;
            assert!(left_over * 16 < SLAB as usize, "class {bytes} wastes {left_over}");
        }
        for len in 1..=BLOCK_MAX {
            let class = CLASS_BYTES[CLASS_BY_WORDS[len.div_ceil(8)] as usize] as usize;
            assert!(class >= len);
        }
        for exact in
            [trie::LEAF_LEN, trie::directory_len(6), slots::HIGH_LEN, btree::NODE_LEN, list::LEN]
        {
            assert!(CLASS_BYTES.contains(&(exact as u16)), "{exact}");
        }
    }

    #[test]
    fn extents_and_records_do_not_overlap() {
        for extent in 0..400 {
            let at = extent_at(extent);
            assert_eq!(extent_of(at), Some(extent));
            assert_eq!(extent_of(at + EXTENT - 1), Some(extent));
            let last = extent * SLABS_PER_EXTENT + SLABS_PER_EXTENT - 1;
            let end = record_at(last, 1) + RECORD as u64;
            assert!(end <= records_at(extent) + RECORDS_PER_EXTENT_BYTES);
            assert_eq!(extent_of(records_at(extent)), None);
            assert_eq!(extent_of(end - 1), None);
            let (a, b) = (record_at(last, 0), record_at(extent * SLABS_PER_EXTENT, 1));
            assert_ne!(a / PAGE, b / PAGE, "copies never share a page");
        }
    }

    #[test]
    fn capacity_within_inverts_file_bytes() {
        for extents in 1..400 {
            let capacity = extents * (EXTENT + RECORDS_PER_EXTENT_BYTES);
            let less = (extents - 1) * (EXTENT + RECORDS_PER_EXTENT_BYTES);
            assert_eq!(capacity_within(file_bytes(extents)), capacity, "{extents}");
            assert_eq!(capacity_within(file_bytes(extents) - 1), less, "{extents}");
        }
        assert_eq!(capacity_within(0), 0);
    }
}
