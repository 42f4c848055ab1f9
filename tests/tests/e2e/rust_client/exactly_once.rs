//! The Rust client applies each write exactly once, despite lost requests and replies.

use cairn_client::{Cmd, Error, Script};
use cairn_tests::node::NodeOptions;
use cairn_tests::scratch::{Medium, Scratch};

use super::proxy::{Fault, Proxy};

#[tokio::test]
async fn a_write_whose_reply_is_lost_counts_once() -> Result<(), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let proxy = Proxy::start(node.address()).await;
    let client = proxy.connect("").await?.database(20);
    let incr = || client.pipeline().cmd(Cmd::new("INCR n"));

    proxy.plan(Fault::LoseRequest);
    assert_eq!(client.incr("n").await?, 1);
    proxy.plan(Fault::LoseReply(":2"));
    assert_eq!(client.incr("n").await?, 2);
    proxy.plan(Fault::LoseReply(":4"));
    let mixed = incr().cmd(Cmd::new("GET n")).cmd(Cmd::new("INCR n"));
    assert_eq!(mixed.query::<(i64, String, i64)>().await?, (3, "3".into(), 4));
    proxy.plan(Fault::LoseReply(":5"));
    assert_eq!(incr().query_atomically::<(i64,)>().await?, (5,));
    proxy.plan(Fault::LoseReply(":6"));
    let script = Script::new("return redis.call('INCR', KEYS[1])");
    assert_eq!(client.eval_script::<i64>(&script, ["n"], [""; 0]).await?, 6);
    for (fault, wanted) in [(Fault::LoseRequest, None), (Fault::LoseReply(":7"), Some((7,)))] {
        let watch = client.watching(["n"]).await?;
        proxy.plan(fault);
        assert_eq!(watch.commit::<(i64,)>(incr()).await?, wanted);
    }
    proxy.plan(Fault::LoseReply(":"));
    client.db_snapshot("only").await?;
    let mimic = "redis.call('INCR', KEYS[1]) return redis.error_reply('TOOLATE for a bid')";
    assert!(client.eval::<()>(mimic, ["n"], [""; 0]).await.is_err());

    let plain = proxy.connect("db=20&once=no").await?;
    proxy.plan(Fault::LoseReply(":9"));
    assert!(matches!(plain.incr("n").await, Err(Error::ConnectionLost(_))));
    assert_eq!(plain.incr("n").await?, 10);
    Ok(())
}

#[tokio::test]
async fn a_wrong_clock_fails_no_write() -> Result<(), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).start();
    let proxy = Proxy::start(node.address()).await;
    for digit in *b"19" {
        proxy.plan(Fault::Time(digit));
        assert_eq!(proxy.connect("").await?.incr([digit]).await?, 1);
        proxy.plan(Fault::Time(digit));
        let client = proxy.connect("").await?;
        let incr = || client.pipeline().cmd(Cmd::new("INCR").arg([digit]));
        assert_eq!(incr().query_atomically::<(i64,)>().await?, (2,));
        proxy.plan(Fault::Time(digit));
        for wanted in [None, Some((3,))] {
            assert_eq!(client.watching([[digit]]).await?.commit::<(i64,)>(incr()).await?, wanted);
        }
    }
    Ok(())
}
