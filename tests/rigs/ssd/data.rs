//! Reproducible values, and pipelined loading.

use std::io::Result;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use cairn_tests::resp::Conn;
use cairn_tests::rng::Rng;

use crate::replies::{Request, TIMEOUT, is_refusal};
use crate::servers::Node;
use crate::{fail, is_interrupted};

pub const LOADERS: usize = 4;
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// Returns one of many independent sequences for `seed`.
pub fn random(seed: u64, sequence: u64) -> Rng {
    Rng::new(Rng::new(Rng::new(seed).bits() ^ sequence).bits())
}

/// Returns incompressible words that depend only on the key and version.
fn words(key: &str, version: u32) -> impl Iterator<Item = [u8; 8]> {
    let mix = |state: u64, byte: u8| Rng::new(state ^ u64::from(byte)).bits();
    let mut rng = Rng::new(key.bytes().fold(u64::from(version) << 8, mix));
    std::iter::repeat_with(move || rng.bits().to_le_bytes())
}

pub fn value(key: &str, version: u32, len_bytes: usize) -> Vec<u8> {
    let words: Vec<_> = words(key, version).take(len_bytes.div_ceil(8)).collect();
    let mut bytes = words.into_flattened();
    bytes.truncate(len_bytes);
    bytes
}

/// Whether `bytes` is a prefix of a [`value`]. Building a large one would delay the next request.
pub fn is_value(key: &str, version: u32, bytes: &[u8]) -> bool {
    let ((whole, rest), mut words) = (bytes.as_chunks::<8>(), words(key, version));
    whole.iter().zip(&mut words).all(|(a, b)| *a == b)
        && words.next().is_some_and(|word| word.starts_with(rest))
}

/// Permutes `0..count` so that consecutive ranks are far apart, and thus on different pages.
pub fn scatter(rank: u64, count: u64) -> u64 {
    const PRIME: u64 = 2_654_435_761;
    rank * PRIME % count
}

/// Runs the jobs `0..jobs` on `loaders` connections. A job is a series of pipelines. A refused
/// command is retried after the rest of its pipeline, so a pipeline may write each key only once.
pub fn load(
    node: &Node,
    is_cache: bool,
    loaders: usize,
    jobs: u64,
    pipelines: impl Fn(u64) -> Vec<Vec<Request>> + Sync,
) -> Result<()> {
    let next_job = AtomicU64::new(0);
    let work = || {
        let mut connection = node.connect()?;
        loop {
            let job = next_job.fetch_add(1, Ordering::Relaxed);
            if job >= jobs || is_interrupted() {
                return Ok(());
            }
            for pipeline in pipelines(job) {
                write_all(&mut connection, is_cache, pipeline)
                    .inspect_err(|_| next_job.store(jobs, Ordering::Relaxed))?;
            }
        }
    };
    thread::scope(|scope| {
        let loaders: Vec<_> = (0..loaders).map(|_| scope.spawn(work)).collect();
        loaders.into_iter().try_for_each(|loader| loader.join().expect("no panic"))
    })
}

fn write_all(connection: &mut Conn, is_cache: bool, mut pipeline: Vec<Request>) -> Result<()> {
    let start = Instant::now();
    loop {
        connection.send_raw(&pipeline.concat())?;
        let mut refused = Vec::new();
        for request in pipeline {
            match connection.receive()? {
                reply if is_refusal(&reply, is_cache) && start.elapsed() < TIMEOUT => {
                    refused.push(request)
                }
                reply if reply.is_error() => return fail(format!("while loading: {reply:?}")),
                _ => {}
            }
        }
        if refused.is_empty() {
            return Ok(());
        }
        pipeline = refused;
        thread::sleep(RETRY_BACKOFF);
    }
}
