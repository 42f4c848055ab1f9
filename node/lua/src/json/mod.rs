//! `cjson`: the functions of lua-cjson 2.1, and its settings.

mod decode;
mod encode;

use std::sync::Arc;

use mlua::{Lua, MultiValue, Table, Value};
use parking_lot::Mutex;

use super::context::Context;
use super::native::{Call, native};

/// Hard limit on nesting depth, regardless of the settings. Bounds stack use.
const MAX_DEPTH: usize = 1000;

/// The settings of one `cjson` instance. As in Redis, changes persist after the script ends.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    /// Encode excessively sparse arrays as objects instead of failing.
    sparse_as_object: bool,
    /// An array is excessively sparse if its last index exceeds this multiple of its element count.
    sparse_ratio: i32,
    /// An array whose last index is at most this is never excessively sparse.
    sparse_safe: i32,
    encode_depth: i32,
    decode_depth: i32,
    digits: i32,
    keep_buffer: bool,
    encode_invalid: InvalidNumbers,
    decode_invalid: bool,
    /// Mark decoded arrays, so that they are encoded as arrays even when empty.
    mark_lists: bool,
}

/// How infinities and NaN are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InvalidNumbers {
    Refused,
    Written,
    Null,
}

impl Default for Settings {
    fn default() -> Settings {
        Settings {
            sparse_as_object: false,
            sparse_ratio: 2,
            sparse_safe: 10,
            encode_depth: 1000,
            decode_depth: 1000,
            digits: 14,
            keep_buffer: true,
            encode_invalid: InvalidNumbers::Refused,
            decode_invalid: true,
            mark_lists: false,
        }
    }
}

pub(super) fn library(lua: &Lua, context: &Arc<Context>) -> mlua::Result<Table> {
    // The metatable that marks arrays. Scripts cannot access or modify it.
    let mark = lua.create_table()?;
    mark.raw_set("__metatable", false)?;
    module(lua, context, &mark, &None)
}

/// The settings of a `cjson.new()` instance. `None` for the global module, whose settings are per
/// user.
type InstanceSettings = Option<Arc<Mutex<Settings>>>;

fn module(
    lua: &Lua,
    context: &Arc<Context>,
    mark: &Table,
    settings: &InstanceSettings,
) -> mlua::Result<Table> {
    let cjson = lua.create_table()?;
    let (of_encode, set) = (mark.clone(), settings.clone());
    let encode =
        move |call: &Call<'_>| encode::encode(call, &of_encode, current_settings(call, &set));
    cjson.raw_set("encode", native(lua, context, encode)?)?;
    let (of_decode, set) = (mark.clone(), settings.clone());
    let decode =
        move |call: &Call<'_>| decode::decode(call, &of_decode, current_settings(call, &set));
    cjson.raw_set("decode", native(lua, context, decode)?)?;
    for (name, set) in SETTERS {
        let settings = settings.clone();
        let change = move |call: &Call<'_>| {
            let mut changed = current_settings(call, &settings);
            let answer = set(call, &mut changed)?;
            match &settings {
                Some(own) => *own.lock() = changed,
                None => call.context.set_json(changed),
            }
            Ok(answer)
        };
        cjson.raw_set(*name, native(lua, context, change)?)?;
    }
    let (of_new, mark) = (Arc::clone(context), mark.clone());
    let new = move |call: &Call<'_>| module(call.lua, &of_new, &mark, &Some(Arc::default()));
    cjson.raw_set("new", native(lua, context, new)?)?;
    cjson.raw_set("null", Value::NULL)?;
    cjson.raw_set("_NAME", "cjson")?;
    cjson.raw_set("_VERSION", "2.1.0")?;
    Ok(cjson)
}

/// Copies the settings, so that no lock is held while Lua runs: a finalizer might take it too.
fn current_settings(call: &Call<'_>, settings: &InstanceSettings) -> Settings {
    settings.as_ref().map_or_else(|| call.context.json(), |own| *own.lock())
}

type Setter = fn(&Call<'_>, &mut Settings) -> mlua::Result<MultiValue>;

/// Each setter applies its arguments and returns the current values.
const SETTERS: &[(&str, Setter)] = &[
    ("encode_sparse_array", |call, settings| {
        check_max_args(call, 3)?;
        switch(call, 1, &mut settings.sparse_as_object)?;
        integer(call, 2, 0, i32::MAX, &mut settings.sparse_ratio)?;
        integer(call, 3, 0, i32::MAX, &mut settings.sparse_safe)?;
        Ok(MultiValue::from_vec(vec![
            Value::Boolean(settings.sparse_as_object),
            Value::Integer(settings.sparse_ratio.into()),
            Value::Integer(settings.sparse_safe.into()),
        ]))
    }),
    ("encode_max_depth", |call, settings| {
        one_integer(call, 1, i32::MAX, &mut settings.encode_depth)
    }),
    ("decode_max_depth", |call, settings| {
        one_integer(call, 1, i32::MAX, &mut settings.decode_depth)
    }),
    ("encode_number_precision", |call, settings| one_integer(call, 1, 14, &mut settings.digits)),
    ("encode_keep_buffer", |call, settings| one_switch(call, &mut settings.keep_buffer)),
    ("decode_invalid_numbers", |call, settings| one_switch(call, &mut settings.decode_invalid)),
    ("decode_array_with_array_mt", |call, settings| one_switch(call, &mut settings.mark_lists)),
    ("encode_invalid_numbers", |call, settings| {
        check_max_args(call, 1)?;
        settings.encode_invalid = match call.get(1) {
            Value::Nil => settings.encode_invalid,
            Value::Boolean(false) => InvalidNumbers::Refused,
            Value::Boolean(true) => InvalidNumbers::Written,
            _ => match &*call.string(1)?.as_bytes() {
                b"off" => InvalidNumbers::Refused,
                b"on" => InvalidNumbers::Written,
                b"null" => InvalidNumbers::Null,
                other => return Err(invalid_option(call, other)),
            },
        };
        let answer = match settings.encode_invalid {
            InvalidNumbers::Null => Value::String(call.lua.create_string("null")?),
            other => Value::Boolean(other == InvalidNumbers::Written),
        };
        Ok(MultiValue::from_vec(vec![answer]))
    }),
];

fn check_max_args(call: &Call<'_>, max: usize) -> mlua::Result<()> {
    if call.args.len() > max {
        return Err(call.arg_error(max + 1, "found too many arguments"));
    }
    Ok(())
}

fn integer(call: &Call<'_>, n: usize, min: i32, max: i32, setting: &mut i32) -> mlua::Result<()> {
    if !call.get(n).is_nil() {
        let value = call.integer(n)? as i32;
        if !(min..=max).contains(&value) {
            return Err(call.arg_error(1, &format!("expected integer between {min} and {max}")));
        }
        *setting = value;
    }
    Ok(())
}

fn one_integer(call: &Call<'_>, min: i32, max: i32, setting: &mut i32) -> mlua::Result<MultiValue> {
    check_max_args(call, 1)?;
    integer(call, 1, min, max, setting)?;
    Ok(MultiValue::from_vec(vec![Value::Integer((*setting).into())]))
}

fn switch(call: &Call<'_>, n: usize, setting: &mut bool) -> mlua::Result<()> {
    *setting = match call.get(n) {
        Value::Nil => *setting,
        Value::Boolean(value) => *value,
        _ => match &*call.string(n)?.as_bytes() {
            b"off" => false,
            b"on" => true,
            other => return Err(invalid_option(call, other)),
        },
    };
    Ok(())
}

fn one_switch(call: &Call<'_>, setting: &mut bool) -> mlua::Result<MultiValue> {
    check_max_args(call, 1)?;
    switch(call, 1, setting)?;
    Ok(MultiValue::from_vec(vec![Value::Boolean(*setting)]))
}

fn invalid_option(call: &Call<'_>, option: &[u8]) -> mlua::Error {
    call.arg_error(1, &format!("invalid option '{}'", String::from_utf8_lossy(option)))
}
