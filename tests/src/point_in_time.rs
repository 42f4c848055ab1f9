//! Writers for checking point-in-time consistency. Every key's value follows from the number of
//! transactions each writer has made, or of single writes if the data is sharded.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cluster::open;
use crate::resp::Conn;

const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of keys that each writer writes in rotation.
const KEYS: u64 = 400;

/// Clients that continuously write transactions, one at a time.
pub struct Writers {
    stop: Arc<AtomicBool>,
    /// Acknowledged transactions per writer.
    acknowledged: Vec<Arc<AtomicU64>>,
    threads: Vec<JoinHandle<()>>,
}

/// Makes a writer's `n`th single-key write. The next, probably to another shard, is sent after this
/// one is acknowledged.
fn write_one(conn: &mut Conn, writer: usize, n: u64) -> std::io::Result<()> {
    let reply = conn.call(&["SET", &format!("w{writer}:{}", n % KEYS), &value(n)])?;
    assert_eq!(reply.text(), "OK");
    Ok(())
}

fn value(n: u64) -> String {
    format!("{n}:{}", "v".repeat(500))
}

/// Runs a writer's `n`th transaction, which updates its counter, one key and the shared counter.
fn write(conn: &mut Conn, writer: usize, n: u64) -> std::io::Result<()> {
    let (key, value, n) = (format!("w{writer}:{}", n % KEYS), value(n), n.to_string());
    conn.queue(&["MULTI"]);
    conn.queue(&["SET", &format!("w{writer}:count"), &n]);
    conn.queue(&["SET", &key, &value]);
    conn.queue(&["INCR", "all"]);
    conn.queue(&["EXEC"]);
    conn.flush()?;
    let replies = (0..5).map(|_| conn.receive()).collect::<std::io::Result<Vec<_>>>()?;
    assert_eq!(replies[4].items().len(), 3, "{replies:?}");
    Ok(())
}

impl Writers {
    /// Starts one writer per address.
    pub fn start(addresses: &[SocketAddr]) -> Writers {
        Writers::start_with(addresses, write)
    }

    /// Starts writers that use single writes, since transactions cannot span shards.
    pub fn start_over_shards(addresses: &[SocketAddr]) -> Writers {
        Writers::start_with(addresses, write_one)
    }

    fn start_with(
        addresses: &[SocketAddr],
        write: fn(&mut Conn, usize, u64) -> std::io::Result<()>,
    ) -> Writers {
        let stop = Arc::<AtomicBool>::default();
        let acknowledged: Vec<Arc<AtomicU64>> = addresses.iter().map(|_| Arc::default()).collect();
        let threads = addresses.iter().enumerate().map(|(writer, &address)| {
            let (stop, done) = (Arc::clone(&stop), Arc::clone(&acknowledged[writer]));
            std::thread::spawn(move || {
                let mut conn = open(address, REPLY_TIMEOUT).expect("the node accepts connections");
                for n in 1.. {
                    if stop.load(Ordering::Relaxed) {
                        return;
                    }
                    write(&mut conn, writer, n).expect("the node answers");
                    done.store(n, Ordering::SeqCst);
                }
            })
        });
        let threads = threads.collect();
        Writers { stop, acknowledged, threads }
    }

    /// Returns each writer's number of acknowledged transactions.
    pub fn acknowledged(&self) -> Vec<u64> {
        self.acknowledged.iter().map(|done| done.load(Ordering::SeqCst)).collect()
    }

    /// Stops the writers, and returns each one's number of transactions.
    pub fn stop(self) -> Vec<u64> {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.into_iter().for_each(|thread| thread.join().expect("no writer fails"));
        self.acknowledged.iter().map(|done| done.load(Ordering::SeqCst)).collect()
    }
}

/// Asserts that the keys at `address` reflect a single point in time, with each writer's
/// transaction count between `least` and `most`.
pub fn assert_point_in_time(address: SocketAddr, least: &[u64], most: &[u64]) {
    let mut conn = open(address, REPLY_TIMEOUT).expect("the node accepts connections");
    let mut all = 0;
    for (writer, (least, most)) in least.iter().zip(most).enumerate() {
        let count = get(&mut conn, &format!("w{writer}:count")).unwrap_or(0);
        all += count;
        assert_written(&mut conn, writer, count, *least..=*most);
    }
    assert_eq!(get(&mut conn, "all").unwrap_or(0), all, "a transaction is there in part");
}

/// Asserts point-in-time consistency of the data written by [`Writers::start_over_shards`].
pub fn assert_point_in_time_over_shards(address: SocketAddr, least: &[u64], most: &[u64]) {
    let mut conn = open(address, REPLY_TIMEOUT).expect("the node accepts connections");
    for (writer, (least, most)) in least.iter().zip(most).enumerate() {
        let keys = (0..KEYS).filter_map(|key| get(&mut conn, &format!("w{writer}:{key}")));
        let count = keys.max().unwrap_or(0);
        assert_written(&mut conn, writer, count, *least..=*most);
    }
}

/// GETs a key and returns the number at the start of its value.
fn get(conn: &mut Conn, key: &str) -> Option<u64> {
    let reply = conn.call(&["GET", key]).expect("the node answers");
    reply.text().split(':').next().filter(|_| !reply.is_null())?.parse().ok()
}

/// Asserts that `count` is in range, and that the writer's keys match it.
fn assert_written(conn: &mut Conn, writer: usize, count: u64, within: RangeInclusive<u64>) {
    assert!(within.contains(&count), "{count} is not within {within:?}");
    for key in 0..KEYS {
        // The last of the first `count` transactions to write this key.
        let wanted = (count.saturating_sub(KEYS) + 1..=count).find(|n| n % KEYS == key);
        let found = get(conn, &format!("w{writer}:{key}"));
        assert_eq!(found, wanted, "w{writer}:{key} after {count} transactions");
    }
}
