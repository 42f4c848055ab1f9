//! The `bit` library: LuaBitOp's 32-bit operations.

use std::sync::Arc;

use mlua::{Lua, LuaString, Table};

use super::context::Context;
use super::native::{Call, native, number};

type BinaryOp = fn(u32, u32) -> u32;
type UnaryOp = fn(u32) -> u32;

pub(super) fn library(lua: &Lua, context: &Arc<Context>) -> mlua::Result<Table> {
    let bit = lua.create_table()?;
    let all: [(&str, BinaryOp); 3] =
        [("band", |a, b| a & b), ("bor", |a, b| a | b), ("bxor", |a, b| a ^ b)];
    for (name, operation) in all {
        let function = move |call: &Call<'_>| {
            let mut bits = argument(call, 1)?;
            for n in 2..=call.args.len() {
                bits = operation(bits, argument(call, n)?);
            }
            Ok(bits as i32)
        };
        bit.raw_set(name, native(lua, context, function)?)?;
    }
    let shifts: [(&str, BinaryOp); 5] = [
        ("lshift", |bits, by| bits << by),
        ("rshift", |bits, by| bits >> by),
        ("arshift", |bits, by| (bits as i32 >> by) as u32),
        ("rol", u32::rotate_left),
        ("ror", u32::rotate_right),
    ];
    for (name, shift) in shifts {
        let function = move |call: &Call<'_>| {
            let (bits, by) = (argument(call, 1)?, argument(call, 2)?);
            Ok(shift(bits, by & 31) as i32)
        };
        bit.raw_set(name, native(lua, context, function)?)?;
    }
    let alone: [(&str, UnaryOp); 3] =
        [("tobit", |bits| bits), ("bnot", |bits| !bits), ("bswap", u32::swap_bytes)];
    for (name, operation) in alone {
        let function = move |call: &Call<'_>| Ok(operation(argument(call, 1)?) as i32);
        bit.raw_set(name, native(lua, context, function)?)?;
    }
    bit.raw_set("tohex", native(lua, context, to_hex)?)?;
    Ok(bit)
}

/// Rounds argument `n` to the nearest integer and returns its low 32 bits.
fn argument(call: &Call<'_>, n: usize) -> mlua::Result<u32> {
    // Adding 2^52 + 2^51 moves the integer part into the low bits of the mantissa.
    const MAGIC: f64 = 6_755_399_441_055_744.0;
    let number = number(call.lua, call.get(n)).ok_or_else(|| call.type_error(n, "number"))?;
    Ok((number + MAGIC).to_bits() as u32)
}

fn to_hex(call: &Call<'_>) -> mlua::Result<LuaString> {
    let bits = argument(call, 1)?;
    let digits = if call.args.len() < 2 { 8 } else { argument(call, 2)? as i32 };
    let text = if digits < 0 { format!("{bits:08X}") } else { format!("{bits:08x}") };
    let shown = digits.unsigned_abs().min(8) as usize;
    call.lua.create_string(&text[8 - shown..])
}
