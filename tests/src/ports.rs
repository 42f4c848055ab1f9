//! Ports for servers that a test starts, and starts again.
//!
//! A port that the kernel once gave out may be given to somebody else as soon as it is not bound:
//! to another test, or as the own end of a connection. These lie below what the kernel gives out,
//! and no two processes of tests are given the same.

use std::fs::read_to_string;
use std::net::TcpListener;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// A node's peers find it on UDP so far above its clients' port, where nothing else is said.
pub const PEERS_ABOVE: u16 = 10_000;

/// The kernel gives out 32768 and up; peers' ports lie below that too.
const FIRST: u16 = 12_000;
const BLOCK_PORTS: u16 = 50;
const BLOCKS: u16 = 200;

/// Those that this process has; the last one still has ports to give.
static CLAIMED: Mutex<Vec<Block>> = Mutex::new(Vec::new());

/// Neighbouring ports. Whoever listens on the first one has the others.
struct Block {
    first: TcpListener,
    given: u16,
}

/// The first of `count` neighbouring ports that are this process's until it ends: for clients on
/// TCP, and [`PEERS_ABOVE`] them for peers on UDP.
pub fn claim(count: u16) -> u16 {
    assert!(count < BLOCK_PORTS, "{count} ports are more than a block has");
    let mut claimed = CLAIMED.lock();
    loop {
        if let Some(first) = claimed.last_mut().and_then(|block| block.take(count)) {
            return first;
        }
        claimed.push(Block::claim());
    }
}

impl Block {
    /// One that no process has.
    fn claim() -> Block {
        let from = std::process::id() % u32::from(BLOCKS);
        let blocks = (0..BLOCKS).map(|at| (from as u16 + at) % BLOCKS);
        let listen = |block| TcpListener::bind(("127.0.0.1", FIRST + block * BLOCK_PORTS)).ok();
        let first = { blocks }.find_map(listen).expect("not all blocks of ports are taken");
        Block { first, given: 1 }
    }

    /// The first of `count` ports that were not given yet and that nobody else is found on.
    fn take(&mut self, count: u16) -> Option<u16> {
        let own = self.first.local_addr().expect("a bound socket has an address").port();
        let firsts = own + self.given..=own + BLOCK_PORTS - count;
        let first = { firsts }.find(|first| (*first..first + count).all(is_free))?;
        self.given = first + count - own;
        Some(first)
    }
}

/// A program that another thread starts has a copy of every socket until its `exec`. So a probe
/// that took the port could still hold it when the server comes. These two do not take it.
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().expect("a socket");
    probe.set_reuseaddr(true).expect("Linux has the option");
    let for_peers = format!(":{:04X} ", port + PEERS_ABOVE);
    let lists_it = |table| read_to_string(table).is_ok_and(|table| table.contains(&for_peers));
    probe.bind(([127, 0, 0, 1], port).into()).is_ok()
        && !["/proc/net/udp", "/proc/net/udp6"].into_iter().any(lists_it)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    /// One test takes ports that the other may be given.
    static TURN: Mutex<()> = Mutex::new(());

    #[test]
    fn a_port_is_free_at_once_while_other_threads_start_programs() {
        let _turn = TURN.lock();
        std::thread::scope(|scope| {
            let starting = scope.spawn(|| {
                for _ in 0..200 {
                    std::process::Command::new("true").status().expect("it runs");
                }
            });
            for _ in (0..1000).take_while(|_| !starting.is_finished()) {
                let port = claim(1);
                TcpListener::bind(("127.0.0.1", port)).expect("free for clients");
                UdpSocket::bind(("127.0.0.1", port + PEERS_ABOVE)).expect("free for peers");
            }
        });
    }

    #[test]
    fn no_port_is_given_twice_and_taken_ones_are_left_out() {
        let _turn = TURN.lock();
        let first = claim(3);
        let taken = TcpListener::bind(("127.0.0.1", first + 3));
        let taken_for_peers = UdpSocket::bind(("127.0.0.1", first + 4 + PEERS_ABOVE));
        let mut given: Vec<u16> = (0..100).map(|_| claim(1)).collect();
        assert!(taken.is_err() || !given.contains(&(first + 3)));
        assert!(taken_for_peers.is_err() || !given.contains(&(first + 4)));
        given.extend(first..first + 3);
        let count = given.len();
        given.sort_unstable();
        given.dedup();
        assert_eq!(given.len(), count);
        assert!(given.iter().all(|port| port + PEERS_ABOVE < 32_768));
    }
}
