//! Client-side caching.

use std::time::Duration;

use cairn_client::{Cache, Client, Cmd, Error};
use cairn_needs::needs;
use tokio::time::sleep;

use crate::Redis;

async fn wait_for_value(cache: &Cache, wanted: Option<&[u8]>) {
    for _ in 0..1000 {
        if cache.get("k").await.unwrap().as_deref() == wanted {
            return;
        }
        sleep(Duration::from_millis(10)).await;
    }
    panic!("the cache never holds {wanted:?}");
}

#[needs(redis)]
#[tokio::test]
async fn replies_are_cached_until_invalidation_or_disconnect() -> Result<(), Error> {
    let redis = Redis::start();
    let writer = redis.client().await;
    let cache = Client::open(redis.options().failover()).await?.open_cache(1 << 20).await?;
    assert_eq!((cache.get("k").await?, cache.get("k").await?), (None, None));
    cache.forget("k").await;
    cache.get("k").await?;
    assert!(writer.info(Some("commandstats")).await?.contains("cmdstat_get:calls=2,"));
    assert!(matches!(cache.call::<i64>(Cmd::new("TTL k")).await, Err(Error::Usage(_))));

    writer.set("k", "1").await?;
    wait_for_value(&cache, Some(b"1")).await;
    writer.call::<u64>(Cmd::new("CLIENT KILL TYPE normal")).await?;
    writer.set("k", "2").await?;
    wait_for_value(&cache, Some(b"2")).await;
    writer.call::<()>(Cmd::new("FLUSHALL")).await?;
    wait_for_value(&cache, None).await;
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn a_cache_reflects_the_writes_of_its_client() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    let cache = client.open_cache(1 << 20).await?;
    let undeclared = || Cmd::new("EVAL").args(["return redis.call('RPUSH', 'k', 'x')", "0"]);
    let length = || cache.call::<u64>(Cmd::new("LLEN k"));
    // Each round is a race between a write's reply and its invalidation.
    for _ in 0..100 {
        client.clone().call::<u64>(Cmd::new("RPUSH k a b c")).await?;
        assert_eq!(length().await?, 3);
        client.call::<u64>(undeclared()).await?;
        assert_eq!(length().await?, 4);
        client.pipeline().cmd(Cmd::new("LTRIM k 0 1")).execute_atomically().await?;
        assert_eq!(length().await?, 2);
        client.blpop(["k"], None).await?;
        assert_eq!(length().await?, 1);
        client.call::<()>(Cmd::new("FLUSHDB")).await?;
        assert_eq!(length().await?, 0);
    }
    cache.get("untouched").await?;
    client.set("k", "1").await?;
    cache.get("untouched").await?;
    assert!(client.info(Some("commandstats")).await?.contains("cmdstat_get:calls=1,"));
    Ok(())
}
