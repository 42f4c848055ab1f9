//! Loads data in pipelines, and prints the tables of the rigs.

use std::io::{self, BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};

use crate::resp::push_request;
use crate::scratch::Medium;

/// Length of the values that the loaders store.
pub const VALUE_BYTES: usize = 100;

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
