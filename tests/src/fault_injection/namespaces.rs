//! A cluster's private network: one namespace per node, with two veth pairs.
//!
//! The peer pair ends in a second namespace that has the addresses of all the node's peers, where
//! the [`Switch`](super::switch) intercepts their traffic. The client pair ends in the host's
//! namespace, so that partitioned nodes stay reachable by clients.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr as UnixAddr, UnixListener};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The client port, which is the same in every node's namespace.
pub const CLIENT_PORT: u16 = 6379;
/// The peer port, which is the same in every node's namespace.
pub const PEER_PORT: u16 = 16379;

/// The network namespaces of nodes `0..nodes`, deleted on drop.
#[derive(Debug)]
pub struct Namespaces {
    nodes: usize,
    /// A prefix unique to this process and cluster.
    name: String,
    /// The second byte of the addresses that clients use.
    net: u8,
    /// Keeps tests in other threads and processes from using the same addresses.
    _claim: UnixListener,
}

impl Namespaces {
    /// Creates the namespaces.
    ///
    /// # Errors
    /// If `ip` fails. It needs root, and does not work in every container.
    pub fn new(nodes: usize) -> Result<Namespaces, String> {
        remove_left_over();
        let pid = std::process::id();
        let claim = |net: u8| {
            let name = UnixAddr::from_abstract_name(format!("cairn-tests-net-{net}")).ok()?;
            Some((net, UnixListener::bind_addr(&name).ok()?))
        };
        // Avoid reusing a subnet immediately, since the kernel removes links asynchronously.
        static MADE: AtomicU32 = AtomicU32::new(0);
        let next = |_| 20 + ((pid + MADE.fetch_add(1, Ordering::Relaxed)) % 200) as u8;
        let (net, _claim) = (0..200).map(next).find_map(claim).ok_or("all networks are in use")?;
        let made = Namespaces { nodes, name: format!("cairn-{pid}-{net}"), net, _claim };
        (0..nodes).try_for_each(|at| made.add(at))?;
        Ok(made)
    }

    fn add(&self, at: usize) -> Result<(), String> {
        let (node, switch) = (self.node(at), self.switch(at));
        let link = self.link(at);
        let net = format!("10.{}.{at}", self.net);
        ip(&format!("netns add {node}"))?;
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {node} link set lo up"))?;
        ip(&format!("link add {link} type veth peer name client netns {node}"))?;
        ip(&format!("addr add {net}.1/24 dev {link}"))?;
        ip(&format!("link set {link} up"))?;
        ip(&format!("-n {node} addr add {net}.2/24 dev client"))?;
        ip(&format!("-n {node} link set client up"))?;
        ip(&format!("-n {switch} link add switch type veth peer name peers netns {node}"))?;
        ip(&format!("-n {node} addr add {}/24 dev peers", peer_ip(at)))?;
        ip(&format!("-n {node} link set peers up"))?;
        for other in (0..self.nodes).filter(|other| *other != at) {
            ip(&format!("-n {switch} addr add {}/24 dev switch", peer_ip(other)))?;
        }
        ip(&format!("-n {switch} link set switch up"))
    }

    /// Returns the maximum number of nodes.
    pub fn nodes(&self) -> usize {
        self.nodes
    }

    /// Returns the name of a node's namespace, for `ip netns exec`.
    pub fn node(&self, at: usize) -> String {
        format!("{}-node{at}", self.name)
    }

    fn switch(&self, at: usize) -> String {
        format!("{}-switch{at}", self.name)
    }

    /// Returns the host-side interface of a node's client link.
    fn link(&self, at: usize) -> String {
        format!("cairn{}-{at}", self.net)
    }

    /// Returns a node's client address.
    pub fn client_address(&self, at: usize) -> SocketAddr {
        SocketAddr::from(([10, self.net, at as u8, 2], CLIENT_PORT))
    }

    /// Brings a node's client link up or down.
    pub fn set_reachable(&self, at: usize, reachable: bool) {
        let state = if reachable { "up" } else { "down" };
        // Toggle the node's end of the link, so that the host's end keeps its addresses.
        ip(&format!("-n {} link set client {state}", self.node(at))).expect("a link of ours");
    }

    /// Binds a socket to a peer's address, on the switch's side of a node's peer link.
    ///
    /// # Errors
    /// If the address is in use.
    pub fn socket(&self, at: usize, address: SocketAddr) -> std::io::Result<UdpSocket> {
        let namespace = File::open(format!("/run/netns/{}", self.switch(at)))?;
        // A socket stays in the namespace of the thread that made it.
        let thread = std::thread::spawn(move || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            UdpSocket::bind(address)
        });
        thread.join().expect("it does not panic")
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        for at in 0..self.nodes {
            // A namespace and its links are destroyed asynchronously, so delete the link first.
            let _ = ip(&format!("link del {}", self.link(at)));
            for name in [self.node(at), self.switch(at)] {
                // Ignore errors: some namespaces may never have been created.
                let _ = ip(&format!("netns del {name}"));
            }
        }
    }
}

/// Returns a node's IP address on the peer network.
pub fn peer_ip(at: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 10, 10, 1 + at as u8)
}

/// Returns a node's IP address and port on the peer network.
pub fn peer_address(at: usize) -> SocketAddr {
    SocketAddr::from((peer_ip(at), PEER_PORT))
}

/// Removes the namespaces of processes that were killed.
fn remove_left_over() {
    let names = std::fs::read_dir("/run/netns").into_iter().flatten().flatten();
    for name in names.filter_map(|entry| entry.file_name().into_string().ok()) {
        let pid = name.strip_prefix("cairn-").and_then(|rest| rest.split('-').next());
        let is_alive = |pid: &str| std::path::Path::new("/proc").join(pid).exists();
        if pid.is_some_and(|pid| pid.parse::<u32>().is_ok() && !is_alive(pid)) {
            let _ = ip(&format!("netns del {name}"));
        }
    }
}

fn ip(words: &str) -> Result<(), String> {
    let output = Command::new("ip").args(words.split(' ')).output();
    let output = output.map_err(|error| format!("ip cannot be run: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!("ip {words}: {}", String::from_utf8_lossy(&output.stderr).trim())),
    }
}
