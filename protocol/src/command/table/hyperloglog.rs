//! Rows of the HyperLogLog commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, DataFlow, Effort, Flags, Group, KeyFlags, KeySpec, Reply, Shards,
    Space, Spec,
};

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::PfAdd, "pfadd", -2, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::HYPERLOGLOG)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Integer)
        .about(Group::HyperLogLog, "2.8.9")
        .summary("Records elements in a HyperLogLog.")
        .complexity("O(elements given)")
        .args(&[Arg::key("key", 0), Arg::value("element", ArgType::String).optional().multiple()]),
    // Redis caches the count in the key, so its PFCOUNT may write. Ours is a pure read: a log entry
    // would cost more than recounting.
    Spec::read(Id::PfCount, "pfcount", -2, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Compute)
        .flags(Flags::MAY_REPLICATE)
        .acl(Categories::HYPERLOGLOG)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RW.or(KeyFlags::ACCESS))
            .notes("May write the cached count.")])
        .reply(Reply::Integer)
        .about(Group::HyperLogLog, "2.8.9")
        .summary("Estimates how many distinct elements the given HyperLogLogs have seen.")
        .complexity("O(keys given)")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::write(Id::PfMerge, "pfmerge", -2, Space::Part, Effort::Keys, Shards::One)
        .across_shards(DataFlow::Store)
        .flags(Flags::DENYOOM)
        .acl(Categories::HYPERLOGLOG)
        .keys(&[
            KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS).or(KeyFlags::INSERT)),
            KeySpec::range(2, -1, 1, KeyFlags::RO.or(KeyFlags::ACCESS)),
        ])
        .reply(Reply::Simple)
        .about(Group::HyperLogLog, "2.8.9")
        .summary("Writes the union of HyperLogLogs to a key.")
        .complexity("O(keys given)")
        .args(&[Arg::key("destkey", 0), Arg::key("sourcekey", 1).optional().multiple()]),
    Spec::write(Id::PfDebug, "pfdebug", 3, Space::Part, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::ADMIN))
        .acl(Categories::HYPERLOGLOG)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::ACCESS))])
        .about(Group::HyperLogLog, "2.8.9")
        .summary("Inspects or converts a HyperLogLog's encoding.")
        .complexity("N/A")
        .syscmd()
        .args(&[Arg::value("subcommand", ArgType::String), Arg::key("key", 0)]),
    Spec::self_test(Id::PfSelfTest, "pfselftest", 1)
        .flags(Flags::ADMIN.or(Flags::MAY_REPLICATE))
        .acl(Categories::HYPERLOGLOG)
        .reply(Reply::Simple)
        .about(Group::HyperLogLog, "2.8.9")
        .summary("Checks the HyperLogLog implementation.")
        .complexity("N/A")
        .syscmd(),
];
