//! JSON.DEL and JSON.CLEAR. Both count only the outermost matches.

use cairn_protocol::WireError;
use cairn_protocol::resp::{Argv, Writer};

use super::{edit, outermost, path_at, reply_len};
use crate::base::failure::Outcome;
use crate::keyspace::WriteContext;
use crate::values::json::{Edits, JsonType, Node, Number};

/// JSON.DEL key [path], JSON.FORGET key [path]
pub(crate) fn del(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let (key, mut count, mut should_delete) = (cx.key(&argv[1]), 0, false);
    cx.change_document(&key, |document| {
        let Some(document) = document else { return Ok(None) };
        let (nodes, mut edits) =
            (outermost(path_at(argv, 2)?.find(document.root()?)?), Edits::default());
        // RedisJSON deletes the key when the root becomes empty.
        let (root, outer) =
            (document.root()?, nodes.iter().filter(|node| node.depth() == 1).count());
        should_delete = nodes.iter().any(Node::is_root) || outer > 0 && outer == root.len();
        count = nodes.len();
        if !should_delete {
            nodes.iter().try_for_each(|node| edits.remove(node))?;
        }
        edits.finish(document)
    })?;
    if should_delete {
        cx.remove(&key)?;
    }
    reply_len(count, w)
}

/// JSON.CLEAR key [path]
pub(crate) fn clear(cx: &mut WriteContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    if argv.len() > 3 {
        return Err(WireError::WrongArity("json.clear").into());
    }
    edit(cx, &argv[1], &path_at(argv, 2)?, |mut nodes, edits| {
        nodes.retain(|node| node.len() > 0 || node.as_f64().is_some_and(|value| value != 0.0));
        let outer = outermost(nodes.clone());
        for node in &outer {
            match node.kind() {
                JsonType::Array | JsonType::Object => edits.clear(node)?,
                _ => edits.set_number(node, Number::Signed(0))?,
            }
        }
        nodes.retain(|node| outer.binary_search_by_key(&node.offset(), Node::offset).is_ok());
        reply_len(nodes.len(), w)
    })
}
