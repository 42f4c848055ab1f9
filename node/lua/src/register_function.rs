//! Function libraries: `redis.register_function`.

use mlua::{Function as LuaFunction, Table, Value};

use super::context::RegisteredFunction;
use super::native::Call;
use super::redis::redis_error;
use super::{Flags, Function, shebang};

/// `redis.register_function`, with a table of named arguments or with name and callback.
pub(super) fn register(call: &Call<'_>) -> mlua::Result<()> {
    if !call.context.is_loading() {
        // A library function kept a reference to the load-time `redis` table.
        return Err(redis_error(
            "redis.register_function can only be called on FUNCTION LOAD command",
        ));
    }
    let registered = match call.args.len() {
        1 => parse_named_args(call)?,
        2 => {
            let name = text(call, call.get(1))?.ok_or_else(|| {
                redis_error("first argument to redis.register_function must be a string")
            })?;
            let Value::Function(callback) = call.get(2) else {
                return Err(redis_error(
                    "second argument to redis.register_function must be a function",
                ));
            };
            registered(name, None, Flags::default(), callback.clone())?
        }
        _ => return Err(redis_error("wrong number of arguments to redis.register_function")),
    };
    if !call.context.register(registered) {
        return Err(redis_error("Function already exists in the library"));
    }
    call.context.check_memory(call.context.registered_bytes())
}

fn registered(
    name: Vec<u8>,
    description: Option<Vec<u8>>,
    flags: Flags,
    callback: LuaFunction,
) -> mlua::Result<RegisteredFunction> {
    if !shebang::is_valid_name(&name) {
        return Err(redis_error(
            "Library names can only contain letters, numbers, or underscores(_) and must be at least \
             one character long",
        ));
    }
    let name = String::from_utf8_lossy(&name).into_owned();
    let flags = Flags { declared: true, ..flags };
    Ok(RegisteredFunction { function: Function { name, description, flags }, callback })
}

fn parse_named_args(call: &Call<'_>) -> mlua::Result<RegisteredFunction> {
    let Value::Table(args) = call.get(1) else {
        return Err(redis_error(
            "calling redis.register_function with a single argument is only applicable to Lua table \
             (representing named arguments).",
        ));
    };
    let (mut name, mut description, mut callback) = (None, None, None);
    let mut flags = Flags::default();
    for pair in args.pairs::<Value, Value>() {
        let (key, value) = pair?;
        let key = text(call, &key)?.ok_or_else(|| {
            redis_error("named argument key given to redis.register_function is not a string")
        })?;
        match &key.to_ascii_lowercase()[..] {
            b"function_name" => {
                name = Some(text(call, &value)?.ok_or_else(|| {
                    redis_error(
                        "function_name argument given to redis.register_function must be a string",
                    )
                })?);
            }
            b"description" => {
                description = Some(text(call, &value)?.ok_or_else(|| {
                    redis_error(
                        "description argument given to redis.register_function must be a string",
                    )
                })?);
            }
            b"callback" => match value {
                Value::Function(function) => callback = Some(function),
                _ => {
                    return Err(redis_error(
                        "callback argument given to redis.register_function must be a function",
                    ));
                }
            },
            b"flags" => match value {
                Value::Table(names) => flags = read_flags(call, &names)?,
                _ => {
                    return Err(redis_error(
                        "flags argument to redis.register_function must be a table representing \
                         function flags",
                    ));
                }
            },
            _ => return Err(redis_error("unknown argument given to redis.register_function")),
        }
    }
    let name = name
        .ok_or_else(|| redis_error("redis.register_function must get a function name argument"))?;
    let callback = callback
        .ok_or_else(|| redis_error("redis.register_function must get a callback argument"))?;
    registered(name, description, flags, callback)
}

fn read_flags(call: &Call<'_>, names: &Table) -> mlua::Result<Flags> {
    let mut flags = Flags::default();
    for i in 1.. {
        let name: Value = names.raw_get(i)?;
        if name.is_nil() {
            break;
        }
        let name = text(call, &name)?.unwrap_or_default();
        if !flags.set(&name.to_ascii_lowercase()) {
            return Err(redis_error("unknown flag given"));
        }
    }
    Ok(flags)
}

/// Coerces a string or number to bytes.
fn text(call: &Call<'_>, value: &Value) -> mlua::Result<Option<Vec<u8>>> {
    Ok(call.lua.coerce_string(value.clone())?.map(|text| text.as_bytes().to_vec()))
}
