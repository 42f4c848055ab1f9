//! Rows of the commands about the server.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::secrets::Secret;
use crate::command::spec::{
    Arg, ArgType, Categories, Flags, Group, Merge, Reply, Shards, Spec, Timing,
};

/// Parameters whose values are passwords, those of Redis's that are not here included: who tries to set
/// one has named it.
const SECRET_PARAMETERS: &[Secret] = &[
    Secret::After("requirepass", 1),
    Secret::After("masterauth", 1),
    Secret::After("masteruser", 1),
    Secret::After("tls-key-file-pass", 1),
    Secret::After("tls-client-key-file-pass", 1),
    Secret::After("cluster-secret", 1),
    Secret::After("sentinel-password", 1),
];

/// Which of the logs of Valkey's.
const LOG_TYPE: Arg = Arg::one_of(
    "type",
    &[
        Arg::flag("slow", "SLOW"),
        Arg::flag("large-request", "LARGE-REQUEST"),
        Arg::flag("large-reply", "LARGE-REPLY"),
    ],
);

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Command, "command", -1, Timing::InTurn, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Server, "2.8.13")
        .summary("Returns detailed information about all commands.")
        .complexity("O(N) where N is the total number of Redis commands")
        .help(help::COMMAND),
    Spec::server(Id::CommandCount, "command|count", 2, Timing::InTurn, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Integer)
        .about(Group::Server, "2.8.13")
        .summary("Returns a count of commands.")
        .complexity("O(1)"),
    Spec::server(Id::CommandDocs, "command|docs", -2, Timing::InTurn, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Map)
        .about(Group::Server, "7.0.0")
        .summary("Returns documentary information about one, multiple or all commands.")
        .complexity("O(N) where N is the number of commands to look up")
        .args(&[Arg::value("command-name", ArgType::String).optional().multiple()]),
    Spec::server(Id::CommandGetKeys, "command|getkeys", -4, Timing::InTurn, Shards::Node)
        .within(Id::Command)
        .secrets(&[Secret::OfCommand(2)])
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Array)
        .about(Group::Server, "2.8.13")
        .summary("Extracts the key names from an arbitrary command.")
        .complexity("O(N) where N is the number of arguments to the command"),
    Spec::server(
        Id::CommandGetKeysAndFlags,
        "command|getkeysandflags",
        -4,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::Command)
    .secrets(&[Secret::OfCommand(2)])
    .flags(Flags::LOADING.or(Flags::STALE))
    .acl(Categories::CONNECTION)
    .reply(Reply::Array)
    .about(Group::Server, "7.0.0")
    .summary("Extracts the key names and access flags for an arbitrary command.")
    .complexity("O(N) where N is the number of arguments to the command"),
    Spec::server(Id::CommandInfo, "command|info", -2, Timing::InTurn, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Server, "2.8.13")
        .summary("Returns information about one, multiple or all commands.")
        .complexity("O(N) where N is the number of commands to look up")
        .history(&[(
            "7.0.0",
            "Allowed to be called with no argument to get info on \
            all commands.",
        )])
        .args(&[Arg::value("command-name", ArgType::String).optional().multiple()]),
    Spec::server(Id::CommandList, "command|list", -2, Timing::InTurn, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Server, "7.0.0")
        .summary("Returns a list of command names.")
        .complexity("O(N) where N is the total number of Redis commands")
        .args(&[Arg::one_of(
            "filterby",
            &[
                Arg::value("module-name", ArgType::String).token("MODULE"),
                Arg::value("category", ArgType::String).token("ACLCAT"),
                Arg::value("pattern", ArgType::Pattern).token("PATTERN"),
            ],
        )
        .token("FILTERBY")
        .optional()]),
    Spec::server(Id::CommandHelp, "command|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Array)
        .about(Group::Server, "5.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Config, "config", -2, Timing::InTurn, Shards::Node)
        .about(Group::Server, "2.0.0")
        .summary("A container for server configuration commands.")
        .complexity("Depends on subcommand.")
        .help(help::CONFIG),
    Spec::server(Id::ConfigGet, "config|get", -3, Timing::InTurn, Shards::Node)
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .reply(Reply::Map)
        .about(Group::Server, "2.0.0")
        .for_tenants(true)
        .summary("Returns the effective values of configuration parameters.")
        .complexity("O(N) when N is the number of configuration parameters provided")
        .history(&[(
            "7.0.0",
            "Added the ability to pass multiple pattern \
            parameters in one call",
        )])
        .args(&[Arg::block("parameter", &[Arg::value("parameter", ArgType::String)]).multiple()]),
    Spec::server(Id::ConfigSet, "config|set", -4, Timing::InTurn, Shards::All(Merge::Ok))
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .secrets(SECRET_PARAMETERS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "2.0.0")
        .for_tenants(true)
        .summary("Sets configuration parameters in-flight.")
        .complexity("O(N) when N is the number of configuration parameters provided")
        .history(&[("7.0.0", "Added the ability to set multiple parameters in one call.")])
        .args(&[Arg::block(
            "parameter_value",
            &[Arg::value("parameter", ArgType::String), Arg::value("value", ArgType::String)],
        )
        .multiple()]),
    Spec::server(Id::ConfigResetStat, "config|resetstat", 2, Timing::InTurn, Shards::Node)
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .reply(Reply::Simple)
        .about(Group::Server, "2.0.0")
        .summary("Resets the server's statistics.")
        .complexity("O(1)"),
    Spec::server(Id::ConfigRewrite, "config|rewrite", 2, Timing::InTurn, Shards::Node)
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .reply(Reply::Simple)
        .about(Group::Server, "2.8.0")
        .summary("Persists the effective configuration to file.")
        .complexity("O(1)"),
    Spec::server(Id::ConfigHelp, "config|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::Config)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "5.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Info, "info", -1, Timing::InTurn, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::DANGEROUS)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .reply(Reply::Verbatim)
        .about(Group::Server, "1.0.0")
        .summary("Returns information and statistics about the server.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added support for taking multiple section arguments.")])
        .args(&[Arg::value("section", ArgType::String).optional().multiple()]),
    Spec::server(Id::Role, "role", 1, Timing::InTurn, Shards::Node)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::ADMIN.or(Categories::DANGEROUS))
        .reply(Reply::Array)
        .about(Group::Server, "2.8.12")
        .for_tenants(true)
        .summary("Returns the replication role.")
        .complexity("O(1)"),
    Spec::server(Id::ReadOnly, "readonly", 1, Timing::InTurn, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Cluster, "3.0.0")
        .summary("Enables read-only queries for a connection to a Redis Cluster replica node.")
        .complexity("O(1)"),
    Spec::server(Id::ReadWrite, "readwrite", 1, Timing::InTurn, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Cluster, "3.0.0")
        .summary("Enables read-write queries for a connection to a Reids Cluster replica node.")
        .complexity("O(1)"),
    Spec::server(Id::Time, "time", 1, Timing::AtOnce, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Server, "2.6.0")
        .summary("Returns the server time.")
        .complexity("O(1)"),
    Spec::server(Id::Shutdown, "shutdown", -1, Timing::InTurn, Shards::Node)
        .flags(
            Flags::ADMIN
                .or(Flags::NOSCRIPT)
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::NO_MULTI)
                .or(Flags::ALLOW_BUSY),
        )
        .about(Group::Server, "1.0.0")
        .summary("Synchronously saves the database(s) to disk and shuts down the Redis server.")
        .complexity(
            "O(N) when saving, where N is the total number of keys in all \
            databases when saving data, otherwise O(1)",
        )
        .history(&[("7.0.0", "Added the `NOW`, `FORCE` and `ABORT` modifiers.")])
        .args(&[
            Arg::one_of("nosave_save", &[Arg::flag("nosave", "NOSAVE"), Arg::flag("save", "SAVE")])
                .optional(),
            Arg::flag("now", "NOW").since("7.0.0").optional(),
            Arg::flag("force", "FORCE").since("7.0.0").optional(),
            Arg::flag("abort", "ABORT").since("7.0.0").optional(),
        ]),
    Spec::server(Id::SlowLog, "slowlog", -2, Timing::InTurn, Shards::Node)
        .about(Group::Server, "2.2.12")
        .summary("A container for slow log commands.")
        .complexity("Depends on subcommand.")
        .help(help::SLOWLOG),
    Spec::server(Id::SlowLogGet, "slowlog|get", -2, Timing::InTurn, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Server, "2.2.12")
        .for_tenants(true)
        .summary("Returns the slow log's entries.")
        .complexity("O(N) where N is the number of entries returned")
        .history(&[("4.0.0", "Added client IP address, port and name to the reply.")])
        .args(&[Arg::value("count", ArgType::Integer).optional()]),
    Spec::server(Id::SlowLogLen, "slowlog|len", 2, Timing::InTurn, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Server, "2.2.12")
        .for_tenants(true)
        .summary("Returns the number of entries in the slow log.")
        .complexity("O(1)"),
    Spec::server(Id::SlowLogReset, "slowlog|reset", 2, Timing::InTurn, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "2.2.12")
        .for_tenants(true)
        .summary("Clears all entries from the slow log.")
        .complexity("O(N) where N is the number of entries in the slowlog"),
    Spec::server(Id::SlowLogHelp, "slowlog|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "6.2.0")
        .summary("Show helpful text about the different subcommands")
        .complexity("O(1)"),
    Spec::server(Id::CommandLog, "commandlog", -2, Timing::InTurn, Shards::Node)
        .about(Group::Server, "8.1.0")
        .summary("A container for command log commands.")
        .complexity("Depends on subcommand.")
        .help(help::COMMANDLOG),
    Spec::server(Id::CommandLogGet, "commandlog|get", 4, Timing::InTurn, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Server, "8.1.0")
        .for_tenants(true)
        .summary("Returns the specified command log's entries.")
        .complexity("O(N) where N is the number of entries returned")
        .args(&[Arg::value("count", ArgType::Integer), LOG_TYPE]),
    Spec::server(Id::CommandLogLen, "commandlog|len", 3, Timing::InTurn, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Server, "8.1.0")
        .for_tenants(true)
        .summary("Returns the number of entries in the specified type of command log.")
        .complexity("O(1)")
        .args(&[LOG_TYPE]),
    Spec::server(Id::CommandLogReset, "commandlog|reset", 3, Timing::InTurn, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "8.1.0")
        .for_tenants(true)
        .summary("Clears all entries from the specified type of command log.")
        .complexity("O(N) where N is the number of entries in the commandlog")
        .args(&[LOG_TYPE]),
    Spec::server(Id::CommandLogHelp, "commandlog|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "8.1.0")
        .summary("Shows helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::HotKeys, "hotkeys", -2, Timing::InTurn, Shards::Node)
        .about(Group::Server, "8.6.0")
        .summary("A container for hotkeys tracking commands.")
        .complexity("Depends on subcommand.")
        .help(help::HOTKEYS),
    Spec::server(Id::HotKeysStart, "hotkeys|start", -2, Timing::InTurn, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["request_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary("Starts hotkeys tracking.")
        .complexity("O(1)")
        .args(&[
            Arg::block(
                "metrics",
                &[
                    Arg::value("count", ArgType::Integer),
                    Arg::flag("cpu", "CPU").optional(),
                    Arg::flag("net", "NET").optional(),
                ],
            )
            .token("METRICS"),
            Arg::value("k", ArgType::Integer).token("COUNT").optional(),
            Arg::value("seconds", ArgType::Integer).token("DURATION").optional(),
            Arg::value("ratio", ArgType::Integer).token("SAMPLE").optional(),
            Arg::block(
                "slots",
                &[
                    Arg::value("count", ArgType::Integer),
                    Arg::value("slot", ArgType::Integer).multiple(),
                ],
            )
            .token("SLOTS")
            .optional(),
        ]),
    Spec::server(Id::HotKeysStop, "hotkeys|stop", 2, Timing::InTurn, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["request_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary("Stops hotkeys tracking.")
        .complexity("O(1)"),
    Spec::server(Id::HotKeysReset, "hotkeys|reset", 2, Timing::InTurn, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["request_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary("Release the resources used for hotkey tracking.")
        .complexity("O(1)"),
    Spec::server(Id::HotKeysGet, "hotkeys|get", 2, Timing::InTurn, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary(
            "Returns lists of top K hotkeys depending on metrics chosen in HOTKEYS START \
             command.",
        )
        .complexity("O(K) where K is the number of hotkeys returned."),
    Spec::server(Id::HotKeysHelp, "hotkeys|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "8.6.1")
        .summary("Return helpful text about HOTKEYS command parameters.")
        .complexity("O(1)"),
    Spec::server(Id::Debug, "debug", -2, Timing::InTurn, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .about(Group::Server, "1.0.0")
        .summary("A container for debugging commands.")
        .complexity("Depends on subcommand.")
        .help(help::DEBUG)
        .syscmd(),
];
