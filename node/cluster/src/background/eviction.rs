//! Background eviction, and changes of the memory limit.

use std::sync::Arc;
use std::time::Duration;

use cairn_engine::{EvictingKeys, Victims, encode_memory};
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_host::{clock, entropy};
use cairn_protocol::command::CommandId;
use cairn_replica::batch::Submission;
use cairn_replica::eviction::push_evictions;
use cairn_replica::replica::Replica;
use cairn_replica::replica::node_memory::report::EvictionRequest;

use crate::routing::router::Router;
use crate::routing::shard_client::ShardClient;

/// Time budget per tick, as for active expiry.
const TIME_BUDGET: Duration = Duration::from_millis(25);
/// Bytes evicted per proposal of [`shrink`].
const SHRINK_BYTES: u64 = 1 << 20;
/// Evicts keys, as the policy allows, until the data fits `limit_bytes` or `at_most` has elapsed.
async fn shrink(client: &mut ShardClient<'_>, limit_bytes: u64, at_most: Option<Duration>) {
    let start = clock::now();
    while at_most.is_none_or(|most| start.elapsed() < most) {
        let victims = next_victims(client.replica(), limit_bytes);
        if !evict(client, &victims).await {
            return;
        }
    }
}

/// Returns false if nothing was evicted: the replica has stopped, or the keys are gone already.
async fn evict(client: &mut ShardClient<'_>, victims: &Victims) -> bool {
    if victims.is_empty() || client.is_lost() {
        return false;
    }
    client.replica().paging.note_eviction();
    push_evictions(&mut client.batch(), victims);
    client.run().await;
    client.batch().take_replies(&mut Vec::new()).evicted > 0
}

/// Evicts what the shard's nodes ask for, whenever this node leads it. Never returns.
pub async fn serve_requests(router: Arc<Router>, stats: Arc<Stats>) {
    let (replica, mut submission) = (router.replica(), Submission::new());
    loop {
        replica.eviction_requested().notified().await;
        let Some(memory) = replica.memory() else { continue };
        let pending = || memory.node.ledger().pending_eviction(replica.shard());
        let mut client = ShardClient::new(&router, 0, &stats, &mut submission);
        loop {
            if replica.paging.is_on() && pending().is_some() {
                // Without queued victims, the selection would read its samples under the lock.
                replica.queue_victims(1).await;
            }
            let Some(request) = pending().filter(|_| replica.leads()) else { break };
            replica.wait_for_engine().await;
            let victims = requested_victims(replica, request);
            if !evict(&mut client, &victims).await {
                break;
            }
            memory.node.ledger().record_eviction(replica.shard(), victims.bytes());
        }
    }
}

/// Keeps victims queued while a pool that is larger than memory evicts, so that writers do not wait
/// for the disk. Never returns.
pub async fn search_ahead(router: Arc<Router>) {
    let replica = router.replica();
    loop {
        replica.paging.evicted.notified().await;
        replica.queue_victims(usize::MAX).await;
    }
}

fn requested_victims(replica: &Replica, request: EvictionRequest) -> Victims {
    let (rules, engine) = (replica.eviction(), replica.read());
    let draw = (replica.wall_ms(), replica.executor().seed());
    let victims = match request.is_for_tenant {
        true => engine.choose_victims(rules, request.bytes, draw, &EvictingKeys::default()),
        false => engine.choose_shared_victims(rules, request.bytes, draw),
    };
    victims.unwrap_or_default()
}

/// Returns the next batch of keys to evict to meet `limit_bytes`.
fn next_victims(replica: &Replica, limit_bytes: u64) -> Victims {
    let rules = replica.eviction();
    let engine = replica.read();
    let bytes = engine.store().overflow_bytes(limit_bytes, 0).min(SHRINK_BYTES);
    if bytes == 0 || !rules.is_on() {
        return Victims::default();
    }
    let draw = (replica.wall_ms(), entropy::random_u64());
    engine.choose_victims(rules, bytes, draw, &EvictingKeys::default()).unwrap_or_default()
}

/// Evicts data above the limit, for example after a restart with a lower limit.
pub async fn evict_excess(client: &mut ShardClient<'_>) {
    let replica = client.replica();
    if replica.memory().is_some() || !replica.read().units().owns_all() {
        // The shard's nodes request its evictions.
        return;
    }
    let limit_bytes = replica.read().store().limit_bytes();
    shrink(client, limit_bytes, Some(TIME_BUDGET)).await;
}

/// Changes the memory limit. With an eviction policy, evicts down to a lower limit first, so that
/// writes keep succeeding.
pub async fn set_limit(client: &mut ShardClient<'_>, limit_bytes: u64) {
    shrink(client, limit_bytes, None).await;
    let spec = CommandId::InternalMemory.spec();
    client.batch().push_encoded(spec, |out| encode_memory(out, limit_bytes));
    client.run().await;
}
