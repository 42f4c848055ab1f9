//! JSON.GET and JSON.MGET: values as text.

use std::collections::BTreeSet;

use cairn_protocol::WireError;
use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Writer};

use super::resp_encoding::ReplyFormat;
use super::{NO_PATH, checked_total_bytes, find};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::{ReadContext, Touch};
use crate::values::json::{Document, Layout, Node, Path, escape};

/// Maximum total size of the values in a JSON.MGET reply. A small command can name a large document
/// many times.
const MGET_BYTES_MAX: u64 = 1 << 30;

/// JSON.GET key [INDENT indent] [NEWLINE newline] [SPACE space] [FORMAT format] [path ...]
pub(crate) fn get(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let Options { layout, format, mut paths } = Options::parse(argv)?;
    let Some(document) = cx.document(&argv[1])? else {
        w.null();
        return Ok(());
    };
    if paths.is_empty() {
        paths.push(b".");
    }
    let mut text = Vec::new();
    if let ([path], ReplyFormat::Text) = (&paths[..], format) {
        let path = Path::parse(path)?;
        let nodes = find(cx, &document, &path)?;
        check_print_budget(cx, checked_total_bytes(&nodes)?, &layout)?;
        print(&nodes, path.is_legacy(), &layout, 0, &mut text)?;
        w.bulk(&text);
        return Ok(());
    }
    let (found, is_legacy) = find_all(cx, &document, &paths)?;
    check_print_budget(cx, checked_total_bytes(found.iter().flatten())?, &layout)?;
    if format != ReplyFormat::Text {
        w.array(found.len());
        return found.iter().try_for_each(|nodes| {
            w.array(nodes.len());
            nodes.iter().try_for_each(|node| format.reply(node, w))
        });
    }
    let mut met = BTreeSet::new();
    let members = paths.iter().zip(&found).filter(|(path, _)| met.insert(**path));
    layout.container(*b"{}", members, 0, &mut text, |(path, nodes), text| {
        let mut name = Vec::new();
        escape(path, &mut name);
        layout.name(&name, text);
        print(nodes, is_legacy, &layout, 1, text)
    })?;
    w.bulk(&text);
    Ok(())
}

/// JSON.MGET key [key ...] path
pub(crate) fn mget(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (keys, path) = (argv.len() - 2, Path::parse(&argv[argv.len() - 1]));
    let (mut text, mut matched_bytes, mut passed_bytes) = (Vec::new(), 0, 0);
    w.array(keys);
    for key in argv.iter().skip(1).take(keys) {
        let document = match cx.find(key, Touch::Use)? {
            Some(record) => Document::open(&cx.view, &record)?,
            None => None,
        };
        let (Some(document), Ok(path)) = (document, &path) else {
            w.null();
            continue;
        };
        let nodes = find(cx, &document, path)?;
        matched_bytes += checked_total_bytes(&nodes)?;
        // A non-static path may traverse the whole document, so charge its size to the budget too.
        passed_bytes += if path.is_static() { 0 } else { document.len_bytes() as u64 };
        cx.check_copy_budget(matched_bytes + passed_bytes)?;
        cairn_protocol::fuel::check_size(matched_bytes as usize);
        if matched_bytes > MGET_BYTES_MAX {
            return Err(Failure::reply(
                "ERR the matches of JSON.MGET exceed 1 GiB in total: request fewer keys at a time",
            ));
        }
        if nodes.is_empty() && path.is_legacy() {
            w.null();
            continue;
        }
        text.clear();
        print(&nodes, path.is_legacy(), &Layout::default(), 0, &mut text)?;
        w.bulk(&text);
    }
    Ok(())
}

struct Options<'a> {
    layout: Layout<'a>,
    format: ReplyFormat,
    paths: Vec<&'a [u8]>,
}

impl<'a> Options<'a> {
    fn parse(argv: Argv<'a>) -> Outcome<Options<'a>> {
        let mut options =
            Options { layout: Layout::default(), format: ReplyFormat::Text, paths: Vec::new() };
        let mut args = Args::new(argv, 2);
        let value =
            |args: &mut Args<'a>| args.take().map_err(|_| WireError::WrongArity("json.get"));
        while !args.is_empty() {
            if args.keyword("INDENT") {
                options.layout.indent = value(&mut args)?;
            } else if args.keyword("NEWLINE") {
                options.layout.newline = value(&mut args)?;
            } else if args.keyword("SPACE") {
                options.layout.space = value(&mut args)?;
            } else if args.keyword("FORMAT") {
                options.format = ReplyFormat::named(value(&mut args)?, "STRING")?;
            } else if !args.keyword("NOESCAPE") {
                // Old clients send NOESCAPE. It is ignored, since escaping is always minimal.
                options.paths.push(args.take()?);
            }
        }
        Ok(options)
    }
}

/// Returns each path's matches, and whether all are legacy paths. The paths share one work budget.
fn find_all<'d>(
    cx: &ReadContext<'_>,
    document: &'d Document<'_>,
    paths: &[&[u8]],
) -> Outcome<(Vec<Vec<Node<'d>>>, bool)> {
    let root = document.root()?;
    let (mut work, mut found, mut is_legacy) = (cx.work_for(&root), Vec::new(), true);
    for path in paths {
        let path = Path::parse(path)?;
        is_legacy &= path.is_legacy();
        let nodes = path.find_within(root, &mut work)?;
        // The matches stay in memory until the reply is written.
        work.spend(1 + 16 * nodes.len())?;
        found.push(nodes);
    }
    Ok((found, is_legacy))
}

fn check_print_budget(cx: &ReadContext<'_>, bytes: u64, layout: &Layout<'_>) -> Outcome {
    cx.check_copy_budget(bytes.saturating_mul(1 + layout.bytes() as u64))?;
    cairn_protocol::fuel::need_memory(bytes as usize);
    Ok(())
}

/// Serializes the matches as an array, or only the first match for a legacy path.
fn print(
    nodes: &[Node<'_>],
    is_legacy: bool,
    layout: &Layout<'_>,
    level: usize,
    out: &mut Vec<u8>,
) -> Outcome {
    if is_legacy {
        return layout.value(nodes.first().ok_or(Failure::reply(NO_PATH))?, level, out);
    }
    layout.container(*b"[]", nodes, level, out, |node, out| layout.value(node, level + 1, out))
}
