//! Hostile traffic on the peer port: garbage, floods, untrusted clients and false identities. Each
//! is refused and counted while the cluster's own calls keep working.

use std::net::UdpSocket;

use cairn_host::entropy::{self, Seeds};
use cairn_protocol::cluster::Envelope;
use quinn::ConnectionError;
use quinn::crypto::rustls::QuicClientConfig;
use rustls::client::ResolvesClientCert;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, SignatureScheme};

use super::*;

const OTHER_SECRET: &str = "00112233445566778899aabbccddeeff";

/// A client that uses a node's QUIC and TLS setup but sends arbitrary bytes.
struct Impostor {
    runtime: tokio::runtime::Runtime,
    connection: Connection,
    _endpoint: Endpoint,
}

fn client_of(identity: &Identity) -> quinn::ClientConfig {
    quic_client(identity.client_config().expect("a configuration"))
}

fn quic_client(config: rustls::ClientConfig) -> quinn::ClientConfig {
    quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).expect("for QUIC")))
}

impl Impostor {
    /// Connects. The handshake must succeed from this side's point of view.
    fn connect(client: quinn::ClientConfig, to: &QuicTransport) -> Impostor {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let target = to.local_address();
        let (endpoint, connection) = runtime.block_on(async {
            let endpoint = Endpoint::client(any_port()).expect("an endpoint");
            let connecting = endpoint.connect_with(client, target, tls::ANY_NODE_NAME);
            let connection = connecting.expect("a way").await.expect("a handshake");
            (endpoint, connection)
        });
        Impostor { runtime, connection, _endpoint: endpoint }
    }

    fn of_node(node: u64, to: &QuicTransport) -> Impostor {
        Impostor::connect(client_of(&options(node).identity), to)
    }

    /// Sends `bytes` on a new stream and returns the reply.
    fn send_raw(&self, bytes: &[u8]) -> Result<(Envelope, Bytes), String> {
        self.runtime.block_on(async {
            let (send, receive) = self.connection.open_bi().await.map_err(|e| e.to_string())?;
            let mut outbox = MessageWriter::new(send);
            // The peer may stop the stream early. Only the reply matters.
            let _ = outbox.send(vec![Bytes::copy_from_slice(bytes)]).await;
            read_reply(receive).await
        })
    }

    /// Sends `bytes` and returns the expected refusal.
    fn refusal_of(&self, bytes: &[u8]) -> Refused {
        let (envelope, body) = self.send_raw(bytes).expect("an answer");
        match wire::decode_reply(&envelope, Kind::Refused, body) {
            Ok(Reply::Refused(refused)) => refused,
            other => panic!("not refused: {other:?}"),
        }
    }

    /// Sends `hello` and asserts that it is accepted.
    fn introduce(&self, hello: Hello) {
        let bytes = request(hello.node.0, CLUSTER, &Request::Hello(hello));
        let (envelope, _) = self.send_raw(&bytes).expect("an answer");
        assert_eq!(envelope.kind, Kind::Hello);
    }

    /// Waits for the peer to close the connection, and returns the reason.
    fn end(&self) -> ConnectionError {
        self.runtime.block_on(self.connection.closed())
    }
}

async fn read_reply(receive: quinn::RecvStream) -> Result<(Envelope, Bytes), String> {
    let mut inbox = MessageReader::new(receive);
    let envelope = inbox.envelope().await.map_err(|error| format!("{error:?}"))?;
    let body = inbox.body(&envelope).await.map_err(|error| format!("{error:?}"))?;
    Ok((envelope, body))
}

fn request(from: u64, cluster: ClusterId, request: &Request) -> Vec<u8> {
    let (from, to, shard) = (NodeId(from), NodeId(2), ShardId::NONE);
    let stamp = Addressing { cluster, from, to, request_id: 5, shard };
    wire::encode_request(&stamp, request).expect("a request").concat()
}

fn hello_of(node: u64) -> Hello {
    Hello { class: 1, ..Hello::of_this_build(NodeId(node), CLUSTER) }
}

fn still_answers(a: &QuicTransport) {
    for class in Class::ALL {
        assert_eq!(
            wait(a.call(Call { class, ..read_index_call() })),
            read_index_reply(),
            "{class:?}"
        );
    }
}

/// Random bytes, from a seed that a failing test prints.
struct TestRng(Seeds);

impl TestRng {
    fn new() -> TestRng {
        let seed = entropy::random_u64();
        println!("seed {seed}");
        TestRng(Seeds::from_seed(seed))
    }

    fn below(&mut self, end: usize) -> usize {
        self.0.next_seed() as usize % end
    }

    fn bytes(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.0.next_seed() as u8).collect()
    }
}

#[test]
fn garbage_datagrams_do_not_disturb_calls() {
    let (a, b) = pair();
    wait(a.call(read_index_call())).expect("an answer");
    let mut rng = TestRng::new();
    let socket = UdpSocket::bind(any_port()).expect("a socket");
    for round in 0..20_000 {
        let len = 8 + rng.below(1400);
        let mut bytes = rng.bytes(len);
        // One in five resembles the start of a handshake, and another a packet of an established
        // connection.
        match round % 5 {
            0 => bytes[..5].copy_from_slice(&[0xc3, 0, 0, 0, 1]),
            1 => bytes[0] = 0x43,
            _ => {}
        }
        let _ = socket.send_to(&bytes, b.local_address());
        if round % 1000 == 0 {
            assert_eq!(wait(a.call(read_index_call())), read_index_reply());
        }
    }
    still_answers(&a);
    assert_eq!(a.peers()[0].links[0].reconnects, 0);
}

/// Returns Initial packets of handshakes that never continue.
fn first_packets(count: usize) -> Vec<Vec<u8>> {
    let client = client_of(&options(9).identity);
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let _inside = runtime.enter();
    let endpoint = Endpoint::client(any_port()).expect("an endpoint");
    let mut packet = [0; 2000];
    let one = |_| {
        // Use a new socket each time, to capture only the first packet.
        let sink = runtime.block_on(tokio::net::UdpSocket::bind(any_port())).expect("a socket");
        let target = sink.local_addr().expect("its address");
        let connecting = endpoint.connect_with(client.clone(), target, tls::ANY_NODE_NAME);
        let _connecting = connecting.expect("a way");
        let received = runtime.block_on(time::timeout(DEADLINE, sink.recv(&mut packet)));
        let len = received.expect("in time").expect("a packet");
        packet[..len].to_vec()
    };
    (0..count).map(one).collect()
}

/// A quarter of the handshake slots are reserved for known peer addresses. Any other address gets
/// eight.
// Promise: reference/failure-modes.md#malformed-input-and-unauthenticated-peers
#[test]
#[ignore = "slow"]
fn a_handshake_flood_is_bounded_and_counted() {
    let mut options = options(2);
    options.limits.handshake_timeout = Duration::from_millis(1500);
    let b = QuicTransport::start(options).expect("a transport");
    b.serve(echo_handler());
    let packets = first_packets(200);
    let socket = UdpSocket::bind(any_port()).expect("a socket");
    for packet in &packets {
        socket.send_to(packet, b.local_address()).expect("sent");
    }
    eventually("the flood has arrived", || b.net.gate.waiting() >= 32);
    // A new client must pass address validation, and is then admitted.
    let a = start(1);
    a.set_peer(NodeId(2), &address(&b));
    still_answers(&a);
    assert_eq!(b.net.gate.waiting(), 32, "the rest was asked to come back");
    eventually("they are given up", || b.net.gate.waiting() == 0);
    assert_eq!(b.refused(), RefusedCounts { handshakes: 32, ..RefusedCounts::default() });
}

#[test]
fn handshakes_above_the_bound_are_refused() {
    let mut options = options(2);
    options.limits.handshakes_max = 8;
    let b = QuicTransport::start(options).expect("a transport");
    let socket = UdpSocket::bind(any_port()).expect("a socket");
    for packet in first_packets(20) {
        socket.send_to(&packet, b.local_address()).expect("sent");
    }
    // Two more slots are reserved for peers.
    eventually("fourteen are refused", || b.refused().busy == 14);
    assert_eq!(b.net.gate.waiting(), 6);
}

/// Relays a client's packets to `to` from an unknown address, and passes back only Retry packets.
fn retry_only_relay(to: SocketAddr) -> SocketAddr {
    let stranger = UdpSocket::bind("127.0.0.2:0").expect("a socket");
    let local_socket = UdpSocket::bind(any_port()).expect("a socket");
    let address = local_socket.local_addr().expect("its address");
    let client = Arc::<Mutex<Option<SocketAddr>>>::default();
    for socket in [&stranger, &local_socket] {
        socket.set_read_timeout(Some(DEADLINE)).expect("a timeout");
    }
    let (back, known) = (local_socket.try_clone().expect("a socket"), client.clone());
    let sender = stranger.try_clone().expect("a socket");
    std::thread::spawn(move || {
        let mut packet = [0; 2000];
        while let Ok((len, from)) = local_socket.recv_from(&mut packet) {
            *known.lock() = Some(from);
            let _ = sender.send_to(&packet[..len], to);
        }
    });
    std::thread::spawn(move || {
        let mut packet = [0; 2000];
        while let Ok(len) = stranger.recv(&mut packet) {
            let is_retry = packet[0] & 0xf0 == 0xf0;
            if let Some(client) = client.lock().filter(|_| is_retry) {
                let _ = back.send_to(&packet[..len], client);
            }
        }
    });
    address
}

/// Unknown clients start handshakes, pass address validation, and go silent.
// Promise: reference/failure-modes.md#malformed-input-and-unauthenticated-peers
#[test]
fn stalled_handshakes_do_not_lock_out_a_peer() {
    let mut options = options(2);
    options.limits.trusts_loopback = false;
    options.limits.address_validation_threshold = 4;
    options.limits.handshakes_max = 16;
    options.limits.handshakes_per_address = 3;
    let timeout = options.limits.handshake_timeout;
    let b = QuicTransport::start(options).expect("a transport");
    b.serve(echo_handler());
    let a = start(1);
    b.set_peer(NodeId(1), &address(&a));
    a.set_peer(NodeId(2), &address(&b));
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = client_of(&super::options(9).identity);
    let endpoint = {
        let _inside = runtime.enter();
        Endpoint::client(any_port()).expect("an endpoint")
    };
    let since = std::time::Instant::now();
    let relays: Vec<SocketAddr> = (0..32).map(|_| retry_only_relay(b.local_address())).collect();
    let _connecting: Vec<_> = runtime.block_on(async {
        let connect = |relay| endpoint.connect_with(client.clone(), relay, tls::ANY_NODE_NAME);
        let connecting = relays.into_iter().map(|relay| connect(relay).expect("a way")).collect();
        time::sleep(Duration::from_millis(500)).await;
        connecting
    });
    assert!(b.net.gate.waiting() >= 3, "they have not come");
    still_answers(&a);
    assert!(since.elapsed() < timeout, "they have gone by now");
    assert_eq!(b.net.gate.waiting(), 3, "they have more places than they may");
}

#[test]
fn nodes_with_different_secrets_do_not_talk() {
    let (a, b) = pair();
    let mut other = options(5);
    other.identity = Identity::from_secrets(NodeId(5), OTHER_SECRET).expect("an identity");
    let stranger = QuicTransport::start(other).expect("a transport");
    stranger.set_peer(NodeId(2), &address(&b));
    let error = wait(stranger.call(read_index_call())).expect_err("refused");
    assert!(matches!(error, CallError::Unreachable { .. }), "{error}");
    assert!(error.to_string().contains("CAIRN_CLUSTER_SECRET"), "{error}");
    eventually("both have counted it", || {
        stranger.refused().certificates == 1 && b.refused().certificates == 1
    });
    still_answers(&a);
}

/// Accepts any server certificate.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519, SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

/// Offers no client certificate.
#[derive(Debug)]
struct NoCertificate;

impl ResolvesClientCert for NoCertificate {
    fn resolve(
        &self,
        _: &[&[u8]],
        _: &[SignatureScheme],
    ) -> Option<Arc<rustls::sign::CertifiedKey>> {
        None
    }

    fn has_certs(&self) -> bool {
        false
    }
}

#[test]
fn a_client_that_skips_verification_is_still_verified() {
    let (a, b) = pair();
    let stranger = Identity::from_secrets(NodeId(1), OTHER_SECRET).expect("an identity");
    let mut with_wrong = stranger.client_config().expect("a configuration");
    with_wrong.dangerous().set_certificate_verifier(Arc::new(AcceptAnyCertificate));
    let mut with_none = with_wrong.clone();
    with_none.client_auth_cert_resolver = Arc::new(NoCertificate);
    for (count, config) in [with_wrong, with_none].into_iter().enumerate() {
        let impostor = Impostor::connect(quic_client(config), &b);
        let hello = request(1, CLUSTER, &Request::Hello(hello_of(1)));
        impostor.send_raw(&hello).expect_err("no answer");
        assert!(dial::is_certificate_error(&impostor.end()));
        eventually("it is counted", || b.refused().certificates == count as u64 + 1);
    }
    still_answers(&a);
}

#[test]
fn the_wrong_node_at_a_peer_address_is_rejected() {
    let (a, b) = pair();
    a.set_peer(NodeId(3), &address(&b));
    let error = wait(a.call(Call { to: NodeId(3), ..read_index_call() })).expect_err("refused");
    assert!(matches!(error, CallError::Unreachable { to: NodeId(3), .. }), "{error}");
    assert!(error.to_string().contains("certificate not accepted"), "{error}");
    assert_eq!(a.refused().certificates, 1);
    still_answers(&a);
}

#[test]
fn a_certificate_must_name_exactly_one_node() {
    let (a, b) = pair();
    for (count, names) in [&["localhost"][..], &["node-1.cairn", "node-2.cairn"]].iter().enumerate()
    {
        let identity = Identity::with_names(SECRET, names);
        let impostor = Impostor::connect(client_of(&identity), &b);
        match impostor.end() {
            ConnectionError::ApplicationClosed(close) => {
                assert_eq!(close.reason, "the certificate names no node");
            }
            other => panic!("{other}"),
        }
        assert_eq!(b.refused().certificates, count as u64 + 1);
    }
    still_answers(&a);
}

#[test]
fn another_version_is_refused_and_both_are_named() {
    let (a, b) = pair();
    let mut newer = request(9, CLUSTER, &Request::Hello(hello_of(9)));
    newer[4] = 0x63;
    let versions = (2, 7);
    let newer_only = request(9, CLUSTER, &Request::Hello(Hello { versions, ..hello_of(9) }));
    for (count, (bytes, theirs)) in
        [(newer, "version 99"), (newer_only, "2 to 7")].iter().enumerate()
    {
        let impostor = Impostor::of_node(9, &b);
        let refused = impostor.refusal_of(bytes);
        assert_eq!(refused.code, RefusedCode::Version);
        let ours = format!("version {}", envelope::VERSION);
        assert!(refused.text.contains(theirs) && refused.text.contains(&ours), "{}", refused.text);
        assert!(matches!(impostor.end(), ConnectionError::ApplicationClosed(_)));
        assert_eq!(b.refused().versions, count as u64 + 1);
    }
    still_answers(&a);
}

/// Returns the Hello of a build that names no release.
fn unnamed_hello(features: u16) -> Hello {
    let none = Release::default();
    Hello { features, release: none, oldest_peer: none, ..hello_of(9) }
}

/// The feature bits of 7dc2bc77 and fb6c0cc3.
const TOO_OLD: u16 = 0x4f3;
const PREVIOUS: u16 = 0xcf3;
const TOO_OLD_REFUSED: &str = "node 9 runs a build older than fb6c0cc3";
const REMEDY: &str = "stop all nodes, and start the new build on the same directories";

// Promise: operations/upgrading.md#upgrading-from-an-older-release
#[test]
fn a_build_that_is_too_old_is_refused_when_it_connects() {
    let (a, b) = pair();
    b.set_peer(NodeId(9), &address(&a));
    let impostor = Impostor::of_node(9, &b);
    let hello = Request::Hello(unnamed_hello(TOO_OLD));
    let Refused { code, text } = impostor.refusal_of(&request(9, CLUSTER, &hello));
    assert_eq!(code, RefusedCode::Version);
    assert!(text.starts_with(TOO_OLD_REFUSED) && text.ends_with(REMEDY), "{text}");
    assert!(matches!(impostor.end(), ConnectionError::ApplicationClosed(_)));
    assert_eq!((b.refused().versions, &b.peers()[0].hello), (1, &None));
    still_answers(&a);
}

// Promise: operations/upgrading.md#upgrading-from-an-older-release
#[test]
fn a_build_that_is_too_old_is_refused_when_it_answers() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let setup = EndpointSetup::new(&options(9).identity, &Limits::default()).expect("a setup");
        let old = Endpoint::server(setup.server, any_port()).expect("an endpoint");
        let (own, at) = (start(1), old.local_addr().expect("an address").to_string());
        let answer = async {
            let connection = old.accept().await.expect("a caller").await.expect("a handshake");
            let (send, receive) = connection.accept_bi().await.expect("a stream");
            let (envelope, _) = read_reply(receive).await.expect("a Hello");
            let stamp = Addressing::reply_to(&envelope, CLUSTER, NodeId(9));
            let reply = wire::encode_reply(&stamp, &Reply::Hello(unnamed_hello(TOO_OLD)));
            let _ = MessageWriter::new(send).send(reply.expect("a reply")).await;
            connection.accept_bi().await.map(drop).expect_err("no request follows")
        };
        let call = own.call_address(&at, Request::ReadIndex(ReadIndexRequest), DEADLINE);
        let (closed, outcome) = futures_util::join!(answer, call);
        let Err(CallError::Refused { refused: Refused { text, .. }, .. }) = outcome else {
            panic!("{outcome:?}")
        };
        assert!(text.starts_with(TOO_OLD_REFUSED) && text.ends_with(REMEDY), "{text}");
        assert!(dial::why(&closed).ends_with(REMEDY), "{closed}");
        assert_eq!(own.refused().versions, 1);
    });
}

#[test]
fn the_previous_release_is_accepted_but_gets_no_newer_request() {
    let (a, b) = pair();
    b.set_peer(NodeId(9), &address(&a));
    let impostor = Impostor::of_node(9, &b);
    impostor.introduce(unnamed_hello(PREVIOUS));
    let request = Request::Erasure(Default::default());
    let call = Call { to: NodeId(9), request, ..read_index_call() };
    let refused = refused(RefusedCode::Version, "it has not been upgraded yet");
    assert_eq!(wait(b.call(call)), Err(CallError::Refused { to: NodeId(9), refused }));
    assert_eq!(b.peers()[0].links[0].calls, 0);
}

#[test]
fn a_node_of_another_cluster_is_refused_and_both_are_named() {
    let (a, b) = pair();
    let elsewhere = ClusterId([8; 16]);
    let other = QuicTransport::start(Options { cluster: elsewhere, ..options(4) });
    let other = other.expect("a transport");
    other.set_peer(NodeId(2), &address(&b));
    let error = wait(other.call(read_index_call())).expect_err("refused");
    assert!(matches!(error, CallError::Unreachable { .. }), "{error}");
    let text = error.to_string();
    assert!(text.contains(&CLUSTER.to_string()) && text.contains(&elsewhere.to_string()), "{text}");
    assert_eq!(b.refused(), RefusedCounts { clusters: 1, ..RefusedCounts::default() });
    let request = Request::ReadIndex(ReadIndexRequest);
    let response = wait(other.call_address(&address(&b), request, DEADLINE));
    assert!(
        matches!(&response, Err(CallError::Refused { refused, .. }) if refused.code == RefusedCode::Cluster),
        "{response:?}"
    );
    still_answers(&a);
}

#[test]
fn a_node_of_no_cluster_may_introduce_itself_and_no_more() {
    let (_a, b) = pair();
    let newcomer = QuicTransport::start(Options { cluster: ClusterId::NONE, ..options(6) });
    let newcomer = newcomer.expect("a transport");
    newcomer.set_peer(NodeId(2), &address(&b));
    let introduce = Introduce {
        member: Member { node: NodeId(6), address: String::new() },
        expect: 3,
        shards: 1,
        cluster: ClusterId::NONE,
        met: Vec::new(),
    };
    let request = Request::Introduce(introduce.clone());
    let reply = wait(newcomer.call(Call { request, ..read_index_call() }));
    // The reply carries a cluster id, which is allowed.
    assert_eq!(reply, Ok(Reply::Introduce(introduce)));
    let refused = wait(newcomer.call(read_index_call()));
    assert!(
        matches!(&refused, Err(CallError::Refused { refused, .. }) if refused.code == RefusedCode::Cluster),
        "{refused:?}"
    );
    newcomer.set_cluster(CLUSTER);
    assert_eq!(wait(newcomer.call(read_index_call())), read_index_reply());
}

#[test]
fn claims_of_another_identity_are_refused() {
    let (a, b) = pair();
    let read = Request::ReadIndex(ReadIndexRequest);
    // A false identity in the first message, either in the envelope or in the Hello itself.
    let in_envelope = request(5, CLUSTER, &Request::Hello(hello_of(5)));
    let in_hello = request(9, CLUSTER, &Request::Hello(hello_of(5)));
    for bytes in [in_envelope, in_hello] {
        let impostor = Impostor::of_node(9, &b);
        let refused = impostor.refusal_of(&bytes);
        assert_eq!(refused.code, RefusedCode::Identity, "{}", refused.text);
        assert!(matches!(impostor.end(), ConnectionError::ApplicationClosed(_)));
    }
    // A false identity in a later message, after the client was accepted under its real one.
    let impostor = Impostor::of_node(9, &b);
    impostor.introduce(hello_of(9));
    let refused = impostor.refusal_of(&request(5, CLUSTER, &read));
    assert_eq!(refused.code, RefusedCode::Identity, "{}", refused.text);
    impostor.send_raw(&request(9, CLUSTER, &read)).expect("an answer under its own name");
    assert_eq!(b.refused(), RefusedCounts { identities: 3, ..RefusedCounts::default() });
    still_answers(&a);
}

#[test]
fn hello_must_come_first_and_only_once() {
    let (a, b) = pair();
    let impostor = Impostor::of_node(9, &b);
    let read = request(9, CLUSTER, &Request::ReadIndex(ReadIndexRequest));
    assert_eq!(impostor.refusal_of(&read).code, RefusedCode::Malformed);
    assert!(matches!(impostor.end(), ConnectionError::ApplicationClosed(_)));
    let impostor = Impostor::of_node(9, &b);
    impostor.introduce(hello_of(9));
    let again = request(9, CLUSTER, &Request::Hello(hello_of(9)));
    assert_eq!(impostor.refusal_of(&again).code, RefusedCode::Malformed);
    still_answers(&a);
}

#[test]
fn a_connection_without_hello_times_out() {
    let mut options = options(2);
    options.limits.handshake_timeout = Duration::from_millis(300);
    let b = QuicTransport::start(options).expect("a transport");
    let impostor = Impostor::of_node(9, &b);
    impostor.end();
    assert_eq!(b.refused(), RefusedCounts { handshakes: 1, ..RefusedCounts::default() });
    eventually("its place is free", || b.net.connections.load(Ordering::Relaxed) == 0);
}

#[test]
fn announced_lengths_are_bounded_and_enforced() {
    let (a, b) = pair();
    let impostor = Impostor::of_node(9, &b);
    impostor.introduce(hello_of(9));
    let read = request(9, CLUSTER, &Request::ReadIndex(ReadIndexRequest));
    let envelope = Envelope::decode(&read).expect("an envelope");
    let too_long = [
        Envelope { head_len: u32::MAX, ..envelope },
        Envelope { payload_len: envelope::PAYLOAD_BYTES_MAX as u32 + 1, ..envelope },
    ];
    for envelope in too_long {
        let refused = impostor.refusal_of(&envelope.encode());
        assert_eq!(refused.code, RefusedCode::Malformed);
        assert!(refused.text.contains("limit"), "{}", refused.text);
    }
    // Send fewer bytes than announced, then more.
    let less = Envelope { payload_len: envelope::PAYLOAD_BYTES_MAX as u32, ..envelope };
    assert_eq!(impostor.refusal_of(&less.encode()).code, RefusedCode::Malformed);
    let more = [&read[..], b"and more"].concat();
    assert_eq!(impostor.refusal_of(&more).code, RefusedCode::Malformed);
    let oversized = [read, vec![0; 40 << 20]].concat();
    assert_eq!(impostor.refusal_of(&oversized).code, RefusedCode::Malformed);
    assert_eq!(b.refused(), RefusedCounts { malformed: 5, ..RefusedCounts::default() });
    still_answers(&a);
}

#[test]
fn garbage_streams_are_refused_individually() {
    let (a, b) = pair();
    let impostor = Impostor::of_node(9, &b);
    impostor.introduce(hello_of(9));
    let good = request(9, CLUSTER, &echo(Bytes::from(vec![1; 300])).request);
    let mut rng = TestRng::new();
    for round in 0..500 {
        let bytes = if round % 2 == 0 {
            let len = rng.below(300);
            rng.bytes(len)
        } else {
            let mut bytes = good.clone();
            // Even a flip in the shard field (56..60), where any value is valid, breaks the
            // checksum.
            bytes[rng.below(good.len())] ^= 1 << rng.below(8);
            bytes
        };
        let refused = impostor.refusal_of(&bytes);
        assert_ne!(refused.code, RefusedCode::Failed, "{}", refused.text);
    }
    let counts = b.refused();
    assert_eq!(counts.malformed + counts.versions, 500, "{counts:?}");
    impostor.send_raw(&good).expect("a well-formed request is answered");
    still_answers(&a);
}

#[test]
fn a_slow_stream_is_not_waited_for() {
    let mut options = options(2);
    options.limits.message_timeout = Duration::from_millis(200);
    let b = QuicTransport::start(options).expect("a transport");
    b.serve(echo_handler());
    let impostor = Impostor::of_node(9, &b);
    impostor.introduce(hello_of(9));
    let refused = impostor.runtime.block_on(async {
        let (mut send, receive) = impostor.connection.open_bi().await.expect("a stream");
        send.write_all(&request(9, CLUSTER, &echo(Bytes::new()).request)[..50])
            .await
            .expect("sent");
        let (envelope, body) = read_reply(receive).await.expect("an answer");
        wire::decode_reply(&envelope, Kind::Refused, body).expect("a refusal")
    });
    let text = format!("{refused:?}");
    assert!(text.contains("did not arrive within 200 ms"), "{text}");
    assert_eq!(b.refused().malformed, 1);
}

#[test]
fn a_request_cancelled_midway_is_not_counted_as_malformed() {
    let (a, b) = pair();
    // A small send window ensures that the request is cancelled midway.
    let mut client = client_of(&options(9).identity);
    let mut narrow = quinn::TransportConfig::default();
    narrow.send_window(64 << 10);
    client.transport_config(Arc::new(narrow));
    let impostor = Impostor::connect(client, &b);
    impostor.introduce(hello_of(9));
    let long = request(9, CLUSTER, &echo(Bytes::from(vec![7; 16 << 20])).request);
    impostor.runtime.block_on(async {
        let (send, _receive) = impostor.connection.open_bi().await.expect("a stream");
        let mut outbox = MessageWriter::new(send);
        let sending = outbox.send(vec![Bytes::from(long)]);
        assert!(time::timeout(Duration::from_millis(5), sending).await.is_err(), "all was sent");
        drop(outbox);
        // Let the sent bytes arrive and be validated.
        time::sleep(Duration::from_millis(300)).await;
    });
    impostor.send_raw(&request(9, CLUSTER, &read_index_call().request)).expect("an answer");
    still_answers(&a);
    assert_eq!(b.refused(), RefusedCounts::default());
}

#[test]
fn a_peer_cannot_exceed_its_request_limit() {
    let mut options = options(2);
    options.limits.calls_max = 4;
    let b = QuicTransport::start(options).expect("a transport");
    let handled = Arc::new(AtomicUsize::new(0));
    let count = handled.clone();
    b.serve(Arc::new(move |_: Incoming| -> BoxFuture<Result<Reply, Refused>> {
        count.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::pending())
    }));
    let impostor = Impostor::of_node(9, &b);
    impostor.introduce(hello_of(9));
    let read = Bytes::from(request(9, CLUSTER, &read_index_call().request));
    // Requests cancelled by the caller are still being handled.
    let give_up_many = async {
        loop {
            let (send, mut receive) = impostor.connection.open_bi().await.expect("a stream");
            MessageWriter::new(send).send(vec![read.clone()]).await.expect("sent");
            receive.stop(VarInt::from_u32(0)).expect("given up");
        }
    };
    let limit = Duration::from_millis(500);
    impostor.runtime.block_on(async { time::timeout(limit, give_up_many).await }).expect_err("end");
    assert_eq!(handled.load(Ordering::Relaxed), 4);
}
