//! FT.AGGREGATE options: the properties to load and the pipeline steps.

use cairn_protocol::command::Args;

use super::{Fusion, MatchOptions};
use crate::base::failure::{Failure, Outcome};
use crate::query::arguments::{Load, loads, property_name, size, unknown};
use crate::query::pipeline::{self, KEY, PipelineStep, SCORE};

/// Default number of rows that FT.HYBRID returns.
const FUSED_ROWS: usize = 10;
/// Maximum idle time of a cursor.
const IDLE_MS_MAX: u64 = 300_000;

/// Options that FT.HYBRID does not support, with the reason.
const UNSUPPORTED_IN_HYBRID: [(&str, &str); 2] = [
    ("WITHCURSOR", "FT.HYBRID returns all rows at once; use LIMIT to paginate"),
    ("EXPLAINSCORE", "YIELD_SCORE_AS gives the scores of the text and of the vector"),
];

/// Options of a row-based reply.
#[derive(Debug, Default)]
pub(crate) struct Aggregation {
    pub(crate) loads: Vec<Load>,
    /// `LOAD *`: whether to load all of each document's fields.
    pub(crate) loads_all: bool,
    /// Whether `LOAD 1 *` was given, which loads nothing in RediSearch's FT.AGGREGATE.
    pub(crate) has_literal_star: bool,
    pub(crate) steps: Vec<PipelineStep>,
    pub(crate) adds_scores: bool,
    pub(crate) paging: Option<Paging>,
}

/// The options of WITHCURSOR.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Paging {
    /// Number of rows per page.
    pub(crate) count: usize,
    pub(crate) idle_ms: u64,
}

impl Aggregation {
    pub(super) fn parse<'a>(
        mut args: Args<'a>,
        matching: &mut MatchOptions<'a>,
    ) -> Outcome<Aggregation> {
        let mut read = Aggregation::default();
        while let Some(word) = args.peek() {
            if args.keyword("WITHCURSOR") {
                read.paging = Some(paging(&mut args)?);
            } else if args.keyword("ADDSCORES") {
                read.adds_scores = true;
            } else if !(read.take(&mut args)? || matching.take(&mut args)?) {
                return Err(unknown("FT.AGGREGATE", word, &[]));
            }
        }
        Ok(read)
    }

    /// Parses the FT.HYBRID options that follow its two searches.
    pub(super) fn parse_after_fusion<'a>(
        mut args: Args<'a>,
        fusion: &Fusion<'_>,
        matching: &mut MatchOptions<'a>,
    ) -> Outcome<Aggregation> {
        let mut read = Aggregation::default();
        while let Some(word) = args.peek() {
            // NOSORT is ignored, since fusion sorts the rows anyway.
            if !(args.keyword("NOSORT") || read.take(&mut args)? || matching.take(&mut args)?) {
                return Err(unknown("FT.HYBRID", word, &UNSUPPORTED_IN_HYBRID));
            }
        }
        read.loads_all |= read.has_literal_star;
        if read.loads.is_empty() && !read.loads_all {
            read.loads.push(Load::of(KEY));
            read.adds_scores = fusion.score_as.is_none();
        }
        read.adds_scores |=
            pipeline::required_properties(&read.steps)?.iter().any(|name| name == SCORE);
        if !read.steps.iter().any(|step| matches!(step, PipelineStep::Limit(..))) {
            read.steps.push(PipelineStep::Limit(0, FUSED_ROWS));
        }
        Ok(read)
    }

    /// Returns the property names that receive the score.
    pub(crate) fn score_names(&self) -> Vec<&[u8]> {
        let loaded = self.loads.iter().filter(|load| load.path == SCORE).map(|load| &load.name[..]);
        self.adds_scores.then_some(SCORE).into_iter().chain(loaded).collect()
    }

    fn take(&mut self, args: &mut Args<'_>) -> Outcome<bool> {
        if !args.keyword("LOAD") {
            let is_known = args.keyword("WITHCOUNT") || args.keyword("WITHOUTCOUNT");
            return Ok(is_known || pipeline::take_step(args, &mut self.steps)?);
        }
        if args.keyword("*") {
            self.loads_all = true;
            return Ok(true);
        }
        for Load { path, name } in loads(args, "LOAD")? {
            match &path[..] {
                b"*" => self.has_literal_star = true,
                _ => {
                    self.loads.push(Load { path: property_name(&path), name: property_name(&name) })
                }
            }
        }
        Ok(true)
    }
}

/// Parses `[COUNT rows] [MAXIDLE ms]`.
fn paging(args: &mut Args<'_>) -> Outcome<Paging> {
    let mut paging = Paging { count: 1000, idle_ms: IDLE_MS_MAX };
    let positive = |args: &mut Args<'_>| {
        let number = args.float().ok().filter(|number| *number >= 1.0);
        number
            .map(|number| number as u64)
            .ok_or(Failure::reply("ERR COUNT and MAXIDLE of a cursor must be positive integers"))
    };
    loop {
        if args.keyword("COUNT") {
            paging.count = size(positive(args)?);
        } else if args.keyword("MAXIDLE") {
            paging.idle_ms = positive(args)?.min(IDLE_MS_MAX);
        } else {
            return Ok(paging);
        }
    }
}
