//! The entry point for replicated operations.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use cairn_protocol::WireError;
use cairn_protocol::checksum::Checksums;
use cairn_protocol::command::CommandId;
use cairn_protocol::event;
use cairn_protocol::ids::{Epoch, LogIndex, Term};
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Writer;
use cairn_protocol::slot_map::UnitRange;
use cairn_store::{Db, Key, Pin, Store, StoreError};

use crate::base::compat::ENGINE_VERSION_BASE;
use crate::base::effects::Effects;
use crate::base::failure::{Failure, Fatal, catch_panic};
use crate::base::seeded_rng::OpEnv;
use crate::commands::{Handler, handler};
use crate::entry::abort::AbortedOp;
use crate::entry::command_limits::TimeLimits;
use crate::entry::cross_shard::CurrentPart;
use crate::entry::transaction::{ReplyParts, Transaction};
use crate::index::derived::AllDerived;
use crate::keyspace::admission::AdmissionState;
use crate::keyspace::dedup::DedupRecords;
use crate::keyspace::ownership::{UnitState, Units};
use crate::keyspace::staged_arguments::{apply_staged, drop_stages};
use crate::keyspace::{StoreWriter, WriteContext, prefetch};
use crate::observe::key_versions::KeyVersions;
use crate::observe::recency::Recency;
use crate::observe::running_script::RunningScript;
use crate::observe::watch::Watches;
use crate::values::encoding_limits::Limits;

/// The state machine that executes Redis commands against one shard's store.
pub struct Engine {
    pub(crate) store: Store,
    pub(crate) recency: Arc<Recency>,
    /// Whether keys are evicted when memory is full.
    evicts: AtomicBool,
    pub(crate) watches: Arc<Watches>,
    pub(crate) running: Arc<RunningScript>,
    time_limits: Arc<TimeLimits>,
    /// An empty registry that is swapped with `watches` while notifications are suppressed.
    pub(crate) no_watches: Arc<Watches>,
    pub(crate) is_muted: bool,
    limits: Limits,
    pub(crate) admission: AdmissionState,
    /// The version in the current entry's header. [`Engine::effective_version`] returns the effective version.
    pub(crate) version: u16,
    /// Index of the next operation within its entry.
    pub(crate) number: u32,
    /// The position of the current operation, or of its transaction, in the entry.
    pub(crate) position: u32,
    /// No entry after this one had an operation refused for the shard's memory.
    pub(crate) refused_upto: LogIndex,
    /// Indexes of the entry's operations to reject with `OOM`.
    pub(super) denied: BTreeSet<u32>,
    /// The units this shard owns.
    pub(crate) units: Arc<Units>,
    /// What the cluster wants to know about recent commands.
    pub command_samples: Arc<crate::observe::command_samples::CommandSamples>,
    /// The ownership state of all units until the store records one.
    pub(crate) initial_unit_state: UnitState,
    /// The units that the current transaction imports into.
    pub(crate) puts: Option<UnitRange>,
    pub(crate) current_part: CurrentPart,
    /// The current part of a paused speculation.
    pub(crate) paused_part: CurrentPart,
    pub(super) has_new_steps: bool,
    pub(crate) versions: KeyVersions,
    /// Data derived from keys, such as indexes.
    pub(crate) derived: AllDerived,
    /// Families that a write has put over their quota. Only the leader acts on this.
    pub(crate) over_quota: BTreeSet<Db>,
    /// Aborted operations, each with the entry that aborted it. Retained until an epoch includes
    /// that entry.
    pub(crate) aborted_ops: Vec<(AbortedOp, LogIndex)>,
    pub(crate) dedup: DedupRecords,
    /// Reply buffer for exactly-once operations.
    pub(crate) reply: Vec<u8>,
}

impl Engine {
    /// Creates an engine over `store` without loading its data.
    pub fn new(store: Store) -> Engine {
        let mut engine = Engine::from_parts(store, Arc::default(), Arc::default());
        engine.reload_units();
        engine
    }

    /// Creates the engine of any shard but the first. It owns no units by default, and starts with
    /// less access metadata.
    pub fn for_data_shard(store: Store) -> Engine {
        let mut engine =
            Engine { versions: KeyVersions::for_data_shard(), ..Engine::temporary(store) };
        engine.start_without_units();
        engine
    }

    /// Creates an engine with little access metadata that owns all units.
    pub(crate) fn temporary(store: Store) -> Engine {
        Engine::from_parts(store, Arc::new(Recency::for_data_shard()), Arc::default())
    }

    /// Returns a read snapshot of this engine, valid while the pin lives. It must not apply
    /// operations.
    pub fn read_snapshot(&mut self) -> (Engine, Pin) {
        let (store, pin) = self.store.read_snapshot();
        let engine = Engine {
            evicts: AtomicBool::new(self.evicts()),
            watches: Arc::clone(&self.watches),
            running: Arc::clone(&self.running),
            time_limits: Arc::clone(&self.time_limits),
            command_samples: Arc::clone(&self.command_samples),
            versions: self.versions.clone(),
            ..Engine::from_parts(store, Arc::clone(&self.recency), Arc::clone(&self.units))
        };
        (engine, pin)
    }

    /// Pauses or resumes event delivery. Pausing prevents a client from being notified of a change
    /// and then reading from a snapshot that predates it.
    pub fn hold_events(&self, is_held: bool) {
        self.watches.events.hold(is_held);
    }

    fn from_parts(store: Store, recency: Arc<Recency>, units: Arc<Units>) -> Engine {
        let limits = Limits::of(&store.view());
        Engine {
            position: 0,
            refused_upto: store.applied().1,
            store,
            recency,
            evicts: AtomicBool::new(false),
            watches: Arc::default(),
            running: Arc::default(),
            time_limits: Arc::default(),
            no_watches: Arc::default(),
            is_muted: false,
            limits,
            admission: AdmissionState::default(),
            version: ENGINE_VERSION_BASE,
            number: 0,
            denied: BTreeSet::new(),
            units,
            command_samples: Default::default(),
            initial_unit_state: UnitState::Owned,
            puts: None,
            current_part: CurrentPart::default(),
            paused_part: CurrentPart::default(),
            has_new_steps: false,
            versions: KeyVersions::default(),
            derived: AllDerived::default(),
            over_quota: BTreeSet::new(),
            aborted_ops: Vec::new(),
            dedup: DedupRecords::default(),
            reply: Vec::new(),
        }
    }

    /// Returns the store.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the store for checkpoints, configuration and statistics. Only operations may change
    /// its content.
    pub fn store_mut(&mut self) -> &mut Store {
        // The caller may change the memory limit.
        self.admission.reset_headroom();
        &mut self.store
    }

    /// See [`Store::set_checksums`].
    #[inline]
    pub fn set_checksums(&mut self, checksums: Option<Arc<Checksums>>) {
        self.store.set_checksums(checksums);
    }

    /// Returns write access for changes outside a client's operation.
    pub(crate) fn store_writer(&mut self) -> StoreWriter<'_> {
        StoreWriter::new(&mut self.store, &mut self.derived)
    }

    /// Replaces the store, as after a snapshot transfer, and returns the old one. Invalidates all
    /// watches.
    pub fn replace_store(&mut self, store: Store) -> Store {
        self.watches.events.begin_operation(&store, Db(0));
        self.watches.touch_all_databases();
        let old = std::mem::replace(&mut self.store, store);
        self.aborted_ops.clear();
        self.reset_entry_state();
        self.reload_from_store();
        old
    }

    /// Reloads all in-memory state derived from the store.
    pub(crate) fn reload_from_store(&mut self) {
        self.limits = Limits::of(&self.store.view());
        self.admission.reset_headroom();
        self.refused_upto = self.refused_upto.max(self.store.applied().1);
        self.dedup.discard();
        self.invalidate_tenant_sizes();
        self.reload_units();
        self.reload_indexes();
    }

    /// Suppresses or restores watch and event notifications.
    pub(crate) fn set_muted(&mut self, is_muted: bool) {
        if std::mem::replace(&mut self.is_muted, is_muted) != is_muted {
            std::mem::swap(&mut self.watches, &mut self.no_watches);
        }
    }

    /// Returns the thresholds at which encodings change.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the state of the script running on a background thread.
    pub fn running(&self) -> &Arc<RunningScript> {
        &self.running
    }

    /// Returns the tenants' time limits.
    pub fn time_limits(&self) -> &Arc<TimeLimits> {
        &self.time_limits
    }

    /// Returns the total and backfilling index counts of databases 0 to 15.
    pub fn index_counts(&self) -> [[usize; 2]; Db::CLASSIC as usize] {
        let (view, indexes) = (self.store.view(), &self.derived.indexes);
        std::array::from_fn(|db| {
            indexes.with(&view, Db(db as u64), |set| [set.len(), set.backfilling().count()])
        })
    }

    /// Sets the engine version for the next entry's operations. Defaults to the base version.
    pub fn begin_entry(&mut self, engine_version: u16) {
        self.version = engine_version;
    }

    /// Returns the time that an operation sees. It goes back only for a prepared part.
    #[inline(always)]
    pub(crate) fn now_ms(&self, at: &OpEnv) -> u64 {
        at.now_ms.max(self.store.clock_ms()).min(self.current_part.latest_ms)
    }

    /// Returns the engine version that governs the next operation.
    #[inline]
    pub(crate) fn effective_version(&self) -> u16 {
        self.upgraded_version().unwrap_or(self.version)
    }

    /// Returns the version of the last upgrade in the log; None before version 4.
    #[inline]
    pub fn upgraded_version(&self) -> Option<u16> {
        self.store.upgraded_version()
    }

    /// Executes one replicated operation and writes its reply into `w`.
    ///
    /// A command that is invalid or out of memory gets Redis's error and changes nothing.
    ///
    /// # Errors
    /// [`Fatal`]: the operation may be partially applied. Apply nothing more until the speculative execution is rolled back or the engine is [rewound](Self::rewind).
    pub fn apply(
        &mut self,
        op: &OpRef<'_>,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        self.apply_hashed(op, None, at, w)
    }

    /// Like [`apply`](Self::apply), with one key already hashed for [`prefetch`](Self::prefetch).
    /// `key` must borrow the same bytes as the operation.
    ///
    /// # Errors
    /// As [`apply`](Self::apply).
    pub fn apply_hashed(
        &mut self,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        self.apply_in_parts(op, key, at, w, None)
    }

    /// Like [`apply_hashed`](Self::apply_hashed), but can deliver a transaction's replies
    /// individually through `parts`.
    #[inline(always)]
    pub(crate) fn apply_in_parts(
        &mut self,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        at: &OpEnv,
        w: &mut Writer<'_>,
        parts: Option<ReplyParts<'_>>,
    ) -> Result<Effects, Fatal> {
        self.run_as_committed(op.command, |engine| match op.fence() {
            None => engine.execute_command(op, key, at, w, parts),
            Some(fence) => engine.execute_fenced(op, fence, at, w),
        })
    }

    /// Runs an operation with access to the space reserved for committed operations, converting a
    /// panic into an error.
    #[inline(always)]
    pub(crate) fn run_as_committed(
        &mut self,
        command: CommandId,
        run: impl FnOnce(&mut Engine) -> Result<Effects, Fatal>,
    ) -> Result<Effects, Fatal> {
        self.store.begin_entry();
        self.store.set_applying_committed(
            !self.store.is_speculating() || self.admission.speculation_may_exceed,
        );
        let applied = catch_panic(|| run(self)).unwrap_or_else(|source| {
            self.abort_operation();
            Err(Fatal { command: command.spec().name, source })
        });
        self.store.set_applying_committed(false);
        applied
    }

    /// Resets the in-progress state of an operation that failed partway.
    #[cold]
    pub(crate) fn abort_operation(&mut self) {
        self.store.abort_operation();
        self.end_exec();
    }

    /// Skips an aborted or duplicate operation: consumes its operation numbers and drops its staged
    /// arguments.
    #[cold]
    pub(crate) fn skip(&mut self, op: &OpRef<'_>, at: &OpEnv) -> Result<Effects, Fatal> {
        let parts: Vec<OpRef<'_>> = match op.command {
            // An undecodable transaction never consumed any numbers.
            CommandId::InternalExec => {
                Transaction::new(op, at).into_iter().flatten().map(|(part, _)| part).collect()
            }
            _ => vec![*op],
        };
        self.run_as_committed(op.command, |engine| {
            for part in &parts {
                engine.take_op_denial();
                let dropped = drop_stages(&mut engine.context(part.command, Db::STAGE, *at), part);
                let dropped = dropped.or_else(|failure| write_error(failure).map(drop));
                dropped.map_err(|source| Fatal { command: part.command.spec().name, source })?;
            }
            Ok(Effects::default())
        })
    }

    pub(crate) fn execute_command(
        &mut self,
        op: &OpRef<'_>,
        key: Option<Key<'_>>,
        at: &OpEnv,
        w: &mut Writer<'_>,
        parts: Option<ReplyParts<'_>>,
    ) -> Result<Effects, Fatal> {
        let (spec, argv) = (op.command.spec(), op.argv());
        let is_denied = op.command != CommandId::InternalExec && self.take_op_denial();
        if !spec.accepts(argv.len()) {
            w.error(&WireError::WrongArity(spec.name));
            return Ok(Effects::default());
        }
        if self.watches.has_observers() {
            self.watches.events.begin_operation(&self.store, Db(op.db));
        }
        let write = match handler(op.command) {
            Handler::Write(write) => write,
            Handler::Read(_) => return self.read_hashed(spec, Db(op.db), argv, key, at, w),
            Handler::Transaction => return self.exec(op, at, w, parts),
            Handler::Records => {
                let changed = match op.command {
                    CommandId::InternalShardMap => {
                        self.change_shard_map(argv, w).and_then(|is_accepted| {
                            if let Some(signature) = event::signer(op).filter(|_| is_accepted)
                                && let Some(event) = self.event_of(op, signature)?
                            {
                                let at = OpEnv { now_ms: self.now_ms(at), ..*at };
                                self.context(op.command, Db::STAGE, at).record_event(*event)?;
                            }
                            Ok(Effects::default())
                        })
                    }
                    CommandId::InternalRecall => Ok(self.recall(op, w)),
                    CommandId::InternalStep => self.begin_step(op, w),
                    CommandId::InternalReceipts => self.change_dedup_records(argv, w),
                    _ => {
                        let before = (Arc::clone(&self.units), self.store.view().totals());
                        let changed = self.change_units(op, w);
                        if !Arc::ptr_eq(&before.0, &self.units)
                            || before.1 != self.store.view().totals()
                        {
                            self.invalidate_tenant_sizes();
                        }
                        changed
                    }
                };
                return changed.map_err(|source| Fatal { command: spec.name, source });
            }
            Handler::Speculation => {
                w.error_text("ERR scripts are executed before the log, not by it");
                return Ok(Effects::default());
            }
            Handler::Server if matches!(op.command, CommandId::Publish | CommandId::SPublish) => {
                if self.current_part.id.is_some() {
                    // Each operation of a part has a reply.
                    w.int(0);
                }
                // Published by a script. Each replica notifies its local subscribers.
                self.watches.events.begin_operation(&self.store, Db(op.db));
                self.watches.events.record_published(op);
                return Ok(Effects::default());
            }
            Handler::Server => {
                w.error_text("ERR this command is answered by the server, not by the log");
                return Ok(Effects::default());
            }
        };
        // Skip the ownership check for a step of a cluster operation, which has a fencing token. It
        // applies to whichever units the shard owns, and must run even while clients are blocked.
        let is_wrong_shard = !self.units.serves_all()
            && op.fence().is_none()
            && (self.is_misrouted(spec, Db(op.db), argv) || self.lacks_fence(op));
        let fatal = |source| Fatal { command: spec.name, source };
        let (db, now_ms) = (Db(op.db), self.now_ms(at));
        let may_have_block = self.store.view().may_have_block(db);
        // Boxed, since copying an unused error would cost every write a store-forwarding stall.
        let mut rejection = self.check_cross_shard(spec, db, argv).map(Box::new);
        if may_have_block && rejection.is_none() {
            rejection = self.before_write(op).map_err(fatal)?.map(Box::new);
        }
        if rejection.is_none() {
            match self.admit(op) {
                Ok(None) => {}
                Ok(Some(refusal)) => rejection = Some(Box::new(refusal)),
                Err(source) => return Err(fatal(source)),
            }
        }
        let is_executed = !is_wrong_shard && rejection.is_none() && !is_denied;
        let (start, evicts) = (w.position(), self.evicts());
        let owns_unit = !may_have_block || self.owns(db, b"");
        let mut tenant = None;
        if db.belongs_to_tenant() {
            tenant = Some(self.before_tenant_write(op).map_err(fatal)?);
        }
        let event = match event::signer(op).filter(|_| is_executed) {
            Some(user) => self.event_of(op, user).map_err(fatal)?,
            None => None,
        };
        let seed = self.current_part.seed.unwrap_or(at.seed);
        let mut cx = self.context(op.command, db, OpEnv { now_ms, seed });
        (cx.owns_unit, cx.hashed, cx.op) = (owns_unit, key, Some(op));
        cx.staged = (op.has_staged() && spec.space.adopts_values()).then_some(op);
        let outcome = if is_wrong_shard {
            drop_stages(&mut cx, op).and(Err(WireError::WrongShard.into()))
        } else if let Some(rejection) = rejection {
            drop_stages(&mut cx, op).and(Err((*rejection).into()))
        } else if is_denied {
            drop_stages(&mut cx, op).and(Err(oom_error(&cx.store, evicts).into()))
        } else if op.has_staged() {
            apply_staged(&mut cx, op, |cx, argv| write(cx, argv, w))
        } else {
            write(&mut cx, argv, w)
        };
        #[cfg(debug_assertions)]
        crate::base::failpoint::check(argv, cx.store.is_speculating());
        cx.update_derived().map_err(fatal)?;
        // A compare-and-set that changes nothing succeeds too.
        let has_effect = |_: &_| outcome.is_ok() && (db != Db::STAGE || cx.effects.changed > 0);
        if let Some(event) = event.filter(has_effect) {
            cx.record_event(*event).map_err(fatal)?;
        }
        let effects = cx.effects;
        if may_have_block && is_executed {
            if let Some(before) = tenant {
                self.after_tenant_write(op, before, &effects, now_ms).map_err(fatal)?;
            }
            self.after_write(spec, db, now_ms).map_err(fatal)?;
        }
        match op.command {
            CommandId::SnapshotRollback => {
                self.reload_units();
                self.invalidate_tenant_sizes();
            }
            CommandId::FlushAll => self.invalidate_tenant_sizes(),
            CommandId::Copy | CommandId::Move | CommandId::SwapDb => {
                for (_, other) in cairn_protocol::command::databases::numeric_args(spec.id, argv) {
                    self.admission.tenants.get_mut().note_resized(Db(other));
                }
            }
            CommandId::InternalClock => self.clamp_dedup_horizons().map_err(fatal)?,
            _ => {}
        }
        match outcome {
            Ok(()) => Ok(effects),
            Err(failure) => {
                if is_denied || matches!(failure, Failure::Reply(WireError::OutOfMemory)) {
                    self.note_refusal();
                }
                reply_with_failure(failure, effects, (w, start)).map_err(fatal)
            }
        }
    }

    /// Records that an outcome depended on the size of other databases.
    #[cold]
    pub(crate) fn note_refusal(&mut self) {
        self.refused_upto = self.store.applied().1.next();
    }

    /// Returns an entry after which no operation was refused for the shard's memory. From there on, a
    /// replay of only one family's operations gives that family's true state.
    pub fn refused_upto(&self) -> LogIndex {
        self.refused_upto
    }

    /// Builds the context for a write without staged arguments, in a database this shard owns.
    #[inline]
    fn context(&mut self, command: CommandId, db: Db, at: OpEnv) -> WriteContext<'_> {
        let version = self.effective_version();
        WriteContext {
            now_ms: at.now_ms,
            units: &self.units,
            owns_unit: true,
            is_importing: self.puts.is_some(),
            store: StoreWriter::new(&mut self.store, &mut self.derived),
            recency: &self.recency,
            watches: &self.watches,
            versions: &mut self.versions,
            command,
            named: None,
            limits: &mut self.limits,
            admission: &mut self.admission,
            denied: &mut self.denied,
            version,
            entry_version: self.version,
            db,
            seed: at.seed,
            op: None,
            staged: None,
            hashed: None,
            effects: Effects::default(),
        }
    }

    /// Consumes the next operation number and returns whether that operation is denied.
    #[inline]
    pub(crate) fn take_op_denial(&mut self) -> bool {
        let is_denied = self.denies_next();
        self.number = self.number.wrapping_add(1);
        is_denied
    }

    /// Whether the next operation is denied, without consuming its number.
    #[inline]
    pub(crate) fn denies_next(&self) -> bool {
        !self.denied.is_empty() && self.denied.contains(&self.number)
    }

    /// Sets whether keys are evicted when memory is full.
    pub fn set_evicts(&self, evicts: bool) {
        self.evicts.store(evicts, Ordering::Relaxed);
    }

    /// Whether keys are evicted when memory is full.
    #[inline]
    pub fn evicts(&self) -> bool {
        self.evicts.load(Ordering::Relaxed)
    }

    /// Returns the error for an operation that does not fit in the pool.
    pub fn oom_error(&self) -> WireError {
        oom_error(&self.store, self.evicts())
    }

    /// Resets per-entry state.
    #[inline]
    pub(crate) fn reset_entry_state(&mut self) {
        (self.number, self.position) = (0, 0);
        self.version = ENGINE_VERSION_BASE;
        self.admission.evicts_afterwards = false;
        self.admission.part_growth = None;
        self.denied.clear();
    }

    /// Marks the log as applied through `index` and advances the clock to the entry's timestamp.
    pub fn finish_entry(&mut self, term: Term, index: LogIndex, now_ms: u64) {
        self.reset_entry_state();
        let sealed = self.store.sealed_applied().1;
        self.aborted_ops.retain(|(_, logged_at)| *logged_at > sealed);
        let clock_ms = self.store.clock_ms().max(now_ms);
        self.store.set_applied(term, index, clock_ms);
        self.store.end_entry();
        self.watches.events.wake();
    }

    /// Computes a key's slot and hash, for [`prefetch`](Self::prefetch) and the subsequent command.
    #[inline]
    pub fn hash<'k>(&self, key: &'k [u8]) -> Key<'k> {
        self.store.key(key)
    }

    /// Prefetches the memory that commands on `keys` will access.
    pub fn prefetch(&self, keys: &[(Db, Key<'_>)]) {
        prefetch::fetch(keys, self.store.view(), &self.recency);
    }
}

/// Replaces a write's partial reply, which begins at `start`, with its error.
#[cold]
#[inline(never)]
fn reply_with_failure(
    failure: Failure,
    effects: Effects,
    (w, start): (&mut Writer<'_>, usize),
) -> Result<Effects, StoreError> {
    w.truncate_to(start);
    let error = write_error(failure)?;
    w.error(&error);
    Ok(Effects { misrouted: error.is_wrong_shard().into(), ..effects })
}

/// Returns an OOM error that names the cause: storage, snapshots or data. The text may differ
/// between replicas; the effect does not.
fn oom_error(store: &Store, evicts: bool) -> WireError {
    if let Some(rejection) = store.storage_full_error() {
        return WireError::Custom(format!(
            "OOM {rejection}; free space there, and writes resume within a second"
        ));
    }
    if !store.is_filled_by_snapshots() {
        // With eviction enabled, reaching the limit does not by itself reject a write. So if a
        // snapshot exists, name it as the cause.
        return match evicts && store.newest_snapshot() != Epoch(0) {
            true => WireError::Static(
                "OOM evicting keys that a snapshot retains frees no space: drop the snapshot \
                 (CAIRN.SNAPSHOT LIST, CAIRN.SNAPSHOT DROP) or raise maxmemory",
            ),
            false => WireError::OutOfMemory,
        };
    }
    let kept_mb = store.usage().kept_bytes.div_ceil(1 << 20);
    WireError::Custom(match store.newest_snapshot() {
        Epoch(0) => {
            format!("OOM {kept_mb} MB from dropped snapshots are still being freed: try again")
        }
        _ => format!(
            "OOM snapshots keep {kept_mb} MB in addition to the live data, and no space is left: \
             drop some (CAIRN.SNAPSHOT LIST, CAIRN.SNAPSHOT DROP) or raise maxmemory"
        ),
    })
}

/// Converts a write's failure into an error reply, unless continuing could make replicas diverge.
/// That includes a physically full pool: another replica may have space, and the operation may be
/// partially applied. The proposer must ensure that operations fit (`estimate`).
#[inline(never)]
fn write_error(failure: Failure) -> Result<WireError, StoreError> {
    match failure {
        Failure::Reply(error) => Ok(error),
        Failure::Deferred => Ok(WireError::Static("ERR a write cannot be deferred")),
        Failure::Store(error @ StoreError::TooLong { .. }) => {
            Ok(WireError::Custom(format!("ERR {error}")))
        }
        Failure::Store(error) => Err(error),
    }
}

impl Engine {
    /// Reloads index definitions. Call after changing the store outside an operation.
    pub(crate) fn reload_indexes(&mut self) {
        self.derived.indexes.invalidate_all(&self.store);
    }
}

#[cfg(test)]
mod tests {
    use cairn_protocol::op::encode_op;
    use cairn_protocol::resp::Argv;
    use cairn_protocol::resp::Proto;

    use super::*;
    use crate::commands::internal;
    use crate::commands::test::TestEngine;

    fn op(command: CommandId, words: &[&[u8]]) -> Vec<u8> {
        let mut op = Vec::new();
        encode_op(&mut op, command, 0, Argv::from(words));
        op
    }

    #[test]
    fn an_engine_is_shared_by_readers_on_many_threads() {
        fn shared<T: Send + Sync>() {}
        shared::<Engine>();
    }

    #[test]
    fn invalid_operations_fail_without_changes() {
        let mut fixture = TestEngine::new();
        let arity = b"-ERR wrong number of arguments for 'set' command\r\n";
        assert_eq!(fixture.internal(|out| out.extend(op(CommandId::Set, &[b"SET", b"k"]))), arity);
        let reply = fixture.internal(|out| out.extend(op(CommandId::Ping, &[b"PING"])));
        assert!(reply.starts_with(b"-ERR"));
        let reply =
            fixture.internal(|out| out.extend(op(CommandId::InternalReclaim, &[b"x", b"y"])));
        assert!(reply.starts_with(b"-ERR"));
        fixture.check(&[("DBSIZE", ":0")]);
    }

    #[test]
    fn a_read_among_the_operations_is_answered() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET k v", "+OK")]);
        let reply = fixture.internal(|out| out.extend(op(CommandId::Get, &[b"GET", b"k"])));
        assert_eq!(reply, b"$1\r\nv\r\n");
    }

    #[test]
    fn effects_count_what_happened() {
        let effects = |changed, expired, hits, misses| Effects {
            changed,
            expired,
            hits,
            misses,
            ..Effects::default()
        };
        let mut fixture = TestEngine::new();
        let rows: &[(&[&[u8]], Effects)] = &[
            (&[b"SET", b"k", b"v"], effects(1, 0, 0, 0)),
            (&[b"GET", b"k"], effects(0, 0, 1, 0)),
            (&[b"GET", b"x"], effects(0, 0, 0, 1)),
            (&[b"MGET", b"k", b"x", b"k"], effects(0, 0, 2, 1)),
            (&[b"MSET", b"a", b"1", b"b", b"2"], effects(2, 0, 0, 0)),
            (&[b"SET", b"a", b"1", b"GET", b"PX", b"5"], effects(1, 0, 1, 0)),
            (&[b"SET", b"a", b"1", b"NX"], effects(0, 0, 0, 0)),
            (&[b"INCR", b"k"], effects(0, 0, 0, 0)),
            (&[b"DEL", b"k", b"b", b"x"], effects(2, 0, 0, 0)),
            (&[b"EXPIRE", b"x", b"1"], effects(0, 0, 0, 0)),
        ];
        for (words, wanted) in rows {
            fixture.run(words);
            assert_eq!(fixture.effects, *wanted, "{}", words[0].escape_ascii());
        }
        fixture.advance_ms(5);
        fixture.run(&[b"DEL", b"a"]);
        assert_eq!(fixture.effects, effects(0, 1, 0, 0));
        fixture.run(&[b"FLUSHALL"]);
        assert_eq!(fixture.effects, Effects::default());
    }

    #[test]
    fn time_runs_backwards_only_where_an_operation_says_so() {
        let mut fixture = TestEngine::new();
        fixture.check(&[("SET k v PX 100", "+OK")]);
        let now_ms = fixture.now_ms();
        fixture.engine.finish_entry(Term(1), LogIndex(1), now_ms + 1000);
        fixture.check(&[("GET k", "$-1"), ("SET k v PX 100 GET", "$-1"), ("PTTL k", ":100")]);
        fixture.engine.finish_entry(Term(1), LogIndex(2), now_ms);
        assert_eq!(fixture.engine.store().clock_ms(), now_ms + 1000);
        fixture.check(&[("SET k v PX 100", "+OK"), ("OBJECT IDLETIME k", ":0")]);
        assert_eq!(fixture.internal(|out| internal::encode_clock(out, now_ms)), b"+OK\r\n");
        // Keys written in the meantime keep their expiry times.
        fixture.check(&[
            ("PTTL k", ":1100"),
            ("OBJECT IDLETIME k", ":0"),
            ("SET k v PX 100", "+OK"),
        ]);
        fixture.engine.finish_entry(Term(1), LogIndex(3), now_ms);
        assert_eq!(fixture.engine.store().clock_ms(), now_ms);
        fixture.advance_ms(100);
        fixture.check(&[("GET k", "$-1")]);
    }

    #[test]
    fn prehashed_keys_give_the_same_results() {
        let mut fixture = TestEngine::new();
        let at = OpEnv { now_ms: fixture.now_ms(), seed: 0 };
        let set = op(CommandId::Set, &[b"SET", b"k", b"v"]);
        let set = OpRef::decode(&set).unwrap();
        let name = set.argv().get(1).unwrap();
        let key = fixture.engine.hash(name);
        fixture.engine.prefetch(&[(Db(0), key)]);
        let mut w = Writer::suppressed();
        fixture.engine.apply_hashed(&set, Some(key), &at, &mut w).unwrap();
        for (other, wanted) in [(name, &b"$1\r\nv\r\n"[..]), (b"x", b"$-1\r\n")] {
            let (mut reply, argv) = (Vec::new(), [&b"GET"[..], other]);
            let mut w = Writer::new(&mut reply, Proto::Resp2);
            let (argv, spec) = (Argv::from(&argv), CommandId::Get.spec());
            fixture.engine.read_hashed(spec, Db(0), argv, Some(key), &at, &mut w).unwrap();
            assert_eq!(reply, wanted);
        }
    }

    #[test]
    fn cached_headroom_does_not_affect_the_limit() {
        // A replica with cached headroom must decide like a restarted one that recomputes it.
        let mut fixture = TestEngine::full_at(3 << 20);
        let mut fresh = TestEngine::full_at(3 << 20);
        let value = vec![b'x'; 30_000];
        let mut refused = 0;
        for n in 0..150 {
            let name = format!("key:{n}");
            let reply = fixture.run(&[b"SET", name.as_bytes(), &value]);
            fresh.engine.store_mut();
            assert_eq!(fresh.run(&[b"SET", name.as_bytes(), &value]), reply, "{n}");
            refused += u32::from(reply.starts_with(b"-OOM"));
        }
        assert!((20..100).contains(&refused), "{refused}");
    }

    #[test]
    #[ignore = "slow"]
    fn unreserved_growth_is_counted() {
        let long_name = [b'n'; 200];
        let growing: [&[&[u8]]; 2] =
            [&[b"EXPIRE", b"KEY", b"100"], &[b"RENAME", b"KEY", &long_name]];
        for (words, keys) in growing.into_iter().zip([60_000, 3000]) {
            let mut fixture = TestEngine::new();
            let names: Vec<String> = (0..keys).map(|n| format!("key:{n}")).collect();
            for name in &names {
                fixture.run(&[b"SET", name.as_bytes(), b"v"]);
            }
            fixture.limit_free_space((1 << 20) + 20_000);
            fixture.check(&[("SET asks v", "+OK")]);
            for name in &names {
                let target = format!("{}{name}", "n".repeat(200));
                let words: Vec<&[u8]> = words
                    .iter()
                    .map(|&word| match word {
                        b"KEY" => name.as_bytes(),
                        word if word == long_name => target.as_bytes(),
                        word => word,
                    })
                    .collect();
                assert!(!fixture.run(&words).starts_with(b"-"));
            }
            let reply = fixture.run(&[b"SET", b"large", &vec![b'x'; 1_000_000]]);
            assert!(reply.starts_with(b"-OOM"), "after {}", words[0].escape_ascii());
        }
    }
}
