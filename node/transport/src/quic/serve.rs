//! Accepts incoming connections, and serves requests on all connections.

use std::net::IpAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use cairn_protocol::cluster::Envelope;
use futures_util::FutureExt;
use quinn::{Connection, ConnectionError, Endpoint, RecvStream, SendStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time;

use super::handshake_gate::GateDecision;
use super::link::close_if_dead;
use super::mux::{self, MuxGuard, MuxStream};
use super::{
    Addressing, Class, Hello, InboundConnection, Incoming, Kind, MessageReader, MessageWriter, Net,
    NodeId, Peer, ReadMessageError, Refused, RefusedCode, Reply, Request, ShardId, WireError,
    close_code, dial, heartbeats, refused, wire,
};

/// Holds a connection slot until dropped.
struct ConnectionPermit(Arc<Net>);

impl ConnectionPermit {
    /// Takes a slot, unless the limit is reached.
    fn new(net: &Arc<Net>) -> Option<ConnectionPermit> {
        let permit = ConnectionPermit(net.clone());
        // Dropping the permit undoes the increment, also when over the limit.
        let before = net.connections.fetch_add(1, Ordering::Relaxed);
        (before < net.limits.connections_max).then_some(permit)
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Counts a request as in progress until dropped.
struct RequestGuard(Arc<Net>);

impl RequestGuard {
    fn new(net: &Arc<Net>) -> RequestGuard {
        net.active_requests.fetch_add(1, Ordering::Relaxed);
        RequestGuard(net.clone())
    }
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.0.active_requests.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Holds a handshake slot until dropped.
struct HandshakePermit {
    net: Arc<Net>,
    from: IpAddr,
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        self.net.gate.leave(self.from);
    }
}

/// Accepts connections until the endpoint is closed.
pub(super) async fn accept(net: Arc<Net>, endpoint: Endpoint) {
    while let Some(incoming) = endpoint.accept().await {
        let from = incoming.remote_address().ip();
        let is_proven = incoming.remote_address_validated() || !incoming.may_retry();
        let handshake = match net.gate.enter(from, is_proven, &net.limits) {
            GateDecision::Admit => Some(HandshakePermit { net: net.clone(), from }),
            GateDecision::ValidateAddress => {
                // Send a QUIC Retry, which costs one packet and no memory. A client with a spoofed
                // address cannot answer it.
                let _ = incoming.retry();
                continue;
            }
            GateDecision::Full => None,
        };
        let (Some(handshake), Some(permit)) = (handshake, ConnectionPermit::new(&net)) else {
            net.count(|refused| refused.busy += 1);
            incoming.refuse();
            continue;
        };
        tokio::spawn(receive(net.clone(), incoming, handshake, permit));
    }
}

/// Authenticates an incoming connection, exchanges Hellos, and serves it until it closes.
async fn receive(
    net: Arc<Net>,
    incoming: quinn::Incoming,
    handshake: HandshakePermit,
    _permit: ConnectionPermit,
) {
    let (limit, address) = (net.limits.handshake_timeout, incoming.remote_address());
    let welcomed = time::timeout(limit, complete_handshake(&net, incoming)).await;
    drop(handshake);
    match welcomed {
        Ok(Ok(inbound)) => {
            let (node, class) = (inbound.hello.node, Class::from_number(inbound.hello.class));
            let connection = inbound.connection.clone();
            net.gate.add_known(address.ip());
            probe_other_addresses(&net, node, address.ip());
            if let Some(class) = class {
                register_inbound(&net, node, class, inbound);
            }
            serve(net, node, class, connection).await;
        }
        Ok(Err(AcceptError::Refused(connection, refused))) => {
            net.warn(address, &refused.text);
            connection.close(close_code::REFUSED, refused.text.as_bytes());
        }
        Ok(Err(AcceptError::Failed(error))) if dial::is_certificate_error(&error) => {
            net.count(|refused| refused.certificates += 1);
            net.warn(address, &dial::why(&error));
        }
        Ok(Err(AcceptError::Failed(_))) | Err(_) => net.count(|refused| refused.handshakes += 1),
    }
}

/// Why an incoming connection is not served.
enum AcceptError {
    /// The TLS handshake succeeded, but the peer was refused.
    Refused(Connection, Refused),
    /// The connection failed before the peer could be accepted or refused.
    Failed(ConnectionError),
}

/// Completes the handshake and the Hello exchange.
async fn complete_handshake(
    net: &Net,
    incoming: quinn::Incoming,
) -> Result<InboundConnection, AcceptError> {
    let connection = incoming.await.map_err(AcceptError::Failed)?;
    let Some(node) = dial::authenticated_node(&connection) else {
        net.count(|counts| counts.certificates += 1);
        let refused = refused(RefusedCode::Identity, "the certificate names no node");
        return Err(AcceptError::Refused(connection, refused));
    };
    let (send, receive) = connection.accept_bi().await.map_err(AcceptError::Failed)?;
    let (mut outbox, mut inbox) = (MessageWriter::new(send), MessageReader::new(receive));
    let received = read_hello(net, node, &mut inbox).await;
    let mut stamp = net.stamp(node, ShardId::NONE);
    let (reply, outcome) = match received {
        Ok((request_id, hello)) => {
            stamp.request_id = request_id;
            record_hello(net, &hello);
            (Reply::Hello(net.hello(0)), Ok(hello))
        }
        Err(HelloError::Lost) => {
            let lost = connection.close_reason().unwrap_or(ConnectionError::LocallyClosed);
            return Err(AcceptError::Failed(lost));
        }
        Err(HelloError::Refused(refused)) => (Reply::Refused(refused.clone()), Err(refused)),
    };
    // A send failure means that the connection is lost, which the serving task detects.
    let _ = outbox.send(wire::encode_reply(&stamp, &reply).unwrap_or_default()).await;
    match outcome {
        Ok(hello) => Ok(InboundConnection { connection, hello }),
        Err(refused) => {
            outbox.delivered().await;
            Err(AcceptError::Refused(connection, refused))
        }
    }
}

/// Why no valid Hello was received.
enum HelloError {
    Refused(Refused),
    Lost,
}

/// Reads and validates a Hello. Returns it with its request id.
async fn read_hello(
    net: &Net,
    node: NodeId,
    inbox: &mut MessageReader,
) -> Result<(u64, Hello), HelloError> {
    let validation = async {
        let envelope = inbox.envelope().await?;
        envelope.check_addressing(net.cluster(), node, net.node)?;
        if envelope.kind != Kind::Hello {
            let Envelope { kind, is_reply, .. } = envelope;
            return Err(WireError::Unexpected { kind, is_reply }.into());
        }
        let body = inbox.body(&envelope).await?;
        Ok((envelope.request_id, wire::decode_request(&envelope, body)?))
    };
    match validation.await {
        Ok((request_id, Request::Hello(hello))) => {
            dial::validate_hello(&hello, node).map_err(|refused| {
                net.count_refused_hello(&refused);
                HelloError::Refused(refused)
            })?;
            Ok((request_id, hello))
        }
        Ok(_) => Err(HelloError::Lost), // The kind was checked above.
        Err(ReadMessageError::Lost(_)) => Err(HelloError::Lost),
        Err(ReadMessageError::Wire(error)) => Err(HelloError::Refused(net.refuse(&error))),
    }
}

/// Probes the connections to a peer's other addresses after it has connected from `from`. It may
/// have restarted at a new address.
fn probe_other_addresses(net: &Net, node: NodeId, from: IpAddr) {
    let Some(peer) = net.peer(node) else { return };
    for link in &peer.links {
        if let Some(connection) = link.connection_to_other_address(from) {
            net.runtime_for(link.key().1).runtime.spawn(close_if_dead(connection));
        }
    }
}

fn record_hello(net: &Net, hello: &Hello) {
    if let Some(peer) = net.peer(hello.node) {
        peer.record_hello(hello.clone());
    }
}

/// Registers an incoming connection, replacing the previous one, and notifies the link.
fn register_inbound(net: &Net, node: NodeId, class: Class, inbound: InboundConnection) {
    // Lock the peers first, as `set_peer` does, so a link sees each incoming connection at least
    // once.
    let peers = net.peers.read();
    if let Some(peer) = peers.get(&node) {
        peer.links[class.index()].adopt_inbound(&inbound.connection);
    }
    let before = net.inbound_connections.lock().insert((node, class), inbound);
    drop(peers);
    if let Some(before) = before {
        before.connection.close(close_code::REPLACED, b"a newer connection took its place");
    }
}

/// Gives a new peer's links the connections it opened before it was registered.
pub(super) fn adopt_inbound_connections(net: &Net, peer: &Peer) {
    let inbound_connections = net.inbound_connections.lock();
    for link in &peer.links {
        if let Some(inbound) = inbound_connections.get(&link.key()) {
            peer.record_hello(inbound.hello.clone());
            link.adopt_inbound(&inbound.connection);
        }
    }
}

/// Serves requests on an incoming or outgoing connection until it closes.
pub(super) async fn serve(
    net: Arc<Net>,
    node: NodeId,
    class: Option<Class>,
    connection: Connection,
) {
    let session = Arc::new(Session {
        node,
        bytes: Semaphore::new(net.limits.calls_bytes_max),
        calls: Arc::new(Semaphore::new(net.limits.calls_max as usize)),
        net: net.clone(),
    });
    let runtime =
        class.map_or_else(Handle::current, |class| net.runtime_for(class).runtime.clone());
    let has_mux = class.is_none_or(|class| class == Class::Replication);
    let open = has_mux.then(|| MuxGuard::new(&net, node, &connection)).flatten();
    let accept_calls = async {
        while let Ok((send, receive)) = connection.accept_bi().await {
            runtime.spawn(session.clone().answer(send, receive));
        }
    };
    let accept_mux = async {
        while let Some(open) = &open
            && let Ok(stream) = connection.accept_uni().await
        {
            tokio::spawn(session.clone().listen(Arc::clone(&open.mux), MessageReader::new(stream)));
        }
    };
    futures_util::join!(accept_calls, accept_mux);
    let error = connection.closed().await;
    // Let replies received before the close reach their callers first.
    tokio::task::yield_now().await;
    drop(open);
    let Some(class) = class else { return };
    let mut inbound_connections = net.inbound_connections.lock();
    let is_current =
        |inbound: &InboundConnection| inbound.connection.stable_id() == connection.stable_id();
    if inbound_connections.get(&(node, class)).is_some_and(is_current) {
        inbound_connections.remove(&(node, class));
    }
    drop(inbound_connections);
    if let Some(peer) = net.peer(node) {
        peer.links[class.index()].lost(&connection, &dial::why(&error));
    }
}

/// State shared by the requests on one connection.
struct Session {
    net: Arc<Net>,
    node: NodeId,
    /// Limits the bytes of in-progress requests. QUIC limits their number: a stream counts until it
    /// is answered, even if the caller has cancelled.
    bytes: Semaphore,
    /// Limits the in-progress requests from the multiplexed stream.
    calls: Arc<Semaphore>,
}

impl Session {
    /// Reads the peer's multiplexed stream, or a large reply.
    async fn listen(self: Arc<Self>, mux: Arc<MuxStream>, mut inbox: MessageReader) {
        if let Err(ReadMessageError::Wire(error)) = self.read_messages(&mux, &mut inbox).await {
            // Framing is lost, so close the connection.
            mux.connection.close(close_code::REFUSED, self.net.refuse(&error).text.as_bytes());
        }
    }

    async fn read_messages(
        self: &Arc<Self>,
        mux: &Arc<MuxStream>,
        inbox: &mut MessageReader,
    ) -> Result<(), ReadMessageError> {
        while inbox.has_more().await? {
            let envelope = inbox.envelope().await?;
            let Envelope { kind, is_reply, .. } = envelope;
            let is_long = !mux::is_short(&envelope);
            if kind == Kind::Hello || is_long && !is_reply {
                return Err(WireError::Unexpected { kind, is_reply }.into());
            }
            if is_long && !mux.awaits(&envelope) {
                break;
            }
            let body = inbox.take(envelope.body_len()).await?;
            match is_reply {
                true => mux.complete(envelope, body),
                false => self.dispatch(mux, &envelope, body),
            }
        }
        Ok(())
    }

    /// Dispatches a multiplexed request. Never waits for a concurrency permit, because that would
    /// block the replies behind it on the same stream.
    fn dispatch(self: &Arc<Self>, mux: &Arc<MuxStream>, envelope: &Envelope, body: Bytes) {
        let (net, cluster) = (&self.net, self.net.cluster());
        let stamp =
            Addressing { to: self.node, ..Addressing::reply_to(envelope, cluster, net.node) };
        let refuse = |refused| mux.send(&encode(&stamp, Reply::Refused(refused)));
        let checked =
            envelope.check_addressing(cluster, self.node, net.node).map_err(WireError::from);
        let request = match checked.and_then(|()| wire::decode_request(envelope, body)) {
            Ok(request) => request,
            Err(error) => return refuse(net.refuse(&error)),
        };
        let Ok(permit) = Arc::clone(&self.calls).try_acquire_owned() else {
            net.count(|refused| refused.busy += 1);
            return refuse(refused(RefusedCode::Busy, "too many of its requests are unanswered"));
        };
        let (this, mux, active_requests) =
            (Arc::clone(self), Arc::clone(mux), RequestGuard::new(net));
        tokio::spawn(async move {
            let _held = (permit, active_requests);
            let handled = AssertUnwindSafe(this.handle(stamp.shard, request)).catch_unwind().await;
            let failed =
                |_| Err(refused(RefusedCode::Failed, "internal error; see the node's log"));
            let chunks =
                encode(&stamp, handled.unwrap_or_else(failed).unwrap_or_else(Reply::Refused));
            let len_bytes: usize = chunks.iter().map(Bytes::len).sum();
            if len_bytes <= mux::MAX_MESSAGE_BYTES && !this.net.is_closed() {
                return mux.send(&chunks);
            }
            let sending = async {
                if let Some(mut sent) = mux.send_on_new_stream(chunks).await
                    && this.net.is_closed()
                {
                    // The node is shutting down. Keep the request active until its reply is
                    // delivered, so that shutdown waits for it.
                    sent.delivered().await;
                }
            };
            // A peer that does not read its reply must not hold a permit forever.
            let _ = Box::pin(time::timeout(this.net.limits.message_timeout, sending)).await;
        });
    }

    /// Reads and handles the request on a stream, and sends the reply.
    async fn answer(self: Arc<Self>, send: SendStream, receive: RecvStream) {
        let (mut outbox, mut inbox) = (MessageWriter::new(send), MessageReader::new(receive));
        let mut stamp = self.net.stamp(self.node, ShardId::NONE);
        stamp.request_id = 0;
        let _answering = RequestGuard::new(&self.net);
        // The memory permit is held until the reply is sent.
        let mut bytes_permit = None;
        let reply = match self.open(&mut inbox, &mut bytes_permit).await {
            ReadOutcome::Request(envelope, request) => {
                stamp = Addressing::reply_to(&envelope, self.net.cluster(), self.net.node);
                self.handle(envelope.shard, request).await
            }
            ReadOutcome::Refused(refused) => {
                inbox.stop();
                Err(refused)
            }
            ReadOutcome::Lost => return,
        };
        let chunks = encode(&stamp, reply.unwrap_or_else(Reply::Refused));
        // Give up if the peer does not read the reply in time: its call has been cancelled or is
        // overdue.
        let _ = time::timeout(self.net.limits.message_timeout, outbox.send(chunks)).await;
        if self.net.is_closed.load(Ordering::Relaxed) {
            // Wait for delivery, because shutdown discards undelivered data.
            let _ = time::timeout(self.net.limits.message_timeout, outbox.delivered()).await;
        }
    }

    /// Reads and validates a request, within the byte limit and the message timeout.
    async fn open<'a>(
        &'a self,
        inbox: &mut MessageReader,
        bytes_permit: &mut Option<SemaphorePermit<'a>>,
    ) -> ReadOutcome {
        let limit = self.net.limits.message_timeout;
        match time::timeout(limit, self.read(inbox, bytes_permit)).await {
            Ok(Ok((envelope, request))) => ReadOutcome::Request(envelope, request),
            Ok(Err(ReadMessageError::Wire(error))) => ReadOutcome::Refused(self.net.refuse(&error)),
            Ok(Err(ReadMessageError::Lost(_))) => ReadOutcome::Lost,
            Err(_) => {
                self.net.count(|refused| refused.malformed += 1);
                let text = format!("the request did not arrive within {} ms", limit.as_millis());
                ReadOutcome::Refused(refused(RefusedCode::Malformed, text))
            }
        }
    }

    async fn read<'a>(
        &'a self,
        inbox: &mut MessageReader,
        bytes_permit: &mut Option<SemaphorePermit<'a>>,
    ) -> Result<(Envelope, Request), ReadMessageError> {
        let envelope = inbox.envelope().await?;
        envelope.check_addressing(self.net.cluster(), self.node, self.net.node)?;
        if envelope.kind == Kind::Hello {
            let Envelope { kind, is_reply, .. } = envelope;
            return Err(WireError::Unexpected { kind, is_reply }.into());
        }
        let wanted = envelope.body_len().min(self.net.limits.calls_bytes_max);
        let wanted = u32::try_from(wanted).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        *bytes_permit = self.bytes.acquire_many(wanted).await.ok();
        let body = inbox.body(&envelope).await?;
        Ok((envelope, wire::decode_request(&envelope, body)?))
    }

    async fn handle(&self, shard: ShardId, request: Request) -> Result<Reply, Refused> {
        let handler = self.net.handler.read().clone();
        match (handler, request) {
            (Some(handler), Request::Heartbeat(heartbeat)) if heartbeat.groups.len() > 1 => {
                Ok(heartbeats::handle_coalesced(&*handler, self.node, heartbeat).await)
            }
            (Some(handler), request) => {
                handler.handle(Incoming { from: self.node, shard, request }).await
            }
            (None, _) => Err(refused(RefusedCode::Unavailable, "this node is not serving yet")),
        }
    }
}

/// The result of reading a request stream.
enum ReadOutcome {
    Request(Envelope, Request),
    Refused(Refused),
    /// The stream was lost, so no reply is possible.
    Lost,
}

/// Encodes a reply, or a refusal if it cannot be encoded.
fn encode(stamp: &Addressing, reply: Reply) -> Vec<Bytes> {
    wire::encode_reply(stamp, &reply).unwrap_or_else(|error| {
        let refused = refused(RefusedCode::Failed, error.to_string());
        wire::encode_reply(stamp, &Reply::Refused(refused)).unwrap_or_default()
    })
}
