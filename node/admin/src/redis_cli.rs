//! A minimal `redis-cli`: sends commands and prints the replies like `redis-cli --raw`.

use std::io::{self, BufRead, Read, Write};
use std::time::Duration;

use cairn_protocol::resp::{Value, inline_split};

use super::fetch_rdb;
use crate::args::CallArgs;
use crate::connection::Client;

const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends the command and prints its reply.
///
/// # Errors
/// Communication with the node fails. As in redis-cli, an error reply is a failure only with `-e`.
pub fn call(args: &CallArgs) -> Result<(), String> {
    let mut client = Client::connect(&args.node, REPLY_TIMEOUT)?;
    if let Some(path) = &args.rdb {
        return fetch_rdb::save(client, path);
    }
    if let Some(db) = &args.db {
        client.call(&[b"SELECT", db.as_bytes()])?;
    }
    if args.scan {
        let filter = [b"MATCH", args.pattern.as_bytes()];
        return client.scan(&filter, |_, keys| keys.into_iter().try_for_each(print));
    }
    let unreadable = |error: io::Error| format!("cannot read standard input: {error}");
    let mut words: Vec<Vec<u8>> =
        args.words.iter().map(|it| it.as_encoded_bytes().into()).collect();
    if words.is_empty() {
        return io::stdin().lock().split(b'\n').try_for_each(|line| {
            let words = inline_split(&line.map_err(unreadable)?).ok_or("a quote is not closed")?;
            if words.is_empty() { Ok(()) } else { execute(&mut client, &words, args) }
        });
    }
    if args.appends_input {
        let mut input = Vec::new();
        io::stdin().read_to_end(&mut input).map_err(unreadable)?;
        words.push(input);
    }
    execute(&mut client, &words, args)
}

fn execute(client: &mut Client, words: &[Vec<u8>], args: &CallArgs) -> Result<(), String> {
    match client.call_raw(&words.iter().map(Vec::as_slice).collect::<Vec<_>>())? {
        Value::Error(text) if args.fails_on_error => Err(text),
        reply => print(&raw(&reply)),
    }
}

fn print(line: &[u8]) -> Result<(), String> {
    match io::stdout().write_all(&[line, b"\n"].concat()) {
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
