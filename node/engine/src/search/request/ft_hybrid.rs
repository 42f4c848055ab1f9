//! FT.HYBRID options: a text search, a vector search, and the method for fusing their results.

use cairn_protocol::command::Args;
use cairn_protocol::number::{parse_f64, parse_u64};

use super::MatchOptions;
use crate::base::failure::{Failure, Outcome};
use crate::query::arguments::{counted, property_name, size, unknown};
use crate::query::syntax::Dialect;
use crate::query::syntax::ast::AnnOptions;
use crate::search::score::Scorer;

/// Default number of nearest neighbours (K).
const NEIGHBOURS: u64 = 10;
/// Options that tune approximate search. Exact search ignores them.
const ANN_OPTIONS: [&str; 6] =
    ["EF_RUNTIME", "EPSILON", "SEARCH_WINDOW_SIZE", "SHARD_K_RATIO", "POLICY", "BATCH_SIZE"];

/// FT.HYBRID's two searches, excluding the text query itself.
#[derive(Debug)]
pub(crate) struct Fusion<'a> {
    pub(crate) field: Vec<u8>,
    /// A `$` parameter, or the vector itself.
    vector: &'a [u8],
    /// The vector search's pre-filter.
    pub(crate) filter: Option<&'a [u8]>,
    pub(crate) neighbours: u64,
    pub(crate) radius: Option<f64>,
    /// Approximate search options as name-value pairs. Values may be parameters.
    efforts: Vec<[&'a [u8]; 2]>,
    pub(crate) method: Method,
    /// Number of top results fused from each search.
    pub(crate) window: usize,
    /// Property names for the text, vector and fused scores.
    pub(crate) text_score_as: Option<&'a [u8]>,
    pub(crate) vector_score_as: Option<&'a [u8]>,
    pub(crate) score_as: Option<&'a [u8]>,
}

/// The score fusion method.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Method {
    /// Reciprocal rank fusion (RRF): each list contributes `1 / (constant + rank)`.
    Ranks { constant: f64 },
    /// LINEAR: a weighted sum.
    Linear { alpha: f64, beta: f64 },
}

impl<'a> Fusion<'a> {
    pub(super) fn parse(
        args: &mut Args<'a>,
        matching: &mut MatchOptions<'a>,
    ) -> Outcome<Fusion<'a>> {
        matching.dialect = Some(Dialect::Two);
        let mut text_score_as = None;
        while !args.keyword("VSIM") {
            if args.keyword("SCORER") {
                matching.scorer = Scorer::named(args.take()?)?;
            } else if args.keyword("YIELD_SCORE_AS") {
                text_score_as = Some(args.take()?);
            } else {
                return Err(Failure::reply(
                    "ERR FT.HYBRID needs VSIM @field $vector after its query",
                ));
            }
        }
        let mut fusion = Fusion {
            field: property_name(args.take()?),
            vector: args.take()?,
            filter: None,
            neighbours: NEIGHBOURS,
            radius: None,
            efforts: Vec::new(),
            method: Method::Ranks { constant: 60.0 },
            window: 20,
            text_score_as,
            vector_score_as: None,
            score_as: None,
        };
        while fusion.take_vector_option(args)? {}
        if args.keyword("COMBINE") {
            fusion.take_method(args)?;
        }
        Ok(fusion)
    }

    /// Returns the query vector's bytes, resolving a parameter if needed.
    pub(crate) fn blob<'m>(&'m self, matching: &'m MatchOptions<'_>) -> Outcome<&'m [u8]> {
        resolved(self.vector, matching)
    }

    /// Resolves and parses the approximate search options.
    pub(crate) fn ann_options(&self, matching: &MatchOptions<'_>) -> Outcome<AnnOptions> {
        let mut effort = AnnOptions::default();
        for [name, value] in &self.efforts {
            let value = resolved(value, matching)?;
            match &name.to_ascii_uppercase()[..] {
                b"POLICY" if value.eq_ignore_ascii_case(b"ADHOC") => {
                    effort.set(b"HYBRID_POLICY", b"ADHOC_BF")
                }
                b"POLICY" => effort.set(b"HYBRID_POLICY", value),
                name => effort.set(name, value),
            }
            .map_err(|reason| Failure::text(format!("ERR {reason}")))?;
        }
        Ok(effort)
    }

    fn take_vector_option(&mut self, args: &mut Args<'a>) -> Outcome<bool> {
        if let Some(clause) = ["KNN", "RANGE"].into_iter().find(|clause| args.keyword(clause)) {
            for [name, value] in pairs(args, clause)? {
                match (clause, &name.to_ascii_uppercase()[..]) {
                    ("KNN", b"K") => self.neighbours = whole(name, value)?,
                    ("RANGE", b"RADIUS") => {
                        (self.neighbours, self.radius) = (u64::MAX, Some(number(name, value)?));
                    }
                    (_, b"YIELD_SCORE_AS") => self.vector_score_as = Some(value),
                    _ if is_ann_option(name) => self.efforts.push([name, value]),
                    _ => return Err(unknown(clause, name, &[])),
                }
            }
        } else if self.filter.is_none() && args.keyword("FILTER") {
            // A second FILTER is a pipeline step on the fused rows. Newer clients start the clause
            // with an argument count.
            let is_counted = args.peek().and_then(parse_u64).is_some();
            let words = if is_counted { counted(args, "FILTER")? } else { vec![args.take()?] };
            self.filter = words.first().copied();
            self.efforts.extend(words.get(1..).unwrap_or_default().as_chunks().0);
        } else if args.keyword("YIELD_SCORE_AS") {
            self.vector_score_as = Some(args.take()?);
        } else if args.peek().is_some_and(is_ann_option) {
            self.efforts.push([args.take()?, args.take()?]);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn take_method(&mut self, args: &mut Args<'a>) -> Outcome {
        let clause = ["RRF", "LINEAR"].into_iter().find(|clause| args.keyword(clause));
        let clause = clause.ok_or(Failure::reply("ERR COMBINE is RRF or LINEAR"))?;
        if clause == "LINEAR" {
            self.method = Method::Linear { alpha: 0.3, beta: 0.7 };
        }
        for [name, value] in pairs(args, clause)? {
            match (&mut self.method, &name.to_ascii_uppercase()[..]) {
                (Method::Ranks { constant }, b"CONSTANT") => *constant = number(name, value)?,
                (Method::Linear { alpha, .. }, b"ALPHA") => *alpha = number(name, value)?,
                (Method::Linear { beta, .. }, b"BETA") => *beta = number(name, value)?,
                (_, b"WINDOW") => self.window = size(whole(name, value)?),
                (_, b"YIELD_SCORE_AS") => self.score_as = Some(value),
                _ => return Err(unknown(clause, name, &[])),
            }
        }
        if args.keyword("YIELD_SCORE_AS") {
            self.score_as = Some(args.take()?);
        }
        Ok(())
    }
}

/// Resolves a `$` parameter, or returns the literal argument.
fn resolved<'m>(word: &'m [u8], matching: &'m MatchOptions<'_>) -> Outcome<&'m [u8]> {
    let name = word.strip_prefix(b"$").unwrap_or_default();
    let is_name = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    match matching.params.get(name) {
        Some(blob) => Ok(blob),
        None if !name.is_empty() && name.iter().all(is_name) => {
            Err(Failure::text(format!("ERR No such parameter `{}`", name.escape_ascii())))
        }
        None => Ok(word),
    }
}

fn is_ann_option(word: &[u8]) -> bool {
    ANN_OPTIONS.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}

/// Parses an optional `count name value ...`.
fn pairs<'a>(args: &mut Args<'a>, clause: &str) -> Outcome<Vec<[&'a [u8]; 2]>> {
    if args.peek().and_then(parse_u64).is_none() {
        return Ok(Vec::new());
    }
    match counted(args, clause)?.as_chunks() {
        (pairs, []) => Ok(pairs.to_vec()),
        _ => Err(Failure::text(format!("ERR {clause} needs a value after each name"))),
    }
}

fn number(name: &[u8], value: &[u8]) -> Outcome<f64> {
    let wrong =
        || Failure::text(format!("ERR {} must be a non-negative number", name.escape_ascii()));
    parse_f64(value).filter(|number| *number >= 0.0).ok_or_else(wrong)
}

fn whole(name: &[u8], value: &[u8]) -> Outcome<u64> {
    let wrong = || Failure::text(format!("ERR {} must be a positive integer", name.escape_ascii()));
    parse_u64(value).filter(|number| *number > 0).ok_or_else(wrong)
}
