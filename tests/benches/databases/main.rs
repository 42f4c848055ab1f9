//! The cost of one database per agent.
//!
//! `cargo bench -p cairn-tests --bench databases`. `CAIRN_BENCH_ONLY` selects among `many_databases`,
//! `names`, `users`, `large`, `merge` and `churn`. In `CAIRN_BENCH_KEYS` (1000000,10000000), the
//! first value is the number of databases and users, and the last is the key count of the large
//! database. `CAIRN_BENCH_SECONDS` (60) is the duration of `churn`.

mod many_databases;
mod snapshots_and_branches;

use std::time::Instant;

use cairn_tests::bench::{Table, conditions, is_wanted, key_counts};
use cairn_tests::node::{Node, NodeOptions};
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

/// One part of the benchmark, which takes a node and an item count.
type Part = fn(Node, u64, &mut Figures);

fn main() {
    let counts = key_counts();
    let (first, last) = (counts[0], counts[counts.len() - 1]);
    let parts: [(&str, Part, u64, u64); 6] = [
        ("many", many_databases::databases, first, 3000),
        ("names", many_databases::names, first, 2000),
        ("users", many_databases::users, first, 1000),
        ("large", snapshots_and_branches::large, last, 400),
        ("merge", snapshots_and_branches::merge, last, 400),
        ("churn", snapshots_and_branches::churn, 100_000, 0),
    ];
    println!("{}", conditions(Medium::Memory));
    for (name, measure, count, bytes_each) in parts.into_iter().filter(|it| is_wanted(it.0)) {
        let (scratch, memory) = (Scratch::new(Medium::Memory), (count * bytes_each).max(1 << 30));
        let options = NodeOptions::new(scratch.path()).set("memory", &memory.to_string());
        let node = options.set("http-port", "0").start();
        let mut figures = Figures(Table::new(&[name, &count.to_string()]));
        measure(node, count, &mut figures);
        figures.0.print();
    }
}

struct Figures(Table);

impl Figures {
    fn add(&mut self, what: &str, figure: String) {
        self.0.row(vec![what.to_owned(), figure]);
    }
}

fn words(line: &str) -> Vec<Vec<u8>> {
    line.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Runs a command and returns its reply and its latency in microseconds.
fn timed(conn: &mut Conn, line: &str) -> (Reply, f64) {
    let (request, start) = (words(line), Instant::now());
    let reply = conn.call(&request).expect("the node answers");
    assert!(!reply.is_error(), "{line}: {}", reply.text());
    (reply, start.elapsed().as_secs_f64() * 1e6)
}

/// Formats the median, p99 and maximum of latencies in microseconds.
fn format_latencies(mut times: Vec<f64>) -> String {
    times.sort_by(f64::total_cmp);
    let at = |percent: usize| times[(times.len() - 1) * percent / 100];
    format!("{:.0} us, p99 {:.0}, longest {:.0}", at(50), at(99), at(100))
}
