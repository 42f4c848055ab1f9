//! Ports that default to an offset from the client port: HTTP, direct and Sentinel.

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr, TcpListener};

use cairn_config::{DIRECT_PORT_OFFSET, DerivedPort, HTTP_PORT_OFFSET, Settings};
use socket2::Socket;

use crate::tasks::listener::{bind, is_addr_unavailable, listen};

/// Describes one derived port.
#[derive(Clone, Copy, Debug)]
pub struct PortSpec {
    /// The option that sets it.
    option: &'static str,
    /// The offset from the client port.
    offset: u16,
    /// Log text for running without the port.
    unavailable_text: &'static str,
    /// Error text for failing to bind an explicit port.
    action: &'static str,
    choice: fn(&Settings) -> DerivedPort,
    /// Returns all bind addresses, and the optional ones.
    addresses: fn(&Settings) -> (&[IpAddr], &[IpAddr]),
}

/// The HTTP port: console, metrics and probes.
pub const HTTP: PortSpec = PortSpec {
    option: "--http-port",
    offset: HTTP_PORT_OFFSET,
    unavailable_text: "no console and no metrics",
    action: "answer HTTP",
    choice: |settings| settings.http_port,
    addresses: |settings| (&settings.http_bind, &settings.optional_http_bind),
};

/// The port for Redis Cluster clients.
pub const DIRECT: PortSpec = PortSpec {
    option: "--direct-port",
    offset: DIRECT_PORT_OFFSET,
    unavailable_text: "no port for Redis Cluster clients",
    action: "listen for Redis Cluster clients",
    choice: |settings| settings.direct_port,
    addresses: |settings| (&settings.bind, &settings.optional_bind),
};

/// The port for Redis Sentinel clients.
pub const SENTINEL: PortSpec = PortSpec {
    option: "--sentinel-port",
    offset: 20_000,
    unavailable_text: "no port for Redis Sentinel clients",
    action: "listen for Redis Sentinel clients",
    choice: |settings| settings.sentinel.port,
    ..DIRECT
};

/// Sockets that are bound but not yet listening.
#[derive(Debug)]
pub struct Bound {
    purpose: PortSpec,
    sockets: Vec<Socket>,
    /// The port was set explicitly, so a failure aborts startup.
    is_given: bool,
}

impl Bound {
    /// Binds the addresses. A default port that is in use is skipped, so that a node does not fail
    /// to start merely for lack of a console.
    ///
    /// # Errors
    /// An address cannot be bound. The message includes a remedy.
    pub fn bind_all(purpose: PortSpec, settings: &Settings) -> Result<Bound, String> {
        let clients = settings.client_port();
        let nothing = Bound { purpose, sockets: Vec::new(), is_given: false };
        let (mut port, is_given) = match (purpose.choice)(settings) {
            DerivedPort::Off => return Ok(nothing),
            DerivedPort::Given(port) => (port, true),
            // The client port is ephemeral, so this one is too.
            DerivedPort::Auto if clients == 0 => (0, false),
            DerivedPort::Auto => match clients.checked_add(purpose.offset) {
                Some(port) => (port, false),
                None => {
                    let PortSpec { unavailable_text, option, .. } = purpose;
                    tracing::warn!(
                        "{unavailable_text}: the port derived from {clients} is out of range; set one with \
                         {option}"
                    );
                    return Ok(nothing);
                }
            },
        };
        let (mut sockets, mut missing) = (Vec::new(), None);
        let (addresses, optional) = (purpose.addresses)(settings);
        for ip in addresses {
            let address = SocketAddr::new(*ip, port);
            match bind(address) {
                Ok(socket) => {
                    // With port 0, the OS picks a port for the first address, and the others reuse
                    // it.
                    let at = socket.local_addr().ok().and_then(|at| at.as_socket());
                    port = at.map_or(port, |at| at.port());
                    sockets.push(socket);
                }
                Err(error)
                    if optional.contains(ip)
                        && (is_addr_unavailable(&error)
                            || !is_given
                            || settings.binds_by_default()) =>
                {
                    missing = Some((error, address));
                }
                Err(error) => {
                    return purpose.handle_bind_error(&error, address, is_given).map(|()| nothing);
                }
            }
        }
        match missing {
            Some((error, address)) if sockets.is_empty() => {
                purpose.handle_bind_error(&error, address, is_given).map(|()| nothing)
            }
            _ => Ok(Bound { purpose, sockets, is_given }),
        }
    }

    /// Returns the bound port, if any.
    pub fn port(&self) -> Option<u16> {
        let address = self.sockets.first()?.local_addr().ok()?;
        address.as_socket().map(|address| address.port())
    }

    /// Starts listening.
    ///
    /// # Errors
    /// As [`Bound::bind_all`]: another server may have started listening there since.
    pub fn listen(self, backlog: u32) -> Result<Vec<TcpListener>, String> {
        let mut listeners = Vec::new();
        for socket in self.sockets {
            let address = socket.local_addr().ok().and_then(|at| at.as_socket());
            let address = address.unwrap_or_else(|| SocketAddr::from(([0, 0, 0, 0], 0)));
            match listen(socket, backlog) {
                Ok(listener) => listeners.push(listener),
                Err(error) => {
                    let can_continue =
                        self.purpose.handle_bind_error(&error, address, self.is_given);
                    return can_continue.map(|()| Vec::new());
                }
            }
        }
        Ok(listeners)
    }
}

impl PortSpec {
    /// Handles a bind failure: only warns if a default port is in use, and fails otherwise.
    fn handle_bind_error(
        &self,
        error: &std::io::Error,
        address: SocketAddr,
        is_given: bool,
    ) -> Result<(), String> {
        let PortSpec { option, offset, unavailable_text, action, .. } = self;
        let is_taken = error.kind() == ErrorKind::AddrInUse;
        if is_taken && !is_given {
            tracing::warn!(
                "{unavailable_text}: {address} (client port + {offset}) is in use; set {option} to another \
                 port, or to `no`"
            );
            return Ok(());
        }
        let why = if is_taken { "the port is in use".to_owned() } else { error.to_string() };
        Err(format!(
            "cannot {action} at {address}: {why}; set {option} to another port, or to `no` to \
             disable it"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listeners(settings: &Settings) -> Result<Vec<SocketAddr>, String> {
        let listeners = Bound::bind_all(HTTP, settings)?.listen(64)?;
        Ok(listeners.iter().map(|listener| listener.local_addr().expect("bound")).collect())
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn a_port_that_is_taken_is_an_error_only_if_it_was_asked_for() {
        // Below the ephemeral port range.
        let free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
        let port = (23_000..23_900).find(free).expect("a free port");
        let mut settings = Settings { port: port - HTTP_PORT_OFFSET, ..Settings::defaults() };
        assert_eq!(listeners(&settings), Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))]));
        (settings.port, settings.tls.port) = (0, settings.port);
        let with_tls = listeners(&settings);
        assert_eq!(with_tls, Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))]), "TLS alone");
        let _taken = TcpListener::bind(("127.0.0.1", port)).expect("it was free");
        assert_eq!(listeners(&settings), Ok(vec![]), "it was derived");
        settings.http_port = DerivedPort::Given(port);
        let refusal = listeners(&settings).expect_err("it was given");
        assert!(
            refusal.contains(&port.to_string()) && refusal.contains("--http-port"),
            "{refusal}"
        );
        settings.http_port = DerivedPort::Off;
        assert_eq!(listeners(&settings), Ok(vec![]));
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn an_optional_address_may_be_missing() {
        // A TEST-NET-1 address, which no machine has.
        let (unassigned, loopback) = ([192, 0, 2, 1].into(), [127, 0, 0, 1].into());
        let mut settings = Settings { port: 0, ..Settings::defaults() };
        (settings.http_bind, settings.optional_http_bind) =
            (vec![unassigned, loopback], vec![unassigned]);
        assert_eq!(listeners(&settings).expect("one of them is here").len(), 1);
        settings.http_bind = vec![unassigned];
        assert!(listeners(&settings).expect_err("nothing is left").contains("192.0.2.1"));
    }

    // Promise: operations/monitoring.md#access
    #[test]
    fn overflow_disables_the_port_and_port_0_picks_any() {
        let at = |port| listeners(&Settings { port, ..Settings::defaults() }).expect("no error");
        assert_eq!(at(65_000), []);
        assert!(at(0)[0].port() > 0);
    }
}
