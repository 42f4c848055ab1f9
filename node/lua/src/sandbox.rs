//! The Lua sandbox: the globals that scripts see, all read-only.
//!
//! Redis patches Lua to make tables read-only. Here scripts get empty proxy tables, which forward
//! reads and reject writes. `prelude.lua` replaces the built-ins that bypass metatables where the
//! difference would be visible.

use std::sync::Arc;

use mlua::{Function, Lua, LuaOptions, LuaString, MultiValue, StdLib, Table, Value};

use super::context::{Context, UncaughtError};
use super::errors::{Thrown, bad_argument, fail, is_prelude, strip_prelude_location};
use super::native::{Call, native};
use super::{bits, json, msgpack, random, redis, strings, struct_library};

/// The chunk name of `prelude.lua` in messages and stack frames. The prelude hard-codes it too.
pub(super) const PRELUDE: &str = "[cairn]";

const READONLY: &str = "Attempt to modify a readonly table";

/// Handles into the sandboxed Lua state.
pub(super) struct Sandbox {
    /// Lua's original `xpcall`.
    pub(super) xpcall: Function,
    /// The error handler, which records the error for the reply.
    pub(super) handler: Function,
    /// Entry points for scripts and library functions (`prelude.lua`).
    pub(super) start_script: Function,
    pub(super) start_function: Function,
    /// The global environment of scripts.
    pub(super) script_env: Table,
    /// The global environment of library functions, without KEYS and ARGV.
    pub(super) function_env: Table,
    /// Its `__index` is `function_globals` or `loading_globals`.
    function_env_metatable: Table,
    function_globals: Table,
    /// The globals that a library sees while it is loaded.
    loading_globals: Table,
}

/// State used while building the sandbox.
struct Builder<'a> {
    lua: &'a Lua,
    context: &'a Arc<Context>,
    /// Maps each proxy to its real table.
    guarded: Table,
    readonly: Function,
    missing: Function,
}

impl Sandbox {
    pub(super) fn new(context: &Arc<Context>) -> mlua::Result<(Lua, Sandbox)> {
        let libraries = StdLib::TABLE | StdLib::STRING | StdLib::MATH | StdLib::OS;
        let lua = Lua::new_with(libraries, LuaOptions::new())?;
        let builder = Builder {
            lua: &lua,
            context,
            guarded: lua.create_table()?,
            readonly: native(&lua, context, readonly)?,
            missing: native(&lua, context, missing)?,
        };
        let sandbox = builder.build()?;
        lua.set_globals(sandbox.script_env.clone())?;
        Ok((lua, sandbox))
    }

    /// Switches between the load-time and call-time globals of libraries.
    pub(super) fn set_loading(&self, loading: bool) -> mlua::Result<()> {
        let globals = if loading { &self.loading_globals } else { &self.function_globals };
        self.function_env_metatable.raw_set("__index", globals)
    }
}

impl Builder<'_> {
    fn build(&self) -> mlua::Result<Sandbox> {
        let lua = self.lua;
        let original = lua.globals();
        let prelude = lua.load(include_str!("prelude.lua")).set_name(format!("={PRELUDE}"));
        let (base, coroutine, string, table, starters): (Table, Table, Table, Table, Function) =
            prelude.call((&original, self.natives()?, &self.guarded))?;

        let globals = lua.create_table()?;
        for name in [
            "_VERSION", "assert", "error", "gcinfo", "ipairs", "rawequal", "select", "tonumber",
            "tostring", "type",
        ] {
            globals.raw_set(name, original.raw_get::<Value>(name)?)?;
        }
        copy(&base, &globals)?;
        self.put(&globals, "collectgarbage", collect_garbage)?;
        self.put(&globals, "loadstring", load_string)?;

        let strings: Table = original.raw_get("string")?;
        copy(&string, &strings)?;
        self.put(&strings, "find", strings::find)?;
        self.put(&strings, "match", strings::match_)?;
        self.put(&strings, "rep", strings::rep)?;
        let string_guard = self.readonly_proxy(&strings)?;
        globals.raw_set("string", &string_guard)?;

        let tables: Table = original.raw_get("table")?;
        copy(&table, &tables)?;
        let coroutines: Table = original.raw_get("coroutine")?;
        copy(&coroutine, &coroutines)?;
        let math: Table = original.raw_get("math")?;
        self.put(&math, "random", random::random)?;
        self.put(&math, "randomseed", random::seed)?;
        let os = lua.create_table()?;
        os.raw_set("clock", original.raw_get::<Table>("os")?.raw_get::<Value>("clock")?)?;
        let redis = redis::library(lua, self.context)?;
        for (name, library) in [
            ("table", &tables),
            ("coroutine", &coroutines),
            ("math", &math),
            ("os", &os),
            ("redis", &redis),
            ("bit", &bits::library(lua, self.context)?),
            ("cjson", &json::library(lua, self.context)?),
            ("cmsgpack", &msgpack::library(lua, self.context)?),
            ("struct", &struct_library::library(lua, self.context)?),
        ] {
            globals.raw_set(name, self.readonly_proxy(library)?)?;
        }
        // String methods use the real table, but `getmetatable` returns a read-only proxy.
        if let Some(metatable) = lua.type_metatable::<LuaString>() {
            let shown = lua.create_table()?;
            shown.raw_set("__index", string_guard)?;
            metatable.raw_set("__metatable", self.readonly_proxy(&shown)?)?;
        }

        let function_globals = lua.create_table()?;
        copy(&globals, &function_globals)?;
        let (script_env, _) = self.env(&globals)?;
        let (function_env, function_env_metatable) = self.env(&function_globals)?;
        let handler = native(lua, self.context, handle_error)?;
        let (start_script, start_function) = starters.call((&globals, &handler))?;
        Ok(Sandbox {
            xpcall: original.raw_get("xpcall")?,
            handler,
            start_script,
            start_function,
            script_env,
            function_env,
            function_env_metatable,
            function_globals,
            loading_globals: self.loading_globals()?,
        })
    }

    /// Builds the native functions that only the prelude calls.
    fn natives(&self) -> mlua::Result<Table> {
        let natives = self.lua.create_table()?;
        natives.raw_set("readonly", &self.readonly)?;
        self.put(&natives, "fail", |call| -> mlua::Result<()> {
            Err(fail(call.lua, &*call.string(1)?.as_bytes()))
        })?;
        self.put(&natives, "bad_argument", |call| -> mlua::Result<()> {
            let what = call.string(2)?.to_string_lossy();
            Err(bad_argument(call.lua, call.integer(1)? as usize, &what))
        })?;
        self.put(&natives, "expected", expected)?;
        self.put(&natives, "settle", caught_value)?;
        self.put(&natives, "compile", load_string)?;
        self.put(&natives, "gsub", strings::gsub)?;
        self.put(&natives, "gsub_arguments", strings::gsub_arguments)?;
        self.put(&natives, "gmatch_arguments", strings::gmatch_arguments)?;
        self.put(&natives, "search", strings::search)?;
        Ok(natives)
    }

    fn put<R: mlua::IntoLuaMulti>(
        &self,
        table: &Table,
        name: &str,
        function: impl Fn(&Call<'_>) -> mlua::Result<R> + Send + 'static,
    ) -> mlua::Result<()> {
        table.raw_set(name, native(self.lua, self.context, function)?)
    }

    /// Creates a read-only proxy for `real`.
    fn readonly_proxy(&self, real: &Table) -> mlua::Result<Table> {
        let metatable = self.lua.create_table()?;
        metatable.raw_set("__metatable", false)?;
        self.create_proxy(real, &metatable)
    }

    fn create_proxy(&self, real: &Table, metatable: &Table) -> mlua::Result<Table> {
        metatable.raw_set("__index", real)?;
        metatable.raw_set("__newindex", &self.readonly)?;
        let guard = self.lua.create_table()?;
        guard.set_metatable(Some(metatable.clone()))?;
        self.guarded.raw_set(&guard, real)?;
        Ok(guard)
    }

    /// Creates a read-only environment over `globals`. Returns it and its metatable.
    fn env(&self, globals: &Table) -> mlua::Result<(Table, Table)> {
        self.refuse_missing(globals)?;
        let shown = self.lua.create_table()?;
        shown.raw_set("__index", &self.missing)?;
        let metatable = self.lua.create_table()?;
        metatable.raw_set("__metatable", self.readonly_proxy(&shown)?)?;
        let env = self.create_proxy(globals, &metatable)?;
        globals.raw_set("_G", &env)?;
        Ok((env, metatable))
    }

    /// Makes reading a missing key of `table` an error.
    fn refuse_missing(&self, table: &Table) -> mlua::Result<()> {
        let metatable = self.lua.create_table()?;
        metatable.raw_set("__index", &self.missing)?;
        table.set_metatable(Some(metatable))
    }

    fn loading_globals(&self) -> mlua::Result<Table> {
        let redis = redis::loading_library(self.lua, self.context)?;
        self.refuse_missing(&redis)?;
        let globals = self.lua.create_table()?;
        globals.raw_set("redis", self.readonly_proxy(&redis)?)?;
        self.refuse_missing(&globals)?;
        Ok(globals)
    }
}

fn copy(from: &Table, to: &Table) -> mlua::Result<()> {
    from.for_each(|name: Value, value: Value| to.raw_set(name, value))
}

/// Compiles Lua source. `name` is a chunk name: `@file` or `=name`.
///
/// The garbage collector is paused, because Lua 5.1's parser holds unanchored strings
/// (CVE-2025-49844). Bytecode, which Lua does not verify, is parsed as text and thus rejected.
pub(super) fn compile(lua: &Lua, source: &[u8], name: &str) -> mlua::Result<Function> {
    let text;
    let source = match source {
        [b'\x1b', ..] => {
            text = [b" ", source].concat();
            &text
        }
        source => source,
    };
    lua.gc_stop();
    let compiled = lua.load(source).set_name(name).set_mode(mlua::chunk::ChunkMode::Text);
    let compiled = compiled.into_function();
    lua.gc_restart();
    compiled
}

/// `loadstring`.
fn load_string(call: &Call<'_>) -> mlua::Result<MultiValue> {
    let source = call.string(1)?;
    let name = if call.get(2).is_nil() { source.clone() } else { call.string(2)? };
    let name = name.as_bytes();
    let name = name.split(|&b| b == 0).next().unwrap_or_default();
    call.context.check_if_large(source.as_bytes().len())?;
    let compiled = compile(call.lua, &source.as_bytes(), &String::from_utf8_lossy(name));
    Ok(match compiled {
        Ok(function) => MultiValue::from_vec(vec![Value::Function(function)]),
        Err(_) if call.context.abort_reason().is_some() => return Err(Thrown::End.into()),
        Err(error) => {
            let message = call.lua.create_string(message(&error))?;
            MultiValue::from_vec(vec![Value::Nil, Value::String(message)])
        }
    })
}

/// Returns Lua's message for a compile error.
pub(super) fn message(error: &mlua::Error) -> Vec<u8> {
    match error {
        mlua::Error::SyntaxError { message, .. } => message.clone().into_bytes(),
        other => match Thrown::of(other) {
            Thrown::Text(text) | Thrown::Reply { text, .. } => text,
            Thrown::End => Vec::new(),
        },
    }
}

/// `__newindex` of read-only tables. Errors raised through Lua's built-ins have no source location.
fn readonly(call: &Call<'_>) -> mlua::Result<()> {
    if is_prelude(call.lua, 1) {
        return Err(Thrown::Text(READONLY.into()).into());
    }
    Err(fail(call.lua, READONLY))
}

/// The `__index` metamethod for undefined globals.
fn missing(call: &Call<'_>) -> mlua::Result<()> {
    if call.args.len() != 2 {
        let text = "Wrong number of arguments to luaProtectedTableError";
        return Err(fail(call.lua, text));
    }
    let Some(name) = call.lua.coerce_string(call.get(2).clone())? else {
        let text = "Second argument to luaProtectedTableError must be a string or number";
        return Err(fail(call.lua, text));
    };
    let name = name.to_string_lossy();
    let text = format!("Script attempted to access nonexistent global variable '{name}'");
    Err(fail(call.lua, text))
}

/// Called by the prelude as `expected(n, kind, ...)`. Raises an error saying that the `n`th of the
/// remaining arguments must have type `kind`.
fn expected(call: &Call<'_>) -> mlua::Result<()> {
    let n = call.integer(1)? as usize;
    let kind = call.string(2)?.to_string_lossy();
    let got = call.args.get(1 + n).map_or("no value", super::native::type_name);
    Err(bad_argument(call.lua, n, &format!("{kind} expected, got {got}")))
}

/// Converts an error thrown by Lua or a native function to the value that a script catches.
fn caught_value(call: &Call<'_>) -> mlua::Result<Value> {
    match call.get(1) {
        Value::Error(error) => Thrown::of(error).into_value(call.lua),
        Value::String(text) => {
            Ok(Value::String(call.lua.create_string(strip_prelude_location(&text.as_bytes()))?))
        }
        other => Ok(other.clone()),
    }
}

/// The error handler under which scripts run. It sees Lua's stack as it was when the error was thrown.
fn handle_error(call: &Call<'_>) -> mlua::Result<()> {
    let text = match call.get(1) {
        Value::Error(error) => match Thrown::of(error) {
            Thrown::Text(text) => [b"ERR ", &text[..]].concat(),
            Thrown::Reply { text, .. } => text,
            Thrown::End => call.context.abort_reason().unwrap_or_default().into_bytes(),
        },
        Value::Table(table) => match call.lua.coerce_string(table.raw_get("err")?)? {
            Some(text) => text.as_bytes().to_vec(),
            None => b"ERR The script threw a table that has no field 'err'".to_vec(),
        },
        Value::Nil => b"ERR nil".to_vec(),
        Value::Boolean(value) => format!("ERR {value}").into_bytes(),
        other => match call.lua.coerce_string(other.clone())? {
            Some(text) => [b"ERR ", strip_prelude_location(&text.as_bytes())].concat(),
            None => format!("ERR {}: {:p}", super::native::type_name(other), other.to_pointer())
                .into_bytes(),
        },
    };
    call.context.set_failure(UncaughtError { text, at: thrown_at(call.lua) });
    Ok(())
}

/// Returns the source and line of the function that threw, or of its caller if it is native.
/// Prelude frames are skipped.
fn thrown_at(lua: &Lua) -> Option<String> {
    let is_native = lua.inspect_stack(1, |function| function.source().what == "C")?;
    let mut level = if is_native { 2 } else { 1 };
    while is_prelude(lua, level) {
        level += 1;
    }
    let at = lua.inspect_stack(level, |function| {
        // A frame replaced by a tail call has no line.
        let line = function.current_line()?;
        Some(format!("{}:{line}", function.source().source.unwrap_or_default()))
    });
    at.flatten()
}

/// `collectgarbage`. Tuning options are ignored, since they would affect later scripts.
fn collect_garbage(call: &Call<'_>) -> mlua::Result<Value> {
    let option =
        if call.get(1).is_nil() { "collect".to_owned() } else { call.string(1)?.to_string_lossy() };
    Ok(match &*option {
        "collect" => {
            call.context.check()?;
            call.lua.gc_collect()?;
            Value::Integer(0)
        }
        "count" => Value::Number(call.lua.used_memory() as f64 / 1024.0),
        "step" => {
            call.context.check()?;
            Value::Boolean(call.lua.gc_step()?)
        }
        "stop" | "restart" => Value::Integer(0),
        // Lua's defaults.
        "setpause" | "setstepmul" => Value::Integer(200),
        _ => return Err(call.arg_error(1, &format!("invalid option '{option}'"))),
    })
}
