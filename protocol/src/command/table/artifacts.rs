//! Rows of the artifact commands.

use crate::command::id::CommandId as Id;
use crate::command::spec::{
    Arg, ArgType, Categories, Flags, Group, KeyFlags, KeySpec, Shards, Spec, Timing,
};

/// The Cairn version that introduced these commands.
const SINCE: &str = "0.1.0";

const KEY: Arg = Arg::key("key", 0);
const OFFSET: Arg = Arg::value("offset", ArgType::Integer);
const NX: Arg = Arg::flag("nx", "NX").optional();

const WRITTEN: &[KeySpec] = &[KeySpec::range(1, 0, 1, KeyFlags::OW.or(KeyFlags::UPDATE))];
const READ: &[KeySpec] = &[KeySpec::range(1, 0, 1, KeyFlags::RO.or(KeyFlags::ACCESS))];

/// A command that waits for files or other nodes, and so is not allowed in transactions or scripts.
const fn row(id: Id, name: &'static str, arity: i16, flags: Flags) -> Spec {
    Spec::server(id, name, arity, Timing::InOrder, Shards::One)
        .flags(flags.or(Flags::NOSCRIPT).or(Flags::NO_MULTI))
        .about(Group::Cairn, SINCE)
}

pub(super) const ROWS: &[Spec] = &[
    row(Id::ArtifactCreate, "cairn.create", 3, Flags::WRITE)
        .keys(WRITTEN)
        .summary("Begins a draft of an artifact, and passes a descriptor for writing on the Unix socket.")
        .complexity("O(N) where N is the size")
        .args(&[KEY, Arg::value("size", ArgType::Integer)]),
    row(Id::ArtifactWrite, "cairn.write", 4, Flags::WRITE)
        .keys(WRITTEN)
        .summary("Writes bytes into the connection's draft of an artifact.")
        .complexity("O(N) where N is the number of bytes")
        .args(&[KEY, OFFSET, Arg::value("bytes", ArgType::String)]),
    row(Id::ArtifactSeal, "cairn.seal", -2, Flags::WRITE)
        .keys(WRITTEN)
        .summary("Stores the connection's draft as the key's artifact, once it is replicated to a \
               majority.")
        .complexity("O(N) where N is the size")
        .args(&[KEY, NX]),
    row(Id::ArtifactAdopt, "cairn.adopt", -3, Flags::WRITE)
        .acl(Categories::DANGEROUS)
        .keys(WRITTEN)
        .for_tenants(false)
        .summary("Adopts a file on the node's machine as the key's artifact, without copying it.")
        .complexity("O(N) where N is the size")
        .args(&[KEY, Arg::value("path", ArgType::String), NX]),
    row(Id::ArtifactRead, "cairn.read", -4, Flags::READONLY)
        .keys(READ)
        .summary("Returns a byte range of an artifact.")
        .complexity("O(N) where N is the number of bytes")
        .args(&[
            KEY,
            OFFSET,
            Arg::value("count", ArgType::Integer),
            Arg::value("id", ArgType::String).token("ID").optional(),
        ]),
    row(Id::ArtifactStat, "cairn.stat", 2, Flags::READONLY)
        .keys(READ)
        .summary("Returns an artifact's ID, length, checksum and storage tier on this node.")
        .complexity("O(1)")
        .args(&[KEY]),
];
