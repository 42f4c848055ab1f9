//! An operation's effects, for statistics and blocked clients.

/// Counters for one operation, which can be summed over a batch.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Effects {
    /// Keys created, changed, moved or deleted by the command itself (Redis's `dirty`).
    pub changed: u32,
    /// Expired keys deleted.
    pub expired: u32,
    /// Expired hash fields deleted.
    pub expired_fields: u32,
    /// Keys evicted.
    pub evicted: u32,
    /// Successful key lookups (`keyspace_hits`).
    pub hits: u32,
    /// Failed key lookups (`keyspace_misses`).
    pub misses: u32,
    /// Commands not executed because another shard owns their keys.
    pub misrouted: u32,
    /// A read counts as misrouted because a cross-shard transaction has locked its keys.
    pub locked: bool,
    /// The read is too slow to run under the shard's lock and was not answered. Retry it with
    /// [`read_view`](crate::read_view) on a pinned root.
    pub deferred: bool,
}

impl std::ops::AddAssign for Effects {
    #[inline]
    fn add_assign(&mut self, other: Effects) {
        self.changed = self.changed.saturating_add(other.changed);
        self.expired = self.expired.saturating_add(other.expired);
        self.expired_fields = self.expired_fields.saturating_add(other.expired_fields);
        self.evicted = self.evicted.saturating_add(other.evicted);
        self.hits = self.hits.saturating_add(other.hits);
        self.misses = self.misses.saturating_add(other.misses);
        self.misrouted = self.misrouted.saturating_add(other.misrouted);
        self.locked |= other.locked;
        self.deferred = self.deferred || other.deferred;
    }
}
