//! Merges a branch's search indexes and aliases by name.

use std::collections::{BTreeMap, BTreeSet};

use cairn_store::{Db, View};

use crate::base::failure::Outcome;
use crate::index::catalogue;
use crate::index::definition::further_words;
use crate::index::elements::{Index, State};
use crate::keyspace::WriteContext;
use crate::values::merging::{Conflicts, Place, Side};

/// The index or alias that a name refers to.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Defined {
    /// An index with this definition.
    Index(Vec<u8>),
    /// An alias of this index.
    Alias(Vec<u8>),
}

/// A merge's change to one index or alias.
pub(super) enum Redefined {
    Gone,
    Alias(Vec<u8>),
    /// A new, empty index.
    Made(Index, State),
    /// The index gains fields or changes synonyms, and keeps its documents.
    Altered(Index, State),
}

pub(super) fn definitions_of(view: &View<'_>, db: Db) -> Outcome<BTreeMap<Vec<u8>, Defined>> {
    let aliases = catalogue::all_aliases(view, db)?.into_iter();
    let mut all: BTreeMap<_, _> = aliases.map(|(name, of)| (name, Defined::Alias(of))).collect();
    for name in catalogue::indexes(view, db)? {
        let kept = catalogue::definition(view, db, &name)?;
        all.insert(name, Defined::Index(kept));
    }
    Ok(all)
}

/// Returns the changes to apply to the origin. `sides` are the base, the origin and the branch.
pub(super) fn merge(
    view: &View<'_>,
    sides: [Db; 3],
    conflicts: &mut Conflicts,
) -> Outcome<Vec<(Vec<u8>, Redefined)>> {
    let [base, ours, theirs] = sides.map(|db| definitions_of(view, db));
    let (base, ours, theirs) = (base?, ours?, theirs?);
    let mut merged = BTreeMap::new();
    for name in ours.keys().chain(theirs.keys()).collect::<BTreeSet<_>>() {
        let [old, own, new] = [&base, &ours, &theirs].map(|all| all.get(name));
        let takes = new != old
            && new != own
            && (own == old || conflicts.winner(name, Place::Index, false) == Side::Theirs);
        merged.insert(name, if takes { new } else { own });
    }
    let is_index = |name| matches!(merged.get(name), Some(Some(Defined::Index(_))));
    let mut changes = Vec::new();
    for (&name, &defined) in &merged {
        let change = match defined {
            Some(Defined::Alias(index)) if !is_index(index) => Redefined::Gone,
            _ if defined == ours.get(name) => continue,
            Some(Defined::Alias(index)) => Redefined::Alias(index.clone()),
            Some(Defined::Index(_)) => their_index(view, sides, name)?,
            None => Redefined::Gone,
        };
        changes.push((name.clone(), change));
    }
    Ok(changes)
}

fn their_index(view: &View<'_>, [_, db, branch]: [Db; 3], name: &[u8]) -> Outcome<Redefined> {
    let (index, tree) = catalogue::find(view, branch, name)?;
    let (index, identity) = (Index { db, ..index }, State::of(&tree)?.identity);
    if let Some(own) = catalogue::state(view, db, name)?.filter(|own| own.identity == identity)
        && further_words(&catalogue::definition(view, db, name)?, &index.kept).is_some()
    {
        return Ok(Redefined::Altered(index, State { cursor: 0, looked_at: 1, ..own }));
    }
    let has_keys = !index.definition.skips_existing && !view.is_empty(db);
    Ok(Redefined::Made(index, State { looked_at: has_keys.into(), identity, ..State::default() }))
}

/// Applies `changes` to the selected database. New indexes are backfilled in the background.
pub(super) fn apply(cx: &mut WriteContext<'_>, changes: &[(Vec<u8>, Redefined)]) -> Outcome {
    if changes.is_empty() {
        return Ok(());
    }
    let (db, names) = (cx.db, changes.iter().map(|(name, _)| name).collect::<Vec<_>>());
    cx.change_indexes(&names, |store| {
        changes.iter().try_for_each(|(name, change)| {
            if !matches!(change, Redefined::Altered(..)) {
                catalogue::remove(store, db, name, std::slice::from_ref(name))?;
            }
            match change {
                Redefined::Gone => Ok(()),
                Redefined::Alias(index) => catalogue::put_alias(store, db, name, Some(index)),
                Redefined::Made(it, state) => catalogue::create(store, db, name, &it.kept, *state),
                Redefined::Altered(index, state) => {
                    catalogue::put_definition(store, db, name, &index.kept)?;
                    index.edit(store, |edit| edit.set_words(state.words())).map(drop)
                }
            }
        })
    })?;
    cx.renew(db)
}
