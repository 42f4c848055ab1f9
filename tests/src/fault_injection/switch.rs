//! A user-space switch that drops, delays, duplicates or forwards datagrams between peers, as
//! configured per link.
//!
//! A datagram from node a to node b arrives on a's side of the switch at a socket with b's address.
//! It leaves on b's side from a socket with its original source address and port. Replies take the
//! same two sockets, so the switch is transparent. Traffic between two peer ports uses the two
//! ingress sockets; any other source port gets a [`Flow`].

use std::cmp::Reverse;
use std::collections::hash_map::Entry;
use std::collections::{BinaryHeap, HashMap};
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustix::net::sockopt::{set_socket_recv_buffer_size_force, set_socket_send_buffer_size_force};

use super::namespaces::{Namespaces, PEER_PORT, peer_address, peer_ip};
use crate::rng::Rng;

/// Interval at which receiving threads check for shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A flow without replies for this long is dropped. The next datagram recreates it.
const FLOW_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Socket buffer size. Smaller buffers drop datagrams during a node's bursts.
const BUFFER_BYTES: usize = 8 << 20;

/// Maximum queueing delay on a slow link.
const QUEUE_DELAY_MAX: Duration = Duration::from_millis(100);

/// The behaviour of a link in one direction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Link {
    /// Drop all datagrams.
    pub cut: bool,
    /// Lost datagrams, per thousand.
    pub lost_in_1000: u64,
    /// Duplicated datagrams, per thousand.
    pub doubled_in_1000: u64,
    /// Minimum latency.
    pub delay: Duration,
    /// Maximum extra latency, drawn per datagram, which causes reordering.
    pub jitter: Duration,
    /// Bandwidth; 0 is unlimited. Datagrams that would queue for longer than [`QUEUE_DELAY_MAX`] are dropped.
    pub bytes_per_ms: u32,
}

/// A switch that forwards datagrams between nodes. Stops on drop.
pub struct Switch {
    core: Arc<Core>,
    threads: Vec<JoinHandle<()>>,
}

struct Core {
    namespaces: Arc<Namespaces>,
    /// Ingress sockets, by sender and receiver.
    doors: HashMap<(usize, usize), Arc<UdpSocket>>,
    /// Link settings, by sender and receiver.
    links: Mutex<HashMap<(usize, usize), Link>>,
    rng: Mutex<Rng>,
    /// The time until which each slow link is busy, by sender and receiver.
    busy: Mutex<HashMap<(usize, usize), Instant>>,
    delayed: Mutex<BinaryHeap<Reverse<Delayed>>>,
    more: Condvar,
    ended: AtomicBool,
}

/// An egress socket and its destination.
#[derive(Clone)]
struct Exit {
    socket: Arc<UdpSocket>,
    to: SocketAddr,
}

impl Exit {
    fn send(&self, datagram: &[u8]) {
        // If the receiver is down, the datagram is lost, as on a real network.
        let _ = self.socket.send_to(datagram, self.to);
    }
}

struct Delayed {
    due: Instant,
    exit: Exit,
    datagram: Vec<u8>,
}

impl PartialEq for Delayed {
    fn eq(&self, other: &Delayed) -> bool {
        self.due == other.due
    }
}

impl Eq for Delayed {}

impl PartialOrd for Delayed {
    fn partial_cmp(&self, other: &Delayed) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Delayed {
    fn cmp(&self, other: &Delayed) -> std::cmp::Ordering {
        self.due.cmp(&other.due)
    }
}

impl Switch {
    /// Starts forwarding between the nodes of `namespaces`. Losses depend on `seed` and on the
    /// traffic.
    ///
    /// # Errors
    /// If a socket cannot be created.
    pub fn start(namespaces: Arc<Namespaces>, seed: u64) -> std::io::Result<Switch> {
        let mut doors = HashMap::new();
        for (from, to) in pairs(namespaces.nodes()) {
            doors.insert((from, to), Arc::new(socket(&namespaces, from, peer_address(to))?));
        }
        let core = Arc::new(Core {
            namespaces,
            doors,
            links: Mutex::default(),
            rng: Mutex::new(Rng::new(seed)),
            busy: Mutex::default(),
            delayed: Mutex::default(),
            more: Condvar::new(),
            ended: AtomicBool::new(false),
        });
        let late = Arc::clone(&core);
        let mut threads = vec![std::thread::spawn(move || late.send_delayed())];
        for between in core.doors.keys().copied() {
            let core = Arc::clone(&core);
            threads.push(std::thread::spawn(move || core.forward_loop(between)));
        }
        Ok(Switch { core, threads })
    }

    /// Configures the link from one node to another, in that direction only.
    pub fn set(&self, from: usize, to: usize, link: Link) {
        self.core.links.lock().expect("no thread panics").insert((from, to), link);
    }

    /// Changes the links in both directions between two nodes.
    pub fn set_both(&self, a: usize, b: usize, link: Link) {
        self.set(a, b, link);
        self.set(b, a, link);
    }

    /// Changes all links.
    pub fn set_all(&self, link: Link) {
        for (from, to) in pairs(self.core.namespaces.nodes()) {
            self.set(from, to, link);
        }
    }

    /// Partitions node `at` from all others.
    pub fn isolate(&self, at: usize) {
        let cut = Link { cut: true, ..Link::default() };
        (0..self.core.namespaces.nodes()).for_each(|other| self.set_both(at, other, cut));
    }

    /// Restores all links.
    pub fn heal(&self) {
        self.core.links.lock().expect("no thread panics").clear();
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.core.ended.store(true, Ordering::SeqCst);
        self.core.more.notify_all();
        for thread in self.threads.drain(..) {
            // Ignore a panic: it occurs only if the test is failing anyway.
            let _ = thread.join();
        }
    }
}

fn pairs(nodes: usize) -> impl Iterator<Item = (usize, usize)> {
    (0..nodes).flat_map(move |a| (0..nodes).filter(move |b| *b != a).map(move |b| (a, b)))
}

/// Binds a socket on node `at`'s link, using another node's address.
fn socket(namespaces: &Namespaces, at: usize, address: SocketAddr) -> std::io::Result<UdpSocket> {
    let socket = namespaces.socket(at, address)?;
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    set_socket_recv_buffer_size_force(&socket, BUFFER_BYTES)?;
    set_socket_send_buffer_size_force(&socket, BUFFER_BYTES)?;
    Ok(socket)
}

impl Core {
    /// Forwards datagrams from one node to another's peer port, and their replies.
    fn forward_loop(self: Arc<Core>, (from, to): (usize, usize)) {
        let door = &self.doors[&(from, to)];
        let across = Exit { socket: Arc::clone(&self.doors[&(to, from)]), to: peer_address(to) };
        let mut flows: HashMap<u16, Flow> = HashMap::new();
        let mut buffer = vec![0; 65536];
        while let Some(received) = self.receive(door, &mut buffer) {
            let Some((len, source)) = received else { continue };
            if source.port() == PEER_PORT {
                self.pass((from, to), &across, &buffer[..len]);
                continue;
            }
            flows.retain(|_, flow| !flow.thread.is_finished());
            let flow = match flows.entry(source.port()) {
                Entry::Occupied(flow) => flow.into_mut(),
                Entry::Vacant(place) => {
                    let back = Exit { socket: Arc::clone(door), to: source };
                    match self.flow((from, to), back) {
                        Ok(flow) => place.insert(flow),
                        // The port is still held by an older flow that is about to expire.
                        Err(_) => continue,
                    }
                }
            };
            self.pass((from, to), &flow.exit, &buffer[..len]);
        }
        // Join the flows, whose threads keep the namespaces alive.
        for (_, flow) in flows {
            // Ignore a panic: it occurs only if the test is failing anyway.
            let _ = flow.thread.join();
        }
    }

    /// Sets up forwarding from one source port of node `from` to node `to`, and spawns a thread
    /// that returns the replies through `back`.
    fn flow(self: &Arc<Core>, (from, to): (usize, usize), back: Exit) -> std::io::Result<Flow> {
        let address = SocketAddr::from((peer_ip(from), back.to.port()));
        let socket = Arc::new(socket(&self.namespaces, to, address)?);
        let exit = Exit { socket: Arc::clone(&socket), to: peer_address(to) };
        let core = Arc::clone(self);
        let thread = std::thread::spawn(move || {
            let mut buffer = vec![0; 65536];
            let mut heard = Instant::now();
            while let Some(received) = core.receive(&socket, &mut buffer) {
                match received {
                    Some((len, _)) => {
                        heard = Instant::now();
                        core.pass((to, from), &back, &buffer[..len]);
                    }
                    None if heard.elapsed() > FLOW_IDLE_TIMEOUT => return,
                    None => {}
                }
            }
        });
        Ok(Flow { exit, thread })
    }

    /// Receives a datagram. Returns `None` on shutdown, and `Some(None)` on timeout.
    fn receive(
        &self,
        socket: &UdpSocket,
        buffer: &mut [u8],
    ) -> Option<Option<(usize, SocketAddr)>> {
        if self.ended.load(Ordering::SeqCst) {
            return None;
        }
        match socket.recv_from(buffer) {
            Ok(received) => Some(Some(received)),
            // A timeout, or an error from an earlier undeliverable datagram.
            Err(_) => Some(None),
        }
    }

    /// Forwards a datagram according to the link's configuration.
    fn pass(&self, between: (usize, usize), exit: &Exit, datagram: &[u8]) {
        let link = self.links.lock().expect("no thread panics").get(&between).copied();
        let link = link.unwrap_or_default();
        if link.cut {
            return;
        }
        if link == Link::default() {
            return exit.send(datagram);
        }
        let mut rng = self.rng.lock().expect("no thread panics");
        if rng.below(1000) < link.lost_in_1000 {
            return;
        }
        let Some(carried) = self.departure_time(between, link.bytes_per_ms, datagram.len()) else {
            return;
        };
        let copies = 1 + u64::from(rng.below(1000) < link.doubled_in_1000);
        for _ in 0..copies {
            let jitter = Duration::from_micros(rng.below(link.jitter.as_micros() as u64 + 1));
            let due = carried + link.delay + jitter;
            let delayed = Delayed { due, exit: exit.clone(), datagram: datagram.to_vec() };
            self.delayed.lock().expect("no thread panics").push(Reverse(delayed));
        }
        self.more.notify_one();
    }

    /// Returns when a datagram finishes transmission at this bandwidth; `None` if the queue is
    /// full.
    fn departure_time(
        &self,
        between: (usize, usize),
        bytes_per_ms: u32,
        len: usize,
    ) -> Option<Instant> {
        let now = Instant::now();
        if bytes_per_ms == 0 {
            return Some(now);
        }
        let mut busy = self.busy.lock().expect("no thread panics");
        let until = busy.entry(between).or_insert(now);
        let takes = Duration::from_secs_f64(len as f64 / f64::from(bytes_per_ms) / 1000.0);
        let carried = (*until).max(now) + takes;
        if carried > now + QUEUE_DELAY_MAX {
            return None;
        }
        *until = carried;
        Some(carried)
    }

    /// Sends delayed datagrams when they are due.
    fn send_delayed(&self) {
        let mut delayed = self.delayed.lock().expect("no thread panics");
        while !self.ended.load(Ordering::SeqCst) {
            let now = Instant::now();
            match delayed.peek() {
                Some(Reverse(next)) if next.due <= now => {
                    let Reverse(next) = delayed.pop().expect("it was there");
                    drop(delayed);
                    next.exit.send(&next.datagram);
                    delayed = self.delayed.lock().expect("no thread panics");
                }
                next => {
                    let pause = next
                        .map_or(POLL_INTERVAL, |Reverse(next)| next.due - now)
                        .min(POLL_INTERVAL);
                    delayed = self.more.wait_timeout(delayed, pause).expect("no thread panics").0;
                }
            }
        }
    }
}

/// Forwarding state for one source port of one node.
struct Flow {
    exit: Exit,
    thread: JoinHandle<()>,
}
