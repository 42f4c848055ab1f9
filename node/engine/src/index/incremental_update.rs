//! Incremental index maintenance. A document keeps its ID for its key's lifetime, and an update
//! touches only the postings of changed fields.

use cairn_protocol::resp::Argv;
use cairn_store::{Db, Edit, Record, STREAM_WORDS, Store, Tree, View};

use super::catalogue;
use super::definition::{Definition, Field, FieldType};
use super::document_lengths;
use super::field_values::{Fields, Locator, values};
use super::pending_update::IndexUpdate;
use super::postings::{DOCUMENT, DocId, ERROR, KEY, KEY_BYTES_MAX, Postings, with_doc_id};
use super::runs::PostingLists;
use super::vector::approximate;
use crate::index::derived::Derived;

/// Approximate size of a posting that is not compressed together with its neighbours.
const POSTING_BYTES: u64 = 32;

/// Index-wide counters and backfill progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexState {
    /// The last document ID assigned.
    pub(crate) last: u64,
    pub(crate) documents: u64,
    /// Total word count of all documents.
    pub(crate) words: u64,
    /// Number of indexing failures.
    pub(crate) failures: u64,
    /// The backfill scan cursor.
    pub(crate) cursor: u64,
    /// Keys scanned by backfill, plus one; 0 once it is complete.
    pub(crate) scanned_count: u64,
    /// Distinguishes this index from earlier ones with the same name.
    pub(crate) identity: u64,
}

impl IndexState {
    pub(crate) fn of(tree: &Tree<'_>) -> cairn_store::Result<IndexState> {
        let [last, documents, words, failures, cursor, scanned_count, identity] = tree.words()?;
        Ok(IndexState { last, documents, words, failures, cursor, scanned_count, identity })
    }

    /// Whether keys that predate the index, or some of its fields, are still being backfilled.
    pub(crate) fn is_backfilling(self) -> bool {
        self.scanned_count != 0
    }

    pub(crate) fn words(self) -> [u64; STREAM_WORDS] {
        let IndexState { last, documents, words, failures, cursor, scanned_count, identity } = self;
        [last, documents, words, failures, cursor, scanned_count, identity]
    }
}

/// Per-document index metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DocMeta {
    pub(crate) number: DocId,
    /// Number of schema fields indexed for this document. FT.ALTER may have added more.
    pub(crate) fields: usize,
    pub(crate) words: u32,
}

impl DocMeta {
    fn value(self) -> [u8; 5] {
        let [a, b, c, d] = self.words.to_le_bytes();
        [self.fields as u8, a, b, c, d]
    }

    fn name(self, key: &[u8]) -> Vec<u8> {
        let mut name = with_doc_id(vec![DOCUMENT], self.number);
        name.extend_from_slice(key);
        name
    }

    /// Decodes the metadata from a document's element.
    pub(crate) fn read(name: &[u8], value: &[u8]) -> Option<DocMeta> {
        let number = DocId::from_be_bytes(*name.get(1..)?.first_chunk()?);
        let (&fields, words) = value.split_first()?;
        let words = u32::from_le_bytes(words.try_into().ok()?);
        Some(DocMeta { number, fields: usize::from(fields), words })
    }
}

fn key_name(key: &[u8]) -> Vec<u8> {
    [&[KEY], key].concat()
}

/// Returns a key's document ID, if it is indexed.
pub(crate) fn doc_id_of(tree: &Tree<'_>, key: &[u8]) -> cairn_store::Result<Option<DocId>> {
    if key.len() > KEY_BYTES_MAX {
        return Ok(None);
    }
    let value = tree.named(&key_name(key))?;
    Ok(value.and_then(|value| value.try_into().ok()).map(DocId::from_be_bytes))
}

/// Returns a document's key and metadata.
pub(crate) fn document<'a>(
    tree: &Tree<'a>,
    number: DocId,
) -> cairn_store::Result<Option<(&'a [u8], DocMeta)>> {
    let (name, mut found) = (with_doc_id(vec![DOCUMENT], number), None);
    tree.named_from(&name, false, &mut |there, value| {
        if let Some(key) = there.strip_prefix(&name[..]) {
            found = DocMeta::read(there, value).map(|known| (key, known));
        }
        Ok(false)
    })?;
    Ok(found)
}

/// Returns the keys of several documents, from one descent.
pub(crate) fn keys_of<'a>(
    tree: &Tree<'a>,
    numbers: impl Iterator<Item = DocId>,
) -> cairn_store::Result<Vec<Option<&'a [u8]>>> {
    let names = numbers.map(DocId::to_be_bytes).map(|[a, b, c, d]| [DOCUMENT, a, b, c, d]);
    let names = Vec::from_iter(names);
    let starts = tree.seek_names(names.iter().map(|name| &name[..]))?;
    let key =
        |(name, start)| Ok(tree.first_named_from(start)?.and_then(|it| it.0.strip_prefix(name)));
    names.iter().zip(&starts).map(key).collect()
}

/// An index of a database.
pub(crate) struct Index {
    pub(crate) db: Db,
    pub(crate) name: Vec<u8>,
    pub(crate) definition: Definition,
    /// The encoded definition.
    pub(crate) encoded: Vec<u8>,
}

impl Derived for Index {
    fn of(&self, view: &View<'_>, record: Option<&Record<'_>>) -> cairn_store::Result<Vec<u8>> {
        values(&self.definition, view, record)
    }

    fn change(
        &self,
        store: &mut Store,
        (_, key): (Db, &[u8]),
        values: [&[u8]; 2],
        max_bytes: u64,
    ) -> cairn_store::Result<u64> {
        // The operation itself may have dropped the index.
        Ok(self.edit(store, |edit| self.reindex(edit, key, values, max_bytes))?.unwrap_or(0))
    }

    fn lacks(&self, view: &View<'_>, key: &[u8]) -> bool {
        let tree = catalogue::tree(view, self.db, &self.name);
        tree.is_ok_and(|tree| matches!(doc_id_of(&tree, key), Ok(None)))
    }

    fn lacks_fields(&self, view: &View<'_>, key: &[u8]) -> bool {
        let known = || {
            let tree = catalogue::tree(view, self.db, &self.name).ok()?;
            document(&tree, doc_id_of(&tree, key).ok()??).ok()?
        };
        known().is_none_or(|(_, known)| known.fields < self.definition.fields.len())
    }

    fn maintenance_bytes(&self, bytes: u64) -> (u64, u64) {
        let of_field = |field: &Field| match (field.kind, &field.place) {
            // Each number in an array takes at least two bytes: a digit and a comma.
            (FieldType::Numeric | FieldType::Geo, Locator::Path(_)) => {
                (bytes / 2).saturating_mul(POSTING_BYTES)
            }
            (FieldType::Vector(_), Locator::Path(_)) => bytes,
            (FieldType::Vector(space), _) => bytes.min(space.blob_bytes() as u64),
            _ => 0,
        };
        let (added, copied) = approximate::maintenance_bytes(&self.definition, bytes);
        // Any field may add a posting, even if only to record that it is missing.
        let fields = self.definition.fields.iter().filter(|it| !it.unindexed || it.missing);
        let postings = fields.map(|field| of_field(field).saturating_add(POSTING_BYTES));
        (postings.fold(added, u64::saturating_add), copied)
    }

    fn tokenized_bytes(&self, bytes: u64, fields: Option<Argv<'_>>) -> u64 {
        let has_words = |field: &&Field| {
            !field.unindexed && matches!(field.kind, FieldType::Text { .. } | FieldType::Tag(_))
        };
        let of_field = |field: &Field| match (&field.place, fields) {
            (Locator::Member(name), Some(argv)) => {
                let named = (2..argv.len()).filter(|at| argv[*at] == name[..]);
                named.map(|at| 1 + argv.get(at + 1).map_or(0, <[u8]>::len) as u64).sum()
            }
            (Locator::Path(_), Some(_)) => 0,
            (_, None) => bytes,
        };
        self.definition.fields.iter().filter(has_words).map(of_field).fold(0, u64::saturating_add)
    }
}

impl Index {
    /// Edits the index's elements. Returns `None` if the index was dropped.
    pub(crate) fn edit<T>(
        &self,
        store: &mut Store,
        change: impl FnOnce(&mut Edit<'_>) -> cairn_store::Result<T>,
    ) -> cairn_store::Result<Option<T>> {
        let record = catalogue::elements_name(&self.name);
        let key = store.key(&record);
        store.edit(self.db.derived(), &key, change)
    }

    /// Reindexes a key from its old to its new values and returns the size of the new elements.
    /// Beyond `max_bytes`, counting stops and the document is rejected.
    pub(crate) fn reindex(
        &self,
        edit: &mut Edit<'_>,
        key: &[u8],
        [before, now]: [&[u8]; 2],
        max_bytes: u64,
    ) -> cairn_store::Result<u64> {
        let tree = edit.tree()?;
        let mut state = IndexState::of(&tree)?;
        let known = match doc_id_of(&tree, key)? {
            Some(number) => document(&tree, number)?.map(|(_, known)| known),
            None => None,
        };
        let is_gone = now.is_empty();
        if known.is_none() && is_gone {
            return Ok(0);
        }
        let number = match known {
            Some(known) => known.number,
            None => next_free_doc_id(&tree, state.last)?,
        };
        let (mut change, mut lists) = (IndexUpdate::default(), PostingLists::of(&tree)?);
        let are_packed = lists.are_packed();
        let mut rejection = (!is_gone && key.len() > KEY_BYTES_MAX)
            .then(|| format!("its name has {} bytes, and {KEY_BYTES_MAX} is the most", key.len()));
        let old = Fields::new(before).take(known.map_or(0, |known| known.fields));
        let postings =
            |at, values| Postings::of((&self.definition, are_packed), number, at, values);
        let each_old = old.clone().map(Some).chain(std::iter::repeat(None));
        for (at, (has, had)) in Fields::new(now).zip(each_old).enumerate() {
            if rejection.is_some() || had == Some(has) {
                continue;
            }
            match postings(at, has) {
                Ok(new) => {
                    let old = had.and_then(|had| postings(at, had).ok());
                    change.replace(at, old.unwrap_or_default(), new);
                }
                Err(reason) => rejection = Some(reason),
            }
            if change.new_bytes > max_bytes {
                rejection = Some(format!(
                    "it takes more than {max_bytes} bytes of the index: raise the memory limit, and make the index anew"
                ));
            }
        }
        let new_bytes = change.new_bytes;
        if is_gone || rejection.is_some() {
            change = IndexUpdate::default();
            for (at, had) in old.enumerate() {
                change.replace(at, postings(at, had).unwrap_or_default(), Postings::default());
            }
        }
        change.apply(edit, &mut lists, &self.definition, number)?;
        let words = known.map_or(0, |known| known.words);
        state.words = state.words.saturating_add_signed(change.words);
        let fields = self.definition.fields.len();
        let changed =
            DocMeta { number, fields, words: words.saturating_add_signed(change.words as i32) };
        let length = (!is_gone && rejection.is_none()).then_some(changed.words);
        if are_packed && length != known.map(|known| known.words) {
            document_lengths::set(edit, number, length)?;
        }
        match (known, is_gone || rejection.is_some()) {
            (Some(known), true) => {
                edit.remove_named(&known.name(key))?;
                edit.remove_named(&key_name(key))?;
                state.documents = state.documents.saturating_sub(1);
            }
            (None, true) => {}
            (Some(known), false) if known == changed => {}
            (Some(_), false) => drop(edit.put_named(&changed.name(key), &changed.value())?),
            (None, false) => {
                edit.put_named(&changed.name(key), &changed.value())?;
                edit.put_named(&key_name(key), &number.to_be_bytes())?;
                state.documents += 1;
                state.last = number.into();
            }
        }
        if let Some(reason) = rejection {
            state.failures += 1;
            record_failure(edit, key, &reason)?;
        }
        edit.set_words(state.words())?;
        Ok(new_bytes)
    }
}

/// Records why a document was rejected.
fn record_failure(edit: &mut Edit<'_>, key: &[u8], reason: &str) -> cairn_store::Result<()> {
    for (at, text) in [(0, reason.as_bytes()), (1, key)] {
        edit.put_named(&[ERROR, at], &text[..text.len().min(900)])?;
    }
    Ok(())
}

/// Returns the next unused document ID, wrapping around.
fn next_free_doc_id(tree: &Tree<'_>, last: u64) -> cairn_store::Result<DocId> {
    let mut number = last as DocId;
    loop {
        number = number.wrapping_add(1);
        if document(tree, number)?.is_none() {
            return Ok(number);
        }
    }
}
