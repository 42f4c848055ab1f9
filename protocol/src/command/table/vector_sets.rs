//! Rows of the vector set commands. Source: the command reference of Redis 8.8.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Space, Spec,
};

const KEY: Arg = Arg::key("key", 0);
const WITH_SCORES: Arg = Arg::flag("withscores", "WITHSCORES").optional();
const ELEMENT: Arg = Arg::value("element", ArgType::String);
const COUNT: Arg = Arg::value("count", ArgType::Integer).optional();
const BLOB: Arg = Arg::value("blob", ArgType::String).token("FP32");
const VALUES: Arg = Arg::block(
    "values",
    &[
        Arg::value("num", ArgType::Integer).token("VALUES"),
        Arg::value("number", ArgType::Double).multiple(),
    ],
);

const READ: &[KeySpec] = &[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))];
const UPDATED: &[KeySpec] =
    &[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))];

const fn read(id: Id, name: &'static str, arity: i16, effort: Effort) -> Spec {
    Spec::read(id, name, arity, effort, Shards::One).keys(READ).about(Group::VectorSet, "8.0.0")
}

const fn write(id: Id, name: &'static str, arity: i16, space: Space) -> Spec {
    Spec::write(id, name, arity, space, Effort::Short, Shards::One)
        .keys(UPDATED)
        .about(Group::VectorSet, "8.0.0")
        .complexity("O(log N)")
}

pub(super) const ROWS: &[Spec] = &[
    write(Id::VAdd, "vadd", -5, Space::Part)
        .flags(Flags::DENYOOM)
        .summary("Adds an element to a vector set, or gives it another vector.")
        .args(&[
            KEY,
            Arg::value("dim", ArgType::Integer).token("REDUCE").optional(),
            Arg::one_of("vector", &[BLOB, VALUES]),
            ELEMENT,
            Arg::flag("cas", "CAS").optional(),
            Arg::one_of(
                "quantization",
                &[Arg::flag("noquant", "NOQUANT"), Arg::flag("q8", "Q8"), Arg::flag("bin", "BIN")],
            )
            .optional(),
            Arg::value("effort", ArgType::Integer).token("EF").optional(),
            Arg::value("attributes", ArgType::String).token("SETATTR").optional(),
            Arg::value("numlinks", ArgType::Integer).token("M").optional(),
        ]),
    write(Id::VRem, "vrem", 3, Space::RemovedElements)
        .summary("Removes an element from a vector set.")
        .args(&[KEY, ELEMENT]),
    write(Id::VSetAttr, "vsetattr", 4, Space::Part)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .summary("Sets or removes the attributes of an element.")
        .args(&[KEY, ELEMENT, Arg::value("attributes", ArgType::String)]),
    read(Id::VSim, "vsim", -4, Effort::Keys)
        .summary("Returns the elements that are most like a vector or an element.")
        .complexity("O(sqrt N), and up to O(N) with FILTER or TRUTH.")
        .args(&[
            KEY,
            Arg::one_of("query", &[ELEMENT.token("ELE"), BLOB, VALUES]),
            WITH_SCORES,
            Arg::flag("withattribs", "WITHATTRIBS").optional(),
            COUNT.token("COUNT"),
            Arg::value("delta", ArgType::Double).token("EPSILON").optional(),
            Arg::value("effort", ArgType::Integer).token("EF").optional(),
            Arg::value("expression", ArgType::String).token("FILTER").optional(),
            Arg::value("filter-effort", ArgType::Integer).token("FILTER-EF").optional(),
            Arg::flag("truth", "TRUTH").optional(),
            Arg::flag("nothread", "NOTHREAD").optional(),
        ]),
    read(Id::VLinks, "vlinks", -3, Effort::Keys)
        .summary("Returns the neighbours of an element.")
        .complexity("O(sqrt N)")
        .args(&[KEY, ELEMENT, WITH_SCORES]),
    read(Id::VCard, "vcard", 2, Effort::Short)
        .flags(Flags::FAST)
        .reply(Reply::Integer)
        .summary("Returns the number of elements in a vector set.")
        .complexity("O(1)")
        .args(&[KEY]),
    read(Id::VDim, "vdim", 2, Effort::Short)
        .flags(Flags::FAST)
        .reply(Reply::Integer)
        .summary("Returns the dimensions of a vector set.")
        .complexity("O(1)")
        .args(&[KEY]),
    read(Id::VInfo, "vinfo", 2, Effort::Short)
        .flags(Flags::FAST)
        .summary("Returns the facts about a vector set.")
        .complexity("O(1)")
        .args(&[KEY]),
    read(Id::VEmb, "vemb", -3, Effort::Short)
        .flags(Flags::FAST)
        .summary("Returns the vector of an element, as exactly as it is kept.")
        .complexity("O(log N)")
        .args(&[KEY, ELEMENT, Arg::flag("raw", "RAW").optional()]),
    read(Id::VGetAttr, "vgetattr", 3, Effort::Short)
        .flags(Flags::FAST)
        .summary("Returns the attributes of an element.")
        .complexity("O(log N)")
        .args(&[KEY, ELEMENT]),
    read(Id::VIsMember, "vismember", 3, Effort::Short)
        .summary("Tells whether a vector set has an element.")
        .complexity("O(log N)")
        .args(&[KEY, ELEMENT]),
    read(Id::VRandMember, "vrandmember", -2, Effort::Count)
        .summary("Returns random elements of a vector set.")
        .complexity("O(N) where N is the count.")
        .args(&[KEY, COUNT]),
    read(Id::VRange, "vrange", -4, Effort::Keys)
        .about(Group::VectorSet, "8.4.0")
        .reply(Reply::Array)
        .summary("Returns the elements in a range of names.")
        .complexity("O(elements returned)")
        .args(&[
            KEY,
            Arg::value("start", ArgType::String),
            Arg::value("end", ArgType::String),
            COUNT,
        ]),
];
