//! Rows of the Cairn-specific commands.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, ChangedKeys, Effort, Flags, Group, KeyFlags, KeySpec, Merge, Reply,
    Shards, Space, Spec, Timing,
};

/// The Cairn version that introduced these commands.
const SINCE: &str = "0.1.0";

const NAME: Arg = Arg::value("name", ArgType::String);

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Snapshot, "cairn.snapshot", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cairn, SINCE)
        .summary("Groups the commands for snapshots of all databases.")
        .complexity("See each subcommand.")
        .help(help::SNAPSHOT),
    // A snapshot covers all databases, so these commands take no keys.
    Spec::write(
        Id::SnapshotCreate,
        "cairn.snapshot|create",
        3,
        Space::Tables,
        Effort::Short,
        Shards::AllAtomically,
    )
    .changes(ChangedKeys::Nothing)
    .within(Id::Snapshot)
    .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
    .reply(Reply::Simple)
    .about(Group::Cairn, SINCE)
    .summary("Takes a named snapshot of all databases.")
    .complexity("O(1)")
    .args(&[NAME]),
    Spec::write(
        Id::SnapshotDrop,
        "cairn.snapshot|drop",
        3,
        Space::Snapshot,
        Effort::Short,
        Shards::AllAtomically,
    )
    .changes(ChangedKeys::Nothing)
    .within(Id::Snapshot)
    .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
    .reply(Reply::Simple)
    .about(Group::Cairn, SINCE)
    .summary("Deletes a snapshot; its space is reclaimed in the background.")
    .complexity("O(N) where N is the number of snapshots")
    .args(&[NAME]),
    Spec::write(
        Id::SnapshotRollback,
        "cairn.snapshot|rollback",
        -3,
        Space::Tables,
        Effort::Short,
        Shards::AllAtomically,
    )
    .changes(ChangedKeys::Any)
    .within(Id::Snapshot)
    .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
    .reply(Reply::Simple)
    .about(Group::Cairn, SINCE)
    .summary("Rolls all data back to a snapshot.")
    .complexity("O(N) where N is the number of snapshots, whatever the data")
    .args(&[NAME, Arg::flag("droplater", "DROPLATER").optional()]),
    Spec::read(Id::SnapshotList, "cairn.snapshot|list", 2, Effort::Short, Shards::AllAtomically)
        .within(Id::Snapshot)
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Lists the snapshots, newest first.")
        .complexity("O(N) where N is the number of snapshots"),
    Spec::read(Id::SnapshotInfo, "cairn.snapshot|info", -2, Effort::Short, Shards::AllAtomically)
        .within(Id::Snapshot)
        .reply(Reply::Map)
        .about(Group::Cairn, SINCE)
        .summary("Describes one snapshot, or totals for all snapshots.")
        .complexity("O(N) where N is the number of snapshots")
        .args(&[NAME.optional()]),
    Spec::server(Id::SnapshotHelp, "cairn.snapshot|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Snapshot)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Raft, "cairn.raft", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cairn, SINCE)
        .summary("Groups the commands for Raft status and membership.")
        .complexity("See each subcommand.")
        .help(help::RAFT),
    Spec::server(Id::RaftStatus, "cairn.raft|status", 2, Timing::InOrder, Shards::Node)
        .within(Id::Raft)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .reply(Reply::Map)
        .about(Group::Cairn, SINCE)
        .summary("Returns this node's Raft state.")
        .complexity("O(N) where N is the number of members"),
    Spec::server(Id::RaftRemove, "cairn.raft|remove", -3, Timing::InOrder, Shards::All(Merge::Ok))
        .within(Id::Raft)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Permanently removes a member, given its ID or address.")
        .complexity("O(1)")
        .args(&[Arg::value("node", ArgType::String), Arg::flag("force", "FORCE").optional()]),
    Spec::server(Id::RaftHelp, "cairn.raft|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Raft)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Layout, "cairn.cluster", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cairn, SINCE)
        .summary("Groups the commands for sharding and replica placement.")
        .complexity("See each subcommand.")
        .help(help::LAYOUT),
    Spec::server(Id::LayoutStatus, "cairn.cluster|status", 2, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Bulk)
        .about(Group::Cairn, SINCE)
        .summary("Returns the placement of shards on nodes, as JSON.")
        .complexity("O(N) where N is the number of nodes and shards"),
    Spec::server(Id::LayoutShards, "cairn.cluster|shards", -3, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Reshards the data to the given number of shards, or automatically for `auto`.")
        .complexity("O(1) before the answer; then all keys that move are copied")
        .args(&[
            Arg::value("count", ArgType::String),
            Arg::value("db", ArgType::Integer).token("DATABASES").optional().multiple(),
        ]),
    Spec::server(Id::LayoutShardDb, "cairn.cluster|shard-db", 3, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Divides one of the databases 0 to 15 among all shards by hash slot.")
        .complexity("O(N) in the number of shards before the answer; then its keys are copied")
        .args(&[Arg::value("db", ArgType::Integer)]),
    Spec::server(Id::LayoutUnshardDb, "cairn.cluster|unshard-db", 3, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Moves a sharded database to one shard, where it becomes whole again.")
        .complexity("O(N) in the number of shards before the answer; then its keys are copied")
        .args(&[Arg::value("db", ArgType::Integer)]),
    Spec::server(Id::LayoutGroup, "cairn.cluster|group", -5, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("With `ADD`, keeps the keys with these names or `prefix*` on one shard; `REMOVE` ends that.")
        .complexity("O(N) in the number of shards before the answer; then the keys are copied")
        .args(&[
            Arg::value("action", ArgType::String),
            Arg::value("db", ArgType::Integer),
            Arg::value("pattern", ArgType::String).multiple(),
        ]),
    Spec::server(Id::LayoutReplicas, "cairn.cluster|replicas", 3, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Changes how many replicas each shard has.")
        .complexity("O(1) before the answer; then replicas are copied")
        .args(&[Arg::value("count", ArgType::Integer)]),
    Spec::server(Id::LayoutDrain, "cairn.cluster|drain", 3, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Moves all replicas off a node, given its ID or address.")
        .complexity("O(1) before the answer; then replicas are copied")
        .args(&[Arg::value("node", ArgType::String)]),
    Spec::server(Id::LayoutUndrain, "cairn.cluster|undrain", 3, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Allows replicas on a drained node again.")
        .complexity("O(1)")
        .args(&[Arg::value("node", ArgType::String)]),
    Spec::server(Id::LayoutMove, "cairn.cluster|move", 5, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Moves a shard's replica to another node.")
        .complexity("O(1) before the answer; then the replica is copied")
        .args(&[
            Arg::value("shard", ArgType::Integer),
            Arg::value("from", ArgType::String),
            Arg::value("to", ArgType::String),
        ]),
    Spec::server(Id::LayoutDiscard, "cairn.cluster|discard", -3, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Gives up the keys of lost shards, and replaces them with empty shards.")
        .complexity("O(N) where N is the number of shards")
        .args(&[Arg::value("shard", ArgType::Integer).multiple()]),
    Spec::server(Id::LayoutAcceptCopies, "cairn.cluster|accept-copies", 2, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Lets members vote that were started from copied directories.")
        .complexity("O(N) where N is the number of replicas"),
    Spec::server(Id::LayoutHelp, "cairn.cluster|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Layout)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Backup, "cairn.backup", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cairn, SINCE)
        .summary("Groups the commands that `cairn backup` uses.")
        .complexity("See each subcommand.")
        .help(help::BACKUP),
    Spec::server(Id::BackupBegin, "cairn.backup|begin", 2, Timing::InOrder, Shards::Node)
        .within(Id::Backup)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Map)
        .about(Group::Cairn, SINCE)
        .summary(
            "Starts a point-in-time backup on this connection, and describes it.",
        )
        .complexity("O(1)"),
    Spec::server(Id::BackupNext, "cairn.backup|next", 2, Timing::InOrder, Shards::Node)
        .within(Id::Backup)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Bulk)
        .about(Group::Cairn, SINCE)
        .summary("Returns the backup's next chunk of up to a megabyte, or null at the end.")
        .complexity("O(N) where N is the number of bytes"),
    Spec::server(Id::BackupEnd, "cairn.backup|end", 2, Timing::InOrder, Shards::Node)
        .within(Id::Backup)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Releases this connection's backup.")
        .complexity("O(1)"),
    Spec::server(Id::BackupHelp, "cairn.backup|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Backup)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::BackupCall, "cairn.backup|call", 3, Timing::InOrder, Shards::Node)
        .within(Id::Backup)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Bulk)
        .about(Group::Cairn, SINCE)
        .summary("Serves an internal request of `cairn backup`.")
        .complexity("O(N) where N is the number of bytes")
        .args(&[Arg::value("request", ArgType::String)]),
    Spec::server(Id::BackupForget, "cairn.backup|forget", 2, Timing::InOrder, Shards::Node)
        .within(Id::Backup)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Simple)
        .about(Group::Cairn, SINCE)
        .summary("Makes all nodes stop reporting the age of past backups.")
        .complexity("O(N) where N is the number of nodes"),
    Spec::server(Id::Erase, "cairn.erase", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cairn, SINCE)
        .summary("Groups the commands that `cairn db erase` uses.")
        .complexity("See each subcommand.")
        .help(help::ERASE),
    Spec::server(Id::EraseHolders, "cairn.erase|holders", -3, Timing::InOrder, Shards::Node)
        .within(Id::Erase)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Lists the snapshots, branches and databases that hold a database's data, or some of its keys.")
        .complexity("O(N) where N is the number of snapshots times the number of keys")
        .args(&[
            Arg::value("db", ArgType::String),
            Arg::value("key", ArgType::String).optional().multiple(),
        ]),
    Spec::server(Id::EraseWipe, "cairn.erase|wipe", -3, Timing::InOrder, Shards::Node)
        .within(Id::Erase)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Advances the wipe of deleted data from all nodes' files, and lists what it still waits for.")
        .complexity("O(N) where N is the number of nodes")
        .args(&[Arg::value("id", ArgType::Integer), Arg::value("db", ArgType::String).optional()]),
    Spec::server(Id::EraseHelp, "cairn.erase|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Erase)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::DelPrefix, "cairn.delprefix", 2, Timing::InOrder, Shards::Node)
        .flags(Flags::WRITE.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
        .reply(Reply::Integer)
        .about(Group::Cairn, SINCE)
        .for_tenants(false)
        .summary("Deletes the selected database's keys that start with a prefix, in small steps, and counts them.")
        .complexity("O(N) where N is the number of keys in the database")
        .args(&[Arg::value("prefix", ArgType::String)]),
    Spec::server(Id::Map, "cairn.map", 2, Timing::InOrder, Shards::One)
        .flags(Flags::READONLY.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .acl(Categories::STRING)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .about(Group::Cairn, SINCE)
        .for_tenants(false)
        .summary("Returns the length of a string or an artifact, and passes a read-only descriptor of its bytes.")
        .complexity("O(N) for the first reader of a string, where N is the length; else O(1)")
        .args(&[Arg::key("key", 0)]),
];
