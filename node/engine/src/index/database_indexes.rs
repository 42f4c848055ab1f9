//! One database's parsed indexes, sorted by prefix so that a write can find those that cover its
//! key without scanning the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use cairn_store::{Db, View};

use super::catalogue;
use super::definition::Field;
use super::incremental_update::{Index, IndexState};

/// Approximate heap size of an index, excluding its fields, and of a prefix.
const INDEX_BYTES: usize = 1024;
const PREFIX_BYTES: usize = 512;

type ByName = BTreeMap<Arc<[u8]>, Arc<Index>>;

/// A database's indexes. Unreadable indexes are omitted, and commands that refer to them report the
/// error.
#[derive(Default)]
pub(crate) struct IndexSet {
    by_name: ByName,
    /// The indexes, keyed by prefix length and then by prefix.
    by_prefix: BTreeMap<usize, BTreeMap<Vec<u8>, ByName>>,
    /// The indexes that are backfilling.
    filling: BTreeSet<Arc<[u8]>>,
    /// Each alias's target index.
    aliases: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Approximate heap size of the indexes.
    heap_bytes: usize,
}

impl IndexSet {
    /// Reads and parses all definitions of a database.
    pub(crate) fn read(view: &View<'_>, db: Db) -> IndexSet {
        let view = &view.with_cached_db(db);
        let aliases = catalogue::all_aliases(view, db).unwrap_or_default();
        let mut set = IndexSet { aliases, ..IndexSet::default() };
        for name in catalogue::indexes(view, db).unwrap_or_default() {
            set.add(view, db, &name);
        }
        set
    }

    /// Reloads one name, which may now be an index, an alias or nothing.
    pub(crate) fn refresh(&mut self, view: &View<'_>, db: Db, name: &[u8]) {
        self.remove(name);
        match catalogue::of_alias(view, db, name) {
            Ok(Some(index)) => drop(self.aliases.insert(name.to_vec(), index)),
            _ => self.add(view, db, name),
        }
    }

    fn add(&mut self, view: &View<'_>, db: Db, name: &[u8]) {
        let Ok((index, tree)) = catalogue::find(view, db, name) else { return };
        let (name, index) = (Arc::<[u8]>::from(name), Arc::new(index));
        if IndexState::of(&tree).is_ok_and(IndexState::is_backfilling) {
            self.filling.insert(Arc::clone(&name));
        }
        for prefix in &index.definition.prefixes {
            let same_length = self.by_prefix.entry(prefix.len()).or_default();
            same_length
                .entry(prefix.clone())
                .or_default()
                .insert(Arc::clone(&name), Arc::clone(&index));
        }
        self.heap_bytes += heap_bytes(&index);
        self.by_name.insert(name, index);
    }

    fn remove(&mut self, name: &[u8]) {
        self.aliases.remove(name);
        self.filling.remove(name);
        let Some(index) = self.by_name.remove(name) else { return };
        self.heap_bytes -= heap_bytes(&index);
        for prefix in &index.definition.prefixes {
            let Some(same_length) = self.by_prefix.get_mut(&prefix.len()) else { continue };
            let Some(indexes) = same_length.get_mut(prefix) else { continue };
            indexes.remove(name);
            if indexes.is_empty() {
                same_length.remove(prefix);
            }
            if same_length.is_empty() {
                self.by_prefix.remove(&prefix.len());
            }
        }
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.by_name.len()
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.heap_bytes
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Arc<Index>> {
        self.by_name.values()
    }

    /// Returns the distinct indexes with a prefix matching `key`, sorted by name.
    pub(crate) fn covering(&self, key: &[u8]) -> Vec<&Arc<Index>> {
        let lengths = self.by_prefix.range(..=key.len());
        let matches = lengths.filter_map(|(len, same_length)| same_length.get(&key[..*len]));
        let mut found: Vec<_> = matches.flat_map(BTreeMap::values).collect();
        found.sort_by(|a, b| a.name.cmp(&b.name));
        found.dedup_by(|a, b| Arc::ptr_eq(a, b));
        found
    }

    /// Returns the backfilling indexes, sorted by name.
    pub(crate) fn backfilling(&self) -> impl Iterator<Item = &Arc<Index>> {
        self.filling.iter().filter_map(|name| self.by_name.get(name))
    }

    /// Returns an index's aliases, sorted.
    pub(crate) fn aliases_of(&self, index: &[u8]) -> Vec<Vec<u8>> {
        let own = self.aliases.iter().filter(|(_, name)| *name == index);
        own.map(|(alias, _)| alias.clone()).collect()
    }
}

fn heap_bytes(index: &Index) -> usize {
    let definition = &index.definition;
    INDEX_BYTES
        + 3 * index.encoded.len()
        + definition.prefixes.len() * PREFIX_BYTES
        + definition.fields.len() * size_of::<Field>()
}
