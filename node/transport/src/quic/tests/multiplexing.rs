//! Tests of small calls multiplexed on one stream.

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::*;

fn mux_stream_of(a: &QuicTransport) -> Arc<MuxStream> {
    let peer = a.net.peer(NodeId(2)).expect("it was set");
    let mux = || a.net.mux_stream_to(&peer, Class::Replication, 0);
    eventually("there is a trunk", || wait(a.call(read_index_call())).is_ok() && mux().is_some());
    mux().expect("it exists")
}

fn call_for_shard(shard: u32) -> Call {
    Call { shard: ShardId(shard), ..read_index_call() }
}

/// Never replies for shard 0, panics for shard 1, and returns a large reply for shard 2.
fn faulty_handler() -> Arc<dyn Handler> {
    Arc::new(|incoming: Incoming| -> BoxFuture<Result<Reply, Refused>> {
        match incoming.shard.0 {
            0 => Box::pin(std::future::pending()),
            1 => panic!("for a test"),
            2 => echo_handler()
                .handle(Incoming { request: echo(vec![7; 1 << 20].into()).request, ..incoming }),
            _ => echo_handler().handle(incoming),
        }
    })
}

#[test]
fn concurrent_calls_and_their_replies_are_coalesced() {
    let (a, _b) = pair();
    let mux = mux_stream_of(&a);
    let frames = || {
        let stats = mux.connection.stats();
        [stats.frame_tx.stream, stats.frame_rx.stream]
    };
    // A busy machine may send a frame twice.
    eventually("one frame goes each way", || {
        let (before, calls) =
            (frames(), join_all((0..8).map(|shard| a.call(call_for_shard(shard)))));
        for (shard, reply) in (0..).zip(wait(a.net.main().runtime.spawn(calls)).expect("ends")) {
            assert_eq!(reply, Ok(Reply::ReadIndex(ReadIndex::At(Some(log_id(shard))))));
        }
        frames() == before.map(|count| count + 1)
    });
}

#[test]
fn multiplexed_calls_complete_independently() {
    let (a, b) = pair();
    let mux = mux_stream_of(&a);
    b.serve(faulty_handler());
    let mut slow = a.call(Call { deadline: 100 * DEADLINE, ..call_for_shard(0) });
    assert_eq!((&mut slow).now_or_never(), None);

    let after = Duration::from_millis(20);
    let late = wait(a.call(Call { deadline: after, ..call_for_shard(0) }));
    assert_eq!(late, Err(CallError::Timeout { to: NodeId(2), after }));
    assert!(mux.is_late());

    let failed = wait(a.call(call_for_shard(1))).expect_err("it panics");
    assert!(matches!(failed, CallError::Refused { .. }) && failed.may_be_executed());
    assert!(!mux.is_late());

    let long = || a.call(Call { shard: ShardId(2), ..echo(Bytes::new()) });
    drop(long().now_or_never());
    let whole = Forwarded::Done { count: 1, flags: 0, payload: vec![7; 1 << 20].into() };
    assert!(wait(long()) == Ok(Reply::Forward(whole)));
    assert_eq!(wait(a.call(read_index_call())), read_index_reply());

    a.remove_peer(NodeId(2));
    assert!(matches!(wait(slow), Err(CallError::Broken { .. })));
}

#[test]
fn cancelled_calls_keep_their_permits() {
    let limits = Limits { calls_max: 4, ..Limits::default() };
    let (a, b) =
        (start(1), QuicTransport::start(Options { limits, ..options(2) }).expect("starts"));
    a.set_peer(NodeId(2), &address(&b));
    b.serve(faulty_handler());
    mux_stream_of(&a);
    (0..4).for_each(|_| assert_eq!(a.call(call_for_shard(0)).now_or_never(), None));
    let outcome = wait(a.call(read_index_call()));
    assert!(
        matches!(outcome, Err(CallError::Refused { refused, .. }) if refused.code == RefusedCode::Busy)
    );
}

#[test]
fn a_false_sender_is_refused_and_garbage_closes_the_connection() {
    let (a, b) = pair();
    let stamp = a.net.stamp(NodeId(2), ShardId(3));
    let false_one =
        EncodedRequest::new(Addressing { from: NodeId(9), ..stamp }, &read_index_call().request)
            .expect("fits");
    let (envelope, _) = wait(mux_stream_of(&a).call(&false_one, DEADLINE)).expect("an answer");
    assert_eq!((envelope.kind, b.refused().identities), (Kind::Refused, 1));

    let long = EncodedRequest::new(stamp, &echo(vec![0; mux::MAX_MESSAGE_BYTES].into()).request);
    for (count, chunks) in (1..).zip([vec![Bytes::from(vec![1; 100])], long.expect("fits").chunks])
    {
        let mux = mux_stream_of(&a);
        mux.send(&chunks);
        eventually("it is closed", || mux.connection.close_reason().is_some());
        assert_eq!(b.refused().malformed, count);
    }
}

#[test]
fn a_peer_without_multiplexing_gets_a_stream_per_call() {
    let (a, b) = pair();
    let mut server =
        EndpointSetup::new(&options(2).identity, &Limits::default()).expect("fits").server;
    let mut as_released = quinn::TransportConfig::default();
    as_released.max_concurrent_uni_streams(VarInt::from_u32(0));
    server.transport_config(Arc::new(as_released));
    b.net.main().endpoint().expect("it listens").set_server_config(Some(server));
    (0..3).for_each(|_| assert_eq!(wait(a.call(read_index_call())), read_index_reply()));
    assert!(a.net.mux_streams.read().is_empty());
}
