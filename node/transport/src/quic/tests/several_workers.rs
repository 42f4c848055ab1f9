//! Nodes with several workers behind one port.

use cairn_protocol::cluster::forward::PeerRequest;

use super::*;

fn start_with(options: Options, workers: usize) -> QuicTransport {
    let limits = Limits { workers, backoff_max: Duration::from_millis(50), ..options.limits };
    let transport = QuicTransport::start(Options { limits, ..options }).expect("a transport");
    transport.serve(Arc::new(|_| -> BoxFuture<Result<Reply, Refused>> {
        let (count, payload) = (workers::current() as u32, Bytes::new());
        Box::pin(async move { Ok(Reply::Forward(Forwarded::Done { count, flags: 0, payload })) })
    }));
    transport
}

/// Returns the worker of node 2 that handles a request for `shard`.
fn handling_worker(from: &QuicTransport, shard: usize, len_bytes: usize) -> Option<usize> {
    let request = PeerRequest::Artifacts(vec![0; len_bytes].into());
    let (shard, request) = (ShardId(shard as u32), Request::Forward(request.into()));
    match wait(from.call(Call { shard, request, ..read_index_call() })) {
        Ok(Reply::Forward(Forwarded::Done { count, .. })) => Some(count as usize),
        _ => None,
    }
}

fn await_worker(from: &QuicTransport, shard: usize, worker: usize) {
    let start = Instant::now();
    while handling_worker(from, shard, 10) != Some(worker) {
        assert!(start.elapsed() < DEADLINE, "shard {shard} never reaches worker {worker}");
        std::thread::sleep(Duration::from_millis(2));
    }
    assert_eq!(handling_worker(from, shard, 4 * mux::MAX_MESSAGE_BYTES), Some(worker));
}

#[test]
fn a_shards_calls_reach_its_worker_with_any_worker_counts() {
    for (own, others) in [(4, 4), (4, 3), (2, 5), (1, 3), (3, 1)] {
        let (a, b) = (start_with(options(1), own), start_with(options(2), others));
        a.set_peer(NodeId(2), &address(&b));
        (0..6).for_each(|shard| await_worker(&a, shard, shard % own % others));
    }
}

#[test]
fn a_worker_needs_neither_nodes_first_thread() {
    // Address validation changes the connection ID in the middle of the handshake.
    let limits = Limits { address_validation_threshold: 0, ..Limits::default() };
    let (a, b) = (start_with(options(1), 2), start_with(Options { limits, ..options(2) }, 2));
    a.set_peer(NodeId(2), &address(&b));
    await_worker(&a, 1, 1);
    let _blocked = [&a, &b].map(|node| {
        let ((release, released), (hold, held)) =
            (std::sync::mpsc::channel::<()>(), oneshot::channel());
        node.net.main().runtime.spawn(async move { hold.send(()).map(|()| released.recv()) });
        wait(held).expect("the thread is blocked");
        release
    });
    await_worker(&a, 1, 1);
}

#[test]
fn a_peer_can_restart_with_another_worker_count() {
    let (a, b) = (start_with(options(1), 4), start_with(options(2), 4));
    a.set_peer(NodeId(2), &address(&b));
    await_worker(&a, 3, 3);
    let listen = b.local_address();
    drop(b);
    let _b = start_with(Options { listen, ..options(2) }, 2);
    await_worker(&a, 3, 1);
}

#[test]
fn two_nodes_cannot_share_a_port() {
    let a = start_with(options(1), 2);
    let (listen, limits) = (a.local_address(), Limits { workers: 2, ..Limits::default() });
    let second = QuicTransport::start(Options { listen, limits, ..options(2) });
    assert!(matches!(second, Err(NetError::Bind { .. })), "{second:?}");
}
