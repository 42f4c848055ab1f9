//! Tests single documents against a node, for nodes that match far more documents than remain as
//! candidates.

use roaring::RoaringBitmap;

use super::{Evaluation, LOOK_UP, area, is_within, terms_of};
use crate::base::failure::Outcome;
use crate::index::definition::Kind as FieldKind;
use crate::index::document::{Value, each, values_of};
use crate::index::elements::document;
use crate::index::postings::{Number, place, tag_name, term_name, with_number};
use crate::query::syntax::ast::{Bound, Kind, Node, TagValue};

impl Evaluation<'_> {
    /// Returns the lookups needed to test one document, or `None` if the node does not support it.
    pub(super) fn look_ups(&self, node: &Node) -> Option<u64> {
        match &node.kind {
            Kind::All | Kind::Nothing | Kind::Optional(_) => Some(1),
            Kind::Word { .. } | Kind::Range { .. } | Kind::Geo { .. } => Some(1),
            Kind::Tags { values, .. } => {
                values.iter().map(|tag| matches!(tag, TagValue::Exact(_)).then_some(1)).sum()
            }
            Kind::And(_) if node.slop.or(self.slop).is_some() => None,
            Kind::And(_) if node.in_order.unwrap_or(self.in_order) => None,
            Kind::And(parts) | Kind::Or(parts) => {
                parts.iter().map(|part| self.look_ups(part)).sum()
            }
            Kind::Not(part) => self.look_ups(part),
            _ => None,
        }
    }

    /// Returns the documents in `found` that match `node`.
    pub(super) fn retain(&mut self, found: &RoaringBitmap, node: &Node) -> Outcome<RoaringBitmap> {
        let mut kept = RoaringBitmap::new();
        for number in found {
            if self.is_match(node, number)? {
                kept.insert(number);
            }
        }
        Ok(kept)
    }

    fn is_match(&mut self, node: &Node, number: Number) -> Outcome<bool> {
        self.charge(LOOK_UP)?;
        match &node.kind {
            Kind::All | Kind::Optional(_) => Ok(true),
            Kind::Word { word, stem } => {
                let fields = match self.fields_of(node) {
                    Some(fields) => fields,
                    None => (0..self.definition.fields.len()).map(|at| at as u8).collect(),
                };
                let is_text = |at: &u8| {
                    matches!(self.definition.fields[usize::from(*at)].kind, FieldKind::Text { .. })
                };
                let fields: Vec<u8> = fields.into_iter().filter(is_text).collect();
                self.charge(LOOK_UP * fields.len().saturating_sub(1) as u64)?;
                for term in terms_of(word, stem.as_deref()) {
                    for field in &fields {
                        let name = [&term_name(&term)[..], &[*field]].concat();
                        if self.lists.get(&self.tree, &with_number(name, number))?.is_some()
                            && !self.has_expired(*field, number)?
                        {
                            return Ok(true);
                        }
                    }
                }
                Ok(false)
            }
            Kind::Tags { field, values } => {
                let Some((at, _)) = self.field(field, "TAG") else { return Ok(false) };
                self.charge(LOOK_UP * values.len().saturating_sub(1) as u64)?;
                for value in values {
                    if let TagValue::Exact(tag) = value
                        && self
                            .lists
                            .get(&self.tree, &with_number(tag_name(at, tag), number))?
                            .is_some()
                    {
                        return Ok(!self.has_expired(at as u8, number)?);
                    }
                }
                Ok(false)
            }
            Kind::Range { field, min, max } => {
                self.has_value((field, "NUMERIC"), number, &|value| {
                    let number = match value {
                        Value::Number(number) => Some(number),
                        Value::Text(text) => cairn_protocol::number::parse_f64(text),
                        _ => None,
                    };
                    number.is_some_and(|number| is_between(number, *min, *max))
                })
            }
            Kind::Geo { field, lon, lat, radius, unit } => {
                let Some(area) = area(*lon, *lat, radius * unit.metres()) else { return Ok(false) };
                self.has_value((field, "GEO"), number, &|value| match value {
                    Value::Text(text) => {
                        // Round to the index's precision.
                        let place = place(text)
                            .map(|place| crate::values::geo::Position::of_score(place.score()));
                        place.is_some_and(|place| is_within(&area, place))
                    }
                    _ => false,
                })
            }
            Kind::Or(parts) => {
                for part in parts {
                    if self.is_match(part, number)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            Kind::And(parts) => {
                for part in parts {
                    if !self.is_match(part, number)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            Kind::Not(part) => Ok(!self.is_match(part, number)?),
            _ => Ok(false),
        }
    }

    /// Whether any value of a document's field satisfies `fits`, read from the key.
    fn has_value(
        &mut self,
        (field, kind): (&[u8], &str),
        number: Number,
        fits: &dyn Fn(Value<'_>) -> bool,
    ) -> Outcome<bool> {
        let Some((at, field)) = self.field(field, kind) else { return Ok(false) };
        let Some((key, known)) = document(&self.tree, number)? else { return Ok(false) };
        if field.unindexed || at >= known.fields {
            return Ok(false);
        }
        let Some(record) = self.view.get(self.db, &self.view.key(key))? else { return Ok(false) };
        let values = values_of(&self.view, &record, field)?;
        self.budget.read(values.len() as u64)?;
        Ok(each(&values).any(fits))
    }
}

fn is_between(number: f64, min: Bound, max: Bound) -> bool {
    let above = number > min.value || min.inclusive && number == min.value;
    let below = number < max.value || max.inclusive && number == max.value;
    above && below
}
