//! Rows of the commands that make several commands one.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, Categories, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Spec, Timing,
};

const ANYTIME: Flags =
    Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST).or(Flags::ALLOW_BUSY);

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Multi, "multi", 1, Timing::AtOnceUnqueued, Shards::Node)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .reply(Reply::Simple)
        .about(Group::Transactions, "1.2.0")
        .summary("Starts a transaction.")
        .complexity("O(1)"),
    Spec::server(Id::Exec, "exec", 1, Timing::InTurnUnqueued, Shards::One)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::SKIP_SLOWLOG))
        .acl(Categories::TRANSACTION)
        .reply(Reply::Array)
        .about(Group::Transactions, "1.2.0")
        .summary("Executes all commands in a transaction.")
        .complexity("Depends on commands in the transaction"),
    Spec::server(Id::Discard, "discard", 1, Timing::AtOnceUnqueued, Shards::Node)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .reply(Reply::Simple)
        .about(Group::Transactions, "2.0.0")
        .summary("Discards a transaction.")
        .complexity("O(N), when N is the number of queued commands"),
    Spec::server(Id::Watch, "watch", -2, Timing::InTurnUnqueued, Shards::One)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO)])
        .reply(Reply::Simple)
        .about(Group::Transactions, "2.2.0")
        .summary("Monitors changes to keys to determine the execution of a transaction.")
        .complexity("O(1) for every key.")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::server(Id::Unwatch, "unwatch", 1, Timing::AtOnce, Shards::Node)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .reply(Reply::Simple)
        .about(Group::Transactions, "2.2.0")
        .summary("Forgets about watched keys of a transaction.")
        .complexity("O(1)"),
];
