//! Documents as rows of properties.

use std::collections::BTreeSet;

use cairn_store::{Db, Lookup, Reach, Record};

use super::{Matches, ShardSearch};
use crate::base::failure::{Failure, Outcome};
use crate::index::definition::{Definition, FieldType, Source};
use crate::index::field_values::{Locator, RenderStyle, load_all_values, load_value};
use crate::index::incremental_update::keys_of;
use crate::index::postings::DocId;
use crate::keyspace::page_lookups::{DOCUMENTS_AHEAD, PART_BYTES};
use crate::query::arguments::Load;
use crate::query::expression::Value;
use crate::query::pipeline::{
    KEY, PipelineStep, Row, SCORE, property_bytes, required_properties, unknown_property,
};
use crate::query::text::lowercase::lower_case;
use crate::query::text::tokenizer::TextVersion;
use crate::search::evaluate::{Evaluation, FIELD_WORK, LOOKUP_WORK};
use crate::search::part::{Hit, SearchHits};
use crate::search::request::Aggregation;
use crate::search::score::Scores;

/// Maximum number of properties that a query may load by name.
const PROPERTIES_MAX: usize = 2048;

fn check_count(loads: &[Load]) -> Outcome {
    match loads.len() <= PROPERTIES_MAX {
        true => Ok(()),
        false => Err(Failure::text(format!(
            "ERR a query may name {PROPERTIES_MAX} properties, not {}: ask for whole documents",
            loads.len()
        ))),
    }
}

/// Whether a GROUPBY tag must be lowercased, because RediSearch would read it from its lowercased
/// sort keys.
fn is_folded(definition: &Definition, aggregation: &Aggregation, name: &Vec<u8>) -> bool {
    let has_sort_key = definition.field(name).is_some_and(|(_, field)| {
        field.sortable
            && !field.unnormalised
            && matches!(field.kind, FieldType::Tag(rules) if !rules.case_sensitive)
    });
    has_sort_key
        && definition.source == Source::Hash
        && aggregation
            .steps
            .iter()
            .any(|step| matches!(step, PipelineStep::Group(by, _) if by.contains(name)))
}

/// The source of a property's value.
enum Origin {
    Key,
    /// Filled in by the merging node, since it may depend on other shards.
    Score,
    /// An index into the evaluation's distances.
    Distance(usize),
    Locator(Locator),
}

/// The properties to load into each row.
pub(super) struct Columns {
    named: Vec<(Vec<u8>, Origin)>,
    /// Also load all of the key's content, after the named properties.
    has_all: bool,
    style: RenderStyle,
    /// The properties to lowercase.
    folded: Vec<Vec<u8>>,
}

impl Columns {
    /// Describes the parts of a document that a row needs.
    fn lookup<'a>(&'a self, db: Db, key: &'a [u8]) -> Lookup<'a> {
        let members = self.named.iter().filter_map(|(_, origin)| match origin {
            Origin::Locator(Locator::Member(name)) => Some((&name[..], None)),
            _ => None,
        });
        let reach = if self.has_all { Reach::Whole(PART_BYTES) } else { Reach::Key };
        Lookup { db, key, members: members.collect(), reach, is_write: false }
    }
}

impl ShardSearch<'_> {
    /// Resolves a reply's columns. Call after matching, which produces the distances.
    pub(super) fn columns(
        &self,
        loads: &[Load],
        has_all: bool,
        keeps_numbers: bool,
    ) -> Outcome<Columns> {
        check_count(loads)?;
        let (mut named, mut taken) = (Vec::new(), BTreeSet::new());
        for Load { path, name } in loads {
            let distance = self.evaluation.distances.iter().position(|(other, _)| other == path);
            let origin = match (&path[..], distance) {
                _ if taken.contains(name) => None,
                (_, Some(at)) => Some(Origin::Distance(at)),
                (KEY, _) => Some(Origin::Key),
                (SCORE, _) if keeps_numbers => Some(Origin::Score),
                _ => Locator::named(self.evaluation.definition, path)?.map(Origin::Locator),
            };
            taken.extend(origin.is_some().then_some(name));
            named.extend(origin.map(|origin| (name.clone(), origin)));
        }
        let style = RenderStyle { lists_matches: self.matching.lists_matches(), keeps_numbers };
        Ok(Columns { named, has_all, style, folded: Vec::new() })
    }

    /// Returns an implicit load for each distance that the query yields.
    pub(super) fn yielded(&self) -> impl Iterator<Item = Load> {
        self.evaluation.distances.iter().map(|(name, _)| Load::of(name))
    }

    /// Loads the keys and properties of documents, given with their distances, and visits those
    /// whose keys still exist. Keys are looked up in batches, so that their cache misses or disk
    /// reads overlap.
    pub(super) fn load_hits(
        &mut self,
        mut documents: impl Iterator<Item = (DocId, f64)>,
        columns: &Columns,
        mut visit: impl FnMut(&mut Self, Hit) -> Outcome,
    ) -> Outcome {
        let Evaluation { view, db, tree, .. } = self.evaluation;
        loop {
            let batch = Vec::from_iter(documents.by_ref().take(DOCUMENTS_AHEAD));
            if batch.is_empty() {
                return Ok(());
            }
            self.evaluation.charge(LOOKUP_WORK * batch.len() as u64)?;
            let names = keys_of(&tree, batch.iter().map(|(number, _)| *number))?;
            let keys = Vec::from_iter(names.iter().flatten().map(|name| (db, view.key(name))));
            match view.is_paged() {
                true => view.fetch(names.iter().flatten().map(|name| columns.lookup(db, name))),
                false => view.prefetch(&keys),
            }
            let named = batch.into_iter().zip(&names).filter_map(|(it, name)| Some((it, (*name)?)));
            for (((number, distance), name), (_, key)) in named.zip(&keys) {
                let Some(record) = view.get(db, key)? else { continue };
                let properties = self.properties((number, name, &record), columns)?;
                self.evaluation.budget.reserve((size_of::<Hit>() + name.len()) as u64)?;
                let key = name.to_vec();
                visit(self, Hit { key, number, distance, properties, ..Hit::default() })?;
            }
        }
    }

    fn properties(
        &mut self,
        (number, key, record): (DocId, &[u8], &Record<'_>),
        columns: &Columns,
    ) -> Outcome<Row> {
        let (view, mut row) = (self.evaluation.view, Row::new());
        if columns.has_all
            || columns.named.iter().any(|(_, origin)| matches!(origin, Origin::Locator(_)))
        {
            self.cx.check_copy_budget(cairn_store::Store::accounted_bytes(record))?;
            self.evaluation.charge(FIELD_WORK + 4 * columns.named.len() as u64)?;
        }
        for (name, origin) in &columns.named {
            self.evaluation.budget.step(1)?;
            let value = match origin {
                Origin::Key => Some(Value::Text(key.to_vec())),
                Origin::Score => Some(Value::Null),
                Origin::Distance(at) => {
                    self.evaluation.distances[*at].1.get(&number).copied().map(Value::Number)
                }
                Origin::Locator(place) => {
                    load_value(&view, record, place, columns.style, &mut self.evaluation.budget)?
                }
            };
            if let Some(mut value) = value {
                if let Value::Text(text) = &mut value
                    && columns.folded.contains(name)
                {
                    *text = lower_case(text);
                }
                self.evaluation.budget.reserve(property_bytes(name, &value))?;
                row.push((name.clone(), value));
            }
        }
        if columns.has_all {
            load_all_values(&view, record, columns.style, &mut row, &mut self.evaluation.budget)?;
        }
        Ok(row)
    }

    /// Resolves an aggregation's columns and records the numeric ones in `found`. The merging node
    /// adds the properties in `later`.
    pub(super) fn aggregated(
        &self,
        aggregation: &Aggregation,
        later: &[&[u8]],
        found: &mut SearchHits,
    ) -> Outcome<Columns> {
        let definition: &Definition = self.evaluation.definition;
        let mut loads: Vec<Load> = self.yielded().collect();
        loads.extend(aggregation.adds_scores.then(|| Load::of(SCORE)));
        loads.extend(aggregation.loads.iter().cloned());
        check_count(&loads)?;
        let mut known: BTreeSet<Vec<u8>> = loads.iter().map(|load| load.name.clone()).collect();
        // Indexes with the original tokenizer keep their old behaviour, such as treating `LOAD 1 *`
        // as `LOAD *`.
        let is_older = definition.analysis.version == TextVersion::Ascii;
        let (loads_all, mut folded) =
            (aggregation.loads_all || aggregation.has_literal_star && is_older, Vec::new());
        for name in required_properties(&aggregation.steps)? {
            if !known.insert(name.clone()) {
                continue;
            }
            if definition.field(&name).is_some() || name == KEY {
                loads.push(Load::of(&name));
                let is_folded =
                    !is_older && !loads_all && is_folded(definition, aggregation, &name);
                folded.extend(is_folded.then_some(name));
            } else if !(loads_all || later.contains(&&name[..])) {
                return Err(unknown_property(&name, "LOAD it, or name a field of the index"));
            }
        }
        let is_numeric = |load: &&Load| {
            definition.field(&load.path).is_some_and(|(_, field)| field.kind == FieldType::Numeric)
        };
        found.numeric = loads.iter().filter(is_numeric).map(|load| load.name.clone()).collect();
        Ok(Columns { folded, ..self.columns(&loads, loads_all, true)? })
    }

    /// Returns a row for every matching document, for FT.AGGREGATE.
    pub(super) fn rows(&mut self, aggregation: &Aggregation) -> Outcome<SearchHits> {
        let matches = self.matches()?;
        let scores = if aggregation.adds_scores {
            self.scores(&matches.all, usize::MAX)?
        } else {
            Scores::default()
        };
        let mut found = self.found(&matches, &scores);
        let columns = self.aggregated(aggregation, &[], &mut found)?;
        self.evaluation.charge(2 * matches.all.len())?;
        let mut add = |hit: Hit| {
            found.hits.push(Hit { key: Vec::new(), score: scores.of(hit.number), ..hit });
            Ok(())
        };
        if columns.named.is_empty() && !columns.has_all {
            // Rows that are only counted need no key lookup.
            for (number, distance) in matches.in_order() {
                self.evaluation.budget.reserve(size_of::<Hit>() as u64)?;
                add(Hit { number, distance, ..Hit::default() })?;
            }
        } else {
            self.load_hits(matches.in_order(), &columns, |_, hit| add(hit))?;
        }
        Ok(found)
    }
}

impl Matches {
    /// Iterates over the documents and their distances: nearest first for a KNN query, otherwise
    /// oldest first.
    pub(super) fn in_order(&self) -> Box<dyn Iterator<Item = (DocId, f64)> + '_> {
        match &self.nearest {
            Some(nearest) => Box::new(nearest.iter().map(|near| (near.number, near.distance))),
            None => Box::new(self.all.iter().map(|number| (number, 0.0))),
        }
    }
}
