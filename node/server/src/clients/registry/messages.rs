//! Push messages to a client, and their output buffer limits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use cairn_config::{OutputLimit, OutputLimits};
use cairn_protocol::cluster::pubsub::SubscriptionKind;

use super::{Class, Client, EndpointType};
use crate::clients::outbox::{Message, PutOutcome};
use crate::clients::wake_list::WakeList;

impl Client {
    /// Records the number of channel, pattern or shard channel subscriptions.
    pub fn note_subscriptions(&self, subject: SubscriptionKind, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.subscriptions[subject as usize].store(count, Ordering::Relaxed);
    }

    /// Records the tracking mode. `redirect` is the invalidation target, 0 for the client itself,
    /// or `None` if tracking is off.
    pub fn note_tracking(&self, redirect: Option<u64>, is_bcast: bool) {
        self.redirect.store(redirect.map_or(-1, |id| id as i64), Ordering::Relaxed);
        self.is_bcast.store(is_bcast, Ordering::Relaxed);
        self.is_redirect_broken.store(false, Ordering::Relaxed);
    }

    /// Records that the redirect target has disconnected.
    pub fn note_broken_redirect(&self) {
        self.is_redirect_broken.store(true, Ordering::Relaxed);
    }

    /// Whether the redirect target has disconnected.
    pub fn is_redirect_broken(&self) -> bool {
        self.is_redirect_broken.load(Ordering::Relaxed)
    }

    /// Records whether the client is in MONITOR mode.
    pub fn note_monitoring(&self, monitors: bool) {
        self.monitors.store(monitors, Ordering::Relaxed);
    }

    /// Whether the client is in MONITOR mode.
    pub fn monitors(&self) -> bool {
        self.monitors.load(Ordering::Relaxed)
    }

    /// Sets CLIENT MAINT_NOTIFICATIONS.
    pub fn set_moving_endpoint(&self, wanted: Option<EndpointType>) {
        *self.moving_endpoint.lock() = wanted;
    }

    /// Returns the endpoint type requested for shutdown notifications, or `None` if they are
    /// disabled.
    pub fn moving_endpoint(&self) -> Option<EndpointType> {
        *self.moving_endpoint.lock()
    }

    /// Returns the client's class for output buffer limits.
    pub fn class(&self) -> Class {
        let subscribes = self.subscriptions.iter().any(|count| count.load(Ordering::Relaxed) > 0);
        if subscribes { Class::PubSub } else { Class::Normal }
    }

    /// Returns the output buffer limit of the client's class.
    pub fn output_limit(&self, limits: &OutputLimits) -> OutputLimit {
        match self.class() {
            Class::Normal => limits.normal,
            Class::PubSub => limits.pubsub,
            Class::Master | Class::Replica => limits.replica,
        }
    }

    /// Queues a message and wakes the connection. Returns false if the client is closing, possibly
    /// because its buffer overflowed.
    pub fn push_message(&self, message: &mut Message<'_>, limits: &OutputLimits) -> bool {
        self.push_message_with(message, limits, || self.wake())
    }

    /// Queues a message, deferring the wakeup to `wake_list`.
    pub fn push_message_deferred(
        self: &Arc<Self>,
        message: &mut Message<'_>,
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> bool {
        self.push_message_with(message, limits, || wake_list.add(self))
    }

    fn push_message_with(
        &self,
        message: &mut Message<'_>,
        limits: &OutputLimits,
        have_woken: impl FnOnce(),
    ) -> bool {
        match self.outbox.put(message, self.output_limit(limits).hard_bytes) {
            PutOutcome::First => have_woken(),
            PutOutcome::Appended => {}
            PutOutcome::HighWater => self.wake(),
            PutOutcome::OverLimit => self.kill(),
            PutOutcome::Closed => return false,
        }
        !self.is_killed()
    }

    /// Returns how long the outbox has exceeded the soft limit `most` (0 means unlimited). Must be
    /// called periodically.
    pub fn over_soft_limit_ms(&self, now: Instant, most: u64) -> u64 {
        if most == 0 || self.outbox.waiting_bytes() <= most {
            self.over_soft_limit_since_ms.store(0, Ordering::Relaxed);
            return 0;
        }
        let now_ms = self.age_ms(now).max(1);
        match self.over_soft_limit_since_ms.load(Ordering::Relaxed) {
            0 => {
                self.over_soft_limit_since_ms.store(now_ms, Ordering::Relaxed);
                0
            }
            since_ms => now_ms - since_ms,
        }
    }
}
