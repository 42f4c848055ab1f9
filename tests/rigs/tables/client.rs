//! Loads a table of vectors, or fetches and verifies its rows in batches of 1,000. See README.md.
//!
//! `client load ADDRESS SHAPE ROWS`, `client read ADDRESS SHAPE ROWS uniform|zipf CLIENTS SECONDS`.

mod common;

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::time::{Duration, Instant};

/// Size of a row: a vector of 384 floats.
const ROW_BYTES: usize = 1536;
const ROWS_A_LOOKUP: usize = 1000;
/// An HSET of this many rows stays below a megabyte.
const ROWS_A_WRITE: u64 = 500;
/// The equally sized fields of a row that is stored as its own hash.
const FEATURES: [&[u8]; 4] = [b"feat", b"ure1", b"ure2", b"_ts_"];
const ZIPF_EXPONENT: f64 = 0.99;
/// A prime that maps a popularity rank to a row number, scattering hot rows over different pages.
const SCATTER: u64 = 2_654_435_761;
/// Delay between the commands of a concurrent client (see [`neighbour`]).
const NEIGHBOUR_PAUSE: Duration = Duration::from_millis(10);

#[derive(Clone, Copy)]
enum Shape {
    /// A single hash with one field per row, as in HugeCTR.
    Fields,
    /// One small hash per row, as in Feast.
    Keys,
}

struct Client {
    stream: BufReader<TcpStream>,
    out: Vec<u8>,
    line: String,
}

impl Client {
    fn connect(address: &str) -> Client {
        let stream = TcpStream::connect(address).expect("the server takes connections");
        stream.set_nodelay(true).expect("a TCP socket");
        let stream = BufReader::with_capacity(256 << 10, stream);
        Client { stream, out: Vec::new(), line: String::new() }
    }

    fn queue(&mut self, words: &[&[u8]]) {
        common::encode(&mut self.out, words);
    }

    fn flush(&mut self) {
        self.stream.get_mut().write_all(&self.out).expect("the server takes requests");
        self.out.clear();
    }

    /// Reads a reply line, which must start with the type byte `kind`, and returns the rest.
    fn expect(&mut self, kind: char) -> &str {
        self.line.clear();
        self.stream.read_line(&mut self.line).expect("the server answers");
        let rest = self.line.trim_end().strip_prefix(kind);
        rest.unwrap_or_else(|| panic!("the server says {:?}", self.line))
    }

    /// Reads a bulk string and checks that it belongs to `row`.
    fn expect_part(&mut self, row: u64, len_bytes: usize) {
        assert_eq!(self.expect('$').parse(), Ok(len_bytes), "row {row}");
        let mut bytes = [0; ROW_BYTES + 2];
        self.stream.read_exact(&mut bytes[..len_bytes + 2]).expect("the server answers");
        for at in [0, len_bytes - 8] {
            assert_eq!(bytes[at..at + 8], row.to_le_bytes(), "row {row}");
        }
    }

    fn write(&mut self, shape: Shape, rows: Range<u64>) {
        let rows: Vec<_> = rows.map(|row| row.to_le_bytes().repeat(ROW_BYTES / 8)).collect();
        let replies = match shape {
            Shape::Fields => {
                let mut words: Vec<&[u8]> = vec![b"HSET", b"table"];
                words.extend(rows.iter().flat_map(|row| [&row[..8], row]));
                self.queue(&words);
                1
            }
            Shape::Keys => {
                for row in &rows {
                    let mut words: Vec<&[u8]> = vec![b"HSET", &row[..8]];
                    let parts = FEATURES.iter().zip(row.chunks(ROW_BYTES / FEATURES.len()));
                    words.extend(parts.flat_map(|(name, part)| [*name, part]));
                    self.queue(&words);
                }
                rows.len()
            }
        };
        self.flush();
        for _ in 0..replies {
            self.expect(':');
        }
    }

    fn look_up(&mut self, shape: Shape, rows: &[u64]) {
        let names: Vec<[u8; 8]> = rows.iter().map(|row| row.to_le_bytes()).collect();
        match shape {
            Shape::Fields => {
                let mut words: Vec<&[u8]> = vec![b"HMGET", b"table"];
                words.extend(names.iter().map(|name| &name[..]));
                self.queue(&words);
                self.flush();
                self.expect('*');
                rows.iter().for_each(|&row| self.expect_part(row, ROW_BYTES));
            }
            Shape::Keys => {
                for name in &names {
                    self.queue(&[&[b"HMGET", &name[..]], &FEATURES[..]].concat());
                }
                self.flush();
                for &row in rows {
                    self.expect('*');
                    FEATURES.iter().for_each(|_| self.expect_part(row, ROW_BYTES / FEATURES.len()));
                }
            }
        }
    }
}

/// Returns a random number from 0 up to but excluding 1.
fn draw(state: &mut u64) -> f64 {
    (common::next_random(state) >> 11) as f64 / (1u64 << 53) as f64
}

/// Maps a uniform random number to a row. Skewed access inverts the continuous form of the Zipf
/// distribution.
fn row_of(draw: f64, rows: u64, is_skewed: bool) -> u64 {
    let power = 1.0 - ZIPF_EXPONENT;
    let rank = match is_skewed {
        true => (((rows as f64).powf(power) - 1.0) * draw + 1.0).powf(1.0 / power),
        false => draw * rows as f64,
    };
    rank as u64 * SCATTER % rows
}

/// Repeats `call` until `end` and returns each call's latency in ms.
fn time_until(end: Instant, pause: Duration, mut call: impl FnMut()) -> Vec<f64> {
    let mut times_ms = Vec::new();
    while Instant::now() < end {
        let start = Instant::now();
        call();
        times_ms.push(start.elapsed().as_secs_f64() * 1e3);
        std::thread::sleep(pause);
    }
    times_ms
}

/// Runs a concurrent client that uses one small key, and returns its latencies.
fn neighbour(address: &str, end: Instant, words: &[&[u8]], reply: char) -> Vec<f64> {
    let mut client = Client::connect(address);
    time_until(end, NEIGHBOUR_PAUSE, || {
        client.queue(words);
        client.flush();
        client.expect(reply);
    })
}

fn percentiles(mut times_ms: Vec<f64>) -> String {
    times_ms.sort_by(f64::total_cmp);
    let at = |percent: usize| times_ms[times_ms.len() * percent / 100];
    format!("p50 {:.1} p99 {:.1} ms", at(50), at(99))
}

fn read(address: &str, shape: Shape, rows: u64, is_skewed: bool, clients: u64, time: Duration) {
    let start = Instant::now();
    let end = start + time;
    // Seed from the clock, so that the next run does not read the rows that this one cached.
    let seed = std::time::UNIX_EPOCH.elapsed().expect("a clock").as_nanos() as u64;
    let look_up = |number: u64| {
        let (mut client, mut state) = (Client::connect(address), seed ^ number << 56);
        time_until(end, Duration::ZERO, || {
            let wanted = [(); ROWS_A_LOOKUP].map(|()| row_of(draw(&mut state), rows, is_skewed));
            client.look_up(shape, &wanted);
        })
    };
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| neighbour(address, end, &[b"STRLEN", b"neighbour"], ':'));
        let writer = scope.spawn(|| neighbour(address, end, &[b"SET", b"neighbour", b"x"], '+'));
        let all: Vec<_> = (0..clients).map(|number| scope.spawn(move || look_up(number))).collect();
        let times_ms: Vec<f64> =
            all.into_iter().flat_map(|one| one.join().expect("right")).collect();
        let rate = times_ms.len() as f64 / start.elapsed().as_secs_f64();
        let [reads, writes] = [reader, writer].map(|one| percentiles(one.join().expect("right")));
        let lookups = percentiles(times_ms);
        println!("{rate:.1} lookups/s, {lookups}; neighbours read {reads}, write {writes}");
    });
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let number = |text: &str| text.parse::<u64>().expect("a number");
    let shape = |name: &str| match name {
        "fields" => Shape::Fields,
        "keys" => Shape::Keys,
        _ => panic!("a shape is `fields` or `keys`"),
    };
    match args[..] {
        ["load", address, name, rows] => {
            let (mut client, rows) = (Client::connect(address), number(rows));
            for first in (0..rows).step_by(ROWS_A_WRITE as usize) {
                client.write(shape(name), first..rows.min(first + ROWS_A_WRITE));
            }
        }
        ["read", address, name, rows, law @ ("uniform" | "zipf"), clients, seconds] => {
            let time = Duration::from_secs(number(seconds));
            read(address, shape(name), number(rows), law == "zipf", number(clients), time);
        }
        _ => panic!("see the head of client.rs for its arguments"),
    }
}
