//! Blocking commands.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client::commands::lists::End;
use cairn_client::commands::zsets::ZEnd;
use cairn_client::{Client, Cmd, Error, List};
use cairn_needs::needs;

use crate::{Redis, wait_for_info};

const BRIEF: Option<Duration> = Some(Duration::from_millis(10));

#[needs(redis)]
#[tokio::test]
async fn each_command_pops_or_times_out() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    let text = |text: &str| text.as_bytes().to_vec();
    client.rpush("l", ["a", "b", "c", "d", "e", "f"]).await?;
    assert_eq!(client.blpop(["none", "l"], None).await?, Some((text("l"), text("a"))));
    assert_eq!(client.brpop(["none", "l"], BRIEF).await?, Some((text("l"), text("f"))));
    let popped = client.blmpop(["none", "l"], End::Right, 2, None).await?;
    assert_eq!(popped, Some((text("l"), vec![text("e"), text("d")])));
    assert_eq!(client.blmove("l", "m", End::Left, End::Right, None).await?, Some(text("b")));
    client.zadd("z", [(1.0, "a"), (2.5, "b"), (3.0, "c"), (f64::INFINITY, "d")]).await?;
    assert_eq!(client.bzpop_min(["none", "z"], None).await?, Some((text("z"), (text("a"), 1.0))));
    let highest = client.bzpop_max(["z"], BRIEF).await?;
    assert_eq!(highest, Some((text("z"), (text("d"), f64::INFINITY))));
    let popped = client.bzmpop(["none", "z"], ZEnd::Min, 5, None).await?;
    assert_eq!(popped, Some((text("z"), vec![(text("b"), 2.5), (text("c"), 3.0)])));

    assert_eq!(client.blpop(["none"], BRIEF).await?, None);
    assert_eq!(client.blpop(["none"], Some(Duration::ZERO)).await?, None);
    assert_eq!(client.brpop(["none"], BRIEF).await?, None);
    assert_eq!(client.blmpop(["none"], End::Left, 1, BRIEF).await?, None);
    assert_eq!(client.blmove("none", "m", End::Left, End::Left, BRIEF).await?, None);
    assert_eq!(client.bzpop_min(["none"], BRIEF).await?, None);
    assert_eq!(client.bzpop_max(["none"], BRIEF).await?, None);
    assert_eq!(client.bzmpop(["none"], ZEnd::Max, 1, BRIEF).await?, None);
    let read = Cmd::new("XREAD BLOCK 10 STREAMS none $");
    assert!(client.call_blocking::<Option<List<()>>>(read).await?.is_none());
    client.set("s", "x").await?;
    assert_eq!(client.blpop(["s"], None).await.unwrap_err().code(), Some("WRONGTYPE"));
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn blocking_uses_pooled_dedicated_connections() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    for round in 0..3 {
        let waiting: Vec<_> = (0..5)
            .map(|_| {
                let client = client.clone();
                tokio::spawn(async move { client.blpop(["queue"], None).await })
            })
            .collect();
        wait_for_info(&client, "blocked_clients:5").await;
        client.rpush("queue", (0..5).map(|i| format!("{round}-{i}"))).await?;
        for waiting in waiting {
            assert!(waiting.await.unwrap()?.is_some());
        }
    }
    wait_for_info(&client, "connected_clients:6").await;
    wait_for_info(&client, "total_connections_received:6").await;
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn cancellation_unblocks_on_the_server() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    for _ in 0..3 {
        let waiting = tokio::spawn({
            let client = client.clone();
            async move { client.blpop(["queue"], None).await }
        });
        wait_for_info(&client, "blocked_clients:1").await;
        waiting.abort();
        wait_for_info(&client, "blocked_clients:0").await;
    }
    client.rpush("queue", ["a"]).await?;
    assert_eq!(client.llen("queue").await?, 1);
    assert!(client.blpop(["queue"], None).await?.is_some());
    // The cancelled request's connection was reused, so no third one was opened.
    wait_for_info(&client, "total_connections_received:2").await;
    Ok(())
}

/// Cancels pops at every stage: before sending, while blocked, and with an element in transit.
#[needs(redis)]
#[tokio::test]
async fn cancellation_loses_no_elements() -> Result<(), Error> {
    const ELEMENTS: usize = 2000;
    let redis = Redis::start();
    let client = redis.client().await;
    let pushing = tokio::spawn({
        let client = client.clone();
        async move {
            for element in 0..ELEMENTS {
                client.rpush("queue", [element.to_string()]).await?;
                if element % 8 == 0 {
                    tokio::time::sleep(Duration::from_micros(300)).await;
                }
            }
            Ok::<_, Error>(())
        }
    });
    let (mut taken, mut given_up) = (Vec::new(), 0);
    while !pushing.is_finished() {
        let patience = Duration::from_micros(given_up * 37 % 900);
        tokio::select! {
            // Poll the timer first, so that it wins even when the element has arrived.
            biased;
            () = tokio::time::sleep(patience) => given_up += 1,
            popped = client.blpop(["queue"], None) => taken.extend(popped?),
        }
    }
    pushing.await.unwrap()?;
    assert!(given_up > 10, "only {given_up} waits were given up");
    // Some elements may not have been put back yet.
    while taken.len() < ELEMENTS {
        let rest = client.blpop(["queue"], Some(Duration::from_secs(10))).await?;
        taken.push(rest.unwrap_or_else(|| panic!("{} of {ELEMENTS} were found", taken.len())));
    }
    let different: BTreeSet<_> = taken.iter().map(|(_, element)| element).collect();
    assert_eq!(different.len(), ELEMENTS, "some came twice");
    assert_eq!(client.llen("queue").await?, 0);
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn server_loss_fails_the_pop_then_fails_over() -> Result<(), Error> {
    let (first, second) = (Redis::start(), Redis::start());
    let other = second.client().await;
    first.client().await;
    let client = Client::open(first.options().or_at(&second.address)).await?;
    let waiting = tokio::spawn({
        let client = client.clone();
        async move { client.blpop(["queue"], None).await }
    });
    wait_for_info(&client, "blocked_clients:1").await;
    drop(first);
    let error = waiting.await.unwrap().unwrap_err();
    assert!(matches!(error, Error::ConnectionLost(_)), "{error}");
    other.rpush("queue", ["a"]).await?;
    assert!(client.blpop(["queue"], None).await?.is_some());
    Ok(())
}
