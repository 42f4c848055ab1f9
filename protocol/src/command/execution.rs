//! The table's execution columns: which component handles a command, its space usage, its cost, the
//! keys that it changes and the shards that it involves.
//!
//! Where a property depends on the data, the column holds a category that the engine evaluates. The
//! engine's matches are exhaustive, so each new category must be handled there.

/// The component that handles a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnsweredBy {
    /// The engine, as a read.
    Read,
    /// The engine, through the log.
    Write,
    /// The shard's leader, which runs the script and replicates its writes.
    Script,
    /// The server: session, configuration, statistics.
    Server,
    /// The engine, through the log, as a non-blocking operation. The client blocks until it
    /// succeeds ([`blocking`](super::blocking)).
    Attempt,
}

/// The value type that a command operates on. Bitmaps and HyperLogLogs are strings, and geo indexes
/// are sorted sets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)] // The names are those of TYPE.
pub enum ValueType {
    /// Any type, or the command has no keys.
    Any,
    String,
    Hash,
    List,
    Set,
    ZSet,
    Stream,
    Json,
    VectorSet,
    Suggestions,
}

/// How a write allocates or frees pool space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Space {
    /// None: the command does not write.
    Nothing,

    /// Replaces its keys' values. The handler adopts a staged value without copying it.
    Values,
    /// Replaces one integer with another.
    Number,
    /// Stores its arguments, and copies one part of the key's value.
    Part,
    /// Like a partial update, but may extend the string to a given offset or bit.
    Stretched,
    /// Writes its key in this database and in another.
    OtherDatabase,

    /// Adds elements to a collection, from the second argument on.
    Elements,
    /// Moves elements from the first collection to the second.
    Moved,
    /// Changes the TTLs of existing hash fields.
    FieldDeadlines,
    /// Removes elements anywhere in a collection: as many as it lists, unless its [`Effort`] gives
    /// the count.
    Less,
    /// Changes a stream's consumer groups, consumers and pending entries.
    Groups,
    /// Rewrites the parts of a JSON document that its paths match, with the given values.
    Document,

    /// A copy of a key, maybe in another database.
    Copy,
    /// Stores a value computed from other keys.
    Made,
    /// Stores the value of the DUMP payload in the third argument.
    Restored,

    /// The definition of an index, or an alias of one.
    Definition,
    /// Frees an index, and optionally some of its keys.
    Index,
    /// Stores index data for the keys listed from the fourth argument on.
    Indexed,

    /// Frees the keys listed from the first argument on.
    Deleted,
    /// Gives back keys under a condition.
    DeletedIf,
    /// Gives back a database.
    Database,
    /// Gives back everything.
    All,
    /// Gives back what only a snapshot keeps.
    Snapshot,
    /// Other tables of keys in the place of those there are, or these are kept.
    Tables,

    /// The root blocks of a family of databases, and no key.
    Family,
    /// The same, and a copy of all that a branch has changed.
    Merged,
    /// It writes the directory of one slot's names anew.
    Names,

    /// The pool's root alone, which is written anyway: possible in the fullest pool.
    Root,
    /// A piece of a staged argument.
    Stage,
    /// Gives back the keys it names, from the second argument on.
    Evicted,
    /// Gives back what units hold that the shard has no more.
    Units,
    /// What the operations in it take.
    Operations,
}

impl Space {
    /// Whether the handler takes staged arguments over without copying them.
    #[must_use]
    pub const fn adopts_values(self) -> bool {
        matches!(self, Self::Values)
    }
}

/// What the time grows with that a command of the engine's takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effort {
    /// With its arguments alone: a look-up for each, by and large.
    Short,
    /// With what its keys hold. A read asks how much it may take at once, and may be put off.
    Keys,
    /// With the count of elements that may stand behind its key.
    Count,
    /// With the count of elements that may be its last argument.
    LastCount,
    /// With the elements that it moves from an end of its first list.
    Moved,
    /// With the members of a sorted set in a range of ranks.
    Ranks,
    /// With the members of a sorted set in a range of scores.
    Scores,
    /// With the members of a sorted set in a range of names.
    Names,
    /// With the members of a sorted set in the cells of the map that a search covers.
    Area,
    /// With the documents of an index that it looks at. A read asks how many it may look at at once, and may be put
    /// off.
    Documents,
    /// With the keys that a branch has changed.
    Changes,
    /// With the JSON documents at its keys, unless its paths name them whole.
    Paths,
    /// With the entries of streams that it delivers, or whose deliveries it changes.
    Deliveries,
    /// With what a payload holds, which may be packed.
    Payload,
    /// With how far it stretches a string.
    Offset,
    /// With the pieces of a string that hold the bits that it names. It may stretch the string.
    Bits,
    /// With how many expired keys it may give back.
    Expired,
    /// With what the operations in it take.
    Operations,
    /// A read of one string: what is long of it is lent to the connection, not copied.
    Lent,
    /// A read that always takes long, and is never answered under the shard's lock.
    Long,
}

/// Which keys a command changes, for those who watch them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangedKeys {
    /// None. Expired keys count as gone before they are given back.
    Nothing,
    /// Some of those that its key specifications find, in whichever database.
    Named,
    /// Some of those that stand from the second argument on.
    Evicted,
    /// Any.
    Any,
    /// Those that the operations in it change.
    OfOperations,
}

/// Which shards a command concerns where the data are spread over several by hash slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shards {
    /// None: the node answers by itself.
    Node,
    /// The one that has its keys; it is refused when several have them. A node's own operations are for
    /// the shard that they are proposed to.
    One,
    /// Those that have its keys: each gets its part, and the replies are merged.
    Split(Merge),
    /// All of them, and the replies are merged.
    All(Merge),
    /// All of them have a part in it, at one moment.
    Together,
    /// It is refused where there are several.
    Refused,
}

impl Shards {
    /// Whether the command is about the indexes of a whole database.
    #[must_use]
    pub const fn spans_indexes(self) -> bool {
        matches!(self, Self::All(Merge::Documents | Merge::Definitions | Merge::Catalogue))
    }
}

/// How the replies of several shards become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// OK if all say so, else the first error.
    Ok,
    /// Their sum.
    Sum,
    /// The least.
    Min,
    /// What each says of its keys, in the order of the request.
    ByKey,
    /// One array behind the other.
    Concat,
    /// That of one, drawn by how many keys each has.
    Any,
    /// One shard after the other: the cursor says which.
    Cursor,
    /// The first that is no error, else the first.
    First,
    /// Each shard has its own documents of an index, and the engine makes one reply of their parts.
    Documents,
    /// Each shard has the same definitions of indexes, and changes them alike.
    Definitions,
    /// A read of those definitions: the first shard that has keys answers.
    Catalogue,
}

/// When the server answers a command of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timing {
    /// Once all before it are answered; between MULTI and EXEC it is queued.
    InTurn,
    /// At once, for its reply depends neither on the writes before it nor on the protocol that one of them
    /// may choose, and it neither closes nor waits; between MULTI and EXEC it is queued.
    AtOnce,
    /// As [`Timing::InTurn`], and never queued.
    InTurnUnqueued,
    /// As [`Timing::AtOnce`], and never queued.
    AtOnceUnqueued,
}

impl Timing {
    /// Whether it need not wait for the replies to those before it.
    #[must_use]
    pub const fn is_at_once(self) -> bool {
        match self {
            Self::AtOnce | Self::AtOnceUnqueued => true,
            Self::InTurn | Self::InTurnUnqueued => false,
        }
    }

    /// Whether it is queued between MULTI and EXEC.
    #[must_use]
    pub const fn is_queued(self) -> bool {
        match self {
            Self::InTurn | Self::AtOnce => true,
            Self::InTurnUnqueued | Self::AtOnceUnqueued => false,
        }
    }
}
