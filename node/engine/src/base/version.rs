//! Engine behaviour versions. Each entry is replayed under its own version's rules.

/// The newest version this build supports. Each entry names the version it requires
/// ([`EntryHeader::engine_version`](cairn_protocol::op::EntryHeader)).
///
/// - 2 adds the operations that set the shard's clock and that let content fill the whole memory
///   limit.
/// - 3 preserves users on rollback ([`ROLLBACK_KEEPS_USERS`](crate::ROLLBACK_KEEPS_USERS)), supports operations
///   larger than a log record ([`ENGINE_VERSION_LARGE_OPS`](crate::ENGINE_VERSION_LARGE_OPS)), caps a consumer
///   group's entries read at the entries added, and numbers the fields of small hashes.
/// - 4 is [`ENGINE_V4`], and 5 is [`ENGINE_V5`].
pub const ENGINE_VERSION: u16 = ENGINE_V5;

/// The version activated by an upgrade operation in the log
/// ([`encode_upgrade`](crate::encode_upgrade)). Later entries follow its rules, listed in
/// `docs/internals/formats.md`; earlier entries replay unchanged.
pub const ENGINE_V4: u16 = 4;

/// The version that fences cluster operations. Its upgrade operation
/// ([`encode_upgrade_5`](crate::encode_upgrade_5)) also activates version 4's rules.
pub const ENGINE_V5: u16 = 5;

/// The version of entries that use no newer feature, so that older builds can apply them.
pub const ENGINE_VERSION_BASE: u16 = 1;

/// The version required by an entry that references a staged operation.
pub const ENGINE_VERSION_LARGE_OPS: u16 = 3;
