//! `struct`: Roberto Ierusalimschy's library for packing C structs. Supports the formats `>`, `<`,
//! `!n`, `b`, `h`, `l`, `T`, `in`, `f`, `d`, `cn`, `s` and `x`.

use std::sync::Arc;

use mlua::{Lua, LuaString, MultiValue, Table, Value};

use super::context::Context;
use super::errors::fail;
use super::native::{Call, native, truncated};

const MAX_INTEGER_BYTES: usize = 32;
/// Number of values that fit on Lua's stack.
const MAX_VALUES: usize = 7980;

pub(super) fn library(lua: &Lua, context: &Arc<Context>) -> mlua::Result<Table> {
    let library = lua.create_table()?;
    library.raw_set("pack", native(lua, context, pack)?)?;
    library.raw_set("unpack", native(lua, context, unpack)?)?;
    library.raw_set("size", native(lua, context, size)?)?;
    Ok(library)
}

/// A parser for a format string.
struct Format<'a> {
    call: &'a Call<'a>,
    rest: &'a [u8],
    big_endian: bool,
    align: usize,
}

/// One format option, with its size and alignment padding in bytes.
struct Item {
    option: u8,
    size: usize,
    padding: usize,
}

impl<'a> Format<'a> {
    fn new(call: &'a Call<'a>, format: &'a [u8]) -> Format<'a> {
        let rest = format.split(|&b| b == 0).next().unwrap_or_default();
        Format { call, rest, big_endian: cfg!(target_endian = "big"), align: 1 }
    }

    /// Parses a decimal number, or returns `default` if no digit follows.
    fn number(&mut self, default: usize) -> mlua::Result<usize> {
        let len = self.rest.iter().take_while(|b| b.is_ascii_digit()).count();
        if len == 0 {
            return Ok(default);
        }
        let (digits, rest) = self.rest.split_at(len);
        self.rest = rest;
        let digits = std::str::from_utf8(digits).unwrap_or_default();
        let number: Option<i32> = digits.parse().ok();
        number
            .map(|number| number as usize)
            .ok_or_else(|| fail(self.call.lua, "integral size overflow"))
    }

    /// Parses the next option, aligned for byte offset `position`.
    fn next(&mut self, position: usize) -> mlua::Result<Option<Item>> {
        let Some((&option, rest)) = self.rest.split_first() else { return Ok(None) };
        self.rest = rest;
        let size = match option {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'f' => 4,
            b'c' => self.number(1)?,
            b'i' | b'I' => {
                let size = self.number(4)?;
                if size > MAX_INTEGER_BYTES {
                    let text =
                        format!("integral size {size} is larger than limit of {MAX_INTEGER_BYTES}");
                    return Err(fail(self.call.lua, text));
                }
                size
            }
            _ => 0,
        };
        let unit = size.min(self.align);
        let padding = match option {
            b'c' => 0,
            _ if unit == 0 => 0,
            _ => (unit - (position & (unit - 1))) & (unit - 1),
        };
        Ok(Some(Item { option, size, padding }))
    }

    /// Applies an option that packs no data, such as endianness or alignment.
    fn control(&mut self, option: u8) -> mlua::Result<()> {
        match option {
            b' ' => {}
            b'>' => self.big_endian = true,
            b'<' => self.big_endian = false,
            b'!' => {
                let align = self.number(8)?;
                if !align.is_power_of_two() {
                    let text = format!("alignment {align} is not a power of 2");
                    return Err(fail(self.call.lua, text));
                }
                self.align = align;
            }
            other => {
                let text = format!("invalid format option '{}'", char::from(other));
                return Err(self.call.arg_error(1, &text));
            }
        }
        Ok(())
    }

    /// Converts between little-endian and the format's byte order.
    fn ordered(&self, bytes: &mut [u8]) {
        if self.big_endian {
            bytes.reverse();
        }
    }
}

fn pack(call: &Call<'_>) -> mlua::Result<LuaString> {
    let format = call.string(1)?;
    let format = format.as_bytes();
    let mut format = Format::new(call, &format);
    let (mut out, mut arg) = (Vec::new(), 1);
    while let Some(Item { option, size, padding }) = format.next(out.len())? {
        out.resize(out.len() + padding, 0);
        let start = out.len();
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                arg += 1;
                let value = lowest_bits(argument(call, arg)?);
                let mut bytes = [0; MAX_INTEGER_BYTES];
                bytes[..8].copy_from_slice(&value.to_le_bytes());
                out.extend_from_slice(&bytes[..size]);
                format.ordered(&mut out[start..]);
            }
            b'x' => out.push(0),
            b'f' => {
                arg += 1;
                out.extend_from_slice(&(argument(call, arg)? as f32).to_le_bytes());
                format.ordered(&mut out[start..]);
            }
            b'd' => {
                arg += 1;
                out.extend_from_slice(&argument(call, arg)?.to_le_bytes());
                format.ordered(&mut out[start..]);
            }
            b'c' | b's' => {
                arg += 1;
                let text = call.string(arg)?;
                let text = text.as_bytes();
                let size = if size == 0 { text.len() } else { size };
                let Some(text) = text.get(..size) else {
                    return Err(call.arg_error(arg + 1, "string too short"));
                };
                out.extend_from_slice(text);
                if option == b's' {
                    out.push(0);
                }
            }
            other => format.control(other)?,
        }
        call.context.check_memory(out.len())?;
    }
    call.context.check_if_large(out.len())?;
    call.lua.create_string(out)
}

/// Converts a number to 64 bits. NaN and out-of-range values give the same result as in Redis on
/// x86-64.
fn lowest_bits(number: f64) -> u64 {
    const END: f64 = 18_446_744_073_709_551_616.0;
    match number {
        ..0.0 => truncated(number) as u64,
        END.. => 0,
        _ if number.is_nan() => 1 << 63,
        _ => number as u64,
    }
}

/// Like `luaL_checknumber`, but reports a missing argument of `pack` as nil.
fn argument(call: &Call<'_>, n: usize) -> mlua::Result<f64> {
    if call.args.len() < n {
        return Err(call.arg_error(n, "number expected, got nil"));
    }
    call.number(n)
}

fn unpack(call: &Call<'_>) -> mlua::Result<MultiValue> {
    let (format, data) = (call.string(1)?, call.string(2)?);
    let (format, data) = (format.as_bytes(), data.as_bytes());
    let position = call.integer_or(3, 1)?;
    if position == 0 {
        return Err(call.arg_error(3, "offset must be 1 or greater"));
    }
    // C casts a negative offset to unsigned, which is past the end of the data.
    let mut position = usize::try_from(position.saturating_sub(1)).unwrap_or(usize::MAX / 2);
    let too_short = || call.arg_error(2, "data string too short");
    let mut format = Format::new(call, &format);
    let mut values = MultiValue::new();
    while let Some(Item { option, mut size, padding }) = format.next(position)? {
        position += padding;
        let rest = data.get(position..).ok_or_else(too_short)?;
        let mut bytes = rest.get(..size).ok_or_else(too_short)?;
        match option {
            b'b' | b'B' | b'h' | b'H' | b'l' | b'L' | b'T' | b'i' | b'I' => {
                let signed = option.is_ascii_lowercase();
                values.push_back(Value::Number(integer(bytes, format.big_endian, signed)));
            }
            b'x' => {}
            b'f' => {
                let mut number = [0; 4];
                number.copy_from_slice(bytes);
                format.ordered(&mut number);
                values.push_back(Value::Number(f32::from_le_bytes(number).into()));
            }
            b'd' => {
                let mut number = [0; 8];
                number.copy_from_slice(bytes);
                format.ordered(&mut number);
                values.push_back(Value::Number(f64::from_le_bytes(number)));
            }
            b'c' => {
                if size == 0 {
                    let previous = values
                        .pop_back()
                        .and_then(|previous| super::native::number(call.lua, &previous));
                    let previous = previous
                        .ok_or_else(|| fail(call.lua, "format 'c0' needs a previous size"))?;
                    size = usize::try_from(truncated(previous)).map_err(|_| too_short())?;
                    bytes = rest.get(..size).ok_or_else(too_short)?;
                }
                values.push_back(Value::String(call.lua.create_string(bytes)?));
            }
            b's' => {
                let end = memchr::memchr(0, rest)
                    .ok_or_else(|| fail(call.lua, "unfinished string in data"))?;
                values.push_back(Value::String(call.lua.create_string(&rest[..end])?));
                size = end + 1;
            }
            other => format.control(other)?,
        }
        position += size;
        if values.len() == MAX_VALUES {
            return Err(fail(call.lua, "stack overflow (too many results)"));
        }
    }
    values.push_back(Value::Integer(position as i64 + 1));
    Ok(values)
}

/// Decodes an integer of any width, keeping only its low eight bytes.
fn integer(bytes: &[u8], big_endian: bool, signed: bool) -> f64 {
    let add = |value: u64, byte: &u8| value << 8 | u64::from(*byte);
    let value =
        if big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rev().fold(0, add) };
    if !signed {
        return value as f64;
    }
    let unused = 64_u32.saturating_sub(8 * bytes.len() as u32).min(63);
    ((value << unused) as i64 >> unused) as f64
}

fn size(call: &Call<'_>) -> mlua::Result<i64> {
    let format = call.string(1)?;
    let format = format.as_bytes();
    let mut format = Format::new(call, &format);
    let mut position = 0;
    while let Some(Item { option, size, padding }) = format.next(position)? {
        match (option, size) {
            (b's', _) => return Err(call.arg_error(1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(call.arg_error(1, "option 'c0' has no fixed size")),
            _ if !option.is_ascii_alphanumeric() => format.control(option)?,
            _ => {}
        }
        position += padding + size;
    }
    Ok(position as i64)
}
