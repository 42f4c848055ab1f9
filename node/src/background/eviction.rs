//! Gives up keys where there is more content than the limit admits, and changes the limit.

use std::time::Duration;

use cairn_engine::{Going, Victims, encode_memory};
use cairn_protocol::command::CommandId;

use crate::ops::{clock, entropy};
use crate::routing::client::ShardClient;
use crate::shard::eviction::push_evictions;
use crate::shard::replica::Replica;

/// How long the house-keeping may evict between two ticks: as for expired keys.
const AT_MOST: Duration = Duration::from_millis(25);
/// Content that one proposal of [`shrink`] gives up.
const SHRINK_BYTES: u64 = 1 << 20;
/// Gives up keys until the content is what `limit_bytes` admits, as far as the policy allows, for
/// `at_most` so long.
async fn shrink(way: &mut ShardClient<'_>, limit_bytes: u64, at_most: Option<Duration>) {
    let start = clock::now();
    while at_most.is_none_or(|most| start.elapsed() < most) {
        let victims = too_much(way.replica(), limit_bytes);
        if victims.is_empty() || way.is_lost() {
            return;
        }
        push_evictions(&mut way.batch(), &victims);
        way.run().await;
        let effects = way.batch().take_replies(&mut Vec::new());
        if effects.evicted == 0 {
            // The replica has stopped, or they went another way.
            return;
        }
    }
}

/// Keys that have to go under that limit, a part of them at a time.
fn too_much(replica: &Replica, limit_bytes: u64) -> Victims {
    let rules = replica.eviction();
    let engine = replica.read();
    let bytes = engine.store().overflow_bytes(limit_bytes, 0).min(SHRINK_BYTES);
    if bytes == 0 || !rules.is_on() {
        return Victims::default();
    }
    let draw = (replica.wall_ms(), entropy::random_u64());
    engine.choose_victims(rules, bytes, draw, &Going::default()).unwrap_or_default()
}

/// House-keeping: gives up what is above the limit, as after a start with a lower one.
pub async fn relieve(way: &mut ShardClient<'_>) {
    let limit_bytes = way.replica().read().store().limit_bytes();
    shrink(way, limit_bytes, Some(AT_MOST)).await;
}

/// Changes the memory limit. Under an evicting policy what is too much for a lower one goes first,
/// so that writes find room meanwhile and afterwards.
pub async fn set_limit(way: &mut ShardClient<'_>, limit_bytes: u64) {
    shrink(way, limit_bytes, None).await;
    let spec = CommandId::InternalMemory.spec();
    way.batch().push_encoded(spec, |out| encode_memory(out, limit_bytes));
    way.run().await;
}
