//! Typed pipelines and transactions.

use cairn_client::{Cmd, Error};
use cairn_needs::needs;

use crate::Redis;

#[needs(redis)]
#[tokio::test]
async fn replies_have_types_and_misuse_executes_nothing() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    let both = client.pipeline().cmd(Cmd::new("INCR n")).cmd(Cmd::new("GET n"));
    assert!(matches!(both.clone().query::<(i64,)>().await, Err(Error::Usage(_))));
    assert!(matches!(client.database(5).incr("n").await, Err(Error::Usage(_))));
    assert_eq!(both.clone().query::<(i64, String)>().await?, (1, "1".into()));
    assert_eq!(both.clone().query_atomically::<Vec<f64>>().await?, [2.0, 2.0]);
    let failed = both.cmd(Cmd::new("LLEN n")).query::<()>().await;
    assert_eq!(failed.unwrap_err().code(), Some("WRONGTYPE"));
    Ok(())
}

#[needs(redis)]
#[tokio::test]
async fn a_watch_guards_its_own_transaction() -> Result<(), Error> {
    let redis = Redis::start();
    let client = redis.client().await;
    let incr = || client.pipeline().cmd(Cmd::new("INCR n"));
    let (first, second) = (client.watching(["n"]).await?, client.watching(["n"]).await?);
    assert_eq!(first.read::<Option<String>>(Cmd::new("GET n")).await?, None);
    assert_eq!(first.commit(incr()).await?, Some((1_i64,)));
    assert_eq!(second.commit::<()>(incr()).await?, None);

    let lost = client.watching(["n"]).await?;
    client.call::<u64>(Cmd::new("CLIENT KILL TYPE normal")).await?;
    assert!(lost.read::<String>(Cmd::new("GET n")).await.is_err());
    assert_eq!(lost.commit::<()>(incr()).await?, None);
    assert_eq!(client.incr("n").await?, 2);
    Ok(())
}
