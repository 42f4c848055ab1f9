//! Fetches an RDB file from a running server, as `redis-cli --rdb` does.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use cairn_protocol::number::parse_u64;

use crate::connection::Client;

const LINE_BYTES_MAX: usize = 64 << 10;

/// Requests a snapshot. Returns a reader, which ends early if the connection breaks, and the
/// expected length.
///
/// # Errors
/// The server refuses, or does not answer.
pub(super) fn fetch(mut client: Client) -> Result<(impl Read + use<>, u64), String> {
    client.send(&[b"SYNC"])?;
    let (address, mut line) = (client.address().to_owned(), b"\n".to_vec());
    // The server sends empty lines while it prepares the snapshot.
    while line == b"\n" {
        line.clear();
        let read = client.read_line(&mut line, LINE_BYTES_MAX);
        read.map_err(|error| client.disconnect_message(&error))?;
    }
    let line = line.trim_ascii_end();
    match line.strip_prefix(b"$").and_then(parse_u64) {
        Some(len) => Ok((client.raw.take(len), len)),
        None if line.is_empty() => Err(format!("{address}: it closed the connection")),
        None => {
            Err(format!("{address}: {}", String::from_utf8_lossy(line).trim_start_matches("-ERR ")))
        }
    }
}

/// Fetches a snapshot into a file; `-` is standard output.
///
/// # Errors
/// The transfer fails, leaving the file missing or incomplete.
pub(super) fn save(client: Client, path: &Path) -> Result<(), String> {
    let (mut bytes, len) = fetch(client)?;
    let mut copy =
        |to: &mut dyn Write| io::copy(&mut bytes, to).and_then(|len| to.flush().map(|()| len));
    let copied = match path == Path::new("-") {
        true => copy(&mut io::stdout()),
        false => File::create(path).and_then(|mut file| {
            let len = copy(&mut file)?;
            // A pipe, such as /dev/stdout, cannot be synced.
            if file.metadata()?.is_file() { file.sync_all().map(|()| len) } else { Ok(len) }
        }),
    };
    match copied.map_err(|error| format!("{} is incomplete: {error}", path.display()))? {
        copied if copied == len => Ok(()),
        copied => {
            Err(format!("{} is incomplete: {copied} of {len} bytes received", path.display()))
        }
    }
}
