//! What the threads beside the writers do to a replica's pool, each under one short hold of the
//! engine: ending epochs, freeing, moving, giving back, exchanging it for a peer's; and the pace at
//! which writers have that done.

use std::sync::atomic::Ordering;

use cairn_engine::Engine;
use cairn_protocol::ids::LogIndex;
use cairn_store::log::LogId;
use cairn_store::{
    Committer, Demand, Evacuation, PoolOptions, Progress, Published, Sealed, Spare, Store,
    StoreError, pool_bytes,
};
use parking_lot::RwLockWriteGuard;

use crate::ops::config::MEMORY_MIN;
use crate::ops::metrics::{Counter, Hold, Shard as Stats};
use crate::ops::{clock, entropy};
use crate::shard::eviction;
use crate::shard::pinned_read::PinnedRoot;
use crate::shard::replica::{EpochSize, Replica};

/// Places of dead blocks made free under one hold: some 100 us.
const RECYCLE_BLOCKS: usize = 1024;
/// Nodes of dropped trees freed between two looks at the clock, and for how long under one hold.
const RECLAIM_NODES: usize = 8;
const RECLAIM_NANOS: u64 = 100_000;
/// Bytes of entries moved to the log's end after a commit, where few of them keep much of it.
const RELOCATED_BYTES: usize = 4 << 20;
/// Blocks that evacuation looks at between two looks at the clock.
const EVACUATE_BLOCKS: usize = 56;

impl Replica {
    /// How a peer's pool is opened here.
    pub(crate) fn pool_options(&self) -> PoolOptions {
        let engine = self.read();
        // Since then the limit may have come to be filled.
        let capacity_bytes = pool_bytes(engine.store().limit_bytes());
        PoolOptions {
            capacity_bytes: capacity_bytes.max(engine.store().usage().capacity_bytes),
            // The peer's comes with its pool.
            new_hash_key: [0, 0],
            new_uuid: entropy::random_16(),
        }
    }

    /// Has the pool committed without waiting for the epoch's time.
    pub(crate) fn commit_soon(&self) {
        self.pace.hurry();
    }

    /// Ends the pool's epoch for a commit; None when nothing has changed. From here until
    /// [`Replica::resume`] a full epoch of further writes makes writers wait.
    pub(crate) fn seal(&self) -> Option<Sealed> {
        let mut engine = self.engine.write();
        // An epoch ends between two entries: a replay applies the next one from its start.
        while self.progress.is_halfway.load(Ordering::Relaxed) || self.failures.is_held() {
            if self.stopped.load(Ordering::Acquire) || self.failures.is_held() {
                return None;
            }
            RwLockWriteGuard::bump(&mut engine);
        }
        let start = clock::now();
        let sealed = engine.store_mut().seal();
        if sealed.is_some() {
            self.pace.note_sealed();
        }
        self.upkeep.hold(Hold::Write, clock::nanos_since(start));
        sealed
    }

    /// What is there now, held for a read that takes long and needs no lock; `stats` are the
    /// calling thread's.
    pub fn pin(&self, stats: &Stats) -> PinnedRoot {
        self.engine.pin(|engine| {
            let start = clock::now();
            let pinned = PinnedRoot::of(engine);
            stats.hold(Hold::Write, clock::nanos_since(start));
            pinned
        })
    }

    /// Hands the pool what a commit has made durable; false when that was another pool, whose place
    /// this one took meanwhile.
    pub(crate) fn release(&self, published: Published) -> bool {
        let mut engine = self.engine.write();
        let start = clock::now();
        let is_this = engine.store_mut().release(published);
        self.pool_room.note(&engine);
        self.upkeep.hold(Hold::Write, clock::nanos_since(start));
        is_this
    }

    /// Puts another pool, which `committer` commits, in the place of this one's. No entry may be
    /// half applied.
    pub(crate) fn replace(&self, store: Store, committer: Committer) {
        let (term, index) = store.applied();
        self.leave_in_flight();
        let mut engine = self.engine.write();
        assert!(
            !self.progress.is_halfway.load(Ordering::Relaxed),
            "a pool replaced inside an entry"
        );
        let start = clock::now();
        self.engine.withdraw_stand_in();
        let old = engine.replace_store(store);
        self.pool_room.note(&engine);
        let unused = self.replaced.lock().replace(committer);
        self.waiters.skip_to(index);
        self.note_applied(term, index);
        self.upkeep.hold(Hold::Write, clock::nanos_since(start));
        drop(engine);
        // Unmapping takes its time.
        drop((old, unused));
    }

    /// Has the log forget the entries up to `upto`, which a peer's pool has brought.
    pub(crate) fn begin_behind(&self, upto: LogId) -> Result<(), String> {
        self.retention.begin_behind(upto);
        if self.failures.is_held() {
            self.failures.end_hold(self, upto.index);
        }
        self.log.purge(self.shard, upto).map_err(|error| error.to_string())
    }

    /// Whether the pool is one that the replica has fetched by itself, and has the entries up to `upto`.
    pub(crate) fn has_pulled(&self, upto: LogIndex) -> bool {
        upto.0 < self.failures.pulled_upto.load(Ordering::Relaxed)
    }

    /// The committer of a pool that took this one's place since it was last asked for.
    pub(crate) fn take_committer(&self) -> Option<Committer> {
        self.replaced.lock().take()
    }

    /// Has writers wait until the next [`resume`](Self::resume).
    pub(crate) fn pause(&self) {
        self.pace.pause();
    }

    /// The commit is over: lets writers that had to wait go on.
    pub(crate) fn resume(&self) {
        self.pace.note_committed();
        self.pool_room.tell_committed();
        if let Some(nanos) = self.pace.resume() {
            // Whoever commits must not drive: others would keep it busy, and nothing would commit.
            let first = self.queue.lock().front().cloned();
            if let Some(first) = first {
                self.upkeep.count(Counter::room_waits, 1);
                self.upkeep.count(Counter::room_wait_usec, nanos / 1000);
                first.wake();
            }
        }
    }

    /// Frees some of what was dropped; says whether there is more.
    pub(crate) fn reclaim(&self) -> Result<bool, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let (mut more, borrowed_bytes) = (true, eviction::borrowed_bytes(&engine));
        while more && clock::nanos_since(start) < RECLAIM_NANOS {
            more = engine.store_mut().reclaim(RECLAIM_NODES)?;
        }
        if eviction::borrowed_bytes(&engine) < borrowed_bytes {
            // The last snapshot is gone, and no entry may come that would notice.
            Replica::follow_limit(&mut engine);
        }
        self.upkeep.hold(Hold::Write, clock::nanos_since(start));
        Ok(more)
    }

    /// Does some of a pass of evacuation, beginning one if none is under way; with `last_resort` it
    /// takes room that is otherwise left to writers.
    pub(crate) fn evacuate(
        &self,
        pass: &mut Evacuation,
        last_resort: bool,
    ) -> Result<Progress, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let promised = self.in_flight_demand();
        engine.store_mut().promise(&promised);
        let mut progress = Progress::More;
        while progress == Progress::More && clock::nanos_since(start) < RECLAIM_NANOS {
            progress = engine.store_mut().evacuate(pass, EVACUATE_BLOCKS, last_resort)?;
        }
        self.upkeep.hold(Hold::Write, clock::nanos_since(start));
        Ok(progress)
    }

    /// Gives a pass of evacuation up.
    pub(crate) fn stop_evacuation(&self, pass: &mut Evacuation) {
        self.engine.write().store_mut().stop_evacuation(pass);
    }

    /// Gives a pass of evacuation up that met what the next one would meet again.
    pub(crate) fn abandon_evacuation(&self, pass: &mut Evacuation) {
        self.engine.write().store_mut().abandon_evacuation(pass);
    }

    /// Gives some of the free end of the pool's file back; says whether there is more.
    pub(crate) fn shrink(&self) -> Result<bool, StoreError> {
        let mut engine = self.engine.write();
        let start = clock::now();
        let more = engine.store_mut().shrink_some();
        self.upkeep.hold(Hold::Write, clock::nanos_since(start));
        more
    }

    /// Makes some places free again that commits have released; says whether there are more.
    pub(crate) fn recycle(&self) -> bool {
        let mut engine = self.engine.write();
        let start = clock::now();
        let more = engine.store_mut().recycle_dead(RECYCLE_BLOCKS);
        self.upkeep.hold(Hold::Write, clock::nanos_since(start));
        more
    }

    /// Has the log purged up to `upto`, of which a committed root and the one before it have no
    /// more need.
    pub(crate) fn purge(&self, upto: LogId) {
        if self.log.is_sparse() && !self.log.is_short() {
            // An error of the log is told to whoever appends next.
            let _ = self.log.relocate(RELOCATED_BYTES);
        }
        self.retention.note_committed(upto, self.pace.applied_bytes());
        self.purge_unneeded();
    }

    /// Has those entries purged that neither the pool nor a member needs any more.
    pub(crate) fn purge_unneeded(&self) {
        let is_full = self.is_medium_full() || self.log.refusal().is_some();
        let pool_bytes = self.read().store().usage().extents_bytes;
        let Some(upto) = self.retention.advance(self.pace.applied_bytes(), pool_bytes, is_full)
        else {
            return;
        };
        if let Some(alone) = self.alone.get() {
            alone.purge(upto);
        } else if let Some(consensus) = self.consensus.get() {
            consensus.note_committed();
        }
    }

    /// Calls `hurry` when an epoch has reached `size`. To be set once, before the first write.
    pub(crate) fn set_pace(&self, size: EpochSize, hurry: Box<dyn Fn() + Send + Sync>) {
        self.pace.begin(size, hurry);
        self.pool_room.note(&self.read());
    }

    /// Changes how much an epoch may hold.
    pub(crate) fn set_epoch_size(&self, size: EpochSize) {
        self.pace.set_epoch_size(size);
    }

    /// Whether there was little room after the last entry or commit: a batch had better be small.
    #[inline]
    pub fn is_room_scarce(&self) -> bool {
        self.pool_room.is_scarce()
    }

    /// The room that writers wait for, if they do. Until they do not, commits free
    /// what has died as soon as they can.
    pub(crate) fn room_wanted(&self) -> Option<Demand> {
        let wanted = self.pool_room.take_wanted();
        let mut engine = self.engine.write();
        let evicts = engine.evicts();
        engine.store_mut().set_is_cache(evicts);
        engine.store_mut().want_room(wanted.is_some());
        if wanted.is_some() {
            // A node that has just started has applied no entry yet.
            Replica::follow_limit(&mut engine);
        }
        wanted
    }

    /// Whether the pool has that room now.
    pub(crate) fn look_for_room(&self, wanted: &Demand) -> Result<bool, StoreError> {
        self.engine.write().store_mut().look_for_room(wanted, Spare::Deletes)
    }

    /// Has what the pool may take follow the limit, up and down. Not while replaying: what was
    /// acknowledged found room under whatever was the limit then.
    pub(super) fn follow_limit(engine: &mut Engine) {
        let (limit_bytes, usage) = (engine.store().limit_bytes(), engine.store().usage());
        // A lower limit admits less content, but a pool needs room to work in.
        let capacity_bytes = engine.store().capacity_under(limit_bytes.max(MEMORY_MIN))
            + eviction::borrowed_bytes(engine);
        if limit_bytes != 0 && capacity_bytes != usage.capacity_bytes {
            let most_bytes = engine.store().capacity_bytes_max();
            if limit_bytes > most_bytes {
                tracing::warn!(
                    "the shard's memory limit is {limit_bytes} bytes now, and this process can map \
                     {most_bytes} of its pool: restart it with a larger --memory, or its pool is full \
                     while others have room"
                );
            }
            engine.store_mut().set_capacity_bytes(capacity_bytes);
        }
    }
}
