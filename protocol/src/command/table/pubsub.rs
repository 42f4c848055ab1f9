//! Rows of the commands that publish messages and subscribe to them.
//!
//! None may be answered before the writes ahead of it: who gets a message may look for what was written
//! before it was published.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Spec, Timing,
};

/// What those have in common that change a subscription.
const SUBSCRIPTION: Flags = Flags::PUBSUB.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE);
/// And those that publish.
const PUBLICATION: Flags =
    Flags::PUBSUB.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST).or(Flags::MAY_REPLICATE);
/// And those that count subscriptions.
const QUESTION: Flags = Flags::PUBSUB.or(Flags::LOADING).or(Flags::STALE);
/// Channels that are routed as keys are.
const SHARD_CHANNELS: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyFlags::NOT_KEY)];

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Subscribe, "subscribe", -2, Timing::InTurn, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary("Listens for messages published to channels.")
        .complexity("O(N) where N is the number of channels to subscribe to.")
        .args(&[Arg::value("channel", ArgType::String).multiple()]),
    Spec::server(Id::Unsubscribe, "unsubscribe", -1, Timing::InTurn, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary("Stops listening to messages posted to channels.")
        .complexity("O(N) where N is the number of clients already subscribed to a channel.")
        .args(&[Arg::value("channel", ArgType::String).optional().multiple()]),
    Spec::server(Id::PSubscribe, "psubscribe", -2, Timing::InTurn, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary("Listens for messages published to channels that match one or more patterns.")
        .complexity(
            "O(N) where N is the number of patterns the client is already subscribed to.",
        )
        .args(&[
            Arg::block("pattern", &[Arg::value("pattern", ArgType::Pattern)]).multiple()
        ]),
    Spec::server(Id::PUnsubscribe, "punsubscribe", -1, Timing::InTurn, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary(
            "Stops listening to messages published to channels that match one or more patterns.",
        )
        .complexity(
            "O(N+M) where N is the number of patterns the client is already subscribed and M is the \
            number of total patterns subscribed in the system (by any client).",
        )
        .args(&[Arg::value("pattern", ArgType::Pattern).optional().multiple()]),
    Spec::server(Id::Publish, "publish", 3, Timing::InTurn, Shards::Node)
        .flags(PUBLICATION)
        .reply(Reply::Integer)
        .about(Group::PubSub, "2.0.0")
        .summary("Posts a message to a channel.")
        .complexity(
            "O(N+M) where N is the number of clients subscribed to the receiving channel and M is the \
            total number of subscribed patterns (by any client).",
        )
        .args(&[Arg::value("channel", ArgType::String), Arg::value("message", ArgType::String)]),
    Spec::server(Id::PubSub, "pubsub", -2, Timing::InTurn, Shards::Node)
        .about(Group::PubSub, "2.8.0")
        .summary("A container for Pub/Sub commands.")
        .complexity("Depends on subcommand.")
        .help(help::PUBSUB),
    Spec::server(Id::PubSubChannels, "pubsub|channels", -2, Timing::InTurn, Shards::Node)
        .within(Id::PubSub)
        .flags(QUESTION)
        .reply(Reply::Array)
        .about(Group::PubSub, "2.8.0")
        .summary("Returns the active channels.")
        .complexity(
            "O(N) where N is the number of active channels, and assuming constant time pattern matching \
            (relatively short channels and patterns)",
        )
        .args(&[Arg::value("pattern", ArgType::Pattern).optional()]),
    Spec::server(Id::PubSubNumSub, "pubsub|numsub", -2, Timing::InTurn, Shards::Node)
        .within(Id::PubSub)
        .flags(QUESTION)
        .reply(Reply::Array)
        .about(Group::PubSub, "2.8.0")
        .summary("Returns a count of subscribers to channels.")
        .complexity(
            "O(N) for the NUMSUB subcommand, where N is the number of requested channels",
        )
        .args(&[Arg::value("channel", ArgType::String).optional().multiple()]),
    Spec::server(Id::PubSubNumPat, "pubsub|numpat", 2, Timing::InTurn, Shards::Node)
        .within(Id::PubSub)
        .flags(QUESTION)
        .reply(Reply::Integer)
        .about(Group::PubSub, "2.8.0")
        .summary("Returns a count of unique pattern subscriptions.")
        .complexity("O(1)"),
    Spec::server(
        Id::PubSubShardChannels,
        "pubsub|shardchannels",
        -2,
        Timing::InTurn,
        Shards::Node,
    )
    .within(Id::PubSub)
    .flags(QUESTION)
    .reply(Reply::Array)
    .about(Group::PubSub, "7.0.0")
    .summary("Returns the active shard channels.")
    .complexity(
        "O(N) where N is the number of active shard channels, and assuming constant time pattern \
        matching (relatively short shard channels).",
    )
    .args(&[Arg::value("pattern", ArgType::Pattern).optional()]),
    Spec::server(Id::PubSubShardNumSub, "pubsub|shardnumsub", -2, Timing::InTurn, Shards::Node)
        .within(Id::PubSub)
        .flags(QUESTION)
        .reply(Reply::Array)
        .about(Group::PubSub, "7.0.0")
        .summary("Returns the count of subscribers of shard channels.")
        .complexity(
            "O(N) for the SHARDNUMSUB subcommand, where N is the number of requested shard channels",
        )
        .args(&[Arg::value("shardchannel", ArgType::String).optional().multiple()]),
    Spec::server(Id::PubSubHelp, "pubsub|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::PubSub)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::PubSub, "6.2.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::SSubscribe, "ssubscribe", -2, Timing::InTurn, Shards::Node)
        .flags(SUBSCRIPTION)
        .keys(SHARD_CHANNELS)
        .about(Group::PubSub, "7.0.0")
        .summary("Listens for messages published to shard channels.")
        .complexity("O(N) where N is the number of shard channels to subscribe to.")
        .args(&[Arg::value("shardchannel", ArgType::String).multiple()]),
    Spec::server(Id::SUnsubscribe, "sunsubscribe", -1, Timing::InTurn, Shards::Node)
        .flags(SUBSCRIPTION)
        .keys(SHARD_CHANNELS)
        .about(Group::PubSub, "7.0.0")
        .summary("Stops listening to messages posted to shard channels.")
        .complexity(
            "O(N) where N is the number of clients already subscribed to a shard channel.",
        )
        .args(&[Arg::value("shardchannel", ArgType::String).optional().multiple()]),
    Spec::server(Id::SPublish, "spublish", 3, Timing::InTurn, Shards::Node)
        .flags(PUBLICATION)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::NOT_KEY)])
        .reply(Reply::Integer)
        .about(Group::PubSub, "7.0.0")
        .summary("Post a message to a shard channel")
        .complexity(
            "O(N) where N is the number of clients subscribed to the receiving shard channel.",
        )
        .args(&[
            Arg::value("shardchannel", ArgType::String),
            Arg::value("message", ArgType::String),
        ]),
];
