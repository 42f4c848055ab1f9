//! Single-pass parser from JSON text (RFC 8259) to the binary encoding.

use std::collections::BTreeMap;
use std::ops::Range;

use cairn_protocol::WireError;

use super::binary_encoding::{self, HEADER_BYTES_MAX, Header, Number};
use super::packed_arrays::{self, COUNT_MAX, PackedType, Precision};
use super::{BYTES_MAX, DEPTH_MAX, RESTORED_BYTES_MAX, escape, too_deep, too_long};
use crate::base::failure::{Failure, Outcome};

/// Up to this many members, duplicate names are found by pairwise comparison instead of sorting.
const FEW_MEMBERS: usize = 16;

/// A JSON value in the binary encoding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EncodedValue {
    pub(crate) bytes: Vec<u8>,
    /// Nesting depth.
    pub(super) depth: usize,
}

impl EncodedValue {
    /// Concatenates values, as in an array's body.
    pub(crate) fn joined(
        values: impl Iterator<Item = Outcome<EncodedValue>>,
    ) -> Outcome<EncodedValue> {
        let mut all = EncodedValue { bytes: Vec::new(), depth: 0 };
        for value in values {
            let EncodedValue { bytes, depth } = value?;
            if all.bytes.len() + bytes.len() > BYTES_MAX {
                return Err(too_long());
            }
            all.bytes.extend_from_slice(&bytes);
            all.depth = all.depth.max(depth);
        }
        Ok(all)
    }
}

/// Parses JSON text. With a `precision`, numeric arrays are rounded to it.
pub(crate) fn parse(text: &[u8], precision: Option<Precision>) -> Outcome<EncodedValue> {
    parse_up_to(text, precision, BYTES_MAX)
}

/// Parses the text of a dumped document, with a higher size limit.
pub(crate) fn parse_restored(text: &[u8]) -> Outcome<EncodedValue> {
    parse_up_to(text, None, RESTORED_BYTES_MAX)
}

fn parse_up_to(
    text: &[u8],
    precision: Option<Precision>,
    bytes_max: usize,
) -> Outcome<EncodedValue> {
    let Ok(text) = str::from_utf8(text) else {
        return Err(Failure::reply("ERR the JSON text is not valid UTF-8"));
    };
    let mut parser = Parser {
        text,
        at: 0,
        out: Vec::with_capacity(text.len().min(bytes_max) + 32),
        bytes_max,
        deepest: 0,
        precision,
        names: Vec::new(),
        numbers: Vec::new(),
    };
    parser.value(0)?;
    match parser.next() {
        Some(_) => Err(parser.syntax_error("trailing characters")),
        None => Ok(EncodedValue { bytes: parser.out, depth: parser.deepest }),
    }
}

struct Parser<'t> {
    text: &'t str,
    at: usize,
    out: Vec<u8>,
    bytes_max: usize,
    deepest: usize,
    precision: Option<Precision>,
    /// Ranges in `out` of the open objects' member names, including their headers.
    names: Vec<Range<u32>>,
    numbers: Vec<Number>,
}

impl<'t> Parser<'t> {
    #[inline]
    fn rest(&self) -> &'t [u8] {
        &self.text.as_bytes()[self.at..]
    }

    #[inline]
    fn peek(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    /// Skips whitespace and peeks at the next byte.
    #[inline]
    fn next(&mut self) -> Option<u8> {
        while let Some(b' ' | b'\n' | b'\r' | b'\t') = self.peek() {
            self.at += 1;
        }
        self.peek()
    }

    #[inline]
    fn takes(&mut self, byte: u8) -> bool {
        let exists = self.next() == Some(byte);
        self.at += usize::from(exists);
        exists
    }

    #[cold]
    fn syntax_error(&self, what: &str) -> Failure {
        let before = &self.text.as_bytes()[..self.at];
        let line = 1 + memchr::memchr_iter(b'\n', before).count();
        let column = self.at + 1 - memchr::memrchr(b'\n', before).map_or(0, |at| at + 1);
        let what = if self.peek().is_none() { "the JSON text ends too soon" } else { what };
        WireError::Custom(format!("ERR {what} at line {line} column {column}")).into()
    }

    /// Parses a value at nesting depth `depth`.
    fn value(&mut self, depth: usize) -> Outcome {
        match self.next() {
            Some(b'"') => self.string()?,
            Some(b'-' | b'0'..=b'9') => Header::Number(self.number()?).write(&mut self.out),
            Some(b'{' | b'[') if depth == DEPTH_MAX => return Err(too_deep()),
            Some(b'{') => self.object(depth + 1)?,
            Some(b'[') => self.array(depth + 1)?,
            Some(b't') => self.word("true", binary_encoding::TRUE)?,
            Some(b'f') => self.word("false", binary_encoding::FALSE)?,
            Some(b'n') => self.word("null", binary_encoding::NULL)?,
            _ => return Err(self.syntax_error("expected value")),
        }
        if self.out.len() > self.bytes_max { Err(too_long()) } else { Ok(()) }
    }

    fn word(&mut self, word: &str, tag: u8) -> Outcome {
        if !self.rest().starts_with(word.as_bytes()) {
            return Err(self.syntax_error("expected value"));
        }
        self.at += word.len();
        self.out.push(tag);
        Ok(())
    }

    #[inline]
    fn string(&mut self) -> Outcome {
        self.at += 1;
        let rest = self.rest();
        let len = escape::plain_len(rest);
        if rest.get(len) != Some(&b'"') {
            return self.escaped_string();
        }
        binary_encoding::write_string(&rest[..len], &mut self.out);
        self.at += len + 1;
        Ok(())
    }

    fn escaped_string(&mut self) -> Outcome {
        const ROOM: usize = 5;
        let start = binary_encoding::begin(ROOM, &mut self.out);
        loop {
            let plain = &self.rest()[..escape::plain_len(self.rest())];
            self.out.extend_from_slice(plain);
            self.at += plain.len();
            match self.peek() {
                Some(b'"') => break,
                Some(b'\\') => {
                    let escape = escape::read_escape(&self.rest()[1..]);
                    let (character, len) =
                        escape.ok_or_else(|| self.syntax_error("invalid escape"))?;
                    escape::push_char(character, &mut self.out);
                    self.at += 1 + len;
                }
                _ => return Err(self.syntax_error("control character in a string")),
            }
        }
        self.at += 1;
        let bytes = (self.out.len() - start - ROOM) as u32;
        binary_encoding::end(start, ROOM, Header::String { bytes }, &mut self.out);
        Ok(())
    }

    /// Consumes one or more digits.
    #[inline]
    fn digits(&mut self) -> Outcome<&'t [u8]> {
        let rest = self.rest();
        let len = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        self.at += len;
        if len == 0 { Err(self.syntax_error("invalid number")) } else { Ok(&rest[..len]) }
    }

    fn number(&mut self) -> Outcome<Number> {
        let (start, is_negative) = (self.at, self.peek() == Some(b'-'));
        self.at += usize::from(is_negative);
        let digits = self.digits()?;
        if digits.len() > 1 && digits[0] == b'0' {
            self.at = start;
            return Err(self.syntax_error("invalid number"));
        }
        let whole_end = self.at;
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits()?;
        }
        if let Some(b'e' | b'E') = self.peek() {
            self.at += 1;
            self.at += usize::from(matches!(self.peek(), Some(b'+' | b'-')));
            self.digits()?;
        }
        if self.at == whole_end
            && let Some(integer) = integer(digits, is_negative)
        {
            return Ok(integer);
        }
        match self.text[start..self.at].parse::<f64>() {
            Ok(value) if value.is_finite() => Ok(Number::Float(value)),
            _ => {
                self.at = start;
                Err(self.syntax_error("number out of range"))
            }
        }
    }

    /// Consumes a comma and returns `true`, or the closing bracket and returns `false`.
    #[inline]
    fn has_more(&mut self, closing: u8, expected: &str) -> Outcome<bool> {
        if self.takes(b',') {
            return Ok(true);
        }
        if self.takes(closing) { Ok(false) } else { Err(self.syntax_error(expected)) }
    }

    /// Consumes an opening bracket, and returns the container's offset in `out`.
    fn open(&mut self, depth: usize) -> usize {
        self.at += 1;
        self.deepest = self.deepest.max(depth);
        binary_encoding::begin(HEADER_BYTES_MAX, &mut self.out)
    }

    fn array(&mut self, depth: usize) -> Outcome {
        let start = self.open(depth);
        let (mut count, mut has_more) = (0, !self.takes(b']'));
        while has_more {
            self.value(depth)?;
            count += 1;
            has_more = self.has_more(b']', "expected `,` or `]`")?;
        }
        let body = start + HEADER_BYTES_MAX;
        let may_pack = count > 0 && (count <= COUNT_MAX || self.precision.is_some());
        if may_pack && packed_arrays::read_numbers(&self.out[body..], &mut self.numbers) {
            let pack = match self.precision {
                Some(Precision(pack)) => self.round(pack, body)?,
                None => PackedType::narrowest_for(&self.numbers),
            };
            if let Some(pack) = pack {
                self.out.truncate(start);
                pack.write(&self.numbers, &mut self.out);
                return Ok(());
            }
        }
        let head = Header::Array { bytes: (self.out.len() - body) as u32, count: count as u32 };
        binary_encoding::end(start, HEADER_BYTES_MAX, head, &mut self.out);
        Ok(())
    }

    /// Returns the type to pack the numbers in. If there are too many to pack, rounds them in place
    /// and returns `None`.
    fn round(&mut self, pack: PackedType, body: usize) -> Outcome<Option<PackedType>> {
        if self.numbers.iter().any(|number| pack.round(number.as_f64()).is_infinite()) {
            return Err(Failure::reply("ERR value out of range for the FPHA type"));
        }
        if self.numbers.len() <= COUNT_MAX {
            return Ok(Some(pack));
        }
        self.out.truncate(body);
        for number in &self.numbers {
            Header::Number(pack.rounded(*number)).write(&mut self.out);
        }
        Ok(None)
    }

    fn object(&mut self, depth: usize) -> Outcome {
        let (start, first) = (self.open(depth), self.names.len());
        self.names.reserve(FEW_MEMBERS);
        let mut has_more = !self.takes(b'}');
        while has_more {
            if self.next() != Some(b'"') {
                return Err(self.syntax_error("key must be a string"));
            }
            let name = self.out.len() as u32;
            self.string()?;
            self.names.push(name..self.out.len() as u32);
            if !self.takes(b':') {
                return Err(self.syntax_error("expected `:`"));
            }
            self.value(depth)?;
            has_more = self.has_more(b'}', "expected `,` or `}`")?;
        }
        let count = match self.has_duplicate_name(first) {
            true => self.keep_last_values(first),
            false => self.names.len() - first,
        };
        self.names.truncate(first);
        let bytes = (self.out.len() - start - HEADER_BYTES_MAX) as u32;
        binary_encoding::end(
            start,
            HEADER_BYTES_MAX,
            Header::Object { bytes, count: count as u32 },
            &mut self.out,
        );
        Ok(())
    }

    fn has_duplicate_name(&mut self, first: usize) -> bool {
        let (out, names) = (&self.out, &mut self.names[first..]);
        let of = |name: &Range<u32>| &out[name.start as usize..name.end as usize];
        if names.len() <= FEW_MEMBERS {
            let same = |one: &[u8], other: &[u8]| one.last() == other.last() && one == other;
            let repeats = |at: usize| names[..at].iter().any(|name| same(of(name), of(&names[at])));
            return (1..names.len()).any(repeats);
        }
        names.sort_unstable_by(|one, other| of(one).cmp(of(other)));
        names.windows(2).any(|pair| of(&pair[0]) == of(&pair[1]))
    }

    /// Deduplicates members, keeping each name's first position and last value. Returns the new
    /// count.
    #[cold]
    fn keep_last_values(&mut self, first: usize) -> usize {
        let names = &mut self.names[first..];
        names.sort_unstable_by_key(|name| name.start);
        let body = names[0].start as usize;
        let (mut places, mut members) = (BTreeMap::new(), Vec::new());
        for (at, name) in names.iter().enumerate() {
            let end = names.get(at + 1).map_or(self.out.len(), |next| next.start as usize);
            let member = &self.out[name.start as usize..end];
            let place = *places.entry(&member[..name.len()]).or_insert(members.len());
            match members.get_mut(place) {
                Some(earlier) => *earlier = member,
                None => members.push(member),
            }
        }
        let (count, kept) = (members.len(), members.concat());
        self.out.truncate(body);
        self.out.extend_from_slice(&kept);
        count
    }
}

/// Converts digits to an integer. Returns `None` for values that need a float, including `-0`.
#[inline]
fn integer(digits: &[u8], is_negative: bool) -> Option<Number> {
    let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add((digit - b'0').into());
    let value = digits.iter().try_fold(0, add)?;
    match is_negative {
        true => 0i64.checked_sub_unsigned(value).filter(|_| value != 0).map(Number::Signed),
        false => Some(i64::try_from(value).map_or(Number::Unsigned(value), Number::Signed)),
    }
}
