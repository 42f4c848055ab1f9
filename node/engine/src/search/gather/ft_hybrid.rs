//! FT.HYBRID: the best documents by text, and the nearest by vector.

use super::ShardSearch;
use crate::base::failure::{Failure, Outcome};
use crate::index::definition::FieldType as FieldKind;
use crate::query::syntax::ast::{AnnOptions, Node, NodeKind};
use crate::search::evaluate::KnnLimits;
use crate::search::part::{Hit, SearchHits};
use crate::search::request::{Aggregation, Fusion};

impl ShardSearch<'_> {
    pub(super) fn fuse(
        &mut self,
        fusion: &Fusion<'_>,
        aggregation: &Aggregation,
    ) -> Outcome<SearchHits> {
        let definition = self.evaluation.definition;
        let filter = fusion.filter.map(|text| self.matching.query(definition, text)).transpose()?;
        if self.query.knn.is_some() || filter.as_ref().is_some_and(|filter| filter.knn.is_some()) {
            return Err(Failure::reply(
                "ERR the vector of FT.HYBRID must follow VSIM, not appear in a query",
            ));
        }
        let filter = filter.map_or(Node::new(NodeKind::All), |filter| filter.root);
        // Fields without an approximate index ignore the tuning options without validating them, as
        // released builds do.
        let is_approximate = definition
            .field(&fusion.field)
            .is_some_and(|(_, it)| it.described.is_approximate == Some(true));
        let effort =
            if is_approximate { fusion.ann_options(self.matching)? } else { AnnOptions::default() };
        let reach =
            KnnLimits::new(fusion.neighbours.min(fusion.window as u64), fusion.radius, &effort);
        let nearest = self.nearest(&filter, (&fusion.field, fusion.blob(self.matching)?), reach)?;
        let matches = self.matches()?;
        let scores = self.scores(&matches.all, fusion.window)?;
        let mut found = self.found(&matches, &scores);
        let yielded = [fusion.text_score_as, fusion.vector_score_as, fusion.score_as];
        let yielded: Vec<&[u8]> = yielded.into_iter().flatten().collect();
        let columns = self.aggregated(aggregation, &yielded, &mut found)?;
        let best = scores.best(fusion.window).into_iter().map(|number| (number, 0.0));
        self.load_hits(best, &columns, |_, hit| {
            found.hits.push(Hit { score: scores.of(hit.number), ..hit });
            Ok(())
        })?;
        if let Some(FieldKind::Vector(space)) =
            definition.field(&fusion.field).map(|(_, field)| field.kind)
        {
            let nearest = nearest.iter().map(|near| (near.number, near.distance));
            self.load_hits(nearest, &columns, |_, hit @ Hit { distance, .. }| {
                let score = if distance.is_nan() { 0.0 } else { space.metric.similarity(distance) };
                found.neighbours.push(Hit { score, ..hit });
                Ok(())
            })?;
        }
        Ok(found)
    }
}
