//! Keeps each branch's merge base in step with its origin.
//!
//! A base says which of the branch's changes the origin has. A rollback can undo a merge, so it must
//! also restore the base. A base is therefore saved before it changes, if the origin has a snapshot
//! that no saved base covers. Numbers grow with time, so a snapshot's base is the first one saved
//! after it, or else the current one.

use cairn_protocol::compat::Rule;
use cairn_store::{Db, DbInfo, Role, View};

use super::snapshots_and_branches::{RELATIVES_MAX, TENANT_MEMBERS_MAX, allocate_member};
use super::{custom_error, snapshots_of};
use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;

/// Values of a base's `used_ms`. It is 0 if the base has not advanced since engine version 6.
const ADVANCED: u64 = 1;
/// The true base is unknown, so the branch cannot be merged.
pub(super) const LOST: u64 = 2;

/// A branch and its bases.
struct Bases {
    branch: Db,
    current: (Db, DbInfo),
    /// Newest first. Each base's `inherited_bytes` holds the member number of the next.
    saved: Vec<(Db, DbInfo)>,
}

impl Bases {
    /// Returns `None` unless `branch` merges into `origin`.
    fn of(view: &View<'_>, branch: Db, origin: Db) -> Outcome<Option<Bases>> {
        match view.base_of(branch)?.filter(|(_, it)| it.origin == origin.member()) {
            Some(current) => Ok(Some(Bases { branch, current, saved: view.saved_bases(branch)? })),
            None => Ok(None),
        }
    }

    /// Returns those of all branches that merge into `origin`.
    fn all(view: &View<'_>, origin: Db) -> Outcome<Vec<Bases>> {
        let branches = view.with_same_owner(origin)?.into_iter();
        let branches = branches.filter(|(_, it)| it.role == Role::Branch);
        branches.filter_map(|(db, _)| Bases::of(view, db, origin).transpose()).collect()
    }
}

/// Saves the bases that the origin's snapshots need. This changes nothing that clients see.
fn save(cx: &mut WriteContext<'_>, origin: Db, all: &[&Bases]) -> Outcome {
    let view = cx.store.view();
    let newest = snapshots_of(&view, origin)?.iter().map(|(db, _)| db.member()).max().unwrap_or(0);
    let unsaved = Vec::from_iter(all.iter().filter(|it| it.current.1.inherited_bytes < newest));
    if unsaved.is_empty() {
        return Ok(());
    }
    let family = view.members_without_indexed_names(origin)?;
    let count = |role| family.iter().filter(|(_, it)| it.role == role).count() as u64;
    let max = if origin.belongs_to_tenant() { TENANT_MEMBERS_MAX } else { RELATIVES_MAX };
    if count(Role::Base) + unsaved.len() as u64 > count(Role::Branch) + max {
        return Err(custom_error(format!(
            "SNAPSHOTLIMIT the snapshots need more than {max} earlier states of merged branches, \
             the maximum: drop a snapshot or forget a merged branch first"
        )));
    }
    for Bases { current: (base, info), .. } in unsaved {
        // A base that followed another member would be taken for that member's.
        let saved = origin.relative(allocate_member(cx, origin, 1)?.member() + 1);
        if !cx.store.is_speculating() {
            cx.put_db_meta(saved, info)?;
            cx.fork_silently(*base, saved)?;
            cx.put_db_meta(*base, &DbInfo { inherited_bytes: saved.member(), ..info.clone() })?;
        }
    }
    Ok(())
}

/// Call before the selected database takes the changes of `branch`, if the branch will remain.
pub(super) fn prepare_advance(cx: &mut WriteContext<'_>, branch: Db) -> Outcome {
    match Bases::of(&cx.store.view(), branch, cx.db)? {
        Some(bases) if cx.supports(Rule::RollbackRestoresBases) => save(cx, cx.db, &[&bases]),
        _ => Ok(()),
    }
}

/// Advances the merge base once `origin` has all changes of `branch`. No-op unless it is the
/// branch's merge target.
pub(super) fn advance(cx: &mut WriteContext<'_>, branch: Db, origin: Db) -> Outcome {
    let Some(bases) = Bases::of(&cx.store.view(), branch, origin)? else { return Ok(()) };
    let (base, info) = bases.current;
    let used_ms = if cx.supports(Rule::RollbackRestoresBases) { ADVANCED } else { info.used_ms };
    cx.put_db_meta(base, &DbInfo { created_ms: cx.now_ms, used_ms, ..info })?;
    cx.fork_silently(branch, base)
}

/// Updates the bases of the selected branch, which has just adopted `from`.
pub(super) fn rebase(cx: &mut WriteContext<'_>, from: Db) -> Outcome {
    // Against an earlier base, the origin's changes would now look like the branch's.
    for (db, info) in Bases::of(&cx.store.view(), cx.db, from)?.into_iter().flat_map(|it| it.saved)
    {
        cx.put_db_meta(db, &DbInfo { used_ms: LOST, ..info })?;
    }
    advance(cx, cx.db, from)
}

/// Gives the selected branch's base the keys of `from`, to undo a change at `changed_ms`. If a merge
/// has moved it since, neither state is right.
pub(super) fn replace(cx: &mut WriteContext<'_>, from: Db, changed_ms: u64) -> Outcome {
    let view = cx.store.view();
    let base = view.base_of(cx.db)?.filter(|_| view.owner(from).ok() == view.owner(cx.db).ok());
    let origin = base.map(|(_, info)| cx.db.relative(info.origin));
    let bases = origin.map(|origin| Bases::of(&view, cx.db, origin)).transpose()?.flatten();
    let Some((origin, bases)) = origin.zip(bases) else {
        return Err(custom_error("ERR ASBASE needs a branch, and one of its relatives".to_owned()));
    };
    cx.may_fork()?;
    save(cx, origin, &[&bases])?;
    let (base, info) = (bases.current.0, cx.db_meta(bases.current.0)?);
    if info.created_ms > changed_ms {
        return cx.put_db_meta(base, &DbInfo { used_ms: LOST, ..info });
    }
    cx.fork_silently(from, base)
}

/// Restores the bases of the selected database's branches, if `from` is one of its snapshots.
pub(super) fn roll_back(cx: &mut WriteContext<'_>, from: Db) -> Outcome {
    let (origin, snapshot) = (cx.db, cx.db_meta(from)?);
    let is_own = snapshot.role == Role::Snapshot && snapshot.origin == origin.member();
    if !is_own || !cx.supports(Rule::RollbackRestoresBases) {
        return Ok(());
    }
    cx.may_fork()?;
    let (all, mut changes) = (Bases::all(&cx.store.view(), origin)?, Vec::new());
    for bases in &all {
        let saved = bases.saved.iter().rfind(|(db, _)| db.member() > from.member());
        let (source, info) = saved.unwrap_or(&bases.current);
        // Earlier engine versions saved no bases.
        let since_ms = snapshot.created_ms.max(cx.db_meta(bases.branch)?.created_ms);
        let is_lost = info.used_ms == 0 && info.created_ms > since_ms;
        if saved.is_some() || is_lost {
            let used_ms = if is_lost { LOST } else { info.used_ms };
            changes.push((bases, *source, info.created_ms, used_ms));
        }
    }
    save(cx, origin, &Vec::from_iter(changes.iter().map(|it| it.0)))?;
    for (Bases { current: (base, _), .. }, source, created_ms, used_ms) in changes {
        cx.put_db_meta(*base, &DbInfo { created_ms, used_ms, ..cx.db_meta(*base)? })?;
        cx.fork_silently(source, *base)?;
    }
    Ok(())
}

/// Deletes the saved bases that no snapshot of `origin` needs any longer.
pub(super) fn prune(cx: &mut WriteContext<'_>, origin: Db) -> Outcome {
    let view = cx.store.view();
    let (all, snapshots) = (Bases::all(&view, origin)?, snapshots_of(&view, origin)?);
    for Bases { current, saved, .. } in all {
        let (mut older, newest) = (0, current.0);
        for (db, info) in saved.into_iter().rev().chain([current]) {
            let covers =
                |(snapshot, _): &(Db, _)| (older..db.member()).contains(&snapshot.member());
            if db != newest && !snapshots.iter().any(covers) {
                cx.delete_base(db)?;
                continue;
            }
            if info.inherited_bytes != older {
                cx.put_db_meta(db, &DbInfo { inherited_bytes: older, ..info })?;
            }
            older = db.member();
        }
    }
    Ok(())
}

/// Hands the branches of a merged branch to the selected database, which has all its changes now.
pub(super) fn reparent(cx: &mut WriteContext<'_>, merged: Db) -> Outcome {
    for Bases { current: (base, info), saved, .. } in Bases::all(&cx.store.view(), merged)? {
        // These belong to the snapshots of `merged`.
        saved.into_iter().try_for_each(|(db, _)| cx.delete_base(db))?;
        cx.put_db_meta(base, &DbInfo { origin: cx.db.member(), inherited_bytes: 0, ..info })?;
    }
    Ok(())
}
