//! Rows of the commands that execute scripts and functions, and of those that keep them.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Spec, Timing,
};

const RUNS: Flags = Flags::NOSCRIPT
    .or(Flags::STALE)
    .or(Flags::SKIP_MONITOR)
    .or(Flags::NO_MANDATORY_KEYS)
    .or(Flags::MOVABLEKEYS);

const WORST: &str =
    "We cannot tell how the keys will be used so we assume the worst, RW and UPDATE";
const WORST_READ: &str =
    "We cannot tell how the keys will be used so we assume the worst, RO and ACCESS";

const CHANGED: KeySpec =
    KeySpec::counted(2, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE));
const LOOKED_AT: KeySpec = KeySpec::counted(2, KeyFlags::RO.or(KeyFlags::ACCESS));

const DEPENDS: &str = "Depends on the script that is executed.";
const FUNCTION_DEPENDS: &str = "Depends on the function that is executed.";

const fn arguments(first: &'static str) -> [Arg; 4] {
    [
        Arg::value(first, ArgType::String),
        Arg::value("numkeys", ArgType::Integer),
        Arg::key("key", 0).optional().multiple(),
        Arg::value("arg", ArgType::String).optional().multiple(),
    ]
}

const ASYNC_OR_SYNC: Arg =
    Arg::one_of("async", &[Arg::flag("async", "ASYNC"), Arg::flag("sync", "SYNC")]).optional();

const ALL_SHARDS: &[&str] = &["request_policy:all_shards", "response_policy:all_succeeded"];
const ALL_NODES: &[&str] = &["request_policy:all_nodes", "response_policy:all_succeeded"];
const ONE_IS_ENOUGH: &[&str] = &["request_policy:all_shards", "response_policy:one_succeeded"];

pub(super) const ROWS: &[Spec] = &[
    Spec::script(Id::Eval, "eval", -3)
        .flags(RUNS.or(Flags::MAY_REPLICATE))
        .acl(Categories::SCRIPTING)
        .keys(&[CHANGED.notes(WORST)])
        .about(Group::Scripting, "2.6.0")
        .summary("Executes a server-side Lua script.")
        .complexity(DEPENDS)
        .args(&arguments("script")),
    Spec::script(Id::EvalSha, "evalsha", -3)
        .flags(RUNS.or(Flags::MAY_REPLICATE))
        .acl(Categories::SCRIPTING)
        .keys(&[CHANGED])
        .about(Group::Scripting, "2.6.0")
        .summary("Executes a server-side Lua script by SHA1 digest.")
        .complexity(DEPENDS)
        .args(&arguments("sha1")),
    Spec::script(Id::EvalRo, "eval_ro", -3)
        .flags(RUNS.or(Flags::READONLY))
        .acl(Categories::SCRIPTING)
        .keys(&[LOOKED_AT.notes(WORST_READ)])
        .about(Group::Scripting, "7.0.0")
        .summary("Executes a read-only server-side Lua script.")
        .complexity(DEPENDS)
        .args(&arguments("script")),
    Spec::script(Id::EvalShaRo, "evalsha_ro", -3)
        .flags(RUNS.or(Flags::READONLY))
        .acl(Categories::SCRIPTING)
        .keys(&[LOOKED_AT])
        .about(Group::Scripting, "7.0.0")
        .summary("Executes a read-only server-side Lua script by SHA1 digest.")
        .complexity(DEPENDS)
        .args(&arguments("sha1")),
    Spec::script(Id::FCall, "fcall", -3)
        .flags(RUNS.or(Flags::MAY_REPLICATE))
        .acl(Categories::SCRIPTING)
        .keys(&[CHANGED.notes(WORST)])
        .about(Group::Scripting, "7.0.0")
        .summary("Invokes a function.")
        .complexity(FUNCTION_DEPENDS)
        .args(&arguments("function")),
    Spec::script(Id::FCallRo, "fcall_ro", -3)
        .flags(RUNS.or(Flags::READONLY))
        .acl(Categories::SCRIPTING)
        .keys(&[LOOKED_AT.notes(WORST_READ)])
        .about(Group::Scripting, "7.0.0")
        .summary("Invokes a read-only function.")
        .complexity(FUNCTION_DEPENDS)
        .args(&arguments("function")),
    Spec::server(Id::Script, "script", -2, Timing::InTurn, Shards::Node)
        .about(Group::Scripting, "2.6.0")
        .summary("A container for Lua scripts management commands.")
        .complexity("Depends on subcommand.")
        .help(help::SCRIPT),
    Spec::server(Id::ScriptDebug, "script|debug", 3, Timing::InTurn, Shards::Node)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .reply(Reply::Simple)
        .about(Group::Scripting, "3.2.0")
        .summary("Sets the debug mode of server-side Lua scripts.")
        .complexity("O(1)")
        .args(&[Arg::one_of(
            "mode",
            &[Arg::flag("yes", "YES"), Arg::flag("sync", "SYNC"), Arg::flag("no", "NO")],
        )]),
    Spec::script(Id::ScriptExists, "script|exists", -3)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .tips(&["request_policy:all_shards", "response_policy:agg_logical_and"])
        .reply(Reply::Array)
        .about(Group::Scripting, "2.6.0")
        .summary("Determines whether server-side Lua scripts exist in the script cache.")
        .complexity(
            "O(N) with N being the number of scripts to check (so checking a single script is an \
             O(1) operation).",
        )
        .args(&[Arg::value("sha1", ArgType::String).multiple()]),
    Spec::script(Id::ScriptFlush, "script|flush", -2)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .tips(ALL_NODES)
        .reply(Reply::Simple)
        .about(Group::Scripting, "2.6.0")
        .summary("Removes all server-side Lua scripts from the script cache.")
        .complexity("O(N) with N being the number of scripts in cache")
        .history(&[("6.2.0", "Added the `ASYNC` and `SYNC` flushing mode modifiers.")])
        .args(&[ASYNC_OR_SYNC.since("6.2.0")]),
    Spec::server(Id::ScriptHelp, "script|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::Script)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::SCRIPTING)
        .reply(Reply::Array)
        .about(Group::Scripting, "5.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::about_scripts(Id::ScriptKill, "script|kill", 2)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
        .acl(Categories::SCRIPTING)
        .tips(ONE_IS_ENOUGH)
        .reply(Reply::Simple)
        .about(Group::Scripting, "2.6.0")
        .summary("Terminates a server-side Lua script during execution.")
        .complexity("O(1)"),
    Spec::script(Id::ScriptLoad, "script|load", 3)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT.or(Flags::STALE))
        .acl(Categories::SCRIPTING)
        .tips(ALL_NODES)
        .reply(Reply::Bulk)
        .about(Group::Scripting, "2.6.0")
        .summary("Loads a server-side Lua script to the script cache.")
        .complexity("O(N) with N being the length in bytes of the script body.")
        .args(&[Arg::value("script", ArgType::String)]),
    Spec::server(Id::Function, "function", -2, Timing::InTurn, Shards::Node)
        .about(Group::Scripting, "7.0.0")
        .summary("A container for function commands.")
        .complexity("Depends on subcommand.")
        .help(help::FUNCTION),
    Spec::script(Id::FunctionDelete, "function|delete", 3)
        .within(Id::Function)
        .flags(Flags::WRITE.or(Flags::NOSCRIPT))
        .acl(Categories::SCRIPTING)
        .tips(ALL_SHARDS)
        .reply(Reply::Simple)
        .about(Group::Scripting, "7.0.0")
        .summary("Deletes a library and its functions.")
        .complexity("O(1)")
        .args(&[Arg::value("library-name", ArgType::String)]),
    Spec::script(Id::FunctionDump, "function|dump", 2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .reply(Reply::Bulk)
        .about(Group::Scripting, "7.0.0")
        .summary("Dumps all libraries into a serialized binary payload.")
        .complexity("O(N) where N is the number of functions"),
    Spec::script(Id::FunctionFlush, "function|flush", -2)
        .within(Id::Function)
        .flags(Flags::WRITE.or(Flags::NOSCRIPT))
        .acl(Categories::SCRIPTING)
        .tips(ALL_SHARDS)
        .reply(Reply::Simple)
        .about(Group::Scripting, "7.0.0")
        .summary("Deletes all libraries and functions.")
        .complexity("O(N) where N is the number of functions deleted")
        .args(&[ASYNC_OR_SYNC]),
    Spec::server(Id::FunctionHelp, "function|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::Function)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::SCRIPTING)
        .reply(Reply::Array)
        .about(Group::Scripting, "7.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::about_scripts(Id::FunctionKill, "function|kill", 2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
        .acl(Categories::SCRIPTING)
        .tips(ONE_IS_ENOUGH)
        .reply(Reply::Simple)
        .about(Group::Scripting, "7.0.0")
        .summary("Terminates a function during execution.")
        .complexity("O(1)"),
    Spec::script(Id::FunctionList, "function|list", -2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Scripting, "7.0.0")
        .summary("Returns information about all libraries.")
        .complexity("O(N) where N is the number of functions")
        .args(&[
            Arg::value("library-name-pattern", ArgType::String).token("LIBRARYNAME").optional(),
            Arg::flag("withcode", "WITHCODE").optional(),
        ]),
    Spec::script(Id::FunctionLoad, "function|load", -3)
        .within(Id::Function)
        .flags(Flags::WRITE.or(Flags::DENYOOM).or(Flags::NOSCRIPT))
        .acl(Categories::SCRIPTING)
        .tips(ALL_SHARDS)
        .reply(Reply::Bulk)
        .about(Group::Scripting, "7.0.0")
        .summary("Creates a library.")
        .complexity("O(1) (considering compilation time is redundant)")
        .args(&[
            Arg::flag("replace", "REPLACE").optional(),
            Arg::value("function-code", ArgType::String),
        ]),
    Spec::script(Id::FunctionRestore, "function|restore", -3)
        .within(Id::Function)
        .flags(Flags::WRITE.or(Flags::DENYOOM).or(Flags::NOSCRIPT))
        .acl(Categories::SCRIPTING)
        .tips(ALL_SHARDS)
        .reply(Reply::Simple)
        .about(Group::Scripting, "7.0.0")
        .summary("Restores all libraries from a payload.")
        .complexity("O(N) where N is the number of functions on the payload")
        .args(&[
            Arg::value("serialized-value", ArgType::String),
            Arg::one_of(
                "policy",
                &[
                    Arg::flag("flush", "FLUSH"),
                    Arg::flag("append", "APPEND"),
                    Arg::flag("replace", "REPLACE"),
                ],
            )
            .optional(),
        ]),
    Spec::about_scripts(Id::FunctionStats, "function|stats", 2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
        .acl(Categories::SCRIPTING)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .reply(Reply::Map)
        .about(Group::Scripting, "7.0.0")
        .summary("Returns information about a function during execution.")
        .complexity("O(1)"),
];
