//! Admission of writes under memory limits, since [`ENGINE_V4`](crate::ENGINE_V4).
//!
//! A command, transaction or script that may add data is admitted if usage is below the limit when
//! it starts, and then runs to completion. This applies to both the shard's limit and a database
//! family's.
//!
//! No write may exceed a limit by more than a margin. A single command knows its size up front and
//! reserves it ([`reserve`]). A transaction or script does not, so the leader checks before
//! proposing it, by speculative execution if in doubt, and rejects it as a whole.
//!
//! With eviction enabled, a limit rejects only writes that could never fit. The leader evicts after
//! the writes.
//!
//! Commands that remain allowed in a full family may [grow](growth) it slightly further.
//!
//! Replicas decide identically, since they count the same content against the same limits.
//! Estimates play no part.

mod grace_allowance;
mod reserve;

use cairn_protocol::WireError;
use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{Flags, Spec, databases};
use cairn_protocol::compat::Rule;
use cairn_protocol::resp::Argv;
use cairn_protocol::transaction::TransactionId;
use cairn_store::{Db, Store, StoreError, View};

use crate::keyspace::eviction_policy::EvictionPolicy;
use crate::keyspace::policies::{Policy, remote_bytes};
use crate::keyspace::tenants::{self, TenantTracker};

/// The margin is the limit divided by this, clamped to the bounds below. The pool keeps more than
/// twice that free.
pub(crate) const MARGIN_DIVISOR: u64 = 16;
const MARGIN_BYTES_MIN: u64 = 32 << 10;
const MARGIN_BYTES_MAX: u64 = 16 << 20;
/// A family stops relying on eviction once its usage exceeds twice its limit plus this. The excess
/// is then assumed to be data that the policy cannot evict.
const LAG_BYTES: u64 = 64 << 20;
const TENANT_LAG_BYTES: u64 = 4 << 20;

/// A memory limit and its current usage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MemoryGauge {
    /// The limit's family; None for the shard's limit.
    pub(crate) family: Option<Db>,
    pub(crate) limit_bytes: u64,
    /// Allowed overshoot; 0 before engine version 4.
    pub(crate) margin_bytes: u64,
    pub(crate) held_bytes: u64,
    /// Whether keys are evicted after writes, in which case current usage never blocks a write.
    pub(crate) evicts: bool,
}

impl MemoryGauge {
    /// Returns the shard's gauge, or None without a limit. The part of a shared limit that other
    /// shards use counts as held, so margins and bounds are those of a single shard.
    pub(crate) fn of_shard(store: &Store) -> Option<MemoryGauge> {
        let max_bytes = store.content_bytes_max()?;
        let others_bytes = max_bytes - store.admitted_bytes(store.limit_bytes());
        Some(MemoryGauge::new(store, max_bytes, store.content_bytes() + others_bytes))
    }

    /// Sets whether keys are evicted after writes.
    pub(crate) fn evicting(self, evicts: bool) -> MemoryGauge {
        MemoryGauge { evicts, ..self }
    }

    /// Returns the gauge of a database's family, or None without a limit.
    #[inline]
    pub(crate) fn of_family(store: &Store, db: Db) -> Result<Option<MemoryGauge>, StoreError> {
        if store.view().may_have_block(db) { Self::of_root_block(store, db) } else { Ok(None) }
    }

    #[inline(never)]
    fn of_root_block(store: &Store, db: Db) -> Result<Option<MemoryGauge>, StoreError> {
        let view = store.view().with_cached_db(db.family());
        let Some((limit_bytes, policy)) = limit_of(&view, db)? else { return Ok(None) };
        let evicts = match policy {
            EvictionPolicy::NoEviction => false,
            policy => !policy.is_volatile() || view.expires(db) > 0,
        };
        let kept_bytes = tenants::presumed_bytes(&view.history(db)?, limit_bytes);
        let live_bytes = view.live_bytes(db)?.saturating_add(remote_bytes(&view, db));
        let gauge = MemoryGauge::new(store, limit_bytes, live_bytes.saturating_add(kept_bytes));
        let lag_bytes = if db.belongs_to_tenant() { TENANT_LAG_BYTES } else { LAG_BYTES };
        let keeps_up = gauge.held_bytes.saturating_sub(lag_bytes) / 2 <= limit_bytes;
        let evicts = evicts
            && tenants::may_evict(kept_bytes, limit_bytes)
            && (keeps_up || !store.supports(Rule::WriteAdmission));
        Ok(Some(MemoryGauge { family: Some(db.family()), evicts, ..gauge }))
    }

    /// Returns the gauge with the lower limit: the shard's or that of `db`'s family.
    pub(crate) fn lowest(store: &Store, db: Option<Db>) -> Result<Option<MemoryGauge>, StoreError> {
        let family = db.map(|db| MemoryGauge::of_family(store, db)).transpose()?.flatten();
        Ok(family
            .into_iter()
            .chain(MemoryGauge::of_shard(store))
            .min_by_key(MemoryGauge::ceiling_bytes))
    }

    fn new(store: &Store, limit_bytes: u64, held_bytes: u64) -> MemoryGauge {
        let margin_bytes = match store.supports(Rule::WriteAdmission) {
            true => (limit_bytes / MARGIN_DIVISOR).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX),
            false => 0,
        };
        MemoryGauge { family: None, limit_bytes, margin_bytes, held_bytes, evicts: false }
    }

    /// Whether growing writes must be rejected because not even an empty key fits.
    pub(crate) fn is_full(&self) -> bool {
        !self.evicts && self.held_bytes.saturating_add(Store::cost(0, 0)) > self.limit_bytes
    }

    /// Returns the highest usage allowed after a write: the limit plus the margin.
    pub(crate) fn ceiling_bytes(&self) -> u64 {
        self.limit_bytes.saturating_add(self.margin_bytes)
    }

    /// Returns the headroom after freeing `freed_bytes`, or None if usage would still exceed the
    /// ceiling.
    pub(crate) fn headroom_bytes(&self, freed_bytes: u64) -> Option<u64> {
        let retained_bytes =
            if self.evicts { 0 } else { self.held_bytes.saturating_sub(freed_bytes) };
        self.ceiling_bytes().checked_sub(retained_bytes)
    }

    /// Whether `bytes` fit after freeing `freed_bytes`.
    pub(crate) fn fits(&self, bytes: u64, freed_bytes: u64) -> bool {
        self.headroom_bytes(freed_bytes).is_some_and(|left_bytes| bytes <= left_bytes)
    }

    #[cold]
    pub(crate) fn oom_error(&self) -> WireError {
        match self.family {
            None => WireError::OutOfMemory,
            Some(family) if family.belongs_to_tenant() => WireError::Custom(format!(
                "OOM this database may hold {} bytes with its snapshots, branches and artifacts, and the write needs \
                 more: delete some, or have the tenant's MAXMEMORY raised",
                self.limit_bytes
            )),
            Some(_) => WireError::Custom(format!(
                "OOM this database may hold {} bytes, and the write needs more: delete keys, or raise its limit \
                 (CAIRN.DB SET MAXMEMORY)",
                self.limit_bytes
            )),
        }
    }
}

/// The limits that a write's growth is charged to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ChargedLimits {
    pub(crate) to_shard: bool,
    /// A database in the family whose limit is charged, if any.
    pub(crate) to_family: Option<Db>,
}

impl ChargedLimits {
    #[inline]
    pub(crate) fn of(spec: &Spec, db: Db, argv: Argv<'_>) -> ChargedLimits {
        let target =
            || databases::numeric_args(spec.id, argv).last().map_or(db, |(_, named)| Db(named));
        match spec.space {
            Space::OtherDatabase => ChargedLimits {
                to_shard: false,
                to_family: Some(target()).filter(|target| target.family() != db.family()),
            },
            Space::Copy => ChargedLimits::under(target()),
            // A fork shares all its data. Redis also allows setting field TTLs when full.
            Space::Family | Space::FieldTtls => ChargedLimits::default(),
            // A merge checks admission once it knows whether it adds anything.
            Space::Merged => ChargedLimits::default(),
            // Users and scripts, in the hidden database, are accepted even when memory is full.
            _ if spec.flags.contains(Flags::DENYOOM) && db != Db::STAGE => ChargedLimits::under(db),
            _ => ChargedLimits::default(),
        }
    }

    /// Returns all limits that apply to a database.
    pub(crate) fn under(db: Db) -> ChargedLimits {
        ChargedLimits { to_shard: true, to_family: Some(db) }
    }
}

/// The admission decision for the current transaction.
#[derive(Debug, Default)]
pub(crate) enum AdmissionDecision {
    /// Undecided: each operation is checked individually.
    #[default]
    Undecided,
    Admitted,
    Refused(WireError),
}

/// The engine's admission state.
#[derive(Debug, Default)]
pub(crate) struct AdmissionState {
    /// Cached lower bound on the headroom under the shard's limit. When it runs out, the store is
    /// consulted. So no decision depends on this value, which differs between replicas.
    pub(crate) ahead_bytes: u64,
    pub(crate) verdict: AdmissionDecision,
    /// Whether the leader will evict keys after the current entry or speculative execution.
    pub(crate) evicts_afterwards: bool,
    /// The current speculative execution may grow the pool beyond its limit.
    pub(crate) speculation_may_exceed: bool,
    /// The bytes that a tenant's command has reserved so far.
    pub(crate) reserved_bytes: u64,
    /// The bytes that a transaction's part adds, as the leader has logged in the current entry.
    pub(crate) part_growth: Option<(TransactionId, u64)>,
    /// Number of import transactions since the engine was created.
    pub(crate) imports_applied: u64,
    pub(crate) tenants: parking_lot::Mutex<TenantTracker>,
}

impl AdmissionState {
    /// How much headroom to cache at a time. Computing the actual usage is slow, since it visits
    /// every database.
    const CACHED_HEADROOM_BYTES: u64 = 1 << 20;
    /// Bytes that each write is assumed to add without reserving them, for example for a database's
    /// root block.
    pub(crate) const UNRESERVED_BYTES: u64 = 1 << 10;

    /// Clears the cached headroom. Call on growth that was not reserved.
    pub(crate) fn reset_headroom(&mut self) {
        self.ahead_bytes = 0;
    }

    /// Returns the shard's memory gauge, or `None` if there is no limit.
    pub(crate) fn gauge(&self, store: &Store) -> Option<MemoryGauge> {
        MemoryGauge::of_shard(store).map(|shard| shard.evicting(self.evicts_afterwards))
    }

    /// Returns the shard's gauge if writes must be checked against it. Returns `None` if usage is
    /// far below the limit or the leader will evict keys afterwards.
    #[inline]
    pub(crate) fn gauge_if_near(&mut self, store: &Store) -> Option<MemoryGauge> {
        if self.ahead_bytes > 0 || self.evicts_afterwards {
            return None;
        }
        let is_near = |gauge: &MemoryGauge| {
            gauge.held_bytes.saturating_add(2 * AdmissionState::CACHED_HEADROOM_BYTES)
                > gauge.limit_bytes
        };
        let near = MemoryGauge::of_shard(store).filter(is_near);
        if near.is_none() {
            self.ahead_bytes = AdmissionState::CACHED_HEADROOM_BYTES;
        }
        near
    }
}

/// Returns the limit and eviction policy of a database's family, or None without a limit.
pub(crate) fn limit_of(
    view: &View<'_>,
    db: Db,
) -> Result<Option<(u64, EvictionPolicy)>, StoreError> {
    let policy = Policy::of(view, db)?;
    Ok((policy.limit_bytes > 0).then(|| (policy.limit_bytes, policy.eviction())))
}
