//! Rows of the search commands. Source: the command reference of RediSearch 8.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, ChangedKeys, Effort, Flags, Group, Merge, Reply, Shards, Space, Spec,
    Timing,
};

const INDEX: Arg = Arg::value("index", ArgType::String);
const ALIAS: Arg = Arg::value("alias", ArgType::String);
const QUERY: Arg = Arg::value("query", ArgType::String);
const DIALECT: Arg = Arg::value("dialect", ArgType::Integer).token("DIALECT").optional();
const TYPE: Arg = Arg::one_of(
    "type",
    &[
        Arg::flag("text", "TEXT"),
        Arg::flag("tag", "TAG"),
        Arg::flag("numeric", "NUMERIC"),
        Arg::flag("geo", "GEO"),
    ],
);
const FIELD: Arg = Arg::block(
    "definition",
    &[
        Arg::value("field", ArgType::String),
        Arg::value("attribute", ArgType::String).token("AS").optional(),
        TYPE,
        Arg::flag("sortable", "SORTABLE").optional(),
        Arg::flag("indexmissing", "INDEXMISSING").optional(),
    ],
)
.multiple();

/// A command that changes index definitions. Not allowed in scripts, which declare their keys in
/// advance.
const fn define(id: Id, name: &'static str, arity: i16, space: Space, effort: Effort) -> Spec {
    Spec::write(id, name, arity, space, effort, Shards::All(Merge::Definitions))
        .changes(ChangedKeys::Nothing)
        .flags(Flags::NOSCRIPT)
        .acl(Categories::SEARCH)
        .reply(Reply::Simple)
}

/// A command that queries an index's documents.
const fn query_index(id: Id, name: &'static str, arity: i16, effort: Effort) -> Spec {
    Spec::read(id, name, arity, effort, Shards::All(Merge::Documents)).acl(Categories::SEARCH)
}

/// Creates a row for a command that reads no documents, so that any shard can answer it.
const fn look_up(id: Id, name: &'static str, arity: i16) -> Spec {
    Spec::read(id, name, arity, Effort::Short, Shards::All(Merge::Catalogue))
        .acl(Categories::SEARCH)
}

pub(super) const ROWS: &[Spec] = &[
    define(Id::FtCreate, "ft.create", -5, Space::Definition, Effort::Short)
        .flags(Flags::DENYOOM)
        .about(Group::Search, "1.0.0")
        .summary("Creates an index over hashes or documents.")
        .complexity("O(1); the keys that are there are indexed afterwards, piece by piece.")
        .args(&[
            INDEX,
            Arg::one_of("data_type", &[Arg::flag("hash", "HASH"), Arg::flag("json", "JSON")])
                .token("ON")
                .optional(),
            Arg::flag("schema", "SCHEMA"),
            FIELD,
        ]),
    define(Id::FtAlter, "ft.alter", -5, Space::Definition, Effort::Short)
        .flags(Flags::DENYOOM)
        .about(Group::Search, "1.0.0")
        .summary("Adds fields to an index.")
        .complexity("O(1); the keys that are there are indexed afterwards, piece by piece.")
        .args(&[INDEX, Arg::flag("schema", "SCHEMA"), Arg::flag("add", "ADD"), FIELD]),
    define(Id::FtDropIndex, "ft.dropindex", -2, Space::Index, Effort::Documents)
        .changes(ChangedKeys::Any)
        .about(Group::Search, "2.0.0")
        .summary("Deletes an index, and its keys as well with DD.")
        .complexity("O(1), or O(N) with DD where N is the number of its keys.")
        .args(&[INDEX, Arg::flag("dd", "DD").optional()]),
    look_up(Id::FtList, "ft._list", 1)
        .about(Group::Search, "2.0.0")
        .reply(Reply::Array)
        .summary("Returns the names of all indexes.")
        .complexity("O(1)"),
    query_index(Id::FtInfo, "ft.info", 2, Effort::Short)
        .about(Group::Search, "1.0.0")
        .reply(Reply::Map)
        .summary("Returns an index's definition and indexing progress.")
        .complexity("O(1)")
        .args(&[INDEX]),
    define(Id::FtAliasAdd, "ft.aliasadd", 3, Space::Definition, Effort::Short)
        .flags(Flags::DENYOOM)
        .about(Group::Search, "1.0.0")
        .summary("Creates an index alias.")
        .complexity("O(1)")
        .args(&[ALIAS, INDEX]),
    define(Id::FtAliasUpdate, "ft.aliasupdate", 3, Space::Definition, Effort::Short)
        .flags(Flags::DENYOOM)
        .about(Group::Search, "1.0.0")
        .summary("Creates an index alias, or reassigns it from another index.")
        .complexity("O(1)")
        .args(&[ALIAS, INDEX]),
    define(Id::FtAliasDel, "ft.aliasdel", 2, Space::Definition, Effort::Short)
        .about(Group::Search, "1.0.0")
        .summary("Removes an index alias.")
        .complexity("O(1)")
        .args(&[ALIAS]),
    look_up(Id::FtAliasList, "ft.aliaslist", 2)
        .about(Group::Search, "8.10.0")
        .reply(Reply::Array)
        .summary("Lists an index's aliases.")
        .complexity("O(N) where N is the number of aliases.")
        .args(&[INDEX]),
    define(Id::FtSynUpdate, "ft.synupdate", -4, Space::Definition, Effort::Short)
        .flags(Flags::DENYOOM)
        .about(Group::Search, "1.2.0")
        .summary("Adds terms to a group of synonyms.")
        .complexity("O(N) where N is the number of the index's synonyms.")
        .args(&[
            INDEX,
            Arg::value("synonym_group_id", ArgType::String),
            Arg::flag("skipinitialscan", "SKIPINITIALSCAN").optional(),
            Arg::value("term", ArgType::String).multiple(),
        ]),
    look_up(Id::FtSynDump, "ft.syndump", 2)
        .about(Group::Search, "1.2.0")
        .reply(Reply::Map)
        .summary("Returns the synonyms of an index, each with its groups.")
        .complexity("O(N) where N is the number of synonyms.")
        .args(&[INDEX]),
    query_index(Id::FtTagVals, "ft.tagvals", 3, Effort::Documents)
        .about(Group::Search, "1.0.0")
        .reply(Reply::Array)
        .summary("Lists a tag field's unique values.")
        .complexity("O(N) where N is the number of tags.")
        .args(&[INDEX, Arg::value("field_name", ArgType::String)]),
    look_up(Id::FtExplain, "ft.explain", -3)
        .about(Group::Search, "1.0.0")
        .reply(Reply::Bulk)
        .summary("Shows how a query is parsed.")
        .complexity("O(1)")
        .args(&[INDEX, QUERY, DIALECT]),
    look_up(Id::FtExplainCli, "ft.explaincli", -3)
        .about(Group::Search, "1.0.0")
        .reply(Reply::Array)
        .summary("Shows how a query is parsed, line by line.")
        .complexity("O(1)")
        .args(&[INDEX, QUERY, DIALECT]),
    look_up(Id::FtConfig, "ft.config", -3)
        .about(Group::Search, "1.0.0")
        .reply(Reply::Array)
        .summary("Returns the search limits, which are read-only.")
        .complexity("O(1)")
        .args(&[
            Arg::one_of("action", &[Arg::flag("get", "GET"), Arg::flag("set", "SET")]),
            Arg::value("option", ArgType::String),
            Arg::value("value", ArgType::String).optional(),
        ]),
    query_index(Id::FtSearch, "ft.search", -3, Effort::Documents)
        .about(Group::Search, "1.0.0")
        .reply(Reply::Any)
        .summary("Returns the keys that a query matches.")
        .complexity("O(N) where N is the number of documents that the parts of the query match.")
        .args(&[
            INDEX,
            QUERY,
            Arg::flag("nocontent", "NOCONTENT").optional(),
            Arg::block(
                "sortby",
                &[
                    Arg::value("sortby", ArgType::String).token("SORTBY"),
                    Arg::one_of("order", &[Arg::flag("asc", "ASC"), Arg::flag("desc", "DESC")])
                        .optional(),
                ],
            )
            .optional(),
            Arg::block(
                "limit",
                &[
                    Arg::value("offset", ArgType::Integer).token("LIMIT"),
                    Arg::value("num", ArgType::Integer),
                ],
            )
            .optional(),
            DIALECT,
        ]),
    query_index(Id::FtAggregate, "ft.aggregate", -3, Effort::Documents)
        .about(Group::Search, "1.1.0")
        .reply(Reply::Any)
        .summary("Computes, groups and sorts what a query matches.")
        .complexity(
            "O(N) where N is the number of documents that match, and more where they are sorted.",
        )
        .args(&[
            INDEX,
            QUERY,
            Arg::block(
                "groupby",
                &[
                    Arg::value("nargs", ArgType::Integer).token("GROUPBY"),
                    Arg::value("property", ArgType::String).multiple(),
                ],
            )
            .optional(),
            DIALECT,
        ]),
    query_index(Id::FtHybrid, "ft.hybrid", -7, Effort::Documents)
        .about(Group::Search, "8.4.0")
        .reply(Reply::Map)
        .summary("Combines full-text and vector search results into one ranking.")
        .complexity("O(N) where N is the number of documents that match, or have a vector.")
        .args(&[
            INDEX,
            QUERY.token("SEARCH"),
            Arg::value("vector_field", ArgType::String).token("VSIM"),
            Arg::value("vector", ArgType::String),
        ]),
    query_index(Id::FtProfile, "ft.profile", -5, Effort::Documents)
        .about(Group::Search, "2.2.0")
        .reply(Reply::Any)
        .summary("Runs a search or an aggregation and reports its cost.")
        .complexity("That of the query.")
        .args(&[
            INDEX,
            Arg::one_of(
                "querytype",
                &[Arg::flag("search", "SEARCH"), Arg::flag("aggregate", "AGGREGATE")],
            ),
            Arg::flag("limited", "LIMITED").optional(),
            QUERY.token("QUERY"),
        ]),
    Spec::server(Id::FtCursor, "ft.cursor", -4, Timing::InOrder, Shards::Node)
        .flags(Flags::READONLY.or(Flags::NOSCRIPT))
        .acl(Categories::SEARCH)
        .about(Group::Search, "1.1.0")
        .reply(Reply::Any)
        .summary("Returns the next rows of an aggregation, or drops the rest.")
        .complexity("O(N) where N is the number of rows.")
        .args(&[
            Arg::one_of("action", &[Arg::flag("read", "READ"), Arg::flag("del", "DEL")]),
            INDEX,
            Arg::value("cursor_id", ArgType::Integer),
            Arg::value("read_size", ArgType::Integer).token("COUNT").optional(),
        ]),
];
