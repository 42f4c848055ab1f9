//! Keys that were there before an index, or before some of its fields: they become documents in slices, which the leader
//! chooses and proposes while clients go on.
//!
//! The database may have become another by the time that a slice is applied: by FT.ALTER, a rollback, ADOPT or SWAPDB.
//! So a slice only names keys. How far the index has come is found by a walk of its own when the slice is applied.

use std::collections::BTreeSet;

use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Record, Store, Tree, View, cursor_at};

use crate::base::failure::{Failure, Outcome};
use crate::base::version::FOURTH_ENGINE;
use crate::index::cache::IndexCache;
use crate::index::catalogue;
use crate::index::document::is_of;
use crate::index::elements::{Index, State, document, number_of};
use crate::keyspace::WriteContext;
use crate::keyspace::admission::Gauge;

/// Keys that one slice looks at, whether the index covers them or not.
pub(crate) const SEEN_MAX: u64 = 5000;
/// ... and bytes that they count as, but for the last.
pub(crate) const BYTES_MAX: u64 = 256 << 10;
/// A slice ends once it has added so much to its index. No document is left out that adds no more.
pub(crate) const TAKEN_BYTES: u64 = 1 << 20;
/// No limit refuses a slice, so one document may add only this part of the shard's limit. The pool can grow by as much.
const DOCUMENT_PART: u64 = 4;

/// Whether an index of the database waits for keys.
pub(crate) fn waits(cache: &IndexCache, view: &View<'_>, db: Db) -> bool {
    // Taking a snapshot must not parse all definitions.
    cache.peek(db, |set| set.filling().next().is_some()).unwrap_or_else(|| {
        catalogue::indexes(view, db).unwrap_or_default().iter().any(|name| {
            matches!(catalogue::state(view, db, name), Ok(Some(state)) if state.is_filling())
                && catalogue::find(view, db, name).is_ok()
        })
    })
}

/// Whether the memory limits let an index of the database take in more keys. Each may be passed by its margin.
pub(crate) fn has_room(store: &Store, db: Db) -> bool {
    let family = Gauge::of_family(store, db).ok().flatten();
    // A family does not count its snapshots, whose indexes grow all the same.
    family.is_none_or(|family| store.view().content_bytes(db.derived()) <= family.ceiling_bytes())
        && family.into_iter().chain(Gauge::of_shard(store)).all(|gauge| gauge.takes(0, 0))
}

/// The most that an existing key may add to an index. Nobody can be told `OOM` for it, so a larger one is left out.
pub(crate) fn document_bytes_max(store: &Store, db: Db) -> cairn_store::Result<u64> {
    let family = Gauge::of_family(store, db)?.map(|family| family.ceiling_bytes());
    let shard = Gauge::of_shard(store).map(|shard| shard.ceiling_bytes() / DOCUMENT_PART);
    // No time limit ends a slice.
    let tenant = db.is_of_tenant().then_some(TAKEN_BYTES);
    Ok(family
        .into_iter()
        .chain(shard)
        .chain(tenant)
        .min()
        .map_or(u64::MAX, |bytes| bytes.max(TAKEN_BYTES)))
}

/// The cursor at which a walk through a database comes to a key.
pub(crate) fn position(view: &View<'_>, db: Db, name: &[u8]) -> u64 {
    let key = view.key(name);
    let slot = if db.is_flat() { 0 } else { u64::from(key.slot.get()) };
    cursor_at(slot, key.hash)
}

/// Whether a key is for the slices of an index. A longer name is no document's, and may not fit into an operation.
pub(crate) fn is_for(index: &Index, key: &[u8], record: &Record<'_>) -> bool {
    let definition = &index.definition;
    definition.covers(key) && is_of(definition.source, record) && key.len() as u64 <= BYTES_MAX
}

/// Walks on from `cursor` up to the first key that the index still waits for, beside those that are `named`. Returns
/// where the next walk begins, or None at the end, and the keys that were passed. Neither depends on the shape of the
/// tries, so all replicas agree.
fn walk_on(
    view: &View<'_>,
    (index, tree): (&Index, &Tree<'_>),
    cursor: u64,
    named: &BTreeSet<&[u8]>,
) -> cairn_store::Result<(Option<u64>, u64)> {
    let waits_for = |key: &[u8]| -> cairn_store::Result<bool> {
        let Some(number) = number_of(tree, key)? else {
            return Ok(!index.definition.skips_existing);
        };
        let fields = index.definition.fields.len();
        Ok(document(tree, number)?.is_some_and(|(_, known)| known.fields < fields))
    };
    let (mut next, mut seen) = (None, 0);
    view.scan(index.db, cursor, &mut |record| {
        if next.is_none() {
            let key = record.key()?;
            // The leader's walk goes on to the end of a leaf, and this one must come as far.
            let is_far = seen >= SEEN_MAX + SEEN_MAX / 8;
            if is_far || is_for(index, &key, record) && !named.contains(&*key) && waits_for(&key)? {
                next = Some(position(view, index.db, &key));
            } else {
                seen += 1;
            }
        }
        Ok(next.is_none())
    })?;
    Ok((next, seen))
}

/// `_index index identity+next+seen key ...`
pub(crate) fn take_in(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let word = |at: usize| argv[2].get(8 * at..8 * at + 8).and_then(|word| word.try_into().ok());
    let numbers = [word(0), word(1), word(2)].map(|word| word.map(u64::from_le_bytes));
    let [Some(identity), Some(next), Some(seen)] = numbers else {
        return Err(Failure::reply("ERR a slice without its numbers"));
    };
    let view = cx.store.view();
    let Ok((index, tree)) = catalogue::find(&view, cx.db, &argv[1]) else {
        // It was dropped meanwhile.
        w.ok();
        return Ok(());
    };
    let state = State::of(&tree)?;
    if state.identity != identity || !state.is_filling() {
        w.ok();
        return Ok(());
    }
    let mut documents = Vec::new();
    for (at, key) in argv.iter().enumerate().skip(3) {
        let is_left_out = index.definition.skips_existing && number_of(&tree, key)?.is_none();
        let record = view.get(cx.db, &view.key(key))?;
        let values = crate::index::document::values(&index.definition, &view, record.as_ref())?;
        if !values.is_empty() && !is_left_out {
            documents.push((at, values));
        }
    }
    let (is_bounded, mut end) = (cx.version >= FOURTH_ENGINE, argv.len());
    let most_bytes = if is_bounded { document_bytes_max(&cx.store, cx.db)? } else { u64::MAX };
    cx.change_indexes(&[] as &[&[u8]], |store| {
        index.edit(store, |edit| {
            let mut taken_bytes = 0;
            for (at, values) in &documents {
                taken_bytes += index.follow(edit, &argv[*at], [values, values], most_bytes)?;
                if is_bounded && taken_bytes >= TAKEN_BYTES {
                    end = at + 1;
                    break;
                }
            }
            Ok(())
        })
    })?;
    let (next, seen) = match is_bounded {
        true => {
            let (view, named) = (cx.store.view(), argv.iter().take(end).skip(3).collect());
            let tree = catalogue::tree(&view, cx.db, &index.name)?;
            walk_on(&view, (&index, &tree), state.cursor, &named)?
        }
        false => ((next != 0).then_some(next), seen),
    };
    let (cursor, looked_at) =
        next.map_or((0, 0), |next| (next, state.looked_at.saturating_add(seen)));
    cx.change_indexes(next.is_none().then_some(&index.name).as_slice(), |store| {
        index.edit(store, |edit| {
            let now = State::of(&edit.tree()?)?;
            edit.set_words(State { cursor, looked_at, ..now }.words())
        })
    })?;
    w.ok();
    Ok(())
}
