//! The redis-rs interface keeps exactly-once writes and subscriptions when connections fail.

use cairn_client::redis::aio::MultiplexedConnection;
use cairn_client::redis::{self, AsyncTypedCommands, Script, cmd, pipe};
use futures_util::StreamExt;

use crate::proxy::{Fault, Proxy};
use crate::{Node, TestResult, with_timeout};

#[tokio::test]
async fn writes_are_applied_exactly_once() -> TestResult {
    let node = Node::start(&[]);
    let proxy = Proxy::start(node.address).await;
    let client = redis::Client::open(format!("redis://{}?silence_timeout=0", proxy.address))?;
    let con = &mut client.get_multiplexed_async_connection().await?;
    cmd("SELECT").arg(3).exec_async(con).await?;
    con.set("n", -10).await?;

    proxy.plan(Fault::LoseReply(":-9"));
    assert_eq!(con.incr("n", 1).await?, -9);
    proxy.plan(Fault::LoseReply(":-7"));
    assert_eq!(pipe().incr("n", 1).incr("n", 1).query_async(con).await, Ok((-8, -7)));
    proxy.plan(Fault::LoseReply(":-6"));
    assert_eq!(pipe().atomic().incr("n", 1).query_async(con).await, Ok((-6,)));
    let script = Script::new("return redis.call('INCR', KEYS[1])");
    proxy.plan(Fault::LoseRequest);
    script.load_async(con).await?;
    proxy.plan(Fault::LoseReply(":-5"));
    assert_eq!(script.key("n").invoke_async(con).await, Ok(-5));
    for (fault, wanted) in [(Fault::LoseRequest, None), (Fault::LoseReply(":-4"), Some((-4,)))] {
        cmd("WATCH").arg("n").exec_async(con).await?;
        proxy.plan(fault);
        assert_eq!(pipe().atomic().incr("n", 1).query_async(con).await, Ok(wanted));
    }
    cmd("WATCH").arg("n").exec_async(con).await?;
    proxy.plan(Fault::LoseRequest);
    cmd("WATCH").arg("other").exec_async(con).await?;
    assert_eq!(pipe().atomic().incr("n", 1).query_async(con).await, Ok(None::<()>));

    let mut plain = MultiplexedConnection::from(proxy.connect("db=3&once=no").await?);
    proxy.plan(Fault::LoseReply(":-3"));
    assert!(plain.incr("n", 1).await.unwrap_err().is_connection_dropped());
    Ok(())
}

#[tokio::test]
async fn a_subscriber_moves_to_the_next_node() -> TestResult {
    let (first, second) = (Node::start(&[]), Node::start(&[]));
    let proxy = Proxy::start(first.address).await;
    let url = second.url().replace("//", &format!("//{},", proxy.address));
    let client = redis::Client::open(&url)?;
    let mut con = client.get_multiplexed_async_connection().await?;
    let mut without_retries = redis::Client::open(url + "&retry_for=0")?.get_async_pubsub().await?;
    let mut pubsub = client.get_async_pubsub().await?;
    pubsub.subscribe(&["old", "older"]).await?;
    pubsub.unsubscribe(&[""; 0]).await?;
    pubsub.psubscribe("p*").await?;
    proxy.plan(Fault::LoseReply("news"));
    with_timeout(pubsub.subscribe(&["more", "news"])).await?;

    drop(first);
    with_timeout(pubsub.ping::<()>()).await?;
    con.ping().await?;
    for (channel, subscribers) in [("old", 0), ("older", 0), ("news", 1), ("p1", 1)] {
        assert_eq!(con.publish(channel, channel).await?, subscribers, "{channel}");
    }
    let channels = pubsub.on_message().take(2).map(|it| it.get_channel_name().to_owned());
    assert_eq!(with_timeout(channels.collect::<Vec<_>>()).await, ["news", "p1"]);
    assert!(with_timeout(without_retries.on_message().next()).await.is_none());
    Ok(())
}
