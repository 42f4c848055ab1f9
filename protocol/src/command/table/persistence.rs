//! Rows of Redis's persistence and replication commands, as far as they apply to Cairn.

use crate::command::id::CommandId as Id;
use crate::command::spec::{Arg, ArgType, Categories, Flags, Group, Shards, Spec, Timing};

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Save, "save", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING).or(Flags::NO_MULTI))
        .about(Group::Server, "1.0.0")
        .summary("Requests a save and waits for it.")
        .complexity("O(keys)"),
    Spec::server(Id::BgSave, "bgsave", -1, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Server, "1.0.0")
        .summary("Requests a save in the background.")
        .complexity("O(1)")
        .history(&[("3.2.2", "New: `SCHEDULE`.")])
        .args(&[Arg::flag("schedule", "SCHEDULE").since("3.2.2").optional()]),
    Spec::server(Id::BgRewriteAof, "bgrewriteaof", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Server, "1.0.0")
        .summary("Requests compaction of the log.")
        .complexity("O(1)"),
    Spec::server(Id::LastSave, "lastsave", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::ADMIN.or(Categories::DANGEROUS))
        .tips(&["nondeterministic_output"])
        .about(Group::Server, "1.0.0")
        .for_tenants(true)
        .summary("Tells when data were last saved, in Unix seconds.")
        .complexity("O(1)"),
    Spec::server(Id::ReplicaOf, "replicaof", 3, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Server, "5.0.0")
        .summary("Asks the server to follow a primary, or to stop following.")
        .complexity("O(1)")
        .args(&[Arg::one_of(
            "args",
            &[
                Arg::block(
                    "host-port",
                    &[Arg::value("host", ArgType::String), Arg::value("port", ArgType::Integer)],
                ),
                Arg::block("no-one", &[Arg::flag("no", "NO"), Arg::flag("one", "ONE")]),
            ],
        )]),
    Spec::server(Id::SlaveOf, "slaveof", 3, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Server, "1.0.0")
        .summary("The older name of REPLICAOF.")
        .complexity("O(1)")
        .deprecated("5.0.0", "`REPLICAOF`")
        .args(&[Arg::one_of(
            "args",
            &[
                Arg::block(
                    "host-port",
                    &[Arg::value("host", ArgType::String), Arg::value("port", ArgType::Integer)],
                ),
                Arg::block("no-one", &[Arg::flag("no", "NO"), Arg::flag("one", "ONE")]),
            ],
        )]),
    Spec::server(Id::Failover, "failover", -1, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE))
        .about(Group::Server, "6.2.0")
        .summary("Asks a primary to hand its role to a replica.")
        .complexity("O(1)")
        .args(&[
            Arg::block(
                "target",
                &[
                    Arg::value("host", ArgType::String),
                    Arg::value("port", ArgType::Integer),
                    Arg::flag("force", "FORCE").optional(),
                ],
            )
            .token("TO")
            .optional(),
            Arg::flag("abort", "ABORT").optional(),
            Arg::value("milliseconds", ArgType::Integer).token("TIMEOUT").optional(),
        ]),
    Spec::server(Id::Sync, "sync", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING).or(Flags::NO_MULTI))
        .about(Group::Server, "1.0.0")
        .summary("Requests the data set, as a Redis replica does."),
    Spec::server(Id::PSync, "psync", -3, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING).or(Flags::NO_MULTI))
        .about(Group::Server, "2.8.0")
        .summary("Requests the data set, as a Redis replica does.")
        .args(&[
            Arg::value("replicationid", ArgType::String),
            Arg::value("offset", ArgType::Integer),
        ]),
    Spec::server(Id::ReplConf, "replconf", -1, Timing::InOrder, Shards::Node)
        .flags(
            Flags::ADMIN
                .or(Flags::NOSCRIPT)
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::ALLOW_BUSY),
        )
        .about(Group::Server, "3.0.0")
        .summary("Passes a Redis replica's settings.")
        .complexity("O(1)")
        .syscmd(),
];
