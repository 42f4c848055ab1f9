//! Merges a branch's search indexes and aliases by name.

use std::collections::{BTreeMap, BTreeSet};

use cairn_store::{Db, View};

use crate::base::failure::Outcome;
use crate::index::catalogue;
use crate::index::definition::appended_args;
use crate::index::incremental_update::{Index, IndexState};
use crate::keyspace::WriteContext;
use crate::values::merging::{ConflictLocation, Conflicts, Side};

/// The index or alias that a name refers to.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum CatalogEntry {
    /// An index with this definition.
    Index(Vec<u8>),
    /// An alias of this index.
    Alias(Vec<u8>),
}

/// A merge's change to one index or alias.
pub(super) enum CatalogChange {
    Dropped,
    Alias(Vec<u8>),
    /// A new, empty index.
    Created(Index, IndexState),
    /// The index gains fields or changes synonyms, and keeps its documents.
    Altered(Index, IndexState),
}

pub(super) fn definitions_of(view: &View<'_>, db: Db) -> Outcome<BTreeMap<Vec<u8>, CatalogEntry>> {
    let aliases = catalogue::all_aliases(view, db)?.into_iter();
    let mut all: BTreeMap<_, _> =
        aliases.map(|(name, of)| (name, CatalogEntry::Alias(of))).collect();
    for name in catalogue::indexes(view, db)? {
        let encoded = catalogue::definition(view, db, &name)?;
        all.insert(name, CatalogEntry::Index(encoded));
    }
    Ok(all)
}

/// Returns the changes to apply to the origin. `sides` are the base, the origin and the branch.
pub(super) fn merge(
    view: &View<'_>,
    sides: [Db; 3],
    conflicts: &mut Conflicts,
) -> Outcome<Vec<(Vec<u8>, CatalogChange)>> {
    let [base, ours, theirs] = sides.map(|db| definitions_of(view, db));
    let (base, ours, theirs) = (base?, ours?, theirs?);
    let mut merged = BTreeMap::new();
    for name in ours.keys().chain(theirs.keys()).collect::<BTreeSet<_>>() {
        let [old, own, new] = [&base, &ours, &theirs].map(|all| all.get(name));
        let takes = new != old
            && new != own
            && (own == old
                || conflicts.resolve(name, ConflictLocation::Index, false) == Side::Theirs);
        merged.insert(name, if takes { new } else { own });
    }
    let is_index = |name| matches!(merged.get(name), Some(Some(CatalogEntry::Index(_))));
    let mut changes = Vec::new();
    for (&name, &defined) in &merged {
        let change = match defined {
            Some(CatalogEntry::Alias(index)) if !is_index(index) => CatalogChange::Dropped,
            _ if defined == ours.get(name) => continue,
            Some(CatalogEntry::Alias(index)) => CatalogChange::Alias(index.clone()),
            Some(CatalogEntry::Index(_)) => their_index(view, sides, name)?,
            None => CatalogChange::Dropped,
        };
        changes.push((name.clone(), change));
    }
    Ok(changes)
}

fn their_index(view: &View<'_>, [_, db, branch]: [Db; 3], name: &[u8]) -> Outcome<CatalogChange> {
    let (index, tree) = catalogue::find(view, branch, name)?;
    let (index, identity) = (Index { db, ..index }, IndexState::of(&tree)?.identity);
    if let Some(own) = catalogue::state(view, db, name)?.filter(|own| own.identity == identity)
        && appended_args(&catalogue::definition(view, db, name)?, &index.encoded).is_some()
    {
        return Ok(CatalogChange::Altered(
            index,
            IndexState { cursor: 0, scanned_count: 1, ..own },
        ));
    }
    let has_keys = !index.definition.skips_existing && !view.is_empty(db);
    Ok(CatalogChange::Created(
        index,
        IndexState { scanned_count: has_keys.into(), identity, ..IndexState::default() },
    ))
}

/// Applies `changes` to the selected database. New indexes are backfilled in the background.
pub(super) fn apply(cx: &mut WriteContext<'_>, changes: &[(Vec<u8>, CatalogChange)]) -> Outcome {
    if changes.is_empty() {
        return Ok(());
    }
    let (db, names) = (cx.db, changes.iter().map(|(name, _)| name).collect::<Vec<_>>());
    cx.change_indexes(&names, |store| {
        changes.iter().try_for_each(|(name, change)| {
            if !matches!(change, CatalogChange::Altered(..)) {
                catalogue::remove(store, db, name, std::slice::from_ref(name))?;
            }
            match change {
                CatalogChange::Dropped => Ok(()),
                CatalogChange::Alias(index) => catalogue::put_alias(store, db, name, Some(index)),
                CatalogChange::Created(it, state) => {
                    catalogue::create(store, db, name, &it.encoded, *state)
                }
                CatalogChange::Altered(index, state) => {
                    catalogue::put_definition(store, db, name, &index.encoded)?;
                    index.edit(store, |edit| edit.set_words(state.words())).map(drop)
                }
            }
        })
    })?;
    cx.reschedule(db)
}
