//! Creating, altering and dropping indexes and aliases.

use cairn_protocol::Cause;
use cairn_protocol::command::Args;
use cairn_protocol::compat::Rule;
use cairn_protocol::compat::newer_syntax::CREATE_ASCII;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Lookup, Reach, Store, Tree};

use crate::base::failure::{Failure, Outcome};
use crate::index::catalogue;
use crate::index::definition::{Definition, encode, push, push_separated};
use crate::index::incremental_update::IndexState;
use crate::index::postings::DOCUMENT;
use crate::keyspace::WriteContext;
use crate::keyspace::page_lookups::DOCUMENTS_AHEAD;
use crate::query::text::tokenizer::TextVersion;

/// Maximum number of keys that one `FT.DROPINDEX ... DD` deletes.
pub(crate) const DELETED_MAX: usize = 10_000;
/// Maximum length of an index or alias name.
const NAME_BYTES_MAX: usize = 1000;

fn check_name(name: &[u8]) -> Outcome {
    match name.len() {
        1..=NAME_BYTES_MAX => Ok(()),
        _ => Err(Failure::reply("ERR an index name must be 1 to 1000 bytes")),
    }
}

fn check_readable(cx: &WriteContext<'_>, definition: &Definition) -> Outcome {
    match definition.is_newer && !cx.supports(Rule::IndexOptions) {
        true => Err(Failure::reply(
            "ERR a member of an older build could not read this definition: finish the upgrade",
        )),
        false => Ok(()),
    }
}

fn args_from<'a>(argv: Argv<'a>, from: usize) -> Vec<&'a [u8]> {
    (from..argv.len()).filter_map(|at| argv.get(at)).collect()
}

/// FT.CREATE index ... SCHEMA field ...
pub(crate) fn create(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (name, words) = (&argv[1], args_from(argv, 2));
    check_name(name)?;
    let arguments = Argv::from(&words[..]);
    let version = match !cx.supports(Rule::UnicodeText) || &argv[0] == CREATE_ASCII {
        true => TextVersion::Ascii,
        false => TextVersion::Unicode,
    };
    let definition = Definition::parse(arguments, version)?;
    check_readable(cx, &definition)?;
    let view = cx.store.view();
    if catalogue::has_index(&view, cx.db, name)?
        || catalogue::of_alias(&view, cx.db, name)?.is_some()
    {
        return Err(Cause::NameTaken.error("Index").into());
    }
    let encoded = encode(arguments, version);
    let bytes = Store::cost(name.len() + 1, encoded.len() as u64) + Store::cost(name.len() + 1, 0);
    cx.reserve(bytes + Store::list_cost())?;
    let has_keys = !definition.skips_existing && !cx.store.is_empty(cx.db);
    let state =
        IndexState { scanned_count: has_keys.into(), identity: cx.seed, ..IndexState::default() };
    let db = cx.db;
    cx.change_indexes(&[name], |store| catalogue::create(store, db, name, &encoded, state))?;
    w.ok();
    Ok(())
}

/// FT.ALTER index [SKIPINITIALSCAN] SCHEMA ADD field ...
pub(crate) fn alter(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut args = Args::new(argv, 2);
    if args.keyword("SKIPINITIALSCAN") {
        return Err(Failure::reply(
            "ERR SKIPINITIALSCAN is only valid in FT.CREATE: new fields are always indexed for \
             existing documents",
        ));
    }
    if !(args.keyword("SCHEMA") && args.keyword("ADD")) || args.is_empty() {
        return Err(Failure::reply("ERR FT.ALTER index SCHEMA ADD field type ..."));
    }
    let view = cx.store.view();
    let (mut index, tree) = catalogue::find(&view, cx.db, &argv[1])?;
    let mut state = IndexState::of(&tree)?;
    let mut encoded = index.encoded.clone();
    let words = args_from(argv, args.position());
    index.definition.extend(Argv::from(&words[..]))?;
    check_readable(cx, &index.definition)?;
    match cx.supports(Rule::SeparatedAlter) {
        true => push_separated(&mut encoded, Argv::from(&words[..]), &index.definition),
        false => push(&mut encoded, Argv::from(&words[..])),
    }
    cx.reserve(Store::cost(index.name.len() + 1, encoded.len() as u64))?;
    if !cx.store.is_empty(cx.db) {
        (state.cursor, state.scanned_count) = (0, 1);
    }
    cx.change_indexes(&[&index.name], |store| {
        catalogue::put_definition(store, index.db, &index.name, &encoded)?;
        index.edit(store, |edit| edit.set_words(state.words()))
    })?;
    w.ok();
    Ok(())
}

/// FT.DROPINDEX index [DD]
pub(crate) fn drop_index(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut args = Args::new(argv, 2);
    let deletes = args.keyword("DD");
    args.expect_end()?;
    let view = cx.store.view();
    let (db, name) = (cx.db, catalogue::resolve(&view, cx.db, &argv[1])?);
    // An index with an unreadable definition must still be droppable: there is no other remedy.
    let tree = match cx.supports(Rule::DropUnreadableIndex) {
        true => catalogue::tree(&view, db, &name)?,
        false => catalogue::find(&view, db, &name)?.1,
    };
    let keys = if deletes { keys_of_index(&tree)? } else { Vec::new() };
    let left = IndexState::of(&tree)?.documents.saturating_sub(keys.len() as u64);
    let is_done = !deletes || left == 0;
    if is_done {
        let aliases = cx.aliases_of(&name);
        let names: Vec<_> = aliases.iter().chain([&name]).collect();
        cx.change_indexes(&names, |store| catalogue::remove(store, db, &name, &aliases))?;
    }
    for keys in keys.chunks(DOCUMENTS_AHEAD) {
        let lookup = |key| Lookup { db, key, members: vec![], reach: Reach::Key, is_write: true };
        cx.store.view().fetch(keys.iter().map(Vec::as_slice).map(lookup));
        for key in keys {
            let key = cx.key(key);
            cx.remove(&key)?;
        }
    }
    if !is_done {
        let message = format!("{} keys of the index are deleted, and {left} are left", keys.len());
        return Err(Cause::KeysLeft.error(message).into());
    }
    w.ok();
    Ok(())
}

/// Returns the next batch of keys for `FT.DROPINDEX index DD` to delete.
pub(crate) fn keys_of_index(tree: &Tree<'_>) -> cairn_store::Result<Vec<Vec<u8>>> {
    let mut keys = Vec::new();
    tree.named_from(&[DOCUMENT], false, &mut |name, _| {
        let key = name.strip_prefix(&[DOCUMENT]).and_then(|rest| rest.get(4..));
        keys.extend(key.map(<[u8]>::to_vec));
        Ok(key.is_some() && keys.len() < DELETED_MAX)
    })?;
    Ok(keys)
}

/// FT.ALIASADD alias index
pub(crate) fn alias_add(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if catalogue::of_alias(&cx.store.view(), cx.db, &argv[1])?.is_some() {
        return Err(Cause::NameTaken.error("Alias").into());
    }
    alias_update(cx, argv, w)
}

/// FT.ALIASUPDATE alias index
pub(crate) fn alias_update(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let (alias, db) = (&argv[1], cx.db);
    check_name(alias)?;
    let view = cx.store.view();
    if catalogue::has_index(&view, db, alias)? {
        return Err(Failure::reply("ERR an index has this name: choose another one for the alias"));
    }
    let index = catalogue::resolve(&view, db, &argv[2])?;
    cx.reserve(Store::cost(alias.len() + 1, index.len() as u64))?;
    cx.change_indexes(&[alias], |store| catalogue::put_alias(store, db, alias, Some(&index)))?;
    w.ok();
    Ok(())
}

/// FT.ALIASDEL alias
pub(crate) fn alias_del(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let db = cx.db;
    if catalogue::of_alias(&cx.store.view(), db, &argv[1])?.is_none() {
        return Err(Failure::reply("ERR Alias does not exist"));
    }
    cx.change_indexes(&[&argv[1]], |store| catalogue::put_alias(store, db, &argv[1], None))?;
    w.ok();
    Ok(())
}
