//! The `recall` tool. Its result says how it searched and what it could not search.

use cairn_client::Client;

use super::memories::{TEXT_BYTES_MAX, to_json};
use super::pagination::Page;
use super::search::documents::Kind;
use super::search::embedder::Embedding;
use super::search::index::Index;
use super::search::indexer::{Gaps, Indexer, Scope};
use super::search::query::{self, Found};
use super::search::{legibility, words};
use super::tools::Method;
use crate::base::Outcome;
use crate::base::json::{Json, json};

const PASSAGES_MAX: usize = 5;
const BUILDING: &str = "the index is still being built: retry shortly";
const NO_MODEL: &str = "this server was started without --embeddings";

pub struct Recall<'a> {
    indexer: &'a Indexer,
    scope: &'a Scope,
    offset: u32,
    limit: usize,
    notes: Vec<String>,
}

impl<'a> Recall<'a> {
    pub fn new(indexer: &'a Indexer, scope: &'a Scope, offset: u32, limit: Option<u32>) -> Self {
        let limit = limit.unwrap_or(10).clamp(1, 100) as usize;
        Recall { indexer, scope, offset, limit, notes: Vec::new() }
    }

    pub async fn run(mut self, query: Option<&str>, by: Option<Method>) -> Outcome<Json> {
        let mut result = match query {
            Some(query) if query.len() > TEXT_BYTES_MAX => {
                return Err(
                    format!("a query has up to {TEXT_BYTES_MAX} bytes: give fewer words").into()
                );
            }
            Some(query) if words::has_words(query) => self.search(query, by).await?,
            _ => {
                self.note_if(
                    query.is_some(),
                    "the query has no words, so these are the newest memories",
                );
                self.newest().await?
            }
        };
        if !self.notes.is_empty() {
            self.notes.dedup();
            result["note"] = json!(self.notes.join("; "));
        }
        Ok(result)
    }

    async fn newest(&mut self) -> Outcome<Json> {
        let newest = query::newest(&self.scope.db, self.offset as usize, self.limit).await?;
        self.note_if(newest.is_building, BUILDING);
        Ok(self.page(&newest.found, newest.total))
    }

    async fn search(&mut self, query: &str, by: Option<Method>) -> Outcome<Json> {
        let (indexer, scope, offset) = (self.indexer, self.scope, self.offset as usize);
        let (embedding, gaps) = tokio::join!(self.embed(query, by), indexer.catch_up(scope));
        let embedding = embedding.as_ref();
        let (by, text) = match (embedding, by) {
            (None, _) => ("words", query),
            (_, Some(Method::Meaning)) => ("meaning", ""),
            _ => ("both", query),
        };
        let (found, total) = self.find(Kind::Memory, text, embedding, offset + self.limit).await?;
        let mut result = self.page(found.get(offset..).unwrap_or_default(), total);
        result["by"] = json!(by);
        if offset == 0 {
            let (found, _) =
                self.find(Kind::File, text, embedding, self.limit.min(PASSAGES_MAX)).await?;
            result["files"] = found.iter().map(to_json).collect();
            self.note_if(
                total == 0 && found.is_empty() && indexer.embedder.is_none(),
                &format!("try other words: synonyms do not match, since {NO_MODEL}"),
            );
        }
        self.notes.extend(describe_gaps(&scope.db, gaps, embedding).await?);
        Ok(result)
    }

    async fn embed(&mut self, query: &str, by: Option<Method>) -> Option<Embedding> {
        let embedding = match (&self.indexer.embedder, by) {
            (_, Some(Method::Words)) | (None, None) => return None,
            (None, _) => Err(NO_MODEL.into()),
            (Some(embedder), _) => embedder.embed_query(query).await,
        };
        let embedding = embedding
            .map_err(|why| self.notes.push(format!("searched by words only: {why}")))
            .ok()?;
        self.notes.extend(legibility::note(&embedding.model, query, "the query"));
        legibility::is_legible(&embedding.model, query).then_some(embedding)
    }

    async fn find(
        &mut self,
        kind: Kind,
        text: &str,
        embedding: Option<&Embedding>,
        wanted: usize,
    ) -> Outcome<(Vec<Found>, u64)> {
        let results = query::find(&self.scope.db, kind, text, embedding, wanted).await?;
        self.note_if(results.is_building, BUILDING);
        if let Some(Embedding { model, .. }) = embedding.filter(|_| results.has_illegible) {
            self.notes.push(legibility::complaint(model, "some of the stored texts"));
        }
        Ok((results.found, results.total))
    }

    fn page(&self, found: &[Found], total: u64) -> Json {
        let has_more = !found.is_empty() && total > u64::from(self.offset) + found.len() as u64;
        let mut result =
            Page::of(found.iter().map(to_json)).finish("memories", self.offset, has_more);
        result["total"] = json!(total);
        result
    }

    fn note_if(&mut self, applies: bool, note: &str) {
        self.notes.extend(applies.then(|| note.to_owned()));
    }
}

async fn describe_gaps(
    db: &Client,
    gaps: Gaps,
    embedding: Option<&Embedding>,
) -> Outcome<Option<String>> {
    let mut parts = Vec::new();
    if gaps.words > 0 {
        parts.push(format!("{} passages are not indexed by words yet", gaps.words));
    }
    if let Some(Embedding { model, .. }) = embedding {
        // The latest survey may predate a rollback or another program's writes.
        let vectors = Index::Vectors(Kind::Memory, model);
        let (memories, vectors) = tokio::try_join!(Index::Basic.status(db), vectors.status(db))?;
        let [memories, vectors] = [memories, vectors].map(|it| it.map_or(0, |it| it.documents));
        let missing = memories.saturating_sub(vectors).max(gaps.vectors as u64);
        if missing > 0 {
            parts.push(format!(
                "{missing} memories or passages have no vector yet, and match only by words"
            ));
        }
    }
    let cause = gaps.problem.as_deref().unwrap_or("indexing continues in the background");
    Ok((!parts.is_empty()).then(|| format!("{}: {cause}", parts.join("; "))))
}
