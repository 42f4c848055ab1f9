//! Versions of the engine's behaviour. An entry is replayed by the rules of its own.

/// The newest behaviour that this build knows; entries name the one that they need
/// ([`EntryHeader::engine_version`](cairn_protocol::op::EntryHeader)).
///
/// 2 knows the operations that set the shard's clock, and that have the memory limit admit content up to
/// itself. 3 leaves users as they are when the data are rolled back ([`KEEPS_USERS`](crate::KEEPS_USERS)), takes
/// operations that are too long for a record of the log ([`LONG_OPERATIONS`](crate::LONG_OPERATIONS)), has no
/// group of a stream count as having read more than was added, and numbers the fields of small hashes. 4 is
/// [`FOURTH_ENGINE`], and 5 is [`FIFTH_ENGINE`].
pub const ENGINE_VERSION: u16 = FIFTH_ENGINE;

/// The version that begins with a switch in the log ([`encode_upgrade`](crate::encode_upgrade)). Every entry after the
/// switch follows its rules, and every entry before it replays as it did. `pool-format.md` lists those rules.
pub const FOURTH_ENGINE: u16 = 4;

/// The version that fences cluster operations. It begins with a switch too
/// ([`encode_upgrade_5`](crate::encode_upgrade_5)), which also brings the rules of version 4.
pub const FIFTH_ENGINE: u16 = 5;

/// What every entry needs that has nothing newer in it, so that older builds apply it too.
pub const ENGINE_VERSION_USUAL: u16 = 1;

/// The engine version that an entry asks for which names a stage.
pub const LONG_OPERATIONS: u16 = 3;
