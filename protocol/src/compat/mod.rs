//! What each engine version changed.
//!
//! Replicas must apply an entry identically, whatever their build and whenever they replay it. Code
//! whose behaviour changed therefore keeps both variants, and chooses by naming a [`Rule`], never
//! by comparing versions. New commands have their version in the command table instead.

pub mod newer_syntax;

/// The oldest engine version under which entries are proposed. Earlier ones are only replayed.
pub const ENGINE_VERSION_OLDEST: u16 = 5;

/// A behaviour that an engine version introduced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    // Version 2.
    /// Content may fill the whole memory limit.
    FullLimit,
    /// A key, field or member need not fit in its blob.
    LongKeys,
    /// RESTORE accepts the payloads of Redis 7.4, whose hash fields can have TTLs.
    RestoreFieldTtls,

    // Version 3.
    /// A consumer group's `entries-read` is capped at the number of entries added, and is
    /// recomputed if unread entries were trimmed.
    EntriesReadCap,
    /// There are databases beyond the standard 16.
    ExtendedDatabases,
    /// Operations larger than a log record are staged, and an entry references them.
    LargeOps,
    /// Small hashes preserve their field order in tree form too.
    OrderedFields,
    /// RESTORE accepts JSON documents.
    RestoreJson,
    /// A rollback preserves the cluster's users instead of restoring the snapshot's.
    RollbackKeepsUsers,

    // Version 4.
    /// An entry can abort an earlier operation that no replica could apply.
    AbortedOps,
    /// JSON.MSET applies a key's values together instead of copying the document for each.
    BatchedJsonMset,
    /// A backfill batch is limited by its size and by free space.
    BoundedBackfill,
    /// Index growth is forecast and bounded. A key that exceeds the bound is left unindexed.
    BoundedIndexing,
    /// A branch keeps its starting state as a merge base. A migrating database keeps its expired
    /// keys, because merges need them.
    BranchBases,
    /// Databases and branches can have names, and shards allocate family numbers.
    DatabaseNames,
    /// Operations can carry request IDs. Their dedup records do not count towards the memory limit.
    Deduplication,
    /// FT.DROPINDEX accepts an index whose definition cannot be parsed.
    DropUnreadableIndex,
    /// Expiry times are stored in the trie instead of the expiry tree.
    ExpiryInTrie,
    /// An index definition can have FILTER, LANGUAGE_FIELD, SCORE_FIELD, Chinese and synonyms.
    IndexOptions,
    /// Only the shard that owns a database runs clients' commands on its indexes.
    IndexOwnership,
    /// A database can be deleted or expire while keeping its settings, such as its TTL and memory
    /// limit.
    KeepDatabaseRules,
    /// The internal prefix of a group's or consumer's name does not count towards its length limit.
    LongGroupNames,
    /// New indexes pack their postings.
    PackedPostings,
    /// RESTORE accepts vector sets, suggestions and JSON documents in CBOR.
    RestoreModuleTypes,
    /// CAIRN.DB SET accepts SCHEDULE.
    ScheduledSnapshots,
    /// FT.ALTER writes `SCHEMA ADD` into the stored definition before a field whose name could be
    /// mistaken for an option.
    SeparatedAlter,
    /// The indexes of snapshots are always updated and backfilled.
    SnapshotIndexes,
    /// XREADGROUP accepts MAXCOUNT and MAXSIZE.
    StreamReplyLimits,
    /// New indexes tokenize text as Unicode.
    UnicodeText,
    /// Snapshot and branch numbers are never reused.
    UniqueMemberNumbers,
    /// Memory limits are checked, with a margin, before a write's first change instead of at each
    /// change.
    WriteAdmission,

    // Version 5.
    /// New vector sets also store their attributes in columns.
    AttributeColumns,
    /// Small sets and sorted sets of integers are stored as tables, streams store repeated field
    /// names once, and short lists use small blocks.
    CompactEncodings,
    /// Names of databases and branches can contain Unicode text and most punctuation.
    ExtendedNames,
    /// The steps of a cluster operation require a fencing token.
    Fencing,
    /// The leader merges an idle index's segments, in any number.
    SegmentConsolidation,
    /// The margin and the size bounds of writes follow the node's memory instead of the shard's
    /// limit. Imports bypass the limit, and can carry access metadata.
    SharedLimit,
    /// Tenants can have named databases.
    TenantDatabases,
    /// Deleting a tenant requires its family number to match.
    TenantDeleteByNumber,
    /// Large values migrate as patches, and do not expire on the target until it owns them.
    ValuePatches,

    // Version 6.
    /// The indexes of a sharded database change only in cluster operations.
    AtomicDefinitions,
    /// Database 0 and sharded databases can have a quota and a policy, and names can have defaults.
    DatabasePolicies,
    /// A consumer group stops counting `entries-read` when it skips a deleted entry.
    EntriesReadAfterGap,
    /// Signed operations are recorded in the event log.
    EventLog,
    /// A snapshot or branch can take its keys from a relative, and its time from the client.
    ForkFromRelative,
    /// The cluster's settings are exempt from the memory limit.
    ExemptSettings,
    /// RESTORE and merges keep a stream's producers, NACKed entries and consumers' active times.
    FullStreamState,
    /// Keys can belong to [groups](crate::slot_map::KeyGroups), which have their own units.
    KeyGroups,
    /// The database table indexes a tenant's members, which an older build would not maintain.
    MemberIndex,
    /// The winner of a merge conflict supplies all keys of a LangGraph thread, item or file.
    MergeUnits,
    /// A page of postings is renamed when it loses its first list, so that no deleted term stays.
    RenamedPostingPages,
    /// A rollback restores the merge bases of the database's branches.
    RollbackRestoresBases,
    /// `POLICY noeviction` protects a family from the node's policy too.
    ProtectedFamilies,
    /// Clients get cursors below 2^53.
    ShortCursors,
    /// A tenant's KEEP limit rejects a snapshot instead of dropping the oldest.
    TenantSnapshotQuota,
}

impl Rule {
    /// Returns the engine version that introduced the rule. It never changes, because logs depend
    /// on it.
    #[must_use]
    #[inline(always)]
    pub const fn since(self) -> u16 {
        match self {
            Rule::FullLimit | Rule::LongKeys | Rule::RestoreFieldTtls => 2,
            Rule::EntriesReadCap
            | Rule::ExtendedDatabases
            | Rule::LargeOps
            | Rule::OrderedFields
            | Rule::RestoreJson
            | Rule::RollbackKeepsUsers => 3,
            Rule::AbortedOps
            | Rule::BatchedJsonMset
            | Rule::BoundedBackfill
            | Rule::BoundedIndexing
            | Rule::BranchBases
            | Rule::DatabaseNames
            | Rule::Deduplication
            | Rule::DropUnreadableIndex
            | Rule::ExpiryInTrie
            | Rule::IndexOptions
            | Rule::IndexOwnership
            | Rule::KeepDatabaseRules
            | Rule::LongGroupNames
            | Rule::PackedPostings
            | Rule::RestoreModuleTypes
            | Rule::ScheduledSnapshots
            | Rule::SeparatedAlter
            | Rule::SnapshotIndexes
            | Rule::StreamReplyLimits
            | Rule::UnicodeText
            | Rule::UniqueMemberNumbers
            | Rule::WriteAdmission => 4,
            Rule::AttributeColumns
            | Rule::CompactEncodings
            | Rule::ExtendedNames
            | Rule::Fencing
            | Rule::SegmentConsolidation
            | Rule::SharedLimit
            | Rule::TenantDatabases
            | Rule::TenantDeleteByNumber
            | Rule::ValuePatches => 5,
            Rule::EventLog | Rule::ForkFromRelative => 6,
            Rule::EntriesReadAfterGap | Rule::FullStreamState | Rule::KeyGroups => 6,
            Rule::AtomicDefinitions
            | Rule::DatabasePolicies
            | Rule::ExemptSettings
            | Rule::MemberIndex
            | Rule::MergeUnits
            | Rule::ProtectedFamilies
            | Rule::RenamedPostingPages
            | Rule::RollbackRestoresBases
            | Rule::ShortCursors
            | Rule::TenantSnapshotQuota => 6,
        }
    }

    /// Whether `engine_version` includes the rule.
    #[must_use]
    #[inline(always)]
    pub const fn is_in(self, engine_version: u16) -> bool {
        engine_version >= self.since()
    }
}
