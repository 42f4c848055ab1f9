//! FT.EXPLAIN and FT.EXPLAINCLI: show how a query is parsed.

use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::Outcome;
use crate::index::catalogue;
use crate::keyspace::ReadContext;
use crate::query::syntax::explain as print;
use crate::search::request::Search;

fn explain_query(cx: &ReadContext<'_>, argv: Argv<'_>) -> Outcome<String> {
    let (index, _) = catalogue::find(&cx.view, cx.db, &argv[1])?;
    let search = Search::parse(CommandId::FtSearch, Args::new(argv, 2))?;
    Ok(print::explain(&search.matching.query(&index.definition, search.query)?))
}

/// FT.EXPLAIN index query [DIALECT dialect]
pub(crate) fn explain(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    w.bulk(explain_query(cx, argv)?.as_bytes());
    Ok(())
}

/// FT.EXPLAINCLI index query [DIALECT dialect]
pub(crate) fn explain_cli(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let text = explain_query(cx, argv)?;
    let lines: Vec<&str> = text.lines().collect();
    w.array(lines.len() + 1);
    lines.into_iter().chain([""]).for_each(|line| w.bulk(line.as_bytes()));
    Ok(())
}
