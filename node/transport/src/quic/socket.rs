//! UDP sockets and QUIC tuning.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use cairn_store::reuseport;
use quinn::congestion::CubicConfig;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{
    AckFrequencyConfig, ClientConfig, Endpoint, EndpointConfig, IdleTimeout, MtuDiscoveryConfig,
    ServerConfig, TransportConfig, VarInt,
};
use ring::hmac;
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use super::connection_id::{WORKER_TAG, WorkerIds};
use super::quinn_udp_adapter::UdpRuntime;
use super::{Limits, NetError};
use crate::tls::Identity;

/// Socket buffer size. With less, bulk transfers lose packets in bursts and run at half speed.
const UDP_BUFFER_BYTES: usize = 8 << 20;
/// RTT assumed until measured. Cluster nodes are usually close together.
const INITIAL_RTT: Duration = Duration::from_millis(10);
/// Flow control windows per stream and per connection.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// Packets a peer may receive before it must send an ACK. Its reply usually carries the ACK sooner.
const UNACKED_PACKETS: u32 = 10;
/// Unidirectional streams: the peer's multiplexed stream, and large replies to our multiplexed
/// requests.
const MAX_UNI_STREAMS: u32 = 256;
/// Maximum packet size, if the path allows it. quinn sends ten packets per system call, and
/// together they must fit the kernel's 64 KiB limit.
pub(super) const PACKET_BYTES_MAX: u16 = 6500;
/// Backlog of incoming handshakes.
const INCOMING_MAX: usize = 256;
/// Maximum bytes buffered for handshakes in the backlog.
const INCOMING_BYTES_MAX: u64 = 1 << 20;

/// The configuration from which endpoints are created.
pub(super) struct EndpointSetup {
    pub server: ServerConfig,
    pub client: ClientConfig,
    endpoint: EndpointConfig,
}

impl EndpointSetup {
    pub fn new(identity: &Identity, limits: &Limits) -> Result<EndpointSetup, NetError> {
        let transport = Arc::new(transport_config(limits));
        let server = QuicServerConfig::try_from(identity.server_config()?)
            .map_err(|error| NetError::Tls(error.to_string()))?;
        let mut server = ServerConfig::with_crypto(Arc::new(server));
        server
            .transport_config(transport.clone())
            .max_incoming(INCOMING_MAX)
            .incoming_buffer_size_total(INCOMING_BYTES_MAX)
            .migration(false);
        let client = QuicClientConfig::try_from(identity.client_config()?)
            .map_err(|error| NetError::Tls(error.to_string()))?;
        let mut client = ClientConfig::new(Arc::new(client));
        client.transport_config(transport);
        Ok(EndpointSetup { server, client, endpoint: endpoint_config(identity) })
    }

    /// Creates an endpoint on `socket`, which accepts connections for `worker`, if given. Call it on
    /// the runtime that will drive it.
    pub fn endpoint(&self, socket: UdpSocket, worker: Option<usize>) -> io::Result<Endpoint> {
        let (mut config, server) = (self.endpoint.clone(), worker.map(|_| self.server.clone()));
        config.cid_generator(move || Box::new(WorkerIds(worker.unwrap_or_default())));
        Endpoint::new(config, server, socket, Arc::new(UdpRuntime))
    }
}

/// Uses a reset key that is stable across restarts. A restarted node can then send stateless resets
/// for its old connections, and peers need not wait for the idle timeout.
fn endpoint_config(identity: &Identity) -> EndpointConfig {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &identity.reset_seed());
    let mut config = EndpointConfig::new(Arc::new(key));
    config.max_udp_payload_size(PACKET_BYTES_MAX).expect("QUIC allows that size");
    config
}

/// Builds the QUIC transport settings. Segmentation offload is left at quinn's default.
fn transport_config(limits: &Limits) -> TransportConfig {
    let mut config = TransportConfig::default();
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(UNACKED_PACKETS));
    let mut mtu = MtuDiscoveryConfig::default();
    if limits.tries_jumbo_frames {
        // A lost MTU probe must not fill the congestion window, or the connection stalls for
        // seconds. So probe only the maximum packet size, right after connecting, and make the
        // initial window ten packets of that size.
        mtu.upper_bound(PACKET_BYTES_MAX).minimum_change(PACKET_BYTES_MAX / 2);
        let mut cubic = CubicConfig::default();
        cubic.initial_window(10 * u64::from(PACKET_BYTES_MAX));
        config.congestion_controller_factory(Arc::new(cubic));
    }
    config
        .mtu_discovery_config(Some(mtu))
        .initial_rtt(INITIAL_RTT)
        .ack_frequency_config(Some(acks))
        .keep_alive_interval(Some(limits.keep_alive))
        .max_idle_timeout(IdleTimeout::try_from(limits.idle_timeout).ok())
        .max_concurrent_bidi_streams(VarInt::from_u32(limits.calls_max))
        .max_concurrent_uni_streams(VarInt::from_u32(MAX_UNI_STREAMS))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW_BYTES))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW_BYTES))
        .send_window(u64::from(CONNECTION_WINDOW_BYTES));
    config
}

/// Returns whether a socket at `address` may use an interface with jumbo frames. If not, probing
/// for a larger MTU is skipped.
pub(super) fn has_jumbo_frames(address: SocketAddr) -> bool {
    let interfaces = std::fs::read_dir("/sys/class/net").into_iter().flatten().flatten();
    let mut mtus = interfaces.filter(|it| it.file_name() != "lo").filter_map(|it| {
        std::fs::read_to_string(it.path().join("mtu")).ok()?.trim().parse::<u32>().ok()
    });
    address.ip().is_loopback() || mtus.any(|mtu| mtu > PACKET_BYTES_MAX.into())
}

/// Binds a UDP socket with buffers as large as the kernel allows.
pub(super) fn bind(address: SocketAddr) -> Result<UdpSocket, NetError> {
    let socket = open(address).map_err(|source| NetError::Bind { address, source })?;
    warn_of_small_buffers(&socket);
    Ok(socket.into())
}

/// Binds a socket for each worker to one address, which it returns too. If the kernel cannot divide
/// the packets, there is only one socket.
pub(super) fn bind_shared(
    address: SocketAddr,
    workers: usize,
) -> Result<(SocketAddr, Vec<UdpSocket>), NetError> {
    // The first socket binds exclusively, so that another node on this port is still an error.
    let first = bind(address)?;
    let address = first.local_addr().map_err(|source| NetError::Bind { address, source })?;
    let share = || -> io::Result<Vec<UdpSocket>> {
        SockRef::from(&first).set_reuse_port(true)?;
        let others = (1..workers).map(|_| open_with(address, true).map(Into::into));
        let others = others.collect::<io::Result<_>>()?;
        reuseport::select_by_connection_id(first.as_fd(), WORKER_TAG, workers as u32)?;
        Ok(others)
    };
    let mut sockets = if workers > 1 { share() } else { Ok(Vec::new()) }.unwrap_or_else(|error| {
        tracing::warn!(
            "the workers cannot share UDP {address}, so one thread receives all requests from \
             peers: {error}; allow SO_ATTACH_REUSEPORT_CBPF, or set --raft-workers 1"
        );
        Vec::new()
    });
    sockets.insert(0, first);
    Ok((address, sockets))
}

/// Like `bind`, without the warning about small buffers.
pub(super) fn open(address: SocketAddr) -> io::Result<Socket> {
    open_with(address, false)
}

fn open_with(address: SocketAddr, shares_port: bool) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if address.is_ipv6() {
        socket.set_only_v6(false)?;
    }
    if shares_port {
        socket.set_reuse_port(true)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    enlarge_buffers(&socket);
    Ok(socket)
}

/// Enlarges the buffers: beyond the system limit if the process is privileged, otherwise up to it.
fn enlarge_buffers(socket: &Socket) {
    use rustix::net::sockopt;
    if sockopt::set_socket_recv_buffer_size_force(socket, UDP_BUFFER_BYTES).is_err() {
        let _ = socket.set_recv_buffer_size(UDP_BUFFER_BYTES);
    }
    if sockopt::set_socket_send_buffer_size_force(socket, UDP_BUFFER_BYTES).is_err() {
        let _ = socket.set_send_buffer_size(UDP_BUFFER_BYTES);
    }
}

fn warn_of_small_buffers(socket: &Socket) {
    // The kernel reports twice the requested size. Half is for its bookkeeping.
    let received = socket.recv_buffer_size().unwrap_or(0) / 2;
    let sent = socket.send_buffer_size().unwrap_or(0) / 2;
    if received.min(sent) < UDP_BUFFER_BYTES {
        tracing::warn!(
            "UDP buffers between nodes are {received} and {sent} bytes, {UDP_BUFFER_BYTES} are \
             needed or bulk transfers lose packets: set net.core.rmem_max and net.core.wmem_max \
             to {UDP_BUFFER_BYTES} with sysctl, or give CAP_NET_ADMIN"
        );
    }
}
