//! Commands that inspect each match: its type, length, keys, or the index of a value.

use cairn_protocol::command::Args;
use cairn_protocol::resp::{Argv, Proto, Writer};

use super::{
    NO_ARRAY, NO_KEY, NO_PATH, NO_STRING, checked_total_bytes, find, path_at, reply_len,
    resp_encoding,
};
use crate::base::failure::{Failure, Outcome};
use crate::keyspace::ReadContext;
use crate::values::json::{Document, JsonType, Node, Path, parse};

const NO_OBJECT: &str = "ERR Path does not exist or not an object";

/// The matches that an inspection command applies to, and its error messages. Where a message is
/// `None`, the command replies null.
#[derive(Clone, Copy, Default)]
struct InspectSpec {
    /// The JSON type that the command applies to; `None` for all.
    kind: Option<JsonType>,
    /// Whether the command reads the contents of its matches.
    reads_matches: bool,
    /// Error for a missing key, with a JSONPath.
    no_key: Option<&'static str>,
    /// Errors with a legacy path: missing key, no match, wrong type.
    legacy: [Option<&'static str>; 3],
}

impl InspectSpec {
    fn reply(
        self,
        cx: &mut ReadContext<'_>,
        key: &[u8],
        path: &Path,
        w: &mut Writer<'_>,
        mut each: impl FnMut(&Node<'_>, &mut Writer<'_>) -> Outcome,
    ) -> Outcome {
        let refuse = |error: Option<&'static str>, w: &mut Writer<'_>| {
            w.null();
            error.map_or(Ok(()), |text| Err(Failure::reply(text)))
        };
        let [no_key, no_match, other_kind] = match path.is_legacy() {
            true => self.legacy,
            false => [self.no_key, None, None],
        };
        let Some(document) = cx.document(key)? else { return refuse(no_key, w) };
        let nodes = find(cx, &document, path)?;
        let is_selected = |node: &&Node<'_>| self.kind.is_none_or(|kind| kind == node.kind());
        if self.reads_matches {
            cx.check_scan_budget(checked_total_bytes(nodes.iter().filter(is_selected))?)?;
        }
        if !path.is_legacy() {
            w.array(nodes.len());
        } else if nodes.is_empty() {
            return refuse(no_match, w);
        }
        nodes.iter().try_for_each(|node| {
            if is_selected(&node) { each(node, w) } else { refuse(other_kind, w) }
        })
    }
}

/// JSON.TYPE key [path]
pub(crate) fn type_of(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if w.proto() == Proto::Resp3 {
        w.array(1);
    }
    let path = match path_at(argv, 2) {
        // An invalid legacy path counts as having no match.
        Err(_) if Path::is_legacy_text(&argv[2]) => return cx.document(&argv[1]).map(|_| w.null()),
        path => path?,
    };
    InspectSpec::default().reply(cx, &argv[1], &path, w, |node, w| {
        w.bulk(match node.kind() {
            JsonType::Null => b"null",
            JsonType::Boolean => b"boolean",
            JsonType::Integer => b"integer",
            JsonType::Float => b"number",
            JsonType::String => b"string",
            JsonType::Array => b"array",
            JsonType::Object => b"object",
        });
        Ok(())
    })
}

/// JSON.STRLEN key [path]
///
/// The length is in bytes, not characters.
pub(crate) fn strlen(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (kind, legacy) = (Some(JsonType::String), [None, Some(NO_PATH), Some(NO_STRING)]);
    let spec = InspectSpec { kind, reads_matches: true, no_key: Some(NO_KEY), legacy };
    spec.reply(cx, &argv[1], &path_at(argv, 2)?, w, |node, w| {
        reply_len(node.string()?.unwrap_or_default().len(), w)
    })
}

/// JSON.ARRLEN key [path]
pub(crate) fn arrlen(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (kind, legacy) = (Some(JsonType::Array), [None, Some(NO_ARRAY), Some(NO_ARRAY)]);
    let spec = InspectSpec { kind, reads_matches: false, no_key: Some(NO_KEY), legacy };
    spec.reply(cx, &argv[1], &path_at(argv, 2)?, w, |node, w| reply_len(node.len(), w))
}

/// JSON.OBJLEN key [path]
pub(crate) fn objlen(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let legacy = [None, None, Some("WRONGTYPE wrong type of path value - expected object")];
    let spec = InspectSpec {
        kind: Some(JsonType::Object),
        reads_matches: false,
        no_key: Some(NO_OBJECT),
        legacy,
    };
    spec.reply(cx, &argv[1], &path_at(argv, 2)?, w, |node, w| reply_len(node.len(), w))
}

/// JSON.OBJKEYS key [path]
pub(crate) fn objkeys(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (kind, legacy) = (Some(JsonType::Object), [None, None, Some(NO_OBJECT)]);
    let spec = InspectSpec { kind, reads_matches: true, no_key: Some(NO_KEY), legacy };
    spec.reply(cx, &argv[1], &path_at(argv, 2)?, w, |node, w| {
        w.array(node.len());
        node.entries().try_for_each(|entry| Ok(entry.map(|(name, _)| w.bulk(&name))?))
    })
}

/// JSON.RESP key [path]
pub(crate) fn resp(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let spec = InspectSpec {
        reads_matches: true,
        legacy: [None, Some(NO_PATH), None],
        ..InspectSpec::default()
    };
    spec.reply(cx, &argv[1], &path_at(argv, 2)?, w, resp_encoding::bracketed)
}

/// JSON.DEBUG MEMORY key [path]
///
/// Reports the size of the binary encoding, in bytes.
pub(crate) fn memory(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (path, document) = (path_at(argv, 3)?, cx.document(&argv[2])?);
    let nodes = document.as_ref().map_or(Ok(Vec::new()), |document| find(cx, document, &path))?;
    if !path.is_legacy() {
        w.array(nodes.len());
    } else if nodes.is_empty() {
        return if document.is_some() { Err(Failure::reply(NO_PATH)) } else { reply_len(0, w) };
    }
    nodes.iter().try_for_each(|node| reply_len(node.range().len(), w))
}

/// JSON.ARRINDEX key path value [start [stop]]: `stop` is exclusive, and 0 means the end
pub(crate) fn arrindex(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (path, value, mut args) = (path_at(argv, 2)?, parse(&argv[3], None)?, Args::new(argv, 4));
    let mut bound = || if args.is_empty() { Ok(0) } else { args.int() };
    let (start, stop) = (bound()?, bound()?);
    args.expect_end()?;
    let wanted = Document::of(&value.bytes);
    let wanted = wanted.root()?;
    let legacy =
        [NO_PATH, NO_PATH, "WRONGTYPE wrong type of path value - expected array"].map(Some);
    let spec = InspectSpec {
        kind: Some(JsonType::Array),
        reads_matches: true,
        no_key: Some(NO_PATH),
        legacy,
    };
    spec.reply(cx, &argv[1], &path, w, |array, w| {
        let len = array.len() as i64;
        let start = if start < 0 { len + start } else { start.min(len - 1) }.max(0);
        let stop = if stop <= 0 { len + stop } else { stop.min(len) };
        let mut found = -1;
        for (index, element) in (start..stop).zip(array.children().skip(start as usize)) {
            let element = element?;
            if element.kind() == wanted.kind() && wanted.equals(&element)? {
                found = index;
                break;
            }
        }
        w.int(found);
        Ok(())
    })
}
