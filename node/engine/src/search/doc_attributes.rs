//! Per-document score and language. The index stores neither, so they are read from the key.

use super::evaluate::{Evaluation, FIELD_WORK};
use crate::base::failure::Outcome;
use crate::index::postings::DocId;
use crate::query::text::language::Language;

impl Evaluation<'_> {
    /// Returns a document's SCORE_FIELD, or the index's default.
    #[inline]
    pub(crate) fn document_score(&mut self, number: DocId) -> Outcome<f64> {
        let (definition, mut own) = (self.definition, None);
        if definition.score_field.is_some()
            && let Some((_, record)) = self.key_of(number)?
        {
            self.charge(FIELD_WORK)?;
            own = definition.score_of(&self.view, &record)?;
        }
        Ok(own.unwrap_or(definition.score))
    }

    /// Returns a document's LANGUAGE_FIELD, or the index's default.
    pub(crate) fn document_language(&mut self, number: DocId) -> Outcome<Language> {
        let (definition, mut own) = (self.definition, None);
        if definition.language_field.is_some()
            && let Some((_, record)) = self.key_of(number)?
        {
            own = definition.language_of(&self.view, &record)?;
        }
        Ok(own.unwrap_or(definition.analysis.language))
    }
}
