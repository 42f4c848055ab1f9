//! Interruptible replacements for `string.rep` and the pattern functions of `string`.

use mlua::{LuaString, MultiValue, Table, Value};

use super::context::POLL_THRESHOLD_BYTES;
use super::errors::fail;
use super::native::{Call, truncated, type_name};
use super::pattern::{Capture, MatchError, Matcher};

fn thrown(call: &Call<'_>, fault: MatchError) -> mlua::Error {
    match fault {
        MatchError::Pattern(text) => fail(call.lua, text),
        MatchError::Stopped(error) => error,
    }
}

fn value(call: &Call<'_>, capture: Capture<'_>) -> mlua::Result<Value> {
    Ok(match capture {
        Capture::Text(text) => Value::String(call.lua.create_string(text)?),
        Capture::Position(position) => Value::Integer(position as i64),
    })
}

/// Pushes all captures, or the whole match if there are none and `whole` is set.
fn push_captures(
    call: &Call<'_>,
    matcher: &Matcher<'_>,
    (start, end): (usize, usize),
    whole: bool,
    values: &mut MultiValue,
) -> mlua::Result<()> {
    let count = if matcher.captures() == 0 && whole { 1 } else { matcher.captures() };
    for i in 0..count {
        let capture = matcher.capture(i, start, end).map_err(|fault| thrown(call, fault))?;
        values.push_back(value(call, capture)?);
    }
    Ok(())
}

/// `string.find`.
pub(super) fn find(call: &Call<'_>) -> mlua::Result<MultiValue> {
    find_or_match(call, true)
}

/// `string.match`.
pub(super) fn match_(call: &Call<'_>) -> mlua::Result<MultiValue> {
    find_or_match(call, false)
}

fn find_or_match(call: &Call<'_>, find: bool) -> mlua::Result<MultiValue> {
    let (text, pattern) = (call.string(1)?, call.string(2)?);
    let (text, pattern) = (&*text.as_bytes(), &*pattern.as_bytes());
    let len = text.len() as i64;
    let start = match call.integer_or(3, 1)? {
        start if start < 0 => (len + start).max(0),
        start => (start - 1).clamp(0, len),
    } as usize;
    let mut values = MultiValue::with_capacity(3);
    if find && (is_true(call.get(4)) || is_plain(pattern)) {
        call.context.check_if_large(text.len() - start)?;
        match memchr::memmem::find(&text[start..], pattern) {
            Some(at) => {
                values.push_back(Value::Integer((start + at) as i64 + 1));
                values.push_back(Value::Integer((start + at + pattern.len()) as i64));
            }
            None => values.push_back(Value::Nil),
        }
        return Ok(values);
    }
    let (pattern, anchored) = unanchored(pattern);
    let should_continue = || call.context.check();
    let mut matcher = Matcher::new(text, pattern, &should_continue);
    match matcher.find_from(start, anchored).map_err(|fault| thrown(call, fault))? {
        Some((start, end)) => {
            if find {
                values.push_back(Value::Integer(start as i64 + 1));
                values.push_back(Value::Integer(end as i64));
            }
            push_captures(call, &matcher, (start, end), !find, &mut values)?;
        }
        None => values.push_back(Value::Nil),
    }
    Ok(values)
}

fn is_true(value: &Value) -> bool {
    !matches!(value, Value::Nil | Value::Boolean(false))
}

/// Returns whether the pattern has no special characters before its first NUL.
fn is_plain(pattern: &[u8]) -> bool {
    !pattern.iter().take_while(|b| **b != 0).any(|b| b"^$*+?.([%-".contains(b))
}

fn unanchored(pattern: &[u8]) -> (&[u8], bool) {
    pattern.strip_prefix(b"^").map_or((pattern, false), |rest| (rest, true))
}

/// `search(s, pattern, at, anchored)`: returns the zero-based start and end of the next match, then
/// its captures or the whole match.
pub(super) fn search(call: &Call<'_>) -> mlua::Result<MultiValue> {
    let (text, pattern) = (call.string(1)?, call.string(2)?);
    let (text, pattern) = (&*text.as_bytes(), &*pattern.as_bytes());
    let should_continue = || call.context.check();
    let mut matcher = Matcher::new(text, pattern, &should_continue);
    let start = call.integer(3)? as usize;
    let found =
        matcher.find_from(start, is_true(call.get(4))).map_err(|fault| thrown(call, fault))?;
    let mut values = MultiValue::with_capacity(3);
    if let Some((start, end)) = found {
        values.push_back(Value::Integer(start as i64));
        values.push_back(Value::Integer(end as i64));
        push_captures(call, &matcher, (start, end), true, &mut values)?;
    }
    Ok(values)
}

/// Parses `string.gmatch`'s arguments.
pub(super) fn gmatch_arguments(call: &Call<'_>) -> mlua::Result<(LuaString, LuaString)> {
    Ok((call.string(1)?, call.string(2)?))
}

/// Parses `string.gsub`'s arguments: the text, the pattern without its anchor, the maximum count,
/// and whether it was anchored.
pub(super) fn gsub_arguments(call: &Call<'_>) -> mlua::Result<(LuaString, LuaString, i64, bool)> {
    let (text, pattern) = (call.string(1)?, call.string(2)?);
    let max = call.integer_or(4, text.as_bytes().len() as i64 + 1)?;
    let pattern = pattern.as_bytes();
    let (pattern, anchored) = unanchored(&pattern);
    Ok((text, call.lua.create_string(pattern)?, max, anchored))
}

/// The replacement argument of `string.gsub`.
enum Replacement {
    /// A template, with `%1` for the first capture.
    Text(LuaString),
    /// A table indexed by the first capture.
    Table(Table),
}

/// `string.gsub` with a string or table replacement. The prelude handles functions.
pub(super) fn gsub(call: &Call<'_>) -> mlua::Result<(LuaString, i64)> {
    let (text, pattern) = (call.string(1)?, call.string(2)?);
    let replacement = match call.get(3) {
        Value::Table(table) => Replacement::Table(table.clone()),
        Value::String(_) | Value::Integer(_) | Value::Number(_) => {
            Replacement::Text(call.string(3)?)
        }
        _ => return Err(call.arg_error(3, "string/function/table expected")),
    };
    let text = &*text.as_bytes();
    let max = call.integer_or(4, text.len() as i64 + 1)?;
    let pattern = pattern.as_bytes();
    let (pattern, anchored) = unanchored(&pattern);
    let should_continue = || call.context.check();
    let mut matcher = Matcher::new(text, pattern, &should_continue);
    let (mut out, mut at, mut count) = (Vec::with_capacity(text.len()), 0, 0);
    // The template is scanned for each match, even if it expands to nothing.
    let with_bytes = call.get(3).as_string().map_or(0, |with| with.as_bytes().len());
    let ask_every = (POLL_THRESHOLD_BYTES / (with_bytes + 1)).max(1) as i64;
    while count < max {
        let end = matcher.match_at(at).map_err(|fault| thrown(call, fault))?;
        if let Some(end) = end {
            count += 1;
            if count % ask_every == 0 {
                call.context.check()?;
            }
            push_replacement(call, &matcher, (at, end), &replacement, text, &mut out)?;
            call.context.check_memory(out.len())?;
        }
        match end {
            Some(end) if end > at => at = end,
            _ => {
                // No match, or an empty one: copy the next byte.
                let Some(byte) = text.get(at) else { break };
                out.push(*byte);
                at += 1;
            }
        }
        if anchored {
            break;
        }
    }
    out.extend_from_slice(&text[at..]);
    call.context.check_if_large(out.len())?;
    Ok((call.lua.create_string(out)?, count))
}

fn push_replacement(
    call: &Call<'_>,
    matcher: &Matcher<'_>,
    (start, end): (usize, usize),
    replacement: &Replacement,
    text: &[u8],
    out: &mut Vec<u8>,
) -> mlua::Result<()> {
    let capture = |i| matcher.capture(i, start, end).map_err(|fault| thrown(call, fault));
    match replacement {
        Replacement::Text(with) => {
            let with = with.as_bytes();
            let mut bytes = with.iter();
            while let Some(&byte) = bytes.next() {
                if byte != b'%' {
                    out.push(byte);
                    continue;
                }
                // Treat a trailing `%` as followed by NUL, as Lua's C implementation does.
                match bytes.next().copied().unwrap_or(0) {
                    b'0' => out.extend_from_slice(&text[start..end]),
                    digit @ b'1'..=b'9' => match capture(usize::from(digit - b'1'))? {
                        Capture::Text(text) => out.extend_from_slice(text),
                        Capture::Position(position) => {
                            out.extend_from_slice(position.to_string().as_bytes());
                        }
                    },
                    other => out.push(other),
                }
                call.context.check_memory(out.len())?;
            }
        }
        Replacement::Table(table) => match table.get(value(call, capture(0)?)?)? {
            Value::Nil | Value::Boolean(false) => out.extend_from_slice(&text[start..end]),
            found => match call.lua.coerce_string(found.clone())? {
                Some(found) => out.extend_from_slice(&found.as_bytes()),
                None => {
                    let kind = type_name(&found);
                    return Err(fail(call.lua, format!("invalid replacement value (a {kind})")));
                }
            },
        },
    }
    Ok(())
}

/// `string.rep`.
pub(super) fn rep(call: &Call<'_>) -> mlua::Result<LuaString> {
    let text = call.string(1)?;
    let times = truncated(call.number(2)?) as i32;
    let text = text.as_bytes();
    let times = usize::try_from(times).unwrap_or(0);
    let len = text.len().saturating_mul(times);
    call.context.check_memory(len)?;
    let repeated =
        call.lua.create_string(if len == 0 { Vec::new() } else { text.repeat(times) })?;
    call.context.check_if_large(len).map(|()| repeated)
}
