//! Ports that stay reserved while a test restarts its servers.
//!
//! An unbound ephemeral port can be reused at once, by another test or as a connection's source
//! port. These ports are below the ephemeral range, and are never shared between test processes.

use std::fs::read_to_string;
use std::net::TcpListener;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// Default offset of a node's UDP peer port from its client port.
pub const PEER_PORT_OFFSET: u16 = 10_000;

/// Ephemeral ports start at 32768. Peer ports stay below that too.
const FIRST: u16 = 12_000;
const BLOCK_PORTS: u16 = 50;
const BLOCKS: u16 = 200;

/// The blocks that this process owns. Ports are allocated from the last.
static CLAIMED: Mutex<Vec<Block>> = Mutex::new(Vec::new());

/// A range of ports. A process claims the range by listening on its first port.
struct Block {
    first: TcpListener,
    given: u16,
}

/// Reserves `count` consecutive TCP ports, and the UDP ports [`PEER_PORT_OFFSET`] higher, until the
/// process exits. Returns the first.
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
    /// Claims an unowned block.
    fn claim() -> Block {
        let from = std::process::id() % u32::from(BLOCKS);
        let blocks = (0..BLOCKS).map(|at| (from as u16 + at) % BLOCKS);
        let listen = |block| TcpListener::bind(("127.0.0.1", FIRST + block * BLOCK_PORTS)).ok();
        let first = { blocks }.find_map(listen).expect("not all blocks of ports are taken");
        Block { first, given: 1 }
    }

    /// Allocates `count` consecutive free ports, and returns the first.
    fn take(&mut self, count: u16) -> Option<u16> {
        let own = self.first.local_addr().expect("a bound socket has an address").port();
        let firsts = own + self.given..=own + BLOCK_PORTS - count;
        let first = { firsts }.find(|first| (*first..first + count).all(is_free))?;
        self.given = first + count - own;
        Some(first)
    }
}

/// Whether a TCP port and its UDP peer port are free. The check must not occupy either port: a
/// child forked by another thread would inherit the socket until `exec`, and could keep the server
/// from binding.
fn is_free(port: u16) -> bool {
    let probe = TcpSocket::new_v4().expect("a socket");
    probe.set_reuseaddr(true).expect("Linux has the option");
    let for_peers = format!(":{:04X} ", port + PEER_PORT_OFFSET);
    let lists_it = |table| read_to_string(table).is_ok_and(|table| table.contains(&for_peers));
    probe.bind(([127, 0, 0, 1], port).into()).is_ok()
        && !["/proc/net/udp", "/proc/net/udp6"].into_iter().any(lists_it)
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    /// Serializes the tests: one binds ports that the other may be allocated.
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
                UdpSocket::bind(("127.0.0.1", port + PEER_PORT_OFFSET)).expect("free for peers");
            }
        });
    }

    #[test]
    fn no_port_is_given_twice_and_taken_ones_are_left_out() {
        let _turn = TURN.lock();
        let first = claim(3);
        let taken = TcpListener::bind(("127.0.0.1", first + 3));
        let taken_for_peers = UdpSocket::bind(("127.0.0.1", first + 4 + PEER_PORT_OFFSET));
        let mut given: Vec<u16> = (0..100).map(|_| claim(1)).collect();
        assert!(taken.is_err() || !given.contains(&(first + 3)));
        assert!(taken_for_peers.is_err() || !given.contains(&(first + 4)));
        given.extend(first..first + 3);
        let count = given.len();
        given.sort_unstable();
        given.dedup();
        assert_eq!(given.len(), count);
        assert!(given.iter().all(|port| port + PEER_PORT_OFFSET < 32_768));
    }
}
