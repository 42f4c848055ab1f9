//! Native (Rust) functions called from Lua: argument access and panic handling.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use mlua::{FromLuaMulti, Function, IntoLuaMulti, Lua, LuaString, MultiValue, Value};

use super::context::Context;
use super::errors::{Thrown, bad_argument};

/// A call to a native function.
pub(super) struct Call<'a, A = MultiValue> {
    pub(super) lua: &'a Lua,
    pub(super) context: &'a Context,
    pub(super) args: A,
}

/// Wraps `function` as a Lua function. A panic aborts the script, and the interpreter is rebuilt.
pub(super) fn native<A: FromLuaMulti, R: IntoLuaMulti>(
    lua: &Lua,
    context: &Arc<Context>,
    function: impl Fn(&Call<'_, A>) -> mlua::Result<R> + Send + 'static,
) -> mlua::Result<Function> {
    let context = Arc::clone(context);
    lua.create_function(move |lua, args: A| {
        let call = Call { lua, context: &context, args };
        catch_unwind(AssertUnwindSafe(|| function(&call))).unwrap_or_else(|_| {
            context.record_panic();
            Err(Thrown::End.into())
        })
    })
}

impl Call<'_> {
    /// Returns argument `n` (1-based), or nil if it is absent.
    pub(super) fn get(&self, n: usize) -> &Value {
        self.args.get(n - 1).unwrap_or(&Value::Nil)
    }

    /// Like `luaL_checklstring`: returns a string argument, converting a number if needed.
    pub(super) fn string(&self, n: usize) -> mlua::Result<LuaString> {
        match self.get(n) {
            Value::String(string) => Ok(string.clone()),
            number @ (Value::Integer(_) | Value::Number(_)) => {
                let string = self.lua.coerce_string(number.clone())?;
                string.ok_or_else(|| self.type_error(n, "string"))
            }
            _ => Err(self.type_error(n, "string")),
        }
    }

    /// Like `luaL_checknumber`: returns a number argument, converting a numeric string if needed.
    pub(super) fn number(&self, n: usize) -> mlua::Result<f64> {
        number(self.lua, self.get(n)).ok_or_else(|| self.type_error(n, "number"))
    }

    /// Equivalent to `luaL_checkinteger`.
    pub(super) fn integer(&self, n: usize) -> mlua::Result<i64> {
        self.number(n).map(truncated)
    }

    /// Equivalent to `luaL_optinteger`.
    pub(super) fn integer_or(&self, n: usize, default: i64) -> mlua::Result<i64> {
        if self.get(n).is_nil() { Ok(default) } else { self.integer(n) }
    }

    /// Equivalent to `luaL_argerror`.
    pub(super) fn arg_error(&self, n: usize, what: &str) -> mlua::Error {
        bad_argument(self.lua, n, what)
    }

    /// Equivalent to `luaL_typerror`.
    pub(super) fn type_error(&self, n: usize, kind: &str) -> mlua::Error {
        let got = self.args.get(n - 1).map_or("no value", type_name);
        bad_argument(self.lua, n, &format!("{kind} expected, got {got}"))
    }
}

/// Coerces a number or numeric string to a float.
pub(super) fn number(lua: &Lua, value: &Value) -> Option<f64> {
    match value {
        Value::String(_) => lua.coerce_number(value.clone()).ok()?,
        other => double(other),
    }
}

/// Returns a numeric value as a float. Lua 5.1 has only doubles, but mlua presents whole ones as
/// integers.
pub(super) fn double(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(integer) => Some(*integer as f64),
        Value::Number(number) => Some(*number),
        _ => None,
    }
}

/// Converts like a C cast on x86-64, to match Redis's replies: NaN and out-of-range values become
/// `i64::MIN`.
pub(super) fn truncated(number: f64) -> i64 {
    const END: f64 = 9_223_372_036_854_775_808.0;
    if (-END..END).contains(&number) { number as i64 } else { i64::MIN }
}

/// Equivalent to Lua's `type`.
pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Integer(_) | Value::Number(_) => "number",
        Value::LightUserData(_) | Value::Error(_) => "userdata",
        other => other.type_name(),
    }
}
