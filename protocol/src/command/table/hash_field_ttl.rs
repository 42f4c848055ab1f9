//! Rows of the hash field expiration commands. Source: the command reference of Redis 8.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Space, Spec,
};

const FIELDS: Arg = Arg::block(
    "fields",
    &[Arg::value("numfields", ArgType::Integer), Arg::value("field", ArgType::String).multiple()],
)
.token("FIELDS");

const CONDITION: Arg = Arg::one_of(
    "condition",
    &[Arg::flag("nx", "NX"), Arg::flag("xx", "XX"), Arg::flag("gt", "GT"), Arg::flag("lt", "LT")],
)
.optional();

const HASH_AND_FIELDS: &[Arg] = &[Arg::key("key", 0), FIELDS];

const UPDATES: &[KeySpec] = &[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))];
const READS: &[KeySpec] = &[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))];

const COMPLEXITY: &str = "O(fields given)";

/// Builds the row of HEXPIRE or one of its variants.
const fn expire(
    id: Id,
    name: &'static str,
    summary: &'static str,
    args: &'static [Arg; 4],
) -> Spec {
    Spec::write(id, name, -6, Space::FieldTtls, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(UPDATES)
        .reply(Reply::Array)
        .about(Group::Hash, "7.4.0")
        .summary(summary)
        .complexity(COMPLEXITY)
        .args(args)
}

/// Builds the row of HTTL or one of its variants.
const fn remaining(id: Id, name: &'static str, summary: &'static str) -> Spec {
    Spec::read(id, name, -5, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(READS)
        .reply(Reply::Array)
        .about(Group::Hash, "7.4.0")
        .summary(summary)
        .complexity(COMPLEXITY)
        .args(HASH_AND_FIELDS)
}

pub(super) const ROWS: &[Spec] = &[
    expire(
        Id::HExpire,
        "hexpire",
        "Gives hash fields a TTL in seconds.",
        &[Arg::key("key", 0), Arg::value("seconds", ArgType::Integer), CONDITION, FIELDS],
    ),
    expire(
        Id::HPExpire,
        "hpexpire",
        "Gives hash fields a TTL in milliseconds.",
        &[Arg::key("key", 0), Arg::value("milliseconds", ArgType::Integer), CONDITION, FIELDS],
    ),
    expire(
        Id::HExpireAt,
        "hexpireat",
        "Makes hash fields expire at a Unix time in seconds.",
        &[
            Arg::key("key", 0),
            Arg::value("unix-time-seconds", ArgType::UnixTime),
            CONDITION,
            FIELDS,
        ],
    ),
    expire(
        Id::HPExpireAt,
        "hpexpireat",
        "Makes hash fields expire at a Unix time in milliseconds.",
        &[
            Arg::key("key", 0),
            Arg::value("unix-time-milliseconds", ArgType::UnixTime),
            CONDITION,
            FIELDS,
        ],
    ),
    remaining(Id::HTtl, "httl", "Tells how many seconds hash fields have left."),
    remaining(Id::HPTtl, "hpttl", "Tells how many milliseconds hash fields have left."),
    remaining(Id::HExpireTime, "hexpiretime", "Tells when hash fields expire, in Unix seconds."),
    remaining(
        Id::HPExpireTime,
        "hpexpiretime",
        "Tells when hash fields expire, in Unix milliseconds.",
    ),
    Spec::write(Id::HPersist, "hpersist", -5, Space::FieldTtls, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(UPDATES)
        .reply(Reply::Array)
        .about(Group::Hash, "7.4.0")
        .summary("Clears the TTLs of hash fields.")
        .complexity(COMPLEXITY)
        .args(HASH_AND_FIELDS),
    Spec::write(Id::HGetEx, "hgetex", -5, Space::FieldTtls, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))])
        .reply(Reply::Array)
        .about(Group::Hash, "8.0.0")
        .summary("Reads hash fields, and can change their TTLs.")
        .complexity(COMPLEXITY)
        .args(&[
            Arg::key("key", 0),
            Arg::one_of(
                "expiration",
                &[
                    Arg::value("seconds", ArgType::Integer).token("EX"),
                    Arg::value("milliseconds", ArgType::Integer).token("PX"),
                    Arg::value("unix-time-seconds", ArgType::UnixTime).token("EXAT"),
                    Arg::value("unix-time-milliseconds", ArgType::UnixTime).token("PXAT"),
                    Arg::flag("persist", "PERSIST"),
                ],
            )
            .optional(),
            FIELDS,
        ]),
    Spec::write(Id::HSetEx, "hsetex", -6, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HASH)
        .keys(UPDATES)
        .reply(Reply::Integer)
        .about(Group::Hash, "8.0.0")
        .summary("Writes hash fields, and can change their TTLs.")
        .complexity("O(fields given)")
        .args(&[
            Arg::key("key", 0),
            Arg::one_of("key-condition", &[Arg::flag("nx", "NX"), Arg::flag("xx", "XX")])
                .optional(),
            Arg::one_of("fields-condition", &[Arg::flag("fnx", "FNX"), Arg::flag("fxx", "FXX")])
                .optional(),
            Arg::one_of(
                "expiration",
                &[
                    Arg::value("seconds", ArgType::Integer).token("EX"),
                    Arg::value("milliseconds", ArgType::Integer).token("PX"),
                    Arg::value("unix-time-seconds", ArgType::UnixTime).token("EXAT"),
                    Arg::value("unix-time-milliseconds", ArgType::UnixTime).token("PXAT"),
                    Arg::flag("keepttl", "KEEPTTL"),
                ],
            )
            .optional(),
            Arg::block(
                "fields",
                &[
                    Arg::value("numfields", ArgType::Integer),
                    Arg::block(
                        "data",
                        &[
                            Arg::value("field", ArgType::String),
                            Arg::value("value", ArgType::String),
                        ],
                    )
                    .multiple(),
                ],
            )
            .token("FIELDS"),
        ]),
    Spec::write(Id::HGetDel, "hgetdel", -5, Space::RemovedElements, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::HASH)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .reply(Reply::Array)
        .about(Group::Hash, "8.0.0")
        .summary("Reads and removes hash fields.")
        .complexity(COMPLEXITY)
        .args(HASH_AND_FIELDS),
];
