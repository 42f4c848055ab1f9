//! The cost of starting with a cold page cache. Loads a file-backed node, stops it, drops its files
//! from the page cache and restarts it. Prints the latency of unpipelined random GETs over the
//! first seconds, and after all keys have been read.
//!
//! `cargo bench -p cairn-tests --bench warm`; `CAIRN_BENCH_KEYS` (300000), `CAIRN_SEED`;
//! `CAIRN_FILE_DIR` must be on a disk. Needs `dd` and `fincore`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use cairn_tests::bench::{Table, key, load, value};
use cairn_tests::node::NodeOptions;
use cairn_tests::process::setting;
use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;
use cairn_tests::scratch::{Medium, Scratch};

/// The end of each measurement window, in ms after the first GET.
const COLD_ENDS_MS: [u64; 6] = [100, 200, 500, 1000, 2000, 5000];
/// Duration of the warm measurement, taken after all keys have been read.
const WARM: Duration = Duration::from_secs(2);

fn main() {
    let keys = setting("CAIRN_BENCH_KEYS").unwrap_or(300_000);
    let seed = setting("CAIRN_SEED").unwrap_or(u64::from(std::process::id()));
    let scratch = Scratch::new(Medium::File);
    let memory = (keys * 160 * 3).max(1 << 30).to_string();
    let node = NodeOptions::new(scratch.path()).set("memory", &memory).start();
    load(node.address(), keys, 0, key).expect("the node takes the keys");
    let (options, status) = node.stop();
    assert!(status.success(), "the node stops with {status}");
    let files = files(scratch.path());
    let before = cached_bytes(&files);
    files.iter().for_each(|file| drop_pages(file));
    let after = cached_bytes(&files);
    println!("{keys} keys, seed {seed}: {before} bytes in the page cache, {after} once dropped");
    assert!(after < before / 10, "the page cache keeps the files: another CAIRN_FILE_DIR may help");

    let node = options.start();
    println!("{}", node.ready_line());
    let (mut conn, mut rng) = (node.connect(), Rng::new(seed));
    let mut table = Table::new(&["until ms", "GETs", "p50 us", "p99 us", "max us"]);
    let start = Instant::now();
    let cold = COLD_ENDS_MS.map(|ms| {
        let end = start + Duration::from_millis(ms);
        measure(&mut conn, || rng.below(keys), end, &ms.to_string(), &mut table)
    });
    for number in 0..keys {
        get(&mut conn, number);
    }
    let end = Instant::now() + WARM;
    let warm = measure(&mut conn, || rng.below(keys), end, "warm", &mut table);
    println!("\nGETs of random keys after a start with a cold page cache:\n");
    table.print();
    let ratios = [cold[0].0 / warm.0, cold[0].1 / warm.1];
    let ms = COLD_ENDS_MS[0];
    println!("\nfirst {ms} ms to warm: p50 {:.1}x, p99 {:.1}x", ratios[0], ratios[1]);
}

/// GETs the keys that `next` yields until `end`, at least once. Adds a table row and returns the
/// median and p99 latency in microseconds.
fn measure(
    conn: &mut Conn,
    mut next: impl FnMut() -> u64,
    end: Instant,
    name: &str,
    table: &mut Table,
) -> (f64, f64) {
    let mut times = Vec::new();
    while times.is_empty() || Instant::now() < end {
        times.push(get(conn, next()).as_secs_f64() * 1e6);
    }
    times.sort_by(f64::total_cmp);
    let at = |percent: usize| times[times.len() * percent / 100];
    let max = times[times.len() - 1];
    let cells = [at(50), at(99), max].map(|us| format!("{us:.0}"));
    let row = [name.to_owned(), times.len().to_string()].into_iter().chain(cells);
    table.row(row.collect());
    (at(50), at(99))
}

/// Times a GET and checks its reply.
fn get(conn: &mut Conn, number: u64) -> Duration {
    let start = Instant::now();
    let reply = conn.call(&[b"GET".as_slice(), &key(number)]).expect("the node answers");
    let took = start.elapsed();
    assert_eq!(reply.bytes(), Some(&*value(number, 0)), "key {number}");
    took
}

/// Lists the files in `dir` recursively.
fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(dir).expect("a directory of ours");
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Drops an unmapped file from the page cache.
fn drop_pages(file: &Path) {
    let target = format!("of={}", file.display());
    let args = ["oflag=nocache", "conv=notrunc,fdatasync", "count=0", "status=none"];
    let status = Command::new("dd").arg(target).args(args).status().expect("dd can be run");
    assert!(status.success(), "dd of {} fails", file.display());
}

/// Returns how many bytes of the files are in the page cache.
fn cached_bytes(files: &[PathBuf]) -> u64 {
    let args = ["--bytes", "--noheadings", "--output", "RES"];
    let out = Command::new("fincore").args(args).args(files).output().expect("fincore can be run");
    let text = String::from_utf8_lossy(&out.stdout);
    text.lines().map(|line| line.trim().parse::<u64>().expect("fincore prints bytes")).sum()
}
