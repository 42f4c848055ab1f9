//! Page prefetching for pools that are larger than memory.
//!
//! A page fault reads one page while its thread holds the engine lock. So a batch's lookups first
//! descend as far as resident pages allow. Another thread then reads all missing pages together,
//! without a lock. A few such rounds reach the values. The commands then run normally, and fault in
//! anything that was missed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::{AnsweredBy, Spec};
use cairn_protocol::resp::Argv;
use cairn_store::persist::Mem;
use cairn_store::{Db, Lookup};
use tokio::task::{spawn_blocking, yield_now};

use super::replica::Replica;

/// Keys and members probed per acquisition of the engine lock.
const NAMES_PER_LOCK: usize = 128;
/// A batch may prefetch one key or member per this many bytes of RAM. Prefetching more would push
/// the batch's first pages out of the page cache.
const MEMORY_PER_NAME_BYTES: u64 = 64 << 10;
/// Maximum rounds per batch: enough to descend a key's and a member's trie with nothing resident.
const ROUNDS_MAX: usize = 16;

/// A replica's prefetch state, which depends on whether the node's pools fit in memory.
#[derive(Debug, Default)]
pub struct Paging {
    /// Maximum keys and members to prefetch per batch; 0 while the pools fit in memory.
    names_max: AtomicUsize,
}

impl Paging {
    /// Whether prefetching is enabled because the pools do not fit in memory.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.names_max.load(Ordering::Relaxed) > 0
    }
}

/// Enables or disables prefetching on all replicas, depending on whether their pools fit in memory.
/// Call once a second.
pub fn review(replicas: &[Arc<Replica>], memory_bytes: u64) {
    let pool_bytes = |replica: &Arc<Replica>| {
        let engine = replica.read();
        let mem = engine.store().mem_arc();
        mem.media().page_cache().map_or(0, |cache| {
            cache.reset_residency();
            engine.store().usage().extents_bytes
        })
    };
    let pools_bytes: u64 = replicas.iter().map(pool_bytes).sum();
    // The log, the connections and the kernel's page tables need memory too.
    let is_on = pools_bytes > memory_bytes / 4 * 3;
    if is_on && !replicas.iter().any(|replica| replica.paging.is_on()) {
        tracing::info!(
            "the data takes {pools_bytes} bytes, and there are {memory_bytes} bytes of memory: \
             commands will read from the disk"
        );
    }
    let names_max = if is_on { (memory_bytes / MEMORY_PER_NAME_BYTES).max(1) as usize } else { 0 };
    for replica in replicas {
        replica.paging.names_max.store(names_max, Ordering::Relaxed);
        let mem = replica.read().store().mem_arc();
        mem.media().page_cache().inspect(|cache| cache.set_exceeds_memory(is_on));
    }
}

/// The lookups that a batch of commands will make in one replica.
pub struct Prefetch<'a> {
    replica: Arc<Replica>,
    lookups: Vec<Lookup<'a>>,
    names_left: usize,
}

impl<'a> Prefetch<'a> {
    /// Creates an empty set of lookups.
    pub fn of(replica: &Arc<Replica>) -> Prefetch<'a> {
        let names_left = replica.paging.names_max.load(Ordering::Relaxed);
        Prefetch { replica: Arc::clone(replica), lookups: Vec::new(), names_left }
    }

    /// Whether these lookups are for `replica`.
    pub fn is_of(&self, replica: &Arc<Replica>) -> bool {
        Arc::ptr_eq(&self.replica, replica)
    }

    /// Adds the lookups of a command whose arity has been checked.
    pub fn add(&mut self, spec: &'static Spec, db: Db, argv: Argv<'a>) {
        if !matches!(spec.answered_by, AnsweredBy::Read | AnsweredBy::Write) {
            return;
        }
        // Members belong to the first key.
        let mut members = members_of(spec, argv).peekable();
        for key in keys_of(spec, argv).filter_map(|position| argv.get(position)) {
            while self.names_left > 0 {
                let some: Vec<_> =
                    members.by_ref().take(NAMES_PER_LOCK.min(self.names_left)).collect();
                self.names_left -= some.len().max(1);
                self.lookups.push(Lookup { db, key, members: some });
                if members.peek().is_none() {
                    break;
                }
            }
        }
    }

    /// Loads the pages that the lookups need into memory.
    pub async fn fetch(mut self) {
        for _ in 0..ROUNDS_MAX {
            let Some((mem, missing)) = self.find_missing().await else { return };
            let fetch = move || mem.media().page_cache().map(|cache| cache.fetch(missing));
            if spawn_blocking(fetch).await.is_err() {
                return;
            }
        }
    }

    /// Returns the non-resident pages that the lookups need next, if any. Drops the lookups whose
    /// pages are all resident.
    async fn find_missing(&mut self) -> Option<(Arc<Mem>, Vec<u64>)> {
        let (mut missing, mut left) = (Vec::new(), std::mem::take(&mut self.lookups).into_iter());
        while left.len() > 0 {
            self.replica.wait_for_engine().await;
            self.probe_some(&mut left, &mut missing);
            if left.len() > 0 {
                yield_now().await;
            }
        }
        (!missing.is_empty()).then(|| (self.replica.read().store().mem_arc(), missing))
    }

    fn probe_some(&mut self, left: &mut impl Iterator<Item = Lookup<'a>>, missing: &mut Vec<u64>) {
        let (engine, mut names) = (self.replica.read(), 0);
        while names < NAMES_PER_LOCK
            && let Some(mut lookup) = left.next()
        {
            names += lookup.members.len().max(1);
            if !engine.store().view().find_missing_pages(&mut lookup, missing) {
                self.lookups.push(lookup);
            }
        }
    }
}

/// Iterates over a command's field or member arguments.
fn members_of<'a>(spec: &Spec, argv: Argv<'a>) -> impl Iterator<Item = &'a [u8]> + use<'a> {
    let (first, step, count) = match spec.member_step {
        0 => (usize::from(spec.member), 1, usize::from(spec.member > 0)),
        step => (2, usize::from(step), usize::MAX),
    };
    (first..argv.len()).step_by(step).take(count).filter_map(move |position| argv.get(position))
}
