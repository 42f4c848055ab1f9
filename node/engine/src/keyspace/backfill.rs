//! Index backfill. Keys that predate an index, or some of its fields, are indexed in batches that
//! the leader proposes while serving clients.
//!
//! FT.ALTER, a rollback, ADOPT or SWAPDB may change the database before a batch is applied. So a
//! batch only names keys, and a separate scan at apply time determines the progress.

use std::collections::BTreeSet;

use cairn_protocol::compat::Rule;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Db, Record, Store, Tree, View, cursor_at};

use crate::base::failure::{Failure, Outcome};
use crate::index::cache::IndexCache;
use crate::index::catalogue;
use crate::index::field_values::has_source_type;
use crate::index::incremental_update::{Index, IndexState, doc_id_of, document};
use crate::keyspace::WriteContext;
use crate::keyspace::admission::MemoryGauge;

/// In a migration's batch, stands for the identity that the target gave the index.
pub(crate) const ANY_IDENTITY: u64 = 0;
/// Maximum keys scanned per batch, whether or not the index covers them.
pub(crate) const SCANNED_KEYS_MAX: u64 = 5000;
/// Maximum size of a batch's records, excluding the last.
pub(crate) const BYTES_MAX: u64 = 256 << 10;
/// A batch ends once it has added this much to the index. Documents up to this size are never
/// rejected.
pub(crate) const BATCH_GROWTH_BYTES: u64 = 1 << 20;
/// Backfill bypasses admission, so one document may add at most the shard's limit divided by this.
/// The pool can grow by that much.
const DOCUMENT_LIMIT_DIVISOR: u64 = 4;

/// Whether an index in `db` needs backfill.
pub(crate) fn needs_backfill(cache: &IndexCache, view: &View<'_>, db: Db) -> bool {
    // Use the cache only if it is already loaded. This runs when a snapshot is taken, and parsing
    // every definition would be too slow.
    cache.peek(db, |set| set.backfilling().next().is_some()).unwrap_or_else(|| {
        catalogue::indexes(view, db).unwrap_or_default().iter().any(|name| {
            matches!(catalogue::state(view, db, name), Ok(Some(state)) if state.is_backfilling())
                && catalogue::find(view, db, name).is_ok()
        })
    })
}

/// Whether the memory limits, each plus its margin, allow more backfill in `db`.
pub(crate) fn has_capacity(store: &Store, db: Db) -> bool {
    let family = MemoryGauge::of_family(store, db).ok().flatten();
    // Check the indexes' size separately: a snapshot's indexes grow during backfill, but do not
    // count towards the family's usage.
    family.is_none_or(|family| store.view().content_bytes(db.derived()) <= family.ceiling_bytes())
        && family.into_iter().chain(MemoryGauge::of_shard(store)).all(|gauge| gauge.fits(0, 0))
}

/// Returns the most that an existing key may add to an index. There is no client to receive `OOM`,
/// so larger documents are skipped.
pub(crate) fn document_bytes_max(store: &Store, db: Db) -> cairn_store::Result<u64> {
    let family = MemoryGauge::of_family(store, db)?.map(|family| family.ceiling_bytes());
    let shard =
        MemoryGauge::of_shard(store).map(|shard| shard.ceiling_bytes() / DOCUMENT_LIMIT_DIVISOR);
    // The tenant's time limit does not apply to backfill, so bound the work by size instead.
    let tenant = db.belongs_to_tenant().then_some(BATCH_GROWTH_BYTES);
    Ok(family
        .into_iter()
        .chain(shard)
        .chain(tenant)
        .min()
        .map_or(u64::MAX, |bytes| bytes.max(BATCH_GROWTH_BYTES)))
}

/// Returns the scan cursor of a key.
pub(crate) fn position(view: &View<'_>, db: Db, name: &[u8]) -> u64 {
    let key = view.key(name);
    let slot = if db.is_flat() { 0 } else { u64::from(key.slot.get()) };
    cursor_at(slot, key.hash)
}

/// Whether a key is eligible for backfill. Overlong names cannot be indexed and may not fit in an
/// operation.
pub(crate) fn is_eligible(index: &Index, key: &[u8], record: &Record<'_>) -> bool {
    let definition = &index.definition;
    definition.covers(key)
        && has_source_type(definition.source, record)
        && key.len() as u64 <= BYTES_MAX
}

/// Scans from `cursor` to the first key that still needs indexing and is not in `named`. Returns
/// the next cursor (None at the end) and the number of keys passed. Neither depends on trie shape,
/// so all replicas agree.
fn advance_cursor(
    view: &View<'_>,
    (index, tree): (&Index, &Tree<'_>),
    cursor: u64,
    named: &BTreeSet<&[u8]>,
) -> cairn_store::Result<(Option<u64>, u64)> {
    let waits_for = |key: &[u8]| -> cairn_store::Result<bool> {
        let Some(number) = doc_id_of(tree, key)? else {
            return Ok(!index.definition.skips_existing);
        };
        let fields = index.definition.fields.len();
        Ok(document(tree, number)?.is_some_and(|(_, known)| known.fields < fields))
    };
    let (mut next, mut seen) = (None, 0);
    view.scan(index.db, cursor, &mut |record| {
        if next.is_none() {
            let key = record.key()?;
            // Allow some slack: the leader's scan overshoots the limit to finish a trie leaf, and
            // this scan must reach as far.
            let is_far = seen >= SCANNED_KEYS_MAX + SCANNED_KEYS_MAX / 8;
            if is_far
                || is_eligible(index, &key, record) && !named.contains(&*key) && waits_for(&key)?
            {
                next = Some(position(view, index.db, &key));
            } else {
                seen += 1;
            }
        }
        Ok(next.is_none())
    })?;
    Ok((next, seen))
}

/// Adds existing keys to an index. Arguments: `index-name progress key...`, where `progress` packs
/// three u64s: the index's identity, the next cursor and the number of keys scanned.
pub(crate) fn apply_backfill(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let word = |at: usize| argv[2].get(8 * at..8 * at + 8).and_then(|word| word.try_into().ok());
    let numbers = [word(0), word(1), word(2)].map(|word| word.map(u64::from_le_bytes));
    let [Some(identity), Some(next), Some(seen)] = numbers else {
        return Err(Failure::reply("ERR malformed index backfill operation"));
    };
    let view = cx.store.view();
    let Ok((index, tree)) = catalogue::find(&view, cx.db, &argv[1]) else {
        // The index was dropped after this batch was proposed.
        w.ok();
        return Ok(());
    };
    let state = IndexState::of(&tree)?;
    let is_any = identity == ANY_IDENTITY && cx.supports(Rule::ValuePatches);
    if state.identity != identity && !is_any || !state.is_backfilling() {
        w.ok();
        return Ok(());
    }
    let mut documents = Vec::new();
    for (at, key) in argv.iter().enumerate().skip(3) {
        let is_left_out = index.definition.skips_existing && doc_id_of(&tree, key)?.is_none();
        let record = view.get(cx.db, &view.key(key))?;
        let values = crate::index::field_values::values(&index.definition, &view, record.as_ref())?;
        if !values.is_empty() && !is_left_out {
            documents.push((at, values));
        }
    }
    let (is_bounded, mut end) = (cx.supports(Rule::BoundedBackfill), argv.len());
    let max_bytes = if is_bounded { document_bytes_max(&cx.store, cx.db)? } else { u64::MAX };
    cx.change_indexes(&[] as &[&[u8]], |store| {
        index.edit(store, |edit| {
            let mut taken_bytes = 0;
            for (at, values) in &documents {
                taken_bytes += index.reindex(edit, &argv[*at], [values, values], max_bytes)?;
                if is_bounded && taken_bytes >= BATCH_GROWTH_BYTES {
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
            advance_cursor(&view, (&index, &tree), state.cursor, &named)?
        }
        false => ((next != 0).then_some(next), seen),
    };
    let (cursor, scanned_count) =
        next.map_or((0, 0), |next| (next, state.scanned_count.saturating_add(seen)));
    cx.change_indexes(next.is_none().then_some(&index.name).as_slice(), |store| {
        index.edit(store, |edit| {
            let now = IndexState::of(&edit.tree()?)?;
            edit.set_words(IndexState { cursor, scanned_count, ..now }.words())
        })
    })?;
    w.ok();
    Ok(())
}
