//! Decides when entries are written: during a write if that is quick, otherwise in the background.
//!
//! Passes run on request rather than on a timer, which would keep a database's TTL from expiring.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use cairn_client::Client;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use super::documents::Document;
use super::embedder::{Embedder, Embedding, back_off};
use super::index::{self, Index, WORDS};
use super::legibility;
pub use super::reconcile::Gaps;
use super::reconcile::Pass;
use crate::base::Outcome;
use crate::history;

/// A write embeds up to this many passages itself.
const INLINE_PASSAGES_MAX: usize = 4;
/// A database within both limits is so quick to survey that a search waits for it.
const SMALL_KEYS_MAX: u64 = 500;
const SMALL_BYTES_MAX: u64 = 2 << 20;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);
/// After surveying a larger database, sleep this multiple of the time that it took.
const SLEEP_FACTOR: u32 = 20;
/// How long a larger database counts as unchanged while its size is the same.
const SURVEY_LIFETIME: Duration = Duration::from_secs(300);
const WORKER_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Retries without a request, while both the model and the database seem to work.
const RETRIES_MAX: u32 = 6;
/// Beyond this, each branch would repeat the backfill of the main state and then merge it back.
const BRANCH_BACKLOG_MAX: usize = 1000;

#[derive(Clone, Copy, PartialEq)]
struct Size {
    keys: u64,
    bytes: u64,
}

impl Size {
    async fn of(db: &Client) -> Outcome<Size> {
        let info = history::info(db).await?;
        let [keys, bytes] = ["keys", "bytes"].map(|it| info[it].as_u64().unwrap_or(0));
        Ok(Size { keys, bytes })
    }

    fn is_small(self) -> bool {
        self.keys <= SMALL_KEYS_MAX && self.bytes <= SMALL_BYTES_MAX
    }
}

#[derive(Default)]
struct Progress {
    /// The number of the latest request, and of the latest one whose pass has ended.
    requested: u64,
    served: u64,
    gaps: Gaps,
}

/// The main state or a branch.
#[derive(Clone)]
pub struct Scope {
    pub db: Client,
    pub branch: Option<String>,
}

pub struct Indexer {
    pub embedder: Option<Arc<Embedder>>,
    /// The background worker of each scope that was used recently.
    workers: Mutex<HashMap<Option<String>, watch::Sender<Progress>>>,
}

impl Indexer {
    pub fn new(embedder: Option<Embedder>) -> Indexer {
        Indexer { embedder: embedder.map(Arc::new), workers: Mutex::default() }
    }

    /// Indexes a document that was just written over `old`. Leaves to the background whatever is
    /// slow or fails. Returns the document's embedding if it has one new passage.
    pub async fn index(
        &self,
        scope: &Scope,
        new: &Document,
        old: Option<&Document>,
    ) -> Option<Embedding> {
        let outcome = self.index_inline(&scope.db, new, old).await;
        if outcome.is_err() || old.is_some() {
            self.request_pass(scope).await;
        }
        outcome.ok().flatten()
    }

    async fn index_inline(
        &self,
        db: &Client,
        new: &Document,
        old: Option<&Document>,
    ) -> Outcome<Option<Embedding>> {
        let added = |space: &str| {
            let known = old.iter().flat_map(|it| index::inputs(it, space));
            let known: HashSet<_> = known.map(|it| it.digest).collect();
            let mut inputs = index::inputs(new, space);
            inputs.retain(|it| !known.contains(&it.digest));
            inputs
        };
        Index::Words(new.kind).add_words(db, &added(WORDS)).await?;
        let Some(embedder) = &self.embedder else { return Ok(None) };
        let model = embedder.model().await?;
        let inputs = added(&model.id);
        let mut vectors = match inputs.len() {
            0 => return Ok(None),
            1..=INLINE_PASSAGES_MAX => embedder.embed(&model, index::texts(&inputs)).await?,
            _ => return Err("too many passages to embed now".into()),
        };
        Index::Vectors(new.kind, &model).add_vectors(db, &inputs, &vectors).await?;
        Ok(vectors.pop().filter(|_| vectors.is_empty()).map(|vector| Embedding { model, vector }))
    }

    /// Says that the model cannot read some of a text, if that is so. `what` describes the text.
    pub async fn legibility_note(&self, text: &str, what: &str) -> Option<String> {
        legibility::note(&*self.embedder.as_ref()?.model().await.ok()?, text, what)
    }

    pub async fn request_pass(&self, scope: &Scope) {
        self.enqueue(scope).await;
    }

    /// Requests a pass, waits for it if it should be quick, and returns the known gaps.
    pub async fn catch_up(&self, scope: &Scope) -> Gaps {
        let is_small = Size::of(&scope.db).await.is_ok_and(Size::is_small);
        let mut progress = self.enqueue(scope).await;
        let request = progress.borrow().requested;
        if is_small {
            let _ = timeout(CATCH_UP_TIMEOUT, progress.wait_for(|it| it.served >= request)).await;
        }
        progress.borrow().gaps.clone()
    }

    async fn enqueue(&self, scope: &Scope) -> watch::Receiver<Progress> {
        let mut workers = self.workers.lock().await;
        workers.retain(|_, it| !it.is_closed());
        let progress = workers.entry(scope.branch.clone()).or_insert_with(|| {
            let (progress, requests) = watch::channel(Progress::default());
            let (scope, embedder) = (scope.clone(), self.embedder.clone());
            let worker = Worker { scope, embedder, progress: progress.clone(), complete: None };
            tokio::spawn(worker.run(requests));
            progress
        });
        progress.send_modify(|it| it.requested += 1);
        progress.subscribe()
    }
}

struct Worker {
    scope: Scope,
    embedder: Option<Arc<Embedder>>,
    progress: watch::Sender<Progress>,
    /// The size and time at which a survey last found nothing missing.
    complete: Option<(Size, Instant)>,
}

impl Worker {
    async fn run(mut self, mut requests: watch::Receiver<Progress>) {
        let mut failures = 0;
        loop {
            let request = requests.borrow().requested;
            let missing_before = requests.borrow().gaps.vectors;
            let pause = self.reconcile().await;
            self.progress.send_modify(|it| {
                it.served = request;
                if let Err(why) = &pause {
                    it.gaps.problem = Some(why.to_string());
                }
            });
            failures = match &requests.borrow().gaps {
                Gaps { problem: None, .. } => 0,
                // A rate limit interrupts a backfill any number of times.
                Gaps { vectors, .. } if *vectors < missing_before => 1,
                _ => failures + 1,
            };
            if let Ok(Some(pause)) = pause {
                sleep(pause).await;
            }
            let should_retry = (1..=RETRIES_MAX).contains(&failures);
            tokio::select! {
                _ = requests.wait_for(|it| it.requested > request) => failures = 0,
                () = self.await_retry(failures), if should_retry => {}
                () = sleep(WORKER_IDLE_TIMEOUT), if !should_retry => return,
            }
        }
    }

    /// Backs off until the model works, without touching the database.
    async fn await_retry(&self, failures: u32) {
        if let Some(embedder) = self.embedder.as_ref().filter(|_| failures == 1)
            && let pause = embedder.pause().await
            && !pause.is_zero()
        {
            // A probe could use up the only request that the endpoint allows.
            return sleep(pause).await;
        }
        for failures in failures.. {
            back_off(failures).await;
            match &self.embedder {
                Some(embedder) if embedder.probe().await.is_err() => {}
                _ => return,
            }
        }
    }

    /// Runs passes while they make progress. Returns how long to sleep afterwards.
    async fn reconcile(&mut self) -> Outcome<Option<Duration>> {
        let mut missing_before = usize::MAX;
        loop {
            let size = Size::of(&self.scope.db).await?;
            let is_current = |it: (Size, Instant)| it.0 == size && it.1.elapsed() < SURVEY_LIFETIME;
            if !size.is_small() && self.complete.is_some_and(is_current) {
                self.publish(&Gaps::default());
                return Ok(None);
            }
            let model = match &self.embedder {
                Some(embedder) => embedder.model().await.map(Some).map_err(|it| it.to_string()),
                None => Ok(None),
            };
            let started = Instant::now();
            let mut pass = Pass::new(&self.scope.db, model.clone().unwrap_or_default());
            pass.survey().await?;
            let pause = (!size.is_small()).then(|| started.elapsed() * SLEEP_FACTOR);
            let missing = pass.gaps.vectors;
            pass.gaps.problem =
                pass.gaps.problem.or(model.err()).or(self.refusal(missing, missing_before));
            self.publish(&pass.gaps);
            let is_healthy = pass.gaps.problem.is_none();
            self.complete = (is_healthy && missing == 0).then_some((size, started));
            let Some(embedder) = self.embedder.as_ref().filter(|_| is_healthy && missing > 0)
            else {
                return Ok(pause);
            };
            pass.gaps.problem = pass.embed(embedder).await.err().map(|it| it.to_string());
            self.publish(&pass.gaps);
            if pass.gaps.vectors == missing {
                return Ok(pause);
            }
            missing_before = missing;
        }
    }

    /// Returns a reason not to embed the missing passages.
    fn refusal(&self, missing: usize, missing_before: usize) -> Option<String> {
        if self.scope.branch.is_some() && missing > BRANCH_BACKLOG_MAX {
            return Some("so many are embedded only in the main state".to_owned());
        }
        // Eviction could otherwise keep this going forever.
        (missing >= missing_before).then(|| "indexing is not keeping up".to_owned())
    }

    fn publish(&self, gaps: &Gaps) {
        self.progress.send_modify(|it| it.gaps = gaps.clone());
    }
}
