//! Orders matching documents for SORTBY.

use cairn_protocol::number::parse_f64;
use roaring::RoaringBitmap;

use super::ShardSearch;
use crate::base::failure::Outcome;
use crate::index::definition::{Field, FieldType};
use crate::index::field_values::{Value as Stored, decode_values, values_of};
use crate::index::incremental_update::IndexState;
use crate::index::postings::{DocId, NUMERIC, ordered_bits, prefix_end};
use crate::index::runs::POSTINGS_MAX;
use crate::query::arguments::property_name;
use crate::query::expression::Value;
use crate::query::pipeline::{compare, unknown_property};
use crate::query::text::lowercase::lower_case;
use crate::search::evaluate::FIELD_WORK;
use crate::search::request::Listing;

/// Up to this many documents are always sorted by reading their keys.
const FEW_DOCUMENTS: u64 = 200;
/// Reading one document's field costs as much as scanning this many numeric postings.
const POSTINGS_PER_FIELD_READ: u64 = 64;
/// Extra sort key bytes buffered before truncating to the top results.
const SPARE_BYTES: u64 = 16 << 20;

/// The property that SORTBY names.
pub(super) enum SortedBy<'a> {
    Field(&'a Field),
    /// An index into the evaluation's distances.
    Distance(usize),
}

impl<'a> ShardSearch<'a> {
    pub(super) fn sorted_by(&self, name: &[u8], listing: &Listing<'_>) -> Outcome<SortedBy<'a>> {
        let (name, evaluation) = (property_name(name), &self.evaluation);
        let renamed = listing.returned.iter().flatten().find(|load| load.name == name);
        let path = renamed.map_or(&name, |load| &load.path);
        if let Some(at) = evaluation.distances.iter().position(|(other, _)| other == path) {
            return Ok(SortedBy::Distance(at));
        }
        let fields = &evaluation.definition.fields;
        let field = fields.iter().find(|field| field.name == name);
        let field = field
            .or_else(|| fields.iter().find(|field| field.name == *path || field.path == *path));
        field
            .map(SortedBy::Field)
            .ok_or_else(|| unknown_property(&name, "SORTBY takes a field of the index"))
    }

    /// Returns a document's sort key, charged to the budget.
    pub(super) fn sort_key(&mut self, number: DocId, by: &SortedBy<'_>) -> Outcome<Value> {
        let field = match by {
            SortedBy::Field(field) => field,
            SortedBy::Distance(at) => {
                let distance = self.evaluation.distances[*at].1.get(&number);
                return Ok(distance.map_or(Value::Null, |distance| Value::Number(*distance)));
            }
        };
        let Some((_, record)) = self.evaluation.key_of(number)? else { return Ok(Value::Null) };
        let values = values_of(&self.evaluation.view, &record, field)?;
        self.evaluation.charge(FIELD_WORK / 2 + values.len() as u64 / 64)?;
        Ok(match (field.kind, decode_values(&values).next()) {
            (FieldType::Numeric, Some(Stored::Text(text))) => {
                parse_f64(text).map_or(Value::Null, |number| Value::Number(number + 0.0))
            }
            (_, Some(Stored::Number(number))) => Value::Number(number + 0.0),
            (_, Some(Stored::Text(text))) => {
                self.evaluation.budget.reserve(text.len() as u64)?;
                Value::Text(if field.unnormalised { text.to_vec() } else { lower_case(text) })
            }
            (_, Some(Stored::Bool(value))) => Value::Text(value.to_string().into_bytes()),
            (_, Some(Stored::Other) | None) => Value::Null,
        })
    }

    /// Returns the first `max` documents of `found`, sorted by `by`.
    pub(super) fn sorted(
        &mut self,
        found: &RoaringBitmap,
        by: &SortedBy<'_>,
        is_descending: bool,
        max: usize,
    ) -> Outcome<Vec<DocId>> {
        let max = max.min(found.len() as usize);
        if let SortedBy::Field(field) = by
            && let Some(at) = self.sortable_by_index(found, field, max)?
        {
            return self.by_index(found, (at, by), is_descending, max);
        }
        let mut all: Vec<(Value, DocId)> = Vec::new();
        let before = self.evaluation.budget.reserved_bytes();
        let keep_first = |all: &mut Vec<(Value, DocId)>| {
            all.sort_unstable_by(|one, other| {
                let by_age = if is_descending { other.1.cmp(&one.1) } else { one.1.cmp(&other.1) };
                compare(&one.0, &other.0, is_descending).then(by_age)
            });
            all.truncate(max);
        };
        let mut kept_bytes = 0;
        for number in found {
            all.push((self.sort_key(number, by)?, number));
            let bytes = self.evaluation.budget.reserved_bytes() - before;
            if all.len() > 2 * max + 1000 || bytes > 2 * kept_bytes + SPARE_BYTES {
                keep_first(&mut all);
                kept_bytes = all.iter().map(|(key, _)| key.bytes()).sum();
                self.evaluation.budget.release_to(before + kept_bytes);
            }
        }
        keep_first(&mut all);
        self.evaluation.budget.release_to(before);
        Ok(all.into_iter().map(|(_, number)| number).collect())
    }

    /// Returns the field's number if scanning its numeric index is cheaper than reading each
    /// document.
    fn sortable_by_index(
        &self,
        found: &RoaringBitmap,
        field: &Field,
        max: usize,
    ) -> Outcome<Option<u8>> {
        let tree = self.evaluation.tree;
        let Some((at, Field { kind: FieldType::Numeric, unindexed: false, .. })) =
            self.evaluation.definition.field(&field.name)
        else {
            return Ok(None);
        };
        if found.len() <= FEW_DOCUMENTS.max(2 * max as u64)
            || IndexState::of(&tree)?.scanned_count > 0
        {
            return Ok(None);
        }
        // Compare against the cost of a full index scan, since all matches may be at the end.
        let prefix = [NUMERIC, at as u8];
        let numbers = self.evaluation.lists.count(&tree, &prefix, &prefix_end(&prefix))?;
        Ok((numbers < found.len() * POSTINGS_PER_FIELD_READ).then_some(at as u8))
    }

    /// Scans a numeric field's index in order until `max` matches are found.
    fn by_index(
        &mut self,
        found: &RoaringBitmap,
        (at, by): (u8, &SortedBy<'_>),
        is_descending: bool,
        max: usize,
    ) -> Outcome<Vec<DocId>> {
        let (prefix, tree) = ([NUMERIC, at], self.evaluation.tree);
        let (mut first, mut left, mut outcome) = (Vec::new(), found.clone(), Ok(()));
        let sources = self.evaluation.lists.sources(&prefix);
        let mut take = |name: &[u8], number, first: &mut Vec<DocId>| -> Outcome {
            self.evaluation.charge(1)?;
            if first.len() == max || !left.contains(number) {
                return Ok(());
            }
            // A document with several numbers is sorted by its first.
            if let Value::Number(key) = self.sort_key(number, by)?
                && name[prefix.len()..].starts_with(&ordered_bits(key).to_be_bytes())
            {
                left.remove(number);
                first.push(number);
            }
            Ok(())
        };
        let from = if is_descending { prefix_end(&prefix) } else { prefix.to_vec() };
        let mut column = [0; POSTINGS_MAX];
        sources[0].walk(&tree, (&from, is_descending), &mut |name, block| {
            let proceed = name.starts_with(&prefix) && first.len() < max;
            if proceed {
                let mut numbers = block.doc_ids(&mut column).iter();
                let take = |number: &DocId| take(name, *number, &mut first);
                outcome = if is_descending {
                    numbers.rev().try_for_each(take)
                } else {
                    numbers.try_for_each(take)
                };
            }
            proceed && outcome.is_ok()
        })?;
        outcome?;
        let missing = max - first.len();
        match is_descending {
            true => first.extend(left.iter().rev().take(missing)),
            false => first.extend(left.iter().take(missing)),
        }
        Ok(first)
    }
}
