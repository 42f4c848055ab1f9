//! Rows of Redis Cluster's commands, for clients that ask whether this is one.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{Arg, ArgType, Categories, Flags, Group, Reply, Shards, Spec, Timing};

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Asking, "asking", 1, Timing::InTurn, Shards::Node)
        .flags(Flags::FAST)
        .acl(Categories::CONNECTION)
        .about(Group::Cluster, "3.0.0")
        .summary("Signals that a cluster client is following an -ASK redirect.")
        .complexity("O(1)"),
    Spec::server(Id::Cluster, "cluster", -2, Timing::InTurn, Shards::Node)
        .about(Group::Cluster, "3.0.0")
        .summary("A container for Redis Cluster commands.")
        .complexity("Depends on subcommand.")
        .help(help::CLUSTER),
    Spec::server(Id::ClusterAddSlots, "cluster|addslots", -3, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Assigns new hash slots to a node.")
        .complexity("O(N) where N is the total number of hash slot arguments")
        .args(&[Arg::value("slot", ArgType::Integer).multiple()]),
    Spec::server(
        Id::ClusterAddSlotsRange,
        "cluster|addslotsrange",
        -4,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
    .about(Group::Cluster, "7.0.0")
    .summary("Assigns new hash slot ranges to a node.")
    .complexity(
        "O(N) where N is the total number of the slots between the start slot \
and end slot arguments.",
    )
    .args(&[Arg::block(
        "start-slot_end-slot",
        &[Arg::value("start-slot", ArgType::Integer), Arg::value("end-slot", ArgType::Integer)],
    )
    .multiple()]),
    Spec::server(Id::ClusterBumpEpoch, "cluster|bumpepoch", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Advances the cluster config epoch.")
        .complexity("O(1)"),
    Spec::server(
        Id::ClusterCountFailureReports,
        "cluster|count-failure-reports",
        3,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE))
    .tips(&["nondeterministic_output"])
    .about(Group::Cluster, "3.0.0")
    .summary("Returns the number of active failure reports active for a node.")
    .complexity("O(N) where N is the number of failure reports")
    .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(
        Id::ClusterCountKeysInSlot,
        "cluster|countkeysinslot",
        3,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::STALE)
    .about(Group::Cluster, "3.0.0")
    .summary("Returns the number of keys in a hash slot.")
    .complexity("O(1)")
    .args(&[Arg::value("slot", ArgType::Integer)]),
    Spec::server(Id::ClusterDelSlots, "cluster|delslots", -3, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Sets hash slots as unbound for a node.")
        .complexity("O(N) where N is the total number of hash slot arguments")
        .args(&[Arg::value("slot", ArgType::Integer).multiple()]),
    Spec::server(
        Id::ClusterDelSlotsRange,
        "cluster|delslotsrange",
        -4,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
    .about(Group::Cluster, "7.0.0")
    .summary("Sets hash slot ranges as unbound for a node.")
    .complexity(
        "O(N) where N is the total number of the slots between the start slot \
and end slot arguments.",
    )
    .args(&[Arg::block(
        "start-slot_end-slot",
        &[Arg::value("start-slot", ArgType::Integer), Arg::value("end-slot", ArgType::Integer)],
    )
    .multiple()]),
    Spec::server(Id::ClusterFailover, "cluster|failover", -2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Forces a replica to perform a manual failover of its master.")
        .complexity("O(1)")
        .args(&[Arg::one_of(
            "options",
            &[Arg::flag("force", "FORCE"), Arg::flag("takeover", "TAKEOVER")],
        )
        .optional()]),
    Spec::server(Id::ClusterFlushSlots, "cluster|flushslots", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Deletes all slots information from a node.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterForget, "cluster|forget", 3, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Removes a node from the nodes table.")
        .complexity("O(1)")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(
        Id::ClusterGetKeysInSlot,
        "cluster|getkeysinslot",
        4,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::STALE)
    .tips(&["nondeterministic_output"])
    .about(Group::Cluster, "3.0.0")
    .summary("Returns the key names in a hash slot.")
    .complexity("O(log(N)) where N is the number of requested keys")
    .args(&[Arg::value("slot", ArgType::Integer), Arg::value("count", ArgType::Integer)]),
    Spec::server(Id::ClusterHelp, "cluster|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::LOADING.or(Flags::STALE))
        .about(Group::Cluster, "5.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterInfo, "cluster|info", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Returns information about the state of a node.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterKeySlot, "cluster|keyslot", 3, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .about(Group::Cluster, "3.0.0")
        .summary("Returns the hash slot for a key.")
        .complexity("O(N) where N is the number of bytes in the key")
        .args(&[Arg::value("key", ArgType::String)]),
    Spec::server(Id::ClusterLinks, "cluster|links", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "7.0.0")
        .for_tenants(false)
        .summary("Returns a list of all TCP links to and from peer nodes.")
        .complexity("O(N) where N is the total number of Cluster nodes"),
    Spec::server(Id::ClusterMeet, "cluster|meet", -4, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Forces a node to handshake with another node.")
        .complexity("O(1)")
        .history(&[("4.0.0", "Added the optional `cluster_bus_port` argument.")])
        .args(&[
            Arg::value("ip", ArgType::String),
            Arg::value("port", ArgType::Integer),
            Arg::value("cluster_bus_port", ArgType::Integer).since("4.0.0").optional(),
        ]),
    Spec::server(Id::ClusterMyId, "cluster|myid", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .about(Group::Cluster, "3.0.0")
        .summary("Returns the ID of a node.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterMyShardId, "cluster|myshardid", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "7.2.0")
        .summary("Returns the shard ID of a node.")
        .complexity("O(1)"),
    Spec::server(Id::ClusterNodes, "cluster|nodes", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Returns the cluster configuration for a node.")
        .complexity("O(N) where N is the total number of Cluster nodes"),
    Spec::server(Id::ClusterReplicas, "cluster|replicas", 3, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE))
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "5.0.0")
        .summary("Lists the replica nodes of a master node.")
        .complexity("O(1)")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(Id::ClusterReplicate, "cluster|replicate", 3, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Configure a node as replica of a master node.")
        .complexity("O(1)")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(Id::ClusterReset, "cluster|reset", -2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::STALE))
        .about(Group::Cluster, "3.0.0")
        .summary("Resets a node.")
        .complexity(
            "O(N) where N is the number of known nodes. The command may execute a \
FLUSHALL as a side effect.",
        )
        .args(&[Arg::one_of("hard_soft", &[Arg::flag("hard", "HARD"), Arg::flag("soft", "SOFT")])
            .optional()]),
    Spec::server(Id::ClusterSaveConfig, "cluster|saveconfig", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Forces a node to save the cluster configuration to disk.")
        .complexity("O(1)"),
    Spec::server(
        Id::ClusterSetConfigEpoch,
        "cluster|set-config-epoch",
        3,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::Cluster)
    .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
    .about(Group::Cluster, "3.0.0")
    .summary("Sets the configuration epoch for a new node.")
    .complexity("O(1)")
    .args(&[Arg::value("config-epoch", ArgType::Integer)]),
    Spec::server(Id::ClusterSetSlot, "cluster|setslot", -4, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Cluster, "3.0.0")
        .summary("Binds a hash slot to a node.")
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
    Spec::server(Id::ClusterShards, "cluster|shards", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "7.0.0")
        .summary("Returns the mapping of cluster slots to shards.")
        .complexity("O(N) where N is the total number of cluster nodes"),
    Spec::server(Id::ClusterSlaves, "cluster|slaves", 3, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::ADMIN.or(Flags::STALE))
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Lists the replica nodes of a master node.")
        .complexity("O(1)")
        .deprecated("5.0.0", "`CLUSTER REPLICAS`")
        .args(&[Arg::value("node-id", ArgType::String)]),
    Spec::server(Id::ClusterSlotStats, "cluster|slot-stats", -4, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::LOADING.or(Flags::STALE))
        .tips(&["nondeterministic_output", "request_policy:all_shards"])
        .reply(Reply::Array)
        .about(Group::Cluster, "8.2.0")
        .for_tenants(false)
        .summary("Return an array of slot usage statistics for slots assigned to the current node.")
        .complexity(
            "O(N) where N is the total number of slots based on arguments. O(N*log(N)) \
             with ORDERBY subcommand.",
        )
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
    Spec::server(Id::ClusterSlots, "cluster|slots", 2, Timing::InTurn, Shards::Node)
        .within(Id::Cluster)
        .flags(Flags::STALE)
        .tips(&["nondeterministic_output"])
        .about(Group::Cluster, "3.0.0")
        .summary("Returns the mapping of cluster slots to nodes.")
        .complexity("O(N) where N is the total number of Cluster nodes")
        .deprecated("7.0.0", "`CLUSTER SHARDS`")
        .history(&[
            ("4.0.0", "Added node IDs."),
            ("7.0.0", "Added additional networking metadata field."),
        ]),
];
