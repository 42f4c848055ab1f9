//! The entry point for read-only commands.

use cairn_protocol::command::Spec;
use cairn_protocol::command::keys::keys_of;
use cairn_protocol::command::spec::{Effort, Group};
use cairn_protocol::fuel::{self, FuelLimits};
use cairn_protocol::resp::{Argv, Writer};
use cairn_protocol::{WireError, database};
use cairn_store::{Db, Key, StoreError, View};

use crate::base::effects::Effects;
use crate::base::expiry::exists_at;
use crate::base::failure::{Failure, Fatal, PANICKED, catch_panic};
use crate::base::seeded_rng::OpEnv;
use crate::commands::{Handler, handler};
use crate::entry::engine::Engine;
use crate::keyspace::ownership::Units;
use crate::keyspace::{
    COPIED_BYTES_MAX, ReadContext, RootHold, Touch, ZeroCopyReply, database_rules,
};
use crate::observe::events::{EventClasses, EventName};
use crate::observe::recency::Recency;

impl Engine {
    /// Executes a read-only command, whose arity has been checked, and writes its reply into `w`.
    ///
    /// Reads may run concurrently. Corruption becomes an error reply with its location and remedy;
    /// other keys stay readable.
    ///
    /// # Errors
    /// [`Fatal`] if storage fails entirely.
    #[inline]
    pub fn read(
        &self,
        spec: &Spec,
        db: Db,
        argv: Argv<'_>,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        self.read_hashed(spec, db, argv, None, at, w)
    }

    /// Like [`read`](Self::read), with one key already hashed for [`prefetch`](Self::prefetch).
    /// `key` must borrow the same bytes as `argv`.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    #[inline]
    pub fn read_hashed(
        &self,
        spec: &Spec,
        db: Db,
        argv: Argv<'_>,
        key: Option<Key<'_>>,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        self.read_with((RootHold::Call, false, Touch::Use), spec, db, argv, key, at, w)
    }

    /// Like [`read_hashed`](Self::read_hashed), for callers that block others: a slow read writes
    /// nothing and sets [`Effects::deferred`]. `touch` controls whether access metadata is updated.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    #[inline]
    #[allow(clippy::too_many_arguments)]
    pub fn read_or_defer(
        &self,
        spec: &Spec,
        db: Db,
        argv: Argv<'_>,
        key: Option<Key<'_>>,
        touch: Touch,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        self.read_with((RootHold::Lock, false, touch), spec, db, argv, key, at, w)
    }

    /// Like [`read_or_defer`](Self::read_or_defer), for a search while no other client needs the
    /// lock. It is deferred only after about a millisecond of work.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    #[inline(never)]
    pub fn search_uncontended(
        &self,
        (spec, db, argv): (&Spec, Db, Argv<'_>),
        touch: Touch,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        self.read_with((RootHold::Lock, true, touch), spec, db, argv, None, at, w)
    }

    #[allow(clippy::too_many_arguments)]
    #[inline(always)]
    fn read_with(
        &self,
        (hold, is_uncontended, touch): (RootHold, bool, Touch),
        spec: &Spec,
        db: Db,
        argv: Argv<'_>,
        key: Option<Key<'_>>,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> Result<Effects, Fatal> {
        if self.is_misrouted(spec, db, argv) {
            w.error(&WireError::WrongShard);
            let locked = self.units.locks().blocks(self.units.sharded(), (spec, db, argv), None);
            return Ok(Effects { misrouted: 1, locked, ..Effects::default() });
        }
        if let Some(rejection) = self.check_cross_shard(spec, db, argv) {
            w.error(&rejection);
            return Ok(Effects::default());
        }
        let cx = ReadContext {
            view: self.store.view().at(self.now_ms(at)),
            recency: &self.recency,
            units: &self.units,
            db,
            now_ms: self.now_ms(at),
            seed: at.seed,
            hashed: key,
            hold,
            is_uncontended,
            touch,
            running: Some(&self.running),
            versions: Some(&self.versions),
            zero_copy: None,
            effects: Effects::default(),
        };
        let (effects, _) = execute(cx, spec, argv, w)?;
        if effects.misses > 0 && self.watches.has_observers() {
            self.notify_misses(spec, db, argv, at.now_ms);
        }
        Ok(effects)
    }

    /// Emits `keymiss` events for a command's missing keys.
    #[inline(never)]
    fn notify_misses(&self, spec: &Spec, db: Db, argv: Argv<'_>, now_ms: u64) {
        let events = &self.watches.events;
        if !events.wanted().contains(EventClasses::MISSED) {
            return;
        }
        for position in keys_of(spec.id.spec(), argv) {
            let key = self.store.key(&argv[position]);
            let found = self.store.get(db, &key).ok().flatten();
            let exists = |record| exists_at(&self.store.view(), &record, now_ms).unwrap_or(true);
            if !found.is_some_and(exists) {
                events.record(&EventName::MISSED, db, &key);
            }
        }
        events.wake();
    }
}

/// Like [`Engine::read`], on any root. On a pinned root, a slow read such as KEYS needs no lock.
///
/// `at` must not be earlier than the shard's clock.
///
/// # Errors
/// As [`Engine::read`].
pub fn read_view(
    view: View<'_>,
    (recency, units): (&Recency, &Units),
    (spec, db, argv): (&Spec, Db, Argv<'_>),
    touch: Touch,
    at: &OpEnv,
    w: &mut Writer<'_>,
) -> Result<Effects, Fatal> {
    let cx =
        ReadContext { units, ..ReadContext::of_view(view, recency, db, at, RootHold::Call, touch) };
    execute(cx, spec, argv, w).map(|(effects, _)| effects)
}

/// Like [`read_view`], but returns a large string zero-copy. `w` then holds only the reply header;
/// the caller sends the bytes and the final CRLF, and keeps the root pinned until then.
///
/// # Errors
/// As [`Engine::read`].
pub fn read_zero_copy(
    view: View<'_>,
    (recency, units): (&Recency, &Units),
    (spec, db, argv): (&Spec, Db, Argv<'_>),
    touch: Touch,
    at: &OpEnv,
    w: &mut Writer<'_>,
) -> Result<(Effects, Option<ZeroCopyReply>), Fatal> {
    let cx =
        ReadContext { units, ..ReadContext::of_view(view, recency, db, at, RootHold::Pin, touch) };
    execute(cx, spec, argv, w)
}

#[inline]
fn execute(
    mut cx: ReadContext<'_>,
    spec: &Spec,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(Effects, Option<ZeroCopyReply>), Fatal> {
    let Handler::Read(read) = handler(spec.id) else {
        w.error_text("ERR this command is not a read");
        return Ok((Effects::default(), None));
    };
    let start = w.position();
    let answered = catch_panic(|| match cx.hold == RootHold::Lock && cx.view.is_paged() {
        true => run_if_resident(&mut cx, (spec, read), argv, w),
        false => run(&mut cx, (spec, read), argv, w),
    });
    if let Err(failure) = answered.unwrap_or_else(|panic| Err(panic.into())) {
        cx.zero_copy = None;
        w.truncate_to(start);
        if matches!(failure, Failure::Deferred) {
            // Hits and misses are counted when the read is retried.
            return Ok((Effects { deferred: true, ..Effects::default() }, None));
        }
        let error = read_error(failure).map_err(|source| Fatal { command: spec.name, source })?;
        cx.effects.misrouted = u32::from(error.is_wrong_shard());
        w.error(&error);
    }
    Ok((cx.effects, cx.zero_copy))
}

type ReadHandler = fn(&mut ReadContext<'_>, Argv<'_>, &mut Writer<'_>) -> Result<(), Failure>;

#[inline(always)]
fn run(
    cx: &mut ReadContext<'_>,
    (spec, read): (&Spec, ReadHandler),
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), Failure> {
    if cx.view.may_have_block(cx.db) {
        enter(cx, spec)?;
        if cx.hold == RootHold::Lock
            && spec.effort != Effort::ZeroCopy
            && database::tenant(cx.db.0).is_some()
        {
            return read_bounded(w.position(), &mut || read(cx, argv, w));
        }
    }
    // A search has its own budget, and a single string is checked by its length.
    let is_limited = cx.hold == RootHold::Lock
        && spec.effort != Effort::ZeroCopy
        && spec.group != Group::Search
        && can_run_on_pinned_root(spec);
    let answered = match is_limited {
        true => {
            let bytes = COPIED_BYTES_MAX as usize;
            fuel::with_memory(w.position() + bytes, bytes, || read(cx, argv, w))
                .unwrap_or(Err(Failure::Deferred))
        }
        false => read(cx, argv, w),
    };
    #[cfg(debug_assertions)]
    crate::base::failpoint::check(argv, false);
    answered
}

/// Whether a read may be deferred at any point. Commands about the shard itself may need more than a
/// pinned root.
#[inline]
fn can_run_on_pinned_root(spec: &Spec) -> bool {
    !spec.is_internal()
        && (!spec.keys.is_empty() || spec.lists_keys() || spec.effort != Effort::Short)
}

/// Runs a read under the lock of a pool that is larger than memory, and defers it as soon as it needs
/// the disk.
#[cold]
#[inline(never)]
fn run_if_resident(
    cx: &mut ReadContext<'_>,
    (spec, read): (&Spec, ReadHandler),
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Result<(), Failure> {
    let (view, mut work) = (cx.view, || run(cx, (spec, read), argv, w));
    match can_run_on_pinned_root(spec) {
        true => view.if_resident(work).unwrap_or(Err(Failure::Deferred)),
        false => work(),
    }
}

/// Runs a tenant's read under the lock, deferring it once it exceeds a work budget, regardless of
/// the handler's estimate. Its reply begins at `start`.
#[inline(never)]
fn read_bounded(
    start: usize,
    read: &mut dyn FnMut() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let bound = FuelLimits {
        steps: 20_000,
        deadline: 0,
        bytes: start + COPIED_BYTES_MAX as usize,
        ..FuelLimits::NONE
    };
    fuel::within(bound, read).unwrap_or(Err(Failure::Deferred))
}

/// Caches the lookup of the database's root block, if it has one, and checks the read against the
/// database's rules.
#[inline(never)]
fn enter(cx: &mut ReadContext<'_>, spec: &Spec) -> Result<(), Failure> {
    cx.view = cx.view.with_cached_db(cx.db);
    database_rules::before_read(cx, spec)?.map_or(Ok(()), |rejection| Err(rejection.into()))
}

/// Converts a read's failure into an error reply, unless it is fatal.
#[cold]
fn read_error(failure: Failure) -> Result<WireError, StoreError> {
    match failure {
        Failure::Reply(error) => Ok(error),
        Failure::Deferred => Ok(WireError::Static("ERR this read cannot be deferred")),
        Failure::Store(error @ StoreError::Corrupt(_)) => Ok(WireError::Corrupt(error.to_string())),
        Failure::Store(error @ (StoreError::Full | StoreError::TooLong { .. })) => {
            Ok(WireError::Custom(format!("ERR {error}")))
        }
        // A read changes nothing, so a panic in it is not fatal.
        Failure::Store(StoreError::Panicked(_)) => Ok(WireError::Static(PANICKED)),
        Failure::Store(error) => Err(error),
    }
}
