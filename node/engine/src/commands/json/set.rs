//! JSON.SET, JSON.MSET and JSON.MERGE: replace values or add members.

use std::collections::BTreeMap;

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::compat::Rule;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Key;

use super::{MATCHED_BYTES_MAX, outermost};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{PlannedChange, WriteContext};
use crate::values::json::{
    self, Document, DocumentChange, Edits, EncodedValue, JsonType, Path, Precision, StaticStep,
    parse,
};

const ONLY_AT_ROOT: &str = "ERR new objects must be created at the root";
/// Number of passes that JSON.MSET may always make over a document. With more passes, the total
/// bytes traversed must not exceed [`MATCHED_BYTES_MAX`].
const FREE_PASSES: usize = 16;

/// How a write treats the existing value at its path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum WriteMode {
    Set,
    /// NX: write only if the path does not exist.
    Add,
    /// XX: write only if the path exists.
    Replace,
    Merge,
}

/// JSON.SET key path value [NX | XX] [FPHA BF16 | FP16 | FP32 | FP64]
pub(crate) fn set(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (mut args, mut mode, mut precision) = (Args::new(argv, 4), WriteMode::Set, None);
    while !args.is_empty() {
        if mode == WriteMode::Set && args.keyword("NX") {
            mode = WriteMode::Add;
        } else if mode == WriteMode::Set && args.keyword("XX") {
            mode = WriteMode::Replace;
        } else if args.keyword("FPHA") {
            let named = Precision::named(args.take()?);
            precision = Some(named.ok_or(Failure::reply("ERR invalid FPHA type"))?);
        } else {
            read_format(&mut args)?;
        }
    }
    write(cx, argv, mode, precision, w)
}

/// JSON.MERGE key path value
pub(crate) fn merge(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let mut args = Args::new(argv, 4);
    while !args.is_empty() {
        read_format(&mut args)?;
    }
    write(cx, argv, WriteMode::Merge, None, w)
}

/// JSON.MSET key path value [key path value ...]
pub(crate) fn mset(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if !(argv.len() - 1).is_multiple_of(3) {
        return Err(WireError::WrongArity("json.mset").into());
    }
    let changes = match cx.supports(Rule::BatchedJsonMset) {
        true => plan_by_key(cx, argv)?,
        false => plan_one_by_one(cx, argv)?,
    };
    cx.change_documents(&changes)?;
    w.ok();
    Ok(())
}

/// Plans the changes for JSON.MSET, handling all values for the same key together.
fn plan_by_key<'a>(
    cx: &mut WriteContext<'_>,
    argv: Argv<'a>,
) -> Outcome<Vec<(Key<'a>, PlannedChange)>> {
    let words: Vec<&[u8]> = argv.iter().skip(1).collect();
    let (mut by_key, mut places) = (Vec::<Vec<_>>::new(), BTreeMap::new());
    for triple in words.as_chunks::<3>().0 {
        let place = *places.entry(triple[0]).or_insert(by_key.len());
        by_key.resize_with(places.len(), Vec::new);
        by_key[place].push(triple);
    }
    let mut changes = Vec::new();
    for triples in by_key {
        let key = cx.key(triples[0][0]);
        let planned = cx.plan_document(&key, |stored| {
            let sets = triples.iter().map(|[_, path, value]| read_set(stored, path, value));
            plan_all(stored, sets)
        })?;
        changes.extend(planned.map(|planned| (key, planned)));
    }
    Ok(changes)
}

/// Parses a path and value of JSON.MSET. As in RedisJSON, a non-root path requires that the key
/// existed before the command.
fn read_set(
    stored: Option<&Document<'_>>,
    path: &[u8],
    value: &[u8],
) -> Outcome<(Path, EncodedValue)> {
    let path = match (Path::parse(path), stored) {
        (Ok(path), _) if path.is_root() => path,
        (path, Some(_)) => path?,
        (_, None) => return Err(Failure::reply(ONLY_AT_ROOT)),
    };
    Ok((path, parse(value, None)?))
}

/// Plans a sequence of sets on one document. Consecutive static paths share one pass over it. Any
/// other path needs its own pass, since it may depend on all earlier sets.
fn plan_all(
    stored: Option<&Document<'_>>,
    sets: impl Iterator<Item = Outcome<(Path, EncodedValue)>>,
) -> Outcome<Option<DocumentChange>> {
    let (mut sets, mut latest) = (sets.peekable(), None::<Vec<u8>>);
    let (mut passes, mut passed_bytes) = (0, 0);
    let is_single =
        |set: &Outcome<(Path, EncodedValue)>| set.as_ref().is_ok_and(|(path, _)| path.is_static());
    while let Some(set) = sets.next() {
        let (shares, mut last, mut run) = (is_single(&set), set?, Vec::new());
        while shares && let Some(next) = sets.next_if(is_single) {
            run.push(std::mem::replace(&mut last, next?));
        }
        let changed = latest.as_deref().map(Document::of);
        let document = changed.as_ref().or(stored);
        (passes, passed_bytes) =
            (passes + 1, passed_bytes + document.map_or(0, Document::len_bytes));
        if passes > FREE_PASSES && passed_bytes > MATCHED_BYTES_MAX {
            return Err(Failure::reply(
                "ERR JSON.MSET would go through more than 256 MiB of one document: each path with a wildcard, a \
                 filter or several names reads all of it, so send fewer of these at a time",
            ));
        }
        let is_alone = passes == 1 && run.is_empty() && sets.peek().is_none();
        let change = match document {
            Some(document) if !run.is_empty() => {
                run.push(last);
                json::set_all(document, &run)?
            }
            _ => plan(document, &last.0, last.1, WriteMode::Set)?,
        };
        match change {
            // With a single value, only the affected parts need rewriting.
            change if is_alone => return Ok(change),
            Some(change) => {
                latest = Some(change.into_whole(document.unwrap_or(&Document::of(&[])))?)
            }
            None => {}
        }
    }
    Ok(latest.map(DocumentChange::Whole))
}

/// Plans the changes for JSON.MSET before engine version 4, copying the document once per value.
fn plan_one_by_one<'a>(
    cx: &mut WriteContext<'_>,
    argv: Argv<'a>,
) -> Outcome<Vec<(Key<'a>, PlannedChange)>> {
    let words: Vec<&[u8]> = argv.iter().skip(1).collect();
    let (mut changes, mut places) =
        (Vec::<(_, PlannedChange)>::new(), BTreeMap::<&[u8], usize>::new());
    for &[key, path, value] in words.as_chunks::<3>().0 {
        let key = cx.key(key);
        let mut earlier = places.get(key.bytes).map(|place| &mut changes[*place].1.change);
        let planned = cx.plan_document(&key, |stored| {
            let (path, value) = read_set(stored, path, value)?;
            match (&mut earlier, stored) {
                (None, _) => plan(stored, &path, value, WriteMode::Set),
                (Some(earlier), Some(stored)) => {
                    plan_again(earlier, stored, &path, value).map(|()| None)
                }
                (Some(earlier), None) => {
                    **earlier = DocumentChange::Whole(value.bytes);
                    Ok(None)
                }
            }
        })?;
        if let Some(planned) = planned {
            places.insert(key.bytes, changes.len());
            changes.push((key, planned));
        }
    }
    Ok(changes)
}

/// Folds another set into the `earlier` change to the same key.
fn plan_again(
    earlier: &mut DocumentChange,
    stored: &Document<'_>,
    path: &Path,
    value: EncodedValue,
) -> Outcome {
    let bytes = std::mem::replace(earlier, DocumentChange::Whole(Vec::new())).into_whole(stored)?;
    let change = plan(Some(&Document::of(&bytes)), path, value, WriteMode::Set)?;
    *earlier = change.unwrap_or(DocumentChange::Whole(bytes));
    Ok(())
}

/// Parses `FORMAT JSON`, which is the default.
fn read_format(args: &mut Args<'_>) -> Outcome {
    if !args.keyword("FORMAT") {
        return Err(WireError::Syntax.into());
    }
    match args.keyword("JSON") || args.keyword("STRING") {
        true => Ok(()),
        false => Err(Failure::reply("ERR values are taken in FORMAT JSON only")),
    }
}

#[inline]
fn write(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    mode: WriteMode,
    precision: Option<Precision>,
    w: &mut Writer<'_>,
) -> Outcome {
    let key = cx.key(&argv[1]);
    let is_done = cx.change_document(&key, |document| {
        plan(document, &Path::parse(&argv[2])?, parse(&argv[3], precision)?, mode)
    })?;
    if is_done {
        w.ok()
    } else {
        w.null()
    }
    Ok(())
}

/// Returns `None` if NX or XX is not met, or there is no parent to add the value to.
#[inline]
fn plan(
    document: Option<&Document<'_>>,
    path: &Path,
    value: EncodedValue,
    mode: WriteMode,
) -> Outcome<Option<DocumentChange>> {
    let document = match (document, mode) {
        (None, WriteMode::Replace) => return Ok(None),
        (None, _) if !path.is_root() => return Err(Failure::reply(ONLY_AT_ROOT)),
        (Some(_), WriteMode::Add) if path.is_root() => return Ok(None),
        (Some(document), _) if !path.is_root() || mode == WriteMode::Merge => document,
        _ => return Ok(Some(DocumentChange::Whole(value.bytes))),
    };
    let (nodes, mut edits) = (path.find(document.root()?)?, Edits::default());
    match mode {
        WriteMode::Set | WriteMode::Replace => {
            outermost(nodes.clone()).iter().try_for_each(|node| edits.set(node, &value))?
        }
        WriteMode::Merge => json::merge(&mut edits, &nodes, &value)?,
        WriteMode::Add if path.is_static() && !nodes.is_empty() => return Ok(None),
        WriteMode::Add => {}
    }
    if mode == WriteMode::Add || nodes.is_empty() && mode != WriteMode::Replace {
        add(document, path, &value, &mut edits)?;
    }
    match edits.finish(document)? {
        // A patch that changes nothing still succeeds.
        None if mode == WriteMode::Merge && !nodes.is_empty() => {
            Ok(Some(DocumentChange::noop(document)))
        }
        change => Ok(change),
    }
}

/// Adds a member at `path`, if the parent object exists.
fn add(
    document: &Document<'_>,
    path: &Path,
    value: &EncodedValue,
    edits: &mut Edits<'_>,
) -> Outcome {
    match path.split_last() {
        Some((parent, StaticStep::Name(name))) => match parent.find(document.root()?)?.first() {
            Some(object) if object.kind() == JsonType::Object => {
                edits.add_member(object, name, value)
            }
            _ => Ok(()),
        },
        Some((_, StaticStep::Index(_))) => Err(json::out_of_range()),
        None => Err(Failure::reply(
            "ERR wrong static path: a new member needs a path that names one place",
        )),
    }
}
