//! A full cache, compared with redis-server and Valkey:
//!
//! - `writes`: cost and maximum latency of new keys after the cache has turned over three times;
//! - `hot_keys`: miss rate of hot keys, including right after `kill -9` and a failover;
//! - `traces`: miss rate on traces of real applications under each policy;
//! - `soak`: an hour of mixed types, an index, snapshots and kills.
//!
//! `cargo bench -p cairn-tests --bench cache`; `CAIRN_BENCH_ONLY` for one of these names, or for a
//! row of `writes`. For `traces`, `-- --shards N` compares N shards with one instead of comparing
//! servers, and `--requests N` sets how much of each trace is replayed.

mod hot_keys;
mod soak;
mod traces;
mod writes;

use std::net::SocketAddr;
use std::path::PathBuf;

use cairn_tests::bench::servers::Server;
use cairn_tests::bench::{conditions, is_wanted, valkey};
use cairn_tests::external_programs;
use cairn_tests::node::NodeOptions;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

fn main() {
    let (mut shards, mut requests) = (1, traces::REQUESTS);
    // Cargo passes `--bench`.
    let mut args = std::env::args().skip(1).filter(|arg| arg != "--bench");
    while let Some(arg) = args.next() {
        match (arg.as_str(), args.next().and_then(|value| value.parse().ok())) {
            ("--shards", Some(count @ 1..)) => shards = count,
            ("--requests", Some(count @ 1..)) => requests = count,
            _ => panic!("{arg}: the options are --shards N and --requests N"),
        }
    }
    println!("{}", conditions(Medium::Memory));
    writes::measure();
    if is_wanted("hot") {
        hot_keys::measure();
    }
    if is_wanted("traces") {
        traces::measure(shards, requests);
    }
    if is_wanted("soak") {
        soak::measure();
    }
}

/// A server under test: `None` for Cairn, or another server's name and path.
type Program = Option<(&'static str, PathBuf)>;

/// Returns Cairn and the other servers that are installed.
fn programs() -> Vec<Program> {
    let peers = [
        ("redis", external_programs::find("redis-server", external_programs::REDIS_REMEDY)),
        ("valkey", valkey()),
    ];
    let found = peers.into_iter().filter_map(|(name, path)| Some((name, path?)));
    std::iter::once(None).chain(found.map(Some)).collect()
}

/// Starts an empty cache. On disk, every write is synced.
fn start(program: &Program, medium: Medium, memory: &str, policy: &str) -> Server {
    let dir = Scratch::new(medium);
    let Some((name, path)) = program else {
        let options = NodeOptions::new(dir.path()).set("memory", memory);
        return Server::cairn(dir, &options.set("maxmemory-policy", policy));
    };
    let log = if medium == Medium::Memory { "no" } else { "yes" };
    let limit = ["--maxmemory", memory, "--maxmemory-policy", policy];
    let rest = ["--save", "", "--appendonly", log, "--appendfsync", "always"];
    Server::peer(name, path, dir, &[&limit[..], &rest].concat())
}

/// Runs a command that must succeed and returns its reply.
fn ask(address: SocketAddr, words: &[&str]) -> String {
    let reply = Conn::open(address).and_then(|mut conn| conn.call(words)).expect("a reply");
    assert!(!reply.is_error(), "{words:?}: {}", reply.text());
    reply.text()
}

fn keys(address: SocketAddr) -> u64 {
    ask(address, &["DBSIZE"]).parse().expect("a number")
}

/// Returns a numeric INFO field.
fn info(address: SocketAddr, field: &str) -> u64 {
    let text = ask(address, &["INFO"]);
    let value = text.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.and_then(|value| value.trim().parse().ok()).expect("a field of INFO")
}
