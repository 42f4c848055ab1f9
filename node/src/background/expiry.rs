//! Proposes the reclaiming of keys whose time has passed, and of fields of hashes. Reads do not see them either way; this
//! gives their space back.

use std::time::Duration;

use cairn_engine::{Expired, PassedOver, encode_expire};
use cairn_protocol::command::CommandId;
use cairn_store::Db;

use crate::ops::clock;
use crate::ops::metrics::{Counter, Shard as Stats};
use crate::routing::client::ShardClient;

/// How often to look.
pub const EVERY: Duration = Duration::from_millis(100);
/// Keys and fields of one turn: some hundred microseconds under the lock.
const KEYS_AT_ONCE: usize = 128;
/// Keys that cannot be read and are passed over at one time: they stay, and are met again and again.
const UNREADABLE_AT_ONCE: u64 = 1024;
/// The part of [`EVERY`] that may be spent on it, as in Redis a quarter.
const AT_MOST: Duration = Duration::from_millis(25);

/// Reclaims, time after time.
#[derive(Debug, Default)]
pub struct Reclaimer {
    passed_over: PassedOver,
    has_told: bool,
}

impl Reclaimer {
    /// Reclaims what has expired, as far as there is time.
    pub async fn reclaim(&mut self, way: &mut ShardClient<'_>, stats: &Stats) {
        let start = clock::now();
        let mut unreadable = 0;
        while start.elapsed() < AT_MOST && unreadable < UNREADABLE_AT_ONCE {
            let expired = self.choose(way);
            unreadable += expired.unreadable;
            if !expired.has_more {
                // The next time begins at the start again.
                self.passed_over = PassedOver::default();
            }
            let is_in_vain = !expired.is_empty() && !run(way, &expired, stats).await;
            let is_refused = is_in_vain && (!expired.unlists || way.is_lost());
            if is_refused || !expired.has_more {
                break;
            }
        }
    }

    fn choose(&mut self, way: &ShardClient<'_>) -> Expired {
        let engine = way.replica().read();
        let now_ms = way.replica().wall_ms().max(engine.store().clock_ms());
        let expired = engine.expired(now_ms, &mut self.passed_over, KEYS_AT_ONCE);
        if let Some(damage) = expired.damage.as_ref().filter(|_| !self.has_told) {
            self.has_told = true;
            tracing::error!(
                "an expired key cannot be read and stays, the others are reclaimed: {damage}"
            );
        }
        expired
    }
}

/// Has the shard's clock set back where it is far ahead and nobody writes: whoever makes an entry looks
/// at the clock first, so one that does nothing will do.
pub async fn look_at_clock(way: &mut ShardClient<'_>) {
    if way.replica().is_clock_ahead() {
        propose_nothing(way).await;
    }
}

/// Has an entry made of what else there is to propose.
pub async fn propose_nothing(way: &mut ShardClient<'_>) {
    let spec = CommandId::InternalExpire.spec();
    way.batch().push_encoded(spec, |out| encode_expire(out, Db(0), []));
    way.run().await;
    way.batch().take_replies(&mut Vec::new());
}

/// Has them deleted. False when none was: the replica has stopped, or another leader's clock is behind,
/// and it is of no use to ask again.
async fn run(way: &mut ShardClient<'_>, expired: &Expired, stats: &Stats) -> bool {
    push_expired(way, expired);
    run_pushed(way, stats).await
}

/// Adds the operations that delete them.
pub(super) fn push_expired(way: &mut ShardClient<'_>, expired: &Expired) {
    let spec = CommandId::InternalExpire.spec();
    expired.encode(|encode| way.batch().push_encoded(spec, encode));
    let spec = CommandId::InternalExpireFields.spec();
    expired.encode_fields(|encode| way.batch().push_encoded(spec, encode));
}

/// Has the batch executed, and counts what has expired; false when nothing has.
pub(super) async fn run_pushed(way: &mut ShardClient<'_>, stats: &Stats) -> bool {
    way.run().await;
    let effects = way.batch().take_replies(&mut Vec::new());
    stats.count(Counter::expired_keys, effects.expired.into());
    stats.count(Counter::expired_subkeys, effects.expired_fields.into());
    effects.expired > 0 || effects.expired_fields > 0
}
