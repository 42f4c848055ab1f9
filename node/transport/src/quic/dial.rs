//! Outgoing connections and their Hello exchange.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use cairn_protocol::cluster::envelope;
use cairn_protocol::cluster::message::{Hello, Refused, RefusedCode};
use cairn_protocol::ids::{NodeId, ShardId};
use futures_util::stream::{FuturesUnordered, StreamExt};
use quinn::{Connection, ConnectionError, Endpoint};
use tokio::time::{self, Instant};

use super::connection_id::WorkerIds;
use super::{CallError, Class, EncodedRequest, Net, Reply, Request, close_code, refused, tls};

/// QUIC error codes of the TLS certificate alerts (RFC 8446, section 6.2): 256 plus the alert
/// number.
const CERTIFICATE_ALERTS: [u64; 9] =
    [256 + 42, 256 + 43, 256 + 44, 256 + 45, 256 + 46, 256 + 48, 256 + 49, 256 + 51, 256 + 116];

/// The alert for a certificate that has expired or is not yet valid.
const CERTIFICATE_EXPIRED: u64 = 256 + 45;

/// Why a connection attempt failed.
#[derive(Debug)]
pub(super) enum DialError {
    /// The peer refused the connection.
    Refused(Refused),
    /// Any other failure.
    Failed(String),
}

impl DialError {
    /// Returns a human-readable reason.
    pub fn into_reason(self) -> String {
        match self {
            DialError::Refused(refused) => format!("it refused the connection: {}", refused.text),
            DialError::Failed(why) => why,
        }
    }
}

/// Delay between parallel connection attempts, so that a silent host does not use up the timeout.
const STAGGER: Duration = Duration::from_millis(150);

/// Connects to node `to`, or to any node if `None`, for `class` or for a single request. Runs on
/// the class's I/O runtime. Returns the connection and the peer's Hello once both sides have
/// accepted each other.
///
/// `addresses` lists HOST:PORT candidates, most likely first. All their addresses are tried with
/// staggered starts, and the first successful handshake wins.
pub(super) async fn dial(
    net: &Arc<Net>,
    to: Option<NodeId>,
    addresses: &[String],
    class: Option<Class>,
) -> Result<(Connection, Hello), DialError> {
    let endpoint = class.map_or(net.main(), |class| net.runtime_for(class)).endpoint();
    dial_from(net, (endpoint, 0), to, addresses, class).await
}

/// Like `dial`, from the given endpoint and on its runtime, to the peer's `worker`.
/// `endpoint` is `None` during shutdown.
pub(super) async fn dial_from(
    net: &Arc<Net>,
    (endpoint, worker): (Option<Endpoint>, usize),
    to: Option<NodeId>,
    addresses: &[String],
    class: Option<Class>,
) -> Result<(Connection, Hello), DialError> {
    let endpoint =
        endpoint.ok_or_else(|| DialError::Failed("this node is shutting down".to_owned()))?;
    let mut failure = DialError::Failed("there is no address that this node can reach".to_owned());
    let mut found: FuturesUnordered<_> =
        addresses.iter().map(|address| resolve(net, address)).collect();
    let (mut waiting, mut tried) = (VecDeque::new(), Vec::new());
    let (mut connecting, mut next) = (FuturesUnordered::new(), Instant::now());
    loop {
        tokio::select! {
            Some(connected) = connecting.next() => {
                let greeted = match connected {
                    Ok(connection) => greet_or_close(net, connection, class).await,
                    Err(error) => Err(error),
                };
                match greeted {
                    Ok(greeted) => return Ok(greeted),
                    // The node would give the same answer at its other addresses.
                    Err(DialError::Refused(refused)) if refused.code == RefusedCode::Version => {
                        return Err(DialError::Refused(refused));
                    }
                    Err(error) => (failure, next) = (error, Instant::now()),
                }
            }
            Some(sockets) = found.next() => match sockets {
                Ok(sockets) => waiting.extend(sockets),
                Err(error) => failure = error,
            },
            () = time::sleep_until(next), if !waiting.is_empty() => {
                let Some(socket) = waiting.pop_front().filter(|at| !tried.contains(at)) else {
                    continue;
                };
                tried.push(socket);
                connecting.push(connect(net, &endpoint, to, (socket, worker)));
                next = Instant::now() + STAGGER;
            }
            else => return Err(failure),
        }
    }
}

/// Resolves HOST:PORT to addresses that this node's socket can reach. Names are resolved on every
/// call, falling back to the cached result if that fails or is slow.
async fn resolve(net: &Arc<Net>, host: &str) -> Result<Vec<SocketAddr>, DialError> {
    let found = match host.parse::<SocketAddr>() {
        Ok(address) => vec![address],
        Err(_) => look_up(net, host).await?,
    };
    let is_v6 = net.address.is_ipv6();
    Ok(found.into_iter().filter(|found| found.is_ipv4() || is_v6).collect())
}

async fn look_up(net: &Arc<Net>, name: &str) -> Result<Vec<SocketAddr>, DialError> {
    let before = net.names.lock().get(name).cloned();
    let (task_net, host_name) = (net.clone(), name.to_owned());
    // The lookup outlives its caller. If the first name server is down, it exceeds the connect
    // timeout, but its result is cached for the next attempt.
    let answer = tokio::spawn(async move {
        let found: Vec<SocketAddr> = tokio::net::lookup_host(&host_name).await?.collect();
        task_net.names.lock().insert(host_name, found.clone());
        Ok::<_, io::Error>(found)
    });
    let timeout = if before.is_some() { STAGGER } else { Duration::MAX };
    let answer = time::timeout(timeout, answer).await;
    let why = match answer {
        Ok(Ok(Ok(found))) => return Ok(found),
        Ok(Ok(Err(error))) => error.to_string(),
        Ok(Err(_)) | Err(_) => "no answer".to_owned(),
    };
    before.ok_or_else(|| DialError::Failed(format!("{name} cannot be resolved: {why}")))
}

async fn connect(
    net: &Net,
    endpoint: &Endpoint,
    to: Option<NodeId>,
    (socket, worker): (SocketAddr, usize),
) -> Result<Connection, DialError> {
    if to.is_some() {
        // The peer may also connect from this address.
        net.gate.add_known(socket.ip());
    }
    let name = to.map_or_else(|| tls::ANY_NODE_NAME.to_owned(), tls::name_of);
    let mut client = net.client.lock().clone();
    client.initial_dst_cid_provider(Arc::new(move || WorkerIds(worker).generate()));
    let connecting = endpoint
        .connect_with(client, socket, &name)
        .map_err(|error| DialError::Failed(error.to_string()))?;
    connecting.await.map_err(|error| failed(net, &error))
}

fn failed(net: &Net, error: &ConnectionError) -> DialError {
    if is_certificate_error(error) {
        net.count(|refused| refused.certificates += 1);
    }
    DialError::Failed(why(error))
}

/// Exchanges Hellos, and closes the connection on failure.
async fn greet_or_close(
    net: &Net,
    connection: Connection,
    class: Option<Class>,
) -> Result<(Connection, Hello), DialError> {
    match greet(net, &connection, class).await {
        Ok(hello) => Ok((connection, hello)),
        Err(error) => {
            let error = match connection.close_reason() {
                // The peer's rejection of this node's certificate arrives after the handshake.
                Some(reason) if is_certificate_error(&reason) => failed(net, &reason),
                _ => error,
            };
            // The peer may have accepted this node's Hello, and learns the reason only here.
            let reason = if let DialError::Refused(refused) = &error { &refused.text } else { "" };
            connection.close(close_code::REFUSED, reason.as_bytes());
            Err(error)
        }
    }
}

/// Sends a Hello and validates the reply.
async fn greet(
    net: &Net,
    connection: &Connection,
    class: Option<Class>,
) -> Result<Hello, DialError> {
    let node = authenticated_node(connection)
        .ok_or_else(|| DialError::Failed("its certificate names no node".to_owned()))?;
    let hello = Request::Hello(net.hello(class.map_or(0, Class::number)));
    let failed = |error: CallError| match error {
        CallError::Refused { refused, .. } => DialError::Refused(refused),
        CallError::Unreachable { why, .. }
        | CallError::Broken { why, .. }
        | CallError::BadReply { why, .. } => DialError::Failed(why),
        error => DialError::Failed(error.to_string()),
    };
    let request = EncodedRequest::new(net.stamp(node, ShardId::NONE), &hello).map_err(failed)?;
    match net.send_request(connection, node, request).await.map_err(failed)? {
        (Reply::Hello(hello), _) => {
            validate_hello(&hello, node).map_err(|refused| {
                net.count_refused_hello(&refused);
                net.warn(connection.remote_address(), &refused.text);
                DialError::Refused(refused)
            })?;
            Ok(hello)
        }
        _ => Err(DialError::Failed("its reply was not Hello".to_owned())),
    }
}

/// Checks a Hello against the authenticated `node` and this build's protocol and release.
pub(super) fn validate_hello(hello: &Hello, node: NodeId) -> Result<(), Refused> {
    if hello.node != node {
        let text = format!("Hello of node {}, but its certificate names {node}", hello.node);
        return Err(refused(RefusedCode::Identity, text));
    }
    let (least, greatest) = hello.versions;
    if !(least..=greatest).contains(&envelope::VERSION) {
        let text = format!(
            "node {node} speaks versions {least} to {greatest} of the node protocol, this node \
             version {}: upgrade the older of the two",
            envelope::VERSION
        );
        return Err(refused(RefusedCode::Version, text));
    }
    hello.check_release().map_err(|text| refused(RefusedCode::Version, text))
}

/// Returns the node named by the peer's certificate.
pub(super) fn authenticated_node(connection: &Connection) -> Option<NodeId> {
    let identity = connection.peer_identity()?;
    let chain = identity.downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>().ok()?;
    tls::node_of(chain.first()?)
}

/// Returns whether either side rejected the other's certificate.
pub(super) fn is_certificate_error(error: &ConnectionError) -> bool {
    alert(error).is_some_and(|code| CERTIFICATE_ALERTS.contains(&code))
}

/// Returns the error code with which either side closed the connection.
fn alert(error: &ConnectionError) -> Option<u64> {
    match error {
        ConnectionError::TransportError(error) => Some(error.code.into()),
        ConnectionError::ConnectionClosed(close) => Some(close.error_code.into()),
        _ => None,
    }
}

/// Returns whether a certificate was rejected as expired or not yet valid.
fn is_validity_error(error: &ConnectionError) -> bool {
    alert(error) == Some(CERTIFICATE_EXPIRED)
}

/// Returns a human-readable reason for a connection error.
pub(super) fn why(error: &ConnectionError) -> String {
    match error {
        // Raised by the verifier in `tls`, on either side.
        error if error.to_string().contains("NotValidForName") => format!(
            "certificate not accepted ({error}): the node at the address is not the expected one, \
             for example because a disk was replaced"
        ),
        error if is_validity_error(error) => format!(
            "certificate not accepted ({error}): by the verifying node's clock, it is not yet \
             valid or has expired; compare the clocks of both machines, or issue new certificates"
        ),
        error if is_certificate_error(error) => format!(
            "certificate not accepted ({error}): give both nodes the same CAIRN_CLUSTER_SECRET, \
             or certificates from one CA that name them; check that the address is not another \
             node's"
        ),
        ConnectionError::ApplicationClosed(close) if !close.reason.is_empty() => {
            format!("it closed the connection: {}", String::from_utf8_lossy(&close.reason))
        }
        ConnectionError::Reset => "it was restarted".to_owned(),
        ConnectionError::TimedOut => "it does not answer".to_owned(),
        error => error.to_string(),
    }
}
