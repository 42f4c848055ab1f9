//! Converts between RESP replies and Lua values, as Redis does.

use cairn_protocol::number::{parse_f64, parse_i64};
use cairn_protocol::resp::{Proto, Writer};
use mlua::{Lua, LuaString, Table, Value};

use super::context::Context;
use super::errors::Thrown;
use super::native::{double, truncated};

/// Maximum nesting depth, in either direction.
const MAX_DEPTH: usize = 512;

/// Converts one complete RESP2 or RESP3 reply to a Lua value.
pub(super) fn to_lua(lua: &Lua, reply: &[u8]) -> mlua::Result<Value> {
    let mut reader = Reader { lua, rest: reply };
    reader.value(0)
}

struct Reader<'a> {
    lua: &'a Lua,
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Reads a line without its CRLF. Fails if the reply is truncated.
    fn line(&mut self) -> mlua::Result<&'a [u8]> {
        let end =
            self.rest.windows(2).position(|end| end == b"\r\n").ok_or_else(malformed_reply)?;
        let line = &self.rest[..end];
        self.rest = &self.rest[end + 2..];
        Ok(line)
    }

    fn bulk(&mut self, len: i64) -> mlua::Result<&'a [u8]> {
        let len = usize::try_from(len).map_err(|_| malformed_reply())?;
        let bytes = self.rest.get(..len).ok_or_else(malformed_reply)?;
        self.rest = self.rest.get(len + 2..).ok_or_else(malformed_reply)?;
        Ok(bytes)
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        let lua = self.lua;
        let line = self.line()?;
        let (kind, text) = line.split_first().ok_or_else(malformed_reply)?;
        let number = || parse_i64(text).ok_or_else(malformed_reply);
        if depth > MAX_DEPTH {
            return Err(malformed_reply());
        }
        Ok(match kind {
            b':' => Value::Number(number()? as f64),
            b'$' => match number()? {
                // Null becomes `false`, since Lua tables cannot hold nil.
                -1 => Value::Boolean(false),
                len => Value::String(lua.create_string(self.bulk(len)?)?),
            },
            b'+' => self.field("ok", Value::String(lua.create_string(text)?))?,
            b'-' => {
                let text = super::redis::error_text(line);
                Thrown::Reply { text, by_command: true }.into_value(lua)?
            }
            b'*' => match number()? {
                -1 => Value::Boolean(false),
                len => {
                    let list = lua.create_table_with_capacity(self.bounded_capacity(len), 0)?;
                    for i in 1..=len {
                        list.raw_set(i, self.value(depth + 1)?)?;
                    }
                    Value::Table(list)
                }
            },
            b'%' => {
                let map = lua.create_table()?;
                for _ in 0..number()? {
                    let key = self.value(depth + 1)?;
                    map.raw_set(key, self.value(depth + 1)?)?;
                }
                self.field("map", Value::Table(map))?
            }
            b'~' => {
                let set = lua.create_table()?;
                for _ in 0..number()? {
                    set.raw_set(self.value(depth + 1)?, true)?;
                }
                self.field("set", Value::Table(set))?
            }
            b'_' => Value::Nil,
            b'#' => Value::Boolean(text == b"t"),
            b',' => {
                let number = match text {
                    b"nan" | b"-nan" => f64::NAN,
                    text => parse_f64(text).ok_or_else(malformed_reply)?,
                };
                self.field("double", Value::Number(number))?
            }
            b'(' => self.field("big_number", Value::String(lua.create_string(text)?))?,
            b'=' => {
                let text = self.bulk(number()?)?;
                let (format, text) = text.split_at_checked(4).ok_or_else(malformed_reply)?;
                let verbatim = lua.create_table()?;
                verbatim.raw_set("string", lua.create_string(text)?)?;
                verbatim.raw_set("format", lua.create_string(&format[..3])?)?;
                self.field("verbatim_string", Value::Table(verbatim))?
            }
            b'|' => {
                // RESP3 attributes are hidden from scripts.
                for _ in 0..number()? {
                    self.value(depth + 1)?;
                    self.value(depth + 1)?;
                }
                self.value(depth + 1)?
            }
            _ => return Err(malformed_reply()),
        })
    }

    fn field(&self, name: &str, value: Value) -> mlua::Result<Value> {
        let table = self.lua.create_table_with_capacity(0, 1)?;
        table.raw_set(name, value)?;
        Ok(Value::Table(table))
    }

    /// Caps a preallocation at the number of elements that the remaining input can hold.
    fn bounded_capacity(&self, len: i64) -> usize {
        usize::try_from(len).unwrap_or(0).min(self.rest.len() / 3)
    }
}

/// Returns the error for a malformed reply from the host.
#[cold]
fn malformed_reply() -> mlua::Error {
    super::redis::redis_error("The reply of a command could not be read")
}

/// The field names that give a table a reply type other than array.
pub(super) struct ReplyFieldNames {
    err: LuaString,
    ok: LuaString,
    double: LuaString,
    big_number: LuaString,
    verbatim_string: LuaString,
    map: LuaString,
    set: LuaString,
}

impl ReplyFieldNames {
    pub(super) fn new(lua: &Lua) -> mlua::Result<ReplyFieldNames> {
        Ok(ReplyFieldNames {
            err: lua.create_string("err")?,
            ok: lua.create_string("ok")?,
            double: lua.create_string("double")?,
            big_number: lua.create_string("big_number")?,
            verbatim_string: lua.create_string("verbatim_string")?,
            map: lua.create_string("map")?,
            set: lua.create_string("set")?,
        })
    }
}

/// Writes a script's return value as a RESP reply.
pub(super) struct ReplyEncoder<'a> {
    pub(super) names: &'a ReplyFieldNames,
    pub(super) context: &'a Context,
    /// The protocol of the client.
    pub(super) proto: Proto,
    pub(super) out: &'a mut Vec<u8>,
    /// Offset of the reply in `out`.
    pub(super) start: usize,
    /// Values written since the host was last polled.
    pub(super) values_since_poll: usize,
}

impl ReplyEncoder<'_> {
    fn writer(&mut self) -> Writer<'_> {
        Writer::new(self.out, self.proto)
    }

    pub(super) fn write(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.values_since_poll += 1;
        if self.values_since_poll == 4096 {
            self.values_since_poll = 0;
            self.context.check()?;
        }
        match value {
            Value::String(string) => self.writer().bulk(&string.as_bytes()),
            Value::Integer(integer) => self.writer().int(*integer),
            Value::Number(number) => self.writer().int(truncated(*number)),
            Value::Boolean(value) => match (self.context.proto(), value) {
                (Proto::Resp2, true) => self.writer().int(1),
                (Proto::Resp2, false) => self.writer().null(),
                (Proto::Resp3, value) => self.writer().bool(*value),
            },
            Value::Table(_) if depth == MAX_DEPTH => {
                self.writer().error_text("ERR reached lua stack limit");
            }
            Value::Table(table) => self.table(table, depth + 1)?,
            _ => self.writer().null(),
        }
        // The same long string may be in a table a million times.
        self.context.check_memory(self.out.len() - self.start)
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let names = self.names;
        if let Value::String(text) = table.raw_get(&names.err)? {
            self.line(b'-', trim_line_end(c_string(&text.as_bytes())));
        } else if let Value::String(text) = table.raw_get(&names.ok)? {
            self.line(b'+', c_string(&text.as_bytes()));
        } else if let Some(number) = double(&table.raw_get(&names.double)?) {
            self.writer().double(number);
        } else if let Value::String(digits) = table.raw_get(&names.big_number)? {
            let digits = digits.as_bytes();
            match self.proto {
                Proto::Resp2 => {
                    let digits: Vec<u8> = digits.iter().map(one_line).collect();
                    self.writer().bulk(&digits);
                }
                Proto::Resp3 => self.line(b'(', &digits),
            }
        } else if let Some((format, text)) = self.verbatim(table)? {
            self.write_verbatim(&format.as_bytes(), &text.as_bytes());
        } else if let Value::Table(map) = table.raw_get(&names.map)? {
            let pairs = count(&map)?;
            self.writer().map(pairs);
            for pair in map.pairs::<Value, Value>() {
                let (key, value) = pair?;
                self.write(&key, depth)?;
                self.write(&value, depth)?;
            }
        } else if let Value::Table(set) = table.raw_get(&names.set)? {
            let members = count(&set)?;
            self.writer().set(members);
            for pair in set.pairs::<Value, bool>() {
                self.write(&pair?.0, depth)?;
            }
        } else {
            self.list(table, depth)?;
        }
        Ok(())
    }

    /// Writes a table as an array, stopping at the first nil.
    fn list(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        let header = self.out.len();
        let len = table.raw_len();
        self.writer().array(len);
        let first = self.out.len();
        for i in 1..=len {
            let element: Value = table.raw_get(i)?;
            if element.is_nil() {
                // A hole ends the array before Lua's reported length, so rewrite the header.
                let mut shorter = Vec::new();
                Writer::new(&mut shorter, self.proto).array(i - 1);
                self.out.splice(header..first, shorter);
                break;
            }
            self.write(&element, depth)?;
        }
        Ok(())
    }

    fn verbatim(&self, table: &Table) -> mlua::Result<Option<(LuaString, LuaString)>> {
        let Value::Table(verbatim) = table.raw_get(&self.names.verbatim_string)? else {
            return Ok(None);
        };
        Ok(match (verbatim.raw_get("format")?, verbatim.raw_get("string")?) {
            (Value::String(format), Value::String(text)) => Some((format, text)),
            _ => None,
        })
    }

    fn write_verbatim(&mut self, format: &[u8], text: &[u8]) {
        if self.proto == Proto::Resp2 {
            return self.writer().bulk(text);
        }
        let format = c_string(format);
        self.out.extend_from_slice(format!("={}\r\n", text.len() + 4).as_bytes());
        self.out.extend((0..3).map(|i| format.get(i).copied().unwrap_or(b' ')));
        self.out.push(b':');
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        line(self.out, kind, text);
    }
}

/// Writes a single-line reply, replacing CR and LF with spaces.
pub(super) fn line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend(text.iter().map(one_line));
    out.extend_from_slice(b"\r\n");
}

/// Strips trailing CR and LF.
pub(super) fn trim_line_end(text: &[u8]) -> &[u8] {
    let last = text.iter().rposition(|b| !matches!(b, b'\r' | b'\n'));
    &text[..last.map_or(0, |last| last + 1)]
}

fn one_line(byte: &u8) -> u8 {
    if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }
}

/// Truncates `bytes` at the first NUL.
fn c_string(bytes: &[u8]) -> &[u8] {
    bytes.split(|&b| b == 0).next().unwrap_or_default()
}

fn count(table: &Table) -> mlua::Result<usize> {
    let mut count = 0;
    table.for_each(|_: bool, _: bool| {
        count += 1;
        Ok(())
    })?;
    Ok(count)
}
