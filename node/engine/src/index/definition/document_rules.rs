//! FILTER, LANGUAGE_FIELD and SCORE_FIELD: a key's content determines whether it is indexed, and
//! its language and score.

use std::borrow::Cow;
use std::collections::BTreeMap;

use cairn_store::{Record, Result, View};

use super::{Definition, FieldType};
use crate::base::failure::{Failure, Outcome};
use crate::index::field_values::{Locator, RenderStyle, load_value};
use crate::query::budget::Budget;
use crate::query::expression::{self, Expression, Row, Value};
use crate::query::pipeline::KEY;
use crate::query::text::language::Language;

/// Work limit per rule and key, since rules run on the write path.
const ELEMENTS_MAX: u64 = 100_000;
const STYLE: RenderStyle = RenderStyle { lists_matches: false, keeps_numbers: true };

/// A hash field or JSON path that is read from each key.
#[derive(Clone, Debug)]
pub(crate) struct Property {
    /// The name or path as given to FT.CREATE.
    path: Vec<u8>,
    place: Locator,
}

impl Property {
    pub(super) fn parse(definition: &Definition, path: &[u8]) -> Outcome<Property> {
        Ok(Property { path: path.to_vec(), place: Locator::parse(definition, path)? })
    }

    fn of(&self, view: &View<'_>, record: &Record<'_>) -> Result<Option<Value>> {
        eval_within_budget(|budget| load_value(view, record, &self.place, STYLE, budget))
    }
}

/// The condition under which a key is indexed.
#[derive(Clone, Debug)]
pub(super) struct Filter {
    text: Vec<u8>,
    condition: Expression,
    /// The location of each property except the key name, and whether it is a NUMERIC field.
    places: BTreeMap<Vec<u8>, (Locator, bool)>,
}

impl Filter {
    pub(super) fn parse(definition: &Definition, text: &[u8]) -> Outcome<Filter> {
        let condition = expression::parse(text).map_err(|it| Failure::text(format!("ERR {it}")))?;
        if condition.calls("upper") {
            return Err(Failure::reply(
                "ERR upper() is not supported in the FILTER of an index: its case mapping \
                 differs between builds; use lower()",
            ));
        }
        let (mut names, mut places) = (Vec::new(), BTreeMap::new());
        condition.properties(&mut |name| names.extend((name != KEY).then_some(name)));
        for name in names {
            let place = Locator::named(definition, name)?.ok_or_else(|| {
                let name = name.escape_ascii();
                Failure::text(format!(
                    "ERR FILTER names `{name}`, which is not a field of the SCHEMA"
                ))
            })?;
            let is_numeric =
                definition.field(name).is_some_and(|(_, it)| it.kind == FieldType::Numeric);
            places.insert(name.to_vec(), (place, is_numeric));
        }
        Ok(Filter { text: text.to_vec(), condition, places })
    }

    pub(super) fn names(&self, name: &[u8]) -> bool {
        self.places.contains_key(name)
    }
}

/// Presents a key as a row for evaluating the filter.
struct Candidate<'c>(&'c Filter, &'c View<'c>, &'c Record<'c>);

impl Row for Candidate<'_> {
    fn value(&self, name: &[u8], budget: &mut Budget) -> Outcome<Cow<'_, Value>> {
        let Candidate(filter, view, record) = self;
        let (value, is_numeric) = match filter.places.get(name) {
            Some((place, is_numeric)) => {
                (load_value(view, record, place, STYLE, budget)?.unwrap_or_default(), *is_numeric)
            }
            None => (Value::Text(record.key()?.into_owned()), false),
        };
        budget.reserve(value.bytes())?;
        Ok(Cow::Owned(value.number().filter(|_| is_numeric).map_or(value, Value::Number)))
    }
}

/// Evaluates a rule, returning the default if it exceeds its budget.
fn eval_within_budget<T: Default>(apply: impl FnOnce(&mut Budget) -> Outcome<T>) -> Result<T> {
    match apply(&mut Budget::of_elements(ELEMENTS_MAX)) {
        Err(Failure::Store(error)) => Err(error),
        outcome => Ok(outcome.unwrap_or_default()),
    }
}

impl Definition {
    /// Whether a key of the right type passes the FILTER.
    pub(crate) fn admits(&self, view: &View<'_>, record: &Record<'_>) -> Result<bool> {
        let Some(filter) = &self.filter else { return Ok(true) };
        eval_within_budget(|budget| {
            filter.condition.holds(&Candidate(filter, view, record), budget)
        })
    }

    /// Returns a document's LANGUAGE_FIELD, if the language is known.
    pub(crate) fn language_of(
        &self,
        view: &View<'_>,
        record: &Record<'_>,
    ) -> Result<Option<Language>> {
        let Some(field) = &self.language_field else { return Ok(None) };
        Ok(field.of(view, record)?.and_then(|name| Language::named(&name.print())))
    }

    /// Returns a document's SCORE_FIELD, if it is a non-negative number.
    pub(crate) fn score_of(&self, view: &View<'_>, record: &Record<'_>) -> Result<Option<f64>> {
        let Some(field) = &self.score_field else { return Ok(None) };
        let score = field.of(view, record)?.and_then(|score| score.number());
        Ok(score.filter(|score| score.is_finite() && *score >= 0.0))
    }

    /// Returns the configured rules, as FT.INFO lists them.
    pub(crate) fn rules(&self) -> impl Iterator<Item = (&'static str, &[u8])> {
        let all = [
            ("filter", self.filter.as_ref().map(|it| &it.text)),
            ("language_field", self.language_field.as_ref().map(|it| &it.path)),
            ("score_field", self.score_field.as_ref().map(|it| &it.path)),
        ];
        all.into_iter().filter_map(|(name, text)| Some((name, &text?[..])))
    }
}
