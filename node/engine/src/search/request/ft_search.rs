//! FT.SEARCH options that select which matching documents and fields to return.

use cairn_protocol::command::Args;
use cairn_protocol::number::parse_f64;

use super::MatchOptions;
use crate::base::failure::{Failure, Outcome};
use crate::query::arguments::{Load, counted, loads, size, unknown};
use crate::query::syntax::ast::{Bound, DistanceUnit, Node, NodeKind};
use crate::query::text::excerpt::{Summary, Tags};

/// Maximum number of documents per reply, as in RediSearch.
pub(crate) const RESULTS_MAX: u64 = 1_000_000;

/// Unsupported options, with the reason.
const UNSUPPORTED_OPTIONS: [(&str, &str); 3] = [
    ("PAYLOAD", "documents have no payloads"),
    ("EXPANDER", "words are found by their stems and synonyms; VERBATIM switches that off"),
    ("EXPLAINSCORE", "the manual has the formula of each scorer"),
];

/// A display option and the text fields it applies to; an empty list means all.
pub(crate) type ForFields<'a, T> = (Vec<&'a [u8]>, T);

/// The options that shape an FT.SEARCH reply.
#[derive(Debug, Default)]
pub(crate) struct Listing<'a> {
    pub(crate) with_scores: bool,
    /// WITHPAYLOADS. Payloads are not stored, so they are always null.
    pub(crate) with_payloads: bool,
    pub(crate) with_sort_keys: bool,
    no_content: bool,
    /// The fields given to RETURN, or `None` for all fields.
    pub(crate) returned: Option<Vec<Load>>,
    /// The sort field, and whether the order is descending.
    pub(crate) sort_by: Option<(&'a [u8], bool)>,
    pub(crate) offset: usize,
    pub(crate) count: usize,
    pub(crate) highlight: Option<ForFields<'a, Tags<'a>>>,
    pub(crate) summary: Option<ForFields<'a, Summary<'a>>>,
}

impl<'a> Listing<'a> {
    pub(super) fn parse(
        mut args: Args<'a>,
        matching: &mut MatchOptions<'a>,
    ) -> Outcome<Listing<'a>> {
        let mut listing = Listing { count: 10, ..Listing::default() };
        while let Some(word) = args.peek() {
            if !(listing.take(&mut args)?
                || filter(&mut args, matching)?
                || matching.take(&mut args)?)
            {
                return Err(unknown("FT.SEARCH", word, &UNSUPPORTED_OPTIONS));
            }
        }
        Ok(listing)
    }

    /// Whether the reply includes document fields.
    pub(crate) fn has_content(&self) -> bool {
        !self.no_content && self.returned.as_ref().is_none_or(|fields| !fields.is_empty())
    }

    /// Returns offset plus count, or 0 if no documents are listed.
    pub(crate) fn end(&self) -> usize {
        if self.count == 0 { 0 } else { self.offset.saturating_add(self.count) }
    }

    fn take(&mut self, args: &mut Args<'a>) -> Outcome<bool> {
        if args.keyword("NOCONTENT") {
            self.no_content = true;
        } else if args.keyword("WITHSCORES") {
            self.with_scores = true;
        } else if args.keyword("WITHPAYLOADS") {
            self.with_payloads = true;
        } else if args.keyword("EXPANDER") {
            // `EXPANDER SYNONYM` has no effect, since synonyms are always expanded.
            args.keyword("SYNONYM")
                .then_some(())
                .ok_or_else(|| unknown("FT.SEARCH", b"EXPANDER", &UNSUPPORTED_OPTIONS))?;
        } else if args.keyword("WITHSORTKEYS") {
            self.with_sort_keys = true;
        } else if args.keyword("RETURN") {
            self.returned.get_or_insert_default().extend(loads(args, "RETURN")?);
        } else if args.keyword("SORTBY") {
            let field = args.take()?;
            let is_descending = !args.keyword("ASC") && args.keyword("DESC");
            self.sort_by = Some((field, is_descending));
        } else if args.keyword("LIMIT") {
            let (offset, count) = (args.uint()?, args.uint()?);
            if count > RESULTS_MAX {
                return Err(Failure::text(format!("ERR LIMIT exceeds maximum of {RESULTS_MAX}")));
            }
            (self.offset, self.count) = (size(offset), size(count));
        } else if args.keyword("HIGHLIGHT") {
            let (fields, mut tags) = (fields(args)?, Tags { open: b"<b>", close: b"</b>" });
            if args.keyword("TAGS") {
                tags = Tags { open: args.take()?, close: args.take()? };
            }
            self.highlight = Some((fields, tags));
        } else if args.keyword("SUMMARIZE") {
            self.summary = Some((fields(args)?, summary(args)?));
        } else {
            // The count of matches is always exact.
            return Ok(args.keyword("WITHCOUNT") || args.keyword("WITHOUTCOUNT"));
        }
        Ok(true)
    }
}

fn fields<'a>(args: &mut Args<'a>) -> Outcome<Vec<&'a [u8]>> {
    if args.keyword("FIELDS") { counted(args, "FIELDS") } else { Ok(Vec::new()) }
}

fn summary<'a>(args: &mut Args<'a>) -> Outcome<Summary<'a>> {
    let mut summary = Summary { fragments: 3, words: 20, separator: b"... " };
    loop {
        if args.keyword("FRAGS") {
            summary.fragments = size(args.uint()?);
        } else if args.keyword("LEN") {
            summary.words = size(args.uint()?);
        } else if args.keyword("SEPARATOR") {
            summary.separator = args.take()?;
        } else {
            return Ok(summary);
        }
    }
}

/// Parses FILTER or GEOFILTER, if present.
fn filter(args: &mut Args<'_>, matching: &mut MatchOptions<'_>) -> Outcome<bool> {
    let kind = if args.keyword("FILTER") {
        let field = args.take()?.to_vec();
        NodeKind::Range { field, min: bound(args.take()?)?, max: bound(args.take()?)? }
    } else if args.keyword("GEOFILTER") {
        let field = args.take()?.to_vec();
        let (lon, lat, radius) = (args.float()?, args.float()?, args.float()?);
        let unit = DistanceUnit::named(args.take()?);
        let unit = unit.ok_or(Failure::reply("ERR the distance unit must be m, km, ft or mi"))?;
        NodeKind::Geo { field, lon, lat, radius, unit }
    } else {
        return Ok(false);
    };
    matching.filters.push(Node::new(kind));
    Ok(true)
}

fn bound(text: &[u8]) -> Outcome<Bound> {
    let (inclusive, number) = match text.strip_prefix(b"(") {
        Some(number) => (false, number),
        None => (true, text),
    };
    let value = parse_f64(number).ok_or(Failure::reply("ERR FILTER needs two numbers"))?;
    Ok(Bound { value, inclusive })
}
