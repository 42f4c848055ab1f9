//! The tools' fallbacks for nodes that run an older build.

use cairn_protocol::resp::Argv;
use cairn_protocol::resp::encode::push_request;

use super::resp_client::Info;

/// Maximum arguments per command, so that it fits in a log record of any version.
const ARGS_MAX: usize = 8000;

/// Returns why a node is not ready, if its INFO replication has no `unready` field.
pub(super) fn unready(info: &Info) -> Option<&'static str> {
    (info.field("raft_voter") == Some("0")).then_some("it is not a voter yet: it is still syncing")
}

/// Returns the error for a node whose status has no `safe_to_stop`.
pub(super) fn no_safe_to_stop_message(address: &str) -> String {
    format!(
        "{address} runs an older build, which cannot tell whether it is safe to stop: wait for \
         --ready on all nodes"
    )
}

/// Returns the numbers of held and incoming slots of a shard whose status has no `slots_held`.
pub(super) fn slot_counts(shard: &serde_json::Value, assigned: u64) -> (u64, u64) {
    (assigned, shard["coming"].as_u64().unwrap_or_default())
}

/// Fails if an error reply to CAIRN.BACKUP means that the node lacks the command.
pub(super) fn check_backup_support(address: &str, error: &str) -> Result<(), String> {
    if error.starts_with("ERR unknown ") {
        return Err(format!(
            "{address} runs a build without support for this backup: upgrade it first"
        ));
    }
    Ok(())
}

/// Whether an error reply to CAIRN.DB LIST means that the node lacks the command. Its INFO keyspace
/// then lists all databases.
pub(super) fn lacks_database_list(error: &str) -> bool {
    error.starts_with("ERR")
}

/// Appends a write that has too many arguments as several requests, and returns their count.
/// Returns `None` if the write is small enough or cannot be split.
pub(super) fn push_in_chunks(write: Argv<'_>, out: &mut Vec<u8>) -> Option<usize> {
    let (head, width) = chunk_layout(write).filter(|_| write.len() > ARGS_MAX)?;
    let rest: Vec<&[u8]> = write.iter().skip(head).collect();
    let chunks = rest.chunks(ARGS_MAX / width * width);
    let count = chunks.len();
    for chunk in chunks {
        let words: Vec<&[u8]> = write.iter().take(head).chain(chunk.iter().copied()).collect();
        push_request(out, words.into_iter());
    }
    Some(count)
}

/// For a command that can be split, returns the number of leading arguments to repeat in each
/// chunk, and the number of arguments per element.
fn chunk_layout(write: Argv<'_>) -> Option<(usize, usize)> {
    let is = |at: usize, words: &[&str]| {
        let word = write.get(at).unwrap_or_default();
        words.iter().any(|other| word.eq_ignore_ascii_case(other.as_bytes()))
    };
    match () {
        () if is(0, &["DEL", "UNLINK"]) => Some((1, 1)),
        () if is(0, &["MSET"]) => Some((1, 2)),
        () if is(0, &["HSET", "HMSET"]) => Some((2, 2)),
        () if is(0, &["ZADD"]) => {
            let scores =
                (2..write.len()).find(|at| !is(*at, &["NX", "XX", "GT", "LT", "CH", "INCR"]))?;
            Some((scores, 2))
        }
        () if is(0, &["RPUSH", "LPUSH", "RPUSHX", "LPUSHX", "PFADD"]) => Some((2, 1)),
        () if is(0, &["SADD", "SREM", "ZREM", "HDEL"]) => Some((2, 1)),
        () => None,
    }
}
