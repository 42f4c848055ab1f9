//! The `cmsgpack` library, compatible with lua-cmsgpack 0.4.

use std::sync::Arc;

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::context::Context;
use super::errors::fail;
use super::native::{Call, double, native};

/// Tables deeper than this are written as nil, which breaks cycles.
const MAX_WRITTEN_DEPTH: usize = 16;
/// Depth limit for decoding, which bounds stack use.
const MAX_READ_DEPTH: usize = 1000;
/// Number of values that fit on Lua's stack.
const MAX_VALUES: usize = 7980;

pub(super) fn library(lua: &Lua, context: &Arc<Context>) -> mlua::Result<Table> {
    let cmsgpack = lua.create_table()?;
    cmsgpack.raw_set("pack", native(lua, context, pack)?)?;
    cmsgpack.raw_set("unpack", native(lua, context, |call| unpack(call, None))?)?;
    let one = |call: &Call<'_>| {
        let offset = call.integer_or(2, 0)?;
        unpack(call, Some((1, offset)))
    };
    cmsgpack.raw_set("unpack_one", native(lua, context, one)?)?;
    let limit = |call: &Call<'_>| {
        let limit = call.integer(2)?;
        let offset = call.integer_or(3, 0)?;
        unpack(call, Some((limit, offset)))
    };
    cmsgpack.raw_set("unpack_limit", native(lua, context, limit)?)?;
    cmsgpack.raw_set("_NAME", "cmsgpack")?;
    cmsgpack.raw_set("_VERSION", "lua-cmsgpack 0.4.0")?;
    cmsgpack.raw_set("_COPYRIGHT", "Copyright (C) 2012, Salvatore Sanfilippo")?;
    cmsgpack.raw_set("_DESCRIPTION", "MessagePack C implementation for Lua")?;
    Ok(cmsgpack)
}

fn pack(call: &Call<'_>) -> mlua::Result<LuaString> {
    if call.args.is_empty() {
        return Err(call.arg_error(0, "MessagePack pack needs input."));
    }
    let mut packer = Packer { call, out: Vec::new(), values_since_poll: 0 };
    for arg in &call.args {
        packer.value(arg, 0)?;
    }
    let out = packer.out;
    call.context.without_memory_limit(call.lua, out.len(), || call.lua.create_string(&out))
}

struct Packer<'a> {
    call: &'a Call<'a>,
    out: Vec<u8>,
    /// Values written since the host was last polled.
    values_since_poll: usize,
}

impl Packer<'_> {
    fn value(&mut self, value: &Value, depth: usize) -> mlua::Result<()> {
        self.values_since_poll += 1;
        if self.values_since_poll == 4096 {
            self.values_since_poll = 0;
            self.call.context.check()?;
        }
        match value {
            Value::String(string) => {
                let bytes = string.as_bytes();
                match bytes.len() {
                    len @ 0..32 => self.out.push(0xa0 | len as u8),
                    len @ 32..0x100 => self.out.extend_from_slice(&[0xd9, len as u8]),
                    len => self.length(0xda, len),
                }
                self.out.extend_from_slice(&bytes);
            }
            Value::Boolean(value) => self.out.push(0xc2 | u8::from(*value)),
            Value::Integer(integer) => self.integer(*integer),
            Value::Number(number) => self.number(*number),
            Value::Table(table) if depth < MAX_WRITTEN_DEPTH => self.table(table, depth + 1)?,
            _ => self.out.push(0xc0),
        }
        self.call.context.check_memory(self.out.len())
    }

    /// Writes the tag `short` and a 16-bit length, or the next tag and a 32-bit length.
    fn length(&mut self, short: u8, len: usize) {
        match u16::try_from(len) {
            Ok(len) => {
                self.out.push(short);
                self.out.extend_from_slice(&len.to_be_bytes());
            }
            Err(_) => {
                self.out.push(short + 1);
                self.out.extend_from_slice(&(len as u32).to_be_bytes());
            }
        }
    }

    fn number(&mut self, number: f64) {
        // 2^63 does not fit an i64, but would round-trip through the saturating cast.
        let integer = number as i64;
        if integer as f64 == number && integer != i64::MAX {
            return self.integer(integer);
        }
        let single = number as f32;
        if f64::from(single) == number {
            self.out.push(0xca);
            self.out.extend_from_slice(&single.to_be_bytes());
        } else {
            self.out.push(0xcb);
            self.out.extend_from_slice(&number.to_be_bytes());
        }
    }

    /// Writes an integer in its shortest encoding.
    fn integer(&mut self, n: i64) {
        let bytes = n.to_be_bytes();
        let (kind, len) = match n {
            -32..0x80 => return self.out.push(n as u8),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        self.out.push(kind);
        self.out.extend_from_slice(&bytes[8 - len..]);
    }

    fn table(&mut self, table: &Table, depth: usize) -> mlua::Result<()> {
        // A table is an array if its keys are exactly 1..=n.
        let (mut entries, mut last, mut list) = (0_usize, 0_f64, true);
        table.for_each(|key: Value, _: bool| {
            entries += 1;
            match double(&key) {
                Some(key) if key > 0.0 && key.trunc() == key => last = last.max(key),
                _ => list = false,
            }
            Ok(())
        })?;
        if list && last == entries as f64 {
            if entries < 16 {
                self.out.push(0x90 | entries as u8)
            } else {
                self.length(0xdc, entries)
            }
            for i in 1..=entries {
                self.value(&table.raw_get(i)?, depth)?;
            }
            return Ok(());
        }
        if entries < 16 {
            self.out.push(0x80 | entries as u8)
        } else {
            self.length(0xde, entries)
        }
        for pair in table.pairs::<Value, Value>() {
            let (key, value) = pair?;
            self.value(&key, depth)?;
            self.value(&value, depth)?;
        }
        Ok(())
    }
}

/// Unpacks all values. Given a `(limit, offset)`, returns the next offset followed by up to `limit`
/// values.
fn unpack(call: &Call<'_>, limit: Option<(i64, i64)>) -> mlua::Result<MultiValue> {
    let text = call.string(1)?;
    let text = text.as_bytes();
    let len = text.len();
    let (limit, offset) = limit.unwrap_or((0, 0));
    let (limit, offset) = (limit as i32, offset as i32);
    if limit < 0 || offset < 0 {
        let text = format!("Invalid request to unpack with offset of {offset} and limit of {len}.");
        return Err(fail(call.lua, text));
    }
    let Some(rest) = text.get(offset as usize..) else {
        let text = format!("Start offset {offset} greater than input length {len}.");
        return Err(fail(call.lua, text));
    };
    call.context.check_if_large(len)?;
    let all = limit == 0 && offset == 0;
    let mut unpacker =
        Unpacker { lua: call.lua, context: call.context, rest, values_since_poll: 0 };
    let mut values = MultiValue::new();
    // An empty table takes one byte in MessagePack, and about 80 in Lua.
    call.context.without_memory_limit(call.lua, 80 * len + 1024, || {
        while !unpacker.rest.is_empty() && (all || values.len() < limit as usize) {
            if values.len() == MAX_VALUES {
                let text = "stack overflow (too many return values at once; use unpack_one or \
                            unpack_limit instead.)";
                return Err(fail(call.lua, text));
            }
            values.push_back(unpacker.value(0)?);
        }
        Ok(())
    })?;
    if !all {
        let left = unpacker.rest.len();
        values.push_front(Value::Integer(if left == 0 { -1 } else { (len - left) as i64 }));
    }
    Ok(values)
}

struct Unpacker<'a> {
    lua: &'a Lua,
    context: &'a Context,
    rest: &'a [u8],
    /// Values read since the host was last polled.
    values_since_poll: usize,
}

impl<'a> Unpacker<'a> {
    fn take(&mut self, len: usize) -> mlua::Result<&'a [u8]> {
        let Some((taken, rest)) = self.rest.split_at_checked(len) else {
            return Err(fail(self.lua, "Missing bytes in input."));
        };
        self.rest = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> mlua::Result<[u8; N]> {
        let mut bytes = [0; N];
        bytes.copy_from_slice(self.take(N)?);
        Ok(bytes)
    }

    fn string(&mut self, len: usize) -> mlua::Result<Value> {
        Ok(Value::String(self.lua.create_string(self.take(len)?)?))
    }

    fn value(&mut self, depth: usize) -> mlua::Result<Value> {
        self.values_since_poll += 1;
        if self.values_since_poll == 16384 {
            self.values_since_poll = 0;
            self.context.check()?;
        }
        let [kind] = self.array()?;
        Ok(match kind {
            0..0x80 => Value::Integer(kind.into()),
            0xe0.. => Value::Integer((kind as i8).into()),
            0x80..0x90 => self.map((kind & 15).into(), depth + 1)?,
            0x90..0xa0 => self.list((kind & 15).into(), depth + 1)?,
            0xa0..0xc0 => self.string((kind & 31).into())?,
            0xc0 => Value::Nil,
            0xc2 | 0xc3 => Value::Boolean(kind == 0xc3),
            0xca => Value::Number(f32::from_be_bytes(self.array()?).into()),
            0xcb => Value::Number(f64::from_be_bytes(self.array()?)),
            0xcc => Value::Integer(u8::from_be_bytes(self.array()?).into()),
            0xcd => Value::Integer(u16::from_be_bytes(self.array()?).into()),
            0xce => Value::Integer(u32::from_be_bytes(self.array()?).into()),
            // lua-cmsgpack reads uint64 as signed.
            0xcf | 0xd3 => Value::Integer(i64::from_be_bytes(self.array()?)),
            0xd0 => Value::Integer(i8::from_be_bytes(self.array()?).into()),
            0xd1 => Value::Integer(i16::from_be_bytes(self.array()?).into()),
            0xd2 => Value::Integer(i32::from_be_bytes(self.array()?).into()),
            0xd9 => {
                let [len] = self.array()?;
                self.string(len.into())?
            }
            0xda => {
                let len = u16::from_be_bytes(self.array()?);
                self.string(len.into())?
            }
            0xdb => {
                let len = u32::from_be_bytes(self.array()?);
                self.string(len as usize)?
            }
            0xdc => {
                let len = u16::from_be_bytes(self.array()?);
                self.list(len.into(), depth + 1)?
            }
            0xdd => {
                let len = u32::from_be_bytes(self.array()?);
                self.list(len as usize, depth + 1)?
            }
            0xde => {
                let len = u16::from_be_bytes(self.array()?);
                self.map(len.into(), depth + 1)?
            }
            0xdf => {
                let len = u32::from_be_bytes(self.array()?);
                self.map(len as usize, depth + 1)?
            }
            _ => return Err(fail(self.lua, "Bad data format in input.")),
        })
    }

    fn list(&mut self, len: usize, depth: usize) -> mlua::Result<Value> {
        if depth > MAX_READ_DEPTH {
            return Err(fail(self.lua, "stack overflow (in function mp_decode_to_lua_array)"));
        }
        let list = self.lua.create_table()?;
        for i in 1..=len {
            list.raw_set(i, self.value(depth)?)?;
        }
        Ok(Value::Table(list))
    }

    fn map(&mut self, len: usize, depth: usize) -> mlua::Result<Value> {
        if depth > MAX_READ_DEPTH {
            return Err(fail(self.lua, "stack overflow (in function mp_decode_to_lua_hash)"));
        }
        let map = self.lua.create_table()?;
        for _ in 0..len {
            let key = self.value(depth)?;
            map.raw_set(key, self.value(depth)?)?;
        }
        Ok(Value::Table(map))
    }
}
