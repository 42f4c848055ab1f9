//! The Rust client's tenant management methods, and its use by a tenant.

use std::time::Duration;

use cairn_client::commands::tenants::TenantLimits;
use cairn_client::{Client, Cmd, Error};
use cairn_tests::cluster::Cluster;
use cairn_tests::node::NodeOptions;
use cairn_tests::ports;
use cairn_tests::scratch::{Medium, Scratch};

use super::{hosts, until};

fn code<T>(outcome: Result<T, Error>) -> String {
    outcome.err().expect("a refusal").code().expect("the server's").to_owned()
}

#[tokio::test]
async fn an_operator_manages_a_tenant() -> Result<(), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(&scratch.path().join("node")).unauthenticated().start();
    let operator = Client::connect(format!("redis://{}/3", node.address())).await?;
    let limits = TenantLimits {
        max_bytes: Some(5 << 20),
        policy: Some("allkeys-lru"),
        connections: Some(20),
        ops: Some(3000),
        cpu: Some(Duration::from_millis(900)),
        time_limit: Some(Duration::from_secs(9)),
        keep: Some(2),
        branches: Some(3),
    };
    let first = operator.tenant_create("acme", limits).await?;
    assert_eq!(first.url, format!("redis://acme:{}@{}", first.token, node.address()));
    assert!(first.warning.is_some() && !format!("{first:?}").contains(&first.token));
    assert_eq!(code(operator.tenant_create("acme", limits).await), "TENANTEXISTS");
    assert_eq!(operator.tenant_list(0).await?, (0, vec!["acme".to_owned()]));

    let acme = Client::connect(&first.url).await?;
    acme.set("plan", "A").await?;
    assert_eq!(operator.database(&*first.database).get("plan").await?, Some(b"A".to_vec()));
    operator.tenant_set("acme", TenantLimits { keep: Some(4), ..Default::default() }).await?;
    let it = acme.tenant_info("acme").await?;
    assert_eq!(
        (it.max_bytes, &*it.policy, it.keep, it.branches_max),
        (5 << 20, "allkeys-lru", 4, 3)
    );
    assert_eq!(
        [it.connections_max, it.ops_max, it.cpu_ms_max, it.time_limit_ms],
        [20, 3000, 900, 9000]
    );
    assert!(it.keys == 1 && it.operations > 0 && !it.is_suspended, "{it:?}");

    operator.tenant_suspend("acme").await?;
    assert!(operator.tenant_info("acme").await?.is_suspended);
    operator.tenant_resume("acme").await?;
    let second = operator.tenant_renew("acme", true).await?;
    Client::connect(&first.url).await?;
    Client::connect(operator.tenant_renew("acme", false).await?.url).await?;
    assert_eq!(code(Client::connect(&second.url).await), "WRONGPASS");
    assert!(operator.tenant_delete("acme").await? && !operator.tenant_delete("acme").await?);
    assert_eq!(code(operator.tenant_info("acme").await), "NOSUCHTENANT");
    Ok(())
}

#[tokio::test]
#[ignore = "slow"]
async fn a_tenant_has_routes_branches_artifacts_a_cache_and_failover() -> Result<(), Error> {
    let scratch = Scratch::new(Medium::Memory);
    let (mut cluster, direct) = (Cluster::plan(scratch.path()).unauthenticated(), ports::claim(3));
    for at in 0..3 {
        cluster.set_for(at.into(), "direct-port", &(direct + at).to_string());
    }
    let mut cluster = cluster.started();
    let operator = Client::connect(format!("redis://{}", hosts(&cluster, 0))).await?;
    let limits = TenantLimits { time_limit: Some(Duration::ZERO), ..Default::default() };
    // A new cluster may still be negotiating its engine version, and an attempt's outcome may be
    // unknown.
    until(async || {
        let made = operator.tenant_create("acme", limits).await;
        Ok(made.err().is_none_or(|error| error.code() == Some("TENANTEXISTS")))
    })
    .await;
    let url = operator.tenant_renew("acme", false).await?.url;
    let acme = Client::connect(format!("{url}?route=leader")).await?;

    acme.set("plan", "A").await?;
    acme.db_snapshot("before").await?;
    let cache = acme.open_cache(1 << 20).await?;
    assert_eq!(cache.get("plan").await?, Some(b"A".to_vec()));
    let branch = acme.new_named_branch("run", None).await?;
    acme.database("/run").set("plan", "B").await?;
    acme.db_merge(branch.database_id(), Default::default()).await?;
    until(async || Ok(cache.get("plan").await? == Some(b"B".to_vec()))).await;
    acme.put_artifact("model", 7, &b"weights"[..]).await?;

    cluster.kill9(0);
    assert_eq!(acme.call::<u64>(Cmd::new("INCR runs")).await?, 1);
    assert_eq!(acme.open_snapshot("before").await?.get("plan").await?, Some(b"A".to_vec()));
    let model = acme.artifact("model").await?.expect("it was put");
    assert_eq!(model.read_at(0, 7).await?, b"weights");
    Ok(())
}
