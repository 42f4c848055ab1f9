//! The program as `redis-cli`: one command, and its reply as `redis-cli --raw` prints it.

use std::io::{self, Write};
use std::time::Duration;

use cairn_protocol::resp::Value;

use super::peer::Peer;
use crate::ops::config::CallArgs;

const PATIENCE: Duration = Duration::from_secs(60);

/// Sends the command, and prints its reply.
///
/// # Errors
/// The node cannot be asked. As in redis-cli, an error reply counts only with `-e`.
pub fn call(args: &CallArgs) -> Result<(), String> {
    let mut peer = Peer::connect(&args.node, PATIENCE)?;
    if let Some(db) = &args.db {
        peer.ask(&[b"SELECT", db.as_bytes()])?;
    }
    peer.send(&args.words.iter().map(|word| word.as_encoded_bytes()).collect::<Vec<_>>())?;
    match peer.receive()? {
        Value::Error(text) if args.fails_on_error => Err(text),
        reply => {
            // A reader that went away, as `grep -q` does, has seen what it wanted.
            let _ = io::stdout().write_all(&[raw(&reply), vec![b'\n']].concat());
            Ok(())
        }
    }
}

fn raw(reply: &Value) -> Vec<u8> {
    match reply {
        Value::Array(items) => items.iter().map(raw).collect::<Vec<_>>().join(&b'\n'),
        Value::Int(number) => number.to_string().into_bytes(),
        Value::Simple(text) | Value::Error(text) => text.clone().into_bytes(),
        other => other.as_bytes().unwrap_or_default().to_vec(),
    }
}
