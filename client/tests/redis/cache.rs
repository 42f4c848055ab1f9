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
