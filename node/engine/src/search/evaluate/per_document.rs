//! Tests single documents against a node, for nodes that match far more documents than remain as
//! candidates.

use roaring::RoaringBitmap;

use super::{Evaluation, LOOKUP_WORK, area, is_within, terms_of};
use crate::base::failure::Outcome;
use crate::index::definition::FieldType as FieldKind;
use crate::index::field_values::{Value, decode_values, values_of};
use crate::index::incremental_update::document;
use crate::index::postings::{DocId, parse_geo_point, tag_name, term_name, with_doc_id};
use crate::query::syntax::ast::{Bound, Node, NodeKind, TagValue};

impl Evaluation<'_> {
    /// Returns the lookups needed to test one document, or `None` if the node does not support it.
    pub(super) fn lookups_per_document(&self, node: &Node) -> Option<u64> {
        match &node.kind {
            NodeKind::All | NodeKind::Nothing | NodeKind::Optional(_) => Some(1),
            NodeKind::Word { .. } | NodeKind::Range { .. } | NodeKind::Geo { .. } => Some(1),
            NodeKind::Tags { values, .. } => {
                values.iter().map(|tag| matches!(tag, TagValue::Exact(_)).then_some(1)).sum()
            }
            NodeKind::And(_) if node.slop.or(self.slop).is_some() => None,
            NodeKind::And(_) if node.in_order.unwrap_or(self.in_order) => None,
            NodeKind::And(parts) | NodeKind::Or(parts) => {
                parts.iter().map(|part| self.lookups_per_document(part)).sum()
            }
            NodeKind::Not(part) => self.lookups_per_document(part),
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

    fn is_match(&mut self, node: &Node, number: DocId) -> Outcome<bool> {
        self.charge(LOOKUP_WORK)?;
        match &node.kind {
            NodeKind::All | NodeKind::Optional(_) => Ok(true),
            NodeKind::Word { word, stem } => {
                let fields = match self.fields_of(node) {
                    Some(fields) => fields,
                    None => (0..self.definition.fields.len()).map(|at| at as u8).collect(),
                };
                let is_text = |at: &u8| {
                    matches!(self.definition.fields[usize::from(*at)].kind, FieldKind::Text { .. })
                };
                let fields: Vec<u8> = fields.into_iter().filter(is_text).collect();
                self.charge(LOOKUP_WORK * fields.len().saturating_sub(1) as u64)?;
                for term in terms_of(word, stem.as_deref()) {
                    for field in &fields {
                        let name = [&term_name(&term)[..], &[*field]].concat();
                        if self.lists.get(&self.tree, &with_doc_id(name, number))?.is_some()
                            && !self.has_expired(*field, number)?
                        {
                            return Ok(true);
                        }
                    }
                }
                Ok(false)
            }
            NodeKind::Tags { field, values } => {
                let Some((at, _)) = self.field(field, "TAG") else { return Ok(false) };
                self.charge(LOOKUP_WORK * values.len().saturating_sub(1) as u64)?;
                for value in values {
                    if let TagValue::Exact(tag) = value
                        && self
                            .lists
                            .get(&self.tree, &with_doc_id(tag_name(at, tag), number))?
                            .is_some()
                    {
                        return Ok(!self.has_expired(at as u8, number)?);
                    }
                }
                Ok(false)
            }
            NodeKind::Range { field, min, max } => {
                self.has_value((field, "NUMERIC"), number, &|value| {
                    let number = match value {
                        Value::Number(number) => Some(number),
                        Value::Text(text) => cairn_protocol::number::parse_f64(text),
                        _ => None,
                    };
                    number.is_some_and(|number| is_between(number, *min, *max))
                })
            }
            NodeKind::Geo { field, lon, lat, radius, unit } => {
                let Some(area) = area(*lon, *lat, radius * unit.metres()) else { return Ok(false) };
                self.has_value((field, "GEO"), number, &|value| match value {
                    Value::Text(text) => {
                        // Round to the index's precision.
                        let place = parse_geo_point(text)
                            .map(|place| crate::values::geo::Position::of_score(place.score()));
                        place.is_some_and(|place| is_within(&area, place))
                    }
                    _ => false,
                })
            }
            NodeKind::Or(parts) => {
                for part in parts {
                    if self.is_match(part, number)? {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
            NodeKind::And(parts) => {
                for part in parts {
                    if !self.is_match(part, number)? {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
            NodeKind::Not(part) => Ok(!self.is_match(part, number)?),
            _ => Ok(false),
        }
    }

    /// Whether any value of a document's field satisfies `fits`, read from the key.
    fn has_value(
        &mut self,
        (field, kind): (&[u8], &str),
        number: DocId,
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
        Ok(decode_values(&values).any(fits))
    }
}

fn is_between(number: f64, min: Bound, max: Bound) -> bool {
    let above = number > min.value || min.inclusive && number == min.value;
    let below = number < max.value || max.inclusive && number == max.value;
    above && below
}
