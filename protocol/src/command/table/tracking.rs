//! Rows of client tracking, CLIENT PAUSE and MONITOR.

use crate::command::id::CommandId as Id;
use crate::command::spec::{Arg, ArgType, Categories, Flags, Group, Reply, Shards, Spec, Timing};

/// The flags shared by CLIENT subcommands.
const CLIENT_FLAGS: Flags = Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE);

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::ClientTracking, "client|tracking", -3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(CLIENT_FLAGS)
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "6.0.0")
        .summary("Turns cache invalidation messages on or off.")
        .complexity("O(1) without options")
        .args(&[
            Arg::one_of("status", &[Arg::flag("on", "ON"), Arg::flag("off", "OFF")]),
            Arg::value("client-id", ArgType::Integer).token("REDIRECT").optional(),
            Arg::value("prefix", ArgType::String)
                .token("PREFIX")
                .optional()
                .multiple()
                .multiple_token(),
            Arg::flag("bcast", "BCAST").optional(),
            Arg::flag("optin", "OPTIN").optional(),
            Arg::flag("optout", "OPTOUT").optional(),
            Arg::flag("noloop", "NOLOOP").optional(),
        ]),
    Spec::server(Id::ClientCaching, "client|caching", 3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(CLIENT_FLAGS)
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "6.0.0")
        .summary("Opts the next command in to or out of key tracking.")
        .complexity("O(1)")
        .args(&[Arg::one_of("mode", &[Arg::flag("yes", "YES"), Arg::flag("no", "NO")])]),
    Spec::server(Id::ClientTrackingInfo, "client|trackinginfo", 2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(CLIENT_FLAGS)
        .acl(Categories::CONNECTION)
        .reply(Reply::Map)
        .about(Group::Connection, "6.2.0")
        .summary("Shows this connection's tracking settings.")
        .complexity("O(1)"),
    Spec::server(Id::ClientGetRedir, "client|getredir", 2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(CLIENT_FLAGS)
        .acl(Categories::CONNECTION)
        .reply(Reply::Integer)
        .about(Group::Connection, "6.0.0")
        .summary("Tells which client receives this connection's invalidations.")
        .complexity("O(1)"),
    Spec::server(Id::ClientPause, "client|pause", -3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::ADMIN.or(CLIENT_FLAGS))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "2.9.50")
        .summary("Holds back all commands, or only writes, for a time.")
        .complexity("O(1)")
        .history(&[("6.2.0", "New: a mode that pauses only writes.")])
        .args(&[
            Arg::value("timeout", ArgType::Integer),
            Arg::one_of("mode", &[Arg::flag("write", "WRITE"), Arg::flag("all", "ALL")])
                .since("6.2.0")
                .optional(),
        ]),
    Spec::server(Id::ClientUnpause, "client|unpause", 2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::ADMIN.or(CLIENT_FLAGS))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "6.2.0")
        .summary("Ends a pause early.")
        .complexity("O(paused clients)"),
    Spec::server(Id::Monitor, "monitor", 1, Timing::InOrder, Shards::Node)
        .flags(Flags::ADMIN.or(CLIENT_FLAGS))
        .reply(Reply::Simple)
        .about(Group::Server, "1.0.0")
        .for_tenants(true)
        .summary("Streams commands to this connection as they arrive."),
];
