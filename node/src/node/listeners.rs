//! The node's listeners. Ports are bound before the node joins a cluster, since it cannot serve
//! without them, and start listening after recovery.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use cairn_config::Settings;
use cairn_server::net::certificate::Certificate;
use cairn_server::tasks::derived_port::{self, Bound};
use cairn_server::tasks::listener::{bind, is_addr_in_use, is_addr_unavailable, listen};
use socket2::Socket;

/// Listen backlog of the HTTP port.
const HTTP_BACKLOG: u32 = 64;

/// Sockets that are bound but not yet listening.
pub(super) struct BoundPorts {
    plain: Vec<Socket>,
    tls: Vec<Socket>,
    /// The TLS server certificate.
    pub(super) certificate: Option<Arc<Certificate>>,
    http: Bound,
    direct: Bound,
    sentinel: Bound,
}

/// The listening sockets.
pub(super) struct Listeners {
    pub(super) plain: Vec<TcpListener>,
    pub(super) tls: Vec<TcpListener>,
    pub(super) http: Vec<TcpListener>,
    pub(super) sentinel: Vec<TcpListener>,
    /// The plain and the TLS client addresses.
    pub(super) addresses: [Vec<SocketAddr>; 2],
    /// The console's addresses.
    pub(super) http_addresses: Vec<SocketAddr>,
}

impl BoundPorts {
    /// Binds the configured ports. Optional `--bind` addresses that this machine lacks are removed
    /// from `settings`.
    pub(super) fn bind_configured(settings: &mut Settings) -> Result<BoundPorts, String> {
        let (port, tls_port) = (settings.port, settings.tls.port);
        if port > 0 && port == tls_port {
            return Err(format!(
                "--port and --tls-port are both {port}: give two ports, or --port 0 for TLS alone"
            ));
        }
        let plain = match settings.has_plain_port() {
            true => bind_all(settings, port)?,
            false => Vec::new(),
        };
        let (certificate, tls) = match tls_port {
            0 => (None, Vec::new()),
            port => {
                let certificate = Certificate::read(&settings.tls)?;
                (Some(Arc::new(certificate)), bind_all(settings, port)?)
            }
        };
        let http = Bound::bind_all(derived_port::HTTP, settings)?;
        let direct = Bound::bind_all(derived_port::DIRECT, settings)?;
        let sentinel = Bound::bind_all(derived_port::SENTINEL, settings)?;
        Ok(BoundPorts { plain, tls, certificate, http, direct, sentinel })
    }

    /// The port for clients of Redis Cluster.
    pub(super) fn direct_port(&self) -> Option<u16> {
        self.direct.port()
    }

    /// The port for clients of Redis Sentinel.
    pub(super) fn sentinel_port(&self) -> Option<u16> {
        self.sentinel.port()
    }

    /// Starts listening.
    pub(super) fn listen(self, settings: &Settings) -> Result<Listeners, String> {
        let backlog = settings.tcp_backlog;
        let (mut plain, addresses) = listen_all(self.plain, backlog)?;
        let (mut tls, tls_addresses) = listen_all(self.tls, backlog)?;
        let direct = self.direct.listen(backlog)?;
        match settings.has_plain_port() {
            true => plain.extend(direct),
            false => tls.extend(direct),
        }
        let http = self.http.listen(HTTP_BACKLOG)?;
        let http_addresses =
            http.iter().filter_map(|listener| listener.local_addr().ok()).collect();
        let sentinel = self.sentinel.listen(backlog)?;
        Ok(Listeners {
            plain,
            tls,
            http,
            sentinel,
            addresses: [addresses, tls_addresses],
            http_addresses,
        })
    }
}

/// Binds all `--bind` addresses. Optional ones that this machine lacks are removed from `settings`.
fn bind_all(settings: &mut Settings, mut port: u16) -> Result<Vec<Socket>, String> {
    let by_default = settings.binds_by_default();
    let mut missing = None;
    let mut bound = Vec::new();
    for ip in settings.bind.clone() {
        let socket = match bind(SocketAddr::new(ip, port)) {
            Err(error)
                if settings.optional_bind.contains(&ip)
                    && (is_addr_unavailable(&error) || by_default && is_addr_in_use(&error)) =>
            {
                if is_addr_in_use(&error) {
                    tracing::warn!(
                        "clients that connect to {ip} will reach another server: {error}"
                    );
                }
                settings.bind.retain(|other| *other != ip);
                missing = Some(error);
                continue;
            }
            socket => socket.map_err(|error| error.to_string())?,
        };
        // With port 0, the OS picks a port for the first address, and the others reuse it.
        let address = socket.local_addr().map_err(|error| error.to_string())?;
        port = address.as_socket().map_or(port, |address| address.port());
        bound.push(socket);
    }
    match missing {
        Some(error) if bound.is_empty() => Err(error.to_string()),
        _ => Ok(bound),
    }
}

fn listen_all(
    bound: Vec<Socket>,
    backlog: u32,
) -> Result<(Vec<TcpListener>, Vec<SocketAddr>), String> {
    let listeners = bound.into_iter().map(|socket| listen(socket, backlog));
    let listeners = listeners.collect::<Result<Vec<_>, _>>().map_err(|error| error.to_string())?;
    let addresses = listeners.iter().map(TcpListener::local_addr).collect();
    let addresses: std::io::Result<_> = addresses;
    Ok((listeners, addresses.map_err(|error| error.to_string())?))
}
