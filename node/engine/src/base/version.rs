//! Engine behaviour versions. Each entry is replayed under its own version's rules.

/// The newest version this build supports. Each entry names the version it requires
/// ([`EntryHeader::engine_version`](cairn_protocol::op::EntryHeader)).
///
/// - 2 adds the operations that set the shard's clock and that let content fill the whole memory
///   limit.
/// - 3 preserves users on rollback ([`KEEPS_USERS`](crate::KEEPS_USERS)), supports operations
///   larger than a log record ([`LONG_OPERATIONS`](crate::LONG_OPERATIONS)), caps a consumer
///   group's entries read at the entries added, and numbers the fields of small hashes.
/// - 4 is [`FOURTH_ENGINE`], and 5 is [`FIFTH_ENGINE`].
pub const ENGINE_VERSION: u16 = FIFTH_ENGINE;

/// The version activated by an upgrade operation in the log
/// ([`encode_upgrade`](crate::encode_upgrade)). Later entries follow its rules, listed in
/// `pool-format.md`; earlier entries replay unchanged.
pub const FOURTH_ENGINE: u16 = 4;

/// The version that fences cluster operations. Its upgrade operation
/// ([`encode_upgrade_5`](crate::encode_upgrade_5)) also activates version 4's rules.
pub const FIFTH_ENGINE: u16 = 5;

/// The version of entries that use no newer feature, so that older builds can apply them.
pub const ENGINE_VERSION_USUAL: u16 = 1;

/// The version required by an entry that references a staged operation.
pub const LONG_OPERATIONS: u16 = 3;
