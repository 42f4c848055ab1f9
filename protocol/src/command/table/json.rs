//! Rows of the JSON commands. Source: the command reference of RedisJSON 8.8.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, DataFlow, Effort, Flags, Group, KeyFlags, KeySpec, Merge, Reply,
    Shards, Space, Spec, Timing,
};

const KEY: Arg = Arg::key("key", 0);
const PATH: Arg = Arg::value("path", ArgType::String);
const VALUE: Arg = Arg::value("value", ArgType::String);
const NUMBER: Arg = Arg::value("number", ArgType::Double);
const INDEX: Arg = Arg::value("index", ArgType::Integer);
const START: Arg = Arg::value("start", ArgType::Integer);
const STOP: Arg = Arg::value("stop", ArgType::Integer);
const KEY_AND_PATH: &[Arg] = &[KEY, PATH.optional()];

const READ: KeyFlags = KeyFlags::RO.or(KeyFlags::ACCESS);
const UPDATED: KeyFlags = KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE);
const READ_KEY: &[KeySpec] = &[KeySpec::range(1, 0, 1, READ)];
const UPDATED_KEY: &[KeySpec] = &[KeySpec::range(1, 0, 1, UPDATED)];

const BY_PATH: &str = "O(N) where N is the size of what the path passes and matches.";

const fn read(id: Id, name: &'static str, arity: i16, since: &'static str) -> Spec {
    Spec::read(id, name, arity, Effort::Keys, Shards::One)
        .acl(Categories::JSON)
        .keys(READ_KEY)
        .about(Group::Json, since)
        .complexity(BY_PATH)
}

/// A write that is allowed when memory is full.
const fn shrink(id: Id, name: &'static str, arity: i16, since: &'static str) -> Spec {
    Spec::write(id, name, arity, Space::Document, Effort::Paths, Shards::One)
        .acl(Categories::JSON)
        .keys(UPDATED_KEY)
        .about(Group::Json, since)
        .complexity(BY_PATH)
}

const fn grow(id: Id, name: &'static str, arity: i16, since: &'static str) -> Spec {
    shrink(id, name, arity, since).flags(Flags::DENYOOM)
}

/// Allows the command's keys to span shards.
const fn split(mut spec: Spec, merge: Merge) -> Spec {
    spec.shards = Shards::Split(merge);
    spec
}

pub(super) const ROWS: &[Spec] = &[
    grow(Id::JsonSet, "json.set", -4, "1.0.0")
        .reply(Reply::Simple)
        .summary("Sets a document, or the values matching a path.")
        .args(&[
            KEY,
            PATH,
            VALUE,
            Arg::one_of("condition", &[Arg::flag("nx", "NX"), Arg::flag("xx", "XX")]).optional(),
            Arg::one_of(
                "precision",
                &[
                    Arg::flag("bf16", "BF16"),
                    Arg::flag("fp16", "FP16"),
                    Arg::flag("fp32", "FP32"),
                    Arg::flag("fp64", "FP64"),
                ],
            )
            .token("FPHA")
            .optional(),
        ]),
    read(Id::JsonGet, "json.get", -2, "1.0.0")
        .summary("Returns the values matching the given paths, as JSON text.")
        .args(&[
            KEY,
            Arg::value("indent", ArgType::String).token("INDENT").optional(),
            Arg::value("newline", ArgType::String).token("NEWLINE").optional(),
            Arg::value("space", ArgType::String).token("SPACE").optional(),
            PATH.optional().multiple(),
        ]),
    split(read(Id::JsonMGet, "json.mget", -3, "1.0.0"), Merge::ByKey)
        .keys(&[KeySpec::range(1, -2, 1, READ)])
        .reply(Reply::Array)
        .summary("Returns the values matching a path in several documents.")
        .args(&[KEY.multiple(), PATH]),
    split(grow(Id::JsonMSet, "json.mset", -4, "2.6.0"), Merge::Ok)
        .across_shards(DataFlow::Validity)
        .keys(&[KeySpec::range(1, -1, 3, UPDATED)])
        .reply(Reply::Simple)
        .summary("Sets several documents, or values in them.")
        .args(&[Arg::block("triplet", &[KEY, PATH, VALUE]).multiple()]),
    grow(Id::JsonMerge, "json.merge", -4, "2.6.0")
        .reply(Reply::Simple)
        .summary("Merges a patch into the values matching a path.")
        .args(&[KEY, PATH, VALUE]),
    shrink(Id::JsonDel, "json.del", -2, "1.0.0")
        .reply(Reply::Integer)
        .summary("Deletes a document, or the values matching a path.")
        .args(KEY_AND_PATH),
    shrink(Id::JsonForget, "json.forget", -2, "1.0.0")
        .reply(Reply::Integer)
        .summary("Alias of JSON.DEL.")
        .args(KEY_AND_PATH),
    shrink(Id::JsonClear, "json.clear", -2, "2.0.0")
        .reply(Reply::Integer)
        .summary("Empties arrays and objects, and sets numbers to 0.")
        .args(KEY_AND_PATH),
    shrink(Id::JsonToggle, "json.toggle", 3, "2.0.0")
        .summary("Inverts the booleans matching a path.")
        .args(&[KEY, PATH]),
    read(Id::JsonType, "json.type", -2, "1.0.0")
        .summary("Returns the types of the values matching a path.")
        .args(KEY_AND_PATH),
    grow(Id::JsonNumIncrBy, "json.numincrby", 4, "1.0.0")
        .summary("Adds to the numbers matching a path.")
        .args(&[KEY, PATH, NUMBER]),
    grow(Id::JsonNumMultBy, "json.nummultby", 4, "1.0.0")
        .summary("Multiplies the numbers matching a path.")
        .args(&[KEY, PATH, NUMBER]),
    grow(Id::JsonNumPowBy, "json.numpowby", 4, "1.0.0")
        .summary("Raises the numbers matching a path to a power.")
        .args(&[KEY, PATH, NUMBER]),
    grow(Id::JsonStrAppend, "json.strappend", -3, "1.0.0")
        .summary("Appends to the strings matching a path.")
        .args(&[KEY, PATH.optional(), VALUE]),
    read(Id::JsonStrLen, "json.strlen", -2, "1.0.0")
        .summary("Returns the lengths of the strings matching a path.")
        .args(KEY_AND_PATH),
    grow(Id::JsonArrAppend, "json.arrappend", -4, "1.0.0")
        .summary("Appends values to the arrays matching a path.")
        .args(&[KEY, PATH, VALUE.multiple()]),
    read(Id::JsonArrIndex, "json.arrindex", -4, "1.0.0")
        .summary("Finds a value's first position in the arrays matching a path.")
        .args(&[KEY, PATH, VALUE, Arg::block("range", &[START, STOP.optional()]).optional()]),
    grow(Id::JsonArrInsert, "json.arrinsert", -5, "1.0.0")
        .summary("Inserts values into the arrays matching a path.")
        .args(&[KEY, PATH, INDEX, VALUE.multiple()]),
    read(Id::JsonArrLen, "json.arrlen", -2, "1.0.0")
        .summary("Returns the lengths of the arrays matching a path.")
        .args(KEY_AND_PATH),
    shrink(Id::JsonArrPop, "json.arrpop", -2, "1.0.0")
        .summary("Removes an element of the arrays matching a path, and returns it.")
        .args(&[KEY, Arg::block("place", &[PATH, INDEX.optional()]).optional()]),
    shrink(Id::JsonArrTrim, "json.arrtrim", 5, "1.0.0")
        .summary("Cuts the arrays matching a path to a range of their elements.")
        .args(&[KEY, PATH, START, STOP]),
    read(Id::JsonObjKeys, "json.objkeys", -2, "1.0.0")
        .summary("Lists the member names of the objects matching a path.")
        .args(KEY_AND_PATH),
    read(Id::JsonObjLen, "json.objlen", -2, "1.0.0")
        .summary("Counts the members of the objects matching a path.")
        .args(KEY_AND_PATH),
    read(Id::JsonResp, "json.resp", -2, "1.0.0")
        .summary("Returns the values matching a path, as nested replies.")
        .args(KEY_AND_PATH),
    Spec::server(Id::JsonDebug, "json.debug", -2, Timing::InOrder, Shards::Node)
        .about(Group::Json, "1.0.0")
        .summary("Inspects JSON documents.")
        .complexity("See each subcommand.")
        .help(help::JSON_DEBUG),
    Spec::server(Id::JsonDebugHelp, "json.debug|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::JsonDebug)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::JSON)
        .reply(Reply::Array)
        .about(Group::Json, "1.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    read(Id::JsonDebugMemory, "json.debug|memory", -3, "1.0.0")
        .within(Id::JsonDebug)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO)])
        .summary("Returns the memory usage of the values matching a path.")
        .args(KEY_AND_PATH),
];
