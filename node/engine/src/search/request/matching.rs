//! The options that decide which documents a query matches, and how they score.

use std::collections::BTreeMap;

use cairn_protocol::command::Args;

use crate::base::failure::{Failure, Outcome};
use crate::index::definition::Definition;
use crate::query::arguments::counted;
use crate::query::syntax::ast::{Node, NodeKind, Query};
use crate::query::syntax::{self, Dialect};
use crate::query::text::language::Language;
use crate::query::text::stop_words::StopWords;
use crate::search::score::Scorer;

/// Options common to all query commands.
#[derive(Debug, Default)]
pub(crate) struct MatchOptions<'a> {
    /// The query dialect, or `None` for the command's default.
    pub(crate) dialect: Option<Dialect>,
    pub(crate) params: BTreeMap<Vec<u8>, Vec<u8>>,
    pub(crate) scorer: Scorer,
    pub(crate) in_order: bool,
    pub(crate) slop: Option<u32>,
    pub(crate) in_keys: Option<Vec<&'a [u8]>>,
    /// FT.SEARCH's FILTER and GEOFILTER, intersected with the query.
    pub(super) filters: Vec<Node>,
    verbatim: bool,
    no_stop_words: bool,
    language: Option<Language>,
    in_fields: Option<Vec<Vec<u8>>>,
}

impl<'a> MatchOptions<'a> {
    /// Parses the next argument if it is one of these options.
    pub(super) fn take(&mut self, args: &mut Args<'a>) -> Outcome<bool> {
        if args.keyword("VERBATIM") {
            self.verbatim = true;
        } else if args.keyword("NOSTOPWORDS") {
            self.no_stop_words = true;
        } else if args.keyword("INORDER") {
            self.in_order = true;
        } else if args.keyword("SLOP") {
            // A negative slop means no limit.
            self.slop = u32::try_from(args.int()?).ok();
        } else if args.keyword("TIMEOUT") {
            // The value is ignored: queries are limited by a work budget, which is the same on
            // every node.
            args.uint()
                .map_err(|_| Failure::reply("ERR TIMEOUT requires a non negative integer"))?;
        } else if args.keyword("LANGUAGE") {
            let name = args.take()?;
            self.language = Some(Language::named(name).ok_or_else(|| {
                Failure::text(format!("ERR no stemmer for language '{}'", name.escape_ascii()))
            })?);
        } else if args.keyword("SCORER") {
            self.scorer = Scorer::named(args.take()?)?;
        } else if args.keyword("DIALECT") {
            let dialect = Dialect::numbered(args.uint()?);
            self.dialect =
                Some(dialect.ok_or(Failure::reply("ERR DIALECT requires a number from 1 to 4"))?);
        } else if args.keyword("INKEYS") {
            self.in_keys = Some(counted(args, "INKEYS")?);
        } else if args.keyword("INFIELDS") {
            let fields = counted(args, "INFIELDS")?;
            self.in_fields = Some(fields.into_iter().map(<[u8]>::to_vec).collect());
        } else if args.keyword("PARAMS") {
            let words = counted(args, "PARAMS")?;
            let (pairs, []) = words.as_chunks() else {
                return Err(Failure::reply("ERR PARAMS needs a value after each name"));
            };
            self.params.extend(pairs.iter().map(|[name, value]| (name.to_vec(), value.to_vec())));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Whether a JSON path yields all its matches rather than only the first.
    pub(crate) fn lists_matches(&self) -> bool {
        matches!(self.dialect, Some(Dialect::Three | Dialect::Four))
    }

    /// Parses a query.
    ///
    /// # Errors
    /// A parse error with its offset.
    pub(crate) fn query(&self, definition: &Definition, text: &[u8]) -> Outcome<Query> {
        let mut analysis = definition.analysis.clone();
        analysis.language = self.language.unwrap_or(analysis.language);
        if self.no_stop_words {
            analysis.stop_words = StopWords::only([]);
        }
        let request = syntax::ParseOptions {
            dialect: self.dialect.unwrap_or(Dialect::One),
            schema: definition,
            analysis: &analysis,
            params: &self.params,
            verbatim: self.verbatim,
            in_fields: self.in_fields.as_deref(),
        };
        let mut query =
            syntax::parse(text, request).map_err(|error| Failure::text(format!("ERR {error}")))?;
        if !self.filters.is_empty() {
            if request.dialect > Dialect::One {
                self.filters.iter().try_for_each(|filter| check_field(definition, filter))?;
            }
            let parts = std::iter::once(query.root).chain(self.filters.iter().cloned());
            query.root = Node::new(NodeKind::And(parts.collect()));
        }
        Ok(query)
    }
}

/// Checks that the field of a FILTER or GEOFILTER exists in the index and has the right type.
fn check_field(definition: &Definition, filter: &Node) -> Outcome {
    let (name, wanted) = match &filter.kind {
        NodeKind::Range { field, .. } => (field, "NUMERIC"),
        NodeKind::Geo { field, .. } => (field, "GEO"),
        _ => return Ok(()),
    };
    let shown = name.escape_ascii();
    Err(Failure::text(match definition.field(name).map(|(_, field)| field.kind.name()) {
        Some(kind) if kind == wanted => return Ok(()),
        Some(kind) => {
            format!("ERR Expected a {wanted} field in a filter: `{shown}` is a {kind} field")
        }
        None => {
            format!("ERR Unknown field `{shown}` in a filter: FT.INFO lists those of the index")
        }
    }))
}
