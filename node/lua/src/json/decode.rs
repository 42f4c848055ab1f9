//! `cjson.decode`.

use std::borrow::Cow;

use mlua::{Lua, Table, Value};

use super::super::errors::fail;
use super::super::native::Call;
use super::super::number::scan;
use super::{MAX_DEPTH, Settings};

pub(super) fn decode(call: &Call<'_>, mark: &Table, settings: Settings) -> mlua::Result<Value> {
    if call.args.len() != 1 {
        return Err(call.arg_error(1, "expected 1 argument"));
    }
    let text = call.string(1)?;
    let text = text.as_bytes();
    if text.len() >= 2 && (text[0] == 0 || text[1] == 0) {
        return Err(fail(call.lua, "JSON parser does not support UTF-16 or UTF-32"));
    }
    call.context.check_if_large(text.len())?;
    let mut decoder =
        Decoder { call, lua: call.lua, settings, mark, text: &text, at: 0, values_since_poll: 0 };
    // An empty array takes two bytes in JSON, but about 80 in Lua.
    call.context.without_memory_limit(call.lua, 40 * text.len() + 1024, || {
        let token = decoder.next();
        let value = decoder.value(token, 0)?;
        match decoder.next() {
            (_, Token::End) => Ok(value),
            token => Err(decoder.unexpected("the end", &token)),
        }
    })
}

struct Decoder<'a> {
    call: &'a Call<'a>,
    lua: &'a Lua,
    settings: Settings,
    mark: &'a Table,
    text: &'a [u8],
    at: usize,
    /// Values read since the host was last polled.
    values_since_poll: usize,
}

enum Token<'a> {
    ObjectBegin,
    ObjectEnd,
    ListBegin,
    ListEnd,
    Colon,
    Comma,
    End,
    String(Cow<'a, [u8]>),
    Number(f64),
    Boolean(bool),
    Null,
    Wrong(&'static str),
}

/// A token and its offset. For an invalid token, the offset of the error.
type LocatedToken<'a> = (usize, Token<'a>);

impl<'a> Decoder<'a> {
    /// Returns the byte at `at`, or NUL past the end, as in C.
    fn byte(&self, at: usize) -> u8 {
        self.text.get(at).copied().unwrap_or(0)
    }

    fn unexpected(&self, wanted: &str, (at, token): &LocatedToken<'_>) -> mlua::Error {
        let found = match token {
            Token::ObjectBegin => "T_OBJ_BEGIN",
            Token::ObjectEnd => "T_OBJ_END",
            Token::ListBegin => "T_ARR_BEGIN",
            Token::ListEnd => "T_ARR_END",
            Token::Colon => "T_COLON",
            Token::Comma => "T_COMMA",
            Token::End => "T_END",
            Token::String(_) => "T_STRING",
            Token::Number(_) => "T_NUMBER",
            Token::Boolean(_) => "T_BOOLEAN",
            Token::Null => "T_NULL",
            Token::Wrong(reason) => reason,
        };
        let text = format!("Expected {wanted} but found {found} at character {}", at + 1);
        fail(self.lua, text)
    }

    fn next(&mut self) -> LocatedToken<'a> {
        while matches!(self.byte(self.at), b' ' | b'\t' | b'\n' | b'\r') {
            self.at += 1;
        }
        let at = self.at;
        let rest = self.text.get(at..).unwrap_or_default();
        let (len, token) = match self.byte(at) {
            b'{' => (1, Token::ObjectBegin),
            b'}' => (1, Token::ObjectEnd),
            b'[' => (1, Token::ListBegin),
            b']' => (1, Token::ListEnd),
            b':' => (1, Token::Colon),
            b',' => (1, Token::Comma),
            0 => (0, Token::End),
            b'"' => return self.string(),
            b'-' | b'0'..=b'9' if !self.settings.decode_invalid && is_invalid(rest) => {
                (0, Token::Wrong("invalid number"))
            }
            b'-' | b'0'..=b'9' => number(rest),
            _ if rest.starts_with(b"true") => (4, Token::Boolean(true)),
            _ if rest.starts_with(b"false") => (5, Token::Boolean(false)),
            _ if rest.starts_with(b"null") => (4, Token::Null),
            b'+' | b'i' | b'I' | b'n' | b'N'
                if self.settings.decode_invalid && is_invalid(rest) =>
            {
                number(rest)
            }
            _ => (0, Token::Wrong("invalid token")),
        };
        self.at += len;
        (at, token)
    }

    fn string(&mut self) -> LocatedToken<'a> {
        let start = self.at;
        self.at += 1;
        let text: &'a [u8] = self.text;
        let rest = &text[self.at..];
        let plain = rest.iter().position(|b| matches!(b, b'"' | b'\\' | 0)).unwrap_or(rest.len());
        self.at += plain;
        if self.byte(self.at) == b'"' {
            self.at += 1;
            return (start, Token::String(Cow::Borrowed(&rest[..plain])));
        }
        let mut out = rest[..plain].to_vec();
        loop {
            match self.byte(self.at) {
                b'"' => break,
                0 => return (self.at, Token::Wrong("unexpected end of string")),
                b'\\' => {
                    let escaped = match self.byte(self.at + 1) {
                        b'u' => match self.unicode() {
                            Some((character, len)) => {
                                self.at += len;
                                let mut utf8 = [0; 4];
                                out.extend_from_slice(character.encode_utf8(&mut utf8).as_bytes());
                                continue;
                            }
                            None => return (self.at, Token::Wrong("invalid unicode escape code")),
                        },
                        same @ (b'"' | b'\\' | b'/') => same,
                        b'b' => 8,
                        b't' => b'\t',
                        b'n' => b'\n',
                        b'f' => 12,
                        b'r' => b'\r',
                        _ => return (self.at, Token::Wrong("invalid escape code")),
                    };
                    out.push(escaped);
                    self.at += 2;
                }
                other => {
                    out.push(other);
                    self.at += 1;
                }
            }
        }
        self.at += 1;
        (start, Token::String(Cow::Owned(out)))
    }

    /// Decodes `\uXXXX` or a surrogate pair. Returns the character and the length of the escape.
    fn unicode(&self) -> Option<(char, usize)> {
        let unit = |at: usize| {
            let digits = self.text.get(at..at + 4)?;
            let hex = digits.iter().all(u8::is_ascii_hexdigit);
            hex.then(|| u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok())?
        };
        let high = unit(self.at + 2)?;
        if !(0xd800..0xe000).contains(&high) {
            return Some((char::from_u32(high)?, 6));
        }
        if high >= 0xdc00 || self.text.get(self.at + 6..self.at + 8)? != b"\\u" {
            return None;
        }
        let low = unit(self.at + 8).filter(|low| (0xdc00..0xe000).contains(low))?;
        let character = ((high & 0x3ff) << 10 | (low & 0x3ff)) + 0x1_0000;
        Some((char::from_u32(character)?, 12))
    }

    fn value(&mut self, token: LocatedToken<'a>, depth: usize) -> mlua::Result<Value> {
        self.values_since_poll += 1;
        if self.values_since_poll == 16384 {
            self.values_since_poll = 0;
            self.call.context.check()?;
        }
        Ok(match token.1 {
            Token::String(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::ObjectBegin => Value::Table(self.object(depth + 1)?),
            Token::ListBegin => Value::Table(self.list(depth + 1)?),
            _ => return Err(self.unexpected("value", &token)),
        })
    }

    fn descend(&self, depth: usize) -> mlua::Result<Table> {
        if depth > MAX_DEPTH.min(self.settings.decode_depth as usize) {
            let at = self.at;
            let text = format!("Found too many nested data structures ({depth}) at character {at}");
            return Err(fail(self.lua, text));
        }
        self.lua.create_table()
    }

    fn object(&mut self, depth: usize) -> mlua::Result<Table> {
        let table = self.descend(depth)?;
        let mut token = self.next();
        if matches!(token.1, Token::ObjectEnd) {
            return Ok(table);
        }
        loop {
            let Token::String(name) = token.1 else {
                return Err(self.unexpected("object key string", &token));
            };
            token = self.next();
            if !matches!(token.1, Token::Colon) {
                return Err(self.unexpected("colon", &token));
            }
            token = self.next();
            let value = self.value(token, depth)?;
            match std::str::from_utf8(&name) {
                // mlua has a fast path for `str` keys.
                Ok(name) => table.raw_set(name, value)?,
                Err(_) => table.raw_set(self.lua.create_string(name)?, value)?,
            }
            match self.next() {
                (_, Token::ObjectEnd) => return Ok(table),
                (_, Token::Comma) => token = self.next(),
                other => return Err(self.unexpected("comma or object end", &other)),
            }
        }
    }

    fn list(&mut self, depth: usize) -> mlua::Result<Table> {
        let table = self.descend(depth)?;
        if self.settings.mark_lists {
            table.set_metatable(Some(self.mark.clone()))?;
        }
        let mut token = self.next();
        if matches!(token.1, Token::ListEnd) {
            return Ok(table);
        }
        for i in 1_usize.. {
            let value = self.value(token, depth)?;
            table.raw_set(i, value)?;
            match self.next() {
                (_, Token::ListEnd) => break,
                (_, Token::Comma) => token = self.next(),
                other => return Err(self.unexpected("comma or array end", &other)),
            }
        }
        Ok(table)
    }
}

fn number<'a>(text: &[u8]) -> (usize, Token<'a>) {
    match scan(text) {
        Some((number, len)) => (len, Token::Number(number)),
        None => (0, Token::Wrong("invalid number")),
    }
}

/// Detects numbers that `strtod` accepts but JSON does not: a plus sign, leading zeros,
/// hexadecimal, `inf`, `nan`.
fn is_invalid(text: &[u8]) -> bool {
    let text = match text {
        [b'+', ..] => return true,
        [b'-', rest @ ..] => rest,
        text => text,
    };
    match text {
        [b'0', next, ..] => next.eq_ignore_ascii_case(&b'x') || next.is_ascii_digit(),
        [a, b, c, ..] => {
            let word = [*a, *b, *c].map(|b| b.to_ascii_lowercase());
            word == *b"inf" || word == *b"nan"
        }
        _ => false,
    }
}
