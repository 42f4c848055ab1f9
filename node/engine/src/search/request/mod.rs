//! Parses the commands that query an index.

mod aggregation;
mod ft_hybrid;
mod ft_search;
mod matching;

use cairn_protocol::command::{Args, CommandId};
use cairn_protocol::resp::Argv;

pub(crate) use aggregation::{Aggregation, Paging};
pub(crate) use ft_hybrid::{Fusion, Method};
pub(crate) use ft_search::{ForFields, Listing, RESULTS_MAX};
pub(crate) use matching::MatchOptions;

use crate::base::failure::{Failure, Outcome};

/// A command whose reply combines results from all shards.
#[derive(Debug)]
pub(crate) struct Request<'a> {
    pub(crate) index: &'a [u8],
    pub(crate) asks: RequestKind<'a>,
}

/// The kinds of requests.
#[derive(Debug)]
pub(crate) enum RequestKind<'a> {
    /// FT.INFO
    Info,
    /// FT.TAGVALS for the given field.
    Tags(&'a [u8]),
    Documents(Box<Search<'a>>),
}

/// A query and its reply options.
#[derive(Debug)]
pub(crate) struct Search<'a> {
    pub(crate) query: &'a [u8],
    pub(crate) matching: MatchOptions<'a>,
    pub(crate) form: ReplyForm<'a>,
    /// FT.PROFILE: the reply includes execution statistics.
    pub(crate) is_profiled: bool,
}

/// The command-specific reply options.
#[derive(Debug)]
pub(crate) enum ReplyForm<'a> {
    /// FT.SEARCH
    Listing(Listing<'a>),
    /// FT.AGGREGATE
    Aggregation(Aggregation),
    /// FT.HYBRID
    Fusion(Fusion<'a>, Aggregation),
}

impl<'a> Request<'a> {
    /// Parses a command whose arity has already been checked.
    pub(crate) fn parse(command: CommandId, argv: Argv<'a>) -> Outcome<Request<'a>> {
        let mut args = Args::new(argv, 1);
        let index = args.take()?;
        let documents = |search| RequestKind::Documents(Box::new(search));
        let asks = match command {
            CommandId::FtInfo => RequestKind::Info,
            CommandId::FtTagVals => RequestKind::Tags(args.take()?),
            CommandId::FtProfile => {
                let command = profiled(&mut args)?;
                documents(Search { is_profiled: true, ..Search::parse(command, args)? })
            }
            _ => documents(Search::parse(command, args)?),
        };
        Ok(Request { index, asks })
    }
}

/// Parses `SEARCH | AGGREGATE | HYBRID [LIMITED] QUERY`.
fn profiled(args: &mut Args<'_>) -> Outcome<CommandId> {
    let commands = [
        ("SEARCH", CommandId::FtSearch),
        ("AGGREGATE", CommandId::FtAggregate),
        ("HYBRID", CommandId::FtHybrid),
    ];
    let command = commands.into_iter().find(|(word, _)| args.keyword(word));
    args.keyword("LIMITED");
    match command {
        Some((_, command)) if args.keyword("QUERY") => Ok(command),
        _ => Err(Failure::reply(
            "ERR FT.PROFILE index SEARCH|AGGREGATE|HYBRID [LIMITED] QUERY query ...",
        )),
    }
}

impl<'a> Search<'a> {
    /// Parses a query and its trailing options.
    pub(crate) fn parse(command: CommandId, mut args: Args<'a>) -> Outcome<Search<'a>> {
        if command == CommandId::FtHybrid {
            // Some clients send the number of subqueries.
            args.keyword("2");
        }
        if command == CommandId::FtHybrid && !args.keyword("SEARCH") {
            return Err(Failure::reply("ERR FT.HYBRID index SEARCH query VSIM @field $vector ..."));
        }
        let (query, mut matching) = (args.take()?, MatchOptions::default());
        let form = match command {
            CommandId::FtAggregate => {
                ReplyForm::Aggregation(Aggregation::parse(args, &mut matching)?)
            }
            CommandId::FtHybrid => {
                let fusion = Fusion::parse(&mut args, &mut matching)?;
                let aggregation = Aggregation::parse_after_fusion(args, &fusion, &mut matching)?;
                ReplyForm::Fusion(fusion, aggregation)
            }
            _ => ReplyForm::Listing(Listing::parse(args, &mut matching)?),
        };
        Ok(Search { query, matching, form, is_profiled: false })
    }
}
