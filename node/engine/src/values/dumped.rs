//! A value in RDB serialization, as used by DUMP, RDB files and key migration.

use cairn_store::{Record, Tree, Value, View};

use super::module::vector_set::VectorSet;
use super::rdb::{Target, fields, graph, newer, payload, write};
use super::stream::serial::{self, Written};
use super::typed::{EachPiece, Piece, Typed, string};
use crate::base::failure::Outcome;

pub(crate) enum Dumped<'a> {
    /// The RDB type and the stored value.
    Stored(u8, Typed<'a>),
    /// A hash with field TTLs, and its earliest expiry time.
    Expiring(Tree<'a>, u64),
    /// The RDB type and the serialized body.
    Ready(u8, Vec<u8>),
}

impl<'a> Dumped<'a> {
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<Dumped<'a>> {
        if let Some(tree) = view.tree(record)
            && let Some(earliest_ms) = tree.next_deadline()?
        {
            return Ok(Dumped::Expiring(tree, earliest_ms));
        }
        let value = Typed::of(view, record)?;
        Ok(Dumped::Stored(value.kind()?, value))
    }

    /// Returns the RDB version that the value requires.
    pub(crate) fn version(&self) -> u16 {
        match self.kind() {
            fields::KIND => fields::VERSION,
            newer::STREAM_WITH_RETURNS => newer::WITH_RETURNS,
            _ => payload::VERSION,
        }
    }

    /// Returns the number of elements.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Dumped::Stored(_, value) => value.len(),
            Dumped::Expiring(tree, _) => tree.len(),
            Dumped::Ready(..) => 1,
        }
    }

    /// Returns the RDB type byte.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Dumped::Stored(kind, _) | Dumped::Ready(kind, _) => *kind,
            Dumped::Expiring(..) => fields::KIND,
        }
    }

    /// The value, if it is a vector set.
    pub(crate) fn vectors(&self) -> Option<VectorSet<'a>> {
        if let Dumped::Stored(_, Typed::Module(value)) = self { value.vectors().ok() } else { None }
    }

    /// Adds the HNSW graph that Redis requires in a vector set.
    pub(crate) fn with_graph(self) -> Outcome<Dumped<'a>> {
        let (Some(set), kind) = (self.vectors(), self.kind()) else { return Ok(self) };
        Ok(graph::written(&set)?.map_or(self, |bytes| Dumped::Ready(kind, bytes)))
    }

    /// Serializes a stream for `target`. Also returns whether only that target can read it.
    pub(crate) fn for_target(self, target: Target) -> Outcome<(Dumped<'a>, bool)> {
        let Dumped::Stored(_, Typed::Stream(stream)) = &self else { return Ok((self, false)) };
        let Written { kind, bytes, is_specific } = serial::written(stream, target)?;
        Ok((Dumped::Ready(kind, bytes), is_specific))
    }

    /// Serializes the value now if it cannot be streamed, so that repeated passes are cheap.
    pub(crate) fn ready(self) -> Outcome<Dumped<'a>> {
        let Dumped::Stored(kind, value) = &self else { return Ok(self) };
        let kind = *kind;
        Ok(value.written_whole()?.map_or(self, |bytes| Dumped::Ready(kind, bytes)))
    }

    /// Calls `each` with the chunks of the body, between the type byte and the footer.
    pub(crate) fn each_piece(&self, each: &mut EachPiece<'_>) -> Outcome {
        match self {
            Dumped::Stored(_, value) => value.each_piece(each),
            Dumped::Ready(_, bytes) => Ok(each(Piece::Short(bytes))?),
            Dumped::Expiring(tree, earliest_ms) => {
                each(Piece::Short(&earliest_ms.to_le_bytes()))?;
                each(Piece::Short(write::length(tree.len()).as_bytes()))?;
                Ok(tree.for_each_as_listed(&mut |field| {
                    each(Piece::Short(fields::time(field.deadline_ms(), *earliest_ms).as_bytes()))?;
                    string(Value::Inline(&field.key()?), each)?;
                    string(field.value(), each).map(|()| true)
                })?)
            }
        }
    }
}
