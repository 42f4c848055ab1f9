//! Sums a tenant's usage over all nodes. Each node counts only its own clients.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use cairn_client::{Client, Cmd, Error, Options, Pairs, Value};
use tokio::net::lookup_host;
use tokio::task::JoinSet;

use crate::base::Outcome;
use crate::base::json::{Json, items, json, reply_to_json};
use crate::base::terminal::warn;

const PER_NODE_FIELDS: [&str; 8] = [
    "buffer_bytes",
    "connections",
    "operations",
    "cpu_us",
    "bytes_in",
    "bytes_out",
    "refusals",
    "throttled_ms",
];

/// Sums CAIRN.TENANT INFO over all reachable nodes, and reports their number in `nodes_counted`.
pub async fn total_usage(client: &Client, options: &Options, name: &str) -> Outcome<Json> {
    let (run_id, mut sum) = account(client, name).await?;
    let members = members(client).await;
    let mut queries = JoinSet::new();
    for address in addresses(options, &members).await {
        let (mut one, name) = (options.clone(), name.to_owned());
        (one.address, one.other_addresses) = (address.clone(), Vec::new());
        (one.retry_for, one.silence_timeout, one.route_to_leaders) = (None, None, false);
        one.reply_timeout = Some(one.connect_timeout);
        let query = async move { account(&Client::open(one).await?, &name).await };
        queries.spawn(async move { (address, query.await) });
    }
    // Deduplicate by run id, since a node may have several addresses.
    let mut others = BTreeMap::new();
    for (address, outcome) in queries.join_all().await {
        match outcome {
            Ok((run_id, account)) => drop(others.insert(run_id, account)),
            Err(error) => warn(&format!("cannot get usage from {address}: {error}")),
        }
    }
    others.remove(&run_id);
    others.values().for_each(|account| add(&mut sum, account));
    // The stored totals include nodes that are down, but lack the others' last seconds.
    for field in PER_NODE_FIELDS {
        let total_field = format!("total_{field}");
        if let Some(stored) = sum[&total_field].as_u64() {
            sum[field] = json!(stored.max(sum[field].as_u64().unwrap_or(0)));
            sum[&total_field] = sum[field].clone();
        }
    }
    let (counted, all) = (1 + others.len(), members.len());
    if counted < all {
        warn(&format!("the totals cover {counted} of {all} nodes; --url can name them all"));
    }
    sum["nodes_counted"] = json!(counted);
    Ok(sum)
}

fn add(sum: &mut Json, account: &Json) {
    for field in PER_NODE_FIELDS {
        let [so_far, more] = [&sum[field], &account[field]].map(|it| it.as_u64().unwrap_or(0));
        sum[field] = json!(so_far.saturating_add(more));
    }
    if sum["at_limit"] == "" {
        sum["at_limit"] = account["at_limit"].clone();
    }
}

/// Returns a node's `run_id` and the tenant's usage there.
async fn account(client: &Client, name: &str) -> Result<(Option<String>, Json), Error> {
    let both =
        client.pipeline().cmd(Cmd::new("INFO server")).cmd(Cmd::new("CAIRN.TENANT INFO").arg(name));
    let (info, Pairs(fields)): (String, Pairs<Value, Value>) = both.query().await?;
    let run_id = info.lines().find_map(|line| line.strip_prefix("run_id:"));
    Ok((run_id.map(str::to_owned), reply_to_json(&Value::Map(fields))))
}

/// Returns the addresses that the nodes advertise. Empty when logged in as a tenant.
async fn members(client: &Client) -> Vec<String> {
    let status = client.call::<String>(Cmd::new("CAIRN.CLUSTER STATUS")).await.unwrap_or_default();
    let status: Json = serde_json::from_str(&status).unwrap_or_default();
    items(&status["nodes"])
        .iter()
        .filter_map(|it| it["address"].as_str().map(str::to_owned))
        .collect()
}

/// Returns the node addresses to which it is safe to send the password. The advertised addresses
/// (`members`) are included only if the user connected to one of them; otherwise the user may be
/// behind a tunnel, where they could reach unrelated servers. With TLS, only the hosts that the
/// user named are trusted.
async fn addresses(options: &Options, members: &[String]) -> BTreeSet<String> {
    let mut all = options.other_addresses.clone();
    all.push(options.address.clone());
    if options.tls.is_none() && !resolved(members).await.is_disjoint(&resolved(&all).await) {
        all.extend_from_slice(members);
    }
    // If there is only one address, the caller has already queried that node.
    let all = BTreeSet::from_iter(all);
    if all.len() > 1 { all } else { BTreeSet::new() }
}

async fn resolved(addresses: &[String]) -> BTreeSet<SocketAddr> {
    let mut found = BTreeSet::new();
    for address in addresses {
        found.extend(lookup_host(address.as_str()).await.into_iter().flatten());
    }
    found
}
