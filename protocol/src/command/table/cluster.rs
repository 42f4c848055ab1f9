//! Rows of the Redis Cluster commands, for cluster-aware clients.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{Arg, ArgType, Categories, Flags, Group, Reply, Shards, Spec, Timing};

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Asking, "asking", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::FAST)
        .acl(Categories::CONNECTION)
        .about(Group::Cluster, "3.0.0")
        .summary("Precedes a command that is retried after an ASK redirection.")
        .complexity("O(1)"),
    Spec::server(Id::Cluster, "cluster", -2, Timing::InOrder, Shards::Node)
        .about(Group::Cluster, "3.0.0")
        .summary("Serves clients of the Redis Cluster protocol.")
        .complexity("See each subcommand.")
        .help(help::CLUSTER),
    Spec::server(Id::ClusterAddSlots, "cluster|addslots", -3, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to own the given slots.")
        .complexity("O(slots given)")
        .args(&[Arg::value("slot", ArgType::Integer).multiple()]),
    Spec::server(
        Id::ClusterAddSlotsRange,
        "cluster|addslotsrange",
        -4,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
    .about(Group::Cluster, "7.0.0")
    .summary("Asks the node to own ranges of slots.")
    .complexity("O(slots in the ranges)")
    .args(&[Arg::block(
        "start-slot_end-slot",
        &[Arg::value("start-slot", ArgType::Integer), Arg::value("end-slot", ArgType::Integer)],
    )
    .multiple()]),
    Spec::server(Id::ClusterBumpEpoch, "cluster|bumpepoch", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Asks for a higher configuration epoch.")
        .complexity("O(1)"),
    Spec::server(
        Id::ClusterCountFailureReports,
        "cluster|count-failure-reports",
        3,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE))
    .tips(&["nondeterministic_output"])
    .about(Group::Cluster, "3.0.0")
    .summary("Counts the reports that a node is down.")
    .complexity("O(reports)")
    .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(
        Id::ClusterCountKeysInSlot,
        "cluster|countkeysinslot",
        3,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::STALE)
    .about(Group::Cluster, "3.0.0")
    .summary("Counts a slot's keys.")
    .complexity("O(1)")
    .args(&[Arg::value("slot", ArgType::Integer)]),
    Spec::server(Id::ClusterDelSlots, "cluster|delslots", -3, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to give up the given slots.")
        .complexity("O(slots given)")
        .args(&[Arg::value("slot", ArgType::Integer).multiple()]),
    Spec::server(
        Id::ClusterDelSlotsRange,
        "cluster|delslotsrange",
        -4,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
    .about(Group::Cluster, "7.0.0")
    .summary("Asks the node to give up ranges of slots.")
    .complexity("O(slots in the ranges)")
    .args(&[Arg::block(
        "start-slot_end-slot",
        &[Arg::value("start-slot", ArgType::Integer), Arg::value("end-slot", ArgType::Integer)],
    )
    .multiple()]),
    Spec::server(Id::ClusterFailover, "cluster|failover", -2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks a replica to take over from its primary.")
        .complexity("O(1)")
        .args(&[Arg::one_of(
            "options",
            &[Arg::flag("force", "FORCE"), Arg::flag("takeover", "TAKEOVER")],
        )
        .optional()]),
    Spec::server(Id::ClusterFlushSlots, "cluster|flushslots", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to give up all its slots.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterForget, "cluster|forget", 3, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to drop a peer.")
        .complexity("O(1)")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(
        Id::ClusterGetKeysInSlot,
        "cluster|getkeysinslot",
        4,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::STALE)
    .tips(&["nondeterministic_output"])
    .about(Group::Cluster, "3.0.0")
    .summary("Lists a slot's keys, up to a count.")
    .complexity("O(keys returned)")
    .args(&[Arg::value("slot", ArgType::Integer), Arg::value("count", ArgType::Integer)]),
    Spec::server(Id::ClusterHelp, "cluster|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::LOADING.or(Flags::STALE))
        .about(Group::Cluster, "5.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterInfo, "cluster|info", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Summarises the cluster's health and size.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterKeySlot, "cluster|keyslot", 3, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .about(Group::Cluster, "3.0.0")
        .summary("Computes which slot a key belongs to.")
        .complexity("O(key length)")
        .args(&[Arg::value("key", ArgType::String)]),
    Spec::server(Id::ClusterLinks, "cluster|links", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "7.0.0")
        .for_tenants(false)
        .summary("Describes the connections between this node and its peers.")
        .complexity("O(nodes)"),
    Spec::server(Id::ClusterMeet, "cluster|meet", -4, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to contact a new peer.")
        .complexity("O(1)")
        .history(&[("4.0.0", "New: `cluster_bus_port`.")])
        .args(&[
            Arg::value("ip", ArgType::String),
            Arg::value("port", ArgType::Integer),
            Arg::value("cluster_bus_port", ArgType::Integer).since("4.0.0").optional(),
        ]),
    Spec::server(Id::ClusterMyId, "cluster|myid", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .about(Group::Cluster, "3.0.0")
        .summary("Identifies this node.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterMyShardId, "cluster|myshardid", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "7.2.0")
        .summary("Identifies this node's shard.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterNodes, "cluster|nodes", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Describes each node in one line of text.")
        .complexity("O(nodes)"),
    Spec::server(Id::ClusterReplicas, "cluster|replicas", 3, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE))
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "5.0.0")
        .summary("Describes the replicas of a primary.")
        .complexity("O(1)")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(Id::ClusterReplicate, "cluster|replicate", 3, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to follow a primary.")
        .complexity("O(1)")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(Id::ClusterReset, "cluster|reset", -2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to discard its cluster state.")
        .complexity("O(nodes)")
        .args(&[Arg::one_of("hard_soft", &[Arg::flag("hard", "HARD"), Arg::flag("soft", "SOFT")])
            .optional()]),
    Spec::server(Id::ClusterSaveConfig, "cluster|saveconfig", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks the node to persist its cluster state.")
        .complexity("O(1)"),
    Spec::server(
        Id::ClusterSetConfigEpoch,
        "cluster|set-config-epoch",
        3,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
    .about(Group::Cluster, "3.0.0")
    .summary("Asks the node to adopt a configuration epoch.")
    .complexity("O(1)")
    .args(&[Arg::value("config-epoch", ArgType::Integer)]),
    Spec::server(Id::ClusterSetSlot, "cluster|setslot", -4, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Asks to change a slot's owner or migration state.")
        .complexity("O(1)")
        .args(&[
            Arg::value("slot", ArgType::Integer),
            Arg::one_of(
                "subcommand",
                &[
                    Arg::value("node-id", ArgType::String).token("IMPORTING"),
                    Arg::value("node-id", ArgType::String).token("MIGRATING"),
                    Arg::value("node-id", ArgType::String).token("NODE"),
                    Arg::flag("stable", "STABLE"),
                ],
            ),
        ]),
    Spec::server(Id::ClusterShards, "cluster|shards", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "7.0.0")
        .summary("Lists each shard with its slots and nodes.")
        .complexity("O(nodes)"),
    Spec::server(Id::ClusterSlaves, "cluster|slaves", 3, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE))
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Describes the replicas of a primary.")
        .complexity("O(1)")
        .deprecated("5.0.0", "`CLUSTER REPLICAS`")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(Id::ClusterSlotStats, "cluster|slot-stats", -4, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::LOADING.or(Flags::STALE))
        .tips(&["nondeterministic_output", "request_policy:all_shards"])
        .reply(Reply::Array)
        .about(Group::Cluster, "8.2.0")
        .for_tenants(false)
        .summary("Reports key counts and load per slot.")
        .complexity("O(slots), or O(slots * log(slots)) with ORDERBY")
        .args(&[Arg::one_of(
            "filter",
            &[
                Arg::block(
                    "slotsrange",
                    &[
                        Arg::value("start-slot", ArgType::Integer),
                        Arg::value("end-slot", ArgType::Integer),
                    ],
                )
                .token("SLOTSRANGE"),
                Arg::block(
                    "orderby",
                    &[
                        Arg::value("metric", ArgType::String),
                        Arg::value("limit", ArgType::Integer).token("LIMIT").optional(),
                        Arg::one_of("order", &[Arg::flag("asc", "ASC"), Arg::flag("desc", "DESC")])
                            .optional(),
                    ],
                )
                .token("ORDERBY"),
            ],
        )]),
    Spec::server(Id::ClusterSlots, "cluster|slots", 2, Timing::InOrder, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Lists each slot range with the nodes that serve it.")
        .complexity("O(nodes)")
        .deprecated("7.0.0", "`CLUSTER SHARDS`")
        .history(&[
            ("4.0.0", "Each node has its ID."),
            ("7.0.0", "Each node has a map of further endpoints."),
        ]),
];
