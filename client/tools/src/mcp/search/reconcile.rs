//! One pass over a database, which adds missing entries and deletes stale and duplicate ones.
//!
//! A pass keeps no state in the database, so it repairs whatever a crash, a merge, a rollback or
//! another program has left. Concurrent passes at worst add duplicates.

use std::collections::HashMap;
use std::sync::Arc;

use cairn_client::{Client, Cmd};
use cairn_embeddings::Model;

use super::documents::{self, Document, Kind};
use super::embedder::{Embedder, embed_without_timeout};
use super::index::{self, EntryKey, Index, Input, WORDS};
use crate::base::{Outcome, scan_keys};
use crate::history;

const DOCUMENTS_PER_READ: usize = 64;
const TEXTS_PER_REQUEST: usize = 16;
/// A pass embeds this many passages plus a tenth of the document count. The next pass then skips
/// what other processes have done meanwhile.
const BACKLOG_BASE: usize = 256;
/// The share of a memory limit above which a pass adds nothing, so that it displaces no data.
const USAGE_MAX: f64 = 0.9;

/// The keys of each document's entries. The random order keeps processes from doing the same work.
type Inventory = HashMap<String, Vec<String>>;

/// The data that is not indexed yet.
#[derive(Clone, Default)]
pub struct Gaps {
    /// Passages without a full-text entry.
    pub words: usize,
    /// Passages without a vector.
    pub vectors: usize,
    /// Why indexing has stopped.
    pub problem: Option<String>,
}

pub struct Pass<'a> {
    db: &'a Client,
    model: Option<Arc<Model>>,
    /// The passages to embed, for each kind.
    backlog: [Vec<Input>; 2],
    pub gaps: Gaps,
}

impl<'a> Pass<'a> {
    pub fn new(db: &'a Client, model: Option<Arc<Model>>) -> Pass<'a> {
        Pass { db, model, backlog: Default::default(), gaps: Gaps::default() }
    }

    /// Does everything except embedding. Continues after a refused write, to count the gaps.
    pub async fn survey(&mut self) -> Outcome {
        for (kind, inventory) in Kind::ALL.into_iter().zip(inventories(self.db).await?) {
            let backlog_max = BACKLOG_BASE + inventory.len() / 10;
            if !inventory.is_empty()
                && let Err(why) = self.ensure_indexes(kind).await
            {
                self.gaps.problem = Some(why.to_string());
            }
            let mut rest = inventory.into_iter();
            while rest.len() > 0 {
                self.survey_batch(kind, rest.by_ref().take(DOCUMENTS_PER_READ).collect()).await?;
                self.backlog[kind as usize].truncate(backlog_max);
            }
        }
        Ok(())
    }

    async fn ensure_indexes(&self, kind: Kind) -> Outcome {
        let vectors = self.model.as_deref().map(|model| Index::Vectors(kind, model));
        for index in [Index::Basic, Index::Words(kind)].into_iter().chain(vectors) {
            if index.kind() == kind && index.status(self.db).await?.is_none() {
                check_headroom(self.db).await?;
                index.ensure(self.db).await?;
            }
        }
        Ok(())
    }

    async fn survey_batch(&mut self, kind: Kind, batch: Vec<(String, Vec<String>)>) -> Outcome {
        // Documents are read after their entries were listed, so a new entry never looks stale.
        let names: Vec<_> = batch.iter().map(|it| it.0.as_str()).collect();
        let documents = documents::load(self.db, kind, &names).await?;
        let (mut stale, mut unindexed) = (Vec::new(), Vec::new());
        for (document, (_, keys)) in documents.into_iter().zip(batch) {
            let Some(document) = document else {
                stale.extend(keys);
                continue;
            };
            let model = self.model.as_deref();
            let [words, vectors] = missing_entries(&document, keys, model, &mut stale);
            unindexed.extend(words);
            self.gaps.vectors += vectors.len();
            self.backlog[kind as usize].extend(vectors);
        }
        if !stale.is_empty() {
            // A read-only user cannot delete them, and searches skip them anyway.
            let _ = self.db.del(stale).await;
        }
        for inputs in unindexed.chunks(DOCUMENTS_PER_READ) {
            if self.gaps.problem.is_none() {
                self.gaps.problem =
                    self.add_words(kind, inputs).await.err().map(|it| it.to_string());
            }
            self.gaps.words += if self.gaps.problem.is_some() { inputs.len() } else { 0 };
        }
        Ok(())
    }

    async fn add_words(&self, kind: Kind, inputs: &[Input]) -> Outcome {
        check_headroom(self.db).await?;
        Index::Words(kind).add_words(self.db, inputs).await
    }

    /// Embeds the backlog of the survey.
    pub async fn embed(&mut self, embedder: &Embedder) -> Outcome {
        let Some(model) = &self.model else { return Ok(()) };
        // This deletes nothing, but stops a read-only user before it pays for embeddings.
        self.db.del([index::KEY_PREFIX]).await?;
        let mut outcome = Ok(());
        for (kind, backlog) in Kind::ALL.into_iter().zip(&self.backlog) {
            let mut batches: Vec<_> = backlog.chunks(TEXTS_PER_REQUEST).collect();
            while let Some(batch) = batches.pop() {
                check_headroom(self.db).await?;
                match embed_without_timeout(model.clone(), index::texts(batch)).await {
                    Ok(vectors) => {
                        // Writing would bring back a database that was deleted meanwhile.
                        let keys: Vec<_> = batch.iter().map(|it| kind.key(&it.name)).collect();
                        if self.db.exists(keys).await? == 0 {
                            return Err("documents were deleted during indexing".into());
                        }
                        Index::Vectors(kind, model).add_vectors(self.db, batch, &vectors).await?;
                        self.gaps.vectors -= batch.len();
                    }
                    Err(why) if embedder.probe().await.is_err() => return Err(why),
                    // A text that the model rejects must not hold up the others.
                    Err(why) if batch.len() == 1 => outcome = Err(why),
                    Err(_) => batches.extend(batch.chunks(1)),
                }
            }
        }
        outcome
    }
}

async fn inventories(db: &Client) -> Outcome<[Inventory; 2]> {
    let mut all: [Inventory; 2] = Default::default();
    let note = |key: &str| {
        if let Some(EntryKey { kind, name, .. }) = EntryKey::parse(key) {
            all[kind as usize].entry(name.to_owned()).or_default().push(key.to_owned());
        }
        for kind in Kind::ALL {
            if let Some(name) = key.strip_prefix(kind.key_prefix()) {
                all[kind as usize].entry(name.to_owned()).or_default();
            }
        }
    };
    scan_keys(db, "mcp:", None, note).await?;
    Ok(all)
}

/// Returns the passages that lack words and those that lack a vector of `model`. Adds the needless
/// entries of all models to `stale`.
fn missing_entries(
    document: &Document,
    mut keys: Vec<String>,
    model: Option<&Model>,
    stale: &mut Vec<String>,
) -> [Vec<Input>; 2] {
    // All processes must keep the same one of two duplicates. A scan may also repeat a key.
    keys.sort();
    keys.dedup();
    let mut missing = HashMap::new();
    for key in &keys {
        let Some(EntryKey { space, is_whole, digest, .. }) = EntryKey::parse(key) else { continue };
        let inputs = missing.entry(space).or_insert_with(|| index::inputs(document, space));
        let is_cut = |text| !is_whole && model.is_some_and(|it| it.id == space && !it.fits(text));
        match inputs.iter().position(|it| it.digest == digest && !is_cut(&it.text)) {
            Some(at) => drop(inputs.swap_remove(at)),
            None => stale.push(key.clone()),
        }
    }
    let mut take = |space| missing.remove(space).unwrap_or_else(|| index::inputs(document, space));
    [take(WORDS), model.map(|it| take(&it.id)).unwrap_or_default()]
}

async fn check_headroom(db: &Client) -> Outcome {
    let is_full = |used: Option<f64>, limit: Option<f64>| {
        used.zip(limit).is_some_and(|(used, limit)| limit > 0.0 && used > limit * USAGE_MAX)
    };
    let family = history::info(db).await?;
    if is_full(family["family_bytes"].as_f64(), family["maxmemory"].as_f64()) {
        return Err("the database is nearly full".into());
    }
    // The user may lack the permission for INFO.
    let node: String = db.call(Cmd::new("INFO").arg("memory")).await.unwrap_or_default();
    let field = |name| node.lines().find_map(|line| line.strip_prefix(name)?.parse().ok());
    if is_full(field("used_memory:"), field("maxmemory:")) {
        return Err("the server is nearly full".into());
    }
    Ok(())
}
