//! Failover between the servers listed in one URL.

use cairn_client::{Client, Cmd, Error};
use cairn_needs::needs;

use crate::Redis;

#[needs(redis)]
#[tokio::test]
async fn writes_fail_over_from_a_replica_to_its_master() -> Result<(), Error> {
    let (replica, master) = (Redis::start(), Redis::start());
    let at_master = master.client().await;
    let follow = Cmd::new("REPLICAOF").args(master.address.split(':'));
    replica.client().await.call::<()>(follow).await?;
    let url = format!("redis://:secret@{},{}/2", replica.address, master.address);
    let connect = || Client::connect(&url);

    assert_eq!(connect().await?.incr("n").await?, 1);
    connect().await?.pipeline().cmd(Cmd::new("INCR n")).execute().await?;
    connect().await?.pipeline().cmd(Cmd::new("INCR n")).execute_atomically().await?;
    assert_eq!(at_master.incr("n").await?, 4);
    at_master.rpush("jobs", ["one"]).await?;
    assert!(connect().await?.blpop(["jobs"], None).await?.is_some());
    assert!(matches!(connect().await?.watch(["n"]).await, Err(Error::Usage(_))));
    assert!(matches!(Client::connect(url + "?route=leader").await, Err(Error::Usage(_))));
    Ok(())
}
