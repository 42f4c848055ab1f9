//! The columns of the command table.

pub use super::execution_properties::{
    AnsweredBy, ChangedKeys, DataFlow, Effort, Elements, Merge, Shards, Space, Timing, ValueType,
};
use super::id::CommandId;
use super::secrets::Secret;
use crate::compat::ENGINE_VERSION_OLDEST;

macro_rules! bits {
    ($(#[$doc:meta])* $name:ident($int:ty) { $($(#[$bit_doc:meta])* $bit:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
        pub struct $name($int);

        bits!(@consts $name($int), 0, $($(#[$bit_doc])* $bit,)*);

        impl $name {
            /// No bit set.
            pub const NONE: Self = Self(0);
            /// Each bit with Redis's name for it, in the order in which Redis reports them.
            pub const NAMES: &'static [(Self, &'static str)] = &[$((Self::$bit, $text)),*];

            /// Returns the union.
            #[must_use]
            pub const fn or(self, other: Self) -> Self {
                Self(self.0 | other.0)
            }

            /// Whether every bit of `other` is set.
            #[must_use]
            pub const fn contains(self, other: Self) -> bool {
                self.0 & other.0 == other.0
            }

            /// Returns Redis's names for the bits that are set.
            pub fn names(self) -> impl Iterator<Item = &'static str> + Clone {
                Self::NAMES.iter().filter(move |(bit, _)| self.contains(*bit)).map(|(_, name)| *name)
            }

            /// Returns the bit with this name, ignoring case.
            #[must_use]
            pub fn named(name: &[u8]) -> Option<Self> {
                let same = |text: &str| text.as_bytes().eq_ignore_ascii_case(name);
                Self::NAMES.iter().find(|(_, text)| same(text)).map(|(bit, _)| *bit)
            }
        }
    };
    (@consts $name:ident($int:ty), $n:expr, $(#[$bit_doc:meta])* $bit:ident, $($rest:tt)*) => {
        impl $name {
            $(#[$bit_doc])*
            pub const $bit: Self = Self(1 << ($n));
        }
        bits!(@consts $name($int), $n + 1, $($rest)*);
    };
    (@consts $name:ident($int:ty), $n:expr,) => {};
}

bits! {
    /// Command flags, as COMMAND INFO names them.
    Flags(u32) {
        /// May change the data.
        WRITE = "write",
        /// Reads data and changes none.
        READONLY = "readonly",
        /// May allocate memory, so it is rejected at the memory limit.
        DENYOOM = "denyoom",
        /// Administrative.
        ADMIN = "admin",
        /// Publish and subscribe.
        PUBSUB = "pubsub",
        /// Not allowed in scripts.
        NOSCRIPT = "noscript",
        /// May block.
        BLOCKING = "blocking",
        /// Allowed while loading.
        LOADING = "loading",
        /// Allowed on a stale replica.
        STALE = "stale",
        /// Not shown to MONITOR.
        SKIP_MONITOR = "skip_monitor",
        /// Excluded from the slow log.
        SKIP_SLOWLOG = "skip_slowlog",
        /// Allowed on a slot that this node is importing.
        ASKING = "asking",
        /// Constant or logarithmic time.
        FAST = "fast",
        /// Allowed before authentication.
        NO_AUTH = "no_auth",
        /// May be replicated although it is not a write.
        MAY_REPLICATE = "may_replicate",
        /// Not allowed during asynchronous loading.
        NO_ASYNC_LOADING = "no_async_loading",
        /// Not allowed inside MULTI.
        NO_MULTI = "no_multi",
        /// Key positions depend on the arguments.
        MOVABLEKEYS = "movablekeys",
        /// Allowed while a long-running script keeps the server busy.
        ALLOW_BUSY = "allow_busy",
        /// May be called without any of its keys.
        NO_MANDATORY_KEYS = "no_mandatory_keys",
    }
}

bits! {
    /// ACL categories, as `ACL CAT` names them.
    Categories(u32) {
        /// Operates on databases, or on keys of any type.
        KEYSPACE = "keyspace",
        /// Reads keys.
        READ = "read",
        /// Writes keys.
        WRITE = "write",
        /// Sets.
        SET = "set",
        /// Sorted sets.
        SORTEDSET = "sortedset",
        /// Lists.
        LIST = "list",
        /// Hashes.
        HASH = "hash",
        /// Strings.
        STRING = "string",
        /// Bitmaps.
        BITMAP = "bitmap",
        /// HyperLogLogs.
        HYPERLOGLOG = "hyperloglog",
        /// Geospatial indexes.
        GEO = "geo",
        /// Streams.
        STREAM = "stream",
        /// Publish and subscribe.
        PUBSUB = "pubsub",
        /// Administrative.
        ADMIN = "admin",
        /// Fast commands.
        FAST = "fast",
        /// Commands that are not fast.
        SLOW = "slow",
        /// May block.
        BLOCKING = "blocking",
        /// Potentially dangerous.
        DANGEROUS = "dangerous",
        /// Connection management.
        CONNECTION = "connection",
        /// Transactions.
        TRANSACTION = "transaction",
        /// Scripts and functions.
        SCRIPTING = "scripting",
        /// Search indexes.
        SEARCH = "search",
        /// JSON documents.
        JSON = "json",
    }
}

bits! {
    /// How a command accesses a key. Source: the key specifications page.
    KeyFlags(u16) {
        /// Reads the value.
        RO = "RO",
        /// Reads and changes the value.
        RW = "RW",
        /// Overwrites the value without reading it.
        OW = "OW",
        /// Removes the key.
        RM = "RM",
        /// Returns, copies or uses user data.
        ACCESS = "access",
        /// Changes user data.
        UPDATE = "update",
        /// Adds data without changing what is there.
        INSERT = "insert",
        /// Deletes data.
        DELETE = "delete",
        /// Not a key, though it is routed like one.
        NOT_KEY = "not_key",
        /// The specification may miss keys.
        INCOMPLETE = "incomplete",
        /// The flags depend on the arguments.
        VARIABLE_FLAGS = "variable_flags",
    }
}

/// Where the keys of a command start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Begin {
    /// At this argument; the name is argument 0.
    Index(u16),
    /// After this keyword. Another option's value never counts as the keyword.
    Keyword {
        /// The keyword, in upper case.
        word: &'static str,
        /// The search start reported to clients; from the end if negative.
        from: i16,
        /// Position of the first option.
        first: u16,
        /// The other options, in upper case, each with its argument count.
        others: &'static [(&'static str, u16)],
    },
    /// After SORT's STORE, which may appear anywhere. Reported to clients as unknown.
    SortStore,
    /// After GEORADIUS's last STORE or STOREDIST option, if that option is `word`. COMMAND INFO
    /// reports this as an ordinary keyword search, which finds the first occurrence.
    GeoStore {
        /// The keyword, in upper case.
        word: &'static str,
        /// Position of the first option.
        from: u16,
    },
    /// Not expressible as a key specification.
    Unknown,
}

/// The number and spacing of the keys, from the start position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Find {
    /// From the first key to `last`.
    Range {
        /// Position of the last key: relative to the first key, or to the end of the arguments if
        /// negative.
        last: i16,
        /// The stride between keys, in arguments.
        step: u16,
        /// If `last` is -1, only the first 1/`limit` of the arguments are keys. 0 and 1 mean all.
        limit: u16,
    },
    /// A `numkeys` argument gives the count.
    Count {
        /// Offset of the count from the start position.
        count: u16,
        /// Offset of the first key from the start position.
        first: u16,
        /// The stride between keys, in arguments.
        step: u16,
    },
    /// Not expressible as a key specification, like [`Begin::Unknown`].
    Unknown,
}

/// Key flags that depend on the other arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ByOption {
    /// Conditions and their flags. The first match wins.
    pub cases: &'static [(ArgCondition, KeyFlags)],
    /// The flags if no condition matches.
    pub otherwise: KeyFlags,
}

/// A condition on a request's trailing arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgCondition {
    /// The arguments include this option.
    Given {
        /// The option's keyword.
        option: &'static str,
        /// Position of the first option.
        from: u16,
    },
    /// The arguments consist only of these keywords, each followed by the given number of values.
    Only {
        /// The keywords, in upper case, each with its argument count.
        words: &'static [(&'static str, u16)],
        /// Position of the first keyword.
        from: u16,
    },
}

/// One group of keys among the arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeySpec {
    /// How the keys are accessed.
    pub flags: KeyFlags,
    /// How to find the start position of the keys.
    pub begin: Begin,
    /// How to find them from the start position.
    pub find: Find,
    /// A note shown by COMMAND INFO; may be empty.
    pub notes: &'static str,
    /// Argument-dependent flags, if any, which override `flags`.
    pub by_option: Option<ByOption>,
}

impl KeySpec {
    /// Specifies keys at positions `first` to `first + last`, with stride `step`. A negative `last`
    /// counts from the end.
    #[must_use]
    pub const fn range(first: u16, last: i16, step: u16, flags: KeyFlags) -> Self {
        let find = Find::Range { last, step, limit: 0 };
        Self { flags, begin: Begin::Index(first), find, notes: "", by_option: None }
    }

    /// Specifies keys that follow the `numkeys` argument at position `count`.
    #[must_use]
    pub const fn counted(count: u16, flags: KeyFlags) -> Self {
        let find = Find::Count { count: 0, first: 1, step: 1 };
        Self { flags, begin: Begin::Index(count), find, notes: "", by_option: None }
    }

    /// Key-value pairs after the `numkeys` argument at position `count`.
    #[must_use]
    pub const fn counted_pairs(count: u16, flags: KeyFlags) -> Self {
        let find = Find::Count { count: 0, first: 1, step: 2 };
        Self { find, ..Self::counted(count, flags) }
    }

    /// Specifies keys whose positions a key specification cannot express.
    #[must_use]
    pub const fn unknown(flags: KeyFlags) -> Self {
        Self { flags, begin: Begin::Unknown, find: Find::Unknown, notes: "", by_option: None }
    }

    /// Specifies the destination key of SORT.
    #[must_use]
    pub const fn sort_store(flags: KeyFlags) -> Self {
        Self { begin: Begin::SortStore, ..Self::unknown(flags) }
    }

    /// The destination of GEORADIUS, if it follows `word`; `from` is where options begin.
    #[must_use]
    pub const fn geo_store(word: &'static str, from: u16, flags: KeyFlags) -> Self {
        let begin = Begin::GeoStore { word, from };
        Self { begin, ..Self::range(0, 0, 1, flags) }
    }

    /// Makes the flags depend on the arguments.
    #[must_use]
    pub const fn by_option(mut self, by_option: ByOption) -> Self {
        self.by_option = Some(by_option);
        self
    }

    /// Adds a note for COMMAND INFO.
    #[must_use]
    pub const fn notes(mut self, notes: &'static str) -> Self {
        self.notes = notes;
        self
    }
}

/// The usual shape of a command's reply; typed clients and documentation use it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Depends on arguments or data.
    Any,
    /// A simple string such as OK.
    Simple,
    /// An integer.
    Integer,
    /// A bulk string, or null.
    Bulk,
    /// An array.
    Array,
    /// A map (RESP2: a flat array).
    Map,
    /// Human-readable text (RESP3: a verbatim string).
    Verbatim,
}

/// A command's documentation group. It does not affect behaviour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Group {
    /// Strings.
    String,
    /// Bitmaps.
    Bitmap,
    /// HyperLogLogs.
    HyperLogLog,
    /// Sorted sets.
    SortedSet,
    /// Geospatial indexes.
    Geo,
    /// Keys of any type.
    Generic,
    /// Hashes.
    Hash,
    /// Lists.
    List,
    /// Sets.
    Set,
    /// Streams.
    Stream,
    /// JSON documents.
    Json,
    /// Vector sets.
    VectorSet,
    /// Autocomplete suggestion dictionaries.
    Suggestion,
    /// Search indexes.
    Search,
    /// Transactions.
    Transactions,
    /// Publish and subscribe.
    PubSub,
    /// Connection management.
    Connection,
    /// Server management.
    Server,
    /// Scripts and functions.
    Scripting,
    /// Redis Cluster.
    Cluster,
    /// Cairn-specific commands.
    Cairn,
    /// Internal operations, which only nodes propose.
    Internal,
}

impl Group {
    /// Returns Redis's name for the group.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Bitmap => "bitmap",
            Self::HyperLogLog => "hyperloglog",
            Self::SortedSet => "sorted-set",
            Self::Geo => "geo",
            Self::Generic => "generic",
            Self::Hash => "hash",
            Self::List => "list",
            Self::Set => "set",
            Self::Stream => "stream",
            Self::Json => "json",
            Self::VectorSet => "vector_set",
            Self::Suggestion => "suggestion",
            Self::Search => "search",
            Self::Transactions => "transactions",
            Self::PubSub => "pubsub",
            Self::Connection => "connection",
            Self::Server => "server",
            Self::Scripting => "scripting",
            Self::Cluster => "cluster",
            Self::Cairn => "cairn",
            Self::Internal => "internal",
        }
    }
}

/// A command's COMMAND DOCS entry.
#[derive(Clone, Copy, Debug)]
pub struct Docs {
    /// A one-sentence summary.
    pub summary: &'static str,
    /// The Redis version that introduced it.
    pub since: &'static str,
    /// Time complexity in big-O notation; empty for containers.
    pub complexity: &'static str,
    /// The version that deprecated the command, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Whether it is an internal system command.
    pub syscmd: bool,
    /// The change history, as `(version, description)` pairs.
    pub history: &'static [(&'static str, &'static str)],
    /// The arguments.
    pub args: &'static [Arg],
    /// The HELP lines for its subcommands.
    pub help: &'static [&'static str],
}

/// The type of an argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArgType {
    /// Any bytes.
    String,
    /// An integer.
    Integer,
    /// A floating point number.
    Double,
    /// A key.
    Key,
    /// A glob pattern.
    Pattern,
    /// A Unix time.
    UnixTime,
    /// A keyword without a value.
    PureToken,
    /// A choice between nested arguments.
    OneOf,
    /// A sequence of nested arguments.
    Block,
}

impl ArgType {
    /// Returns Redis's name for the type.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Integer => "integer",
            Self::Double => "double",
            Self::Key => "key",
            Self::Pattern => "pattern",
            Self::UnixTime => "unix-time",
            Self::PureToken => "pure-token",
            Self::OneOf => "oneof",
            Self::Block => "block",
        }
    }
}

/// An argument as COMMAND DOCS describes it.
#[derive(Clone, Copy, Debug)]
pub struct Arg {
    /// The argument's name.
    pub name: &'static str,
    /// The argument's type.
    pub kind: ArgType,
    /// Index of the key specification that covers the argument, or -1.
    pub key_spec: i16,
    /// The keyword that precedes the value, or that is the whole argument. May be empty.
    pub token: &'static str,
    /// The version that introduced it, or empty.
    pub since: &'static str,
    /// The version that deprecated it, or empty.
    pub deprecated_since: &'static str,
    /// Whether the argument may be omitted.
    pub optional: bool,
    /// Whether the argument may be repeated.
    pub multiple: bool,
    /// Whether the keyword is repeated with each value.
    pub multiple_token: bool,
    /// The nested arguments.
    pub args: &'static [Arg],
}

impl Arg {
    /// Creates a plain value argument.
    #[must_use]
    pub const fn value(name: &'static str, kind: ArgType) -> Self {
        Self {
            name,
            kind,
            key_spec: -1,
            token: "",
            since: "",
            deprecated_since: "",
            optional: false,
            multiple: false,
            multiple_token: false,
            args: &[],
        }
    }

    /// Creates a key argument, covered by the key specification at index `key_spec`.
    #[must_use]
    pub const fn key(name: &'static str, key_spec: i16) -> Self {
        Self::value(name, ArgType::Key).key_spec(key_spec)
    }

    /// Sets the index of the key specification that covers the argument.
    #[must_use]
    pub const fn key_spec(mut self, key_spec: i16) -> Self {
        self.key_spec = key_spec;
        self
    }

    /// Creates a keyword argument without a value.
    #[must_use]
    pub const fn flag(name: &'static str, token: &'static str) -> Self {
        Self::value(name, ArgType::PureToken).token(token)
    }

    /// Creates a choice between `args`.
    #[must_use]
    pub const fn one_of(name: &'static str, args: &'static [Arg]) -> Self {
        let mut arg = Self::value(name, ArgType::OneOf);
        arg.args = args;
        arg
    }

    /// Creates a sequence of `args`.
    #[must_use]
    pub const fn block(name: &'static str, args: &'static [Arg]) -> Self {
        let mut arg = Self::value(name, ArgType::Block);
        arg.args = args;
        arg
    }

    /// Sets the keyword that precedes the value.
    #[must_use]
    pub const fn token(mut self, token: &'static str) -> Self {
        self.token = token;
        self
    }

    /// Sets the version that introduced the argument.
    #[must_use]
    pub const fn since(mut self, version: &'static str) -> Self {
        self.since = version;
        self
    }

    /// Sets the version that deprecated the argument.
    #[must_use]
    pub const fn deprecated_since(mut self, version: &'static str) -> Self {
        self.deprecated_since = version;
        self
    }

    /// Marks the argument as optional.
    #[must_use]
    pub const fn optional(mut self) -> Self {
        self.optional = true;
        self
    }

    /// Marks the argument as repeatable.
    #[must_use]
    pub const fn multiple(mut self) -> Self {
        self.multiple = true;
        self
    }

    /// Marks the keyword as repeated with each value.
    #[must_use]
    pub const fn multiple_token(mut self) -> Self {
        self.multiple_token = true;
        self
    }
}

/// A row of the command table: all of a command's metadata.
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// The command's id.
    pub id: CommandId,
    /// The full name in lower case, such as `get` or `config|set`.
    pub name: &'static str,
    /// The container command, if this is a subcommand.
    pub parent: Option<CommandId>,
    /// Offset in `name` of the part after the container's name.
    short_from: u8,
    /// Argument count, including the command and container names; -N means at least N.
    pub arity: i16,
    /// The command flags. WRITE, READONLY and BLOCKING are derived from `answered_by`.
    pub flags: Flags,
    /// The ACL categories, including those implied by flags.
    pub categories: Categories,
    /// The key specifications.
    pub keys: &'static [KeySpec],
    /// Position of the first argument that names a member of the first key's collection; 0 if none.
    pub member: u8,
    /// The stride between members, if all arguments after the key list members; otherwise 0.
    pub member_step: u8,
    /// The elements or bytes that it accesses by position.
    pub elements: Elements,
    /// The arguments to redact.
    pub secrets: &'static [Secret],
    /// Command tips for cluster clients.
    pub tips: &'static [&'static str],
    /// The usual shape of the reply.
    pub reply: Reply,
    /// Its group in COMMAND DOCS. Nothing else depends on it.
    pub group: Group,
    /// The value type that the command operates on. The table sets it for a whole group of rows.
    pub value_type: ValueType,
    /// Whether the command uses LRU/LFU access metadata, which is complete only on the leader.
    pub needs_access_metadata: bool,
    /// Whether it takes no key and returns key names of its database.
    lists_keys: bool,
    /// The component that handles it.
    pub answered_by: AnsweredBy,
    /// How it allocates or frees pool space.
    pub space: Space,
    /// The quantity that its execution time grows with.
    pub effort: Effort,
    /// The keys that the command changes.
    pub changes: ChangedKeys,
    /// How it is routed to shards.
    pub shards: Shards,
    /// When the server executes the command, relative to earlier commands and to MULTI.
    pub timing: Timing,
    /// The engine version that it needs. A cluster accepts it only once every member supports that
    /// version.
    pub engine_version: u16,
    /// Whether this is an internal operation that a node sends on behalf of a client.
    is_for_client: bool,
    /// How a command whose keys depend on each other runs across shards, if it can.
    pub data_flow: Option<DataFlow>,
    /// Whether tenants may run the command; `None` derives this from the flags.
    for_tenants: Option<bool>,
    /// Whether the command is a container, followed in the table by its subcommands.
    pub has_subcommands: bool,
    /// Its COMMAND DOCS entry.
    pub docs: Docs,
}

impl Spec {
    /// A read-only command. The builder methods below add flags, keys and docs.
    #[must_use]
    pub const fn read(
        id: CommandId,
        name: &'static str,
        arity: i16,
        effort: Effort,
        shards: Shards,
    ) -> Self {
        let row = Self::new(id, name, arity, AnsweredBy::Read, shards);
        Self { effort, ..row }.flags(Flags::READONLY)
    }

    /// A command that goes through the log and changes its keys. A keyless write must declare its
    /// changes with [`Spec::changes`].
    #[must_use]
    pub const fn write(
        id: CommandId,
        name: &'static str,
        arity: i16,
        space: Space,
        effort: Effort,
        shards: Shards,
    ) -> Self {
        let row = Self::new(id, name, arity, AnsweredBy::Write, shards);
        Self { space, effort, changes: ChangedKeys::Named, ..row }.flags(Flags::WRITE)
    }

    /// Creates a row for a command that the server handles outside the engine.
    #[must_use]
    pub const fn server(
        id: CommandId,
        name: &'static str,
        arity: i16,
        timing: Timing,
        shards: Shards,
    ) -> Self {
        let row = Self::new(id, name, arity, AnsweredBy::Server, shards);
        Self { timing, ..row }.flags(Flags::NONE)
    }

    /// A blocking command. Its space usage, cost and changed keys come from the row of its
    /// non-blocking operation.
    #[must_use]
    pub const fn blocking(id: CommandId, name: &'static str, arity: i16, shards: Shards) -> Self {
        let row = Self::new(id, name, arity, AnsweredBy::Attempt, shards);
        row.flags(Flags::WRITE.or(Flags::BLOCKING))
    }

    /// A command that runs, manages or lists scripts.
    #[must_use]
    pub const fn script(id: CommandId, name: &'static str, arity: i16) -> Self {
        Self::new(id, name, arity, AnsweredBy::Script, Shards::One).flags(Flags::NONE)
    }

    /// Creates a row for a slow engine command that accesses no data.
    #[must_use]
    pub const fn self_test(id: CommandId, name: &'static str, arity: i16) -> Self {
        let row = Self::new(id, name, arity, AnsweredBy::Read, Shards::One);
        Self { effort: Effort::Long, ..row }.flags(Flags::NONE)
    }

    /// A command that targets the running script, and so does not wait for it.
    #[must_use]
    pub const fn script_control(id: CommandId, name: &'static str, arity: i16) -> Self {
        Self::new(id, name, arity, AnsweredBy::Read, Shards::One).flags(Flags::NONE)
    }

    const fn new(
        id: CommandId,
        name: &'static str,
        arity: i16,
        answered_by: AnsweredBy,
        shards: Shards,
    ) -> Self {
        let docs = Docs {
            summary: "",
            since: "",
            complexity: "",
            deprecated: None,
            syscmd: false,
            history: &[],
            args: &[],
            help: &[],
        };
        Self {
            id,
            name,
            parent: None,
            short_from: 0,
            arity,
            flags: Flags::NONE,
            categories: Categories::NONE,
            keys: &[],
            secrets: &[],
            tips: &[],
            reply: Reply::Any,
            group: Group::Internal,
            value_type: ValueType::Any,
            needs_access_metadata: false,
            lists_keys: false,
            answered_by,
            space: Space::Nothing,
            effort: Effort::Short,
            changes: ChangedKeys::Nothing,
            shards,
            timing: Timing::InOrder,
            member: 0,
            member_step: 0,
            elements: Elements::Unknown,
            engine_version: ENGINE_VERSION_OLDEST,
            is_for_client: false,
            data_flow: None,
            for_tenants: None,
            has_subcommands: false,
            docs,
        }
    }

    /// Makes this a subcommand of `parent`.
    #[must_use]
    pub const fn within(mut self, parent: CommandId) -> Self {
        self.parent = Some(parent);
        while self.name.as_bytes()[self.short_from as usize] != b'|' {
            self.short_from += 1;
        }
        self.short_from += 1;
        self
    }

    /// Adds flags.
    #[must_use]
    pub const fn flags(mut self, flags: Flags) -> Self {
        self.flags = self.flags.or(flags);
        self.with_implied_categories()
    }

    /// Adds ACL categories which the flags do not imply.
    #[must_use]
    pub const fn acl(mut self, categories: Categories) -> Self {
        self.categories = self.categories.or(categories);
        self.with_implied_categories()
    }

    /// Sets the key specifications.
    #[must_use]
    pub const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.keys = keys;
        self
    }

    /// Declares the keys that a keyless command changes.
    #[must_use]
    pub const fn changes(mut self, changes: ChangedKeys) -> Self {
        self.changes = changes;
        self
    }

    /// Sets the engine version that introduced the command; the default is 1.
    #[must_use]
    pub const fn engine_version(mut self, version: u16) -> Self {
        self.engine_version = version;
        self
    }

    /// Marks an internal operation that a node sends on behalf of a client.
    #[must_use]
    pub const fn for_client(mut self) -> Self {
        self.is_for_client = true;
        self
    }

    /// Lets the command's keys be on different shards.
    #[must_use]
    pub const fn across_shards(mut self, data_flow: DataFlow) -> Self {
        self.data_flow = Some(data_flow);
        self
    }

    /// Overrides tenant access: allows an admin command, scoped to the tenant, or denies an
    /// ordinary one.
    #[must_use]
    pub const fn for_tenants(mut self, is_allowed: bool) -> Self {
        self.for_tenants = Some(is_allowed);
        self
    }

    /// Returns whether tenants may run the command.
    #[must_use]
    pub const fn is_for_tenants(&self) -> bool {
        match self.for_tenants {
            Some(is_allowed) => is_allowed,
            None => !self.flags.contains(Flags::ADMIN),
        }
    }

    /// Sets the arguments to redact.
    #[must_use]
    pub const fn secrets(mut self, secrets: &'static [Secret]) -> Self {
        self.secrets = secrets;
        self
    }

    /// Sets the command tips, which are hints for clients.
    #[must_use]
    pub const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    /// Sets the position of the first member argument, assuming that no options precede it.
    #[must_use]
    pub const fn member(mut self, position: u8) -> Self {
        self.member = position;
        self
    }

    /// Declares a member at every `step` arguments after the key.
    #[must_use]
    pub const fn member_step(mut self, step: u8) -> Self {
        self.member_step = step;
        self
    }

    /// Declares the elements that it accesses by position.
    #[must_use]
    pub const fn elements(mut self, elements: Elements) -> Self {
        self.elements = elements;
        self
    }

    /// Sets the usual shape of the reply.
    #[must_use]
    pub const fn reply(mut self, reply: Reply) -> Self {
        self.reply = reply;
        self
    }

    /// Sets the group, and the Redis version that introduced the command.
    #[must_use]
    pub const fn about(mut self, group: Group, since: &'static str) -> Self {
        self.group = group;
        self.docs.since = since;
        self
    }

    /// Sets the one-sentence summary.
    #[must_use]
    pub const fn summary(mut self, summary: &'static str) -> Self {
        self.docs.summary = summary;
        self
    }

    /// Sets the time complexity, in big-O notation.
    #[must_use]
    pub const fn complexity(mut self, complexity: &'static str) -> Self {
        self.docs.complexity = complexity;
        self
    }

    /// Marks the command as deprecated in version `since`, with `by` as its replacement.
    #[must_use]
    pub const fn deprecated(mut self, since: &'static str, by: &'static str) -> Self {
        self.docs.deprecated = Some((since, by));
        self
    }

    /// Marks an internal system command.
    #[must_use]
    pub const fn syscmd(mut self) -> Self {
        self.docs.syscmd = true;
        self
    }

    /// Sets the change history, as `(version, description)` pairs.
    #[must_use]
    pub const fn history(mut self, history: &'static [(&'static str, &'static str)]) -> Self {
        self.docs.history = history;
        self
    }

    /// Sets the argument documentation.
    #[must_use]
    pub const fn args(mut self, args: &'static [Arg]) -> Self {
        self.docs.args = args;
        self
    }

    /// Sets the HELP lines, from [`help`](super::help).
    #[must_use]
    pub const fn help(mut self, lines: &'static [&'static str]) -> Self {
        self.docs.help = lines;
        self
    }

    /// Adds the ACL categories that Redis derives from the flags.
    const fn with_implied_categories(mut self) -> Self {
        let rules = [
            (Flags::WRITE, Categories::WRITE),
            (Flags::READONLY, Categories::READ),
            (Flags::ADMIN, Categories::ADMIN.or(Categories::DANGEROUS)),
            (Flags::PUBSUB, Categories::PUBSUB),
            (Flags::BLOCKING, Categories::BLOCKING),
        ];
        let mut i = 0;
        while i < rules.len() {
            if self.flags.contains(rules[i].0) {
                self.categories = self.categories.or(rules[i].1);
            }
            i += 1;
        }
        // Read permission must not grant script execution.
        if self.categories.contains(Categories::SCRIPTING) {
            self.categories = Categories(self.categories.0 & !Categories::READ.0);
        }
        let speed = Categories::FAST.or(Categories::SLOW);
        self.categories = Categories(self.categories.0 & !speed.0);
        let fast = self.flags.contains(Flags::FAST);
        self.categories =
            self.categories.or(if fast { Categories::FAST } else { Categories::SLOW });
        self
    }

    /// Returns the name without the container, such as `set` for `config|set`.
    #[must_use]
    #[inline]
    pub const fn short_name(&self) -> &'static str {
        self.name.split_at(self.short_from as usize).1
    }

    /// Marks a command that uses access metadata.
    #[must_use]
    pub const fn uses_access_metadata(mut self) -> Self {
        self.needs_access_metadata = true;
        self
    }

    /// Marks a command that returns key names of its database.
    #[must_use]
    pub const fn listing_keys(mut self) -> Self {
        self.lists_keys = true;
        self
    }

    /// Returns whether the command returns key names of its database.
    #[must_use]
    pub const fn lists_keys(&self) -> bool {
        self.lists_keys
    }

    /// Returns whether the command reads only keys or documents, which are identical on all
    /// replicas.
    #[must_use]
    pub const fn is_read_at_any_replica(&self) -> bool {
        let is_data_command =
            !self.keys.is_empty() || self.lists_keys || matches!(self.effort, Effort::Documents);
        matches!(self.answered_by, AnsweredBy::Read)
            && is_data_command
            && !self.needs_access_metadata
    }

    /// Returns whether the command is a write that goes through the log.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        matches!(self.answered_by, AnsweredBy::Write)
    }

    /// Whether Redis would consider it replicable: writes, commands that may contain writes, and
    /// published messages.
    #[must_use]
    pub const fn may_replicate(&self) -> bool {
        self.is_write()
            || self.flags.contains(Flags::WRITE)
            || self.flags.contains(Flags::MAY_REPLICATE)
    }

    /// Returns whether this is an internal operation, which only nodes may propose.
    #[must_use]
    pub const fn is_internal(&self) -> bool {
        self.id.number() as usize >= super::table::FIRST_INTERNAL
    }

    /// Whether a write only removes or changes parts of a value, without being subject to the
    /// memory limit.
    #[must_use]
    pub const fn shrinks_in_place(&self) -> bool {
        let has_parts = matches!(self.space, Space::RemovedElements)
            || matches!(self.value_type, ValueType::Hash | ValueType::Json);
        has_parts && !self.flags.contains(Flags::DENYOOM)
    }

    /// Whether this is an internal maintenance operation, which runs on whichever shard it is
    /// proposed to. A shard rejects any other command unless it owns the keys or database.
    #[must_use]
    pub const fn is_maintenance(&self) -> bool {
        self.is_internal() && !self.is_for_client
    }

    /// Whether a request of `count` arguments, name included, satisfies the arity.
    #[must_use]
    pub fn accepts(&self, count: usize) -> bool {
        let wanted = usize::from(self.arity.unsigned_abs());
        if self.arity >= 0 { count == wanted } else { count >= wanted }
    }
}
