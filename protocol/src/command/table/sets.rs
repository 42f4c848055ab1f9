//! Rows of the set commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Space, Spec,
};

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::SAdd, "sadd", -3, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Adds one or more members to a set. Creates the key if it doesn't exist.")
        .complexity(
            "O(1) for each element added, so O(N) to add N elements when the command is \
             called with multiple arguments.",
        )
        .history(&[("2.4.0", "Accepts multiple `member` arguments.")])
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String).multiple()]),
    Spec::write(Id::SRem, "srem", -3, Space::Less, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary(
            "Removes one or more members from a set. Deletes the set if the last member was \
             removed.",
        )
        .complexity("O(N) where N is the number of members to be removed.")
        .history(&[("2.4.0", "Accepts multiple `member` arguments.")])
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String).multiple()]),
    Spec::read(Id::SIsMember, "sismember", 3, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Determines whether a member belongs to a set.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String)]),
    Spec::read(Id::SMIsMember, "smismember", -3, Effort::Short, Shards::One)
        .member_step(1)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::Set, "6.2.0")
        .summary("Determines whether multiple members belong to a set.")
        .complexity("O(N) where N is the number of elements being checked for membership")
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String).multiple()]),
    Spec::read(Id::SCard, "scard", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Returns the number of members in a set.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::SMembers, "smembers", 2, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Returns all members of a set.")
        .complexity("O(N) where N is the set cardinality.")
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::SPop, "spop", -2, Space::Less, Effort::Count, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .tips(&["nondeterministic_output"])
        .about(Group::Set, "1.0.0")
        .summary(
            "Returns one or more random members from a set after removing them. Deletes the \
             set if the last member was popped.",
        )
        .complexity(
            "Without the count argument O(1), otherwise O(N) where N is the value of the \
             passed count.",
        )
        .history(&[("3.2.0", "Added the `count` argument.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer).since("3.2.0").optional(),
        ]),
    Spec::read(Id::SRandMember, "srandmember", -2, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .about(Group::Set, "1.0.0")
        .summary("Gets one or multiple random members from a set.")
        .complexity(
            "Without the count argument O(1), otherwise O(N) where N is the absolute value \
             of the passed count.",
        )
        .history(&[("2.6.0", "Added the optional `count` argument.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer).since("2.6.0").optional(),
        ]),
    Spec::write(Id::SMove, "smove", 4, Space::Moved, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
            KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Moves a member from one set to another.")
        .complexity("O(1)")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::value("member", ArgType::String),
        ]),
    Spec::read(Id::SInter, "sinter", -2, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Returns the intersect of multiple sets.")
        .complexity(
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the \
             number of sets.",
        )
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::read(Id::SInterCard, "sintercard", -3, Effort::Keys, Shards::One)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::SET)
        .keys(&[KeySpec::counted(1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Set, "7.0.0")
        .summary("Returns the number of members of the intersect of multiple sets.")
        .complexity(
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the \
             number of sets.",
        )
        .args(&[
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::value("limit", ArgType::Integer).token("LIMIT").optional(),
        ]),
    Spec::read(Id::SUnionCard, "sunioncard", -3, Effort::Keys, Shards::One)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::SET)
        .keys(&[KeySpec::counted(1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Set, "8.10.0")
        .summary("Returns the number of members of the union of multiple sets.")
        .complexity("O(N) where N is the total number of elements in all given sets.")
        .args(&[
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::flag("approx", "APPROX").optional(),
            Arg::value("limit", ArgType::Integer).token("LIMIT").optional(),
        ])
        .engine_version(4),
    Spec::read(Id::SDiffCard, "sdiffcard", -3, Effort::Keys, Shards::One)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::SET)
        .keys(&[KeySpec::counted(1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Set, "8.10.0")
        .summary("Returns the number of members of the difference of multiple sets.")
        .complexity("O(N) where N is the total number of elements in all given sets.")
        .args(&[
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::value("limit", ArgType::Integer).token("LIMIT").optional(),
        ])
        .engine_version(4),
    Spec::write(Id::SInterStore, "sinterstore", -3, Space::Made, Effort::Keys, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Stores the intersect of multiple sets in a key.")
        .complexity(
            "O(N*M) worst case where N is the cardinality of the smallest set and M is the \
             number of sets.",
        )
        .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()]),
    Spec::read(Id::SUnion, "sunion", -2, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Returns the union of multiple sets.")
        .complexity("O(N) where N is the total number of elements in all given sets.")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::write(Id::SUnionStore, "sunionstore", -3, Space::Made, Effort::Keys, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Stores the union of multiple sets in a key.")
        .complexity("O(N) where N is the total number of elements in all given sets.")
        .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()]),
    Spec::read(Id::SDiff, "sdiff", -2, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Returns the difference of multiple sets.")
        .complexity("O(N) where N is the total number of elements in all given sets.")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::write(Id::SDiffStore, "sdiffstore", -3, Space::Made, Effort::Keys, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Stores the difference of multiple sets in a key.")
        .complexity("O(N) where N is the total number of elements in all given sets.")
        .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()]),
    Spec::read(Id::SScan, "sscan", -3, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Set, "2.8.0")
        .summary("Iterates over members of a set.")
        .complexity(
            "O(1) for every call. O(N) for a complete iteration, including enough command \
             calls for the cursor to return back to 0. N is the number of elements inside \
             the collection..",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::value("cursor", ArgType::Integer),
            Arg::value("pattern", ArgType::Pattern).token("MATCH").optional(),
            Arg::value("count", ArgType::Integer).token("COUNT").optional(),
        ]),
];
