//! The rule by which memory limits admit writes, from [`FOURTH_ENGINE`](crate::FOURTH_ENGINE) on.
//!
//! A command, a transaction or a script that may add data is admitted if the content is below the limit when it
//! begins. It then runs to its end. That holds for the shard's limit, and for the limit of a family of databases.
//!
//! Nothing may overshoot a limit by more than a margin. A single command knows its size before its first change, and
//! asks ([`reserve`]). A transaction or a script does not. Its leader finds out before the log, on trial where
//! there is doubt, and refuses it whole.
//!
//! A limit under which keys are evicted refuses only what it could never hold. Its leader evicts behind the writes.
//!
//! Commands that a full family still executes may [grow](growth) it a little further.
//!
//! Replicas decide alike, since they count the same content under the same limits. No estimate has a say here.

mod growth;
mod reserve;

use cairn_protocol::WireError;
use cairn_protocol::command::spec::Space;
use cairn_protocol::command::{Flags, Spec, databases};
use cairn_protocol::resp::Argv;
use cairn_store::{Db, Store, StoreError, View};

use crate::keyspace::policy::EvictionPolicy;
use crate::keyspace::tenants::{self, TenantNotes};

/// A limit may be overshot by this part of it, within these bounds. The pool keeps more than twice as much free.
pub(crate) const MARGIN_PART: u64 = 16;
const MARGIN_BYTES_MIN: u64 = 32 << 10;
const MARGIN_BYTES_MAX: u64 = 16 << 20;
/// Eviction may lag so far behind twice a family's limit. More than that are data which the policy cannot evict.
const LAG_BYTES: u64 = 64 << 20;
const TENANT_LAG_BYTES: u64 = 4 << 20;

/// A limit, and the content that it counts.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gauge {
    /// The family that it is of; None for the shard's.
    pub(crate) family: Option<Db>,
    pub(crate) limit_bytes: u64,
    /// It is 0 before the switch to the fourth engine.
    pub(crate) margin_bytes: u64,
    pub(crate) held_bytes: u64,
    /// Keys are evicted behind a write, so the content is in nobody's way.
    pub(crate) evicts: bool,
}

impl Gauge {
    /// None without a limit.
    pub(crate) fn of_shard(store: &Store) -> Option<Gauge> {
        (store.limit_bytes() > 0).then(|| {
            Gauge::new(store, store.admitted_bytes(store.limit_bytes()), store.content_bytes())
        })
    }

    /// The same, where keys are evicted behind a write or are not.
    pub(crate) fn evicting(self, evicts: bool) -> Gauge {
        Gauge { evicts, ..self }
    }

    /// That of a database's family; None without a limit.
    pub(crate) fn of_family(store: &Store, db: Db) -> Result<Option<Gauge>, StoreError> {
        if !store.view().may_have_block(db) {
            return Ok(None);
        }
        let view = store.view().knowing(db.family());
        let Some((limit_bytes, policy)) = limit_of(&view, db)? else { return Ok(None) };
        let evicts = match policy {
            EvictionPolicy::NoEviction => false,
            policy => !policy.only_expiring() || view.expires(db) > 0,
        };
        let kept_bytes = tenants::presumed_bytes(&view.history(db)?, limit_bytes);
        let gauge = Gauge::new(store, limit_bytes, view.live_bytes(db)?.saturating_add(kept_bytes));
        let lag_bytes = if db.is_of_tenant() { TENANT_LAG_BYTES } else { LAG_BYTES };
        let keeps_up = gauge.held_bytes.saturating_sub(lag_bytes) / 2 <= limit_bytes;
        let evicts = evicts
            && tenants::may_evict(kept_bytes, limit_bytes)
            && (keeps_up || !store.has_fourth_engine());
        Ok(Some(Gauge { family: Some(db.family()), evicts, ..gauge }))
    }

    /// The lower of the shard's limit and that of a database's family.
    pub(crate) fn lowest(store: &Store, db: Option<Db>) -> Result<Option<Gauge>, StoreError> {
        let family = db.map(|db| Gauge::of_family(store, db)).transpose()?.flatten();
        Ok(family.into_iter().chain(Gauge::of_shard(store)).min_by_key(Gauge::ceiling_bytes))
    }

    fn new(store: &Store, limit_bytes: u64, held_bytes: u64) -> Gauge {
        let margin_bytes = match store.has_fourth_engine() {
            true => (limit_bytes / MARGIN_PART).clamp(MARGIN_BYTES_MIN, MARGIN_BYTES_MAX),
            false => 0,
        };
        Gauge { family: None, limit_bytes, margin_bytes, held_bytes, evicts: false }
    }

    /// Whether nothing may begin that adds data: not even an empty key fits below the limit.
    pub(crate) fn is_full(&self) -> bool {
        !self.evicts && self.held_bytes.saturating_add(Store::cost(0, 0)) > self.limit_bytes
    }

    /// The most content that a write may leave.
    pub(crate) fn ceiling_bytes(&self) -> u64 {
        self.limit_bytes.saturating_add(self.margin_bytes)
    }

    /// How many bytes may be added where `freed_bytes` go; None if there are too many even without.
    pub(crate) fn left_bytes(&self, freed_bytes: u64) -> Option<u64> {
        let stays_bytes = if self.evicts { 0 } else { self.held_bytes.saturating_sub(freed_bytes) };
        self.ceiling_bytes().checked_sub(stays_bytes)
    }

    /// Whether `bytes` may be added where `freed_bytes` go.
    pub(crate) fn takes(&self, bytes: u64, freed_bytes: u64) -> bool {
        self.left_bytes(freed_bytes).is_some_and(|left_bytes| bytes <= left_bytes)
    }

    #[cold]
    pub(crate) fn refusal(&self) -> WireError {
        match self.family {
            None => WireError::OutOfMemory,
            Some(family) if family.is_of_tenant() => WireError::Custom(format!(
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

/// The limits that a write may add data under.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Adds {
    pub(crate) to_shard: bool,
    /// A database of the family.
    pub(crate) to_family: Option<Db>,
}

impl Adds {
    #[inline]
    pub(crate) fn of(spec: &Spec, db: Db, argv: Argv<'_>) -> Adds {
        let target = || databases::named(spec.id, argv).last().map_or(db, |(_, named)| Db(named));
        match spec.space {
            Space::OtherDatabase => Adds {
                to_shard: false,
                to_family: Some(target()).filter(|target| target.family() != db.family()),
            },
            Space::Copy => Adds::under(target()),
            // A fork shares all that it has. Redis gives fields deadlines when it is full, too.
            Space::Family | Space::FieldDeadlines => Adds::default(),
            // A merge asks once it knows whether it adds anything.
            Space::Merged => Adds::default(),
            // Users and scripts lie in the hidden database, and a full node takes them.
            _ if spec.flags.contains(Flags::DENYOOM) && db != Db::STAGE => Adds::under(db),
            _ => Adds::default(),
        }
    }

    /// All limits that hold for a database.
    pub(crate) fn under(db: Db) -> Adds {
        Adds { to_shard: true, to_family: Some(db) }
    }
}

/// What was decided for all operations of the transaction that is being executed.
#[derive(Debug, Default)]
pub(crate) enum Verdict {
    /// Nothing: each operation is judged by itself.
    #[default]
    Open,
    Admitted,
    Refused(WireError),
}

/// What the engine knows of the room under its limits.
#[derive(Debug, Default)]
pub(crate) struct Room {
    /// Content that the shard's limit admits for sure. It is never more than the store would admit, and when it runs
    /// out the store decides. So no decision depends on this figure, which differs between replicas.
    pub(crate) ahead_bytes: u64,
    pub(crate) verdict: Verdict,
    /// The leader evicts behind the entry or the trial that is under way.
    pub(crate) evicts_behind: bool,
    /// The pool may grow beyond its limit for the trial that is under way.
    pub(crate) trial_may_exceed: bool,
    /// The bytes that a tenant's command has reserved so far.
    pub(crate) reserved_bytes: u64,
    pub(crate) tenants: parking_lot::Mutex<TenantNotes>,
}

impl Room {
    /// Counting the content takes a look at every database, so it is done for this many bytes at once.
    const AHEAD_BYTES: u64 = 1 << 20;
    /// What each write is taken to add without asking, such as a root block.
    pub(crate) const UNASKED_BYTES: u64 = 1 << 10;

    /// For changes that add content without having asked.
    pub(crate) fn forget(&mut self) {
        self.ahead_bytes = 0;
    }

    /// The shard's gauge; None without a limit.
    pub(crate) fn gauge(&self, store: &Store) -> Option<Gauge> {
        Gauge::of_shard(store).map(|shard| shard.evicting(self.evicts_behind))
    }

    /// The same, unless its content is far below the limit or in nobody's way.
    #[inline]
    pub(crate) fn gauge_if_near(&mut self, store: &Store) -> Option<Gauge> {
        if self.ahead_bytes > 0 || self.evicts_behind {
            return None;
        }
        let is_near = |gauge: &Gauge| {
            gauge.held_bytes.saturating_add(2 * Room::AHEAD_BYTES) > gauge.limit_bytes
        };
        let near = Gauge::of_shard(store).filter(is_near);
        if near.is_none() {
            self.ahead_bytes = Room::AHEAD_BYTES;
        }
        near
    }
}

/// The limit of a database's family, and how keys make room under it; None without a limit.
pub(crate) fn limit_of(
    view: &View<'_>,
    db: Db,
) -> Result<Option<(u64, EvictionPolicy)>, StoreError> {
    let rules = view.facts(db.family())?.map(|facts| facts.rules).filter(|it| it.limit_bytes > 0);
    Ok(rules.map(|rules| (rules.limit_bytes, EvictionPolicy::of_number(rules.policy))))
}
