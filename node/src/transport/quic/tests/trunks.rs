//! Tests of small calls multiplexed on one stream.

use futures_util::FutureExt;
use futures_util::future::join_all;

use super::*;

fn trunk_of(a: &QuicTransport) -> Arc<Trunk> {
    let peer = a.net.peer(NodeId(2)).expect("it was set");
    let trunk = || a.net.trunk_to(&peer, Class::Replication);
    eventually("there is a trunk", || wait(a.call(ask())).is_ok() && trunk().is_some());
    trunk().expect("it was there")
}

fn about(shard: u32) -> Call {
    Call { shard: ShardId(shard), ..ask() }
}

/// Never replies for shard 0, panics for shard 1, and returns a large reply for shard 2.
fn moody() -> Arc<dyn Handler> {
    Arc::new(|incoming: Incoming| -> BoxFuture<Result<Reply, Refused>> {
        match incoming.shard.0 {
            0 => Box::pin(std::future::pending()),
            1 => panic!("for a test"),
            2 => obliging()
                .handle(Incoming { request: echo(vec![7; 1 << 20].into()).request, ..incoming }),
            _ => obliging().handle(incoming),
        }
    })
}

#[test]
fn the_calls_of_a_turn_travel_together_and_so_do_their_replies() {
    let (a, _b) = pair();
    let trunk = trunk_of(&a);
    let frames = || {
        let stats = trunk.connection.stats();
        [stats.frame_tx.stream, stats.frame_rx.stream]
    };
    // A busy machine may send a frame twice.
    eventually("one frame goes each way", || {
        let (before, calls) = (frames(), join_all((0..8).map(|shard| a.call(about(shard)))));
        for (shard, reply) in (0..).zip(wait(a.net.main.runtime.spawn(calls)).expect("ends")) {
            assert_eq!(reply, Ok(Reply::ReadIndex(ReadIndex::At(Some(log_id(shard))))));
        }
        frames() == before.map(|count| count + 1)
    });
}

#[test]
fn each_call_has_its_own_fate() {
    let (a, b) = pair();
    let trunk = trunk_of(&a);
    b.serve(moody());
    let mut slow = a.call(Call { deadline: 100 * DEADLINE, ..about(0) });
    assert_eq!((&mut slow).now_or_never(), None);

    let after = Duration::from_millis(20);
    let late = wait(a.call(Call { deadline: after, ..about(0) }));
    assert_eq!(late, Err(CallError::Timeout { to: NodeId(2), after }));
    assert!(trunk.is_late());

    let failed = wait(a.call(about(1))).expect_err("it panics");
    assert!(matches!(failed, CallError::Refused { .. }) && failed.may_be_executed());
    assert!(!trunk.is_late());

    let long = || a.call(Call { shard: ShardId(2), ..echo(Bytes::new()) });
    drop(long().now_or_never());
    let whole = Forwarded::Done { count: 1, flags: 0, payload: vec![7; 1 << 20].into() };
    assert!(wait(long()) == Ok(Reply::Forward(whole)));
    assert_eq!(wait(a.call(ask())), answer_of_3());

    a.remove_peer(NodeId(2));
    assert!(matches!(wait(slow), Err(CallError::Broken { .. })));
}

#[test]
fn calls_that_were_given_up_keep_their_places() {
    let limits = Limits { calls_max: 4, ..Limits::default() };
    let (a, b) =
        (start(1), QuicTransport::start(Options { limits, ..options(2) }).expect("starts"));
    a.set_peer(NodeId(2), &address(&b));
    b.serve(moody());
    trunk_of(&a);
    (0..4).for_each(|_| assert_eq!(a.call(about(0)).now_or_never(), None));
    let outcome = wait(a.call(ask()));
    assert!(
        matches!(outcome, Err(CallError::Refused { refused, .. }) if refused.code == RefusedCode::Busy)
    );
}

#[test]
fn a_false_sender_is_refused_and_rubbish_ends_the_connection() {
    let (a, b) = pair();
    let stamp = a.net.stamp(NodeId(2), ShardId(3));
    let false_one =
        Question::new(Stamp { from: NodeId(9), ..stamp }, &ask().request).expect("fits");
    let (envelope, _) = wait(trunk_of(&a).ask(&false_one, DEADLINE)).expect("an answer");
    assert_eq!((envelope.kind, b.refused().identities), (Kind::Refused, 1));

    let long = Question::new(stamp, &echo(vec![0; trunk::MESSAGE_BYTES].into()).request);
    for (count, pieces) in (1..).zip([vec![Bytes::from(vec![1; 100])], long.expect("fits").pieces])
    {
        let trunk = trunk_of(&a);
        trunk.send(&pieces);
        eventually("it is closed", || trunk.connection.close_reason().is_some());
        assert_eq!(b.refused().malformed, count);
    }
}

#[test]
fn a_peer_that_allows_no_trunk_gets_a_stream_for_each_call() {
    let (a, b) = pair();
    let mut server = Setup::new(&options(2).identity, &Limits::default()).expect("fits").server;
    let mut as_released = quinn::TransportConfig::default();
    as_released.max_concurrent_uni_streams(VarInt::from_u32(0));
    server.transport_config(Arc::new(as_released));
    b.net.main.endpoint().expect("it listens").set_server_config(Some(server));
    (0..3).for_each(|_| assert_eq!(wait(a.call(ask())), answer_of_3()));
    assert!(a.net.trunks.lock().is_empty());
}
