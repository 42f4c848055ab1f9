//! CAIRN.DB MERGE. The whole merge is planned first, so a rejected merge changes nothing.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::compat::Rule;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Record, View};

use super::compare::{base_between, filter_live};
use super::merge_indexes::{self, CatalogChange};
use super::merge_units::{self, Unit};
use super::{bulk_or_null, custom_error, field, merge_bases};
use crate::base::expiry::has_passed;
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::prefetch::PREFETCH_WINDOW;
use crate::keyspace::{ReadContext, WriteContext};
use crate::values::merging::{self, Conflict, Conflicts, MergeEdit, MergedKey, Side};

/// Maximum number of conflicts listed in an error, and of bytes shown per name.
const LISTED_CONFLICTS_MAX: usize = 5;
const SHOWN_BYTES: usize = 100;

/// CAIRN.DB MERGE branch [OURS | THEIRS] [ALLOWEQUAL] [DRYRUN] [FORGET]
pub(crate) fn merge(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (branch, mut args) = (cx.database(&argv[2])?, Args::new(argv, 3));
    let (mut conflicts, mut is_dry, mut forgets) = (Conflicts::default(), false, false);
    while !args.is_empty() {
        match (&args.take()?.to_ascii_uppercase()[..], conflicts.preferred) {
            (b"OURS", None) => conflicts.preferred = Some(Side::Ours),
            (b"THEIRS", None) => conflicts.preferred = Some(Side::Theirs),
            (b"ALLOWEQUAL", _) => conflicts.allows_equal = true,
            (b"DRYRUN", _) => is_dry = true,
            (b"FORGET", _) => forgets = true,
            _ => return Err(WireError::Syntax.into()),
        }
    }
    let base = base_between(&cx.store.view(), cx.db, branch)?;
    let has_units = cx.supports(Rule::MergeUnits);
    let plan = MergePlan::of(&cx.as_reader(), base, branch, has_units, &mut conflicts)?;
    plan.reply(&conflicts, w);
    if is_dry {
        return Ok(());
    }
    if conflicts.count > 0 && conflicts.preferred.is_none() {
        return Err(conflict_error(&conflicts));
    }
    let pending_freed_bytes =
        forgets.then(|| cx.store.view().db_totals(branch)).transpose()?.map(|it| it.bytes);
    cx.admit_merge(plan.growth_bytes(), pending_freed_bytes)?;
    if !forgets {
        merge_bases::prepare_advance(cx, branch)?;
    }
    plan.apply(cx, branch)?;
    match forgets {
        true => merge_bases::reparent(cx, branch).and_then(|()| cx.delete_db(branch)),
        false if cx.store.is_speculating() => update_base_speculatively(cx, base, branch),
        false => merge_bases::advance(cx, branch, cx.db),
    }
}

/// Advances the branch's merge base during speculative execution, which cannot fork. Merging the
/// branch into the base gives later commands the same values that a fork would.
fn update_base_speculatively(cx: &mut WriteContext<'_>, base: Db, branch: Db) -> Outcome {
    let origin = std::mem::replace(&mut cx.db, base);
    let plan = MergePlan::of(&cx.as_reader(), base, branch, false, &mut Conflicts::default());
    let applied = plan.and_then(|plan| plan.apply(cx, branch));
    cx.db = origin;
    applied
}

/// The changes to apply to the selected database.
struct MergePlan {
    /// Changed keys, sorted by name.
    keys: Vec<(Vec<u8>, MergedKey)>,
    /// Later edits to the sorted sets that list the [units](Unit) in conflict.
    relisted: Vec<(Vec<u8>, MergedKey)>,
    /// Number of new keys.
    added: usize,
    definitions: Vec<(Vec<u8>, CatalogChange)>,
}

impl MergePlan {
    fn of(
        cx: &ReadContext<'_>,
        base: Db,
        branch: Db,
        has_units: bool,
        conflicts: &mut Conflicts,
    ) -> Outcome<MergePlan> {
        let (view, sides, mut names) = (cx.view, [base, cx.db, branch], Vec::new());
        view.differences(branch, (view, base), 0, u64::MAX, &mut |new, old| {
            names.extend(new.or(old).map(|record| record.key()).transpose()?);
            Ok(true)
        })?;
        let (mut keys, mut added) = (Vec::with_capacity(names.len()), 0);
        let (mut names, views) =
            (BTreeSet::from_iter(names), sides.map(|db| view.with_cached_db(db)));
        let peek = |name: &[u8]| -> Outcome<_> {
            let key = view.key(name);
            let [old, own, new] =
                [0, 1, 2].map(|at| filter_live(cx, views[at].get(sides[at], &key)?));
            Ok([old?, own?, new?])
        };
        let (mut companions, mut relisted) = (BTreeSet::new(), Vec::new());
        let takes_theirs = conflicts.preferred == Some(Side::Theirs);
        for number in 0usize.. {
            if number.is_multiple_of(PREFETCH_WINDOW) {
                prefetch(&view, &sides, names.iter().map(|name| &name[..]));
            }
            let Some(name) = names.pop_first() else { break };
            let mut records = peek(&name)?;
            // The key has expired in the base but exists on both sides. Each side may have extended
            // the TTL or recreated the key.
            let mut has_lapsed = false;
            if let [old @ None, Some(_), Some(_)] = &mut records {
                *old = expired_since_fork(cx, base, &name)?;
                has_lapsed = old.is_some();
            }
            let mut records = records.each_ref().map(Option::as_ref);
            let (unit, count) = (has_units.then(|| Unit::of(&name)).flatten(), conflicts.count);
            let mut is_whole = has_lapsed;
            if companions.contains(&name[..]) {
                if !takes_theirs {
                    continue;
                }
                // With ours as the base, theirs replaces it without another conflict.
                (records[0], is_whole) = (records[1], true);
            } else if let Some(unit) = &unit {
                is_whole |= unit.is_contested(&view, records)?;
            }
            let merged = merging::merge(&view, &name, records, is_whole, conflicts)?;
            if let Some(unit) = unit.filter(|_| conflicts.count > count) {
                names.extend(unit.companion.clone().map(Into::into));
                companions.extend(unit.companion);
                for listing in unit.listings {
                    let records = peek(&listing)?;
                    let records = records.each_ref().map(Option::as_ref);
                    let winner = records[if takes_theirs { 2 } else { 1 }];
                    let edit = merge_units::relist(&view, records, winner, &unit.name)?;
                    relisted.extend(edit.map(|edit| (listing.clone(), edit)));
                }
            }
            if let Some(merged) = merged {
                added += usize::from(records[1].is_none());
                keys.push((name.to_vec(), merged));
            }
        }
        let definitions = merge_indexes::merge(&view, sides, conflicts)?;
        Ok(MergePlan { keys, relisted, added, definitions })
    }

    fn edits(&self) -> impl Iterator<Item = &(Vec<u8>, MergedKey)> {
        self.keys.iter().chain(&self.relisted)
    }

    fn growth_bytes(&self) -> u64 {
        let sum: i64 = self.edits().map(|(_, merged)| merged.growth_bytes).sum();
        sum.try_into().unwrap_or(0)
    }

    /// Applies definitions first, so that new indexes cover the merged keys immediately.
    fn apply(&self, cx: &mut WriteContext<'_>, branch: Db) -> Outcome {
        merge_indexes::apply(cx, &self.definitions)?;
        for edits in self.keys.chunks(PREFETCH_WINDOW).chain([&self.relisted[..]]) {
            prefetch(&cx.store.view(), &[cx.db, branch], edits.iter().map(|(name, _)| &name[..]));
            edits.iter().try_for_each(|(name, merged)| cx.put_merged(name, merged, branch))?;
        }
        Ok(cx.update_derived()?)
    }

    fn reply(&self, conflicts: &Conflicts, w: &mut Writer<'_>) {
        let removed =
            self.keys.iter().filter(|(_, it)| matches!(it.edit, MergeEdit::Remove)).count();
        w.map(5);
        field(w, "added", self.added as u64);
        field(w, "changed", (self.keys.len() - self.added - removed) as u64);
        field(w, "removed", removed as u64);
        field(w, "conflict-count", conflicts.count);
        w.bulk(b"conflicts");
        w.array(conflicts.listed.len());
        for Conflict { name, kind, part } in &conflicts.listed {
            w.array(3);
            w.bulk(name);
            w.bulk(kind.as_bytes());
            bulk_or_null(w, part.as_deref());
        }
    }
}

/// Prefetches the first few of `names` in each of `sides`. Their order is random in the tries.
fn prefetch<'n>(view: &View<'_>, sides: &[Db], names: impl Iterator<Item = &'n [u8]>) {
    let keys = Vec::from_iter(names.take(PREFETCH_WINDOW).map(|name| view.key(name)));
    for &db in sides {
        let view = view.with_cached_db(db);
        View::prefetch_among(keys.iter().map(|key| (view, db, *key)));
    }
}

/// Returns the record of an expired key in the merge base, if the key was still live when the base
/// was created. Ignores a hash whose fields have all expired.
fn expired_since_fork<'a>(
    cx: &ReadContext<'a>,
    base: Db,
    name: &[u8],
) -> Outcome<Option<Record<'a>>> {
    let Some(record) = cx.view.get(base, &cx.view.key(name))? else { return Ok(None) };
    let created_ms = cx.view.db_info(base)?.map_or(0, |info| info.created_ms);
    let is_lapsed =
        !has_passed(record.deadline_ms(), created_ms) && !cx.view.all_fields_expired(&record)?;
    Ok(is_lapsed.then_some(record))
}

fn conflict_error(conflicts: &Conflicts) -> Failure {
    let quoted = |name: &[u8]| format!("'{}'", name[..name.len().min(SHOWN_BYTES)].escape_ascii());
    let text = |Conflict { name, kind, part }: &Conflict| match part {
        Some(part) => format!("{} {kind} {}", quoted(name), quoted(part).replace("\\\"", "\"")),
        None => format!("{kind} {}", quoted(name)),
    };
    let named: Vec<String> = conflicts.listed.iter().take(LISTED_CONFLICTS_MAX).map(text).collect();
    custom_error(format!(
        "CONFLICT {} conflict{}, so nothing was merged: {}. DRYRUN lists them; OURS or THEIRS lets one side win",
        conflicts.count,
        if conflicts.count == 1 { "" } else { "s" },
        named.join(", ")
    ))
}
