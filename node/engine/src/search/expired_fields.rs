//! Excludes expired hash fields whose postings are still in the index. In a snapshot they are never
//! removed, so queries must filter them out.

use std::collections::BTreeMap;

use cairn_store::{Db, Record, View};
use roaring::RoaringBitmap;

use super::evaluate::doc_sets::Union;
use super::evaluate::{Evaluation, FIELD_WORK};
use crate::base::failure::Outcome;
use crate::index::definition::{Definition, Source};
use crate::index::field_values::Locator;
use crate::index::incremental_update::doc_id_of;
use crate::index::postings::DocId;
use crate::index::runs::Block;

/// A query's state for the hashes with expired fields.
pub(super) struct ExpiredFields {
    now_ms: u64,
    /// Whether any hash in the database has expired fields.
    exist: bool,
    /// The documents of the hashes with expired fields, computed lazily.
    documents: Option<RoaringBitmap>,
}

impl ExpiredFields {
    pub(super) fn of(
        view: &View<'_>,
        db: Db,
        definition: &Definition,
        now_ms: u64,
    ) -> Outcome<ExpiredFields> {
        let exist = definition.source == Source::Hash && are_more_than(view, db, 0, now_ms)?;
        Ok(ExpiredFields { now_ms, exist, documents: None })
    }

    pub(super) fn exist(&self) -> bool {
        self.exist
    }

    /// Returns an empty match set.
    pub(super) fn hits<'a>(&self) -> Hits<'a> {
        if self.exist { Hits::ByField(BTreeMap::new()) } else { Hits::All(Union::default()) }
    }
}

/// Whether more than `count` hashes of a database have expired fields.
fn are_more_than(view: &View<'_>, db: Db, count: u64, now_ms: u64) -> Outcome<bool> {
    Ok(view.field_expiry_entry(db, count)?.is_some_and(|first| first.ms() <= now_ms))
}

/// Matching postings, grouped by field only if some may have expired.
pub(super) enum Hits<'a> {
    All(Union<'a>),
    ByField(BTreeMap<u8, Union<'a>>),
}

impl<'a> Hits<'a> {
    #[inline]
    pub(super) fn add(&mut self, field: impl FnOnce() -> u8, block: &Block<'a>) {
        match self {
            Hits::All(all) => all.add(block),
            Hits::ByField(fields) => fields.entry(field()).or_default().add(block),
        }
    }
}

impl Evaluation<'_> {
    /// Returns the documents in `hits`, ignoring postings from expired fields.
    pub(super) fn unexpired(&mut self, hits: Hits<'_>) -> Outcome<RoaringBitmap> {
        let fields = match hits {
            Hits::All(all) => return Ok(all.finish()),
            Hits::ByField(fields) => fields,
        };
        let mut all = RoaringBitmap::new();
        for (field, found) in fields {
            let found = found.finish();
            all |= &found - self.expired_in(field, &found)?;
        }
        Ok(all)
    }

    /// Returns the documents in `among` in which `field` has expired.
    pub(super) fn expired_in(
        &mut self,
        field: u8,
        among: &RoaringBitmap,
    ) -> Outcome<RoaringBitmap> {
        let mut expired = RoaringBitmap::new();
        for number in self.maybe_expired(among)? {
            if self.has_expired(field, number)? {
                expired.insert(number);
            }
        }
        Ok(expired)
    }

    /// Whether a field of a document has expired.
    pub(super) fn has_expired(&mut self, field: u8, number: DocId) -> Outcome<bool> {
        let place = self.definition.fields.get(usize::from(field)).map(|field| &field.place);
        let Some(Locator::Member(name)) = place.filter(|_| self.expired.exist) else {
            return Ok(false);
        };
        let Some((_, record)) = self.key_of(number)? else { return Ok(false) };
        // A view at time 0 includes expired fields.
        let Some(hash) = self.view.at(0).tree(&record).filter(|it| it.has_ttls()) else {
            return Ok(false);
        };
        let deadline_ms = hash.member(name)?.as_ref().and_then(Record::deadline_ms);
        Ok(deadline_ms.is_some_and(|ms| ms <= self.expired.now_ms))
    }

    /// Returns the documents in `among` that may have expired fields: all of them, unless listing
    /// the affected hashes is cheaper.
    pub(super) fn maybe_expired(&mut self, among: &RoaringBitmap) -> Outcome<RoaringBitmap> {
        let (view, db, now_ms) = (self.view, self.db, self.expired.now_ms);
        if !self.expired.exist {
            return Ok(RoaringBitmap::new());
        }
        if let Some(documents) = &self.expired.documents {
            return Ok(documents & among);
        }
        if are_more_than(&view, db, among.len() / 2, now_ms)? {
            return Ok(among.clone());
        }
        let mut documents = RoaringBitmap::new();
        for rank in 0.. {
            let first = view.field_expiry_entry(db, rank)?;
            let Some(first) = first.filter(|first| first.ms() <= now_ms) else { break };
            self.charge(FIELD_WORK)?;
            documents.extend(doc_id_of(&self.tree, &view.key_of(&first)?.key()?)?);
        }
        Ok(&*self.expired.documents.insert(documents) & among)
    }
}
