//! Remembers which commands sharding would have rejected, to warn before the data is sharded.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_protocol::command::Spec;

use super::ShardManager;

/// How long a command is remembered. Covers daily jobs.
const RETENTION: Duration = Duration::from_secs(25 * 3600);

impl ShardManager {
    /// Records that a client sent a command in a form that sharding rejects.
    pub fn record_cross_slot(&self, spec: &'static Spec) {
        // Clients never wait for each other here: a frequent command is recorded the next time.
        if let Some(mut commands) = self.cross_slot.try_lock() {
            commands.insert(spec.name, self.now());
        }
    }

    /// Returns the names of such commands that this node has received lately.
    pub(super) fn local_cross_slot_commands(&self) -> Vec<String> {
        let mut commands = self.cross_slot.lock();
        commands.retain(|_, at| self.now() - *at < RETENTION && !self.shards.is_sharded());
        commands.keys().map(|name| name.to_ascii_uppercase().replace('|', " ")).collect()
    }

    /// Returns those of all nodes, according to the last reports.
    pub(super) fn cross_slot_commands(&self) -> BTreeSet<String> {
        self.statuses.all().into_values().flat_map(|(_, status)| status.cross_slot).collect()
    }
}
