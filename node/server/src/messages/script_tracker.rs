//! Tracks the keys that a caching client's scripts read, on whichever node they run.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_protocol::command::Spec;
use cairn_protocol::resp::Argv;
use cairn_replica::batch::ReadTracker;

use super::tracking::Tracker;
use crate::Shared;

/// Tracks the scripts of one batch. If their reads stay unknown, as when a new leader repeats a
/// stored reply, dropping it invalidates the client's whole cache.
pub struct ScriptTracker {
    shared: Arc<Shared>,
    tracker: Arc<Tracker>,
    /// The number of changes that this node had seen before the scripts were sent.
    since: u64,
    is_complete: AtomicBool,
}

impl ScriptTracker {
    /// Starts tracking. Call before the scripts are submitted.
    pub fn new(shared: &Arc<Shared>, tracker: &Arc<Tracker>) -> ScriptTracker {
        let (shared, tracker) = (Arc::clone(shared), Arc::clone(tracker));
        let since = shared.tracking.change_count();
        ScriptTracker { shared, tracker, since, is_complete: AtomicBool::new(false) }
    }
}

impl ReadTracker for ScriptTracker {
    fn track(&self, spec: &'static Spec, argv: Argv<'_>) {
        let ScriptTracker { shared, tracker, .. } = self;
        shared.tracking.track_keys(shared, &shared.config.get(), tracker, (spec, argv));
    }

    fn track_late(&self, key: &[u8]) {
        let ScriptTracker { shared, tracker, since, .. } = self;
        shared.tracking.track_key_since(shared, &shared.config.get(), tracker, key, *since);
    }

    fn set_complete(&self, is_complete: bool) {
        self.is_complete.store(is_complete, Ordering::Relaxed);
    }
}

impl Drop for ScriptTracker {
    fn drop(&mut self) {
        if !*self.is_complete.get_mut() {
            self.tracker.invalidate_all(&self.shared, &self.shared.config.get());
        }
    }
}
