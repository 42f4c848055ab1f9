//! Rows of the commands that run and manage scripts and functions.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Spec, Timing,
};

const EVAL_FLAGS: Flags = Flags::NOSCRIPT
    .or(Flags::STALE)
    .or(Flags::SKIP_MONITOR)
    .or(Flags::NO_MANDATORY_KEYS)
    .or(Flags::MOVABLEKEYS);

const READ_WRITE_NOTE: &str = "The script may read or write any key given.";
const READ_ONLY_NOTE: &str = "The script may read any key given.";

const WRITTEN_KEYS: KeySpec =
    KeySpec::counted(2, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE));
const READ_KEYS: KeySpec = KeySpec::counted(2, KeyFlags::RO.or(KeyFlags::ACCESS));

const SCRIPT_COST: &str = "That of the script.";
const FUNCTION_COST: &str = "That of the function.";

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
const ONE_SUCCEEDED: &[&str] = &["request_policy:all_shards", "response_policy:one_succeeded"];

pub(super) const ROWS: &[Spec] = &[
    Spec::script(Id::Eval, "eval", -3)
        .flags(EVAL_FLAGS.or(Flags::MAY_REPLICATE))
        .acl(Categories::SCRIPTING)
        .keys(&[WRITTEN_KEYS.notes(READ_WRITE_NOTE)])
        .about(Group::Scripting, "2.6.0")
        .summary("Runs Lua source code atomically.")
        .complexity(SCRIPT_COST)
        .args(&arguments("script")),
    Spec::script(Id::EvalSha, "evalsha", -3)
        .flags(EVAL_FLAGS.or(Flags::MAY_REPLICATE))
        .acl(Categories::SCRIPTING)
        .keys(&[WRITTEN_KEYS])
        .about(Group::Scripting, "2.6.0")
        .summary("Runs the cached script with a given SHA-1.")
        .complexity(SCRIPT_COST)
        .args(&arguments("sha1")),
    Spec::script(Id::EvalRo, "eval_ro", -3)
        .flags(EVAL_FLAGS.or(Flags::READONLY))
        .acl(Categories::SCRIPTING)
        .keys(&[READ_KEYS.notes(READ_ONLY_NOTE)])
        .about(Group::Scripting, "7.0.0")
        .summary("Like EVAL, but refuses writes.")
        .complexity(SCRIPT_COST)
        .args(&arguments("script")),
    Spec::script(Id::EvalShaRo, "evalsha_ro", -3)
        .flags(EVAL_FLAGS.or(Flags::READONLY))
        .acl(Categories::SCRIPTING)
        .keys(&[READ_KEYS])
        .about(Group::Scripting, "7.0.0")
        .summary("Like EVALSHA, but refuses writes.")
        .complexity(SCRIPT_COST)
        .args(&arguments("sha1")),
    Spec::script(Id::FCall, "fcall", -3)
        .flags(EVAL_FLAGS.or(Flags::MAY_REPLICATE))
        .acl(Categories::SCRIPTING)
        .keys(&[WRITTEN_KEYS.notes(READ_WRITE_NOTE)])
        .about(Group::Scripting, "7.0.0")
        .summary("Runs a function of a loaded library.")
        .complexity(FUNCTION_COST)
        .args(&arguments("function")),
    Spec::script(Id::FCallRo, "fcall_ro", -3)
        .flags(EVAL_FLAGS.or(Flags::READONLY))
        .acl(Categories::SCRIPTING)
        .keys(&[READ_KEYS.notes(READ_ONLY_NOTE)])
        .about(Group::Scripting, "7.0.0")
        .summary("Like FCALL, but refuses writes.")
        .complexity(FUNCTION_COST)
        .args(&arguments("function")),
    Spec::server(Id::Script, "script", -2, Timing::InOrder, Shards::Node)
        .about(Group::Scripting, "2.6.0")
        .summary("Manages cached scripts.")
        .complexity("See each subcommand.")
        .help(help::SCRIPT),
    Spec::server(Id::ScriptDebug, "script|debug", 3, Timing::InOrder, Shards::Node)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .reply(Reply::Simple)
        .about(Group::Scripting, "3.2.0")
        .summary("Accepts only NO: there is no debugger.")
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
        .summary("Tells for each SHA-1 whether its script is cached.")
        .complexity("O(digests given)")
        .args(&[Arg::value("sha1", ArgType::String).multiple()]),
    Spec::script(Id::ScriptFlush, "script|flush", -2)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .tips(ALL_NODES)
        .reply(Reply::Simple)
        .about(Group::Scripting, "2.6.0")
        .summary("Empties the script cache.")
        .complexity("O(cached scripts)")
        .history(&[("6.2.0", "New: `ASYNC`, `SYNC`.")])
        .args(&[ASYNC_OR_SYNC.since("6.2.0")]),
    Spec::server(Id::ScriptHelp, "script|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Script)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::SCRIPTING)
        .reply(Reply::Array)
        .about(Group::Scripting, "5.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::script_control(Id::ScriptKill, "script|kill", 2)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
        .acl(Categories::SCRIPTING)
        .tips(ONE_SUCCEEDED)
        .reply(Reply::Simple)
        .about(Group::Scripting, "2.6.0")
        .summary("Aborts the running script.")
        .complexity("O(1)"),
    Spec::script(Id::ScriptLoad, "script|load", 3)
        .within(Id::Script)
        .flags(Flags::NOSCRIPT.or(Flags::STALE))
        .acl(Categories::SCRIPTING)
        .tips(ALL_NODES)
        .reply(Reply::Bulk)
        .about(Group::Scripting, "2.6.0")
        .summary("Caches a script and returns its SHA-1.")
        .complexity("O(source length)")
        .args(&[Arg::value("script", ArgType::String)]),
    Spec::server(Id::Function, "function", -2, Timing::InOrder, Shards::Node)
        .about(Group::Scripting, "7.0.0")
        .summary("Manages libraries of Lua functions.")
        .complexity("See each subcommand.")
        .help(help::FUNCTION),
    Spec::script(Id::FunctionDelete, "function|delete", 3)
        .within(Id::Function)
        .flags(Flags::WRITE.or(Flags::NOSCRIPT))
        .acl(Categories::SCRIPTING)
        .tips(ALL_SHARDS)
        .reply(Reply::Simple)
        .about(Group::Scripting, "7.0.0")
        .summary("Removes one library.")
        .complexity("O(1)")
        .args(&[Arg::value("library-name", ArgType::String)]),
    Spec::script(Id::FunctionDump, "function|dump", 2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .reply(Reply::Bulk)
        .about(Group::Scripting, "7.0.0")
        .summary("Serialises the libraries for FUNCTION RESTORE.")
        .complexity("O(functions)"),
    Spec::script(Id::FunctionFlush, "function|flush", -2)
        .within(Id::Function)
        .flags(Flags::WRITE.or(Flags::NOSCRIPT))
        .acl(Categories::SCRIPTING)
        .tips(ALL_SHARDS)
        .reply(Reply::Simple)
        .about(Group::Scripting, "7.0.0")
        .summary("Removes every library.")
        .complexity("O(functions)")
        .args(&[ASYNC_OR_SYNC]),
    Spec::server(Id::FunctionHelp, "function|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Function)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::SCRIPTING)
        .reply(Reply::Array)
        .about(Group::Scripting, "7.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::script_control(Id::FunctionKill, "function|kill", 2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
        .acl(Categories::SCRIPTING)
        .tips(ONE_SUCCEEDED)
        .reply(Reply::Simple)
        .about(Group::Scripting, "7.0.0")
        .summary("Aborts the running function.")
        .complexity("O(1)"),
    Spec::script(Id::FunctionList, "function|list", -2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SCRIPTING)
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Scripting, "7.0.0")
        .summary("Describes libraries and their functions.")
        .complexity("O(functions)")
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
        .summary("Installs a library from its source.")
        .complexity("O(source length)")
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
        .summary("Installs the libraries of a FUNCTION DUMP.")
        .complexity("O(functions restored)")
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
    Spec::script_control(Id::FunctionStats, "function|stats", 2)
        .within(Id::Function)
        .flags(Flags::NOSCRIPT.or(Flags::ALLOW_BUSY))
        .acl(Categories::SCRIPTING)
        .tips(&["nondeterministic_output", "request_policy:all_shards", "response_policy:special"])
        .reply(Reply::Map)
        .about(Group::Scripting, "7.0.0")
        .summary("Shows the running function, and counts libraries and functions.")
        .complexity("O(1)"),
];
