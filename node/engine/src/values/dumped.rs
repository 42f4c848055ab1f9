//! A value in Redis's form, as DUMP, an RDB file and a move between shards have it.

use cairn_store::{Record, Tree, Value, View};

use super::module::vector_set::VectorSet;
use super::rdb::{Target, fields, graph, newer, payload, write};
use super::stream::serial::{self, Written};
use super::typed::{EachPiece, Piece, Typed, string};
use crate::base::failure::Outcome;

pub(crate) enum Dumped<'a> {
    /// With its kind.
    Stored(u8, Typed<'a>),
    /// A hash with deadlines, and the earliest of these.
    Expiring(Tree<'a>, u64),
    /// Its kind, and all that follows.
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

    /// The version of Redis's format that has it.
    pub(crate) fn version(&self) -> u16 {
        match self.kind() {
            fields::KIND => fields::VERSION,
            newer::STREAM_WITH_RETURNS => newer::WITH_RETURNS,
            _ => payload::VERSION,
        }
    }

    /// Elements.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Dumped::Stored(_, value) => value.len(),
            Dumped::Expiring(tree, _) => tree.len(),
            Dumped::Ready(..) => 1,
        }
    }

    /// What stands before it.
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

    /// The same with the graph without which Redis refuses a vector set.
    pub(crate) fn with_graph(self) -> Outcome<Dumped<'a>> {
        let (Some(set), kind) = (self.vectors(), self.kind()) else { return Ok(self) };
        Ok(graph::written(&set)?.map_or(self, |bytes| Dumped::Ready(kind, bytes)))
    }

    /// The same for another server, and whether only that one can read it.
    pub(crate) fn for_target(self, target: Target) -> Outcome<(Dumped<'a>, bool)> {
        let Dumped::Stored(_, Typed::Stream(stream)) = &self else { return Ok((self, false)) };
        let Written { kind, bytes, is_specific } = serial::written(stream, target)?;
        Ok((Dumped::Ready(kind, bytes), is_specific))
    }

    /// The same, of which the pieces can be shown again at no cost.
    pub(crate) fn ready(self) -> Outcome<Dumped<'a>> {
        let Dumped::Stored(kind, value) = &self else { return Ok(self) };
        let kind = *kind;
        Ok(value.written_whole()?.map_or(self, |bytes| Dumped::Ready(kind, bytes)))
    }

    /// Shows all that stands between kind and footer.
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
