//! Rows of the set commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, DataFlow, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards,
    Space, Spec,
};

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::SAdd, "sadd", -3, Space::Elements, Effort::Short, Shards::One)
        .member_step(1)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Puts members into a set and counts the new ones.")
        .complexity("O(elements given)")
        .history(&[("2.4.0", "Takes several members.")])
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String).multiple()]),
    Spec::write(Id::SRem, "srem", -3, Space::RemovedElements, Effort::Short, Shards::One)
        .member_step(1)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Drops set members, and the key with the last of them.")
        .complexity("O(members given)")
        .history(&[("2.4.0", "Takes several members.")])
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String).multiple()]),
    Spec::read(Id::SIsMember, "sismember", 3, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Tells whether a set has a member.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String)]),
    Spec::read(Id::SMIsMember, "smismember", -3, Effort::Short, Shards::One)
        .member_step(1)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::Set, "6.2.0")
        .summary("Tells for each given member whether a set has it.")
        .complexity("O(members given)")
        .args(&[Arg::key("key", 0), Arg::value("member", ArgType::String).multiple()]),
    Spec::read(Id::SCard, "scard", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Counts a set's members.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::SMembers, "smembers", 2, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Reads a whole set.")
        .complexity("O(members)")
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::SPop, "spop", -2, Space::RemovedElements, Effort::Count, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .tips(&["nondeterministic_output"])
        .about(Group::Set, "1.0.0")
        .summary("Pops set members at random.")
        .complexity("O(members returned)")
        .history(&[("3.2.0", "New: `count`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer).since("3.2.0").optional(),
        ]),
    Spec::read(Id::SRandMember, "srandmember", -2, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .about(Group::Set, "1.0.0")
        .summary("Samples a set's members at random.")
        .complexity("O(members returned)")
        .history(&[("2.6.0", "New: `count`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer).since("2.6.0").optional(),
        ]),
    Spec::write(Id::SMove, "smove", 4, Space::Moved, Effort::Short, Shards::One)
        .across_shards(DataFlow::Member)
        .flags(Flags::FAST)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
            KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Transfers a member between two sets.")
        .complexity("O(1)")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::value("member", ArgType::String),
        ]),
    Spec::read(Id::SInter, "sinter", -2, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Compute)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Lists the members common to all given sets.")
        .complexity("At most O(sets * members of the smallest)")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::read(Id::SInterCard, "sintercard", -3, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Compute)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::SET)
        .keys(&[KeySpec::counted(1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Set, "7.0.0")
        .summary("Counts the members common to all given sets.")
        .complexity("At most O(sets * members of the smallest)")
        .args(&[
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::value("limit", ArgType::Integer).token("LIMIT").optional(),
        ]),
    Spec::read(Id::SUnionCard, "sunioncard", -3, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Compute)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::SET)
        .keys(&[KeySpec::counted(1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Set, "8.10.0")
        .summary("Counts the members found in any given set.")
        .complexity("O(members of all inputs)")
        .args(&[
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::flag("approx", "APPROX").optional(),
            Arg::value("limit", ArgType::Integer).token("LIMIT").optional(),
        ]),
    Spec::read(Id::SDiffCard, "sdiffcard", -3, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Compute)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::SET)
        .keys(&[KeySpec::counted(1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Set, "8.10.0")
        .summary("Counts the members found only in the first set.")
        .complexity("O(members of all inputs)")
        .args(&[
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::value("limit", ArgType::Integer).token("LIMIT").optional(),
        ]),
    Spec::write(Id::SInterStore, "sinterstore", -3, Space::Computed, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Store)
        .flags(Flags::DENYOOM)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Like SINTER, but writes the result to a key.")
        .complexity("At most O(sets * members of the smallest)")
        .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()]),
    Spec::read(Id::SUnion, "sunion", -2, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Compute)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Lists the members found in any given set.")
        .complexity("O(members of all inputs)")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::write(Id::SUnionStore, "sunionstore", -3, Space::Computed, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Store)
        .flags(Flags::DENYOOM)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Like SUNION, but writes the result to a key.")
        .complexity("O(members of all inputs)")
        .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()]),
    Spec::read(Id::SDiff, "sdiff", -2, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Compute)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Set, "1.0.0")
        .summary("Lists the members found only in the first set.")
        .complexity("O(members of all inputs)")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::write(Id::SDiffStore, "sdiffstore", -3, Space::Computed, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Store)
        .flags(Flags::DENYOOM)
        .acl(Categories::SET)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Integer)
        .about(Group::Set, "1.0.0")
        .summary("Like SDIFF, but writes the result to a key.")
        .complexity("O(members of all inputs)")
        .args(&[Arg::key("destination", 0), Arg::key("key", 1).multiple()]),
    Spec::read(Id::SScan, "sscan", -3, Effort::Keys, Shards::One)
        .acl(Categories::SET)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Set, "2.8.0")
        .summary("Pages through a set with a cursor.")
        .complexity("O(COUNT) per call, O(elements) for a full scan")
        .args(&[
            Arg::key("key", 0),
            Arg::value("cursor", ArgType::Integer),
            Arg::value("pattern", ArgType::Pattern).token("MATCH").optional(),
            Arg::value("count", ArgType::Integer).token("COUNT").optional(),
        ]),
];
