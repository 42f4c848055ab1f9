//! Rows of the server management commands.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::secrets::Secret;
use crate::command::spec::{
    Arg, ArgType, Categories, Flags, Group, Merge, Reply, Shards, Spec, Timing,
};

/// Parameters whose values are secret. Includes Redis parameters that Cairn lacks, since a failed
/// attempt to set one still contains the secret.
const SECRET_PARAMETERS: &[Secret] = &[
    Secret::After("requirepass", 1),
    Secret::After("masterauth", 1),
    Secret::After("masteruser", 1),
    Secret::After("tls-key-file-pass", 1),
    Secret::After("tls-client-key-file-pass", 1),
    Secret::After("cluster-secret", 1),
    Secret::After("sentinel-password", 1),
    Secret::After("metrics-password", 1),
];

/// The log type of Valkey's COMMANDLOG.
const LOG_TYPE: Arg = Arg::one_of(
    "type",
    &[
        Arg::flag("slow", "SLOW"),
        Arg::flag("large-request", "LARGE-REQUEST"),
        Arg::flag("large-reply", "LARGE-REPLY"),
    ],
);

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Command, "command", -1, Timing::InOrder, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Server, "2.8.13")
        .summary("Describes every command.")
        .complexity("O(commands)")
        .help(help::COMMAND),
    Spec::server(Id::CommandCount, "command|count", 2, Timing::InOrder, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Integer)
        .about(Group::Server, "2.8.13")
        .summary("Tells how many commands the server has.")
        .complexity("O(1)"),
    Spec::server(Id::CommandDocs, "command|docs", -2, Timing::InOrder, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Map)
        .about(Group::Server, "7.0.0")
        .summary("Documents commands and their arguments.")
        .complexity("O(commands described)")
        .args(&[Arg::value("command-name", ArgType::String).optional().multiple()]),
    Spec::server(Id::CommandGetKeys, "command|getkeys", -4, Timing::InOrder, Shards::Node)
        .within(Id::Command)
        .secrets(&[Secret::OfCommand(2)])
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Array)
        .about(Group::Server, "2.8.13")
        .summary("Tells which arguments of a command line are keys.")
        .complexity("O(arguments)"),
    Spec::server(
        Id::CommandGetKeysAndFlags,
        "command|getkeysandflags",
        -4,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Command)
    .secrets(&[Secret::OfCommand(2)])
    .flags(Flags::LOADING.or(Flags::STALE))
    .acl(Categories::CONNECTION)
    .reply(Reply::Array)
    .about(Group::Server, "7.0.0")
    .summary("Tells which keys a command line uses, and how.")
    .complexity("O(arguments)"),
    Spec::server(Id::CommandInfo, "command|info", -2, Timing::InOrder, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Server, "2.8.13")
        .summary("Shows commands' arity, flags and key positions.")
        .complexity("O(commands described)")
        .history(&[("7.0.0", "Without names, describes every command.")])
        .args(&[Arg::value("command-name", ArgType::String).optional().multiple()]),
    Spec::server(Id::CommandList, "command|list", -2, Timing::InOrder, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Server, "7.0.0")
        .summary("Names the commands, with an optional filter.")
        .complexity("O(commands)")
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
    Spec::server(Id::CommandHelp, "command|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Command)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Array)
        .about(Group::Server, "5.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Config, "config", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "2.0.0")
        .summary("Reads and changes settings.")
        .complexity("See each subcommand.")
        .help(help::CONFIG),
    Spec::server(Id::ConfigGet, "config|get", -3, Timing::InOrder, Shards::Node)
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .reply(Reply::Map)
        .about(Group::Server, "2.0.0")
        .for_tenants(true)
        .summary("Reads the settings that match glob patterns.")
        .complexity("O(settings given)")
        .history(&[("7.0.0", "Takes several patterns.")])
        .args(&[Arg::block("parameter", &[Arg::value("parameter", ArgType::String)]).multiple()]),
    Spec::server(Id::ConfigSet, "config|set", -4, Timing::InOrder, Shards::All(Merge::Ok))
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .secrets(SECRET_PARAMETERS)
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "2.0.0")
        .for_tenants(true)
        .summary("Changes settings at run time.")
        .complexity("O(settings given)")
        .history(&[("7.0.0", "Takes several settings.")])
        .args(&[Arg::block(
            "parameter_value",
            &[Arg::value("parameter", ArgType::String), Arg::value("value", ArgType::String)],
        )
        .multiple()]),
    Spec::server(Id::ConfigResetStat, "config|resetstat", 2, Timing::InOrder, Shards::Node)
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .reply(Reply::Simple)
        .about(Group::Server, "2.0.0")
        .summary("Zeroes the counters of INFO.")
        .complexity("O(1)"),
    Spec::server(Id::ConfigRewrite, "config|rewrite", 2, Timing::InOrder, Shards::Node)
        .within(Id::Config)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .reply(Reply::Simple)
        .about(Group::Server, "2.8.0")
        .summary("Saves the current settings for the next start.")
        .complexity("O(1)"),
    Spec::server(Id::ConfigHelp, "config|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Config)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "5.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Info, "info", -1, Timing::InOrder, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::DANGEROUS)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .reply(Reply::Verbatim)
        .about(Group::Server, "1.0.0")
        .summary("Reports the server's state and counters, by section.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Takes several sections.")])
        .args(&[Arg::value("section", ArgType::String).optional().multiple()]),
    Spec::server(Id::Role, "role", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::ADMIN.or(Categories::DANGEROUS))
        .reply(Reply::Array)
        .about(Group::Server, "2.8.12")
        .for_tenants(true)
        .summary("Tells whether the server is a primary or a replica.")
        .complexity("O(1)"),
    Spec::server(Id::ReadOnly, "readonly", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Cluster, "3.0.0")
        .summary("Lets this connection read from a replica.")
        .complexity("O(1)"),
    Spec::server(Id::ReadWrite, "readwrite", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Cluster, "3.0.0")
        .summary("Undoes READONLY.")
        .complexity("O(1)"),
    Spec::server(Id::Time, "time", 1, Timing::Immediate, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Server, "2.6.0")
        .summary("Reads the clock, in Unix seconds and microseconds.")
        .complexity("O(1)"),
    Spec::server(Id::Shutdown, "shutdown", -1, Timing::InOrder, Shards::Node)
        .flags(
            Flags::ADMIN
                .or(Flags::NOSCRIPT)
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::NO_MULTI)
                .or(Flags::ALLOW_BUSY),
        )
        .about(Group::Server, "1.0.0")
        .summary("Stops the server.")
        .complexity("O(data to save)")
        .history(&[("7.0.0", "New: `NOW`, `FORCE`, `ABORT`.")])
        .args(&[
            Arg::one_of("nosave_save", &[Arg::flag("nosave", "NOSAVE"), Arg::flag("save", "SAVE")])
                .optional(),
            Arg::flag("now", "NOW").since("7.0.0").optional(),
            Arg::flag("force", "FORCE").since("7.0.0").optional(),
            Arg::flag("abort", "ABORT").since("7.0.0").optional(),
        ]),
    Spec::server(Id::SlowLog, "slowlog", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "2.2.12")
        .summary("Inspects the log of slow commands.")
        .complexity("See each subcommand.")
        .help(help::SLOWLOG),
    Spec::server(Id::SlowLogGet, "slowlog|get", -2, Timing::InOrder, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Server, "2.2.12")
        .for_tenants(true)
        .summary("Lists the newest slow commands.")
        .complexity("O(entries returned)")
        .history(&[("4.0.0", "Entries have the client's address and name.")])
        .args(&[Arg::value("count", ArgType::Integer).optional()]),
    Spec::server(Id::SlowLogLen, "slowlog|len", 2, Timing::InOrder, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Server, "2.2.12")
        .for_tenants(true)
        .summary("Counts the logged slow commands.")
        .complexity("O(1)"),
    Spec::server(Id::SlowLogReset, "slowlog|reset", 2, Timing::InOrder, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "2.2.12")
        .for_tenants(true)
        .summary("Empties the log of slow commands.")
        .complexity("O(entries)"),
    Spec::server(Id::SlowLogHelp, "slowlog|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::SlowLog)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "6.2.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::CommandLog, "commandlog", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "8.1.0")
        .summary("Inspects the logs of slow commands, large requests and large replies.")
        .complexity("See each subcommand.")
        .help(help::COMMANDLOG),
    Spec::server(Id::CommandLogGet, "commandlog|get", 4, Timing::InOrder, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Server, "8.1.0")
        .for_tenants(true)
        .summary("Lists one log's newest entries.")
        .complexity("O(entries returned)")
        .args(&[Arg::value("count", ArgType::Integer), LOG_TYPE]),
    Spec::server(Id::CommandLogLen, "commandlog|len", 3, Timing::InOrder, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Server, "8.1.0")
        .for_tenants(true)
        .summary("Counts one log's entries.")
        .complexity("O(1)")
        .args(&[LOG_TYPE]),
    Spec::server(Id::CommandLogReset, "commandlog|reset", 3, Timing::InOrder, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::ADMIN.or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .reply(Reply::Simple)
        .about(Group::Server, "8.1.0")
        .for_tenants(true)
        .summary("Empties one log.")
        .complexity("O(entries)")
        .args(&[LOG_TYPE]),
    Spec::server(Id::CommandLogHelp, "commandlog|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::CommandLog)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "8.1.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::HotKeys, "hotkeys", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "8.6.0")
        .summary("Finds the keys that cause the most load.")
        .complexity("See each subcommand.")
        .help(help::HOTKEYS),
    Spec::server(Id::HotKeysStart, "hotkeys|start", -2, Timing::InOrder, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["request_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary("Begins to measure load per key.")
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
    Spec::server(Id::HotKeysStop, "hotkeys|stop", 2, Timing::InOrder, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["request_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary("Ends the measurement and keeps its results.")
        .complexity("O(1)"),
    Spec::server(Id::HotKeysReset, "hotkeys|reset", 2, Timing::InOrder, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["request_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary("Discards the results.")
        .complexity("O(1)"),
    Spec::server(Id::HotKeysGet, "hotkeys|get", 2, Timing::InOrder, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["nondeterministic_output", "request_policy:special", "response_policy:special"])
        .about(Group::Server, "8.6.0")
        .summary("Ranks the busiest keys by each measured metric.")
        .complexity("O(keys returned)"),
    Spec::server(Id::HotKeysHelp, "hotkeys|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::HotKeys)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "8.6.1")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Debug, "debug", -2, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .about(Group::Server, "1.0.0")
        .summary("Offers aids for tests and diagnosis.")
        .complexity("See each subcommand.")
        .help(help::DEBUG)
        .syscmd(),
];
