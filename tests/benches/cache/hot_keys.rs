//! In a 256 MB cache, each round reads 300,000 hot keys and then writes 250,000 new ones.

use cairn_tests::bench::Table;
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::hot_keys::HotKeys;
use cairn_tests::node::NodeOptions;
use cairn_tests::scratch::{Medium, Scratch};

use super::{programs, start};

const LOAD: HotKeys = HotKeys { hot: 300_000, new: 250_000 };
const MEMORY: &str = "256mb";
const POLICY: &str = "allkeys-lru";
/// Number of rounds. The cache is full after six.
const ROUNDS: u64 = 12;

pub(crate) fn measure() {
    let mut table = Table::new(&["server", "when", "hot keys missed in a round, %"]);
    let mut row = |server: &str, when: &str, missed: u64, rounds: u64| {
        let percent = 100.0 * missed as f64 / (rounds * LOAD.hot) as f64;
        table.row(vec![server.to_owned(), when.to_owned(), format!("{percent:.3}")]);
    };
    for program in programs() {
        let server = start(&program, Medium::Memory, MEMORY, POLICY);
        LOAD.run(server.address, 0..ROUNDS);
        row(server.name, "full", LOAD.run(server.address, ROUNDS..2 * ROUNDS), ROUNDS);
    }
    // Write new keys before reading, so that eviction runs before any hot key's access time is
    // refreshed.
    let missed_at = |address| {
        LOAD.write(address, ROUNDS);
        LOAD.read(address)
    };
    for (medium, when) in [(Medium::Memory, "after kill -9"), (Medium::File, "the same on a disk")]
    {
        let scratch = Scratch::new(medium);
        let options = NodeOptions::new(scratch.path()).set("memory", MEMORY);
        let node = options.set("maxmemory-policy", POLICY).start();
        LOAD.run(node.address(), 0..ROUNDS);
        let node = node.kill9().start();
        row("cairn", when, missed_at(node.address()), 1);
    }
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("memory", MEMORY);
    cluster.set("maxmemory-policy", POLICY);
    let mut cluster = cluster.started();
    let (leader, addresses) = (cluster.leader(), cluster.addresses());
    LOAD.run(addresses[leader], 0..ROUNDS);
    cluster.kill9(leader);
    let other = addresses[(leader + 1) % 3];
    call_ok(other, &["SET", "led", "again"]);
    row("cairn", "at a new leader", missed_at(other), 1);
    table.print();
}
