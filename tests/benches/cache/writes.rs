//! 50 connections write new keys, 16 at a time.

use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use cairn_tests::bench::servers::Server;
use cairn_tests::bench::{Table, is_wanted, seconds};
use cairn_tests::load::{self, BatchFuture, Client, Command, OpenFuture, Sample, Shape};
use cairn_tests::resp::push_request;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::Medium;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::{ask, info, keys, programs, start};

/// A cache that has not turned over three times by then is measured as it is.
const TURNING: Duration = Duration::from_secs(40);
const SCRIPT: &str =
    "redis.call('HSET', KEYS[1], 'f', ARGV[1]) return redis.call('EXPIRE', KEYS[1], 1000)";

/// Name, limit, policy, medium, command, and the bytes of values one after the other.
type Row = (&'static str, &'static str, &'static str, Medium, &'static str, &'static [usize]);

const ROWS: [Row; 7] = [
    ("SET EX", "512mb", "allkeys-lru", Medium::Memory, "SET KEY VALUE EX 1000", &[100]),
    (
        "SET, sizes drift",
        "256mb",
        "allkeys-lru",
        Medium::Memory,
        "SET KEY VALUE",
        &[100, 2000, 300],
    ),
    ("script", "128mb", "volatile-lru", Medium::Memory, "EVALSHA SHA 1 KEY VALUE", &[100]),
    ("large", "256mb", "allkeys-lfu", Medium::Memory, "SET KEY VALUE", &[30_000]),
    ("synced", "128mb", "allkeys-lru", Medium::File, "SET KEY VALUE EX 1000", &[100]),
    ("SET, with room", "8gb", "allkeys-lru", Medium::Memory, "SET KEY VALUE", &[100]),
    ("SET EX, with room", "8gb", "allkeys-lru", Medium::Memory, "SET KEY VALUE EX 1000", &[100]),
];

/// The words of what connections send now. `KEY` stands for a random one.
static WORDS: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

pub(crate) fn measure() {
    let heading = ["", "value", "server", "k ops/s", "k per CPU s", "longest wait ms", "keys"];
    let mut table = Table::new(&heading);
    for (name, memory, policy, medium, command, sizes) in ROWS {
        if !is_wanted(&format!("writes: {name}")) {
            continue;
        }
        for program in programs() {
            let server = start(&program, medium, memory, policy);
            let sha = ask(server.address, &["SCRIPT", "LOAD", SCRIPT]);
            for (at, size) in sizes.iter().enumerate() {
                let command = command.replace("SHA 1", &format!("{sha} 1"));
                let command = command.replace("VALUE", &"v".repeat(*size));
                *WORDS.lock().expect("nobody panics") = command.split(' ').map(Vec::from).collect();
                // The change of sizes is what the later ones measure.
                if at == 0 && !name.ends_with("room") {
                    turn_over(&server);
                }
                let Sample { per_second, cpu_us, max_us, .. } = run(&server, seconds(4.0));
                let figures = [per_second / 1e3, 1e3 / cpu_us, max_us / 1e3];
                let mut row =
                    vec![format!("{name}, {memory}"), size.to_string(), server.name.to_owned()];
                row.extend(figures.map(|it| format!("{it:.0}")));
                row.push(keys(server.address).to_string());
                eprintln!("{}", row.join("  "));
                table.row(row);
            }
        }
    }
    table.print();
}

fn turn_over(server: &Server) {
    let start = Instant::now();
    while info(server.address, "evicted_keys") <= 3 * keys(server.address)
        && start.elapsed() < TURNING
    {
        run(server, Duration::from_secs(1));
    }
}

fn run(server: &Server, time: Duration) -> Sample {
    let (seconds, seed) = (time.as_secs_f64(), info(server.address, "total_commands_processed"));
    let shape = Shape {
        command: Command::Set,
        connections: 50,
        pipeline: 16,
        keys: 1 << 39,
        seconds,
        seed,
    };
    load::run(server.address, &[server.pid], open, shape)
}

struct Writer {
    stream: BufReader<TcpStream>,
    shape: Shape,
    words: Vec<Vec<u8>>,
    bytes: Vec<u8>,
}

fn open(address: SocketAddr, shape: Shape) -> OpenFuture {
    let words = WORDS.lock().expect("nobody panics").clone();
    Box::pin(async move {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::new(stream);
        Ok(Box::new(Writer { stream, shape, words, bytes: Vec::new() }) as Box<dyn Client>)
    })
}

impl Client for Writer {
    fn batch<'a>(&'a mut self, rng: &'a mut Rng) -> BatchFuture<'a> {
        Box::pin(async move {
            self.bytes.clear();
            for _ in 0..self.shape.pipeline {
                let key = load::key(rng.below(self.shape.keys));
                let words = self.words.iter().map(|word| if word == b"KEY" { &key } else { word });
                push_request(&mut self.bytes, &Vec::from_iter(words));
            }
            self.stream.write_all(&self.bytes).await?;
            for _ in 0..self.shape.pipeline {
                self.bytes.clear();
                self.stream.read_until(b'\n', &mut self.bytes).await?;
                if !matches!(self.bytes.first(), Some(b'+' | b':')) {
                    return Err(io::Error::other(self.bytes.escape_ascii().to_string()));
                }
            }
            Ok(())
        })
    }
}
