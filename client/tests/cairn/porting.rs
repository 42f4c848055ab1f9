//! The same source, compiled against redis-rs and against this crate, gives the same results.

use cairn_client::redis::aio::{ConnectionManager, ConnectionManagerConfig};
use cairn_client::redis::{self, AsyncTypedCommands, ErrorKind};

use crate::{Node, TestResult, with_timeout};

/// redis-rs without its default timeouts, which a loaded machine would exceed.
mod untimed {
    pub use redis::*;

    pub struct Client(redis::Client);

    impl Client {
        pub fn open(url: &str) -> RedisResult<Self> {
            redis::Client::open(url).map(Self)
        }

        pub async fn get_multiplexed_async_connection(
            &self,
        ) -> RedisResult<aio::MultiplexedConnection> {
            let config = AsyncConnectionConfig::new()
                .set_response_timeout(None)
                .set_connection_timeout(None);
            self.0.get_multiplexed_async_connection_with_config(&config).await
        }

        pub async fn get_async_pubsub(&self) -> RedisResult<aio::PubSub> {
            self.0.get_async_pubsub().await
        }
    }
}

/// Runs a program with both libraries and both protocols, and returns its log.
macro_rules! compare {
    ($source:literal) => {{
        mod original {
            use super::untimed as redis;
            include!($source);
        }
        mod ported {
            use cairn_client::redis;
            include!($source);
        }
        let (node, mut log) = (Node::start(&[]), Vec::new());
        for url in [node.url(), node.url() + "&protocol=resp3"] {
            log = with_timeout(ported::run(&url)).await?;
            let wanted = with_timeout(original::run(&url)).await?;
            log.iter().zip(&wanted).for_each(|(got, wanted)| assert_eq!(got, wanted, "{url}"));
            assert_eq!(log.len(), wanted.len());
        }
        log
    }};
}

#[tokio::test]
async fn a_service_is_ported_with_one_import() -> TestResult {
    let wanted = "ada logs in: true; bob logs in: false; bought; bought; sold out; slow down; \
        shipped tea; shipped tea; [(\"ada\", Cents(900))]; deleted 6 keys";
    assert_eq!(compare!("../../examples/shop/service.rs").join("; "), wanted);
    Ok(())
}

#[tokio::test]
async fn replies_and_errors_are_those_of_redis_rs() -> TestResult {
    let log = compare!("everyday_calls.rs");
    assert!(log.iter().any(|line| line.ends_with("Ok(500)")), "the scan is incomplete");
    Ok(())
}

#[tokio::test]
async fn connection_failures_have_the_kinds_of_redis_rs() -> TestResult {
    assert_eq!(redis::Client::open("nowhere").unwrap_err().kind(), ErrorKind::InvalidClientConfig);
    let node = Node::start(&["--requirepass", "right"]);
    let client = |login| redis::Client::open(node.url().replace("//", login));
    let refused = ConnectionManager::new(client("//:wrong@")?).await.unwrap_err();
    assert_eq!(refused.kind(), ErrorKind::AuthenticationFailed);
    let absent = redis::Client::open(format!("unix://{}/absent", node.dir.path().display()))?;
    assert!(ConnectionManager::new(absent).await.unwrap_err().is_connection_refusal());

    let timeout = Some(std::time::Duration::from_millis(10));
    let config = ConnectionManagerConfig::new().set_response_timeout(timeout);
    let mut con = ConnectionManager::new_with_config(client("//:right@")?, config).await?;
    assert!(with_timeout(con.blpop("empty", 0.0)).await.unwrap_err().is_timeout());
    for name in ["SUBSCRIBE", "HELLO", "AUTH", "MONITOR"] {
        let error = redis::cmd(name).arg(3).exec_async(&mut con).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Client, "{name}");
    }
    Ok(())
}

#[tokio::test]
async fn both_interfaces_work_on_one_connection() -> TestResult {
    let node = Node::start(&[]);
    let mut con = redis::Client::open(node.url() + "&db=ada")?.get_connection_manager().await?;
    con.set("n", 1).await?;
    let branch = con.native().new_branch(None).await?;
    ConnectionManager::from(branch.clone()).incr("n", 6).await?;
    assert_eq!(con.get_int("n").await?, Some(1));
    con.native().db_merge(branch.database_id(), Default::default()).await?;
    assert_eq!(con.native().call::<i64>(cairn_client::Cmd::new("GET").arg("n")).await?, 7);
    Ok(())
}

#[tokio::test]
async fn a_blocked_clone_does_not_delay_the_others() -> TestResult {
    let node = Node::start(&[]);
    let mut con = redis::Client::open(node.url())?.get_connection_manager().await?;
    let mut worker = con.clone();
    let both = async { tokio::join!(biased; worker.blpop("jobs", 0.0), con.rpush("jobs", 1)) };
    assert_eq!(with_timeout(both).await, (Ok(Some(["jobs".into(), "1".into()])), Ok(1)));
    Ok(())
}
