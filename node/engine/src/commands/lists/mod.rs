//! Commands on lists.

mod edit;
mod get;
mod lmove;
mod pop;
mod push;

pub(super) use edit::{linsert, lrem, lset, ltrim};
pub(super) use get::{lindex, llen, lpos, lrange};
pub(super) use lmove::{lmove, lmovem, rpoplpush};
pub(super) use pop::{lmpop, lpop, rpop};
pub(super) use push::{lpush, lpushx, rpush, rpushx};

use cairn_protocol::WireError;
use cairn_protocol::number::parse_i64;

use crate::base::failure::{Failure, Outcome};
use crate::values::list::End;

/// Parses LEFT or RIGHT.
pub(crate) fn parse_end(word: &[u8]) -> Outcome<End> {
    match word {
        _ if word.eq_ignore_ascii_case(b"left") => Ok(End::Left),
        _ if word.eq_ignore_ascii_case(b"right") => Ok(End::Right),
        _ => Err(WireError::Syntax.into()),
    }
}

fn int(text: &[u8]) -> Outcome<i64> {
    parse_i64(text).ok_or_else(|| WireError::NotInteger.into())
}

/// Parses a count of at least `min`, or fails with the error `rejection`.
fn parse_count(text: &[u8], min: u64, rejection: &'static str) -> Outcome<u64> {
    parse_i64(text)
        .and_then(|count| u64::try_from(count).ok())
        .filter(|&count| count >= min)
        .ok_or_else(|| Failure::reply(rejection))
}

/// Converts inclusive indexes to a possibly empty range. Negative indexes count from the end.
fn range(start: i64, stop: i64, len: u64) -> std::ops::Range<u64> {
    let absolute = |index: i64| if index < 0 { index.saturating_add(len as i64) } else { index };
    let start = absolute(start).max(0) as u64;
    let end = absolute(stop).saturating_add(1).clamp(0, len as i64) as u64;
    if start < end { start..end } else { 0..0 }
}
