//! Rows of the transaction commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, Categories, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Spec, Timing,
};

const ANYTIME: Flags =
    Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST).or(Flags::ALLOW_BUSY);

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Multi, "multi", 1, Timing::ImmediateUnqueued, Shards::Node)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .reply(Reply::Simple)
        .about(Group::Transactions, "1.2.0")
        .summary("Queues the following commands until EXEC.")
        .complexity("O(1)"),
    Spec::server(Id::Exec, "exec", 1, Timing::InOrderUnqueued, Shards::One)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::SKIP_SLOWLOG))
        .acl(Categories::TRANSACTION)
        .reply(Reply::Array)
        .about(Group::Transactions, "1.2.0")
        .summary("Runs the queued commands atomically.")
        .complexity("That of the queued commands."),
    Spec::server(Id::Discard, "discard", 1, Timing::ImmediateUnqueued, Shards::Node)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .reply(Reply::Simple)
        .about(Group::Transactions, "2.0.0")
        .summary("Drops the queued commands and leaves MULTI.")
        .complexity("O(queued commands)"),
    Spec::server(Id::Watch, "watch", -2, Timing::InOrderUnqueued, Shards::One)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .keys(&[KeySpec::range(1, -1, 1, KeyFlags::RO)])
        .reply(Reply::Simple)
        .about(Group::Transactions, "2.2.0")
        .summary("Makes the next EXEC fail if any of these keys changes.")
        .complexity("O(keys given)")
        .args(&[Arg::key("key", 0).multiple()]),
    Spec::server(Id::Unwatch, "unwatch", 1, Timing::Immediate, Shards::Node)
        .flags(ANYTIME)
        .acl(Categories::TRANSACTION)
        .reply(Reply::Simple)
        .about(Group::Transactions, "2.2.0")
        .summary("Undoes every WATCH of this connection.")
        .complexity("O(1)"),
];
