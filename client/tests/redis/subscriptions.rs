//! Pub/sub.

use std::time::Duration;

use cairn_client::{Client, Cmd, Error, Event, Message, Subscription, Value};
use cairn_needs::needs;
use futures_core::Stream;
use tokio::time::timeout;

use crate::Redis;

/// Returns the next event, or panics on timeout.
async fn next(subscription: &mut Subscription) -> Event {
    let next = timeout(Duration::from_secs(30), subscription.next()).await;
    next.expect("an event comes").expect("the stream goes on").expect("no error")
}

fn message(channel: &str, payload: &str) -> Event {
    let (channel, payload) = (channel.into(), payload.into());
    Event::Message(Message { channel, pattern: None, payload })
}

/// Kills all subscriber connections.
async fn kill_subscribers(client: &Client) -> Result<(), Error> {
    let cut: u64 = client.call(Cmd::new("CLIENT KILL TYPE pubsub")).await?;
    assert_eq!(cut, 1);
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn messages_come_in_order_until_the_subscription_is_dropped() -> Result<(), Error> {
    fn is_stream(_: &impl Stream<Item = Result<Event, Error>>) {}
    let redis = Redis::start();
    let client = redis.client().await;
    let mut news = client.subscribe(["news", "sport"]).await?;
    let mut all = client.psubscribe(["n*", "none"]).await?;
    let mut shard = client.ssubscribe(["news"]).await?;
    is_stream(&news);
    for i in 0..1000 {
        let channel = if i % 3 == 0 { "sport" } else { "news" };
        assert_eq!(client.publish(channel, i.to_string()).await?, if i % 3 == 0 { 1 } else { 2 });
    }
    assert_eq!(client.spublish("news", "apart").await?, 1);
    for i in 0..1000 {
        let channel = if i % 3 == 0 { "sport" } else { "news" };
        assert_eq!(next(&mut news).await, message(channel, &i.to_string()));
        if i % 3 != 0 {
            let Event::Message(message) = next(&mut all).await else { panic!("a gap") };
            assert_eq!(
                (message.pattern, message.payload),
                (Some(b"n*".into()), i.to_string().into())
            );
        }
    }
    assert_eq!(next(&mut shard).await, message("news", "apart"));

    drop(news);
    let listeners = async || client.call::<(String, u64)>(Cmd::new("PUBSUB NUMSUB sport")).await;
    while listeners().await?.1 > 0 {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn a_lost_connection_is_a_gap() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    let mut news = client.subscribe(["news"]).await?;
    for round in ["first", "second"] {
        client.publish("news", round).await?;
        assert_eq!(next(&mut news).await, message("news", round));
        kill_subscribers(&client).await?;
        assert_eq!(next(&mut news).await, Event::Gap);
    }
    assert_eq!(client.publish("news", "last").await?, 1);
    assert_eq!(next(&mut news).await, message("news", "last"));
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn a_subscription_moves_to_another_node() -> Result<(), Error> {
    let (first, second) = (Redis::start(), Redis::start());
    let other = second.client().await;
    first.client().await;
    let client = Client::open(first.options().or_at(&second.address)).await?;
    let mut news = client.subscribe(["news"]).await?;
    drop(first);
    assert_eq!(next(&mut news).await, Event::Gap);
    assert_eq!(other.publish("news", "hello").await?, 1);
    assert_eq!(next(&mut news).await, message("news", "hello"));
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn a_permanent_error_ends_the_stream() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    let nothing = client.subscribe([""; 0]).await;
    assert_eq!(nothing.unwrap_err().code(), Some("ERR"));
    let mut news = client.subscribe(["news"]).await?;
    client.call::<()>(Cmd::new("CONFIG SET requirepass changed")).await?;
    kill_subscribers(&client).await?;
    let error = news.next().await.expect("a reason").unwrap_err();
    assert_eq!(error.code(), Some("WRONGPASS"));
    assert!(news.next().await.is_none());
    Ok(())
}

/// Unread messages are buffered by the server, up to its limit, and not by the client.
#[needs(redis)]
#[tokio::test]
async fn a_slow_reader_gets_a_gap() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    let limit = Cmd::new("CONFIG SET client-output-buffer-limit").arg("pubsub 1mb 0 0");
    client.call::<()>(limit).await?;
    let mut news = client.subscribe(["news"]).await?;
    let payload = "x".repeat(100_000);
    let mut published = 0;
    while client.publish("news", &payload).await? == 1 {
        published += 1;
        assert!(published < 2000, "200 MB wait somewhere");
    }
    let mut received = 0;
    while next(&mut news).await != Event::Gap {
        received += 1;
    }
    assert!((1..=published).contains(&received), "{received} of {published}");
    // Messages published since resubscribing are delivered, which includes this one.
    client.call::<Value>(Cmd::new("PUBLISH news last")).await?;
    while next(&mut news).await != message("news", "last") {}
    Ok(())
}
