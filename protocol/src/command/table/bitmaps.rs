//! Rows of the bitmap commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgCondition, ArgType, ByOption, Categories, DataFlow, Effort, Flags, Group, KeyFlags,
    KeySpec, Reply, Shards, Space, Spec,
};

/// The range unit of BITCOUNT and BITPOS.
const UNIT: Arg = Arg::one_of("unit", &[Arg::flag("byte", "BYTE"), Arg::flag("bit", "BIT")])
    .since("7.0.0")
    .optional();

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::SetBit, "setbit", 4, Space::Extended, Effort::Bits, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::BITMAP)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Bitmap, "2.2.0")
        .summary("Writes one bit of a string and returns the old bit.")
        .complexity("O(1)")
        .args(&[
            Arg::key("key", 0),
            Arg::value("offset", ArgType::Integer),
            Arg::value("value", ArgType::Integer),
        ]),
    Spec::read(Id::GetBit, "getbit", 3, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::BITMAP)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Bitmap, "2.2.0")
        .summary("Reads one bit of a string.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), Arg::value("offset", ArgType::Integer)]),
    Spec::read(Id::BitCount, "bitcount", -2, Effort::Keys, Shards::One)
        .acl(Categories::BITMAP)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Bitmap, "2.6.0")
        .summary("Counts the 1 bits of a string or of a range in it.")
        .complexity("O(N)")
        .history(&[("7.0.0", "New: `BYTE|BIT`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::block(
                "range",
                &[Arg::value("start", ArgType::Integer), Arg::value("end", ArgType::Integer), UNIT],
            )
            .optional(),
        ]),
    Spec::read(Id::BitPos, "bitpos", -3, Effort::Keys, Shards::One)
        .acl(Categories::BITMAP)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Integer)
        .about(Group::Bitmap, "2.8.7")
        .summary("Locates the first 0 or 1 bit of a string.")
        .complexity("O(N)")
        .history(&[("7.0.0", "New: `BYTE|BIT`.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("bit", ArgType::Integer),
            Arg::block(
                "range",
                &[
                    Arg::value("start", ArgType::Integer),
                    Arg::block("end-unit-block", &[Arg::value("end", ArgType::Integer), UNIT])
                        .optional(),
                ],
            )
            .optional(),
        ]),
    Spec::write(Id::BitOp, "bitop", -4, Space::Computed, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Store)
        .flags(Flags::DENYOOM)
        .acl(Categories::BITMAP)
        .keys(&[
            KeySpec::range(2, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE)),
            KeySpec::range(3, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Integer)
        .about(Group::Bitmap, "2.6.0")
        .summary("Combines strings bit by bit into a destination key.")
        .complexity("O(N)")
        .args(&[
            Arg::one_of(
                "operation",
                &[
                    Arg::flag("and", "AND"),
                    Arg::flag("or", "OR"),
                    Arg::flag("xor", "XOR"),
                    Arg::flag("not", "NOT"),
                    Arg::flag("diff", "DIFF"),
                    Arg::flag("diff1", "DIFF1"),
                    Arg::flag("andor", "ANDOR"),
                    Arg::flag("one", "ONE"),
                ],
            ),
            Arg::key("destkey", 0),
            Arg::key("key", 1).multiple(),
        ]),
    Spec::write(Id::BitField, "bitfield", -2, Space::Extended, Effort::Bits, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::BITMAP)
        .keys(&[KeySpec::range(
            1,
            0,
            1,
            KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE).or(KeyFlags::VARIABLE_FLAGS),
        )
        .by_option(ByOption {
            cases: &[(
                ArgCondition::Only { words: &[("GET", 2), ("OVERFLOW", 1)], from: 2 },
                KeyFlags::RO.or(KeyFlags::ACCESS),
            )],
            otherwise: KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::UPDATE),
        })
        .notes("Subcommands may read or write.")])
        .reply(Reply::Array)
        .about(Group::Bitmap, "3.2.0")
        .summary("Reads, writes and increments integers packed into a string.")
        .complexity("O(operations)")
        .args(&[
            Arg::key("key", 0),
            Arg::one_of(
                "operation",
                &[
                    GET,
                    Arg::block(
                        "write",
                        &[
                            Arg::one_of(
                                "overflow-block",
                                &[
                                    Arg::flag("wrap", "WRAP"),
                                    Arg::flag("sat", "SAT"),
                                    Arg::flag("fail", "FAIL"),
                                ],
                            )
                            .token("OVERFLOW")
                            .optional(),
                            Arg::one_of(
                                "write-operation",
                                &[
                                    Arg::block(
                                        "set-block",
                                        &[
                                            Arg::value("encoding", ArgType::String),
                                            Arg::value("offset", ArgType::Integer),
                                            Arg::value("value", ArgType::Integer),
                                        ],
                                    )
                                    .token("SET"),
                                    Arg::block(
                                        "incrby-block",
                                        &[
                                            Arg::value("encoding", ArgType::String),
                                            Arg::value("offset", ArgType::Integer),
                                            Arg::value("increment", ArgType::Integer),
                                        ],
                                    )
                                    .token("INCRBY"),
                                ],
                            ),
                        ],
                    ),
                ],
            )
            .optional()
            .multiple(),
        ]),
    Spec::read(Id::BitFieldRo, "bitfield_ro", -2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::BITMAP)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::Bitmap, "6.0.0")
        .summary("Reads integers packed into a string.")
        .complexity("O(operations)")
        .args(&[Arg::key("key", 0), GET.optional().multiple().multiple_token()]),
];

/// The GET operation of BITFIELD.
const GET: Arg = Arg::block(
    "get-block",
    &[Arg::value("encoding", ArgType::String), Arg::value("offset", ArgType::Integer)],
)
.token("GET");
