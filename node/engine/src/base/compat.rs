//! The engine versions, and which of them governs an operation.
//!
//! Code that differs between versions names a [`Rule`](cairn_protocol::compat::Rule):
//!
//! - `store.supports(rule)` holds once the log has upgraded the shard.
//! - `cx.supports(rule)`, in a write, follows the entry's own version until the upgrade to version
//!   4. Code without a context is passed that version, and calls `Rule::is_in`.
//!
//! The two differ for a version 4 entry that precedes the upgrade, so replacing one with the other
//! changes how existing logs replay.

pub use cairn_protocol::compat::ENGINE_VERSION_OLDEST;

/// The newest version this build supports. Each entry names the version it requires
/// ([`EntryHeader::engine_version`](cairn_protocol::op::EntryHeader)).
pub const ENGINE_VERSION: u16 = ENGINE_V6;

/// The version activated by an upgrade operation in the log
/// ([`encode_upgrade`](crate::encode_upgrade)). Later entries follow its rules, listed in
/// [`Rule`](cairn_protocol::compat::Rule); earlier entries replay unchanged.
pub const ENGINE_V4: u16 = 4;

/// The version that fences cluster operations. Its upgrade operation
/// ([`encode_upgrade_5`](crate::encode_upgrade_5)) also activates version 4's rules.
pub const ENGINE_V5: u16 = 5;

/// The version that [`encode_upgrade_6`](crate::encode_upgrade_6) activates, with the rules of all
/// earlier ones.
pub const ENGINE_V6: u16 = 6;

/// The version of a pool that has applied no entry.
pub(crate) const ENGINE_VERSION_BASE: u16 = 1;
