//! Rows of the commands on keys of any type, and on whole databases.

use crate::command::databases;
use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::newer;
use crate::command::secrets::Secret;
use crate::command::spec::{
    Arg, ArgType, Begin, ByOption, Categories, ChangedKeys, Effort, Flags, Group, KeyFlags,
    KeySpec, Merge, Reply, Shards, Space, Spec, Timing,
};

/// What MIGRATE does with its keys.
const MIGRATED: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE);

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::Del, "del", -2, Space::Deleted, Effort::Short, Shards::Split(Merge::Sum))
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RM.or(KeyFlags::DELETE))])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .reply(Reply::Integer)
        .about(Group::Generic, "1.0.0")
        .summary("Deletes one or more keys.")
        .complexity(
            "O(N) where N is the number of keys that will be removed. When a \
            key to remove holds a value other than a string, the individual \
            complexity for this key is O(M) where M is the number of elements \
            in the list, set, sorted set or hash. Removing a single key that \
            holds a string value is O(1).",
        )
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::write(Id::Unlink, "unlink", -2, Space::Deleted, Effort::Short, Shards::Split(Merge::Sum))
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RM.or(KeyFlags::DELETE))])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .reply(Reply::Integer)
        .about(Group::Generic, "4.0.0")
        .summary("Asynchronously deletes one or more keys.")
        .complexity(
            "O(1) for each key removed regardless of its size. Then the command \
            does O(N) work in a different thread in order to reclaim memory, \
            where N is the number of allocations the deleted objects where \
            composed of.",
        )
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::read(Id::Exists, "exists", -2, Effort::Short, Shards::Split(Merge::Sum))
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO)])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .reply(Reply::Integer)
        .about(Group::Generic, "1.0.0")
        .summary("Determines whether one or more keys exist.")
        .complexity("O(N) where N is the number of keys to check.")
        .history(&[("3.0.3", "Accepts multiple `key` arguments.")])
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::read(Id::Type, "type", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .reply(Reply::Simple)
        .about(Group::Generic, "1.0.0")
        .summary("Determines the type of value stored at a key.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::Ttl, "ttl", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Generic, "1.0.0")
        .summary("Returns the expiration time in seconds of a key.")
        .complexity("O(1)")
        .history(&[("2.8.0", "Added the -2 reply.")])
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::PTtl, "pttl", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Generic, "2.6.0")
        .summary("Returns the expiration time in milliseconds of a key.")
        .complexity("O(1)")
        .history(&[("2.8.0", "Added the -2 reply.")])
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::Expire, "expire", -3, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Generic, "1.0.0")
        .summary("Sets the expiration time of a key in seconds.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added options: `NX`, `XX`, `GT` and `LT`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("seconds", ArgType::Integer),
            Arg::one_of(
                "condition",
                &[
                    Arg::flag("nx", "NX"),
                    Arg::flag("xx", "XX"),
                    Arg::flag("gt", "GT"),
                    Arg::flag("lt", "LT"),
                ],
            )
            .since("7.0.0")
            .optional(),
        ]),
    Spec::write(Id::PExpire, "pexpire", -3, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Generic, "2.6.0")
        .summary("Sets the expiration time of a key in milliseconds.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added options: `NX`, `XX`, `GT` and `LT`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("milliseconds", ArgType::Integer),
            Arg::one_of(
                "condition",
                &[
                    Arg::flag("nx", "NX"),
                    Arg::flag("xx", "XX"),
                    Arg::flag("gt", "GT"),
                    Arg::flag("lt", "LT"),
                ],
            )
            .since("7.0.0")
            .optional(),
        ]),
    Spec::write(Id::ExpireAt, "expireat", -3, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Generic, "1.2.0")
        .summary("Sets the expiration time of a key to a Unix timestamp.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added options: `NX`, `XX`, `GT` and `LT`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("unix-time-seconds", ArgType::UnixTime),
            Arg::one_of(
                "condition",
                &[
                    Arg::flag("nx", "NX"),
                    Arg::flag("xx", "XX"),
                    Arg::flag("gt", "GT"),
                    Arg::flag("lt", "LT"),
                ],
            )
            .since("7.0.0")
            .optional(),
        ]),
    Spec::write(Id::PExpireAt, "pexpireat", -3, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Generic, "2.6.0")
        .summary("Sets the expiration time of a key to a Unix milliseconds timestamp.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added options: `NX`, `XX`, `GT` and `LT`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("unix-time-milliseconds", ArgType::UnixTime),
            Arg::one_of(
                "condition",
                &[
                    Arg::flag("nx", "NX"),
                    Arg::flag("xx", "XX"),
                    Arg::flag("gt", "GT"),
                    Arg::flag("lt", "LT"),
                ],
            )
            .since("7.0.0")
            .optional(),
        ]),
    Spec::read(Id::ExpireTime, "expiretime", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Generic, "7.0.0")
        .summary("Returns the expiration time of a key as a Unix timestamp.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::PExpireTime, "pexpiretime", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Generic, "7.0.0")
        .summary("Returns the expiration time of a key as a Unix milliseconds timestamp.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::Persist, "persist", 2, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Generic, "2.2.0")
        .summary("Removes the expiration time of a key.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::Rename, "rename", 3, Space::Part, Effort::Short, Shards::One)
        .acl(Categories::KEYSPACE)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
            KeySpec::range(2, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE)),
        ])
        .reply(Reply::Simple)
        .about(Group::Generic, "1.0.0")
        .summary("Renames a key and overwrites the destination.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::key("newkey", 1)]),
    Spec::write(Id::RenameNx, "renamenx", 3, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
            KeySpec::range(2, 0, 1, KeyFlags::OW.or(KeyFlags::INSERT)),
        ])
        .reply(Reply::Integer)
        .about(Group::Generic, "1.0.0")
        .summary("Renames a key only when the target key name doesn't exist.")
        .complexity("O(1)")
        .history(&[(
            "3.2.0",
            "The command no longer returns an error when source \
            and destination names are the same.",
        )])
        .args(&[Arg::key("key", 0), Arg::key("newkey", 1)]),
    Spec::write(Id::Copy, "copy", -3, Space::Copy, Effort::Keys, Shards::One)
        .newer_form(3, |argv| databases::names_newer(Id::Copy, argv))
        .flags(Flags::DENYOOM)
        .acl(Categories::KEYSPACE)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
            KeySpec::range(2, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE)),
        ])
        .reply(Reply::Integer)
        .about(Group::Generic, "6.2.0")
        .summary("Copies the value of a key to a new key.")
        .complexity(
            "O(N) worst case for collections, where N is the number of nested \
            items. O(1) for string values.",
        )
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::value("destination-db", ArgType::Integer).token("DB").optional(),
            Arg::flag("replace", "REPLACE").optional(),
        ]),
    Spec::read(Id::Touch, "touch", -2, Effort::Short, Shards::Split(Merge::Sum))
        .about_use()
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO)])
        .tips(&["request_policy:multi_shard", "response_policy:agg_sum"])
        .reply(Reply::Integer)
        .about(Group::Generic, "3.2.1")
        .summary(
            "Returns the number of existing keys out of those specified after \
            updating the time they were last accessed.",
        )
        .complexity("O(N) where N is the number of keys that will be touched.")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::read(Id::Keys, "keys", 2, Effort::Long, Shards::All(Merge::Concat))
        .listing_keys()
        .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
        .tips(&["request_policy:all_shards", "nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Generic, "1.0.0")
        .summary("Returns all key names that match a pattern.")
        .complexity(
            "O(N) with N being the number of keys in the database, under the \
            assumption that the key names in the database and the given \
            pattern have limited length.",
        )
        .args(&[Arg::value("pattern", ArgType::Pattern)]),
    Spec::read(Id::Scan, "scan", -2, Effort::Short, Shards::All(Merge::Cursor))
        .listing_keys()
        .acl(Categories::KEYSPACE)
        .tips(&["nondeterministic_output", "request_policy:special"])
        .reply(Reply::Array)
        .about(Group::Generic, "2.8.0")
        .summary("Iterates over the key names in the database.")
        .complexity(
            "O(1) for every call. O(N) for a complete iteration, including \
            enough command calls for the cursor to return back to 0. N is the \
            number of elements inside the collection.",
        )
        .history(&[("6.0.0", "Added the `TYPE` subcommand.")])
        .args(&[
            Arg::value("cursor", ArgType::Integer),
            Arg::value("pattern", ArgType::Pattern).token("MATCH").optional(),
            Arg::value("count", ArgType::Integer).token("COUNT").optional(),
            Arg::value("type", ArgType::String).token("TYPE").since("6.0.0").optional(),
        ]),
    Spec::read(Id::ClusterScan, "clusterscan", -2, Effort::Short, Shards::One)
        .acl(Categories::KEYSPACE)
        // The slot of the cursor is that of the keys which come next.
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::NOT_KEY)])
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .reply(Reply::Array)
        .about(Group::Cluster, "9.1.0")
        .summary("Iterates over the keys in the cluster.")
        .complexity("O(N) where N is the number of elements returned.")
        .args(&[
            Arg::value("cursor", ArgType::String),
            Arg::value("match-pattern", ArgType::Pattern).token("MATCH").optional(),
            Arg::value("count", ArgType::Integer).token("COUNT").optional(),
            Arg::value("type", ArgType::String).token("TYPE").optional(),
            Arg::value("slot", ArgType::Integer).token("SLOT").optional(),
        ]),
    Spec::read(Id::RandomKey, "randomkey", 1, Effort::Short, Shards::All(Merge::Any))
        .listing_keys()
        .acl(Categories::KEYSPACE)
        .tips(&["request_policy:all_shards", "nondeterministic_output"])
        .reply(Reply::Bulk)
        .about(Group::Generic, "1.0.0")
        .summary("Returns a random key name from the database.")
        .complexity("O(1)"),
    Spec::read(Id::DbSize, "dbsize", 1, Effort::Short, Shards::All(Merge::Sum))
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .tips(&["request_policy:all_shards", "response_policy:agg_sum"])
        .reply(Reply::Integer)
        .about(Group::Server, "1.0.0")
        .summary("Returns the number of keys in the database.")
        .complexity("O(1)"),
    Spec::write(Id::FlushDb, "flushdb", -1, Space::Database, Effort::Short, Shards::All(Merge::Ok))
        .changes(ChangedKeys::Any)
        .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "1.0.0")
        .summary("Remove all keys from the current database.")
        .complexity("O(N) where N is the number of keys in the selected database")
        .history(&[
            ("4.0.0", "Added the `ASYNC` flushing mode modifier."),
            ("6.2.0", "Added the `SYNC` flushing mode modifier."),
        ])
        .args(&[Arg::one_of(
            "async",
            &[Arg::flag("async", "ASYNC").since("4.0.0"), Arg::flag("sync", "SYNC").since("6.2.0")],
        )
        .optional()]),
    Spec::write(Id::FlushAll, "flushall", -1, Space::All, Effort::Short, Shards::All(Merge::Ok))
        .changes(ChangedKeys::Any)
        .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "1.0.0")
        .summary("Removes all keys from all databases.")
        .complexity("O(N) where N is the total number of keys in all databases")
        .history(&[
            ("4.0.0", "Added the `ASYNC` flushing mode modifier."),
            ("6.2.0", "Added the `SYNC` flushing mode modifier."),
        ])
        .args(&[Arg::one_of(
            "async",
            &[Arg::flag("async", "ASYNC").since("4.0.0"), Arg::flag("sync", "SYNC").since("6.2.0")],
        )
        .optional()]),
    Spec::server(Id::Select, "select", 2, Timing::AtOnce, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "1.0.0")
        .summary("Changes the selected database.")
        .complexity("O(1)")
        .args(&[Arg::value("index", ArgType::Integer)]),
    Spec::write(Id::SwapDb, "swapdb", 3, Space::Tables, Effort::Short, Shards::One)
        .newer_form(3, |argv| databases::names_newer(Id::SwapDb, argv))
        .changes(ChangedKeys::Any)
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
        .reply(Reply::Simple)
        .about(Group::Server, "4.0.0")
        .summary("Swaps two Redis databases.")
        .complexity(
            "O(N) where N is the count of clients watching or blocking on keys \
            from both databases.",
        )
        .args(&[Arg::value("index1", ArgType::Integer), Arg::value("index2", ArgType::Integer)]),
    Spec::write(Id::Move, "move", 3, Space::OtherDatabase, Effort::Keys, Shards::One)
        .newer_form(3, |argv| databases::names_newer(Id::Move, argv))
        .flags(Flags::FAST)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Generic, "1.0.0")
        .summary("Moves a key to another database.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::value("db", ArgType::Integer)]),
    Spec::server(Id::Object, "object", -2, Timing::InTurn, Shards::Node)
        .about(Group::Generic, "2.2.3")
        .summary("A container for object introspection commands.")
        .complexity("Depends on subcommand.")
        .help(help::OBJECT),
    Spec::read(Id::ObjectEncoding, "object|encoding", 3, Effort::Short, Shards::One)
        .within(Id::Object)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO)])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Bulk)
        .about(Group::Generic, "2.2.3")
        .summary("Returns the internal encoding of a Redis object.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::ObjectFreq, "object|freq", 3, Effort::Short, Shards::One)
        .about_use()
        .within(Id::Object)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO)])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Generic, "4.0.0")
        .summary("Returns the logarithmic access frequency counter of a Redis object.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::server(Id::ObjectHelp, "object|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::Object)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::KEYSPACE)
        .reply(Reply::Array)
        .about(Group::Generic, "6.2.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::read(Id::ObjectIdleTime, "object|idletime", 3, Effort::Short, Shards::One)
        .about_use()
        .within(Id::Object)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO)])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Generic, "2.2.3")
        .summary("Returns the time since the last access to a Redis object.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::ObjectRefCount, "object|refcount", 3, Effort::Short, Shards::One)
        .within(Id::Object)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO)])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Generic, "2.2.3")
        .summary("Returns the reference count of a value of a key.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::server(Id::Wait, "wait", 3, Timing::InTurn, Shards::All(Merge::Min))
        .flags(Flags::BLOCKING)
        .acl(Categories::CONNECTION)
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .reply(Reply::Integer)
        .about(Group::Generic, "3.0.0")
        .summary(
            "Blocks until the asynchronous replication of all preceding write \
            commands sent by the connection is completed.",
        )
        .complexity("O(1)")
        .args(&[
            Arg::value("numreplicas", ArgType::Integer),
            Arg::value("timeout", ArgType::Integer),
        ]),
    Spec::server(Id::WaitAof, "waitaof", 4, Timing::InTurn, Shards::All(Merge::Min))
        .flags(Flags::BLOCKING)
        .acl(Categories::CONNECTION)
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .reply(Reply::Array)
        .about(Group::Generic, "7.2.0")
        .summary(
            "Blocks until all of the preceding write commands sent by the connection are \
            written to the append-only file of the master and/or replicas.",
        )
        .complexity("O(1)")
        .args(&[
            Arg::value("numlocal", ArgType::Integer),
            Arg::value("numreplicas", ArgType::Integer),
            Arg::value("timeout", ArgType::Integer),
        ]),
    Spec::read(Id::Dump, "dump", 2, Effort::Keys, Shards::One)
        .acl(Categories::KEYSPACE)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Bulk)
        // Between MULTI and EXEC it goes through the log.
        .engine_version(2)
        .about(Group::Generic, "2.6.0")
        .summary("Returns a serialized representation of the value stored at a key.")
        .complexity(
            "O(1) to access the key and additional O(N*M) to serialize it, where N is the \
             number of Redis objects composing the value and M their average size. For small \
             string values the time complexity is thus O(1)+O(1*M) where M is small, so simply \
             O(1).",
        )
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::Restore, "restore", -4, Space::Restored, Effort::Payload, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE))])
        .reply(Reply::Simple)
        .engine_version(2)
        .newer_form(3, newer::restore)
        .better_with(3)
        .about(Group::Generic, "2.6.0")
        .summary("Creates a key from the serialized representation of a value.")
        .complexity(
            "O(1) to create the new key and additional O(N*M) to reconstruct the serialized \
             value, where N is the number of Redis objects composing the value and M their \
             average size. For small string values the time complexity is thus O(1)+O(1*M) \
             where M is small, so simply O(1). However for sorted set values the complexity is \
             O(N*M*log(N)) because inserting values into sorted sets is O(log(N)).",
        )
        .history(&[
            ("3.0.0", "Added the `REPLACE` modifier."),
            ("5.0.0", "Added the `ABSTTL` modifier."),
            ("5.0.0", "Added the `IDLETIME` and `FREQ` options."),
        ])
        .args(&[
            Arg::key("key", 0),
            Arg::value("ttl", ArgType::Integer),
            Arg::value("serialized-value", ArgType::String),
            Arg::flag("replace", "REPLACE").since("3.0.0").optional(),
            Arg::flag("absttl", "ABSTTL").since("5.0.0").optional(),
            Arg::value("seconds", ArgType::Integer).token("IDLETIME").since("5.0.0").optional(),
            Arg::value("frequency", ArgType::Integer).token("FREQ").since("5.0.0").optional(),
        ]),
    Spec::write(
        Id::RestoreAsking,
        "restore-asking",
        -4,
        Space::Restored,
        Effort::Payload,
        Shards::One,
    )
    .flags(Flags::DENYOOM.or(Flags::ASKING))
    .newer_form(3, newer::restore)
    .better_with(3)
    .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
    .keys(&[KeySpec::range(1, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE))])
    .reply(Reply::Simple)
    .engine_version(2)
    .about(Group::Server, "3.0.0")
    .syscmd()
    .summary("An internal command for migrating keys in a cluster.")
    .complexity(
        "O(1) to create the new key and additional O(N*M) to reconstruct the serialized \
             value, where N is the number of Redis objects composing the value and M their \
             average size. For small string values the time complexity is thus O(1)+O(1*M) \
             where M is small, so simply O(1). However for sorted set values the complexity is \
             O(N*M*log(N)) because inserting values into sorted sets is O(log(N)).",
    )
    .history(&[
        ("3.0.0", "Added the `REPLACE` modifier."),
        ("5.0.0", "Added the `ABSTTL` modifier."),
        ("5.0.0", "Added the `IDLETIME` and `FREQ` options."),
    ])
    .args(&[
        Arg::key("key", 0),
        Arg::value("ttl", ArgType::Integer),
        Arg::value("serialized-value", ArgType::String),
        Arg::flag("replace", "REPLACE").since("3.0.0").optional(),
        Arg::flag("absttl", "ABSTTL").since("5.0.0").optional(),
        Arg::value("seconds", ArgType::Integer).token("IDLETIME").since("5.0.0").optional(),
        Arg::value("frequency", ArgType::Integer).token("FREQ").since("5.0.0").optional(),
    ]),
    Spec::server(Id::Migrate, "migrate", -6, Timing::InTurn, Shards::One)
        .flags(Flags::WRITE.or(Flags::MOVABLEKEYS))
        .acl(Categories::KEYSPACE.or(Categories::DANGEROUS))
        .keys(&[
            KeySpec::range(3, 0, 1, MIGRATED),
            KeySpec {
                begin: Begin::Keyword {
                    word: "KEYS",
                    from: -2,
                    first: 6,
                    others: &[("COPY", 0), ("REPLACE", 0), ("AUTH", 1), ("AUTH2", 2)],
                },
                ..KeySpec::range(0, -1, 1, MIGRATED.or(KeyFlags::INCOMPLETE))
                    // Clients may miss the word that a request has.
                    .by_option(ByOption { cases: &[], otherwise: MIGRATED })
            },
        ])
        .secrets(&[Secret::After("AUTH", 1), Secret::After("AUTH2", 2)])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Simple)
        .about(Group::Generic, "2.6.0")
        .for_tenants(false)
        .summary("Atomically transfers a key from one Redis instance to another.")
        .complexity(
            "This command actually executes a DUMP+DEL in the source instance, and a RESTORE in \
             the target instance. See the pages of these commands for time complexity. Also an O(N) \
             data transfer between the two instances is performed.",
        )
        .history(&[
            ("3.0.0", "Added the `COPY` and `REPLACE` options."),
            ("3.0.6", "Added the `KEYS` option."),
            ("4.0.7", "Added the `AUTH` option."),
            ("6.0.0", "Added the `AUTH2` option."),
        ])
        .args(&[
            Arg::value("host", ArgType::String),
            Arg::value("port", ArgType::Integer),
            Arg::one_of(
                "key_or_empty_string",
                &[Arg::key("key", 0), Arg::flag("empty_string", "")],
            ),
            Arg::value("destination-db", ArgType::Integer),
            Arg::value("timeout", ArgType::Integer),
            Arg::flag("copy", "COPY").since("3.0.0").optional(),
            Arg::flag("replace", "REPLACE").since("3.0.0").optional(),
            Arg::one_of(
                "authentication",
                &[
                    Arg::value("password", ArgType::String)
                        .token("AUTH")
                        .since("4.0.7")
                        .optional(),
                    Arg::block(
                        "username_password",
                        &[
                            Arg::value("username", ArgType::String),
                            Arg::value("password", ArgType::String),
                        ],
                    )
                    .token("AUTH2")
                    .since("6.0.0").optional(),
                ],
            )
            .optional(),
            Arg::key("key", 1).token("KEYS").since("3.0.6").optional().multiple(),
        ]),
    Spec::write(Id::Sort, "sort", -2, Space::Made, Effort::Keys, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::MOVABLEKEYS))
        .acl(
            Categories::DANGEROUS
                .or(Categories::LIST)
                .or(Categories::SET)
                .or(Categories::SORTEDSET),
        )
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
            SORT_NAMED_KEYS,
            SORT_DESTINATION,
        ])
        .about(Group::Generic, "1.0.0")
        .summary(
            "Sorts the elements in a list, a set, or a sorted set, optionally storing the \
             result.",
        )
        .complexity(SORT_COMPLEXITY)
        .args(&[
            Arg::key("key", 0),
            SORT_BY,
            SORT_LIMIT,
            SORT_GET,
            SORT_ORDER,
            SORT_ALPHA,
            Arg::key("destination", 2).token("STORE").optional(),
        ]),
    Spec::read(Id::SortRo, "sort_ro", -2, Effort::Keys, Shards::One)
        .flags(Flags::MOVABLEKEYS)
        .acl(
            Categories::DANGEROUS
                .or(Categories::LIST)
                .or(Categories::SET)
                .or(Categories::SORTEDSET),
        )
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS)), SORT_NAMED_KEYS])
        .reply(Reply::Array)
        .about(Group::Generic, "7.0.0")
        .summary("Returns the sorted elements of a list, a set, or a sorted set.")
        .complexity(SORT_COMPLEXITY)
        .args(&[Arg::key("key", 0), SORT_BY, SORT_LIMIT, SORT_GET, SORT_ORDER, SORT_ALPHA]),
];

const SORT_NAMED_KEYS: KeySpec = KeySpec::unknown(KeyFlags::RO.or(KeyFlags::ACCESS)).notes(
    "For the optional BY/GET keyword. It is marked 'unknown' because the key names derive from the \
     content of the key we sort",
);
const SORT_DESTINATION: KeySpec = KeySpec::sort_store(KeyFlags::OW.or(KeyFlags::UPDATE)).notes(
    "For the optional STORE keyword. It is marked 'unknown' because the keyword can appear \
     anywhere in the argument array",
);
const SORT_COMPLEXITY: &str = "O(N+M*log(M)) where N is the number of elements in the list or set \
    to sort, and M the number of returned elements. When the elements are not sorted, complexity \
    is O(N).";
const SORT_BY: Arg = Arg::value("pattern", ArgType::Pattern).key_spec(1).token("BY").optional();
const SORT_LIMIT: Arg = Arg::block(
    "offset_count",
    &[Arg::value("offset", ArgType::Integer), Arg::value("count", ArgType::Integer)],
)
.token("LIMIT")
.optional();
const SORT_GET: Arg = Arg::value("pattern", ArgType::Pattern)
    .key_spec(1)
    .token("GET")
    .optional()
    .multiple()
    .multiple_token();
const SORT_ORDER: Arg =
    Arg::one_of("order", &[Arg::flag("asc", "ASC"), Arg::flag("desc", "DESC")]).optional();
const SORT_ALPHA: Arg = Arg::flag("sorting", "ALPHA").optional();
