//! A minimal `redis-cli`: sends commands and prints the replies like `redis-cli --raw`.

use std::io::{self, BufRead, Read, Write};
use std::time::Duration;

use cairn_protocol::resp::{Value, inline_split};

use super::peer::Peer;
use super::snapshot;
use crate::ops::config::CallArgs;

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends the command and prints its reply.
///
/// # Errors
/// Communication with the node fails. As in redis-cli, an error reply is a failure only with `-e`.
pub fn call(args: &CallArgs) -> Result<(), String> {
    let mut peer = Peer::connect(&args.node, REPLY_TIMEOUT)?;
    if let Some(path) = &args.rdb {
        return snapshot::save(peer, path);
    }
    if let Some(db) = &args.db {
        peer.request(&[b"SELECT", db.as_bytes()])?;
    }
    if let Some(pattern) = &args.scan {
        return scan(&mut peer, pattern);
    }
    let unreadable = |error: io::Error| format!("cannot read standard input: {error}");
    let mut words: Vec<Vec<u8>> =
        args.words.iter().map(|it| it.as_encoded_bytes().into()).collect();
    if words.is_empty() {
        return io::stdin().lock().split(b'\n').try_for_each(|line| {
            let words = inline_split(&line.map_err(unreadable)?).ok_or("a quote is not closed")?;
            if words.is_empty() { Ok(()) } else { execute(&mut peer, &words, args) }
        });
    }
    if args.appends_input {
        let mut input = Vec::new();
        io::stdin().read_to_end(&mut input).map_err(unreadable)?;
        words.push(input);
    }
    execute(&mut peer, &words, args)
}

fn execute(peer: &mut Peer, words: &[Vec<u8>], args: &CallArgs) -> Result<(), String> {
    peer.send(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())?;
    match peer.receive()? {
        Value::Error(text) if args.fails_on_error => Err(text),
        reply => print(&reply),
    }
}

/// Prints the keys that match `pattern`, one per line.
fn scan(peer: &mut Peer, pattern: &str) -> Result<(), String> {
    let mut cursor = b"0".to_vec();
    loop {
        let page =
            peer.request(&[b"SCAN", &cursor, b"MATCH", pattern.as_bytes(), b"COUNT", b"1000"])?;
        let page = if let Value::Array(page) = &page { &page[..] } else { &[] };
        let [next, Value::Array(keys)] = page else {
            return Err(peer.refused("SCAN has an unexpected reply"));
        };
        keys.iter().try_for_each(print)?;
        cursor = raw(next);
        if cursor == b"0" {
            return Ok(());
        }
    }
}

fn print(reply: &Value) -> Result<(), String> {
    match io::stdout().write_all(&[raw(reply), vec![b'\n']].concat()) {
        // Ignore a pipe closed by its reader, such as `grep -q`.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(format!("cannot write to standard output: {error}"))
        }
        _ => Ok(()),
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
