//! Replays traces of real applications, from `shared/traces` next to the repository. One client
//! reads 16 keys at a time and sets those that miss. Each server's memory limit is calibrated to
//! hold a given share of the keys.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cairn_tests::bench::Table;
use cairn_tests::bench::servers::Server;
use cairn_tests::cluster::await_sharded;
use cairn_tests::node::NodeOptions;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::{Medium, Scratch};

use super::{Program, ask, info, keys, programs, start};

const TRACES: [&str; 2] = ["orm-busy", "web12"];
/// Default number of requests replayed from the start of each trace.
pub(crate) const REQUESTS: usize = 1_000_000;
const PIPELINE: usize = 16;
/// Total size of the values that fit in the cache.
const VALUES_BYTES: usize = 8 << 20;

pub(crate) fn measure(shards: usize, requests: usize) {
    // A sharded node needs its limit at startup, where the minimum is 16 MiB.
    let values_bytes = if shards == 1 { VALUES_BYTES } else { 2 * VALUES_BYTES };
    let servers = match shards {
        1 => programs().into_iter().map(|program| (program, 1)).collect(),
        _ => vec![(None, 1), (None, shards)],
    };
    let mut table =
        Table::new(&["trace", "room for", "server", "policy", "keys held", "missed, %"]);
    for name in TRACES {
        let Some(trace) = read(name) else {
            eprintln!("{name} is skipped: shared/traces has no such trace, or xz is missing");
            continue;
        };
        let all = BTreeSet::from_iter(&trace).len();
        for (percent, (program, shards)) in
            [1, 10].into_iter().flat_map(|n| servers.iter().map(move |it| (n, it)))
        {
            let policies = ["allkeys-lru", "allkeys-lfu", "allkeys-lrfu"];
            for policy in &policies[..if program.is_none() { 3 } else { 2 }] {
                let mut row = vec![name.to_owned(), format!("{percent} %")];
                row.extend(replay(
                    program,
                    *shards,
                    policy,
                    &trace[..trace.len().min(requests)],
                    all * percent / 100,
                    values_bytes,
                ));
                eprintln!("{}", row.join("  "));
                table.row(row);
            }
        }
    }
    table.print();
}

fn read(name: &str) -> Option<Vec<u32>> {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../shared/traces/{name}.trace.xz"));
    let unpacked =
        Command::new("xz").arg("-dc").arg(path).output().ok().filter(|it| it.status.success())?;
    Some(unpacked.stdout.as_chunks().0.iter().map(|key| u32::from_be_bytes(*key)).collect())
}

/// Replays a trace. Returns the table cells for server, policy, final key count and misses.
fn replay(
    program: &Program,
    shards: usize,
    policy: &str,
    trace: &[u32],
    room_keys: usize,
    values_bytes: usize,
) -> [String; 4] {
    let mut server = start(program, Medium::Memory, "64mb", policy);
    let (mut conn, value) =
        (Conn::open(server.address).expect("it listens"), "v".repeat(values_bytes / room_keys));
    for n in 0..room_keys {
        conn.call(&["SET", &format!("room{n:08}"), &value]).expect("a reply");
    }
    let (limit, mut name) =
        (info(server.address, "used_memory").to_string(), server.name.to_owned());
    if shards == 1 {
        ask(server.address, &["CONFIG", "SET", "maxmemory", &limit]);
        ask(server.address, &["FLUSHALL", "SYNC"]);
    } else {
        // Shards share the limit that their node started with.
        let dir = Scratch::new(Medium::Memory);
        let options =
            NodeOptions::new(dir.path()).set("memory", &limit).set("maxmemory-policy", policy);
        server = Server::cairn(dir, &options.set("shards", &shards.to_string()));
        await_sharded(server.address, shards, Duration::from_secs(60));
        conn = Conn::open(server.address).expect("it listens");
        name = format!("{name}, {shards} shards");
    }
    let mut missed = 0;
    for some in trace.chunks(PIPELINE) {
        let names = BTreeSet::from_iter(some.iter().map(|key| format!("{key:012}")));
        let reads = Vec::from_iter(names.iter().map(|name| vec!["GETRANGE", name, "0", "0"]));
        let found = conn.call_all(&reads).expect("replies");
        let missing = names.iter().zip(found).filter(|(_, found)| found.text().is_empty());
        let writes = Vec::from_iter(missing.map(|(name, _)| vec!["SET", name, &value]));
        missed += writes.len();
        assert!(conn.call_all(&writes).expect("replies").iter().all(|reply| reply.text() == "OK"));
    }
    let percent = format!("{:.2}", 100.0 * missed as f64 / trace.len() as f64);
    [name, policy.to_owned(), keys(server.address).to_string(), percent]
}
