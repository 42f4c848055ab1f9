//! Rows of the suggestion dictionary commands. Source: the command reference of RediSearch 8.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Space, Spec,
};

const KEY: Arg = Arg::key("key", 0);
const WITH_SCORES: Arg = Arg::flag("withscores", "WITHSCORES").optional();
const STRING: Arg = Arg::value("string", ArgType::String);

const READ: &[KeySpec] = &[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))];
const UPDATED: &[KeySpec] =
    &[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))];

const fn read(id: Id, name: &'static str, arity: i16, effort: Effort) -> Spec {
    Spec::read(id, name, arity, effort, Shards::One)
        .acl(Categories::SEARCH)
        .keys(READ)
        .about(Group::Suggestion, "1.0.0")
}

const fn write(id: Id, name: &'static str, arity: i16, space: Space) -> Spec {
    Spec::write(id, name, arity, space, Effort::Short, Shards::One)
        .acl(Categories::SEARCH)
        .keys(UPDATED)
        .about(Group::Suggestion, "1.0.0")
        .complexity("O(log N)")
}

pub(super) const ROWS: &[Spec] = &[
    write(Id::FtSugAdd, "ft.sugadd", -4, Space::Part)
        .flags(Flags::DENYOOM)
        .reply(Reply::Integer)
        .summary("Adds a suggestion, or changes its score.")
        .args(&[
            KEY,
            STRING,
            Arg::value("score", ArgType::Double),
            Arg::flag("incr", "INCR").optional(),
            Arg::value("payload", ArgType::String).token("PAYLOAD").optional(),
        ]),
    write(Id::FtSugDel, "ft.sugdel", 3, Space::RemovedElements)
        .reply(Reply::Integer)
        .summary("Deletes a suggestion.")
        .args(&[KEY, STRING]),
    read(Id::FtSugGet, "ft.sugget", -3, Effort::Keys)
        .reply(Reply::Array)
        .summary("Returns the best suggestions that begin with a prefix.")
        .complexity("O(N) where N is the number of suggestions that begin so.")
        .args(&[
            KEY,
            Arg::value("prefix", ArgType::String),
            Arg::flag("fuzzy", "FUZZY").optional(),
            WITH_SCORES,
            Arg::flag("withpayloads", "WITHPAYLOADS").optional(),
            Arg::value("max", ArgType::Integer).token("MAX").optional(),
        ]),
    read(Id::FtSugLen, "ft.suglen", 2, Effort::Short)
        .reply(Reply::Integer)
        .summary("Returns the number of suggestions.")
        .complexity("O(1)")
        .args(&[KEY]),
];
