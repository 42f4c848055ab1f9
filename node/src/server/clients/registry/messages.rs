//! What a client is told without having asked for it just now, and how much of that may wait.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use cairn_protocol::cluster::pubsub::Subject;

use super::{Class, Client, EndpointType};
use crate::ops::config::{OutputLimit, OutputLimits};
use crate::server::clients::outbox::{Message, Put};
use crate::server::clients::wake_list::WakeList;

impl Client {
    /// Takes note of how many channels, patterns or shard channels it subscribes to.
    pub fn note_subscriptions(&self, subject: Subject, count: usize) {
        let count = u32::try_from(count).unwrap_or(u32::MAX);
        self.subscriptions[subject as usize].store(count, Ordering::Relaxed);
    }

    /// Takes note of whom it has told of changed keys, 0 for itself; None if it keeps none.
    pub fn note_tracking(&self, redirect: Option<u64>, is_broadcast_to: bool) {
        self.redirect.store(redirect.map_or(-1, |id| id as i64), Ordering::Relaxed);
        self.is_broadcast_to.store(is_broadcast_to, Ordering::Relaxed);
        self.is_redirect_broken.store(false, Ordering::Relaxed);
    }

    /// Takes note that whoever was to be told in its place is gone.
    pub fn note_broken_redirect(&self) {
        self.is_redirect_broken.store(true, Ordering::Relaxed);
    }

    /// Whether whoever was to be told in its place is gone.
    pub fn is_redirect_broken(&self) -> bool {
        self.is_redirect_broken.load(Ordering::Relaxed)
    }

    /// Takes note of whether it is shown what is executed.
    pub fn note_monitoring(&self, monitors: bool) {
        self.monitors.store(monitors, Ordering::Relaxed);
    }

    /// Whether it is shown what all clients have executed.
    pub fn monitors(&self) -> bool {
        self.monitors.load(Ordering::Relaxed)
    }

    /// Sets CLIENT MAINT_NOTIFICATIONS.
    pub fn set_moving_endpoint(&self, wanted: Option<EndpointType>) {
        *self.moving_endpoint.lock() = wanted;
    }

    /// The kind of address that it wants when this node stops; None if it wants no notice.
    pub fn moving_endpoint(&self) -> Option<EndpointType> {
        *self.moving_endpoint.lock()
    }

    /// Its class.
    pub fn class(&self) -> Class {
        let subscribes = self.subscriptions.iter().any(|count| count.load(Ordering::Relaxed) > 0);
        if subscribes { Class::PubSub } else { Class::Normal }
    }

    /// How much may wait for it.
    pub fn output_limit(&self, limits: &OutputLimits) -> OutputLimit {
        match self.class() {
            Class::Normal => limits.normal,
            Class::PubSub => limits.pubsub,
            Class::Master | Class::Replica => limits.replica,
        }
    }

    /// Has it sent a message. False when it is being closed, perhaps because it has taken too few of
    /// those before.
    pub fn tell(&self, message: &mut Message<'_>, limits: &OutputLimits) -> bool {
        self.tell_and(message, limits, || self.wake())
    }

    /// The same, along with whatever else it is told before the list is gone through.
    pub fn tell_with_others(
        self: &Arc<Self>,
        message: &mut Message<'_>,
        limits: &OutputLimits,
        wake_list: &WakeList,
    ) -> bool {
        self.tell_and(message, limits, || wake_list.add(self))
    }

    fn tell_and(
        &self,
        message: &mut Message<'_>,
        limits: &OutputLimits,
        have_woken: impl FnOnce(),
    ) -> bool {
        match self.outbox.put(message, self.output_limit(limits).hard_bytes) {
            Put::First => have_woken(),
            Put::Behind => {}
            Put::Prompt => self.wake(),
            Put::TooMuch => self.kill(),
            Put::Closed => return false,
        }
        !self.is_killed()
    }

    /// For how many milliseconds more than `most` bytes of messages have waited for it, as far as was
    /// seen. To be called every now and then; 0 is no limit.
    pub fn crowded_ms(&self, now: Instant, most: u64) -> u64 {
        if most == 0 || self.outbox.waiting_bytes() <= most {
            self.crowded_since_ms.store(0, Ordering::Relaxed);
            return 0;
        }
        let now_ms = self.age_ms(now).max(1);
        match self.crowded_since_ms.load(Ordering::Relaxed) {
            0 => {
                self.crowded_since_ms.store(now_ms, Ordering::Relaxed);
                0
            }
            since_ms => now_ms - since_ms,
        }
    }
}
