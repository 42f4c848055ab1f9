//! The index catalogue. It is stored in each database's hidden companion, so that whole-database
//! operations cover it too.
//!
//! | record | holds |
//! |---|---|
//! | `d` and a name | the index definition |
//! | `e` and a name | its [elements](super::postings) |
//! | `a` and an alias | the target index's name |

use std::collections::BTreeMap;

use cairn_protocol::Cause;
use cairn_protocol::compat::Rule;
use cairn_protocol::compat::newer_syntax::{CREATE_ASCII, CREATE_UNICODE};
use cairn_store::{Db, Encoding, Meta, Record, Store, Tree, Type, View};

use super::definition::{Definition, decode_args, text_version};
use super::incremental_update::{Index, IndexState};
use super::runs::PostingLists;
use crate::base::failure::{Failure, Outcome};
use crate::query::text::tokenizer::TextVersion;

const DEFINITION: u8 = b'd';
const ELEMENTS: u8 = b'e';
const ALIAS: u8 = b'a';

const TEXT: Meta = Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms: None };
const LISTS: Meta = Meta { ty: Type::Stream, encoding: Encoding::Stream, deadline_ms: None };

#[cfg(test)]
thread_local! {
    /// Number of definitions read from the pool and parsed.
    pub(crate) static PARSED: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn record_name(kind: u8, name: &[u8]) -> Vec<u8> {
    [&[kind], name].concat()
}

/// Returns the name of the record that holds an index's elements.
pub(crate) fn elements_name(index: &[u8]) -> Vec<u8> {
    record_name(ELEMENTS, index)
}

/// Returns the record that holds an index's elements.
pub(crate) fn elements<'a>(
    view: &View<'a>,
    db: Db,
    index: &[u8],
) -> cairn_store::Result<Option<Record<'a>>> {
    view.get(db.derived(), &view.key(&elements_name(index)))
}

fn text(view: &View<'_>, db: Db, kind: u8, name: &[u8]) -> Outcome<Option<Vec<u8>>> {
    let name = record_name(kind, name);
    let record = view.get(db.derived(), &view.key(&name))?;
    Ok(record.map(|record| record.value().to_vec()).transpose()?)
}

/// Returns the error for an unknown index. Client libraries match on its wording.
fn unknown(name: &[u8]) -> Failure {
    let name = name.escape_ascii();
    Cause::NoIndex.error(format!("Unknown index name, no such index: '{name}'")).into()
}

/// Resolves an index name or alias to the index name.
///
/// # Errors
/// No such index exists.
pub(crate) fn resolve(view: &View<'_>, db: Db, name: &[u8]) -> Outcome<Vec<u8>> {
    if has_index(view, db, name)? {
        return Ok(name.to_vec());
    }
    text(view, db, ALIAS, name)?.ok_or_else(|| unknown(name))
}

/// Returns whether an index called `name` exists, ignoring aliases.
pub(crate) fn has_index(view: &View<'_>, db: Db, name: &[u8]) -> Outcome<bool> {
    Ok(text(view, db, DEFINITION, name)?.is_some())
}

/// Returns an alias's target index.
pub(crate) fn of_alias(view: &View<'_>, db: Db, alias: &[u8]) -> Outcome<Option<Vec<u8>>> {
    text(view, db, ALIAS, alias)
}

/// Returns an index's encoded definition.
pub(crate) fn definition(view: &View<'_>, db: Db, name: &[u8]) -> Outcome<Vec<u8>> {
    text(view, db, DEFINITION, name)?.ok_or_else(|| unknown(name))
}

/// Loads an index and its elements by name or alias.
///
/// # Errors
/// The index is missing or unreadable.
pub(crate) fn find<'a>(view: &View<'a>, db: Db, name: &[u8]) -> Outcome<(Index, Tree<'a>)> {
    let name = resolve(view, db, name)?;
    let encoded = definition(view, db, &name)?;
    #[cfg(test)]
    PARSED.set(PARSED.get() + 1);
    let definition = Definition::decode(&encoded)?;
    let tree = tree(view, db, &name)?;
    Ok((Index { db, name, definition, encoded }, tree))
}

/// Returns the tree of an index's elements.
pub(crate) fn tree<'a>(view: &View<'a>, db: Db, index: &[u8]) -> Outcome<Tree<'a>> {
    let tree = elements(view, db, index)?.and_then(|record| view.tree(&record));
    tree.ok_or_else(|| unknown(index))
}

/// Returns the sorted names of a database's indexes or aliases, depending on `kind`.
fn names(view: &View<'_>, db: Db, kind: u8) -> cairn_store::Result<Vec<Vec<u8>>> {
    let mut names = Vec::new();
    if view.is_empty(db.derived()) {
        return Ok(names);
    }
    let mut cursor = 0;
    loop {
        cursor = view.scan(db.derived(), cursor, &mut |record: &Record<'_>| {
            if let Some(name) = record.key()?.strip_prefix(&[kind]) {
                names.push(name.to_vec());
            }
            Ok(true)
        })?;
        if cursor == 0 {
            break;
        }
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

/// Returns the sorted names of a database's indexes.
pub(crate) fn indexes(view: &View<'_>, db: Db) -> cairn_store::Result<Vec<Vec<u8>>> {
    names(view, db, DEFINITION)
}

/// Returns a database's aliases with their target indexes.
pub(crate) fn all_aliases(view: &View<'_>, db: Db) -> Outcome<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut all = BTreeMap::new();
    for alias in names(view, db, ALIAS)? {
        all.extend(of_alias(view, db, &alias)?.map(|index| (alias, index)));
    }
    Ok(all)
}

/// Returns an index's aliases, sorted.
pub(crate) fn aliases(view: &View<'_>, db: Db, index: &[u8]) -> Outcome<Vec<Vec<u8>>> {
    let own = all_aliases(view, db)?.into_iter().filter(|(_, name)| name == index);
    Ok(own.map(|(alias, _)| alias).collect())
}

/// Returns an index's state without parsing its definition.
pub(crate) fn state(
    view: &View<'_>,
    db: Db,
    index: &[u8],
) -> cairn_store::Result<Option<IndexState>> {
    let tree = elements(view, db, index)?.and_then(|record| view.tree(&record));
    tree.map(|tree| IndexState::of(&tree)).transpose()
}

/// Returns the FT.CREATE arguments for an encoded definition.
pub(crate) fn create_args<'a>(name: &'a [u8], encoded: &'a [u8]) -> Vec<&'a [u8]> {
    [&b"FT.CREATE"[..], name].into_iter().chain(decode_args(encoded).unwrap_or_default()).collect()
}

/// Returns the arguments that recreate the index on another shard with the same tokenizer version.
pub(crate) fn recreate_args<'a>(name: &'a [u8], encoded: &'a [u8]) -> Vec<&'a [u8]> {
    let mut words = create_args(name, encoded);
    let is_ascii = text_version(encoded) == Some(TextVersion::Ascii);
    words[0] = if is_ascii { CREATE_ASCII } else { CREATE_UNICODE };
    words
}

/// Creates an empty index.
pub(crate) fn create(
    store: &mut Store,
    db: Db,
    name: &[u8],
    definition: &[u8],
    state: IndexState,
) -> cairn_store::Result<()> {
    put_definition(store, db, name, definition)?;
    let elements = elements_name(name);
    let key = store.key(&elements);
    let is_packed = store.supports(Rule::PackedPostings);
    store.build(db.derived(), &key, LISTS, |edit| {
        edit.set_words(state.words())?;
        if is_packed { PostingLists::begin_packed(edit) } else { Ok(()) }
    })
}

/// Stores an index's definition.
pub(crate) fn put_definition(
    store: &mut Store,
    db: Db,
    name: &[u8],
    definition: &[u8],
) -> cairn_store::Result<()> {
    let record = record_name(DEFINITION, name);
    store.put(db.derived(), &store.key(&record), TEXT, definition)
}

/// Removes an index and its aliases. Its elements are freed incrementally, like any large value.
pub(crate) fn remove(
    store: &mut Store,
    db: Db,
    name: &[u8],
    aliases: &[Vec<u8>],
) -> cairn_store::Result<()> {
    let own = [DEFINITION, ELEMENTS].map(|kind| record_name(kind, name));
    let aliases = aliases.iter().map(|alias| record_name(ALIAS, alias));
    for record in own.into_iter().chain(aliases) {
        store.remove(db.derived(), &store.key(&record))?;
    }
    Ok(())
}

/// Sets or removes an alias.
pub(crate) fn put_alias(
    store: &mut Store,
    db: Db,
    alias: &[u8],
    index: Option<&[u8]>,
) -> cairn_store::Result<()> {
    let record = record_name(ALIAS, alias);
    match index {
        Some(index) => store.put(db.derived(), &store.key(&record), TEXT, index),
        None => store.remove(db.derived(), &store.key(&record)).map(|_| ()),
    }
}
