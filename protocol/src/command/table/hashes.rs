//! Rows of the hash commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Space, Spec,
};

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::HSet, "hset", -4, Space::Elements, Effort::Short, Shards::One)
        .member_step(2)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Hash, "2.0.0")
        .summary("Writes hash fields and counts the new ones.")
        .complexity("O(fields given)")
        .history(&[("4.0.0", "Takes several fields.")])
        .args(&[
            Arg::key("key", 0),
            Arg::block(
                "field_value",
                &[Arg::value("field", ArgType::String), Arg::value("value", ArgType::String)],
            )
            .multiple(),
        ]),
    Spec::write(Id::HSetNx, "hsetnx", 4, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Hash, "2.0.0")
        .summary("Writes a hash field unless it exists.")
        .complexity("O(1)")
        .args(&[
            Arg::key("key", 0),
            Arg::value("field", ArgType::String),
            Arg::value("value", ArgType::String),
        ]),
    Spec::read(Id::HGet, "hget", 3, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .member(2)
        .reply(Reply::Bulk)
        .about(Group::Hash, "2.0.0")
        .summary("Reads one hash field.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::value("field", ArgType::String)]),
    Spec::read(Id::HMGet, "hmget", -3, Effort::Short, Shards::One)
        .member_step(1)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::Hash, "2.0.0")
        .summary("Reads the given hash fields.")
        .complexity("O(fields given)")
        .args(&[Arg::key("key", 0), Arg::value("field", ArgType::String).multiple()]),
    Spec::write(Id::HMSet, "hmset", -4, Space::Elements, Effort::Short, Shards::One)
        .member_step(2)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Simple)
        .about(Group::Hash, "2.0.0")
        .summary("Writes hash fields and replies with OK.")
        .complexity("O(fields given)")
        .deprecated("4.0.0", "`HSET`")
        .args(&[
            Arg::key("key", 0),
            Arg::block(
                "field_value",
                &[Arg::value("field", ArgType::String), Arg::value("value", ArgType::String)],
            )
            .multiple(),
        ]),
    Spec::read(Id::HGetAll, "hgetall", 2, Effort::Keys, Shards::One)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Map)
        .about(Group::Hash, "2.0.0")
        .summary("Reads a whole hash.")
        .complexity("O(fields)")
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::HDel, "hdel", -3, Space::RemovedElements, Effort::Short, Shards::One)
        .member_step(1)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Hash, "2.0.0")
        .summary("Removes hash fields, and the key with the last of them.")
        .complexity("O(fields given)")
        .history(&[("2.4.0", "Takes several fields.")])
        .args(&[Arg::key("key", 0), Arg::value("field", ArgType::String).multiple()]),
    Spec::read(Id::HLen, "hlen", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .reply(Reply::Integer)
        .about(Group::Hash, "2.0.0")
        .summary("Counts a hash's fields.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::HExists, "hexists", 3, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Hash, "2.0.0")
        .summary("Tells whether a hash has a field.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::value("field", ArgType::String)]),
    Spec::read(Id::HKeys, "hkeys", 2, Effort::Keys, Shards::One)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Hash, "2.0.0")
        .summary("Lists a hash's field names.")
        .complexity("O(fields)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::HVals, "hvals", 2, Effort::Keys, Shards::One)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output_order"])
        .reply(Reply::Array)
        .about(Group::Hash, "2.0.0")
        .summary("Lists a hash's values.")
        .complexity("O(fields)")
        .args(&[Arg::key("key", 0)]),
    Spec::write(Id::HIncrBy, "hincrby", 4, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Hash, "2.0.0")
        .summary("Adds an integer to a hash field; a missing field counts as 0.")
        .complexity("O(1)")
        .args(&[
            Arg::key("key", 0),
            Arg::value("field", ArgType::String),
            Arg::value("increment", ArgType::Integer),
        ]),
    Spec::write(Id::HIncrByFloat, "hincrbyfloat", 4, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))])
        .reply(Reply::Bulk)
        .about(Group::Hash, "2.6.0")
        .summary("Adds a decimal number to a hash field; a missing field counts as 0.")
        .complexity("O(1)")
        .args(&[
            Arg::key("key", 0),
            Arg::value("field", ArgType::String),
            Arg::value("increment", ArgType::Double),
        ]),
    Spec::read(Id::HStrLen, "hstrlen", 3, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .member(2)
        .reply(Reply::Integer)
        .about(Group::Hash, "3.2.0")
        .summary("Measures a hash field's value in bytes.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::value("field", ArgType::String)]),
    Spec::read(Id::HScan, "hscan", -3, Effort::Keys, Shards::One)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Hash, "2.8.0")
        .summary("Pages through a hash with a cursor.")
        .complexity("O(COUNT) per call, O(elements) for a full scan")
        .args(&[
            Arg::key("key", 0),
            Arg::value("cursor", ArgType::Integer),
            Arg::value("pattern", ArgType::Pattern).token("MATCH").optional(),
            Arg::value("count", ArgType::Integer).token("COUNT").optional(),
            Arg::flag("novalues", "NOVALUES").optional(),
        ]),
    Spec::read(Id::HRandField, "hrandfield", -2, Effort::Keys, Shards::One)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .about(Group::Hash, "6.2.0")
        .summary("Samples a hash's fields at random.")
        .complexity("O(fields returned)")
        .args(&[
            Arg::key("key", 0),
            Arg::block(
                "options",
                &[
                    Arg::value("count", ArgType::Integer),
                    Arg::flag("withvalues", "WITHVALUES").optional(),
                ],
            )
            .optional(),
        ]),
];
