//! DUMP: a value as bytes, for RESTORE here or at any Redis since 7.0; a hash whose fields have deadlines for
//! Redis since 7.4.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Record, Tree, Type, Value, View};

use crate::base::failure::Outcome;
use crate::keyspace::{ReadContext, Touch};
use crate::rdb::{Crc64, fields, modules, payload, write};
use crate::values::json::Document;
use crate::values::list::List;
use crate::values::members::Members;
use crate::values::stream::{Stream, serial};
use crate::values::zset::ZSet;

const NO_FORM: &str = "ERR an artifact has no form for DUMP: read it with CAIRN.READ";

/// DUMP key
pub(crate) fn dump(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Some(record) = cx.find(&argv[1], Touch::Use)? else {
        w.null();
        return Ok(());
    };
    let value = Dumped::of(&cx.view, &record)?;
    cx.may_take(value.len())?;
    cx.may_copy(record.bytes())?;
    let value = value.ready()?;
    // The reply says first how long it is.
    let mut bytes = 1;
    value.each_piece(&mut |piece| {
        bytes += match piece {
            Piece::Short(bytes) => bytes.len() as u64,
            Piece::Long(value) => value.len(),
        };
        Ok(())
    })?;
    w.bulk_header(bytes as usize + payload::FOOTER_BYTES);
    let mut sum = Crc64::default();
    let mut put = |bytes: &[u8]| {
        sum.add(bytes);
        w.raw(bytes);
    };
    put(&[value.kind()]);
    value.each_piece(&mut |piece| match piece {
        Piece::Short(bytes) => {
            put(bytes);
            Ok(())
        }
        Piece::Long(value) => value.read(0..value.len(), &mut put),
    })?;
    w.raw(&payload::footer(sum, value.version()));
    w.end_bulk();
    Ok(())
}

/// What a value is made of, as it stands behind its kind.
pub(crate) enum Piece<'p> {
    Short(&'p [u8]),
    /// It may lie in pieces of its own.
    Long(Value<'p>),
}

pub(crate) type EachPiece<'e> = dyn FnMut(Piece<'_>) -> cairn_store::Result<()> + 'e;

/// A value that is written down.
pub(crate) enum Dumped<'a> {
    String(Value<'a>),
    List(List<'a>),
    Set(Members<'a>),
    Hash(Members<'a>),
    /// One with deadlines, and the earliest of these.
    Expiring(Tree<'a>, u64),
    ZSet(ZSet<'a>),
    Stream(Stream<'a>),
    Json(Document<'a>),
    /// A stream or a document, once it has been written, with its kind.
    Ready(u8, Vec<u8>),
}

impl<'a> Dumped<'a> {
    pub(crate) fn of(view: &View<'a>, record: &Record<'a>) -> Outcome<Dumped<'a>> {
        if let Some(tree) = view.tree(record)
            && let Some(earliest_ms) = tree.next_deadline()?
        {
            return Ok(Dumped::Expiring(tree, earliest_ms));
        }
        Ok(match record.ty() {
            Type::String => Dumped::String(record.value()),
            Type::List => Dumped::List(List::of(view, record)?),
            Type::Set => Dumped::Set(Members::of(view, record, Type::Set)?),
            Type::Hash => Dumped::Hash(Members::of(view, record, Type::Hash)?),
            Type::ZSet => Dumped::ZSet(ZSet::of(view, record)?),
            Type::Stream => Dumped::Stream(Stream::of(view, record)?),
            Type::Json => Dumped::Json(Document::open(view, record)?.ok_or(WireError::WrongType)?),
            Type::Artifact => return Err(WireError::Static(NO_FORM).into()),
        })
    }

    /// The version of Redis's format that has it.
    pub(crate) fn version(&self) -> u16 {
        if matches!(self, Dumped::Expiring(..)) { fields::VERSION } else { payload::VERSION }
    }

    /// Elements.
    fn len(&self) -> u64 {
        match self {
            Dumped::String(_) => 1,
            Dumped::List(list) => list.len(),
            Dumped::Set(members) | Dumped::Hash(members) => members.len(),
            Dumped::Expiring(tree, _) => tree.len(),
            Dumped::ZSet(set) => set.len(),
            Dumped::Stream(stream) => stream.len(),
            Dumped::Json(_) | Dumped::Ready(..) => 1,
        }
    }

    /// What stands before it.
    pub(crate) fn kind(&self) -> u8 {
        match self {
            Dumped::String(_) => write::STRING,
            Dumped::List(_) => write::LIST,
            Dumped::Set(_) => write::SET,
            Dumped::Hash(_) => write::HASH,
            Dumped::Expiring(..) => fields::KIND,
            Dumped::ZSet(_) => write::ZSET,
            Dumped::Stream(_) => write::STREAM,
            Dumped::Json(_) => modules::KIND,
            Dumped::Ready(kind, _) => *kind,
        }
    }

    /// The same, of which the pieces can be shown again at no cost: those of a stream or a document are made for it.
    pub(crate) fn ready(self) -> Outcome<Dumped<'a>> {
        match self {
            Dumped::Stream(stream) => Ok(Dumped::Ready(write::STREAM, serial::written(&stream)?)),
            Dumped::Json(document) => {
                Ok(Dumped::Ready(modules::KIND, modules::json(&document.text()?)))
            }
            other => Ok(other),
        }
    }

    /// Shows all that stands between kind and footer.
    pub(crate) fn each_piece(&self, each: &mut EachPiece<'_>) -> Outcome {
        if let Dumped::Expiring(_, earliest_ms) = self {
            each(Piece::Short(&earliest_ms.to_le_bytes()))?;
        }
        if !matches!(
            self,
            Dumped::String(_) | Dumped::Stream(_) | Dumped::Json(_) | Dumped::Ready(..)
        ) {
            each(Piece::Short(write::length(self.len()).as_bytes()))?;
        }
        match self {
            Dumped::Stream(stream) => Ok(each(Piece::Short(&serial::written(stream)?))?),
            Dumped::Json(document) => Ok(each(Piece::Short(&modules::json(&document.text()?)))?),
            Dumped::Ready(_, bytes) => Ok(each(Piece::Short(bytes))?),
            Dumped::String(value) => {
                let done = match value.as_inline().and_then(write::integer) {
                    Some(integer) => each(Piece::Short(integer.as_bytes())),
                    None => string(*value, each),
                };
                Ok(done?)
            }
            Dumped::List(list) => {
                list.walk(0, false, &mut |_, element| string(element, each).map(|()| true))
            }
            Dumped::Set(members) => {
                members.for_each(&mut |name, _| string(Value::Inline(name), each).map(|()| true))
            }
            Dumped::Hash(fields) => fields.for_each(&mut |name, value| {
                string(Value::Inline(name), each)?;
                string(value, each).map(|()| true)
            }),
            Dumped::Expiring(tree, earliest_ms) => Ok(tree.for_each_as_listed(&mut |field| {
                each(Piece::Short(fields::time(field.deadline_ms(), *earliest_ms).as_bytes()))?;
                string(Value::Inline(&field.key()?), each)?;
                string(field.value(), each).map(|()| true)
            })?),
            Dumped::ZSet(set) => set.for_each(&mut |name, score| {
                string(Value::Inline(name), each)?;
                each(Piece::Short(&score.to_le_bytes()))?;
                Ok(true)
            }),
        }
    }
}

fn string(value: Value<'_>, each: &mut EachPiece<'_>) -> cairn_store::Result<()> {
    each(Piece::Short(write::length(value.len()).as_bytes()))?;
    each(Piece::Long(value))
}

#[cfg(test)]
mod tests {
    use crate::commands::test::Bench;

    #[test]
    fn the_bytes_are_those_of_the_format() {
        let mut bench = Bench::new();
        bench.check(&[
            ("SET n 10", "+OK"),
            ("SET s abc", "+OK"),
            ("RPUSH l a 12", ":2"),
            ("ZADD z 1.5 m", ":1"),
            ("HSET h f v", ":1"),
            ("DUMP none", "$-1"),
        ]);
        let mut body = |key: &[u8]| {
            let reply = bench.run(&[b"DUMP", key]);
            let start = reply.iter().position(|&byte| byte == b'\n').unwrap() + 1;
            reply[start..reply.len() - 10].to_vec()
        };
        // The example of the documentation, by a newer version.
        assert_eq!(body(b"n"), b"\x00\xc0\x0a\x0a\x00");
        assert_eq!(body(b"s"), b"\x00\x03abc\x0a\x00");
        assert_eq!(body(b"l"), b"\x01\x02\x01a\x0212\x0a\x00");
        assert_eq!(body(b"z"), b"\x05\x01\x01m\x00\x00\x00\x00\x00\x00\xf8\x3f\x0a\x00");
        assert_eq!(body(b"h"), b"\x04\x01\x01f\x01v\x0a\x00");
    }

    #[test]
    fn what_is_long_is_put_off() {
        let mut bench = Bench::new();
        bench.run(&[b"SET", b"s", &vec![b'v'; 300_000]]);
        bench.run(&[b"RPUSH", b"l", &vec![b'v'; 300_000]]);
        bench.run(&[b"RPUSH", b"short", &vec![b'v'; 3000]]);
        assert!(bench.defers("DUMP s") && bench.defers("DUMP l") && !bench.defers("DUMP short"));
    }
}
