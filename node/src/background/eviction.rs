//! Background eviction, and changes of the memory limit.

use std::time::Duration;

use cairn_engine::{EvictingKeys, Victims, encode_memory};
use cairn_protocol::command::CommandId;

use crate::ops::{clock, entropy};
use crate::routing::shard_client::ShardClient;
use crate::shard::eviction::push_evictions;
use crate::shard::replica::Replica;

/// Time budget per tick, as for active expiry.
const TIME_BUDGET: Duration = Duration::from_millis(25);
/// Bytes evicted per proposal of [`shrink`].
const SHRINK_BYTES: u64 = 1 << 20;
/// Evicts keys, as the policy allows, until the data fits `limit_bytes` or `at_most` has elapsed.
async fn shrink(client: &mut ShardClient<'_>, limit_bytes: u64, at_most: Option<Duration>) {
    let start = clock::now();
    while at_most.is_none_or(|most| start.elapsed() < most) {
        let victims = next_victims(client.replica(), limit_bytes);
        if victims.is_empty() || client.is_lost() {
            return;
        }
        push_evictions(&mut client.batch(), &victims);
        client.run().await;
        let effects = client.batch().take_replies(&mut Vec::new());
        if effects.evicted == 0 {
            // The replica has stopped, or the keys were already deleted.
            return;
        }
    }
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
    let limit_bytes = client.replica().read().store().limit_bytes();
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
