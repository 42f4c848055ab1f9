//! Rows of the pub/sub commands.
//!
//! They all wait for the connection's earlier writes, because a subscriber that receives a message
//! expects to see the writes that preceded it.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Flags, Group, KeyFlags, KeySpec, Reply, Shards, Spec, Timing,
};

/// Flags of the commands that change subscriptions.
const SUBSCRIPTION: Flags = Flags::PUBSUB.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE);
/// Flags of the commands that publish.
const PUBLICATION: Flags =
    Flags::PUBSUB.or(Flags::LOADING).or(Flags::STALE).or(Flags::FAST).or(Flags::MAY_REPLICATE);
/// Flags of the PUBSUB subcommands.
const INTROSPECTION: Flags = Flags::PUBSUB.or(Flags::LOADING).or(Flags::STALE);
/// Shard channels, which are routed like keys.
const SHARD_CHANNELS: &[KeySpec] = &[KeySpec::range(1, -1, 1, KeyFlags::NOT_KEY)];

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Subscribe, "subscribe", -2, Timing::InOrder, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary("Joins channels to receive their messages.")
        .complexity("O(channels given)")
        .args(&[Arg::value("channel", ArgType::String).multiple()]),
    Spec::server(Id::Unsubscribe, "unsubscribe", -1, Timing::InOrder, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary("Leaves the given channels, or all.")
        .complexity("O(subscribers) per channel")
        .args(&[Arg::value("channel", ArgType::String).optional().multiple()]),
    Spec::server(Id::PSubscribe, "psubscribe", -2, Timing::InOrder, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary("Subscribes to channels by glob pattern.")
        .complexity("O(the client's patterns)")
        .args(&[Arg::block("pattern", &[Arg::value("pattern", ArgType::Pattern)]).multiple()]),
    Spec::server(Id::PUnsubscribe, "punsubscribe", -1, Timing::InOrder, Shards::Node)
        .flags(SUBSCRIPTION)
        .about(Group::PubSub, "2.0.0")
        .summary("Ends the given pattern subscriptions, or all.")
        .complexity("O(subscribed patterns)")
        .args(&[Arg::value("pattern", ArgType::Pattern).optional().multiple()]),
    Spec::server(Id::Publish, "publish", 3, Timing::InOrder, Shards::Node)
        .flags(PUBLICATION)
        .reply(Reply::Integer)
        .about(Group::PubSub, "2.0.0")
        .summary("Delivers a message to a channel's subscribers.")
        .complexity("O(subscribers + subscribed patterns)")
        .args(&[Arg::value("channel", ArgType::String), Arg::value("message", ArgType::String)]),
    Spec::server(Id::PubSub, "pubsub", -2, Timing::InOrder, Shards::Node)
        .about(Group::PubSub, "2.8.0")
        .summary("Inspects subscriptions.")
        .complexity("See each subcommand.")
        .help(help::PUBSUB),
    Spec::server(Id::PubSubChannels, "pubsub|channels", -2, Timing::InOrder, Shards::Node)
        .within(Id::PubSub)
        .flags(INTROSPECTION)
        .reply(Reply::Array)
        .about(Group::PubSub, "2.8.0")
        .summary("Lists the channels that have subscribers.")
        .complexity("O(channels)")
        .args(&[Arg::value("pattern", ArgType::Pattern).optional()]),
    Spec::server(Id::PubSubNumSub, "pubsub|numsub", -2, Timing::InOrder, Shards::Node)
        .within(Id::PubSub)
        .flags(INTROSPECTION)
        .reply(Reply::Array)
        .about(Group::PubSub, "2.8.0")
        .summary("Counts each given channel's subscribers.")
        .complexity("O(channels given)")
        .args(&[Arg::value("channel", ArgType::String).optional().multiple()]),
    Spec::server(Id::PubSubNumPat, "pubsub|numpat", 2, Timing::InOrder, Shards::Node)
        .within(Id::PubSub)
        .flags(INTROSPECTION)
        .reply(Reply::Integer)
        .about(Group::PubSub, "2.8.0")
        .summary("Counts the distinct subscribed patterns.")
        .complexity("O(1)"),
    Spec::server(
        Id::PubSubShardChannels,
        "pubsub|shardchannels",
        -2,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::PubSub)
    .flags(INTROSPECTION)
    .reply(Reply::Array)
    .about(Group::PubSub, "7.0.0")
    .summary("Lists the shard channels that have subscribers.")
    .complexity("O(shard channels)")
    .args(&[Arg::value("pattern", ArgType::Pattern).optional()]),
    Spec::server(Id::PubSubShardNumSub, "pubsub|shardnumsub", -2, Timing::InOrder, Shards::Node)
        .within(Id::PubSub)
        .flags(INTROSPECTION)
        .reply(Reply::Array)
        .about(Group::PubSub, "7.0.0")
        .summary("Counts each given shard channel's subscribers.")
        .complexity("O(channels given)")
        .args(&[Arg::value("shardchannel", ArgType::String).optional().multiple()]),
    Spec::server(Id::PubSubHelp, "pubsub|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::PubSub)
        .flags(Flags::LOADING.or(Flags::STALE))
        .reply(Reply::Array)
        .about(Group::PubSub, "6.2.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::SSubscribe, "ssubscribe", -2, Timing::InOrder, Shards::Node)
        .flags(SUBSCRIPTION)
        .keys(SHARD_CHANNELS)
        .about(Group::PubSub, "7.0.0")
        .summary("Joins shard channels to receive their messages.")
        .complexity("O(channels given)")
        .args(&[Arg::value("shardchannel", ArgType::String).multiple()]),
    Spec::server(Id::SUnsubscribe, "sunsubscribe", -1, Timing::InOrder, Shards::Node)
        .flags(SUBSCRIPTION)
        .keys(SHARD_CHANNELS)
        .about(Group::PubSub, "7.0.0")
        .summary("Leaves the given shard channels, or all.")
        .complexity("O(subscribers) per channel")
        .args(&[Arg::value("shardchannel", ArgType::String).optional().multiple()]),
    Spec::server(Id::SPublish, "spublish", 3, Timing::InOrder, Shards::Node)
        .flags(PUBLICATION)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::NOT_KEY)])
        .reply(Reply::Integer)
        .about(Group::PubSub, "7.0.0")
        .summary("Delivers a message to a shard channel's subscribers.")
        .complexity("O(subscribers)")
        .args(&[
            Arg::value("shardchannel", ArgType::String),
            Arg::value("message", ArgType::String),
        ]),
];
