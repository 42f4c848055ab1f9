//! Reads a native function's arguments in place, on Lua's stack. mlua's own values are registered and
//! released under its lock, which was a third of the time of a `redis.call`.
#![expect(unsafe_code)]

use std::ffi::c_int;
use std::ops::RangeInclusive;

use mlua::state::RawLua;
use mlua::{FromLuaMulti, Lua, MultiValue, ffi};

/// One argument.
pub(super) enum Argument<'a> {
    String(&'a [u8]),
    Number(f64),
    Other,
}

/// The arguments of the running native function. Only [`native`](super::native::native) may create
/// them: it lends them for the duration of the call, during which they stay on the stack.
pub(super) struct StackArguments {
    state: *mut ffi::lua_State,
    indices: RangeInclusive<c_int>,
}

impl FromLuaMulti for StackArguments {
    fn from_lua_multi(_: MultiValue, _: &Lua) -> mlua::Result<StackArguments> {
        Err(mlua::Error::runtime("the arguments are not on the stack"))
    }

    unsafe fn from_stack_multi(count: c_int, lua: &RawLua) -> mlua::Result<StackArguments> {
        let state = lua.state();
        // SAFETY: mlua passes the running coroutine, and holds its lock.
        let top = unsafe { ffi::lua_gettop(state) };
        Ok(StackArguments { state, indices: top - count + 1..=top })
    }
}

impl StackArguments {
    pub(super) fn iter(&self) -> impl Iterator<Item = Argument<'_>> {
        // SAFETY: each index is on the stack of the running call. None of these functions allocates or
        // raises an error for a value of its own type, and Lua neither moves nor frees a string that
        // is on the stack.
        self.indices.clone().map(|index| unsafe {
            match ffi::lua_type(self.state, index) {
                ffi::LUA_TSTRING => {
                    let mut len = 0;
                    let start = ffi::lua_tolstring(self.state, index, &raw mut len);
                    Argument::String(std::slice::from_raw_parts(start.cast(), len))
                }
                ffi::LUA_TNUMBER => Argument::Number(ffi::lua_tonumber(self.state, index)),
                _ => Argument::Other,
            }
        })
    }
}
