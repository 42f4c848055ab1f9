//! Determines how much of a document the paths of a JSON write can match.

use cairn_protocol::command::CommandId as Id;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Argv;

use crate::values::json::Path;

fn paths(command: Id, argv: Argv<'_>) -> impl Iterator<Item = &[u8]> {
    let (len, count) = (argv.len(), if command == Id::JsonMSet { argv.len() / 3 } else { 1 });
    let first = match command {
        Id::JsonStrAppend if len == 3 => len,
        Id::JsonArrPop if len > 3 && argv[2].eq_ignore_ascii_case(b"FORMAT") => 4,
        _ => 2,
    };
    (0..count).map(move |number| argv.get(first + 3 * number).unwrap_or(b"."))
}

/// Whether a command sets or deletes whole documents, so that its arguments determine its cost.
pub(crate) fn name_whole_documents(command: Id, argv: Argv<'_>) -> bool {
    matches!(command, Id::JsonSet | Id::JsonMSet | Id::JsonDel | Id::JsonForget)
        && paths(command, argv).all(Path::is_root_text)
}

/// Whether every path can match at most one value.
pub(crate) fn are_single(op: &OpRef<'_>) -> bool {
    paths(op.command, op.argv()).all(|path| Path::parse(path).is_ok_and(|path| path.is_static()))
}
