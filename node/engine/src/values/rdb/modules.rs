//! Module data: RedisJSON's documents, and the names of RediSearch's indexes.
//!
//! ```text
//! value:  id | items | 0       id: a length, with the type's name in 9 x 6 bits and its version in 10
//! item:   1 or 2, a length | 3, f32 | 4, f64 | 5, a string
//! ```
//!
//! A version 4 document is one [CBOR](super::cbor) string, and a version 3 document is one JSON
//! string. In version 2 a count follows the text, then two strings if it is not 0. Version 0 has an
//! item for each value's type, followed by items for its contents.

use std::fmt;

use super::skip::{skip, skip_counted, skip_module};
use super::strings::bytes;
use super::{
    Part, PartVisitor, RdbError, Source, array, cbor, read_length, read_string,
    vector_sets_and_suggestions, write,
};
use crate::values::json::{DEPTH_MAX, Number, escape, print_number};

/// The RDB type of a module value.
pub const KIND: u8 = 7;

/// Opcode for module metadata attached to a key. The metadata precedes the key's type.
pub(super) const KEY_DATA: u8 = 243;

const LETTERS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const JSON: &str = "ReJSON-RL";
const INDEXES: &str = "ft_index0";
/// The type name of RediSearch's spellcheck dictionaries. Their count is written even if it is
/// zero.
const DICTIONARIES: &str = "scdtype00";

/// The encoding version that RedisJSON 8.8 and later write.
const CBOR: u64 = 4;

pub(super) const END: u64 = 0;
pub(super) const STRING: u64 = 5;

/// A module type's name and encoding version.
pub(super) struct ModuleId {
    pub(super) name: String,
    pub(super) version: u64,
}

/// A module's auxiliary data, which belongs to no key.
pub(super) enum AuxData {
    Nothing,
    /// The names of indexes.
    Indexes(Vec<Vec<u8>>),
    Other,
}

pub(super) enum ModuleItem {
    End,
    Integer(u64),
    Float(f64),
    String(Vec<u8>),
}

impl fmt::Display for ModuleId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if self.name == JSON { write!(f, " in version {}", self.version) } else { Ok(()) }
    }
}

impl ModuleId {
    pub(super) fn read(source: &mut impl Source) -> Result<ModuleId, RdbError> {
        let id = read_length(source)?;
        let letter = |at: u32| char::from(LETTERS[(id >> (10 + 6 * at)) as usize & 63]);
        Ok(ModuleId { name: (0..9).rev().map(letter).collect(), version: id & 1023 })
    }

    /// Whether this is RedisJSON's type, in a supported encoding version.
    pub(super) fn is_json(&self) -> bool {
        self.name == JSON && matches!(self.version, 0 | 2 | 3 | CBOR)
    }

    /// Reads a whole document and returns it as JSON text.
    pub(super) fn read_json(&self, source: &mut impl Source) -> Result<Vec<u8>, RdbError> {
        let mut text = Vec::new();
        match self.version {
            0 => read_node(source, 0, &mut text)?,
            CBOR => text = cbor::to_json(&string(source)?)?,
            _ => text = string(source)?,
        }
        skip_module(source)?;
        Ok(text)
    }

    /// Reads a module's auxiliary data to the end.
    pub(super) fn read_data(&self, source: &mut impl Source) -> Result<AuxData, RdbError> {
        let is_counted = matches!(self.name.as_str(), INDEXES | DICTIONARIES);
        let data = match read_item(source)? {
            ModuleItem::End if is_counted => return Ok(AuxData::Nothing),
            ModuleItem::End => return Ok(AuxData::Other),
            ModuleItem::Integer(0) if is_counted => AuxData::Nothing,
            ModuleItem::Integer(_) if self.name == INDEXES => return index_names(source),
            _ => AuxData::Other,
        };
        skip_module(source).map(|()| data)
    }
}

/// Serializes JSON text as a module value, excluding the leading [`KIND`] byte.
#[must_use]
pub fn json(text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len() + 20);
    out.extend_from_slice(write::length(id(JSON, 3)).as_bytes());
    out.push(STRING as u8);
    write::push_string(&mut out, text);
    out.push(END as u8);
    out
}

/// Returns whether the bytes after [`KIND`] are a CBOR document, which needs engine version 4.
pub(crate) fn is_cbor(mut value: &[u8]) -> bool {
    read_length(&mut value) == Ok(id(JSON, CBOR))
}

/// Reads a document and re-encodes it, with its type byte, in the format that all builds read.
pub(super) fn downgrade_json(
    module: &ModuleId,
    source: &mut impl Source,
) -> Result<Vec<u8>, RdbError> {
    Ok([&[KIND][..], &json(&module.read_json(source)?)].concat())
}

/// Skips a key's module metadata: a count, then a four-byte name and items for each module.
pub(super) fn skip_key_data(source: &mut impl Source) -> Result<(), RdbError> {
    skip_counted(source, |source| {
        skip(source, 4)?;
        skip_module(source)
    })
}

pub(super) fn id(name: &str, version: u64) -> u64 {
    let digits = name.bytes().filter_map(|byte| LETTERS.iter().position(|letter| *letter == byte));
    digits.fold(0, |id, digit| id << 6 | digit as u64) << 10 | version
}

/// Reads a module's value, if its type is known.
pub(super) fn read<E: From<RdbError>>(
    source: &mut impl Source,
    each: &mut PartVisitor<'_, E>,
) -> Result<(), E> {
    match ModuleId::read(source) {
        Ok(module) if module.is_json() => each(Part::Json(&module.read_json(source)?)),
        Ok(module) if module.has_entries() => {
            vector_sets_and_suggestions::read(&module, source, each)
        }
        _ => Err(RdbError::Unknown("a module's type").into()),
    }
}

pub(super) fn read_item(source: &mut impl Source) -> Result<ModuleItem, RdbError> {
    Ok(match read_length(source)? {
        END => ModuleItem::End,
        1 | 2 => ModuleItem::Integer(read_length(source)?),
        3 => ModuleItem::Float(f32::from_le_bytes(array(&mut bytes(source, 4)?)?).into()),
        4 => ModuleItem::Float(f64::from_le_bytes(array(&mut bytes(source, 8)?)?)),
        STRING => ModuleItem::String(read_string(source, &mut Vec::new())?.to_vec()),
        _ => return Err(RdbError::Malformed),
    })
}

pub(super) fn string(source: &mut impl Source) -> Result<Vec<u8>, RdbError> {
    if let ModuleItem::String(text) = read_item(source)? {
        Ok(text)
    } else {
        Err(RdbError::Malformed)
    }
}

pub(super) fn integer(source: &mut impl Source) -> Result<u64, RdbError> {
    if let ModuleItem::Integer(value) = read_item(source)? {
        Ok(value)
    } else {
        Err(RdbError::Malformed)
    }
}

/// Converts a version 0 value at nesting depth `depth` to JSON, appending it to `out`.
fn read_node(source: &mut impl Source, depth: usize, out: &mut Vec<u8>) -> Result<(), RdbError> {
    const MEMBER: u64 = 0x80;
    let quoted = |text: Vec<u8>, out: &mut Vec<u8>| {
        out.push(b'"');
        escape(&text, out);
        out.push(b'"');
    };
    match integer(source)? {
        0x01 => out.extend_from_slice(b"null"),
        0x02 => quoted(string(source)?, out),
        0x04 => match read_item(source)? {
            ModuleItem::Float(value) => print_number(Number::Float(value), out),
            _ => return Err(RdbError::Malformed),
        },
        0x08 => print_number(Number::Signed(integer(source)? as i64), out),
        0x10 => out.extend_from_slice(if string(source)? == b"1" { b"true" } else { b"false" }),
        ty @ (0x20 | 0x40) if depth < DEPTH_MAX => {
            let is_object = ty == 0x20;
            out.push(if is_object { b'{' } else { b'[' });
            for at in 0..integer(source)? {
                out.extend((at > 0).then_some(b','));
                if is_object {
                    if integer(source)? != MEMBER {
                        return Err(RdbError::Malformed);
                    }
                    quoted(string(source)?, out);
                    out.push(b':');
                }
                read_node(source, depth + 1, out)?;
            }
            out.push(if is_object { b'}' } else { b']' });
        }
        _ => return Err(RdbError::Malformed),
    }
    Ok(())
}

/// Extracts RediSearch index names heuristically, since the format varies by version. A definition
/// is recognized by its first items: name, flags, field count, a field name and a number. To avoid
/// false matches, items are then skipped up to the float (the score) that follows the key type,
/// `HASH` or `JSON`.
fn index_names(source: &mut impl Source) -> Result<AuxData, RdbError> {
    let (mut names, mut recent, mut is_within) = (Vec::new(), Vec::new(), false);
    let mut has_rule = false;
    loop {
        match read_item(source)? {
            ModuleItem::End if names.is_empty() => return Ok(AuxData::Other),
            ModuleItem::End => return Ok(AuxData::Indexes(names)),
            ModuleItem::String(ty) if is_within && matches!(&ty[..], b"HASH\0" | b"JSON\0") => {
                has_rule = true
            }
            ModuleItem::Float(_) if has_rule => (is_within, has_rule) = (false, false),
            _ if is_within => {}
            chunk => recent.push(chunk),
        }
        use ModuleItem::{Integer, String};
        if let [.., String(name), Integer(_), Integer(1..), String(_), Integer(_)] = &recent[..] {
            names.push(name.strip_suffix(b"\0").unwrap_or(name).to_vec());
            recent.clear();
            is_within = true;
        }
        recent.drain(..recent.len().saturating_sub(4));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::rdb::read_value;

    /// Encodes space-separated items: integers, floats (with a point) and strings, where `~` is a
    /// NUL.
    fn pieces(name: &str, version: u64, text: &str) -> Vec<u8> {
        let mut out = write::length(id(name, version)).as_bytes().to_vec();
        for word in text.split(' ') {
            if let Ok(number) = word.parse::<i64>() {
                out.push(2);
                out.extend_from_slice(write::length(number as u64).as_bytes());
            } else if let Ok(number) = word.parse::<f64>() {
                out.push(4);
                out.extend_from_slice(&number.to_le_bytes());
            } else {
                out.push(5);
                write::push_string(&mut out, word.replace('~', "\0").trim_matches('\'').as_bytes());
            }
        }
        out.push(0);
        out
    }

    fn document(mut value: &[u8]) -> Result<String, RdbError> {
        let mut found = String::new();
        read_value(KIND, &mut value, &mut |part| {
            let Part::Json(text) = part else { panic!("{part:?}") };
            found = String::from_utf8_lossy(text).into_owned();
            Ok(())
        })?;
        assert!(value.is_empty());
        Ok(found)
    }

    #[test]
    fn a_document_is_written_as_redisjson_writes_it() {
        assert_eq!(json(b"[1]"), b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x03[1]\x00");
    }

    #[test]
    fn documents_of_all_known_versions_are_read() {
        let tree = "32 2 128 a\" 64 5 1 16 '1' 16 '0' 8 -3 4 1.5 128 b 2 text";
        let rows = [
            (3, "[1]", Ok("[1]")),
            (2, "[1] 0", Ok("[1]")),
            (2, "[1] 1 index path", Ok("[1]")),
            (0, tree, Ok(r#"{"a\"":[null,true,false,-3,1.5],"b":"text"}"#)),
            (0, "64 9999999999 1", Err(RdbError::Malformed)),
            (0, &format!("{}1", "64 1 ".repeat(100_000)), Err(RdbError::Malformed)),
            (3, "7", Err(RdbError::Malformed)),
            (9, "[1]", Err(RdbError::Unknown("a module's type"))),
        ];
        for (version, text, wanted) in rows {
            assert_eq!(
                document(&pieces(JSON, version, text)),
                wanted.map(str::to_owned),
                "{version}"
            );
        }
    }

    #[test]
    fn index_names_are_extracted() {
        let names = |module: &str, text: &str| {
            let bytes = pieces(module, 25, text);
            let mut source = &bytes[..];
            let data = ModuleId::read(&mut source).unwrap().read_data(&mut source).unwrap();
            assert!(source.is_empty());
            match data {
                AuxData::Nothing => "nothing".to_owned(),
                AuxData::Other => "other".to_owned(),
                AuxData::Indexes(names) => names.join(&b' ').escape_ascii().to_string(),
            }
        };
        // Fields, a rule, stop words, a timeout and aliases.
        let first = "books~ 51 2 title~ 0 1 0 -1 0 1.0 tags~ 1 $.tags~ 8 0 -1 1 , JSON~ 1 book:~ 0 0 0 0 1.0 0 \
                     2 a the 0 1 alias~";
        let second = "users~ 51 1 age~ 0 2 0 -1 HASH~ 1 user:~ 0 0 0 0 1.0 0 0 0";
        assert_eq!(names(INDEXES, &format!("2 {first} {second}")), "books users");
        assert_eq!(names(INDEXES, &format!("2 {second} {first}")), "users books");
        assert_eq!(names(INDEXES, "0"), "nothing");
        assert_eq!(names(INDEXES, "1 unknown"), "other");
        assert_eq!(names(DICTIONARIES, "0"), "nothing");
        assert_eq!(names(DICTIONARIES, "1 words 1 word"), "other");
    }
}
