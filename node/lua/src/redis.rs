//! The `redis` table that scripts use.

use std::sync::Arc;

use cairn_protocol::number::push_f64;
use cairn_protocol::resp::{Argv, Proto};
use mlua::{IntoLuaMulti, Lua, Table, Value};

use super::Sha;
use super::context::Context;
use super::errors::Thrown;
use super::host;
use super::native::{Call, native, number, truncated};
use super::register_function::register;
use super::stack_arguments::{Argument, StackArguments};

/// The Redis version reported to scripts and by INFO.
pub const REDIS_VERSION: &str = "8.8.0";
const REDIS_VERSION_NUM: i64 = 0x0008_0800;

/// Builds the `redis` table that a library sees during FUNCTION LOAD.
pub(super) fn loading_library(lua: &Lua, context: &Arc<Context>) -> mlua::Result<Table> {
    let redis = lua.create_table()?;
    redis.raw_set("REDIS_VERSION", REDIS_VERSION)?;
    redis.raw_set("REDIS_VERSION_NUM", REDIS_VERSION_NUM)?;
    for (level, name) in
        ["LOG_DEBUG", "LOG_VERBOSE", "LOG_NOTICE", "LOG_WARNING"].iter().enumerate()
    {
        redis.raw_set(*name, level)?;
    }
    redis.raw_set("log", native(lua, context, log)?)?;
    redis.raw_set("register_function", native(lua, context, register)?)?;
    Ok(redis)
}

pub(super) fn library(lua: &Lua, context: &Arc<Context>) -> mlua::Result<Table> {
    let redis = loading_library(lua, context)?;
    redis.raw_set("register_function", Value::Nil)?;
    for (name, flags) in [("NONE", 0), ("AOF", 1), ("SLAVE", 2), ("REPLICA", 2), ("ALL", 3)] {
        redis.raw_set(format!("REPL_{name}"), flags)?;
    }
    fn put<R: IntoLuaMulti>(
        (redis, lua, context): (&Table, &Lua, &Arc<Context>),
        name: &str,
        function: impl Fn(&Call<'_>) -> mlua::Result<R> + Send + 'static,
    ) -> mlua::Result<()> {
        redis.raw_set(name, native(lua, context, function)?)
    }
    let to = (&redis, lua, context);
    redis.raw_set("call", native(lua, context, |call| host::command(call, true))?)?;
    redis.raw_set("pcall", native(lua, context, |call| host::command(call, false))?)?;
    redis.raw_set("acl_check_cmd", native(lua, context, acl_check_cmd)?)?;
    put(to, "sha1hex", sha1hex)?;
    put(to, "error_reply", error_reply)?;
    put(to, "status_reply", status_reply)?;
    put(to, "setresp", setresp)?;
    put(to, "set_repl", set_repl)?;
    put(to, "replicate_commands", |_| Ok(true))?;
    // There is no debugger.
    put(to, "breakpoint", |_| Ok(false))?;
    put(to, "debug", |_| Ok(()))?;
    Ok(redis)
}

/// Builds the `err` field of an error table, as Redis does. `message` is `-CODE text` or plain
/// text.
pub(super) fn error_text(message: &[u8]) -> Vec<u8> {
    let message = message.split(|&b| b == 0).next().unwrap_or_default();
    let (code, text) = match message.strip_prefix(b"-") {
        None => (&b"ERR"[..], message),
        Some(message) => match message.iter().position(|&b| b == b' ') {
            None => (&b"ERR"[..], message),
            Some(space) => (&message[..space], &message[space + 1..]),
        },
    };
    let is_end = |b: &u8| matches!(b, b'\r' | b'\n');
    let start = text.iter().position(|b| !is_end(b)).unwrap_or(text.len());
    let end = text.iter().rposition(|b| !is_end(b)).map_or(start, |last| last + 1);
    [code, b" ", &text[start..end]].concat()
}

pub(super) fn redis_error(message: &str) -> mlua::Error {
    Thrown::Reply { text: error_text(message.as_bytes()), by_command: false }.into()
}

/// A command's concatenated arguments and their end offsets.
#[derive(Default)]
pub(super) struct Arguments {
    pub(super) bytes: Vec<u8>,
    pub(super) ends: Vec<usize>,
}

impl Arguments {
    /// Copies in string and number arguments. Any other type is an error.
    pub(super) fn fill(&mut self, args: &StackArguments, context: &Context) -> mlua::Result<()> {
        self.bytes.clear();
        self.ends.clear();
        for arg in args.iter() {
            match arg {
                Argument::String(string) => self.bytes.extend_from_slice(string),
                // Adding zero drops the sign of -0, which no command would take for an integer.
                Argument::Number(number) => push_f64(&mut self.bytes, number + 0.0),
                Argument::Other => {
                    let text = "Lua redis lib command arguments must be strings or integers";
                    return Err(redis_error(text));
                }
            }
            // The same long string may be given thousands of times.
            context.check_memory(self.bytes.len() / 2)?;
            self.ends.push(self.bytes.len());
        }
        if self.ends.is_empty() {
            return Err(redis_error(
                "Please specify at least one argument for this redis lib call",
            ));
        }
        Ok(())
    }

    /// Iterates over the arguments.
    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let starts = std::iter::once(0).chain(self.ends.iter().copied());
        starts.zip(&self.ends).map(|(start, end)| &self.bytes[start..*end])
    }
}

fn sha1hex(call: &Call<'_>) -> mlua::Result<Value> {
    if call.args.len() != 1 {
        return Err(redis_error("wrong number of arguments"));
    }
    let text = call.lua.coerce_string(call.get(1).clone())?;
    call.context.check_if_large(text.as_ref().map_or(0, |text| text.as_bytes().len()))?;
    let sha = text.map_or_else(|| Sha::of(b""), |text| Sha::of(&text.as_bytes()));
    Ok(Value::String(call.lua.create_string(sha.as_bytes())?))
}

fn error_reply(call: &Call<'_>) -> mlua::Result<Value> {
    let (1, Value::String(text)) = (call.args.len(), call.get(1)) else {
        return wrong_arguments(call);
    };
    let text = text.as_bytes();
    let text = if text.starts_with(b"-") { text.to_vec() } else { [b"-", &text[..]].concat() };
    Thrown::Reply { text: error_text(&text), by_command: false }.into_value(call.lua)
}

fn status_reply(call: &Call<'_>) -> mlua::Result<Value> {
    let (1, Value::String(text)) = (call.args.len(), call.get(1)) else {
        return wrong_arguments(call);
    };
    let reply = call.lua.create_table()?;
    reply.raw_set("ok", text)?;
    Ok(Value::Table(reply))
}

/// Builds the error table for invalid arguments, which is returned to the script rather than
/// thrown.
fn wrong_arguments(call: &Call<'_>) -> mlua::Result<Value> {
    let text = error_text(b"wrong number or type of arguments");
    Thrown::Reply { text, by_command: false }.into_value(call.lua)
}

fn setresp(call: &Call<'_>) -> mlua::Result<()> {
    if call.args.len() != 1 {
        return Err(redis_error("redis.setresp() requires one argument."));
    }
    let proto = match number(call.lua, call.get(1)).map(truncated) {
        Some(2) => Proto::Resp2,
        Some(3) => Proto::Resp3,
        _ => return Err(redis_error("RESP version must be 2 or 3.")),
    };
    call.context.set_proto(proto);
    Ok(())
}

/// `redis.set_repl`. Only validates its argument, since a script's writes are always replicated.
fn set_repl(call: &Call<'_>) -> mlua::Result<()> {
    if call.args.len() != 1 {
        return Err(redis_error("redis.set_repl() requires two arguments."));
    }
    match number(call.lua, call.get(1)).map_or(0, truncated) {
        0..=3 => Ok(()),
        _ => Err(redis_error(
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

fn acl_check_cmd(call: &Call<'_, StackArguments>) -> mlua::Result<bool> {
    let mut arguments = Arguments::default();
    arguments.fill(&call.args, call.context)?;
    let argv: Vec<&[u8]> = arguments.iter().collect();
    let permitted = host::with_current(|host| host.permits(Argv::from(&argv[..])))?;
    permitted.ok_or_else(|| redis_error("Invalid command passed to redis.acl_check_cmd()"))
}

fn log(call: &Call<'_>) -> mlua::Result<()> {
    if call.args.len() < 2 {
        return Err(redis_error("redis.log() requires two arguments or more."));
    }
    let Some(level) = number(call.lua, call.get(1)).map(truncated) else {
        return Err(redis_error("First argument must be a number (log level)."));
    };
    if !(0..=3).contains(&level) {
        return Err(redis_error("Invalid debug level."));
    }
    let mut text = Vec::new();
    for (i, arg) in call.args.iter().skip(1).enumerate() {
        let Some(arg) = call.lua.coerce_string(arg.clone())? else { continue };
        if i > 0 {
            text.push(b' ');
        }
        text.extend_from_slice(&arg.as_bytes());
        call.context.check_memory(text.len())?;
    }
    host::with_current(|host| host.log(level, &text))
}
