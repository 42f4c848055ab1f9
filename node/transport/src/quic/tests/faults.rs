//! Results of calls when peers vanish, restart, go silent or are slow.

use std::collections::HashMap;
use std::net::UdpSocket;
use std::sync::Weak;
use std::time::Instant;

use super::*;

/// Returns a handler that never replies.
fn silent() -> Arc<dyn Handler> {
    Arc::new(|_: Incoming| -> BoxFuture<Result<Reply, Refused>> {
        Box::pin(std::future::pending())
    })
}

/// Starts a call on its own thread and waits until it is in flight.
fn spawn_call(a: &QuicTransport, call: Call) -> std::thread::JoinHandle<Result<Reply, CallError>> {
    let future = a.call(call);
    let waiting = a.peers()[0].links[0].waiting_calls;
    let thread = std::thread::spawn(move || wait(future));
    eventually("the call is on its way", || a.peers()[0].links[0].waiting_calls > waiting);
    std::thread::sleep(Duration::from_millis(50));
    thread
}

/// Starts a node again with the same id and address.
fn restart(node: u64, listen: SocketAddr) -> QuicTransport {
    let transport = QuicTransport::start(Options { listen, ..options(node) }).expect("a transport");
    transport.serve(echo_handler());
    transport
}

/// Simulates a power-off: drops the node and keeps its port bound but silent.
fn silence(node: QuicTransport) -> UdpSocket {
    let target = node.local_address();
    drop(node);
    UdpSocket::bind(target).expect("the port is free")
}

fn introduction(node: u64) -> Request {
    Request::Introduce(Introduce {
        member: Member { node: NodeId(node), address: String::new() },
        expect: 3,
        shards: 1,
        cluster: CLUSTER,
        met: Vec::new(),
    })
}

#[test]
fn a_deadline_ends_a_call_that_nobody_answers() {
    let (a, b) = pair();
    b.serve(silent());
    wait(a.call_address(&address(&b), read_index_call().request, Duration::from_millis(100)))
        .expect_err("late");
    let deadline = Duration::from_millis(300);
    let start = Instant::now();
    let outcome = wait(a.call(Call { deadline, ..read_index_call() }));
    assert_eq!(outcome, Err(CallError::Timeout { to: NodeId(2), after: deadline }));
    assert!((300..2000).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
    let link = &a.peers()[0].links[0];
    assert_eq!((link.failed_calls, link.waiting_calls), (1, 0));
}

#[test]
fn the_handler_completes_after_the_caller_cancels() {
    let (a, b) = pair();
    let (started, starts) = std::sync::mpsc::channel();
    let (go, gone) = watch::channel(false);
    let (ended, ends) = std::sync::mpsc::channel();
    b.serve(Arc::new(move |_: Incoming| -> BoxFuture<Result<Reply, Refused>> {
        let (started, ended, mut gone) = (started.clone(), ended.clone(), gone.clone());
        Box::pin(async move {
            started.send(()).expect("the test waits");
            gone.wait_for(|gone| *gone).await.expect("the test says when");
            ended.send(()).expect("the test waits");
            read_index_reply().map_err(|_| refused(RefusedCode::Failed, ""))
        })
    }));
    let deadline = Duration::from_millis(200);
    wait(a.call(Call { deadline, ..read_index_call() })).expect_err("late");
    starts.recv_timeout(DEADLINE).expect("it was started");
    go.send(true).expect("the handler waits");
    ends.recv_timeout(DEADLINE).expect("it came to its end");
}

#[test]
#[ignore = "slow"]
fn calls_over_the_limit_fail_immediately() {
    let mut options = options(1);
    options.limits.calls_max = 3;
    options.limits.calls_bytes_max = 10_000;
    let a = QuicTransport::start(options).expect("a transport");
    let b = start(2);
    b.serve(silent());
    a.set_peer(NodeId(2), &address(&b));
    let call = Call { deadline: Duration::from_secs(2), ..read_index_call() };
    let _first = spawn_call(
        &a,
        Call { request: echo(Bytes::from(vec![0; 20_000])).request, ..call.clone() },
    );
    let start = Instant::now();
    let full = Err(CallError::Full { to: NodeId(2) });
    assert_eq!(wait(a.call(call.clone())), full, "bytes");
    drop(_first);
    let class = Class::Snapshot;
    let waiting = (0..3).map(|_| a.call(Call { class, ..call.clone() }));
    let threads: Vec<_> = waiting.map(|call| std::thread::spawn(move || wait(call))).collect();
    eventually("they wait", || a.peers()[0].links[2].waiting_calls == 3);
    assert_eq!(wait(a.call(Call { class, ..call.clone() })), full, "calls");
    assert_in_time(start, Duration::from_secs(1));
    for thread in threads {
        thread.join().expect("a thread").expect_err("late");
    }
}

#[test]
fn an_absent_peer_is_unreachable_and_retried_with_backoff() {
    let mut options = options(1);
    options.limits.connect_timeout = Duration::from_millis(200);
    options.limits.backoff_min = Duration::from_millis(300);
    let a = QuicTransport::start(options).expect("a transport");
    let port = UdpSocket::bind(any_port()).expect("a socket that never answers");
    a.set_peer(NodeId(2), &port.local_addr().expect("an address").to_string());
    let unreachable =
        |outcome| matches!(outcome, Err(CallError::Unreachable { to: NodeId(2), .. }));
    assert!(unreachable(wait(a.call(read_index_call()))));
    let start = Instant::now();
    for _ in 0..100 {
        assert!(unreachable(wait(a.call(read_index_call()))));
    }
    assert_in_time(start, Duration::from_millis(250));
    assert_eq!(a.peers()[0].links[0].state, LinkState::BackingOff);
    // The deadline expires during the connection attempt, so nothing was sent.
    let deadline = Duration::from_millis(20);
    assert!(unreachable(wait(a.call(Call {
        deadline,
        class: Class::Snapshot,
        ..read_index_call()
    }))));
    let nobody = wait(a.call(Call { to: NodeId(8), ..read_index_call() }));
    assert!(matches!(nobody, Err(CallError::Unreachable { to: NodeId(8), .. })), "{nobody:?}");
}

/// Returns a node in a long backoff for node 2, and node 2's address.
fn node_in_backoff() -> (QuicTransport, SocketAddr) {
    let mut long = options(1);
    long.limits.connect_timeout = Duration::from_millis(200);
    (long.limits.backoff_min, long.limits.backoff_max) = (DEADLINE * 20, DEADLINE * 20);
    let a = QuicTransport::start(long).expect("a transport");
    a.serve(echo_handler());
    let port = UdpSocket::bind(any_port()).expect("a port");
    let target = port.local_addr().expect("an address");
    a.set_peer(NodeId(2), &target.to_string());
    for class in Class::ALL {
        wait(a.call(Call { class, ..read_index_call() })).expect_err("nobody is there");
    }
    drop(port);
    (a, target)
}

#[test]
fn an_incoming_connection_ends_the_backoff() {
    let (a, target) = node_in_backoff();
    let b = restart(2, target);
    b.set_peer(NodeId(1), &address(&a));
    for class in Class::ALL {
        wait(b.call(Call { to: NodeId(1), class, ..read_index_call() })).expect("an answer");
        assert_eq!(
            wait(a.call(Call { class, ..read_index_call() })),
            read_index_reply(),
            "{class:?}"
        );
    }
}

/// A returning follower opens no heartbeat connection. It waits for the leader's.
#[test]
fn any_contact_ends_the_backoff_of_all_classes() {
    let (a, target) = node_in_backoff();
    let b = restart(2, target);
    wait(b.call_address(&address(&a), introduction(2), DEADLINE)).expect("an answer");
    for class in Class::ALL {
        assert_eq!(
            wait(a.call(Call { class, ..read_index_call() })),
            read_index_reply(),
            "{class:?}"
        );
    }
}

/// The old address is silent, so its connection would otherwise last until the idle timeout.
#[test]
fn a_peer_is_dialled_at_its_new_address() {
    let mut long_timeouts = options(1);
    long_timeouts.limits.idle_timeout = DEADLINE * 4;
    let (a, b) = (QuicTransport::start(long_timeouts).expect("a transport"), start(2));
    a.serve(echo_handler());
    b.serve(echo_handler());
    a.set_peer(NodeId(2), &address(&b));
    for class in Class::ALL {
        wait(a.call(Call { class, ..read_index_call() })).expect("an answer");
    }
    // No close notification and no ICMP error.
    let _silent = silence(b);
    let port = UdpSocket::bind("127.0.0.2:0").expect("a port");
    let listen = port.local_addr().expect("an address");
    drop(port);
    let moved = Options { listen, advertise: listen.to_string(), ..options(2) };
    let b = QuicTransport::start(moved).expect("a transport");
    b.serve(echo_handler());
    wait(b.call_address(&address(&a), introduction(2), DEADLINE)).expect("an answer");
    for class in Class::ALL {
        let call = || Call { class, deadline: Duration::from_millis(500), ..read_index_call() };
        eventually("it is reached again", || wait(a.call(call())) == read_index_reply());
    }
}

/// A relayed network path that can drop or delay packets.
#[derive(Default)]
struct RelayPath {
    is_closed: AtomicBool,
    /// Moves the first client to a new source port, which breaks its connections.
    is_moved: AtomicBool,
    /// One-way delay in milliseconds.
    delay_ms: AtomicU64,
}

impl RelayPath {
    /// Sends a packet after the configured delay.
    fn carry(&self, packet: &[u8], send: impl FnOnce(&[u8]) + Send + 'static) {
        match self.delay_ms.load(Ordering::Relaxed) {
            0 => send(packet),
            ms => {
                let packet = packet.to_vec();
                std::thread::spawn(move || {
                    std::thread::sleep(Duration::from_millis(ms));
                    send(&packet);
                });
            }
        }
    }
}

/// Relays packets between any client and `to`. Its threads run until the process exits.
fn relay(to: SocketAddr) -> (SocketAddr, Arc<RelayPath>) {
    let (front, path) =
        (UdpSocket::bind(any_port()).expect("a port"), Arc::new(RelayPath::default()));
    let (front_address, relay_address) = (front.local_addr().expect("an address"), path.clone());
    std::thread::spawn(move || {
        let (mut packet, mut clients, mut first) = ([0; 65_536], HashMap::new(), None);
        while let Ok((len, client)) = front.recv_from(&mut packet) {
            let is_first = *first.get_or_insert(client) == client;
            if is_first && relay_address.is_moved.swap(false, Ordering::Relaxed) {
                clients.remove(&client);
            }
            let back = clients.entry(client).or_insert_with(|| {
                let back = Arc::new(UdpSocket::bind(any_port()).expect("a port"));
                back.connect(to).expect("an address");
                let (from, front) = (Arc::downgrade(&back), front.try_clone().expect("a socket"));
                let path = relay_address.clone();
                std::thread::spawn(move || carry_back(&from, &front, client, &path));
                back
            });
            if !relay_address.is_closed.load(Ordering::Relaxed) {
                let back = Arc::downgrade(back);
                relay_address.carry(&packet[..len], move |packet| {
                    // A failed send counts as packet loss.
                    let _ = back.upgrade().map(|back| back.send(packet));
                });
            }
        }
    });
    (front_address, path)
}

fn carry_back(from: &Weak<UdpSocket>, front: &UdpSocket, client: SocketAddr, path: &RelayPath) {
    let mut packet = [0; 65_536];
    while let Some(from) = from.upgrade() {
        let len = from.recv(&mut packet).unwrap_or_default();
        let is_current = Arc::strong_count(&from) > 1;
        if is_current && !path.is_closed.load(Ordering::Relaxed) {
            let Ok(front) = front.try_clone() else { return };
            path.carry(&packet[..len], move |packet| {
                let _ = front.send_to(packet, client);
            });
        }
    }
}

/// QUIC's exponential backoff alone could delay the retransmission by as long as the outage itself.
#[test]
#[ignore = "slow"]
fn a_call_made_during_an_outage_completes_soon_after_it() {
    let (a, b) = (start(1), start(2));
    b.serve(echo_handler());
    let (relay_address, path) = relay(b.local_address());
    a.set_peer(NodeId(2), &relay_address.to_string());
    wait(a.call(read_index_call())).expect("an answer");
    for _ in 0..2 {
        path.is_closed.store(true, Ordering::Relaxed);
        let call = spawn_call(&a, Call { deadline: DEADLINE * 2, ..read_index_call() });
        std::thread::sleep(Duration::from_millis(2600));
        path.is_closed.store(false, Ordering::Relaxed);
        let since = Instant::now();
        let outcome = call.join().expect("a thread");
        // A slightly longer outage would close the connection.
        assert!(outcome.is_ok(), "{outcome:?}");
        assert_eq!(outcome, read_index_reply());
        assert_in_time(since, Duration::from_millis(400));
    }
}

/// Distant peers are reachable once the limits account for their round-trip time.
#[test]
#[ignore = "slow"]
fn a_peer_on_another_continent_is_reached() {
    const ROUND_TRIP: Duration = Duration::from_millis(700);
    let lan = options(1).limits;
    let wan = lan.clone().with_extra_rtt(ROUND_TRIP);
    // Both sides use the same limits, as in a real cluster.
    let b =
        QuicTransport::start(Options { limits: wan.clone(), ..options(2) }).expect("a transport");
    b.serve(echo_handler());
    let (relay_address, path) = relay(b.local_address());
    path.delay_ms.store(ROUND_TRIP.as_millis() as u64 / 2, Ordering::Relaxed);
    for (limits, is_reached) in [(lan, false), (wan, true)] {
        let a = QuicTransport::start(Options { limits, ..options(1) }).expect("a transport");
        a.set_peer(NodeId(2), &relay_address.to_string());
        let outcome = wait(a.call(Call { deadline: DEADLINE, ..read_index_call() }));
        assert!(outcome.is_ok() || !is_reached, "{outcome:?}");
        assert_eq!(outcome.is_ok(), is_reached);
    }
}

#[test]
fn a_silent_connection_is_replaced_when_the_peer_answers_on_another() {
    let (a, b) = (Arc::new(start(1)), start(2));
    b.serve(echo_handler());
    let (relay_address, path) = relay(b.local_address());
    a.set_peer(NodeId(2), &relay_address.to_string());
    let brief = |class| Call { class, deadline: Duration::from_millis(90), ..read_index_call() };
    for class in [Class::Replication, Class::Heartbeat] {
        eventually("it answers", || wait(a.call(brief(class))).is_ok());
    }
    path.is_moved.store(true, Ordering::Relaxed);
    let since = Instant::now();
    let long = spawn_call(&a, Call { deadline: DEADLINE * 2, ..read_index_call() });
    eventually("it answers", || {
        wait(a.call(brief(Class::Heartbeat))).expect("it has a connection of its own");
        std::thread::sleep(Duration::from_millis(50));
        wait(a.call(brief(Class::Replication))).is_ok()
    });
    assert_in_time(since, Duration::from_secs(2));
    let outcome = long.join().expect("a thread");
    assert!(matches!(outcome, Err(CallError::Broken { .. })), "{outcome:?}");
}

#[test]
#[ignore = "slow"]
fn a_peer_that_vanishes_breaks_in_flight_calls() {
    let mut options = options(1);
    options.limits.idle_timeout = Duration::from_millis(800);
    options.limits.connect_timeout = Duration::from_millis(300);
    let a = QuicTransport::start(options).expect("a transport");
    let b = start(2);
    a.set_peer(NodeId(2), &address(&b));
    b.serve(silent());
    let call = spawn_call(&a, read_index_call());
    drop(b);
    let outcome = call.join().expect("a thread");
    assert!(matches!(outcome, Err(CallError::Broken { .. })), "{outcome:?}");
    let outcome = wait(a.call(read_index_call()));
    assert!(matches!(outcome, Err(CallError::Unreachable { .. })), "{outcome:?}");
}

#[test]
fn a_peer_that_restarts_says_so_and_is_reached_again() {
    let (a, b) = pair();
    wait(a.call(read_index_call())).expect("an answer");
    b.serve(silent());
    let call = spawn_call(&a, read_index_call());
    let target = b.local_address();
    let start = Instant::now();
    drop(b);
    let _b = restart(2, target);
    let outcome = call.join().expect("a thread");
    assert!(
        matches!(&outcome, Err(CallError::Broken { why, .. }) if why == "it was restarted"),
        "{outcome:?}"
    );
    // The call waited for neither the idle timeout nor its deadline.
    assert_in_time(start, Duration::from_secs(3));
    assert_eq!(wait(a.call(read_index_call())), read_index_reply());
    assert_eq!(a.peers()[0].links[0].reconnects, 1);
}

#[test]
#[ignore = "slow"]
fn calls_during_restarts_are_answered_broken_or_unreachable() {
    let (a, b) = pair();
    let target = b.local_address();
    let (a, mut b) = (Arc::new(a), Some(b));
    let stop = Arc::new(AtomicBool::new(false));
    let caller = {
        let (a, stop) = (a.clone(), stop.clone());
        std::thread::spawn(move || {
            let mut answered = 0;
            while !stop.load(Ordering::Relaxed) {
                match wait(a.call(read_index_call())) {
                    Ok(_) => answered += 1,
                    Err(CallError::Broken { .. } | CallError::Unreachable { .. }) => {}
                    Err(CallError::Refused { refused, .. })
                        if refused.code == RefusedCode::Unavailable => {}
                    Err(other) => panic!("{other:?}"),
                }
            }
            answered
        })
    };
    for round in 0..6 {
        std::thread::sleep(Duration::from_millis(150));
        let old = b.take().expect("a transport");
        if round % 2 == 0 {
            wait(old.close());
        }
        drop(old);
        b = Some(restart(2, target));
    }
    eventually("it is reached again", || wait(a.call(read_index_call())).is_ok());
    stop.store(true, Ordering::Relaxed);
    assert!(caller.join().expect("no other outcome") > 0);
}

/// A name may resolve to several addresses, and a host that is down does not respond.
#[test]
fn a_silent_address_does_not_block_the_next() {
    let (a, b) = pair();
    let port = UdpSocket::bind(any_port()).expect("a socket that never answers");
    let silent = port.local_addr().expect("its address").to_string();
    let addresses = [silent, address(&b)];
    let net = a.net.clone();
    let limit = net.limits.connect_timeout;
    let dialled = a.net.main().runtime.spawn(async move {
        let dialled = dial::dial(&net, Some(NodeId(2)), &addresses, Some(Class::Replication));
        time::timeout(limit, dialled).await.map(|dialled| dialled.map(|(_, hello)| hello.node))
    });
    let node = wait(dialled).expect("it ends").expect("in time").expect("connected");
    assert_eq!(node, NodeId(2));
}

/// A dead name server does not always return an error.
#[test]
fn a_failed_lookup_uses_the_cached_addresses() {
    let (a, b) = pair();
    let name = "no-such-name.invalid:16379";
    a.set_peer(NodeId(2), name);
    wait(a.call(read_index_call())).expect_err("it leads nowhere");
    a.net.names.lock().insert(name.to_owned(), vec![b.local_address()]);
    eventually("it is reached", || wait(a.call(read_index_call())) == read_index_reply());
}

#[test]
fn a_removed_peer_is_unreachable_but_may_still_ask() {
    let (a, b) = pair();
    a.serve(echo_handler());
    b.set_peer(NodeId(1), &address(&a));
    wait(a.call(read_index_call())).expect("an answer");
    b.serve(silent());
    let call = spawn_call(&a, read_index_call());
    a.remove_peer(NodeId(2));
    let outcome = call.join().expect("a thread");
    assert!(matches!(outcome, Err(CallError::Broken { .. })), "{outcome:?}");
    let outcome = wait(a.call(read_index_call()));
    assert!(matches!(outcome, Err(CallError::Unreachable { .. })), "{outcome:?}");
    eventually("it asks again", || {
        wait(b.call(Call { to: NodeId(1), ..read_index_call() })).is_ok()
    });
    a.set_peer(NodeId(2), &address(&b));
    b.serve(echo_handler());
    assert_eq!(wait(a.call(read_index_call())), read_index_reply());
}

#[test]
fn secrets_rotate_without_downtime() {
    let (old, new) = (SECRET, "ffeeddccbbaa99887766554433221100");
    let node = |node, secrets: String| {
        let identity = Identity::from_secrets(NodeId(node), &secrets).expect("an identity");
        let transport = QuicTransport::start(Options { identity, ..options(node) });
        let transport = transport.expect("a transport");
        transport.serve(echo_handler());
        transport
    };
    // The steps of a secret rotation. In a rolling restart, any two nodes are at most one step
    // apart.
    let steps = [old.to_owned(), format!("{old},{new}"), format!("{new}, {old}"), new.to_owned()];
    let meet = |a: &String, b: &String| {
        let (a, b) = (node(1, a.clone()), node(2, b.clone()));
        a.set_peer(NodeId(2), &address(&b));
        wait(a.call(read_index_call()))
    };
    for pair in steps.windows(2) {
        assert_eq!(meet(&pair[0], &pair[1]), read_index_reply());
        assert_eq!(meet(&pair[1], &pair[0]), read_index_reply());
    }
    meet(&steps[0], &steps[3]).expect_err("strangers");
}

#[test]
fn a_call_longer_than_a_message_may_be_is_not_sent() {
    let (a, _b) = pair();
    let outcome = wait(a.call(echo(Bytes::from(vec![0; envelope::PAYLOAD_BYTES_MAX + 1]))));
    assert!(matches!(outcome, Err(CallError::TooLong { .. })), "{outcome:?}");
}

/// Uses certificates like those that an operator would issue.
#[test]
fn certificates_from_files_name_their_nodes() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    let write = |name: &str, text: String| std::fs::write(path(name), text).expect("written");
    let key = rcgen::KeyPair::generate().expect("a key");
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    write("ca.pem", ca.self_signed(&key).expect("an authority").pem());
    let issuer = rcgen::Issuer::new(ca, key);
    for node in [1, 2] {
        let key = rcgen::KeyPair::generate().expect("a key");
        let names = vec![format!("node-{node}.cairn"), format!("host{node}.example")];
        let params = rcgen::CertificateParams::new(names).expect("names");
        write(&format!("{node}.pem"), params.signed_by(&key, &issuer).expect("signed").pem());
        write(&format!("{node}.key"), key.serialize_pem());
    }
    let identity = |node: u64, file: u64| {
        let (certificate, key) = (path(&format!("{file}.pem")), path(&format!("{file}.key")));
        Identity::from_files(NodeId(node), &path("ca.pem"), &certificate, &key)
    };
    let node = |node| {
        let identity = identity(node, node).expect("an identity");
        QuicTransport::start(Options { identity, ..options(node) }).expect("a transport")
    };
    let (a, b) = (node(1), node(2));
    b.serve(echo_handler());
    a.set_peer(NodeId(2), &address(&b));
    assert_eq!(wait(a.call(read_index_call())), read_index_reply());
    let error = identity(3, 1).expect_err("another's name").to_string();
    assert!(error.contains("node-3.cairn"), "{error}");
    let swapped = Identity::from_files(NodeId(1), &path("ca.pem"), &path("1.pem"), &path("2.key"));
    let started = swapped.map(|identity| QuicTransport::start(Options { identity, ..options(1) }));
    assert!(!matches!(started, Ok(Ok(_))), "the key is another certificate's");
    let missing = Identity::from_files(NodeId(1), &path("no.pem"), &path("1.pem"), &path("1.key"));
    assert!(missing.expect_err("no file").to_string().contains("no.pem"));
}
