//! Memories, each stored as a hash under a random id. They are immutable, so they never conflict in
//! a merge.

use cairn_client::{Client, Cmd};

use super::search::documents::{Document, Kind};
use super::search::embedder::Embedding;
use super::search::index::Index;
use super::search::indexer::{Indexer, Scope};
use super::search::query::{self, Found};
use super::search::words;
use crate::base::json::{Json, json, time_to_json};
use crate::base::{Outcome, random_id};

pub const KEY_PREFIX: &str = Kind::Memory.key_prefix();
pub const TEXT_BYTES_MAX: usize = 8 << 10;
const DUPLICATE_CANDIDATES: usize = 5;
/// The share of words that near duplicates have in common.
const DUPLICATE_OVERLAP_MIN: f64 = 0.75;
/// The similarity of near duplicates, on a scale from unrelated (0) to identical (1).
const DUPLICATE_SIMILARITY_MIN: f64 = 0.8;

pub async fn remember(indexer: &Indexer, scope: &Scope, text: String) -> Outcome<Json> {
    if text.trim().is_empty() || text.len() > TEXT_BYTES_MAX {
        return Err(format!(
            "a memory has 1 to {TEXT_BYTES_MAX} bytes: keep a longer text in a file"
        )
        .into());
    }
    let db = &scope.db;
    Index::Basic.ensure(db).await?;
    let (name, now_us) = (random_id()?, jiff::Timestamp::now().as_microsecond());
    let (kind, words) = (Kind::Memory, words::indexed(&text));
    let cmd = Cmd::new("HSET").arg(kind.key(&name));
    db.call::<u64>(cmd.args(["text", &text, "words", &words, "made_us"]).int(now_us)).await?;

    // The memory is stored, so nothing below may fail the call.
    let memory = Document { kind, name, text, words, made_us: Some(now_us) };
    let embedding = indexer.index(scope, &memory, None).await;
    let mut result = json!({"id": memory.name});
    let mut notes = Vec::from_iter(indexer.legibility_note(&memory.text, "this text").await);
    if let Ok(Some(other)) = near_duplicate(db, &memory, embedding.as_ref()).await {
        result["near_duplicate"] = to_json(&other);
        notes.push("both are stored: if one repeats or corrects the other, delete one".into());
    }
    if !notes.is_empty() {
        result["note"] = json!(notes.join("; "));
    }
    Ok(result)
}

async fn near_duplicate(
    db: &Client,
    memory: &Document,
    embedding: Option<&Embedding>,
) -> Outcome<Option<Found>> {
    let Document { kind, name, text, .. } = memory;
    // Two texts may differ in just the words that the model cannot read.
    let is_read = |text: &str| embedding.is_some_and(|it| it.model.unread_share(text) == 0.0);
    let embedding = embedding.filter(|_| is_read(text));
    let found = query::find(db, *kind, text, embedding, DUPLICATE_CANDIDATES).await?.found;
    let baseline = embedding.map_or(0.0, |it| f64::from(it.model.baseline_similarity));
    let similarity_min = baseline + (1.0 - baseline) * DUPLICATE_SIMILARITY_MIN;
    Ok(found.into_iter().filter(|it| it.document.name != *name).find(|it| {
        it.similarity.is_some_and(|it| it >= similarity_min) && is_read(&it.document.text)
            || words::overlap(text, &it.document.text) >= DUPLICATE_OVERLAP_MIN
    }))
}

/// Describes a memory or a file's passage to the agent.
pub fn to_json(found: &Found) -> Json {
    let Document { kind, name, text, made_us, .. } = &found.document;
    let mut result = match kind {
        Kind::Memory => {
            json!({"id": name, "made": time_to_json(&json!(made_us.map(|it| it / 1000)))})
        }
        Kind::File => json!({"path": name, "offset": found.offset}),
    };
    result["text"] = json!(text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
    if let Some(similarity) = found.similarity {
        result["similarity"] = json!((similarity * 100.0).round() / 100.0);
    }
    result
}
