//! Pub/sub cost with 1, 100 and 10,000 subscribers, compared with redis-server and Valkey in the
//! same run. Measures until every message is received, with pipelines of 1 and 16. An operation is
//! one 100-byte message to one subscriber.
//!
//! `cargo bench -p cairn-tests --bench pubsub`; `CAIRN_BENCH_ROUNDS` (3), `CAIRN_VALKEY` (a
//! valkey-server to use). 10,000 subscribers need as many open files in both client and server
//! (`ulimit -n`).

use std::io::Read;

use cairn_tests::bench::conditions;
use cairn_tests::bench::servers::{Comparison, Sample, Server, in_memory};
use cairn_tests::process::open_files_max;
use cairn_tests::resp::Conn;
use cairn_tests::scratch::Medium;

/// Subscribers, pipeline depth, and messages per subscriber and round (a multiple of the depth).
const SIZES: [(usize, usize, usize); 6] = [
    (1, 1, 20_000),
    (1, 16, 160_000),
    (100, 1, 1_600),
    (100, 16, 8_000),
    (10_000, 1, 32),
    (10_000, 16, 64),
];

fn main() {
    println!("{}\n", conditions(Medium::Memory));
    let Some(servers) = in_memory() else { return };
    let mut table = Comparison::default();
    for (subscribers, pipeline, messages) in SIZES {
        let subscribers = subscribers.min(open_files_max() as usize - 200);
        let name = format!("PUBLISH to {subscribers} P{pipeline}");
        let run = |server: &Server| publish(server, subscribers, pipeline, messages);
        table.add(&name, &servers, run);
    }
    table.print();
}

fn publish(server: &Server, subscribers: usize, pipeline: usize, messages: usize) -> Sample {
    let payload = "x".repeat(100);
    let open = || Conn::open(server.address).expect("it listens");
    let mut readers: Vec<Conn> = (0..subscribers).map(|_| open()).collect();
    for conn in &mut readers {
        conn.call(&["SUBSCRIBE", "news"]).expect("answered");
    }
    let message_bytes = format!("*3\r\n$7\r\nmessage\r\n$4\r\nnews\r\n$100\r\n{payload}\r\n").len();
    let mut publisher = open();
    let read_all = || {
        let mut buffer = vec![0; 64 << 10];
        for conn in &mut readers {
            let mut left = messages * message_bytes;
            while left > 0 {
                let most = left.min(buffer.len());
                left -= conn.stream_mut().read(&mut buffer[..most]).expect("messages come");
            }
        }
    };
    let deliveries = (subscribers * messages) as u64;
    let ((), sample) = Sample::of(server, deliveries, || {
        std::thread::scope(|scope| {
            scope.spawn(read_all);
            for _ in 0..messages / pipeline {
                let requests = vec![vec!["PUBLISH", "news", &payload]; pipeline];
                publisher.call_all(&requests).expect("answered");
            }
        });
    });
    sample
}
