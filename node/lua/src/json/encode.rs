//! `cjson.encode`.

use mlua::{LuaString, Table, Value};

use super::super::errors::fail;
use super::super::native::{Call, double, type_name};
use super::super::number::push_general;
use super::{InvalidNumbers, MAX_DEPTH, Settings};

pub(super) fn encode(call: &Call<'_>, mark: &Table, settings: Settings) -> mlua::Result<LuaString> {
    if call.args.len() != 1 {
        return Err(call.arg_error(1, "expected 1 argument"));
    }
    let mut encoder = Encoder { call, settings, mark, out: Vec::new(), values_since_poll: 0 };
    encoder.value(call.get(1), 0)?;
    let out = encoder.out;
    call.context.without_memory_limit(call.lua, out.len(), || call.lua.create_string(&out))
}

struct Encoder<'a> {
    call: &'a Call<'a>,
    settings: Settings,
    mark: &'a Table,
    out: Vec<u8>,
    /// Values written since the host was last polled.
    values_since_poll: usize,
}

/// The JSON type of a table.
enum Shape {
    Object,
    List(usize),
}

impl Encoder<'_> {
    fn fail(&self, value: &Value, reason: &str) -> mlua::Error {
        fail(self.call.lua, format!("Cannot serialise {}: {reason}", type_name(value)))
    }

    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.values_since_poll += 1;
        if self.values_since_poll == 4096 {
            self.values_since_poll = 0;
            self.call.context.check()?;
        }
        match value {
            Value::String(string) => self.string(&string.as_bytes()),
            Value::Integer(integer) => self.number(value, *integer as f64)?,
            Value::Number(number) => self.number(value, *number)?,
            Value::Boolean(true) => self.out.extend_from_slice(b"true"),
            Value::Boolean(false) => self.out.extend_from_slice(b"false"),
            Value::Table(table) => self.table(table, depth + 1)?,
            Value::Nil => self.out.extend_from_slice(b"null"),
            null if *null == Value::NULL => self.out.extend_from_slice(b"null"),
            other => return Err(self.fail(other, "type not supported")),
        }
        self.call.context.check_memory(self.out.len())
    }

    fn string(&mut self, bytes: &[u8]) {
        self.out.reserve(bytes.len() + 2);
        self.out.push(b'"');
        for &byte in bytes {
            match byte {
                b'"' | b'\\' | b'/' => self.out.extend_from_slice(&[b'\\', byte]),
                8 => self.out.extend_from_slice(b"\\b"),
                b'\t' => self.out.extend_from_slice(b"\\t"),
                b'\n' => self.out.extend_from_slice(b"\\n"),
                12 => self.out.extend_from_slice(b"\\f"),
                b'\r' => self.out.extend_from_slice(b"\\r"),
                0..32 | 127 => self.out.extend_from_slice(format!("\\u{byte:04x}").as_bytes()),
                _ => self.out.push(byte),
            }
        }
        self.out.push(b'"');
    }

    fn number(&mut self, value: &Value, number: f64) -> mlua::Result<()> {
        match self.settings.encode_invalid {
            InvalidNumbers::Refused if !number.is_finite() => {
                return Err(self.fail(value, "must not be NaN or Inf"));
            }
            InvalidNumbers::Null if !number.is_finite() => self.out.extend_from_slice(b"null"),
            InvalidNumbers::Written if number.is_nan() => self.out.extend_from_slice(b"nan"),
            _ => push_general(&mut self.out, number, self.settings.digits as usize),
        }
        Ok(())
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        if depth > MAX_DEPTH.min(self.settings.encode_depth as usize) {
            let text = format!("Cannot serialise, excessive nesting ({depth})");
            return Err(fail(self.call.lua, text));
        }
        match self.shape(table)? {
            Shape::List(len) => self.list(table, len, depth),
            Shape::Object => self.object(table, depth),
        }
    }

    fn list(&mut self, table: &Table, len: usize, depth: usize) -> mlua::Result<()> {
        self.out.push(b'[');
        for i in 1..=len {
            if i > 1 {
                self.out.push(b',');
            }
            self.value(&table.raw_get(i)?, depth)?;
        }
        self.out.push(b']');
        Ok(())
    }

    fn object(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        self.out.push(b'{');
        for (i, pair) in table.pairs::<Value, Value>().enumerate() {
            let (key, value) = pair?;
            if i > 0 {
                self.out.push(b',');
            }
            match &key {
                Value::String(name) => self.string(&name.as_bytes()),
                Value::Integer(_) | Value::Number(_) => {
                    self.out.push(b'"');
                    self.number(&key, double(&key).unwrap_or_default())?;
                    self.out.push(b'"');
                }
                other => return Err(self.fail(other, "table key must be a number or string")),
            }
            self.out.push(b':');
            self.value(&value, depth)?;
        }
        self.out.push(b'}');
        Ok(())
    }

    /// A table is an array if all its keys are positive integers and it is not too sparse.
    fn shape(&mut self, table: &Table) -> mlua::Result<Shape> {
        let (mut last, mut elements, mut object) = (0_f64, 0_usize, false);
        let all = table.for_each(|key: Value, _: bool| {
            match double(&key) {
                Some(key) if key.trunc() == key && key >= 1.0 => {
                    last = last.max(key);
                    elements += 1;
                    Ok(())
                }
                _ => {
                    object = true;
                    // A dummy error to stop the iteration.
                    Err(mlua::Error::StackError)
                }
            }
        });
        if object {
            return Ok(Shape::Object);
        }
        all?;
        if elements == 0 {
            let marked = table.metatable().is_some_and(|metatable| metatable == *self.mark);
            return Ok(if marked { Shape::List(0) } else { Shape::Object });
        }
        let Settings { sparse_ratio: ratio, sparse_safe: safe, .. } = self.settings;
        if ratio > 0 && last > elements as f64 * f64::from(ratio) && last > f64::from(safe) {
            if !self.settings.sparse_as_object {
                let table = Value::Table(table.clone());
                return Err(self.fail(&table, "excessively sparse array"));
            }
            return Ok(Shape::Object);
        }
        Ok(Shape::List(last as usize))
    }
}
