//! The rules of a database with a root block, whatever the command: whether it may be used, its deadline, its limit,
//! and what its leader has to do for it.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::command::spec::{Shards, Space};
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_store::{Db, Role, Store, StoreError, View};

use crate::apply::Engine;
use crate::eviction::{Eviction, EvictionPolicy, Going, Victims};
use crate::search::backlog;
use crate::search::cache::IndexCache;

/// A use in the log stands for the reads in this part of the database's time to live. A later read waits until its own
/// use is there. Reads are noted in the background from half that time on, so those of a busy database never wait.
const TTL_PARTS: u64 = 10;
/// An index that lacks room for its next keys is looked at again after so long.
const PUT_OFF_MS: u64 = 1000;
/// Reads of a database without a deadline are noted once in this time.
const NOTED_EVERY_MS: u64 = 60_000;
/// Families that give up keys for one entry, at most.
const FAMILIES_AT_ONCE: usize = 8;
/// Bytes given up ahead of need, so that not every entry evicts: a part of the limit, up to so many bytes.
const AHEAD_PART: u64 = 32;
const AHEAD_BYTES: u64 = 64 << 10;

/// The refusal of a snapshot or a branch that is not there. No write makes one anew, or a client that holds an old
/// number would go on as if the keys had been deleted.
pub(crate) fn check_exists(view: &View<'_>, db: Db) -> Result<Option<WireError>, StoreError> {
    let is_gone = db.member() >= Db::CLASSIC && view.role(db)?.is_none();
    Ok(is_gone.then(|| {
        WireError::Custom(format!(
            "NOSUCHDB the snapshot or branch {} does not exist any more",
            db.0
        ))
    }))
}

/// The refusal of a write to that database.
pub(crate) fn check_writable(view: &View<'_>, db: Db) -> Result<Option<WireError>, StoreError> {
    if db.member() >= Db::CLASSIC && view.role(db)? == Some(Role::Snapshot) {
        // READONLY would make clients look for another master.
        return Ok(Some(WireError::Static(
            "ERR this database is a snapshot, which cannot be changed: write to a branch of it (CAIRN.DB BRANCH)",
        )));
    }
    check_exists(view, db)
}

/// Whether a command is about the database that its client has selected.
fn is_about_selected(spec: &Spec) -> bool {
    let is_for_all = spec.space == Space::All || spec.shards == Shards::Together;
    !spec.is_upkeep() && !is_for_all && !matches!(spec.id, CommandId::DbList | CommandId::SwapDb)
}

/// Whether a command may use its database and write nothing, so that the log does not learn of the use by itself.
pub fn may_use_by_reading(spec: &Spec) -> bool {
    match spec.answered_by {
        AnsweredBy::Write => false,
        AnsweredBy::Server => !spec.keys.is_empty() || spec.id == CommandId::Exec,
        AnsweredBy::Script | AnsweredBy::Attempt => true,
        AnsweredBy::Read => is_about_selected(spec) && spec.parent != Some(CommandId::Db),
    }
}

/// When a database goes that was last used at `used_ms`. Reads in the first tenth of its time are not in the log.
pub(crate) fn deadline_ms(used_ms: u64, ttl_ms: u64) -> Option<u64> {
    (ttl_ms > 0).then(|| used_ms.saturating_add(ttl_ms).saturating_add(ttl_ms / TTL_PARTS))
}

/// Before a read: its refusal, or None. Notes the use of the database for the leader.
pub(crate) fn before_read(
    cx: &crate::keyspace::ReadContext<'_>,
    spec: &Spec,
) -> Result<Option<WireError>, StoreError> {
    if !is_about_selected(spec) {
        return Ok(None);
    }
    if cx.touch == crate::Touch::Use && spec.parent != Some(CommandId::Db) {
        for db in with_family(cx.db) {
            let Some((used_ms, ttl_ms)) = cx.view.used_and_ttl_ms(db)? else { continue };
            let every_ms = if ttl_ms > 0 { ttl_ms / TTL_PARTS / 2 } else { NOTED_EVERY_MS };
            if cx.now_ms > used_ms.saturating_add(every_ms) {
                cx.recency.note_database(db, ttl_ms > 0);
            }
        }
    }
    check_exists(&cx.view, cx.db)
}

/// A database, and the first of its family if that is another.
fn with_family(db: Db) -> impl Iterator<Item = Db> {
    std::iter::once(db).chain((db.member() > 0).then(|| db.family()))
}

/// The limit of a database's family, and how keys make room under it; None without a limit.
pub(crate) fn limit_of(
    view: &View<'_>,
    db: Db,
) -> Result<Option<(u64, EvictionPolicy)>, StoreError> {
    let rules = view.facts(db.family())?.map(|facts| facts.rules).filter(|it| it.limit_bytes > 0);
    Ok(rules.map(|rules| (rules.limit_bytes, EvictionPolicy::of_number(rules.policy))))
}

/// Has a database be due when its leader next has something to do for it.
pub(crate) fn renew(store: &mut Store, indexes: &IndexCache, db: Db) -> Result<(), StoreError> {
    let view = store.view().knowing(db);
    let Some((used_ms, ttl_ms)) = view.used_and_ttl_ms(db)? else { return Ok(()) };
    // A limit outlives the deadline. Where nothing else is left, the next write starts the time again.
    let has_only_rules =
        view.family_bytes(db)? == 0 && view.relatives(db)?.0 == 0 && limit_of(&view, db)?.is_some();
    let mut times = vec![deadline_ms(used_ms, ttl_ms).filter(|_| !has_only_rules)];
    let is_snapshot = view.role(db)? == Some(Role::Snapshot);
    if db.is_in_table() && !is_snapshot {
        // Damage is told by whoever reclaims: the database stays due for that.
        let of_fields = view.deadline_of_fields(db, 0).map(|first| first.map(|it| it.ms()));
        times.extend([view.first_deadline_ms(db), of_fields].map(|ms| ms.unwrap_or(Some(0))));
    }
    if db.is_in_table() && (!is_snapshot || store.has_fourth_engine()) {
        times.push(backlog::waits(indexes, &view, db).then(|| {
            // An index without room must not keep other databases from their turn.
            let is_put_off = store.has_fourth_engine() && !backlog::has_room(store, db);
            if is_put_off { store.clock_ms() + PUT_OFF_MS } else { 0 }
        }));
    }
    store.set_due(db, times.into_iter().flatten().min())
}

impl Engine {
    /// The databases whose uses must be in the log before `db` is read at `now_ms`. They could else go too early.
    pub fn unlogged_uses(&self, db: Db, now_ms: u64) -> impl Iterator<Item = Db> {
        let (view, now_ms) = (self.store.view(), now_ms.max(self.store.clock_ms()));
        // Damage is told by the read.
        with_family(db).filter(move |db| {
            view.used_and_ttl_ms(*db).ok().flatten().is_some_and(|(used_ms, ttl_ms)| {
                ttl_ms > 0 && now_ms > used_ms.saturating_add(ttl_ms / TTL_PARTS)
            })
        })
    }

    /// The refusal of a write in a database that may have a root block.
    pub(crate) fn before_write(
        &self,
        spec: &Spec,
        db: Db,
    ) -> Result<Option<WireError>, StoreError> {
        match spec.id {
            _ if self.puts.is_some() || !is_about_selected(spec) => Ok(None),
            CommandId::DbBranch | CommandId::DbForget => check_exists(&self.store.view(), db),
            _ => check_writable(&self.store.view(), db),
        }
    }

    /// After such a write: it was a use, and may have left work for the leader.
    pub(crate) fn after_write(
        &mut self,
        spec: &Spec,
        db: Db,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        for db in with_family(db).filter(|_| self.puts.is_none() && is_about_selected(spec)) {
            let ttl_ms = self.store.note_use(db, now_ms)?;
            if let Some(deadline_ms) = deadline_ms(now_ms, ttl_ms) {
                self.store.hasten(db, deadline_ms)?;
            }
        }
        if spec.space == Space::Definition && db.is_in_table() {
            renew(&mut self.store, &self.derived.indexes, db)?;
        }
        if self.store.is_on_trial() || self.puts.is_some() {
            return Ok(());
        }
        match self.excess_of(db)? {
            Some(_) => {
                self.crowded.insert(db.family());
                self.recency.serve_databases();
                self.store.hasten(db.family(), now_ms)
            }
            None => {
                self.crowded.remove(&db.family());
                Ok(())
            }
        }
    }

    /// How many bytes a family has to give up, and by which policy; None if it need not, or may not.
    fn excess_of(&self, db: Db) -> Result<Option<(u64, EvictionPolicy)>, StoreError> {
        let view = self.store.view().knowing(db.family());
        let limit =
            limit_of(&view, db)?.filter(|(_, policy)| *policy != EvictionPolicy::NoEviction);
        let Some((limit_bytes, policy)) = limit else { return Ok(None) };
        let excess = view.family_bytes(db)?.saturating_sub(limit_bytes);
        Ok((excess > 0).then(|| (excess + (limit_bytes / AHEAD_PART).min(AHEAD_BYTES), policy)))
    }

    /// Whether a write has brought a family above its limit, so that it has to give up keys.
    #[inline]
    pub fn is_crowded(&self) -> bool {
        !self.crowded.is_empty()
    }

    /// Keys of such families. A family is left alone while keys of it are among those that are `going`.
    pub fn victims_of_crowded(&self, samples: usize, draw: (u64, u64), going: &Going) -> Victims {
        let losing: BTreeSet<Db> = going.iter().map(|(db, _)| db.family()).collect();
        let mut victims = Victims::default();
        for &family in self.crowded.difference(&losing).take(FAMILIES_AT_ONCE) {
            victims.join(self.victims_of_family(family, samples, draw));
        }
        victims
    }

    /// Keys that bring the family of a database below its limit. Damage is told by whatever next meets it.
    pub fn victims_of_family(&self, db: Db, samples: usize, draw: (u64, u64)) -> Victims {
        let excess = self.excess_of(db).ok().flatten();
        let Some((bytes, policy)) = excess else { return Victims::default() };
        self.choose_in_family(db, Eviction { policy, samples }, bytes, draw).unwrap_or_default()
    }

    /// The databases of this shard that are due at `now_ms`, and `most` at most.
    pub fn due_databases(&self, now_ms: u64, most: usize) -> Vec<Db> {
        // Damage is told by whoever scrubs.
        self.store.view().due_databases(now_ms, most).unwrap_or_default()
    }
}
