//! Rows of the database management commands.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::secrets::Secret;
use crate::command::spec::{
    Arg, ArgType, Categories, ChangedKeys, Effort, Flags, Group, KeyFlags, KeySpec, Merge, Reply,
    Shards, Space, Spec, Timing,
};

/// The Cairn version that introduced these commands.
const SINCE: &str = "0.1.0";

const NAME: Arg = Arg::value("name", ArgType::String);
const SNAPSHOT: Arg = NAME.token("SNAPSHOT");
const DATABASE: Arg = Arg::value("db", ArgType::String);
const OTHER: Arg =
    Arg::one_of("other", &[SNAPSHOT, DATABASE.token("DB"), Arg::flag("base", "BASE")]);
const NUMBER: Arg = Arg::value("count", ArgType::Integer);
const CURSOR: Arg = Arg::value("cursor", ArgType::Integer);
const COUNT: Arg = NUMBER.token("COUNT").optional();
const TTL: Arg = Arg::value("milliseconds", ArgType::Integer).token("TTL").optional();
const MAXMEMORY: Arg = Arg::value("bytes", ArgType::Integer).token("MAXMEMORY").optional();
const POLICY: Arg = Arg::value("policy", ArgType::String).token("POLICY").optional();
const FROM: Arg = Arg::block("from", &[DATABASE, Arg::value("made-ms", ArgType::Integer)])
    .token("FROM")
    .optional();
const FAMILY_COMPLEXITY: &str =
    "O(N) where N is the number of snapshots and branches, whatever the data";

const fn db_subcommand(row: Spec) -> Spec {
    let row = row.within(Id::Db).acl(Categories::KEYSPACE);
    row.about(Group::Cairn, SINCE).complexity(FAMILY_COMPLEXITY)
}

const fn read(id: Id, name: &'static str, arity: i16, effort: Effort) -> Spec {
    db_subcommand(Spec::read(id, name, arity, effort, Shards::One))
}

/// Builds the row of a database management write. Scripts may not call these, because scripts run
/// speculatively and cannot snapshot a database.
const fn write(id: Id, name: &'static str, arity: i16, changes: ChangedKeys) -> Spec {
    let row = Spec::write(id, name, arity, Space::Family, Effort::Keys, Shards::One);
    db_subcommand(row).changes(changes).flags(Flags::NOSCRIPT).reply(Reply::Simple)
}

const fn defaults(id: Id, name: &'static str, arity: i16) -> Spec {
    db_subcommand(Spec::server(id, name, arity, Timing::InOrder, Shards::Node))
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .complexity("O(N) where N is the number of patterns and shards")
}

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Once, "cairn.once", -1, Timing::InOrder, Shards::Node)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::CONNECTION)
        .reply(Reply::Integer)
        .about(Group::Cairn, SINCE)
        .summary(
            "Executes a command exactly once across retries; without arguments, returns the \
               time.",
        )
        .complexity("That of the command")
        .args(&[Arg::block(
            "request",
            &[
                Arg::value("id", ArgType::String),
                Arg::value("time", ArgType::String),
                Arg::value("command", ArgType::String),
                Arg::value("argument", ArgType::String).optional().multiple(),
            ],
        )
        .optional()]),
    Spec::server(Id::In, "cairn.in", -3, Timing::InOrder, Shards::Node)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::CONNECTION)
        .secrets(&[Secret::OfCommand(2)])
        .about(Group::Cairn, SINCE)
        .summary("Executes one command in another database, or reads one of its snapshots.")
        .complexity("That of the command")
        .args(&[
            DATABASE,
            NAME.token("AT").optional(),
            Arg::value("command", ArgType::String),
            Arg::value("argument", ArgType::String).optional().multiple(),
        ]),
    Spec::server(Id::Db, "cairn.db", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cairn, SINCE)
        .summary("Groups the commands that manage the selected database.")
        .complexity("See each subcommand.")
        .help(help::DB),
    write(Id::DbSnapshot, "cairn.db|snapshot", -3, ChangedKeys::Nothing)
        .flags(Flags::DENYOOM)
        .reply(Reply::Integer)
        .summary("Takes a named snapshot of the database; returns the snapshot's number.")
        .args(&[NAME, Arg::flag("replace", "REPLACE").optional(), FROM]),
    read(Id::DbSnapshots, "cairn.db|snapshots", 2, Effort::Short)
        .reply(Reply::Array)
        .summary("Lists the snapshots of the database, newest first."),
    read(Id::DbNumber, "cairn.db|number", 3, Effort::Short)
        .reply(Reply::Integer)
        .summary("Returns the database number to SELECT to read a snapshot.")
        .args(&[NAME]),
    write(Id::DbDrop, "cairn.db|drop", 3, ChangedKeys::Any)
        .acl(Categories::DANGEROUS)
        .summary("Deletes a snapshot of the database.")
        .args(&[NAME]),
    write(Id::DbRollback, "cairn.db|rollback", 3, ChangedKeys::Any)
        .acl(Categories::DANGEROUS)
        .summary("Rolls the database back to a snapshot. All snapshots are kept.")
        .args(&[NAME]),
    write(Id::DbBranch, "cairn.db|branch", -2, ChangedKeys::Nothing)
        .flags(Flags::DENYOOM)
        .reply(Reply::Integer)
        .summary("Creates a branch of this database or of a snapshot; returns its number.")
        .args(&[
            Arg::value("branch", ArgType::String).token("NAME").optional(),
            SNAPSHOT.optional(),
            TTL,
            FROM,
        ]),
    write(Id::DbAdopt, "cairn.db|adopt", -3, ChangedKeys::Any)
        .acl(Categories::DANGEROUS)
        .summary("Replaces the database's keys with those of a branch or another related database.")
        .args(&[
            DATABASE,
            Arg::flag("ifunchanged", "IFUNCHANGED").optional(),
            Arg::value("changed-ms", ArgType::Integer).token("ASBASE").optional(),
        ]),
    db_subcommand(Spec::write(
        Id::DbMerge,
        "cairn.db|merge",
        -3,
        Space::Merged,
        Effort::Changes,
        Shards::One,
    ))
    .changes(ChangedKeys::Any)
    .flags(Flags::DENYOOM.or(Flags::NOSCRIPT))
    .acl(Categories::DANGEROUS)
    .reply(Reply::Map)
    .summary("Merges a branch into its origin, or lists the conflicts.")
    .complexity("O(N) where N is the size of the branch's changes")
    .args(&[
        DATABASE,
        Arg::one_of("winner", &[Arg::flag("ours", "OURS"), Arg::flag("theirs", "THEIRS")])
            .optional(),
        Arg::flag("allowequal", "ALLOWEQUAL").optional(),
        Arg::flag("dryrun", "DRYRUN").optional(),
        Arg::flag("forget", "FORGET").optional(),
    ]),
    read(Id::DbChanges, "cairn.db|changes", -4, Effort::Keys)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Map)
        .summary("Returns the old and new values of a key, by field and member.")
        .complexity("O(N) where N is the size of the two values")
        .args(&[
            Arg::key("key", 0),
            OTHER,
            Arg::block("limit", &[Arg::value("offset", ArgType::Integer), NUMBER])
                .token("LIMIT")
                .optional(),
            Arg::value("bytes", ArgType::Integer).token("MAXLEN").optional(),
        ]),
    read(Id::DbDiff, "cairn.db|diff", -4, Effort::Keys)
        .reply(Reply::Array)
        .summary("Iterates over the keys that were added, changed and removed since another state.")
        .complexity("O(N) for all pages, where N is the number of keys that the two do not share")
        .args(&[CURSOR, OTHER, COUNT]),
    write(Id::DbSet, "cairn.db|set", -2, ChangedKeys::Nothing)
        .flags(Flags::ADMIN)
        .summary("Sets the database's expiry, memory limit and history limits.")
        .args(&[
            Arg::flag("reset", "RESET").optional(),
            TTL,
            MAXMEMORY,
            POLICY,
            Arg::value("snapshots", ArgType::Integer).token("KEEP").optional(),
            Arg::value("branches", ArgType::Integer).token("BRANCHES").optional(),
            Arg::block("schedule", &[Arg::value("seconds", ArgType::Integer), NUMBER])
                .token("SCHEDULE")
                .optional(),
        ]),
    defaults(Id::DbDefault, "cairn.db|default", -4)
        .reply(Reply::Simple)
        .summary("Sets the memory limit and policy of the databases with this name or `prefix*`.")
        .args(&[
            Arg::value("pattern", ArgType::String),
            Arg::flag("reset", "RESET").optional(),
            MAXMEMORY,
            POLICY,
        ]),
    defaults(Id::DbDefaults, "cairn.db|defaults", 2)
        .reply(Reply::Array)
        .summary("Returns the patterns that have a default memory limit or policy."),
    read(Id::DbInfo, "cairn.db|info", 2, Effort::Short)
        .reply(Reply::Map)
        .summary("Returns the database's size, last use and rules, and its branches."),
    write(Id::DbForget, "cairn.db|forget", -2, ChangedKeys::Any)
        .args(&[Arg::flag("keeprules", "KEEPRULES").optional()])
        .acl(Categories::DANGEROUS)
        .summary("Deletes the database with its snapshots, and a family with its branches."),
    db_subcommand(Spec::read(
        Id::DbList,
        "cairn.db|list",
        -3,
        Effort::Keys,
        Shards::All(Merge::Cursor),
    ))
    .flags(Flags::NOSCRIPT)
    .reply(Reply::Array)
    .summary(
        "Iterates over the databases numbered 16 and up and all branches, with size and last \
           use.",
    )
    .complexity("O(1) for every call")
    .args(&[CURSOR, Arg::value("prefix", ArgType::String).token("PREFIX").optional(), COUNT]),
    Spec::server(Id::DbHelp, "cairn.db|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Db)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Cairn, SINCE)
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
];
