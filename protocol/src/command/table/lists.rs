//! Rows of the list commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Space, Spec,
};

const MOVE_KEYS: &[KeySpec] = &[
    KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE)),
    KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT)),
];
const ENDS: &[Arg] = &[Arg::flag("left", "LEFT"), Arg::flag("right", "RIGHT")];
const HOW_MANY: Arg = Arg::block(
    "how-many",
    &[
        Arg::one_of(
            "selector",
            &[
                Arg::value("count", ArgType::Integer).token("COUNT"),
                Arg::value("exactly", ArgType::Integer).token("EXACTLY"),
            ],
        ),
        Arg::one_of("ordering", &[Arg::flag("obo", "OBO"), Arg::flag("bulk", "BULK")]),
    ],
)
.optional();

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::LPush, "lpush", -3, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Integer)
        .about(Group::List, "1.0.0")
        .summary(
            "Prepends one or more elements to a list. Creates the key if it doesn't \
             exist.",
        )
        .complexity(
            "O(1) for each element added, so O(N) to add N elements when the command \
             is called with multiple arguments.",
        )
        .history(&[("2.4.0", "Accepts multiple `element` arguments.")])
        .args(&[Arg::key("key", 0), Arg::value("element", ArgType::String).multiple()]),
    Spec::write(Id::RPush, "rpush", -3, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Integer)
        .about(Group::List, "1.0.0")
        .summary(
            "Appends one or more elements to a list. Creates the key if it doesn't \
             exist.",
        )
        .complexity(
            "O(1) for each element added, so O(N) to add N elements when the command \
             is called with multiple arguments.",
        )
        .history(&[("2.4.0", "Accepts multiple `element` arguments.")])
        .args(&[Arg::key("key", 0), Arg::value("element", ArgType::String).multiple()]),
    Spec::write(Id::LPushX, "lpushx", -3, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Integer)
        .about(Group::List, "2.2.0")
        .summary("Prepends one or more elements to a list only when the list exists.")
        .complexity(
            "O(1) for each element added, so O(N) to add N elements when the command \
             is called with multiple arguments.",
        )
        .history(&[("4.0.0", "Accepts multiple `element` arguments.")])
        .args(&[Arg::key("key", 0), Arg::value("element", ArgType::String).multiple()]),
    Spec::write(Id::RPushX, "rpushx", -3, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Integer)
        .about(Group::List, "2.2.0")
        .summary("Appends an element to a list only when the list exists.")
        .complexity(
            "O(1) for each element added, so O(N) to add N elements when the command \
             is called with multiple arguments.",
        )
        .history(&[("4.0.0", "Accepts multiple `element` arguments.")])
        .args(&[Arg::key("key", 0), Arg::value("element", ArgType::String).multiple()]),
    Spec::write(Id::LPop, "lpop", -2, Space::Part, Effort::Count, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .about(Group::List, "1.0.0")
        .summary(
            "Returns the first elements in a list after removing it. Deletes the list \
             if the last element was popped.",
        )
        .complexity("O(N) where N is the number of elements returned")
        .history(&[("6.2.0", "Added the `count` argument.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer).since("6.2.0").optional(),
        ]),
    Spec::write(Id::RPop, "rpop", -2, Space::Part, Effort::Count, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .about(Group::List, "1.0.0")
        .summary(
            "Returns and removes the last elements of a list. Deletes the list if the \
             last element was popped.",
        )
        .complexity("O(N) where N is the number of elements returned")
        .history(&[("6.2.0", "Added the `count` argument.")])
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer).since("6.2.0").optional(),
        ]),
    Spec::write(Id::LMPop, "lmpop", -4, Space::Part, Effort::LastCount, Shards::One)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::LIST)
        .keys(&[KeySpec::counted(1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .reply(Reply::Array)
        .about(Group::List, "7.0.0")
        .summary(
            "Returns multiple elements from a list after removing them. Deletes the \
             list if the last element was popped.",
        )
        .complexity(
            "O(N+M) where N is the number of provided keys and M is the number of \
             elements returned.",
        )
        .args(&[
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::one_of("where", ENDS),
            Arg::value("count", ArgType::Integer).token("COUNT").optional(),
        ]),
    Spec::read(Id::LLen, "llen", 2, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .reply(Reply::Integer)
        .about(Group::List, "1.0.0")
        .summary("Returns the length of a list.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::LIndex, "lindex", 3, Effort::Short, Shards::One)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Bulk)
        .about(Group::List, "1.0.0")
        .summary("Returns an element from a list by its index.")
        .complexity(
            "O(N) where N is the number of elements to traverse to get to the element \
             at index. This makes asking for the first or the last element of the \
             list O(1).",
        )
        .args(&[Arg::key("key", 0), Arg::value("index", ArgType::Integer)]),
    Spec::write(Id::LSet, "lset", 4, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Simple)
        .about(Group::List, "1.0.0")
        .summary("Sets the value of an element in a list by its index.")
        .complexity(
            "O(N) where N is the length of the list. Setting either the first or the \
             last element of the list is O(1).",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::value("index", ArgType::Integer),
            Arg::value("element", ArgType::String),
        ]),
    Spec::read(Id::LRange, "lrange", 4, Effort::Keys, Shards::One)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::List, "1.0.0")
        .summary("Returns a range of elements from a list.")
        .complexity(
            "O(S+N) where S is the distance of start offset from HEAD for small \
             lists, from nearest end (HEAD or TAIL) for large lists; and N is the \
             number of elements in the specified range.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::value("start", ArgType::Integer),
            Arg::value("stop", ArgType::Integer),
        ]),
    Spec::write(Id::LTrim, "ltrim", 4, Space::Part, Effort::Keys, Shards::One)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .reply(Reply::Simple)
        .about(Group::List, "1.0.0")
        .summary(
            "Removes elements from both ends a list. Deletes the list if all elements \
             were trimmed.",
        )
        .complexity("O(N) where N is the number of elements to be removed by the operation.")
        .args(&[
            Arg::key("key", 0),
            Arg::value("start", ArgType::Integer),
            Arg::value("stop", ArgType::Integer),
        ]),
    Spec::write(Id::LInsert, "linsert", 5, Space::Part, Effort::Keys, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Integer)
        .about(Group::List, "2.2.0")
        .summary("Inserts an element before or after another element in a list.")
        .complexity(
            "O(N) where N is the number of elements to traverse before seeing the \
             value pivot. This means that inserting somewhere on the left end on the \
             list (head) can be considered O(1) and inserting somewhere on the right \
             end (tail) is O(N).",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::one_of("where", &[Arg::flag("before", "BEFORE"), Arg::flag("after", "AFTER")]),
            Arg::value("pivot", ArgType::String),
            Arg::value("element", ArgType::String),
        ]),
    Spec::write(Id::LRem, "lrem", 4, Space::Less, Effort::Keys, Shards::One)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .reply(Reply::Integer)
        .about(Group::List, "1.0.0")
        .summary(
            "Removes elements from a list. Deletes the list if the last element was \
             removed.",
        )
        .complexity(
            "O(N+M) where N is the length of the list and M is the number of elements \
             removed.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::value("count", ArgType::Integer),
            Arg::value("element", ArgType::String),
        ]),
    Spec::read(Id::LPos, "lpos", -3, Effort::Keys, Shards::One)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .about(Group::List, "6.0.6")
        .summary("Returns the index of matching elements in a list.")
        .complexity(
            "O(N) where N is the number of elements in the list, for the average \
             case. When searching for elements near the head or the tail of the list, \
             or when the MAXLEN option is provided, the command may run in constant \
             time.",
        )
        .args(&[
            Arg::key("key", 0),
            Arg::value("element", ArgType::String),
            Arg::value("rank", ArgType::Integer).token("RANK").optional(),
            Arg::value("num-matches", ArgType::Integer).token("COUNT").optional(),
            Arg::value("len", ArgType::Integer).token("MAXLEN").optional(),
        ]),
    Spec::write(Id::LMove, "lmove", 5, Space::Moved, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(MOVE_KEYS)
        .reply(Reply::Bulk)
        .about(Group::List, "6.2.0")
        .summary(
            "Returns an element after popping it from one list and pushing it to \
             another. Deletes the list if the last element was moved.",
        )
        .complexity("O(1)")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
        ]),
    Spec::write(Id::LMoveM, "lmovem", -5, Space::Moved, Effort::Moved, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(MOVE_KEYS)
        .reply(Reply::Array)
        .about(Group::List, "8.10.0")
        .summary("Moves several elements from one list to another, and returns them.")
        .complexity("O(N) where N is the number of elements moved.")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
            HOW_MANY,
        ])
        .engine_version(4),
    Spec::write(Id::RPopLPush, "rpoplpush", 3, Space::Moved, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(MOVE_KEYS)
        .reply(Reply::Bulk)
        .about(Group::List, "1.2.0")
        .summary(
            "Returns the last element of a list after removing and pushing it to \
             another list. Deletes the list if the last element was popped.",
        )
        .complexity("O(1)")
        .deprecated("6.2.0", "`LMOVE` with the `RIGHT` and `LEFT` arguments")
        .args(&[Arg::key("source", 0), Arg::key("destination", 1)]),
    Spec::blocking(Id::BLPop, "blpop", -3, Shards::One)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, -2, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .reply(Reply::Array)
        .about(Group::List, "2.0.0")
        .summary(
            "Removes and returns the first element in a list. Blocks until an element \
             is available otherwise. Deletes the list if the last element was popped.",
        )
        .complexity("O(N) where N is the number of provided keys.")
        .history(&[("6.0.0", "`timeout` is interpreted as a double instead of an integer.")])
        .args(&[Arg::key("key", 0).multiple(), Arg::value("timeout", ArgType::Double)]),
    Spec::blocking(Id::BRPop, "brpop", -3, Shards::One)
        .acl(Categories::LIST)
        .keys(&[KeySpec::range(1, -2, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .reply(Reply::Array)
        .about(Group::List, "2.0.0")
        .summary(
            "Removes and returns the last element in a list. Blocks until an element \
             is available otherwise. Deletes the list if the last element was popped.",
        )
        .complexity("O(N) where N is the number of provided keys.")
        .history(&[("6.0.0", "`timeout` is interpreted as a double instead of an integer.")])
        .args(&[Arg::key("key", 0).multiple(), Arg::value("timeout", ArgType::Double)]),
    Spec::blocking(Id::BLMove, "blmove", 6, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(MOVE_KEYS)
        .reply(Reply::Bulk)
        .about(Group::List, "6.2.0")
        .summary(
            "Pops an element from a list, pushes it to another list and returns it. \
             Blocks until an element is available otherwise. Deletes the list if the \
             last element was moved.",
        )
        .complexity("O(1)")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
            Arg::value("timeout", ArgType::Double),
        ]),
    Spec::blocking(Id::BLMoveM, "blmovem", -6, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(MOVE_KEYS)
        .reply(Reply::Array)
        .about(Group::List, "8.10.0")
        .summary("Moves several elements from one list to another. Blocks until they are there.")
        .complexity("O(N) where N is the number of elements moved.")
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::one_of("wherefrom", ENDS),
            Arg::one_of("whereto", ENDS),
            Arg::value("timeout", ArgType::Double),
            HOW_MANY,
        ])
        .engine_version(4),
    Spec::blocking(Id::BRPopLPush, "brpoplpush", 4, Shards::One)
        .flags(Flags::DENYOOM)
        .acl(Categories::LIST)
        .keys(MOVE_KEYS)
        .reply(Reply::Bulk)
        .about(Group::List, "2.2.0")
        .summary(
            "Pops an element from a list, pushes it to another list and returns it. \
             Block until an element is available otherwise. Deletes the list if the \
             last element was popped.",
        )
        .complexity("O(1)")
        .deprecated("6.2.0", "`BLMOVE` with the `RIGHT` and `LEFT` arguments")
        .history(&[("6.0.0", "`timeout` is interpreted as a double instead of an integer.")])
        .args(&[
            Arg::key("source", 0),
            Arg::key("destination", 1),
            Arg::value("timeout", ArgType::Double),
        ]),
    Spec::blocking(Id::BLMPop, "blmpop", -5, Shards::One)
        .flags(Flags::MOVABLEKEYS)
        .acl(Categories::LIST)
        .keys(&[KeySpec::counted(2, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::DELETE))])
        .reply(Reply::Array)
        .about(Group::List, "7.0.0")
        .summary(
            "Pops the first element from one of multiple lists. Blocks until an \
             element is available otherwise. Deletes the list if the last element was \
             popped.",
        )
        .complexity(
            "O(N+M) where N is the number of provided keys and M is the number of \
             elements returned.",
        )
        .args(&[
            Arg::value("timeout", ArgType::Double),
            Arg::value("numkeys", ArgType::Integer),
            Arg::key("key", 0).multiple(),
            Arg::one_of("where", ENDS),
            Arg::value("count", ArgType::Integer).token("COUNT").optional(),
        ]),
];
