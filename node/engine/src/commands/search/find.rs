//! Handlers for FT.SEARCH and the other index queries, used when one shard holds all of a
//! database's keys.

use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Writer};

use crate::base::failure::Outcome;
use crate::index::catalogue;
use crate::keyspace::ReadContext;
use crate::search::answer::{ReplyContext, answer};
use crate::search::gather::gather;
use crate::search::part::ShardRequest;
use crate::search::request::Request;

/// FT.SEARCH index query [option ...]
pub(crate) fn search(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    run_query(CommandId::FtSearch, cx, argv, w)
}

/// FT.AGGREGATE index query [option or step ...]
pub(crate) fn aggregate(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    run_query(CommandId::FtAggregate, cx, argv, w)
}

/// FT.HYBRID index SEARCH query VSIM field vector [option or step ...]
pub(crate) fn hybrid(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    run_query(CommandId::FtHybrid, cx, argv, w)
}

/// FT.PROFILE index SEARCH|AGGREGATE|HYBRID [LIMITED] QUERY query ...
pub(crate) fn profile(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    run_query(CommandId::FtProfile, cx, argv, w)
}

/// FT.INFO index
pub(crate) fn info(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    run_query(CommandId::FtInfo, cx, argv, w)
}

/// FT.TAGVALS index field
pub(crate) fn tag_values(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    run_query(CommandId::FtTagVals, cx, argv, w)
}

fn run_query(
    command: CommandId,
    cx: &ReadContext<'_>,
    argv: Argv<'_>,
    w: &mut Writer<'_>,
) -> Outcome {
    let request = Request::parse(command, argv)?;
    let (definition, body) = gather(cx, &request, &ShardRequest::default())?;
    let context = ReplyContext { budget: cx.query_budget(), seed: cx.seed, elapsed_ms: 0.0 };
    // Return all rows in the first page. Cursors live in the server layer, which a transaction or
    // script cannot reach.
    if let Some(mut pages) = answer(&request, (&definition, vec![body]), context, w)? {
        pages.write_all(w);
    }
    Ok(())
}

/// FT._LIST
pub(crate) fn list(cx: &mut ReadContext<'_>, _: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let names = catalogue::indexes(&cx.view, cx.db)?;
    w.set(names.len());
    names.iter().for_each(|name| w.bulk(name));
    Ok(())
}

/// FT.ALIASLIST index
pub(crate) fn alias_list(cx: &mut ReadContext<'_>, argv: Argv<'_>, w: &mut Writer<'_>) -> Outcome {
    let index = catalogue::resolve(&cx.view, cx.db, &argv[1])?;
    let aliases = catalogue::aliases(&cx.view, cx.db, &index)?;
    w.set(aliases.len());
    aliases.iter().for_each(|alias| w.bulk(alias));
    Ok(())
}
