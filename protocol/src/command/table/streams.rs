//! Rows of the stream commands.

use crate::command::blocking;
use crate::command::help;
use crate::command::id::CommandId as Id;
use crate::command::newer;
use crate::command::spec::{
    Arg, ArgType, Begin, Categories, Effort, Find, Flags, Group, KeyFlags, KeySpec, Reply, Shards,
    Space, Spec, Timing,
};

/// Keys behind STREAMS, each with an id: the second half of those arguments.
const fn behind_streams(from: i16) -> KeySpec {
    KeySpec {
        begin: Begin::Keyword { word: "STREAMS", from, first: 1, others: blocking::READ_OPTIONS },
        find: Find::Range { last: -1, step: 1, limit: 2 },
        ..KeySpec::unknown(KeyFlags::RO.or(KeyFlags::ACCESS))
    }
}

const MAXCOUNT: Arg =
    Arg::value("maxcount", ArgType::Integer).token("MAXCOUNT").since("8.10.0").optional();
const MAXSIZE: Arg =
    Arg::value("maxsize", ArgType::Integer).token("MAXSIZE").since("8.10.0").optional();
const STRATEGY: Arg = Arg::one_of(
    "strategy",
    &[Arg::flag("maxlen", "MAXLEN"), Arg::flag("minid", "MINID").since("6.2.0")],
);
const TRIM: Arg = Arg::block(
    "trim",
    &[
        STRATEGY,
        Arg::one_of("operator", &[Arg::flag("equal", "="), Arg::flag("approximately", "~")])
            .optional(),
        Arg::value("threshold", ArgType::String),
        Arg::value("count", ArgType::Integer).token("LIMIT").since("6.2.0").optional(),
    ],
);
/// What becomes of deliveries when their entries are deleted.
const REFERENCES: Arg = Arg::one_of(
    "condition",
    &[Arg::flag("keepref", "KEEPREF"), Arg::flag("delref", "DELREF"), Arg::flag("acked", "ACKED")],
)
.optional();
/// The producer of an entry. With it an entry that is sent twice is added once.
const PRODUCER: Arg = Arg::one_of(
    "idmp",
    &[
        PRODUCER_ID.token("IDMPAUTO"),
        Arg::block("idmp", &[PRODUCER_ID, Arg::value("iid", ArgType::String)]).token("IDMP"),
    ],
)
.since("8.6.0")
.optional();
const PRODUCER_ID: Arg = Arg::value("pid", ArgType::String);
const IDS: Arg = Arg::block(
    "ids",
    &[Arg::value("numids", ArgType::Integer), Arg::value("id", ArgType::String).multiple()],
)
.token("IDS");

const COUNT: Arg = Arg::value("count", ArgType::Integer).token("COUNT").optional();
const BLOCK: Arg = Arg::value("milliseconds", ArgType::Integer).token("BLOCK").optional();
const STREAMS: Arg = Arg::block(
    "streams",
    &[Arg::key("key", 0).multiple(), Arg::value("id", ArgType::String).multiple()],
)
.token("STREAMS");
const GROUP: Arg = Arg::value("group", ArgType::String);
const CONSUMER: Arg = Arg::value("consumer", ArgType::String);
const GROUP_NAME: Arg = Arg::value("groupname", ArgType::String);
const CONSUMER_NAME: Arg = Arg::value("consumername", ArgType::String);
const ID: Arg = Arg::value("id", ArgType::String);
const ID_OR_LAST: Arg = Arg::one_of("id", &[ID, Arg::flag("new_id", "$")]);
const ENTRIES_READ: Arg =
    Arg::value("entries_read", ArgType::Integer).token("ENTRIESREAD").optional();

const REFERENCES_CAME: (&str, &str) =
    ("8.2.0", "Added the `KEEPREF`, `DELREF` and `ACKED` options.");

pub(super) const ROWS: &[Spec] = &[
    Spec::write(Id::XAdd, "xadd", -5, Space::Elements, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))
.notes("UPDATE instead of INSERT because of the optional trimming feature")])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Bulk)
        .about(Group::Stream, "5.0.0")
        .summary("Appends a new message to a stream. Creates the key if it doesn't exist.")
        .complexity(
            "O(1) when adding a new entry, O(N) when trimming where N being the \
             number of entries evicted.",
        )
        .history(&[("6.2.0", "Added the `NOMKSTREAM` option, `MINID` trimming strategy and the `LIMIT` option."), ("7.0.0", "Added support for the `<ms>-*` explicit ID form."), REFERENCES_CAME])
        .args(&[Arg::key("key", 0), Arg::flag("nomkstream", "NOMKSTREAM").since("6.2.0").optional(), REFERENCES, PRODUCER, TRIM.optional(), Arg::one_of("id_or_auto", &[Arg::flag("auto_id", "*"), ID]), Arg::block("field_value", &[Arg::value("field", ArgType::String), Arg::value("value", ArgType::String)]).multiple()])
        .engine_version(2)
        .newer_form(3, newer::xadd),
    Spec::read(Id::XLen, "xlen", 2, Effort::Short, Shards::One)
        .engine_version(2)
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO)])
        .reply(Reply::Integer)
        .about(Group::Stream, "5.0.0")
        .summary("Return the number of messages in a stream.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0)]),
    Spec::read(Id::XRange, "xrange", -4, Effort::Keys, Shards::One)
        .engine_version(2)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary("Returns the messages from a stream within a range of IDs.")
        .complexity(
            "O(N) with N being the number of elements being returned. If N is \
             constant (e.g. always asking for the first 10 elements with COUNT), you \
             can consider it O(1).",
        )
        .history(&[("6.2.0", "Added exclusive ranges.")])
        .args(&[Arg::key("key", 0), Arg::value("start", ArgType::String), Arg::value("end", ArgType::String), COUNT]),
    Spec::read(Id::XRevRange, "xrevrange", -4, Effort::Keys, Shards::One)
        .engine_version(2)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary("Returns the messages from a stream within a range of IDs in reverse order.")
        .complexity(
            "O(N) with N being the number of elements returned. If N is constant \
             (e.g. always asking for the first 10 elements with COUNT), you can \
             consider it O(1).",
        )
        .history(&[("6.2.0", "Added exclusive ranges.")])
        .args(&[Arg::key("key", 0), Arg::value("end", ArgType::String), Arg::value("start", ArgType::String), COUNT]),
    Spec::write(Id::XDel, "xdel", -3, Space::Less, Effort::Short, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .reply(Reply::Integer)
        .about(Group::Stream, "5.0.0")
        .summary("Returns the number of messages after removing them from a stream.")
        .complexity(
            "O(1) for each single item to delete in the stream, regardless of the \
             stream size.",
        )
        .args(&[Arg::key("key", 0), ID.multiple()])
        .engine_version(2),
    Spec::write(Id::XTrim, "xtrim", -4, Space::Part, Effort::Short, Shards::One)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Integer)
        .about(Group::Stream, "5.0.0")
        .summary("Deletes messages from the beginning of a stream.")
        .complexity(
            "O(N), with N being the number of evicted entries. Constant times are \
             very small however, since entries are organized in macro nodes \
             containing multiple entries that can be released with a single \
             deallocation.",
        )
        .history(&[
            ("6.2.0", "Added the `MINID` trimming strategy and the `LIMIT` option."),
            REFERENCES_CAME,
        ])
        .args(&[Arg::key("key", 0), TRIM, REFERENCES])
        .engine_version(2)
        .newer_form(3, newer::asks_groups),
    Spec::read(Id::XRead, "xread", -4, Effort::Keys, Shards::One)
        .flags(Flags::BLOCKING.or(Flags::MOVABLEKEYS))
        .acl(Categories::STREAM)
        .keys(&[behind_streams(1)])
        .about(Group::Stream, "5.0.0")
        .summary(
            "Returns messages from multiple streams with IDs greater than the ones \
             requested. Blocks until a message is available otherwise.",
        )
        .complexity(
            "For each stream mentioned: O(N) with N being the number of elements \
             being returned, it means that XREAD-ing with a fixed COUNT is O(1). Note \
             that when the BLOCK option is used, XADD will pay O(M) time in order to \
             serve the M clients blocked on the stream getting new data.",
        )
        .args(&[COUNT, MAXCOUNT, MAXSIZE, BLOCK, STREAMS])
        .engine_version(2)
        .newer_form(3, newer::newest_read)
        .newer_form(4, newer::capped_read),
    Spec::write(Id::XReadGroup, "xreadgroup", -7, Space::Groups, Effort::Deliveries, Shards::One)
        .better_with(3)
        .flags(Flags::BLOCKING.or(Flags::MOVABLEKEYS))
        .acl(Categories::STREAM)
        .keys(&[behind_streams(4)])
        .about(Group::Stream, "5.0.0")
        .summary(
            "Returns new or historical messages from a stream for a consumer in a \
             group. Blocks until a message is available otherwise.",
        )
        .complexity(
            "For each stream mentioned: O(M) with M being the number of elements \
             returned. If M is constant (e.g. always asking for the first 10 elements \
             with COUNT), you can consider it O(1). On the other side when XREADGROUP \
             blocks, XADD will pay the O(N) time in order to serve the N clients \
             blocked on the stream getting new data.",
        )
        .args(&[Arg::block("group_consumer", &[GROUP, CONSUMER]).token("GROUP"), COUNT, MAXCOUNT, MAXSIZE, BLOCK, Arg::value("min-idle-time", ArgType::Integer).token("CLAIM").optional(), Arg::flag("noack", "NOACK").optional(), STREAMS])
        .engine_version(2)
        .newer_form(3, newer::claiming_read)
        .newer_form(4, |argv| newer::reads_for_long_name(argv) || newer::capped_read(argv)),
    Spec::write(Id::XAck, "xack", -4, Space::Groups, Effort::Deliveries, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Stream, "5.0.0")
        .summary(
            "Returns the number of messages that were successfully acknowledged by \
             the consumer group member of a stream.",
        )
        .complexity("O(1) for each message ID processed.")
        .args(&[Arg::key("key", 0), GROUP, ID.multiple()])
        .engine_version(2),
    Spec::write(Id::XAckDel, "xackdel", -6, Space::Groups, Effort::Deliveries, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE).or(KeyFlags::DELETE))])
        .reply(Reply::Array)
        .about(Group::Stream, "8.2.0")
        .summary("Acknowledges and deletes one or multiple messages for a stream consumer group.")
        .complexity("O(1) for each message ID processed.")
        .args(&[Arg::key("key", 0), GROUP, REFERENCES, IDS])
        .engine_version(3),
    Spec::write(Id::XCfgSet, "xcfgset", -2, Space::Groups, Effort::Deliveries, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Simple)
        .about(Group::Stream, "8.6.0")
        .summary("Sets the IDMP configuration parameters for a stream.")
        .complexity("O(1)")
        .args(&[
            Arg::key("key", 0),
            Arg::value("idmp-duration", ArgType::Integer).token("IDMP-DURATION").optional(),
            Arg::value("idmp-maxsize", ArgType::Integer).token("IDMP-MAXSIZE").optional(),
        ])
        .engine_version(3),
    Spec::write(Id::XDelEx, "xdelex", -5, Space::Groups, Effort::Deliveries, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .reply(Reply::Array)
        .about(Group::Stream, "8.2.0")
        .summary("Deletes one or multiple entries from the stream.")
        .complexity(
            "O(1) for each single item to delete in the stream, regardless of the \
             stream size.",
        )
        .args(&[Arg::key("key", 0), REFERENCES, IDS])
        .engine_version(3),
    Spec::write(Id::XNack, "xnack", -7, Space::Groups, Effort::Deliveries, Shards::One)
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Integer)
        .about(Group::Stream, "8.8.0")
        .summary(
            "Releases claimed messages back to the group's PEL without acknowledging \
             them, making them available for re-delivery.",
        )
        .complexity("O(1) for each message ID processed.")
        .args(&[
            Arg::key("key", 0),
            GROUP,
            Arg::one_of(
                "mode",
                &[
                    Arg::flag("silent", "SILENT"),
                    Arg::flag("fail", "FAIL"),
                    Arg::flag("fatal", "FATAL"),
                ],
            ),
            IDS,
            Arg::value("count", ArgType::Integer).token("RETRYCOUNT").optional(),
            Arg::flag("force", "FORCE").optional(),
        ])
        .engine_version(3),
    Spec::read(Id::XPending, "xpending", -3, Effort::Keys, Shards::One)
        .engine_version(2)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary(
            "Returns the information and entries from a stream consumer group's \
             pending entries list.",
        )
        .complexity(
            "O(N) with N being the number of elements returned, so asking for a small \
             fixed number of entries per call is O(1). O(M), where M is the total \
             number of entries scanned when used with the IDLE filter. When the \
             command returns just the summary and the list of consumers is small, it \
             runs in O(1) time; otherwise, an additional O(N) time for iterating \
             every consumer.",
        )
        .history(&[("6.2.0", "Added the `IDLE` option and exclusive range intervals.")])
        .args(&[Arg::key("key", 0), GROUP, Arg::block("filters", &[Arg::value("min-idle-time", ArgType::Integer).token("IDLE").since("6.2.0").optional(), Arg::value("start", ArgType::String), Arg::value("end", ArgType::String), Arg::value("count", ArgType::Integer), CONSUMER.optional()]).optional()]),
    Spec::write(Id::XClaim, "xclaim", -6, Space::Groups, Effort::Deliveries, Shards::One)
        .newer_form(4, |argv| newer::is_long_consumer(argv.get(3)))
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary(
            "Changes, or acquires, ownership of a message in a consumer group, as if \
             the message was delivered a consumer group member.",
        )
        .complexity("O(log N) with N being the number of messages in the PEL of the consumer group.")
        .args(&[Arg::key("key", 0), GROUP, CONSUMER, Arg::value("min-idle-time", ArgType::String), ID.multiple(), Arg::value("ms", ArgType::Integer).token("IDLE").optional(), Arg::value("unix-time-milliseconds", ArgType::UnixTime).token("TIME").optional(), Arg::value("count", ArgType::Integer).token("RETRYCOUNT").optional(), Arg::flag("force", "FORCE").optional(), Arg::flag("justid", "JUSTID").optional(), ID.token("LASTID").optional()])
        .engine_version(2),
    Spec::write(Id::XAutoClaim, "xautoclaim", -6, Space::Groups, Effort::Deliveries, Shards::One)
        .newer_form(4, |argv| newer::is_long_consumer(argv.get(3)))
        .flags(Flags::FAST)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Stream, "6.2.0")
        .summary(
            "Changes, or acquires, ownership of messages in a consumer group, as if \
             the messages were delivered to as consumer group member.",
        )
        .complexity("O(1) if COUNT is small.")
        .history(&[("7.0.0", "Added an element to the reply array, containing deleted entries the command cleared from the PEL")])
        .args(&[Arg::key("key", 0), GROUP, CONSUMER, Arg::value("min-idle-time", ArgType::String), Arg::value("start", ArgType::String), COUNT, Arg::flag("justid", "JUSTID").optional()])
        .engine_version(2),
    Spec::write(Id::XSetId, "xsetid", -3, Space::Groups, Effort::Short, Shards::One)
        .flags(Flags::DENYOOM.or(Flags::FAST))
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(1, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Simple)
        .about(Group::Stream, "5.0.0")
        .summary("An internal command for replicating stream values.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added the `entries_added` and `max_deleted_entry_id` arguments.")])
        .args(&[Arg::key("key", 0), Arg::value("last-id", ArgType::String), Arg::value("entries_added", ArgType::Integer).token("ENTRIESADDED").since("7.0.0").optional(), Arg::value("max_deleted_entry_id", ArgType::String).token("MAXDELETEDID").since("7.0.0").optional()])
        .engine_version(2),
    Spec::server(Id::XGroup, "xgroup", -2, Timing::InTurn, Shards::Node)
        .about(Group::Stream, "5.0.0")
        .summary("A container for consumer groups commands.")
        .complexity("Depends on subcommand.")
        .help(help::XGROUP),
    Spec::write(Id::XGroupCreate, "xgroup|create", -5, Space::Groups, Effort::Short, Shards::One)
        .better_with(3)
        .within(Id::XGroup)
        .flags(Flags::DENYOOM)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Simple)
        .about(Group::Stream, "5.0.0")
        .summary("Creates a consumer group.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added the `entries_read` named argument.")])
        .args(&[Arg::key("key", 0), GROUP_NAME, ID_OR_LAST, Arg::flag("mkstream", "MKSTREAM").optional(), ENTRIES_READ])
        .engine_version(2),
    Spec::write(Id::XGroupCreateConsumer, "xgroup|createconsumer", 5, Space::Groups, Effort::Short, Shards::One)
        .newer_form(4, |argv| newer::is_long_consumer(argv.get(4)))
        .within(Id::XGroup)
        .flags(Flags::DENYOOM)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::INSERT))])
        .reply(Reply::Integer)
        .about(Group::Stream, "6.2.0")
        .summary("Creates a consumer in a consumer group.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), GROUP_NAME, CONSUMER_NAME])
        .engine_version(2),
    Spec::write(Id::XGroupDelConsumer, "xgroup|delconsumer", 5, Space::Groups, Effort::Deliveries, Shards::One)
        .within(Id::XGroup)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .reply(Reply::Integer)
        .about(Group::Stream, "5.0.0")
        .summary("Deletes a consumer from a consumer group.")
        .complexity("O(1)")
        .args(&[Arg::key("key", 0), GROUP_NAME, CONSUMER_NAME])
        .engine_version(2),
    Spec::write(Id::XGroupDestroy, "xgroup|destroy", 4, Space::Groups, Effort::Deliveries, Shards::One)
        .within(Id::XGroup)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::DELETE))])
        .reply(Reply::Integer)
        .about(Group::Stream, "5.0.0")
        .summary("Destroys a consumer group.")
        .complexity(
            "O(N) where N is the number of entries in the group's pending entries \
             list (PEL).",
        )
        .args(&[Arg::key("key", 0), GROUP_NAME])
        .engine_version(2),
    Spec::server(Id::XGroupHelp, "xgroup|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::XGroup)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::STREAM)
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::write(Id::XGroupSetId, "xgroup|setid", -5, Space::Groups, Effort::Short, Shards::One)
        .better_with(3)
        .within(Id::XGroup)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RW.or(KeyFlags::UPDATE))])
        .reply(Reply::Simple)
        .about(Group::Stream, "5.0.0")
        .summary("Sets the last-delivered ID of a consumer group.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added the optional `entries_read` argument.")])
        .args(&[Arg::key("key", 0), GROUP_NAME, ID_OR_LAST, ENTRIES_READ])
        .engine_version(2),
    Spec::server(Id::XInfo, "xinfo", -2, Timing::InTurn, Shards::Node)
        .about(Group::Stream, "5.0.0")
        .summary("A container for stream introspection commands.")
        .complexity("Depends on subcommand.")
        .help(help::XINFO),
    Spec::read(Id::XInfoConsumers, "xinfo|consumers", 4, Effort::Keys, Shards::One)
        .about_use()
        .engine_version(2)
        .within(Id::XInfo)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .tips(&["nondeterministic_output"])
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary("Returns a list of the consumers in a consumer group.")
        .complexity("O(1)")
        .history(&[("7.2.0", "Added the `inactive` field.")])
        .args(&[Arg::key("key", 0), GROUP_NAME]),
    Spec::read(Id::XInfoGroups, "xinfo|groups", 3, Effort::Keys, Shards::One)
        .engine_version(2)
        .within(Id::XInfo)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary("Returns a list of the consumer groups of a stream.")
        .complexity("O(1)")
        .history(&[("7.0.0", "Added the `entries-read` and `lag` fields")])
        .args(&[Arg::key("key", 0)]),
    Spec::server(Id::XInfoHelp, "xinfo|help", 2, Timing::InTurn, Shards::Node)
        .within(Id::XInfo)
        .flags(Flags::LOADING.or(Flags::STALE))
        .acl(Categories::STREAM)
        .reply(Reply::Array)
        .about(Group::Stream, "5.0.0")
        .summary("Returns helpful text about the different subcommands.")
        .complexity("O(1)"),
    Spec::read(Id::XInfoStream, "xinfo|stream", -3, Effort::Keys, Shards::One)
        .about_use()
        .engine_version(2)
        .within(Id::XInfo)
        .acl(Categories::STREAM)
        .keys(&[KeySpec::range(2, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))])
        .reply(Reply::Map)
        .about(Group::Stream, "5.0.0")
        .summary("Returns information about a stream.")
        .complexity("O(1)")
        .history(&[("6.0.0", "Added the `FULL` modifier."), ("7.0.0", "Added the `max-deleted-entry-id`, `entries-added`, `recorded-first-entry-id`, `entries-read` and `lag` fields"), ("7.2.0", "Added the `active-time` field, and changed the meaning of `seen-time`.")])
        .args(&[Arg::key("key", 0), Arg::block("full", &[COUNT]).token("FULL").optional()]),
];

#[cfg(test)]
mod tests {
    use crate::command::resolve;
    use crate::resp::Argv;

    #[test]
    fn newer_options_are_told_from_what_is_data() {
        for (command, version) in [
            ("XADD s * f v", 2),
            ("XADD s * DELREF ACKED", 2),
            ("XADD s NOMKSTREAM MAXLEN ~ 5 LIMIT 7 1-1 KEEPREF v", 2),
            ("XADD s MINID acked * f v", 2),
            ("XADD s MAXLEN ~ 5 LIMIT 7 acked * f v", 3),
            ("XADD s KEEPREF NOMKSTREAM * f v", 3),
            ("XTRIM s MAXLEN = 5", 2),
            ("XTRIM s MAXLEN = 5 DELREF", 3),
            ("XREADGROUP GROUP CLAIM c STREAMS CLAIM >", 2),
            ("XREADGROUP NOACK COUNT 5 GROUP g c CLAIM 5 STREAMS s >", 3),
            ("XREADGROUP GROUP g c BLOCK 5 CLAIM 5 STREAMS s >", 3),
            ("XREADGROUP GROUP g c GROUP g GROUP", 2),
        ] {
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let argv = Argv::from(&words[..]);
            let spec = resolve(argv).unwrap();
            assert_eq!(spec.engine_version_of(argv), version, "{command}");
        }
    }
}
