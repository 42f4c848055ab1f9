//! XGROUP: groups and their consumers.

use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::{Key, Store};

use super::{check_name, custom_error, int, text};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{Growth, WriteContext};
use crate::values::stream::group::{ELEMENT_BYTES_MAX, Group, group_name, group_range};
use crate::values::stream::group_edit::GroupEdit;
use crate::values::stream::id::StreamId;
use crate::values::stream::{Progress, Stream};

/// Returns an upper bound on the bytes that a group or consumer called `name` adds.
pub(crate) fn cost_of_name(name: &[u8]) -> u64 {
    let longest = name.len() as u64 + ELEMENT_BYTES_MAX;
    // A consumer's name is also stored under its number, and the first group converts the stream to
    // a tree.
    Store::list_cost() + 2 * Store::element_cost(longest)
}

/// `[MKSTREAM] [ENTRIESREAD entries-read]`
struct Options {
    mkstream: bool,
    entries_read: Option<u64>,
}

impl Options {
    fn parse(argv: Argv<'_>, may_make: bool) -> Outcome<Options> {
        let (mut args, mut mkstream, mut entries_read) = (Args::new(argv, 5), false, None);
        while !args.is_empty() {
            if may_make && args.keyword("MKSTREAM") {
                mkstream = true;
            } else if let Some(count) = args.keyword_with_value("ENTRIESREAD") {
                entries_read = match int(count)? {
                    -1 => None,
                    count => Some(u64::try_from(count).map_err(|_| {
                        Failure::reply("ERR value for ENTRIESREAD must be positive or -1")
                    })?),
                };
            } else {
                let name = text(&argv[1]);
                return Err(custom_error(format!(
                    "ERR unknown subcommand or wrong number of arguments for '{name}'. Try XGROUP \
                     HELP."
                )));
            }
        }
        Ok(Options { mkstream, entries_read })
    }
}

/// Calls `read` with the stream at `key`, which must exist.
fn with_stream<T>(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    read: impl FnOnce(&Stream<'_>) -> Outcome<T>,
) -> Outcome<T> {
    let missing = Failure::reply(
        "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to \
         use the MKSTREAM option to create an empty stream automatically.",
    );
    cx.read_stream(key, read)?.ok_or(missing)
}

fn find_group(stream: &Stream<'_>, name: &[u8]) -> Outcome<Option<Group>> {
    match stream.groups() {
        Some(groups) => Ok(groups.group(name)?),
        None => Ok(None),
    }
}

/// Returns the named group, which must exist, and the stream's last ID.
fn require_group(
    cx: &mut WriteContext<'_>,
    key: &Key<'_>,
    name: &[u8],
) -> Outcome<(Group, StreamId)> {
    let found =
        with_stream(cx, key, |stream| Ok((find_group(stream, name)?, stream.metadata()?.last)))?;
    match found {
        (Some(group), last) => Ok((group, last)),
        (None, _) => Err(custom_error(format!(
            "NOGROUP No such consumer group '{}' for key name '{}'",
            text(name),
            text(key.bytes)
        ))),
    }
}

/// XGROUP CREATE key group <id | $> [MKSTREAM] [ENTRIESREAD entries-read]
pub(crate) fn create(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let options = Options::parse(argv, true)?;
    let (key, name) = (cx.key(&argv[2]), &argv[3]);
    let read =
        |stream: &Stream<'_>| Ok((find_group(stream, name)?.is_some(), stream.metadata()?.last));
    let found = match options.mkstream {
        true => cx.read_stream(&key, read)?,
        false => Some(with_stream(cx, &key, read)?),
    };
    let (exists, last) = found.unwrap_or_default();
    let last = if &argv[4] == b"$" { last } else { StreamId::parse(&argv[4], 0)? };
    if exists {
        return Err(Failure::reply("BUSYGROUP Consumer Group name already exists"));
    }
    check_name(name)?;
    let version = cx.version;
    cx.change_stream(&key, Growth::Reserved(cost_of_name(name)), |edit| {
        let mut totals = edit.stream()?.metadata()?;
        let group = Group {
            number: totals.next_group,
            last,
            entries_read: Progress::cap_entries_read(&totals, options.entries_read, version),
            consumers: 0,
            next_consumer: 0,
            pending: 0,
            returned: 0,
        };
        edit.check_legacy_name_limit(version, &group_name(name))?;
        edit.put(&group_name(name), &group.encode())?;
        totals.groups += 1;
        totals.next_group += 1;
        edit.set_metadata(totals)?;
        Ok(((), true))
    })?;
    w.ok();
    Ok(())
}

/// XGROUP SETID key group <id | $> [ENTRIESREAD entries-read]
pub(crate) fn set_id(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Options { entries_read, .. } = Options::parse(argv, false)?;
    let (key, name) = (cx.key(&argv[2]), &argv[3]);
    let (group, last) = require_group(cx, &key, name)?;
    let last = if &argv[4] == b"$" { last } else { StreamId::parse_any(&argv[4], 0)? };
    let version = cx.version;
    cx.change_stream(&key, Growth::Unchecked, |edit| {
        let totals = edit.stream()?.metadata()?;
        let entries_read = Progress::cap_entries_read(&totals, entries_read, version);
        let group = Group { last, entries_read, ..group };
        edit.put(&group_name(name), &group.encode())?;
        Ok(((), true))
    })?;
    w.ok();
    Ok(())
}

/// XGROUP DESTROY key group
pub(crate) fn destroy(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, name) = (cx.key(&argv[2]), &argv[3]);
    let found = with_stream(cx, &key, |stream| find_group(stream, name))?;
    if let Some(group) = found {
        cx.change_stream(&key, Growth::Unchecked, |edit| {
            edit.remove_named(&group_name(name))?;
            edit.remove_named_range(group_range(group.number))?;
            let mut totals = edit.stream()?.metadata()?;
            totals.groups = totals.groups.saturating_sub(1);
            edit.set_metadata(totals)?;
            Ok(((), true))
        })?;
    }
    w.int(found.is_some().into());
    Ok(())
}

/// XGROUP CREATECONSUMER key group consumer
pub(crate) fn create_consumer(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let (key, name, consumer) = (cx.key(&argv[2]), &argv[3], &argv[4]);
    require_group(cx, &key, name)?;
    check_name(consumer)?;
    let exists = cx.read_stream(&key, |stream| match stream.groups() {
        Some(groups) => match groups.group(name)? {
            Some(group) => Ok(groups.consumer(group.number, consumer)?.is_some()),
            None => Ok(false),
        },
        None => Ok(false),
    })?;
    let is_new = exists != Some(true);
    if is_new {
        let now_ms = cx.now_ms;
        cx.change_stream(&key, Growth::Reserved(cost_of_name(consumer)), |edit| {
            if let Some(mut ledger) = GroupEdit::open(edit, name)? {
                ledger.select_consumer(consumer, now_ms)?;
                ledger.close()?;
            }
            Ok(((), true))
        })?;
    }
    w.int(is_new.into());
    Ok(())
}

/// XGROUP DELCONSUMER key group consumer
pub(crate) fn delete_consumer(
    cx: &mut WriteContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let (key, name, consumer) = (cx.key(&argv[2]), &argv[3], &argv[4]);
    let (group, _) = require_group(cx, &key, name)?;
    let found = cx.read_stream(&key, |stream| match stream.groups() {
        Some(groups) => Ok(groups.consumer(group.number, consumer)?),
        None => Ok(None),
    })?;
    let mut pending = 0;
    if found.flatten().is_some() {
        pending = cx.change_stream(&key, Growth::Unchecked, |edit| {
            let Some(mut ledger) = GroupEdit::open(edit, name)? else { return Ok((0, false)) };
            let pending = ledger.remove_consumer(consumer)?;
            ledger.close()?;
            Ok((pending.unwrap_or(0), true))
        })?;
    }
    w.int(pending as i64);
    Ok(())
}
