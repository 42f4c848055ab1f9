//! Looks up many members at once, so that their cache misses and their reads from disk overlap.

use super::Tree;
use crate::blob::{Record, Value};
use crate::error::StoreError;
use crate::hash::siphash13;
use crate::heap::head;
use crate::keyspace::ByKey;
use crate::paging::{BlobId, RowReader};
use crate::persist::Mem;
use crate::trie::{self, PrefetchCursor};

/// The descents that are probed together in a paged pool.
const MEMBERS_PER_BATCH: usize = 32;
/// The turns that a lookup spends in the pipeline.
const PIPELINE_TURNS: usize = 32;
/// So many turns take about as long as a read from memory.
const TURNS_PER_STEP: usize = 4;
/// Enough for five levels of directories, which hold billions of members.
const PIPELINED_STEPS: usize = 6;
/// The bytes of a blob that a descent has prefetched.
const DESCENT_PREFETCH_BYTES: usize = 192;
/// From here on, the CPU's own prefetcher keeps up.
const PREFETCH_BYTES_MAX: usize = 2048;

/// Collections of one pool, each with the name of a member.
type Wanted<'w, 'a> = &'w [(&'w Tree<'a>, &'w [u8])];

impl Tree<'_> {
    /// Looks up members with short names, and passes their values to `visit` in order. `value_bytes`
    /// is their expected size.
    ///
    /// # Errors
    /// Any error from `visit`; [`StoreError::Corrupt`] when a block on a path is corrupt.
    #[inline]
    pub fn members<E: From<StoreError>>(
        wanted: Wanted<'_, '_>,
        value_bytes: usize,
        mut visit: impl FnMut(Option<Value<'_>>) -> Result<(), E>,
    ) -> Result<(), E> {
        let Some(mem) = wanted.first().map(|(tree, _)| tree.mem()) else { return Ok(()) };
        if let Some(reader) = RowReader::new(mem, value_bytes) {
            return visit_rows(mem, wanted, reader, &mut visit);
        }
        let rest_bytes =
            (value_bytes + 96).min(PREFETCH_BYTES_MAX).saturating_sub(DESCENT_PREFETCH_BYTES);
        // A pipeline: in each turn one lookup starts, several advance and one ends. In separate phases,
        // the CPU would be idle while memory is busy, and the reverse.
        let mut lookups = [Lookup::default(); PIPELINE_TURNS];
        for turn in 0..wanted.len() + PIPELINE_TURNS - 1 {
            let begun = |turns_ago| {
                let number = turn.checked_sub(turns_ago)?;
                Some((wanted.get(number)?, number % PIPELINE_TURNS))
            };
            if let Some((member, at)) = begun(0) {
                let hash = hash_of(member);
                // Steps read directories without checking that they are resident.
                let cursor =
                    (!mem.is_paged()).then(|| PrefetchCursor::new(mem, member.0.roots.tree, hash));
                lookups[at] = Lookup { hash, cursor, blob: None };
            }
            for (_, at) in (1..=PIPELINED_STEPS).filter_map(|step| begun(step * TURNS_PER_STEP)) {
                let Lookup { hash, cursor, .. } = &mut lookups[at];
                cursor.take_if(|cursor| !matches!(trie::step(mem, *hash, cursor), Ok(true)));
            }
            if let Some(((tree, name), at)) = begun(PIPELINE_TURNS - 3) {
                let Lookup { hash, blob, .. } = &mut lookups[at];
                let by_name = ByKey { key: name, hash_key: tree.view.hash_key };
                *blob = trie::find(mem, tree.roots.tree, *hash, &by_name)?;
                if let Some(blob) = *blob {
                    mem.prefetch_bytes(blob + DESCENT_PREFETCH_BYTES as u64, rest_bytes);
                }
            }
            if let Some(((tree, _), at)) = begun(PIPELINE_TURNS - 1) {
                let member =
                    lookups[at].blob.map(|it| Record::read_inlined(mem, it)).transpose()?;
                visit(member.filter(|it| tree.is_visible(it)).map(|it| it.value()))?;
            }
        }
        Ok(())
    }
}

/// A lookup in the pipeline.
#[derive(Clone, Copy, Default)]
struct Lookup {
    hash: u64,
    /// Its prefetching descent, until that ends. Corruption is left for the lookup itself to report.
    cursor: Option<PrefetchCursor>,
    blob: Option<u64>,
}

/// [`Tree::members`] for small values in a paged pool.
fn visit_rows<'w, E: From<StoreError>>(
    mem: &Mem,
    wanted: Wanted<'w, '_>,
    mut reader: RowReader<'_, 'w>,
    visit: &mut dyn FnMut(Option<Value<'_>>) -> Result<(), E>,
) -> Result<(), E> {
    for wanted in wanted.chunks(MEMBERS_PER_BATCH) {
        let hashes = std::array::from_fn(|at| wanted.get(at).map_or(0, hash_of));
        mem.read_ahead(|| probe_paths(mem, wanted, &hashes));
        for ((tree, name), hash) in wanted.iter().zip(hashes) {
            let id = match trie::find_candidate(mem, tree.roots.tree, hash)? {
                Some((leaf, at)) => Some(BlobId { at, leaf_birth: head(mem, leaf)?.birth }),
                None => None,
            };
            reader.push(name, id.filter(|id| id.leaf_birth <= mem.checksummed_epoch()))?;
        }
    }
    let rows = reader.finish();
    let others = wanted.iter().zip(&rows).filter(|(_, row)| row.is_none());
    mem.read_ahead(|| others.clone().for_each(|((tree, name), _)| drop(tree.member(name))));
    wanted.iter().zip(&rows).try_for_each(|((tree, name), row)| {
        match row.as_ref().and_then(|row| row.value()) {
            Some(value) => visit(Some(Value::Inline(value))),
            None => visit(tree.member(name)?.map(|member| member.value())),
        }
    })
}

#[inline]
fn hash_of((tree, name): &(&Tree<'_>, &[u8])) -> u64 {
    siphash13(&tree.view.hash_key, name)
}

/// Takes a step of each descent in turn. Corruption is left for the lookups to report.
fn probe_paths(mem: &Mem, wanted: Wanted<'_, '_>, hashes: &[u64; MEMBERS_PER_BATCH]) {
    let mut cursors: [_; MEMBERS_PER_BATCH] = std::array::from_fn(|at| {
        wanted.get(at).map(|(tree, _)| PrefetchCursor::new(mem, tree.roots.tree, hashes[at]))
    });
    while cursors.iter().any(Option::is_some) {
        for (hash, slot) in hashes.iter().zip(&mut cursors) {
            slot.take_if(|cursor| !matches!(trie::probe_step(mem, *hash, cursor), Ok(true)));
        }
    }
}
