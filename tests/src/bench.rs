//! Benchmark helpers: loading, medians, tables, peers and comparisons ([`servers`]).

pub mod servers;

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::time::Duration;

use crate::external_programs;
use crate::process::setting;
use crate::resp::push_request;
use crate::rng::Rng;
use crate::scratch::Medium;

/// Length of the values that benches store.
pub const VALUE_BYTES: usize = 100;

/// Number of requests that a loader sends before it reads their replies.
const LOAD_BATCH: u64 = 500;

/// Returns the key counts to measure: the comma-separated `CAIRN_BENCH_KEYS`, or by default one and
/// ten million.
pub fn key_counts() -> Vec<u64> {
    let text = std::env::var("CAIRN_BENCH_KEYS").unwrap_or_else(|_| "1000000,10000000".into());
    let counts = text.split(',').map(|count| count.trim().parse());
    counts.collect::<Result<_, _>>().expect("CAIRN_BENCH_KEYS holds numbers")
}

/// Returns the number of rounds per measurement: `CAIRN_BENCH_ROUNDS`, or by default `usual`.
pub fn rounds(usual: u64) -> u64 {
    setting("CAIRN_BENCH_ROUNDS").unwrap_or(usual)
}

/// Returns the duration of each measurement: `CAIRN_BENCH_SECONDS`, or by default `usual`.
pub fn seconds(usual: f64) -> Duration {
    let seconds = setting("CAIRN_BENCH_SECONDS").unwrap_or(usual);
    Duration::from_secs_f64(seconds)
}

/// Describes the conditions of a run: storage, cores and load average.
pub fn conditions(medium: Medium) -> String {
    let where_to = match medium {
        Medium::Memory => "/dev/shm".to_owned(),
        Medium::File => format!("files below {}", medium.base().display()),
    };
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').take(3).collect::<Vec<_>>().join(" ");
    format!("Data in {where_to}; {cores} cores, load average before the start {load}.")
}

/// Returns whether to measure `name`. If `CAIRN_BENCH_ONLY` is set, `name` must contain one of its
/// `|`-separated parts.
pub fn is_wanted(name: &str) -> bool {
    std::env::var("CAIRN_BENCH_ONLY")
        .map_or(true, |only| only.split('|').any(|part| name.contains(part)))
}

/// Returns the 20-byte key for `number`.
pub fn key(number: u64) -> Vec<u8> {
    format!("key:{number:016}").into_bytes()
}

/// Returns a key's incompressible value in the given generation.
pub fn value(number: u64, generation: u64) -> Vec<u8> {
    let mut rng = Rng::new(number ^ (generation << 48));
    let mut value: Vec<u8> =
        (0..VALUE_BYTES / 8 + 1).flat_map(|_| rng.bits().to_le_bytes()).collect();
    value.truncate(VALUE_BYTES);
    value
}

/// Sets `key(n)` for each `n` in `0..count` to its value in `generation`, using pipelines.
///
/// # Errors
/// If the connection breaks or a reply is not OK.
pub fn load(
    address: SocketAddr,
    count: u64,
    generation: u64,
    key: fn(u64) -> Vec<u8>,
) -> io::Result<()> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let mut waiting = 0;
    let mut out = Vec::new();
    for first in (0..count).step_by(LOAD_BATCH as usize) {
        out.clear();
        let batch = first..(first + LOAD_BATCH).min(count);
        let size = batch.end - batch.start;
        for number in batch {
            push_request(&mut out, &[b"SET".as_slice(), &key(number), &value(number, generation)]);
        }
        stream.write_all(&out)?;
        // Keep one batch in flight, so that the server has work while this side encodes.
        expect_ok(&mut stream, waiting)?;
        waiting = size;
    }
    expect_ok(&mut stream, waiting)
}

/// Sends requests whose replies are one line each, in pipelines.
///
/// # Errors
/// When the connection breaks or a reply is an error.
pub fn send_pipelined(
    address: SocketAddr,
    requests: impl IntoIterator<Item = Vec<Vec<u8>>>,
) -> io::Result<()> {
    let stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let (mut writer, mut replies) = (stream.try_clone()?, BufReader::new(stream));
    let (mut out, mut waiting, mut queued) = (Vec::new(), 0, 0);
    for request in requests {
        push_request(&mut out, &request);
        queued += 1;
        if out.len() >= PIPELINE_BYTES {
            writer.write_all(&out)?;
            expect_lines(&mut replies, waiting)?;
            (waiting, queued) = (queued, 0);
            out.clear();
        }
    }
    writer.write_all(&out)?;
    expect_lines(&mut replies, waiting + queued)
}

/// Bytes of requests that [`send_pipelined`] sends before it reads replies.
const PIPELINE_BYTES: usize = 64 << 10;

fn expect_lines(replies: &mut impl BufRead, count: u64) -> io::Result<()> {
    let mut line = String::new();
    for _ in 0..count {
        line.clear();
        replies.read_line(&mut line)?;
        if line.starts_with('$') && !line.starts_with("$-") {
            // A bulk string of one line, such as the ID from XADD.
            replies.read_line(&mut line)?;
        } else if !line.starts_with(['+', ':']) {
            return Err(io::Error::other(format!("a request is answered {line:?}")));
        }
    }
    Ok(())
}

/// A collection type, with helpers to fill and read it. Element `n` is `element:` followed by
/// twelve digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Collection {
    /// A hash in which each field's value is its number.
    Hash,
    /// A list with the elements in order.
    List,
    /// A set.
    Set,
    /// A sorted set in which each member's score is its number.
    SortedSet,
}

impl Collection {
    /// All variants.
    pub const ALL: [Collection; 4] =
        [Collection::Hash, Collection::List, Collection::Set, Collection::SortedSet];

    /// Returns the key name.
    pub fn name(self) -> &'static str {
        match self {
            Collection::Hash => "hash",
            Collection::List => "list",
            Collection::Set => "set",
            Collection::SortedSet => "zset",
        }
    }

    /// Fills `key` with the elements `0..count`.
    ///
    /// # Errors
    /// As [`send_pipelined`].
    pub fn fill(self, address: SocketAddr, key: &str, count: u64) -> io::Result<()> {
        const AT_ONCE: u64 = 500;
        let starts = (0..count).step_by(AT_ONCE as usize);
        send_pipelined(
            address,
            starts.map(|first| self.add(key, first..(first + AT_ONCE).min(count))),
        )
    }

    /// Builds the request that adds these elements to `key`.
    pub fn add(self, key: &str, elements: std::ops::Range<u64>) -> Vec<Vec<u8>> {
        let command = match self {
            Collection::Hash => "HSET",
            Collection::List => "RPUSH",
            Collection::Set => "SADD",
            Collection::SortedSet => "ZADD",
        };
        let mut request = vec![command.into(), key.as_bytes().to_vec()];
        for number in elements {
            let element = format!("element:{number:012}").into_bytes();
            let number = number.to_string().into_bytes();
            match self {
                Collection::Hash => request.extend([element, number]),
                Collection::SortedSet => request.extend([number, element]),
                Collection::List | Collection::Set => request.push(element),
            }
        }
        request
    }

    /// Builds the request that reads the whole collection at `key`.
    pub fn read_all(self, key: &str) -> Vec<String> {
        let words = match self {
            Collection::Hash => vec!["HGETALL", key],
            Collection::List => vec!["LRANGE", key, "0", "-1"],
            Collection::Set => vec!["SMEMBERS", key],
            Collection::SortedSet => vec!["ZRANGE", key, "0", "-1"],
        };
        words.into_iter().map(str::to_owned).collect()
    }
}

/// Sends a request whose reply is an array of single-line strings, and counts them without storing
/// them.
///
/// # Errors
/// When the connection breaks or the reply is not an array.
pub fn count_strings(address: SocketAddr, request: &[String]) -> io::Result<u64> {
    let mut stream = TcpStream::connect(address)?;
    let mut out = Vec::new();
    push_request(&mut out, request);
    stream.write_all(&out)?;
    let mut reply = BufReader::with_capacity(1 << 20, stream);
    let mut line = Vec::new();
    reply.read_until(b'\n', &mut line)?;
    let heading = String::from_utf8_lossy(&line).trim_end().to_owned();
    let count: Option<u64> = heading.strip_prefix('*').and_then(|count| count.parse().ok());
    let count = count.ok_or_else(|| io::Error::other(format!("the reply is {heading}")))?;
    for _ in 0..count * 2 {
        line.clear();
        if reply.read_until(b'\n', &mut line)? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(count)
}

fn expect_ok(stream: &mut TcpStream, replies: u64) -> io::Result<()> {
    const OK: &[u8] = b"+OK\r\n";
    let mut bytes = vec![0; OK.len() * replies as usize];
    stream.read_exact(&mut bytes)?;
    match bytes.chunks(OK.len()).find(|reply| *reply != OK) {
        Some(other) => Err(io::Error::other(format!("a SET is answered {}", other.escape_ascii()))),
        None => Ok(()),
    }
}

/// Returns the median, or NaN if `values` is empty.
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

/// A table that is printed with aligned columns.
#[derive(Debug)]
pub struct Table {
    rows: Vec<Vec<String>>,
}

impl Table {
    /// Creates a table with these column headings.
    pub fn new(heading: &[&str]) -> Table {
        Table { rows: vec![heading.iter().map(|word| (*word).to_owned()).collect()] }
    }

    /// Adds a row.
    pub fn row(&mut self, cells: Vec<String>) {
        self.rows.push(cells);
    }

    /// Prints the table to stdout as Markdown.
    pub fn print(&self) {
        let columns = self.rows[0].len();
        let width =
            |at: usize| self.rows.iter().filter_map(|row| row.get(at)).map(String::len).max();
        let widths: Vec<usize> = (0..columns).map(|at| width(at).unwrap_or(0)).collect();
        for (number, row) in self.rows.iter().enumerate() {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:>width$}"));
            println!("| {} |", cells.collect::<Vec<_>>().join(" | "));
            if number == 0 {
                let lines = widths.iter().map(|width| "-".repeat(*width));
                println!("|-{}-|", lines.collect::<Vec<_>>().join("-|-"));
            }
        }
    }
}

/// Finds valkey-server through `CAIRN_VALKEY` or the PATH. If it is missing, prints why and returns
/// `None`, so that the caller can skip it.
pub fn valkey() -> Option<PathBuf> {
    const REMEDY: &str = "micromamba create -p DIR -c conda-forge valkey-server";
    let named = std::env::var_os("CAIRN_VALKEY").map(PathBuf::from);
    named.or_else(|| external_programs::find("valkey-server", REMEDY))
}
