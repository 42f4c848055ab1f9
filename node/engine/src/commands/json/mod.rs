//! JSON commands, based on RedisJSON 8.8's command reference and recorded replies.
//!
//! With a JSONPath, most commands reply with an array that has null for each match of the wrong
//! type. With a legacy path, they reply with a single result: the first match's for reads, the last
//! match's for writes.

mod arrays;
mod get;
mod inspect;
mod remove;
mod resp_encoding;
mod scalars;
mod set;
#[cfg(test)]
mod tests;

pub(super) use arrays::{arrappend, arrinsert, arrpop, arrtrim};
pub(super) use get::{get, mget};
pub(super) use inspect::{arrindex, arrlen, memory, objkeys, objlen, resp, strlen, type_of};
pub(super) use remove::{clear, del};
pub(super) use scalars::{numincrby, nummultby, numpowby, strappend, toggle};
pub(super) use set::{merge, mset, set};

use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{ReadContext, WriteContext};
use crate::values::json::{self, BYTES_MAX, Document, Edits, Node, Path};

const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
const NO_PATH: &str = "ERR Path does not exist";
const NO_ARRAY: &str = "ERR Path does not exist or not an array";
const NO_STRING: &str = "WRONGTYPE wrong type of path value - expected string";

/// Maximum total size of the values that one command processes. Matches can be nested and repeated.
const MATCHED_BYTES_MAX: usize = 4 * BYTES_MAX;

/// Parses argument `at` as a path. Defaults to the legacy root path.
fn path_at(argv: Argv<'_>, at: usize) -> Outcome<Path> {
    Path::parse(argv.get(at).unwrap_or(b"."))
}

/// Returns a path's matches for a read: only the first for a legacy path.
fn find<'d>(
    cx: &ReadContext<'_>,
    document: &'d Document<'_>,
    path: &Path,
) -> Outcome<Vec<Node<'d>>> {
    let root = document.root()?;
    let mut nodes = path.find_within(root, &mut cx.work_for(&root))?;
    nodes.truncate(if path.is_legacy() { 1 } else { usize::MAX });
    Ok(nodes)
}

/// Returns the total size of `nodes`, or an error if it exceeds the per-command limit.
fn checked_total_bytes<'n>(nodes: impl IntoIterator<Item = &'n Node<'n>>) -> Outcome<u64> {
    match json::bytes_of(nodes) {
        bytes if bytes <= MATCHED_BYTES_MAX as u64 => Ok(bytes),
        _ => Err(Failure::reply("ERR the matches of the path exceed 256 MiB in total")),
    }
}

/// Removes duplicate matches and those nested in another match.
fn outermost(mut nodes: Vec<Node<'_>>) -> Vec<Node<'_>> {
    nodes.sort_unstable_by_key(Node::offset);
    nodes.dedup_by(|later, earlier| later.offset() < earlier.range().end);
    nodes
}

/// Applies the edits that `plan` produces for a path's matches. The document must exist.
fn edit<'v>(
    cx: &mut WriteContext<'_>,
    key: &[u8],
    path: &Path,
    mut plan: impl FnMut(Vec<Node<'_>>, &mut Edits<'v>) -> Outcome,
) -> Outcome {
    let key = cx.key(key);
    cx.change_document(&key, |document| {
        let (document, mut edits) = (document.ok_or(Failure::reply(NO_KEY))?, Edits::default());
        plan(path.find(document.root()?)?, &mut edits)?;
        edits.finish(document)
    })
    .map(drop)
}

/// Replies with a write's result for each match. `unmatched` is the error for a legacy path without
/// a result.
fn reply_each<T>(
    w: &mut Writer<'_>,
    path: &Path,
    results: Vec<Option<T>>,
    unmatched: &'static str,
    mut reply: impl FnMut(T, &mut Writer<'_>) -> Outcome,
) -> Outcome {
    if path.is_legacy() {
        let last = results.into_iter().flatten().next_back();
        return reply(last.ok_or(Failure::reply(unmatched))?, w);
    }
    w.array(results.len());
    for result in results {
        match result {
            Some(result) => reply(result, w)?,
            None => w.null(),
        }
    }
    Ok(())
}

fn reply_len(len: usize, w: &mut Writer<'_>) -> Outcome {
    w.int(len as i64);
    Ok(())
}
