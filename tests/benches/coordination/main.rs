//! The cost of queues, locks, rate limiters, large values and common commands, compared with
//! redis-server and Valkey in the same run:
//!
//! - each row of `workloads.rs`, with 50 clients and pipelines of 1 and 16;
//! - `hand-over`: delivery of pushed elements to clients blocked in BRPOP;
//! - `measure_large_values`: SET and GET of 1 and 4 MiB by four clients, and a fifth client's latency for small
//!   GETs.
//!
//! `cargo bench -p cairn-tests --bench coordination`; `CAIRN_BENCH_ROUNDS` (3), `CAIRN_BENCH_ONLY`
//! (part of a name above), `CAIRN_VALKEY` (a valkey-server to use), `CAIRN_OLD` (an older build to
//! compare with).

mod workloads;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use cairn_protocol::resp::frame::reply_end;
use cairn_tests::bench::servers::{Comparison, Sample, Server, in_memory};
use cairn_tests::bench::{conditions, is_wanted, median};
use cairn_tests::resp::{Conn, push_request};
use cairn_tests::scratch::Medium;
use futures_util::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use workloads::{ROWS, Row};

const CLIENTS: u64 = 50;
/// Each pipeline depth, with the number of SETs per measurement. Costlier commands are sent fewer
/// times, according to their weight.
const PIPELINES: [(u64, u64); 2] = [(1, 40_000), (16, 400_000)];
/// Elements delivered per measurement.
const ELEMENTS: usize = 5_000;
/// Number of clients that transfer large values, and the MiB that each transfers per measurement.
const LARGE_CLIENTS: u64 = 4;
const LARGE_MIB: usize = 96;
/// Time for a server to block the clients that sent BRPOP.
const SETTLE: Duration = Duration::from_micros(300);

fn main() {
    println!("{}\n", conditions(Medium::Memory));
    let Some(servers) = in_memory() else { return };
    let mut table = Comparison::default();
    for row in ROWS {
        for (pipeline, sets) in PIPELINES {
            // Reduce the weight without pipelining: the network round trip then dominates, and
            // costs the same for all commands.
            let weight = if pipeline == 1 { row.weight.div_ceil(10) } else { row.weight };
            let turns = sets / weight / (CLIENTS * pipeline);
            let name = format!("{} P{pipeline}", row.name);
            if is_wanted(&name) {
                table.add(&name, &servers, |server| measure_row(server, row, pipeline, turns));
            }
        }
    }
    for clients in [1, 50].into_iter().filter(|_| is_wanted("hand-over")) {
        table.add(&format!("hand-over, {clients}"), &servers, |server| {
            measure_delivery(server, clients)
        });
    }
    let waits_ms = RefCell::new(BTreeMap::<_, Vec<f64>>::new());
    for (command, mib) in [("SET", 1), ("SET", 4), ("GET", 1), ("GET", 4)] {
        let name = format!("long {command}, {mib} MiB");
        if is_wanted(&name) {
            table.add(&name, &servers, |server| {
                let (sample, p99_ms) = measure_large_values(server, command, mib);
                waits_ms.borrow_mut().entry((name.clone(), server.name)).or_default().push(p99_ms);
                sample
            });
        }
    }
    table.print();
    for ((name, server), p99_ms) in waits_ms.into_inner() {
        println!("{name}, {server}: p99 of short GETs {:.1} ms", median(p99_ms));
    }
}

/// Commands that a client sends at once.
#[derive(Default)]
struct Pipeline {
    bytes: Vec<u8>,
    commands: usize,
}

impl Pipeline {
    fn of(commands: impl Iterator<Item = Vec<Vec<u8>>>) -> Pipeline {
        let mut turn = Pipeline::default();
        for command in commands {
            push_request(&mut turn.bytes, &command);
            turn.commands += 1;
        }
        turn
    }
}

fn measure_row(server: &Server, row: &Row, pipeline: u64, turns: u64) -> Sample {
    let requests = CLIENTS * turns * pipeline;
    let sha = row.prepare(server.address, requests);
    let turn = |turn: u64| {
        Pipeline::of((turn * pipeline..(turn + 1) * pipeline).flat_map(|n| row.commands(n, &sha)))
    };
    let all: Vec<Pipeline> = (0..CLIENTS * turns).map(turn).collect();
    let clients =
        all.chunks(turns as usize).map(|turns| send_pipelines(server.address, turns.iter()));
    Sample::of(server, requests, || run_all(clients)).1
}

/// Measures large values. Also returns the p99 latency of concurrent small GETs, in ms.
fn measure_large_values(server: &Server, command: &str, mib: usize) -> (Sample, f64) {
    let turn = |command: &str, client: u64| {
        let value = (command == "SET").then(|| vec![b'v'; mib << 20]);
        let words = [command.into(), format!("long:{client}").into()].into_iter().chain(value);
        Pipeline::of([words.collect()].into_iter())
    };
    let turns =
        |command| (0..LARGE_CLIENTS).map(|client| turn(command, client)).collect::<Vec<_>>();
    run_all([send_pipelines(server.address, turns("SET").iter())]);
    let (turns, count, is_over) = (turns(command), LARGE_MIB / mib, AtomicBool::new(false));
    let clients =
        turns.iter().map(|turn| send_pipelines(server.address, std::iter::repeat_n(turn, count)));
    let address = server.address;
    std::thread::scope(|scope| {
        let short = scope.spawn(|| {
            let (mut conn, mut took_ms) = (Conn::open(address).expect("it listens"), Vec::new());
            while !is_over.load(Ordering::Relaxed) {
                let start = Instant::now();
                conn.call(&["GET", "short"]).expect("answered");
                took_ms.push(start.elapsed().as_secs_f64() * 1e3);
                std::thread::sleep(Duration::from_millis(1));
            }
            took_ms.sort_by(f64::total_cmp);
            took_ms[took_ms.len() * 99 / 100]
        });
        let ((), sample) = Sample::of(server, LARGE_CLIENTS * count as u64, || run_all(clients));
        is_over.store(true, Ordering::Relaxed);
        (sample, short.join().expect("it ends"))
    })
}

fn run_all(clients: impl IntoIterator<Item = impl Future<Output = io::Result<()>>>) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    for done in runtime.expect("a runtime").block_on(join_all(clients)) {
        done.expect("every request is answered");
    }
}

/// Sends each pipeline after the previous one is answered. No reply may be an error or null.
async fn send_pipelines(
    address: SocketAddr,
    turns: impl Iterator<Item = &Pipeline>,
) -> io::Result<()> {
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let mut replies = Vec::with_capacity(64 << 10);
    for turn in turns {
        stream.write_all(&turn.bytes).await?;
        replies.clear();
        let mut at = 0;
        for _ in 0..turn.commands {
            let len = loop {
                match reply_end(&replies[at..]) {
                    Some(len) => break len,
                    None if stream.read_buf(&mut replies).await? > 0 => {}
                    None => return Err(io::ErrorKind::UnexpectedEof.into()),
                }
            };
            let reply = &replies[at..at + len];
            assert!(reply[0] != b'-' && reply[1] != b'-', "{}", reply.escape_ascii());
            at += len;
        }
    }
    Ok(())
}

/// Blocks clients on a list, then times pushing and delivering one element to each.
fn measure_delivery(server: &Server, clients: usize) -> Sample {
    let open = || Conn::open(server.address).expect("it listens");
    open().call(&["FLUSHALL"]).expect("answered");
    let (mut waiting, mut pusher): (Vec<Conn>, Conn) =
        ((0..clients).map(|_| open()).collect(), open());
    let mut took = Duration::ZERO;
    let ((), sample) = Sample::of(server, ELEMENTS as u64, || {
        for _ in 0..ELEMENTS / clients {
            for conn in &mut waiting {
                conn.queue(&["BRPOP", "queue", "0"]);
                conn.flush().expect("it is taken");
            }
            std::thread::sleep(SETTLE);
            let start = Instant::now();
            for _ in 0..clients {
                pusher.call(&["LPUSH", "queue", "job"]).expect("answered");
            }
            for conn in &mut waiting {
                assert_eq!(conn.receive().expect("an element comes").items()[1].text(), "job");
            }
            took += start.elapsed();
        }
    });
    Sample { per_second: ELEMENTS as f64 / took.as_secs_f64(), ..sample }
}
