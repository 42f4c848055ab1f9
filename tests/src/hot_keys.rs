//! A typical cache workload: hot keys are read repeatedly, while many new keys are never read.

use std::net::SocketAddr;
use std::ops::Range;

use crate::bench::{VALUE_BYTES, send_pipelined};
use crate::resp::Conn;

/// Number of keys read per request.
const READ_KEYS: u64 = 500;

/// The number of hot and new keys per round.
#[derive(Clone, Copy, Debug)]
pub struct HotKeys {
    /// Keys read in each round.
    pub hot: u64,
    /// New keys written after the reads.
    pub new: u64,
}

impl HotKeys {
    /// Reads the hot keys, sets the missing ones, and returns the number of misses.
    pub fn read(self, address: SocketAddr) -> u64 {
        let (mut conn, mut missed) = (Conn::open(address).expect("it listens"), Vec::new());
        for first in (0..self.hot).step_by(READ_KEYS as usize) {
            let numbers = first..self.hot.min(first + READ_KEYS);
            let words =
                std::iter::once(b"MGET".to_vec()).chain(numbers.clone().map(|n| key("hot", n)));
            let reply = conn.call(&Vec::from_iter(words)).expect("a reply");
            assert!(!reply.is_error(), "{}", reply.text());
            missed.extend(
                numbers.zip(reply.items()).filter(|(_, value)| value.is_null()).map(|it| it.0),
            );
        }
        set(address, "hot", missed.iter().copied());
        missed.len() as u64
    }

    /// Writes the new keys of a round.
    pub fn write(self, address: SocketAddr, round: u64) {
        set(address, "new", round * self.new..(round + 1) * self.new);
    }

    /// Runs the given rounds and returns the total number of hot-key misses.
    pub fn run(self, address: SocketAddr, rounds: Range<u64>) -> u64 {
        let round = |round| {
            let missed = self.read(address);
            self.write(address, round);
            missed
        };
        rounds.map(round).sum()
    }
}

fn key(kind: &str, number: u64) -> Vec<u8> {
    format!("{kind}:{number:012}").into_bytes()
}

fn set(address: SocketAddr, kind: &str, numbers: impl Iterator<Item = u64>) {
    let set = |n| vec![b"SET".to_vec(), key(kind, n), vec![b'v'; VALUE_BYTES]];
    send_pipelined(address, numbers.map(set)).expect("a cache takes every write");
}
