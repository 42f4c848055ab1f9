//! A value of any type, with the per-type dispatch for opening, counting, comparing and RDB
//! serialization.

use cairn_protocol::WireError;
use cairn_store::{Record, Type, Value, View};

use super::equal::{same_bytes, same_lists, same_members, same_nodes, same_scores, same_streams};
use super::hashes_and_sets::Members;
use super::json::Document;
use super::list::List;
use super::module::ModuleValue;
use super::rdb::{Target, modules, vector_sets_and_suggestions, write};
use super::stream::{Stream, rdb_format};
use super::zset::ZSet;
use crate::base::failure::{Failure, Outcome};

pub(crate) enum TypedValue<'a> {
    String(Value<'a>),
    List(List<'a>),
    Set(Members<'a>),
    ZSet(ZSet<'a>),
    Hash(Members<'a>),
    Stream(Stream<'a>),
    Json(Document<'a>),
    /// The artifact's descriptor.
    Artifact(Value<'a>),
    Module(ModuleValue<'a>),
}

impl<'a> TypedValue<'a> {
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<TypedValue<'a>> {
        Ok(match record.ty() {
            Type::String => TypedValue::String(record.value()),
            Type::List => TypedValue::List(List::of(view, record)?),
            Type::Set => TypedValue::Set(Members::of(view, record, Type::Set)?),
            Type::ZSet => TypedValue::ZSet(ZSet::of(view, record)?),
            Type::Hash => TypedValue::Hash(Members::of(view, record, Type::Hash)?),
            Type::Stream => TypedValue::Stream(Stream::of(view, record)?),
            Type::Json => {
                TypedValue::Json(Document::open(view, record)?.ok_or(WireError::WrongType)?)
            }
            Type::Artifact => TypedValue::Artifact(record.value()),
            Type::Module => TypedValue::Module(ModuleValue::of(view, record)?),
        })
    }

    /// Returns the number of elements.
    pub(crate) fn len(&self) -> u64 {
        match self {
            TypedValue::String(_) | TypedValue::Json(_) | TypedValue::Artifact(_) => 1,
            TypedValue::List(list) => list.len(),
            TypedValue::Set(members) | TypedValue::Hash(members) => members.len(),
            TypedValue::ZSet(set) => set.len(),
            TypedValue::Stream(stream) => stream.len(),
            TypedValue::Module(value) => value.len(),
        }
    }

    /// Compares with another record of the same type.
    fn equals(&self, view: &View<'a>, other: &Record<'a>) -> Outcome<bool> {
        Ok(match self {
            TypedValue::String(own) | TypedValue::Artifact(own) => same_bytes(*own, other.value())?,
            TypedValue::List(own) => same_lists(own, &List::of(view, other)?)?,
            TypedValue::Set(own) | TypedValue::Hash(own) => {
                same_members(own, &Members::of(view, other, other.ty())?)?
            }
            TypedValue::ZSet(own) => same_scores(own, &ZSet::of(view, other)?)?,
            TypedValue::Stream(own) => same_streams(own, &Stream::of(view, other)?)?,
            TypedValue::Module(own) => own.equals(&ModuleValue::of(view, other)?)?,
            TypedValue::Json(own) => match Document::open(view, other)? {
                Some(other) => same_nodes(&own.root()?, &other.root()?)?,
                None => false,
            },
        })
    }

    /// Returns the RDB type byte.
    pub(super) fn kind(&self) -> Outcome<u8> {
        Ok(match self {
            TypedValue::String(_) => write::STRING,
            TypedValue::List(_) => write::LIST,
            TypedValue::Set(_) => write::SET,
            TypedValue::ZSet(_) => write::ZSET,
            TypedValue::Hash(_) => write::HASH,
            TypedValue::Stream(_) => write::STREAM,
            TypedValue::Json(_) | TypedValue::Module(_) => modules::KIND,
            TypedValue::Artifact(_) => return Err(not_dumpable()),
        })
    }

    /// Returns the whole RDB body, for types that cannot be streamed.
    pub(super) fn serialize_whole(&self) -> Outcome<Option<Vec<u8>>> {
        Ok(match self {
            TypedValue::Stream(stream) => {
                Some(rdb_format::serialize_stream(stream, Target::Older)?.with_appendix())
            }
            TypedValue::Json(document) => Some(modules::json(&document.text()?)),
            _ => None,
        })
    }

    /// Calls `each` with the chunks of the RDB body.
    pub(super) fn for_each_chunk(&self, each: &mut ChunkVisitor<'_>) -> Outcome {
        let len = write::length(self.len());
        match self {
            TypedValue::String(value) => Ok(match value.as_inline().and_then(write::integer) {
                Some(integer) => each(RdbChunk::Short(integer.as_bytes())),
                None => string(*value, each),
            }?),
            TypedValue::List(list) => {
                each(RdbChunk::Short(len.as_bytes()))?;
                list.walk(0, false, &mut |_, element| string(element, each).map(|()| true))
            }
            TypedValue::Set(members) => {
                each(RdbChunk::Short(len.as_bytes()))?;
                members.for_each(&mut |name, _| string(Value::Inline(name), each).map(|()| true))
            }
            TypedValue::ZSet(set) => {
                each(RdbChunk::Short(len.as_bytes()))?;
                set.for_each(&mut |name, score| {
                    string(Value::Inline(name), each)?;
                    each(RdbChunk::Short(&score.to_le_bytes()))?;
                    Ok(true)
                })
            }
            TypedValue::Hash(fields) => {
                each(RdbChunk::Short(len.as_bytes()))?;
                fields.for_each(&mut |name, value| {
                    string(Value::Inline(name), each)?;
                    string(value, each).map(|()| true)
                })
            }
            TypedValue::Module(value) => {
                Ok(vector_sets_and_suggestions::write(value, &mut |bytes| {
                    each(RdbChunk::Short(bytes))
                })?)
            }
            _ => Ok(each(RdbChunk::Short(&self.serialize_whole()?.ok_or_else(not_dumpable)?))?),
        }
    }
}

fn not_dumpable() -> Failure {
    Failure::reply("ERR an artifact cannot be serialized by DUMP: read it with CAIRN.READ")
}

/// Returns whether two records have the same type and value, ignoring their keys and TTLs.
pub(crate) fn same_value<'a>(view: &View<'a>, a: &Record<'a>, b: &Record<'a>) -> Outcome<bool> {
    let is_identical =
        a.value().as_inline().is_some_and(|bytes| Some(bytes) == b.value().as_inline());
    Ok(a.ty() == b.ty()
        && (is_identical
            || a.offset() == b.offset()
            || TypedValue::of(view, a)?.equals(view, b)?))
}

/// A chunk of a value's RDB body.
pub(crate) enum RdbChunk<'p> {
    Short(&'p [u8]),
    /// A stored value, which may not be contiguous.
    Long(Value<'p>),
}

pub(crate) type ChunkVisitor<'e> = dyn FnMut(RdbChunk<'_>) -> cairn_store::Result<()> + 'e;

pub(super) fn string(value: Value<'_>, each: &mut ChunkVisitor<'_>) -> cairn_store::Result<()> {
    each(RdbChunk::Short(write::length(value.len()).as_bytes()))?;
    each(RdbChunk::Long(value))
}
