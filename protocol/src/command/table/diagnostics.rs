//! Rows of the diagnostic commands: LATENCY, MEMORY, MODULE, LOLWUT.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Spec, Timing,
};

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Latency, "latency", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "2.8.13")
        .summary("Inspects recorded latency.")
        .complexity("See each subcommand.")
        .help(help::LATENCY),
    Spec::server(Id::LatencyDoctor, "latency|doctor", 2, Timing::InOrder, Shards::Node)
        .within(Id::Latency)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .about(Group::Server, "2.8.13")
        .summary("Explains latency spikes in prose.")
        .complexity("O(1)"),
    Spec::server(Id::LatencyGraph, "latency|graph", 3, Timing::InOrder, Shards::Node)
        .within(Id::Latency)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .about(Group::Server, "2.8.13")
        .summary("Draws an event's latency spikes as text.")
        .complexity("O(1)")
        .args(&[Arg::value("event", ArgType::String)]),
    Spec::server(Id::LatencyHelp, "latency|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Latency)
        .flags(Flags::LOADING.or(Flags::STALE))
        .about(Group::Server, "2.8.13")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::LatencyHistogram, "latency|histogram", -2, Timing::InOrder, Shards::Node)
        .within(Id::Latency)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .about(Group::Server, "7.0.0")
        .summary("Reports a latency histogram per command.")
        .complexity("O(commands reported)")
        .args(&[Arg::value("command", ArgType::String).optional().multiple()]),
    Spec::server(Id::LatencyHistory, "latency|history", 3, Timing::InOrder, Shards::Node)
        .within(Id::Latency)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .about(Group::Server, "2.8.13")
        .summary("Lists an event's latency spikes with their times.")
        .complexity("O(1)")
        .args(&[Arg::value("event", ArgType::String)]),
    Spec::server(Id::LatencyLatest, "latency|latest", 2, Timing::InOrder, Shards::Node)
        .within(Id::Latency)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .tips(&["nondeterministic_output", "request_policy:all_nodes", "response_policy:special"])
        .about(Group::Server, "2.8.13")
        .summary("Shows each event's newest and largest spike.")
        .complexity("O(1)"),
    Spec::server(Id::LatencyReset, "latency|reset", -2, Timing::InOrder, Shards::Node)
        .within(Id::Latency)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .tips(&["request_policy:all_nodes", "response_policy:all_succeeded"])
        .about(Group::Server, "2.8.13")
        .summary("Discards recorded latency spikes.")
        .complexity("O(1)")
        .args(&[Arg::value("event", ArgType::String).optional().multiple()]),
    Spec::server(Id::Memory, "memory", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "4.0.0")
        .summary("Inspects memory use.")
        .complexity("See each subcommand.")
        .help(help::MEMORY),
    Spec::read(Id::MemoryUsage, "memory|usage", -3, Effort::Short, Shards::One)
        .within(Id::Memory)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO)])
        .reply(Reply::Integer)
        .about(Group::Server, "4.0.0")
        .summary("Tells how many bytes a key and its value occupy.")
        .complexity("O(samples)")
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer).token("SAMPLES").optional(),
        ]),
    Spec::server(Id::MemoryHelp, "memory|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Memory)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::Server, "4.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::MemoryDoctor, "memory|doctor", 2, Timing::InOrder, Shards::Node)
        .within(Id::Memory)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .about(Group::Server, "4.0.0")
        .for_tenants(false)
        .summary("Assesses memory use in prose.")
        .complexity("O(1)"),
    Spec::server(Id::MemoryMallocStats, "memory|malloc-stats", 2, Timing::InOrder, Shards::Node)
        .within(Id::Memory)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .about(Group::Server, "4.0.0")
        .for_tenants(false)
        .summary("Describes the allocator's state.")
        .complexity("Varies with the allocator's state."),
    Spec::server(Id::MemoryPurge, "memory|purge", 2, Timing::InOrder, Shards::Node)
        .within(Id::Memory)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .about(Group::Server, "4.0.0")
        .summary("Requests that unused memory go back to the system.")
        .complexity("Varies with the allocator's state."),
    Spec::server(Id::MemoryStats, "memory|stats", 2, Timing::InOrder, Shards::Node)
        .within(Id::Memory)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .about(Group::Server, "4.0.0")
        .for_tenants(false)
        .summary("Breaks memory use down by purpose.")
        .complexity("O(1)"),
    Spec::server(Id::Module, "module", -2, Timing::InOrder, Shards::Node)
        .about(Group::Server, "4.0.0")
        .summary("Serves clients that ask about modules.")
        .complexity("See each subcommand.")
        .help(help::MODULE),
    Spec::server(Id::ModuleHelp, "module|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Module)
        .flags(Flags::LOADING.or(Flags::STALE))
        .about(Group::Server, "5.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::ModuleList, "module|list", 2, Timing::InOrder, Shards::Node)
        .within(Id::Module)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT))
        .tips(&["nondeterministic_output_order"])
        .about(Group::Server, "4.0.0")
        .for_tenants(true)
        .summary("Names the available modules.")
        .complexity("O(modules)"),
    Spec::server(Id::ModuleLoad, "module|load", -3, Timing::InOrder, Shards::Node)
        .within(Id::Module)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Server, "4.0.0")
        .summary("Asks to add a module.")
        .complexity("O(1)")
        .args(&[
            Arg::value("path", ArgType::String),
            Arg::value("arg", ArgType::String).optional().multiple(),
        ]),
    Spec::server(Id::ModuleLoadEx, "module|loadex", -3, Timing::InOrder, Shards::Node)
        .within(Id::Module)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Server, "7.0.0")
        .summary("Asks to add a module with settings.")
        .complexity("O(1)")
        .args(&[
            Arg::value("path", ArgType::String),
            Arg::block(
                "configs",
                &[Arg::value("name", ArgType::String), Arg::value("value", ArgType::String)],
            )
            .token("CONFIG")
            .optional()
            .multiple()
            .multiple_token(),
            Arg::block("args", &[Arg::value("arg", ArgType::String)])
                .token("ARGS")
                .optional()
                .multiple(),
        ]),
    Spec::server(Id::ModuleUnload, "module|unload", 3, Timing::InOrder, Shards::Node)
        .within(Id::Module)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::NO_ASYNC_LOADING))
        .about(Group::Server, "4.0.0")
        .summary("Asks to remove a module.")
        .complexity("O(1)")
        .args(&[Arg::value("name", ArgType::String)]),
    Spec::server(Id::LolWut, "lolwut", -1, Timing::InOrder, Shards::Node)
        .flags(Flags::READONLY.or(Flags::FAST))
        .about(Group::Server, "5.0.0")
        .summary("Prints a banner with the version.")
        .args(&[Arg::value("version", ArgType::Integer).token("VERSION").optional()]),
];
