//! Looks up many members at once, so that their cache misses and their reads from disk overlap.

use super::Tree;
use crate::blob::{Record, Value};
use crate::error::{Result, StoreError};
use crate::hash::siphash13;
use crate::heap::head;
use crate::keyspace::ByKey;
use crate::paging::{BlobId, RowReader};
use crate::persist::Mem;
use crate::trie::{self, PrefetchCursor};

/// The descents that are interleaved.
const MEMBERS_PER_BATCH: usize = 32;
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
        mut visit: impl FnMut(Option<Value<'_>>) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        let Some(mem) = wanted.first().map(|(tree, _)| tree.mem()) else { return Ok(()) };
        if let Some(reader) = RowReader::new(mem, value_bytes) {
            return visit_rows(mem, wanted, reader, &mut visit);
        }
        let rest_bytes =
            (value_bytes + 96).min(PREFETCH_BYTES_MAX).saturating_sub(DESCENT_PREFETCH_BYTES);
        for wanted in wanted.chunks(MEMBERS_PER_BATCH) {
            let blobs = find_blobs(mem, wanted)?;
            for (at, (tree, _)) in wanted.iter().enumerate() {
                if let Some(Some(next)) = blobs.get(at + 1) {
                    mem.prefetch_bytes(next + DESCENT_PREFETCH_BYTES as u64, rest_bytes);
                }
                let value = match blobs[at] {
                    Some(blob) => {
                        let member = Record::read_inlined(mem, blob)?;
                        tree.is_visible(&member).then(|| member.value())
                    }
                    None => None,
                };
                visit(value)?;
            }
        }
        Ok(())
    }
}

/// [`Tree::members`] for small values in a paged pool.
fn visit_rows<'w, E: From<StoreError>>(
    mem: &Mem,
    wanted: Wanted<'w, '_>,
    mut reader: RowReader<'_, 'w>,
    visit: &mut dyn FnMut(Option<Value<'_>>) -> std::result::Result<(), E>,
) -> std::result::Result<(), E> {
    for wanted in wanted.chunks(MEMBERS_PER_BATCH) {
        let hashes = hashes_of(wanted);
        mem.read_ahead(|| descend(mem, wanted, &hashes, trie::probe_step));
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

fn hashes_of(wanted: Wanted<'_, '_>) -> [u64; MEMBERS_PER_BATCH] {
    let hash = |(tree, name): &(&Tree<'_>, &[u8])| siphash13(&tree.view.hash_key, name);
    std::array::from_fn(|at| wanted.get(at).map_or(0, hash))
}

/// Takes a step of each descent in turn. Corruption is left for the lookups to report.
#[inline(always)]
fn descend(
    mem: &Mem,
    wanted: Wanted<'_, '_>,
    hashes: &[u64; MEMBERS_PER_BATCH],
    step: impl Fn(&Mem, u64, &mut PrefetchCursor) -> Result<bool>,
) {
    let mut cursors: [_; MEMBERS_PER_BATCH] = std::array::from_fn(|at| {
        wanted.get(at).map(|(tree, _)| PrefetchCursor::new(mem, tree.roots.tree, hashes[at]))
    });
    while cursors.iter().any(Option::is_some) {
        for (hash, slot) in hashes.iter().zip(&mut cursors) {
            slot.take_if(|cursor| !matches!(step(mem, *hash, cursor), Ok(true)));
        }
    }
}

fn find_blobs(mem: &Mem, wanted: Wanted<'_, '_>) -> Result<[Option<u64>; MEMBERS_PER_BATCH]> {
    let (hashes, mut blobs) = (hashes_of(wanted), [None; MEMBERS_PER_BATCH]);
    // These steps read directories without checking that they are resident.
    if !mem.is_paged() {
        descend(mem, wanted, &hashes, trie::step);
    }
    for (at, (tree, name)) in wanted.iter().enumerate() {
        let by_name = ByKey { key: name, hash_key: tree.view.hash_key };
        blobs[at] = trie::find(mem, tree.roots.tree, hashes[at], &by_name)?;
    }
    Ok(blobs)
}
