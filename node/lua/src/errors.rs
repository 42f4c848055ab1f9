//! Errors thrown by native functions, worded as in Lua and Redis.
//!
//! mlua passes a Rust error through Lua as userdata, which scripts must never see. The
//! error-catching functions in `prelude.lua` convert it to the value that Redis would have thrown,
//! and rethrow an abort.

use std::fmt;

use mlua::{Error, Lua, Value};

use super::sandbox::PRELUDE;

/// An error thrown by a native function.
#[derive(Clone, Debug)]
pub(super) enum Thrown {
    /// A plain message, which Lua code catches as a string.
    Text(Vec<u8>),
    /// An error code and message, which Lua code catches as a table with an `err` field.
    Reply {
        text: Vec<u8>,
        /// Whether the error came from a command, and so is already in the error statistics.
        by_command: bool,
    },
    /// The script is aborted. The context has the reason.
    End,
}

impl fmt::Display for Thrown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Reply { text, .. } => write!(f, "{}", text.escape_ascii()),
            Self::End => write!(f, "the script is ended"),
        }
    }
}

impl std::error::Error for Thrown {}

impl From<Thrown> for Error {
    fn from(thrown: Thrown) -> Error {
        Error::external(thrown)
    }
}

impl Thrown {
    /// Converts any mlua error.
    pub(super) fn of(error: &Error) -> Thrown {
        if let Some(thrown) = error.downcast_ref::<Thrown>() {
            return thrown.clone();
        }
        match error {
            Error::CallbackError { cause, .. } => Thrown::of(cause),
            Error::MemoryError(_) => Thrown::Text(b"not enough memory".to_vec()),
            Error::StackError => Thrown::Text(b"stack overflow".to_vec()),
            // Strip the traceback that mlua appends.
            Error::RuntimeError(text) => {
                let text = text.split("\nstack traceback:").next().unwrap_or_default();
                Thrown::Text(strip_prelude_location(text.as_bytes()).to_vec())
            }
            other => Thrown::Text(other.to_string().into_bytes()),
        }
    }

    /// Returns the value that a script catches. An abort stays an error.
    pub(super) fn into_value(self, lua: &Lua) -> mlua::Result<Value> {
        match self {
            Self::Text(text) => Ok(Value::String(lua.create_string(text)?)),
            Self::Reply { text, by_command } => {
                let table = lua.create_table()?;
                table.raw_set("err", lua.create_string(text)?)?;
                if by_command {
                    table.raw_set("ignore_error_stats_update", true)?;
                }
                Ok(Value::Table(table))
            }
            Self::End => Err(Self::End.into()),
        }
    }
}

/// Like `luaL_error`: prefixes the message with the caller's source location.
#[cold]
pub(super) fn fail(lua: &Lua, message: impl AsRef<[u8]>) -> Error {
    let mut text = caller_location(lua).into_bytes();
    text.extend_from_slice(message.as_ref());
    Thrown::Text(text).into()
}

/// Like `luaL_argerror`: returns the error for invalid argument `n` (1-based) of the running
/// function.
#[cold]
pub(super) fn bad_argument(lua: &Lua, n: usize, what: &str) -> Error {
    // If the prelude raised the error, name the prelude function that the script called.
    let mut level = 0;
    while is_prelude(lua, level + 1) {
        level += 1;
    }
    let names = lua.inspect_stack(level, |function| {
        let names = function.names();
        let name = names.name.map_or_else(|| "?".to_owned(), |name| name.into_owned());
        (name, names.name_what == Some("method"))
    });
    let (name, is_method) = names.unwrap_or_else(|| ("?".to_owned(), false));
    match (n, is_method) {
        (1, true) => fail(lua, format!("calling '{name}' on bad self ({what})")),
        (n, true) => fail(lua, format!("bad argument #{} to '{name}' ({what})", n - 1)),
        (n, false) => fail(lua, format!("bad argument #{n} to '{name}' ({what})")),
    }
}

/// Returns the calling script's `file:line: ` prefix, or an empty string if the caller is not a
/// script.
fn caller_location(lua: &Lua) -> String {
    let mut level = 1;
    while is_prelude(lua, level) {
        level += 1;
    }
    let at = lua.inspect_stack(level, |function| {
        let line = function.current_line()?;
        Some(format!("{}:{line}: ", function.source().short_src?))
    });
    at.flatten().unwrap_or_default()
}

pub(super) fn is_prelude(lua: &Lua, level: usize) -> bool {
    lua.inspect_stack(level, |function| function.source().short_src.as_deref() == Some(PRELUDE))
        == Some(true)
}

/// Strips a prelude source location from `message`. The C functions that the prelude replaces have
/// none.
pub(super) fn strip_prelude_location(message: &[u8]) -> &[u8] {
    let Some(rest) = message.strip_prefix(PRELUDE.as_bytes()) else { return message };
    let end = rest.windows(2).position(|pair| pair == b": ");
    end.map_or(message, |end| &rest[end + 2..])
}
