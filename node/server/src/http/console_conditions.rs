//! Conditional writes, with which the console changes only what its user has seen.
//!
//! A request is one or more `IF expected read...`, and then a write to the key that they read. The
//! only reply is the write's, or a `CHANGED` error if a read does not return what is expected.

use cairn_protocol::resp::Value as Reply;

type Command = Vec<Vec<u8>>;

/// A write to another element of the key also aborts the transaction, so it is retried.
const ATTEMPTS_MAX: usize = 20;

const CHANGED: &str = "CHANGED a condition does not hold, so nothing was written";

/// Removes the `IF expected` from the leading commands, and returns the expected values.
pub(super) fn take_expected(commands: &mut [Command]) -> Vec<Vec<u8>> {
    let Some((_, reads)) = commands.split_last_mut() else { return Vec::new() };
    if !reads.iter().all(|words| words.len() > 3 && words[0] == b"IF") {
        return Vec::new();
    }
    reads.iter_mut().filter_map(|words| words.drain(..2).next_back()).collect()
}

/// Executes the last of `commands` if the others return the `expected` values, as one atomic step.
pub(super) async fn write_if<E>(
    expected: &[Vec<u8>],
    commands: &[Command],
    mut exchange: impl AsyncFnMut(Vec<Command>) -> Result<Vec<Reply>, E>,
) -> Result<Reply, E> {
    let (reads, write) = commands.split_at(expected.len());
    // Each read is `[CAIRN.IN db] command key ...`.
    let watches = reads.iter().map(|read| {
        let (prefix, rest) =
            read.split_at(if read.len() > 3 && read[0] == b"CAIRN.IN" { 2 } else { 0 });
        [prefix, &[b"WATCH".to_vec()], &rest[1..2]].concat()
    });
    let checks: Vec<Command> =
        watches.chain(reads.iter().cloned()).chain([vec![b"MULTI".to_vec()]]).collect();
    let is_error = |reply: &&Reply| matches!(reply, Reply::Error(_));
    for _ in 0..ATTEMPTS_MAX {
        // Await MULTI: if it is denied, the write would run unconditionally.
        let replies = exchange(checks.clone()).await?;
        if let Some(error) = replies.iter().find(is_error) {
            return Ok(error.clone());
        }
        if !replies[reads.len()..].iter().zip(expected).all(|(reply, text)| is_same(reply, text)) {
            break;
        }
        let replies = exchange([write, &[vec![b"EXEC".to_vec()]]].concat()).await?;
        if let Some(error) = replies.iter().find(is_error) {
            return Ok(error.clone());
        }
        if let Some(Reply::Array(written)) = replies.last() {
            return Ok(written.first().cloned().unwrap_or(Reply::Null));
        }
    }
    Ok(Reply::Error(CHANGED.to_owned()))
}

fn is_same(reply: &Reply, text: &[u8]) -> bool {
    match reply {
        Reply::Int(number) => number.to_string().as_bytes() == text,
        // JavaScript formats numbers in its own way.
        Reply::Double(number) => String::from_utf8_lossy(text).parse() == Ok(*number),
        reply => reply.as_bytes() == Some(text),
    }
}
