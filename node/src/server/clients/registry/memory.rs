//! Per-connection memory accounting and client eviction.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Client;

impl Client {
    /// Records the memory used by the client's subscriptions, transaction, and watched or awaited
    /// keys.
    pub fn set_retained_bytes(&self, bytes: usize) {
        self.kept_bytes.store(bytes as u64, Relaxed);
    }

    /// Returns the bytes of retained session state, including the client's names.
    pub fn retained_bytes(&self) -> u64 {
        self.kept_bytes.load(Relaxed) + self.names_bytes.load(Relaxed)
    }

    /// Returns the retained bytes plus buffered requests, replies and messages.
    pub fn memory_bytes(&self) -> u64 {
        self.retained_bytes()
            + self.query_bytes.load(Relaxed)
            + self.waiting_bytes().max(self.outbox.waiting_bytes())
    }

    /// Whether CLIENT NO-EVICT exempts the client. Ignored for tenants.
    pub fn is_eviction_exempt(&self) -> bool {
        self.no_evict.load(Relaxed) && self.tenant().is_none()
    }
}

/// Closes the clients that use the most memory until the total is at most `bytes_max`. Returns the
/// number closed.
pub fn close_largest(
    clients: Vec<Arc<Client>>,
    bytes_max: u64,
    is_exempt: fn(&Client) -> bool,
) -> u64 {
    let open = clients.into_iter().filter(|client| !client.is_killed() && !is_exempt(client));
    let mut sized: Vec<_> = open.map(|client| (client.memory_bytes(), client)).collect();
    let (mut held_bytes, mut closed) = (sized.iter().map(|(bytes, _)| bytes).sum::<u64>(), 0);
    if held_bytes > bytes_max {
        sized.sort_unstable_by_key(|(bytes, _)| *bytes);
    }
    while let Some((bytes, client)) = sized.pop().filter(|_| held_bytes > bytes_max) {
        client.kill();
        (held_bytes, closed) = (held_bytes - bytes, closed + 1);
    }
    closed
}
