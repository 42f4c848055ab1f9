//! Converts query words to index terms. The grammar splits only on ASCII, so `tea’s` and `東京`
//! arrive unsplit.

use std::collections::BTreeSet;

use super::ast::{Node, NodeKind};
use super::error::QueryError;
use super::parser::{Parser, all_of, any_of};
use super::schema::FieldKind;
use crate::query::text::tokenizer::{TextVersion, inner_spans, is_syllable, normal_form};

/// How a word is matched.
#[derive(Clone, Copy)]
pub(super) enum MatchMode {
    Whole,
    /// With a leading or trailing `*`.
    Starred {
        before: bool,
        behind: bool,
    },
    /// Within this edit distance.
    Fuzzy(u8),
}

impl Parser<'_> {
    /// Tokenizes a query word and builds a node matching all its tokens. `None` if all are stop
    /// words.
    pub(super) fn word_node(
        &mut self,
        written: &[u8],
        sought: MatchMode,
    ) -> Result<Option<Node>, QueryError> {
        let analysis = self.request.analysis;
        if written.is_ascii() || analysis.version == TextVersion::Ascii {
            return self.term(written, sought);
        }
        let spans = inner_spans(written).map(|span| self.count_part().map(|()| span));
        let (spans, mut parts) = (spans.collect::<Result<Vec<_>, _>>()?, Vec::new());
        let has_syllable = |at: usize| is_syllable(&written[at..]);
        for run in spans
            .chunk_by(|a, b| a.end == b.start && has_syllable(a.start) && has_syllable(b.start))
        {
            let span = run[0].start..run[run.len() - 1].end;
            let sought = match sought {
                // A CJK sequence already matches inside longer ones, so it needs no pattern.
                _ if has_syllable(span.start) => MatchMode::Whole,
                MatchMode::Starred { before, behind } => MatchMode::Starred {
                    before: before && span.start == 0,
                    behind: behind && span.end == written.len(),
                },
                other => other,
            };
            parts.extend(match run {
                [_] => self.term(&written[span], sought)?,
                _ => {
                    self.with_synonyms(&written[span.clone()], self.phrase_node(&written[span]))?
                }
            });
        }
        Ok(all_of(parts, |kind| self.node(kind)))
    }

    /// Builds a node matching the words of `text` as a phrase.
    fn phrase_node(&self, text: &[u8]) -> Option<Node> {
        let mut words: Vec<_> = self.request.analysis.words(text).collect();
        Some(self.node(match words.len() {
            0 | 1 => NodeKind::Word { word: words.pop()?, stem: None },
            _ => NodeKind::Phrase(words),
        }))
    }

    fn term(&mut self, written: &[u8], sought: MatchMode) -> Result<Option<Node>, QueryError> {
        let (word, analysis) = (normal_form(written), self.request.analysis);
        let kind = match sought {
            MatchMode::Fuzzy(distance) => NodeKind::Fuzzy { word, distance },
            MatchMode::Starred { before: true, behind: true } => NodeKind::Infix(word),
            MatchMode::Starred { before: true, .. } => NodeKind::Suffix(word),
            MatchMode::Starred { behind: true, .. } => NodeKind::Prefix(word),
            _ if analysis.stop_words.contains(&word) => return Ok(None),
            _ => {
                let stem =
                    self.stems(&word).then(|| analysis.language.stem(&word, analysis.version));
                return self.with_synonyms(written, Some(self.node(NodeKind::Word { word, stem })));
            }
        };
        Ok(Some(self.node(kind)))
    }

    /// Expands a word's node with its synonyms.
    fn with_synonyms(
        &mut self,
        written: &[u8],
        own: Option<Node>,
    ) -> Result<Option<Node>, QueryError> {
        let synonyms = self.request.schema.synonyms();
        if synonyms.0.is_empty() || self.request.verbatim {
            return Ok(own);
        }
        let word = normal_form(written);
        let (mut parts, mut seen) = (Vec::from_iter(own), BTreeSet::from([&word[..]]));
        for synonym in synonyms.of(&word) {
            // Count a long synonym as several clauses, since it may contain many words.
            (0..=synonym.len() / 16).try_for_each(|_| self.count_part())?;
            if seen.insert(synonym) {
                parts.extend(self.phrase_node(synonym));
            }
        }
        Ok(any_of(parts, |kind| self.node(kind)))
    }

    /// Whether this word is also matched by its stem.
    fn stems(&self, word: &[u8]) -> bool {
        let stemmed = |name: &Vec<u8>| {
            let field = self.request.schema.field(name);
            field.is_some_and(|field| field.kind == FieldKind::Text { stemmed: true })
        };
        !self.request.verbatim
            && !word.iter().all(|byte| byte.is_ascii_digit() || *byte == b'-')
            && match &self.fields {
                Some(fields) => fields.iter().any(stemmed),
                None => self.request.schema.stems(),
            }
    }
}
