//! Helpers to write and read artifacts, and a writer that tracks the valid contents of each of its
//! keys.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::cluster::open;
use crate::resp::{Conn, Reply};
use crate::rng::Rng;

const TIMEOUT: Duration = Duration::from_secs(40);
const CHUNK_BYTES: usize = 700_000;
/// Number of keys that a [`Sealer`] writes in rotation.
const KEYS: u64 = 3;

fn call(conn: &mut Conn, words: &[&[u8]]) -> io::Result<Reply> {
    conn.call(words).and_then(|reply| {
        if reply.is_error() { Err(io::Error::other(reply.text())) } else { Ok(reply) }
    })
}

/// Stores `bytes` as the artifact at `key`.
///
/// # Errors
/// The first error reply or I/O error.
pub fn put(conn: &mut Conn, key: &str, bytes: &[u8]) -> io::Result<()> {
    let key = key.as_bytes();
    call(conn, &[b"CAIRN.CREATE", key, bytes.len().to_string().as_bytes()])?;
    for (number, piece) in bytes.chunks(CHUNK_BYTES).enumerate() {
        call(conn, &[b"CAIRN.WRITE", key, (number * CHUNK_BYTES).to_string().as_bytes(), piece])?;
    }
    call(conn, &[b"CAIRN.SEAL", key]).map(drop)
}

/// Reads the artifact at `key` in chunks.
///
/// # Errors
/// As [`put`].
pub fn read(conn: &mut Conn, key: &str) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    loop {
        let [offset, count] = [bytes.len(), 2 * CHUNK_BYTES].map(|number| number.to_string());
        let reply =
            call(conn, &[b"CAIRN.READ", key.as_bytes(), offset.as_bytes(), count.as_bytes()])?;
        match reply.bytes() {
            None => return Ok(None),
            Some([]) => return Ok(Some(bytes)),
            Some(piece) => bytes.extend_from_slice(piece),
        }
    }
}

/// Reads an artifact on a new connection. Any error fails the test.
#[track_caller]
pub fn read_ok(address: SocketAddr, key: &str) -> Option<Vec<u8>> {
    match open(address, TIMEOUT).and_then(|mut conn| read(&mut conn, key)) {
        Ok(bytes) => bytes,
        Err(error) => panic!("{key} at {address}: {error}"),
    }
}

/// Lists the hot-tier files of the node in `dir`.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir.join("artifacts"))
        .into_iter()
        .flatten()
        .flatten()
        .map(|file| file.path())
        .collect()
}

/// Returns the contents of artifact `number`, which start with the number. Every seventh artifact
/// is large enough to span several messages.
pub fn content(number: u64) -> Vec<u8> {
    let len = if number.is_multiple_of(7) { 2_500_000 } else { 3000 };
    let pattern = Rng::new(number).bytes(1021);
    number.to_le_bytes().into_iter().chain(pattern.into_iter().cycle().take(len)).collect()
}

/// A writer that seals numbered artifacts sequentially.
#[derive(Debug, Default)]
pub struct Sealer {
    acknowledged: AtomicU64,
}

impl Sealer {
    /// Returns the number of the last acknowledged artifact, or 0 if there is none.
    pub fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::SeqCst)
    }

    /// Seals artifacts until a command fails or `goes_on` returns false. The next run retries the
    /// failed artifact.
    pub fn run(&self, address: SocketAddr, goes_on: impl Fn() -> bool) {
        let Ok(mut conn) = open(address, TIMEOUT) else { return };
        while goes_on() {
            let next = self.acknowledged() + 1;
            if put(&mut conn, &key_of(next), &content(next)).is_err() {
                return;
            }
            self.acknowledged.store(next, Ordering::SeqCst);
        }
    }

    /// Asserts that each key holds an intact artifact. No write up to artifact number `least` may
    /// be lost, and no artifact may have a number above `most + 1`.
    pub fn assert_holds(address: SocketAddr, least: u64, most: u64) {
        for last in (least + 1).saturating_sub(KEYS).max(1)..=least {
            let bytes = read_ok(address, &key_of(last))
                .unwrap_or_else(|| panic!("artifact {last} is lost"));
            let number = u64::from_le_bytes(*bytes.first_chunk().expect("its number"));
            assert!(
                (last..=most + 1).contains(&number),
                "{number} stands where {last} was acknowledged"
            );
            assert!(bytes == content(number), "artifact {number} has other bytes");
        }
    }
}

fn key_of(number: u64) -> String {
    format!("artifact:{}", number % KEYS)
}
