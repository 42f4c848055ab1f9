//! Documents that an index still has, and that clients must not see: keys whose time has passed and that the leader has
//! not deleted yet, hashes that have lost their place in the index with an expired field, and keys on their way to
//! another shard.

use roaring::RoaringBitmap;

use super::evaluate::{Evaluation, FIELD_WORK};
use crate::base::failure::Outcome;
use crate::index::elements::number_of;
use crate::keyspace::ReadContext;

/// Keys that are looked for in the index because their time has passed. If there are more, each document is looked up
/// at its key.
const PASSED_MAX: u64 = 1000;
/// So few documents are looked up at their keys sooner than keys on their way are counted.
const FEW: u64 = 500;

impl Evaluation<'_> {
    /// The documents that are gone, of those that were found or, without any, of all.
    pub(crate) fn gone(
        &mut self,
        cx: &ReadContext<'_>,
        found: Option<&RoaringBitmap>,
    ) -> Outcome<RoaringBitmap> {
        let mut gone = self.hidden(cx, found)?;
        if !self.expired.exist() {
            return Ok(gone);
        }
        let left = found.map_or_else(|| self.all(), |found| Ok(found.clone()))? - &gone;
        for number in self.suspects(&left)? {
            if let Some((_, record)) = self.key_of(number)?
                && !(cx.shows(&record)? && self.definition.admits(&self.view, &record)?)
            {
                gone.insert(number);
            }
        }
        Ok(gone)
    }

    /// Those of them whose keys have expired or belong to another shard.
    fn hidden(
        &mut self,
        cx: &ReadContext<'_>,
        found: Option<&RoaringBitmap>,
    ) -> Outcome<RoaringBitmap> {
        let most = found.map_or(PASSED_MAX, |found| found.len().min(PASSED_MAX)) as usize;
        let passed = self.view.by_deadline(self.db, cx.now_ms).take(most + 1);
        let (passed, mut gone) = (passed.collect::<Result<Vec<_>, _>>()?, RoaringBitmap::new());
        let is_few = found.is_some_and(|found| found.len() < FEW);
        let hides =
            cx.units.hides_keys() && (is_few || cx.units.hidden_keys(&self.view, self.db) > 0);
        if hides || passed.len() > most {
            for number in found.map_or_else(|| self.all(), |found| Ok(found.clone()))? {
                if !self.key_of(number)?.map_or(Ok(false), |(_, record)| cx.shows(&record))? {
                    gone.insert(number);
                }
            }
            return Ok(gone);
        }
        for record in passed {
            self.charge(FIELD_WORK)?;
            let key = record.key()?;
            if self.definition.covers(&key) {
                gone.extend(number_of(&self.tree, &key)?);
            }
        }
        Ok(gone)
    }
}
