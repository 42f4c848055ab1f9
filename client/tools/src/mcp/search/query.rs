//! Searches the indexes, and resolves hits to the current documents.

use cairn_client::{Client, Cmd, Error, Value};
use cairn_embeddings::Model;

use super::documents::{self, Document, Kind};
use super::embedder::Embedding;
use super::index::{EntryKey, Index, Status, encode_vector};
use super::ranking::{self, FUSED_MATCHES, Hit, RARE_NAME_MATCHES_MAX, Scores};
use super::{legibility, passages, words};
use crate::base::json::{Json, items, reply_to_json};

/// How many terms of a query are also searched alone, to weigh them.
const WEIGHED_TERMS_MAX: usize = 12;
const NEIGHBORS: usize = 50;
/// Texts with a lower cosine similarity are unrelated.
const SIMILARITY_MIN: f64 = 0.1;

/// The result of searching one index.
#[derive(Default)]
struct Candidates {
    scores: Scores,
    /// The number of matches, if not all were fetched.
    total: Option<u64>,
    is_building: bool,
}

pub struct Results {
    pub found: Vec<Found>,
    /// A lower bound if vectors were searched too.
    pub total: u64,
    pub is_building: bool,
    /// Whether the model could not read one of the hits.
    pub has_illegible: bool,
}

/// A memory, or a file whose `text` is only the passage at `offset`.
pub struct Found {
    pub document: Document,
    pub offset: usize,
    pub similarity: Option<f64>,
}

/// Returns the best `wanted` results for the words of `text` and for `embedding`.
pub async fn find(
    db: &Client,
    kind: Kind,
    text: &str,
    embedding: Option<&Embedding>,
    wanted: usize,
) -> Result<Results, Error> {
    let (matches, neighbors) = tokio::try_join!(
        by_words(db, kind, text, wanted, embedding.is_some()),
        by_meaning(db, kind, embedding)
    )?;
    resolve(db, kind, &matches, &neighbors, embedding.map(|it| &*it.model), wanted).await
}

async fn by_words(
    db: &Client,
    kind: Kind,
    text: &str,
    wanted: usize,
    for_fusion: bool,
) -> Result<Candidates, Error> {
    let terms = words::query_terms(text);
    let mut index = Index::Words(kind);
    let mut status = index.status(db).await?;
    if kind == Kind::Memory && status.as_ref().is_none_or(|it| it.is_building) {
        index = Index::Basic;
        status = index.status(db).await?;
    }
    let Some(status) = status.filter(|_| !terms.is_empty()) else {
        return Ok(Candidates::default());
    };
    let scored =
        |query: &str, limit| command(index, query, 0, limit).args(["NOCONTENT", "WITHSCORES"]);
    let read = |reply: &Value| candidates(reply, &status, |row| row["score"].as_f64());
    let texts: Vec<_> = terms.iter().map(|it| it.text.as_str()).collect();
    // A memory from an older release can match twice: by itself and by its entry.
    let mut found = read(&db.call(scored(&texts.join("|"), wanted * 2 + FUSED_MATCHES)).await?);
    if for_fusion && !found.scores.is_empty() {
        let searches = texts
            .iter()
            .take(WEIGHED_TERMS_MAX)
            .map(|it| scored(it, RARE_NAME_MATCHES_MAX * 2 + 1));
        let replies: Vec<Value> =
            searches.fold(db.pipeline(), |all, it| all.cmd(it)).query().await?;
        let per_term: Vec<_> = replies.iter().map(|it| read(it).scores).collect();
        found.scores = ranking::coverage(found.scores, &terms, &per_term, status.documents);
    }
    Ok(found)
}

async fn by_meaning(
    db: &Client,
    kind: Kind,
    query: Option<&Embedding>,
) -> Result<Candidates, Error> {
    let Some(Embedding { model, vector }) = query else { return Ok(Candidates::default()) };
    let index = Index::Vectors(kind, model);
    let cmd = command(index, &format!("*=>[KNN {NEIGHBORS} @vector $v AS distance]"), 0, NEIGHBORS);
    let cmd = cmd.args(["RETURN", "1", "distance", "PARAMS", "2", "v"]).arg(encode_vector(vector));
    let similarity = |row: &Json| {
        let distance: f64 = row["extra_attributes"]["distance"].as_str()?.parse().ok()?;
        Some(1.0 - distance).filter(|it| *it >= SIMILARITY_MIN)
    };
    search(db, index, cmd, similarity).await
}

/// Lists memories, newest first.
pub async fn newest(db: &Client, offset: usize, limit: usize) -> Result<Results, Error> {
    let cmd =
        command(Index::Basic, "*", offset, limit).args(["NOCONTENT", "SORTBY", "made_us", "DESC"]);
    let page = search(db, Index::Basic, cmd, |_| Some(0.0)).await?;
    resolve(db, Kind::Memory, &page, &Candidates::default(), None, limit).await
}

fn command(index: Index<'_>, query: &str, offset: usize, limit: usize) -> Cmd {
    let cmd = Cmd::new("FT.SEARCH").arg(index.name()).args([query, "DIALECT", "2", "LIMIT"]);
    cmd.uint(offset as u64).uint(limit as u64)
}

async fn search(
    db: &Client,
    index: Index<'_>,
    cmd: Cmd,
    score: fn(&Json) -> Option<f64>,
) -> Result<Candidates, Error> {
    let Some(status) = index.status(db).await? else { return Ok(Candidates::default()) };
    Ok(candidates(&db.call(cmd).await?, &status, score))
}

fn candidates(reply: &Value, status: &Status, score: fn(&Json) -> Option<f64>) -> Candidates {
    let reply = reply_to_json(reply);
    let (rows, mut scores) = (items(&reply["results"]), Scores::new());
    for (hit, score) in rows.iter().filter_map(|row| hit(row["id"].as_str()?).zip(score(row))) {
        scores.entry(hit).or_insert(score);
    }
    let total = reply["total_results"].as_u64().filter(|it| *it > rows.len() as u64);
    Candidates { scores, total, is_building: status.is_building }
}

fn hit(key: &str) -> Option<Hit> {
    let (name, digest) = match EntryKey::parse(key) {
        Some(entry) => (entry.name, if entry.kind == Kind::File { entry.digest } else { "" }),
        None => (key.strip_prefix(Kind::Memory.key_prefix())?, ""),
    };
    Some(Hit { name: name.to_owned(), digest: digest.to_owned() })
}

/// Returns the best `wanted` hits that still exist.
async fn resolve(
    db: &Client,
    kind: Kind,
    matches: &Candidates,
    neighbors: &Candidates,
    model: Option<&Model>,
    wanted: usize,
) -> Result<Results, Error> {
    let hits = ranking::fuse(&matches.scores, &neighbors.scores);
    let (mut found, mut rest, mut has_illegible) = (Vec::new(), &hits[..], false);
    while found.len() < wanted && !rest.is_empty() {
        let (batch, others) = rest.split_at(rest.len().min(wanted - found.len()));
        let names: Vec<_> = batch.iter().map(|it| it.name.as_str()).collect();
        for (document, hit) in documents::load(db, kind, &names).await?.into_iter().zip(batch) {
            let Some((document, offset)) = document.and_then(|it| locate(it, hit)) else {
                continue;
            };
            let is_legible = model.is_none_or(|it| legibility::is_legible(it, &document.text));
            has_illegible |= !is_legible;
            if is_legible || matches.scores.contains_key(hit) {
                let similarity = neighbors.scores.get(hit).copied().filter(|_| is_legible);
                found.push(Found { document, offset, similarity });
            }
        }
        rest = others;
    }
    let total = matches.total.unwrap_or(0).max((found.len() + rest.len()) as u64);
    let is_building = matches.is_building || neighbors.is_building;
    Ok(Results { found, total, is_building, has_illegible })
}

fn locate(document: Document, hit: &Hit) -> Option<(Document, usize)> {
    if document.kind == Kind::Memory {
        return Some((document, 0));
    }
    let passage =
        passages::split(&document.text).into_iter().find(|it| it.digest() == hit.digest)?;
    Some((Document::file(&hit.name, passage.text.to_owned()), passage.offset))
}
