//! SCAN and XREAD as streams.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_client::commands::MemberScanOptions;
use cairn_client::commands::keys::ScanOptions;
use cairn_client::{Client, Cmd, Error};
use cairn_needs::needs;
use futures_util::TryStreamExt;

use crate::{Redis, wait_for_info};

#[needs(redis)]
#[tokio::test]
async fn scans_go_over_empty_pages_and_end_after_an_error() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    client.mset((0..300).map(|i| (i.to_string(), ""))).await?;
    let few = ScanOptions { pattern: Some(b"*77"), ..ScanOptions::default() };
    assert_eq!(client.scan_all(few).try_collect::<BTreeSet<_>>().await?.len(), 3);
    let all = MemberScanOptions::default();
    client.hset("h", (0..600).map(|i| (i.to_string(), ""))).await?;
    assert_eq!(client.hscan_all("h", all).try_collect::<BTreeSet<_>>().await?.len(), 600);
    let mut wrong = client.sscan_all("h", all);
    assert_eq!(wrong.next().await.unwrap().unwrap_err().code(), Some("WRONGTYPE"));
    assert!(wrong.next().await.is_none());
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn a_followed_stream_outlives_a_cancelled_read_and_its_connection() -> Result<(), Error> {
    let redis = Redis::start();
    let writer = redis.client().await;
    let add = || writer.xadd("s", [("f", "v")]);
    add().await?;
    let mut entries =
        Client::open(redis.options().failover()).await?.xread_follow("s", "$").await?;
    assert_eq!(add().await?, entries.next().await.unwrap()?.id);
    assert!(tokio::time::timeout(Duration::ZERO, entries.next()).await.is_err());
    wait_for_info(&writer, "blocked_clients:1").await;
    writer.call::<u64>(Cmd::new("CLIENT KILL TYPE normal")).await?;
    assert_eq!(add().await?, entries.next().await.unwrap()?.id);
    Ok(())
}
