//! A value of any type, with the per-type dispatch for opening, counting, comparing and RDB
//! serialization.

use cairn_protocol::WireError;
use cairn_store::{Record, Type, Value, View};

use super::equal::{same_bytes, same_lists, same_members, same_nodes, same_scores, same_streams};
use super::json::Document;
use super::list::List;
use super::members::Members;
use super::module::Module;
use super::rdb::{Target, entries, modules, write};
use super::stream::{Stream, serial};
use super::zset::ZSet;
use crate::base::failure::{Failure, Outcome};

pub(crate) enum Typed<'a> {
    String(Value<'a>),
    List(List<'a>),
    Set(Members<'a>),
    ZSet(ZSet<'a>),
    Hash(Members<'a>),
    Stream(Stream<'a>),
    Json(Document<'a>),
    /// The artifact's descriptor.
    Artifact(Value<'a>),
    Module(Module<'a>),
}

impl<'a> Typed<'a> {
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<Typed<'a>> {
        Ok(match record.ty() {
            Type::String => Typed::String(record.value()),
            Type::List => Typed::List(List::of(view, record)?),
            Type::Set => Typed::Set(Members::of(view, record, Type::Set)?),
            Type::ZSet => Typed::ZSet(ZSet::of(view, record)?),
            Type::Hash => Typed::Hash(Members::of(view, record, Type::Hash)?),
            Type::Stream => Typed::Stream(Stream::of(view, record)?),
            Type::Json => Typed::Json(Document::open(view, record)?.ok_or(WireError::WrongType)?),
            Type::Artifact => Typed::Artifact(record.value()),
            Type::Module => Typed::Module(Module::of(view, record)?),
        })
    }

    /// Returns the number of elements.
    pub(crate) fn len(&self) -> u64 {
        match self {
            Typed::String(_) | Typed::Json(_) | Typed::Artifact(_) => 1,
            Typed::List(list) => list.len(),
            Typed::Set(members) | Typed::Hash(members) => members.len(),
            Typed::ZSet(set) => set.len(),
            Typed::Stream(stream) => stream.len(),
            Typed::Module(value) => value.len(),
        }
    }

    /// Compares with another record of the same type.
    fn equals(&self, view: &View<'a>, other: &Record<'a>) -> Outcome<bool> {
        Ok(match self {
            Typed::String(own) | Typed::Artifact(own) => same_bytes(*own, other.value())?,
            Typed::List(own) => same_lists(own, &List::of(view, other)?)?,
            Typed::Set(own) | Typed::Hash(own) => {
                same_members(own, &Members::of(view, other, other.ty())?)?
            }
            Typed::ZSet(own) => same_scores(own, &ZSet::of(view, other)?)?,
            Typed::Stream(own) => same_streams(own, &Stream::of(view, other)?)?,
            Typed::Module(own) => own.equals(&Module::of(view, other)?)?,
            Typed::Json(own) => match Document::open(view, other)? {
                Some(other) => same_nodes(&own.root()?, &other.root()?)?,
                None => false,
            },
        })
    }

    /// Returns the RDB type byte.
    pub(super) fn kind(&self) -> Outcome<u8> {
        Ok(match self {
            Typed::String(_) => write::STRING,
            Typed::List(_) => write::LIST,
            Typed::Set(_) => write::SET,
            Typed::ZSet(_) => write::ZSET,
            Typed::Hash(_) => write::HASH,
            Typed::Stream(_) => write::STREAM,
            Typed::Json(_) | Typed::Module(_) => modules::KIND,
            Typed::Artifact(_) => return Err(no_form()),
        })
    }

    /// Returns the whole RDB body, for types that cannot be streamed.
    pub(super) fn written_whole(&self) -> Outcome<Option<Vec<u8>>> {
        Ok(match self {
            Typed::Stream(stream) => Some(serial::written(stream, Target::Older)?.bytes),
            Typed::Json(document) => Some(modules::json(&document.text()?)),
            _ => None,
        })
    }

    /// Calls `each` with the chunks of the RDB body.
    pub(super) fn each_piece(&self, each: &mut EachPiece<'_>) -> Outcome {
        let len = write::length(self.len());
        match self {
            Typed::String(value) => Ok(match value.as_inline().and_then(write::integer) {
                Some(integer) => each(Piece::Short(integer.as_bytes())),
                None => string(*value, each),
            }?),
            Typed::List(list) => {
                each(Piece::Short(len.as_bytes()))?;
                list.walk(0, false, &mut |_, element| string(element, each).map(|()| true))
            }
            Typed::Set(members) => {
                each(Piece::Short(len.as_bytes()))?;
                members.for_each(&mut |name, _| string(Value::Inline(name), each).map(|()| true))
            }
            Typed::ZSet(set) => {
                each(Piece::Short(len.as_bytes()))?;
                set.for_each(&mut |name, score| {
                    string(Value::Inline(name), each)?;
                    each(Piece::Short(&score.to_le_bytes()))?;
                    Ok(true)
                })
            }
            Typed::Hash(fields) => {
                each(Piece::Short(len.as_bytes()))?;
                fields.for_each(&mut |name, value| {
                    string(Value::Inline(name), each)?;
                    string(value, each).map(|()| true)
                })
            }
            Typed::Module(value) => {
                Ok(entries::write(value, &mut |bytes| each(Piece::Short(bytes)))?)
            }
            _ => Ok(each(Piece::Short(&self.written_whole()?.ok_or_else(no_form)?))?),
        }
    }
}

fn no_form() -> Failure {
    Failure::reply("ERR an artifact has no form for DUMP: read it with CAIRN.READ")
}

/// Returns whether two records have the same type and value, ignoring their keys and TTLs.
pub(crate) fn same_value<'a>(view: &View<'a>, a: &Record<'a>, b: &Record<'a>) -> Outcome<bool> {
    let is_alike = a.value().as_inline().is_some_and(|bytes| Some(bytes) == b.value().as_inline());
    Ok(a.ty() == b.ty()
        && (is_alike || a.offset() == b.offset() || Typed::of(view, a)?.equals(view, b)?))
}

/// A chunk of a value's RDB body.
pub(crate) enum Piece<'p> {
    Short(&'p [u8]),
    /// A stored value, which may not be contiguous.
    Long(Value<'p>),
}

pub(crate) type EachPiece<'e> = dyn FnMut(Piece<'_>) -> cairn_store::Result<()> + 'e;

pub(super) fn string(value: Value<'_>, each: &mut EachPiece<'_>) -> cairn_store::Result<()> {
    each(Piece::Short(write::length(value.len()).as_bytes()))?;
    each(Piece::Long(value))
}
