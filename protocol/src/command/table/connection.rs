//! Rows of the connection commands.

use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::secrets::Secret;
use crate::command::spec::{Arg, ArgType, Categories, Flags, Group, Reply, Shards, Spec, Timing};

pub(super) const ROWS: &[Spec] = &[
    Spec::server(Id::Hello, "hello", -1, Timing::InOrder, Shards::Node)
        .flags(
            Flags::NOSCRIPT
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::FAST)
                .or(Flags::NO_AUTH)
                .or(Flags::ALLOW_BUSY),
        )
        .acl(Categories::CONNECTION)
        .secrets(&[Secret::After("AUTH", 2)])
        .reply(Reply::Map)
        .about(Group::Connection, "6.0.0")
        .summary("Chooses the protocol version, optionally logs in, and describes the server.")
        .complexity("O(1)")
        .history(&[("6.2.0", "The protocol version may be omitted.")])
        .args(&[Arg::block(
            "arguments",
            &[
                Arg::value("protover", ArgType::Integer),
                Arg::block(
                    "username_password",
                    &[
                        Arg::value("username", ArgType::String),
                        Arg::value("password", ArgType::String),
                    ],
                )
                .token("AUTH")
                .optional(),
                Arg::value("clientname", ArgType::String).token("SETNAME").optional(),
            ],
        )
        .optional()]),
    Spec::server(Id::Auth, "auth", -2, Timing::InOrder, Shards::Node)
        .flags(
            Flags::NOSCRIPT
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::FAST)
                .or(Flags::NO_AUTH)
                .or(Flags::ALLOW_BUSY),
        )
        .acl(Categories::CONNECTION)
        .secrets(&[Secret::From(1)])
        .reply(Reply::Simple)
        .about(Group::Connection, "1.0.0")
        .summary("Logs in with a password.")
        .complexity("O(the user's passwords)")
        .history(&[("6.0.0", "New: a user name.")])
        .args(&[
            Arg::value("username", ArgType::String).since("6.0.0").optional(),
            Arg::value("password", ArgType::String),
        ]),
    Spec::server(Id::Client, "client", -2, Timing::InOrder, Shards::Node)
        .about(Group::Connection, "2.4.0")
        .summary("Inspects and controls connections.")
        .complexity("See each subcommand.")
        .help(help::CLIENT),
    Spec::server(Id::ClientId, "client|id", 2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Integer)
        .about(Group::Connection, "5.0.0")
        .summary("Identifies this connection by a number.")
        .complexity("O(1)"),
    Spec::server(Id::ClientInfo, "client|info", 2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output"])
        .reply(Reply::Verbatim)
        .about(Group::Connection, "6.2.0")
        .summary("Describes this connection in one line.")
        .complexity("O(1)"),
    Spec::server(Id::ClientList, "client|list", -2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .tips(&["nondeterministic_output"])
        .reply(Reply::Verbatim)
        .about(Group::Connection, "2.4.0")
        .for_tenants(true)
        .summary("Describes each connection in one line.")
        .complexity("O(connections)")
        .history(&[
            ("2.8.12", "New: `id`."),
            ("5.0.0", "New: `TYPE`."),
            ("6.0.0", "New: `user`."),
            ("6.2.0", "New: `argv-mem`, `tot-mem`, `laddr`, `redir`, `ID`."),
            ("7.0.0", "New: `resp`, `multi-mem`, `rbs`, `rbp`."),
            ("7.0.3", "New: `ssub`."),
        ])
        .args(&[
            Arg::one_of(
                "normal_master_replica_pubsub",
                &[
                    Arg::flag("normal", "NORMAL"),
                    Arg::flag("master", "MASTER"),
                    Arg::flag("replica", "REPLICA"),
                    Arg::flag("pubsub", "PUBSUB"),
                ],
            )
            .token("TYPE")
            .since("5.0.0")
            .optional(),
            Arg::block("id", &[Arg::value("client-id", ArgType::Integer).multiple()])
                .token("ID")
                .since("6.2.0")
                .optional(),
        ]),
    Spec::server(Id::ClientGetName, "client|getname", 2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Bulk)
        .about(Group::Connection, "2.6.9")
        .summary("Reads this connection's label.")
        .complexity("O(1)"),
    Spec::server(Id::ClientSetName, "client|setname", 3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "2.6.9")
        .summary("Labels this connection.")
        .complexity("O(1)")
        .args(&[Arg::value("connection-name", ArgType::String)]),
    Spec::server(Id::ClientSetInfo, "client|setinfo", 4, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "7.2.0")
        .summary("Records the client library's name or version.")
        .complexity("O(1)")
        .args(&[Arg::one_of(
            "attr",
            &[
                Arg::value("libname", ArgType::String).token("LIB-NAME"),
                Arg::value("libver", ArgType::String).token("LIB-VER"),
            ],
        )]),
    Spec::server(Id::ClientKill, "client|kill", -3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .about(Group::Connection, "2.4.0")
        .for_tenants(true)
        .summary("Disconnects the clients that match a filter.")
        .complexity("O(connections)")
        .history(&[
            ("2.8.12", "New: filters."),
            ("2.8.12", "`ID` option."),
            ("3.2.0", "New: `TYPE master`."),
            ("5.0.0", "New: `TYPE replica`, a synonym of `TYPE slave`."),
            ("6.2.0", "`LADDR` option."),
        ])
        .args(&[Arg::one_of(
            "filter",
            &[
                Arg::value("ip:port", ArgType::String).deprecated_since("2.8.12"),
                Arg::one_of(
                    "new-format",
                    &[
                        Arg::value("client-id", ArgType::Integer)
                            .token("ID")
                            .since("2.8.12")
                            .optional(),
                        Arg::one_of(
                            "normal_master_slave_pubsub",
                            &[
                                Arg::flag("normal", "NORMAL"),
                                Arg::flag("master", "MASTER").since("3.2.0"),
                                Arg::flag("slave", "SLAVE"),
                                Arg::flag("replica", "REPLICA").since("5.0.0"),
                                Arg::flag("pubsub", "PUBSUB"),
                            ],
                        )
                        .token("TYPE")
                        .since("2.8.12")
                        .optional(),
                        Arg::value("username", ArgType::String).token("USER").optional(),
                        Arg::value("ip:port", ArgType::String).token("ADDR").optional(),
                        Arg::value("ip:port", ArgType::String)
                            .token("LADDR")
                            .since("6.2.0")
                            .optional(),
                        Arg::value("yes/no", ArgType::String).token("SKIPME").optional(),
                    ],
                )
                .multiple(),
            ],
        )]),
    Spec::server(Id::ClientCapa, "client|capa", -3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::ALLOW_BUSY))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "8.0.0")
        .summary("Announces features that the client supports.")
        .complexity("O(1)")
        .args(&[Arg::value("capability", ArgType::String).multiple()]),
    Spec::server(
        Id::ClientMaintNotifications,
        "client|maint_notifications",
        -3,
        Timing::InOrder,
        Shards::Node,
    )
    .within(Id::Client)
    .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE).or(Flags::ALLOW_BUSY))
    .acl(Categories::CONNECTION)
    .reply(Reply::Simple)
    .about(Group::Connection, "8.0.0")
    .summary("Asks to be told where to go when the node stops.")
    .complexity("O(1)")
    .args(&[
        Arg::one_of("enabled", &[Arg::flag("on", "ON"), Arg::flag("off", "OFF")]),
        Arg::value("type", ArgType::String).token("MOVING-ENDPOINT-TYPE").optional(),
    ]),
    Spec::server(Id::ClientNoEvict, "client|no-evict", 3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "7.0.0")
        .for_tenants(true)
        .summary("Exempts this connection from client eviction, or ends that.")
        .complexity("O(1)")
        .args(&[Arg::one_of("enabled", &[Arg::flag("on", "ON"), Arg::flag("off", "OFF")])]),
    Spec::server(Id::ClientNoTouch, "client|no-touch", 3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "7.2.0")
        .summary("Stops or resumes updates of access metadata by this connection.")
        .complexity("O(1)")
        .args(&[Arg::one_of("enabled", &[Arg::flag("on", "ON"), Arg::flag("off", "OFF")])]),
    Spec::server(Id::ClientReply, "client|reply", 3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::NOSCRIPT.or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .about(Group::Connection, "3.2.0")
        .summary("Turns replies off or on, or skips one.")
        .complexity("O(1)")
        .args(&[Arg::one_of(
            "on_off_skip",
            &[Arg::flag("on", "ON"), Arg::flag("off", "OFF"), Arg::flag("skip", "SKIP")],
        )]),
    Spec::server(Id::ClientUnblock, "client|unblock", -3, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::ADMIN.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Integer)
        .about(Group::Connection, "5.0.0")
        .for_tenants(true)
        .summary("Ends another client's blocking command.")
        .complexity("O(log(connections))")
        .args(&[
            Arg::value("client-id", ArgType::Integer),
            Arg::one_of(
                "timeout_error",
                &[Arg::flag("timeout", "TIMEOUT"), Arg::flag("error", "ERROR")],
            )
            .optional(),
        ]),
    Spec::server(Id::ClientHelp, "client|help", 2, Timing::InOrder, Shards::Node)
        .within(Id::Client)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::CONNECTION)
        .reply(Reply::Array)
        .about(Group::Connection, "5.0.0")
        .summary("Explains the subcommands.")
        .complexity("O(1)"),
    Spec::server(Id::Ping, "ping", -1, Timing::Immediate, Shards::Node)
        .flags(Flags::FAST)
        .acl(Categories::CONNECTION)
        .tips(&["request_policy:all_shards", "response_policy:all_succeeded"])
        .about(Group::Connection, "1.0.0")
        .summary("Replies with PONG, or with the argument.")
        .complexity("O(1)")
        .args(&[Arg::value("message", ArgType::String).optional()]),
    Spec::server(Id::Echo, "echo", 2, Timing::Immediate, Shards::Node)
        .flags(Flags::LOADING.or(Flags::STALE).or(Flags::FAST))
        .acl(Categories::CONNECTION)
        .reply(Reply::Bulk)
        .about(Group::Connection, "1.0.0")
        .summary("Replies with the argument.")
        .complexity("O(1)")
        .args(&[Arg::value("message", ArgType::String)]),
    Spec::server(Id::Quit, "quit", -1, Timing::InOrderUnqueued, Shards::Node)
        .flags(
            Flags::NOSCRIPT
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::FAST)
                .or(Flags::NO_AUTH)
                .or(Flags::ALLOW_BUSY),
        )
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "1.0.0")
        .summary("Replies and then disconnects.")
        .complexity("O(1)")
        .deprecated("7.2.0", "closing the socket"),
    Spec::server(Id::Reset, "reset", 1, Timing::InOrderUnqueued, Shards::Node)
        .flags(
            Flags::NOSCRIPT
                .or(Flags::LOADING)
                .or(Flags::STALE)
                .or(Flags::FAST)
                .or(Flags::NO_AUTH)
                .or(Flags::ALLOW_BUSY),
        )
        .acl(Categories::CONNECTION)
        .reply(Reply::Simple)
        .about(Group::Connection, "6.2.0")
        .summary("Puts this connection back into its initial state.")
        .complexity("O(1)"),
];
