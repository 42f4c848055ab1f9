//! Runs the embedding model beside the tool calls, and bounds how long they wait for it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use cairn_embeddings::{Model, Source};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::words;
use crate::base::Outcome;
use crate::mcp::log::log;

const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(500);
const BACKOFF_MAX: Duration = Duration::from_secs(30);
const TOO_SLOW: &str = "the embedding model does not answer in time";

/// The result of the latest attempt to open the model. `None` during the first.
type Opened = Option<Result<Arc<Model>, String>>;

pub struct Embedding {
    pub model: Arc<Model>,
    pub vector: Vec<f32>,
}

pub struct Embedder {
    opened: watch::Receiver<Opened>,
    started: Instant,
    /// Requests that have timed out but still run. While there are any, calls fail immediately.
    overdue: Arc<AtomicUsize>,
}

impl Embedder {
    /// Opens the model in the background, retrying until that succeeds.
    pub fn start(source: Source) -> Embedder {
        let (sender, opened) = watch::channel(None);
        tokio::spawn(open(source, sender));
        Embedder { opened, started: Instant::now(), overdue: Arc::default() }
    }

    /// Returns the model. Waits for it only just after the start, so a download delays few calls.
    pub async fn model(&self) -> Outcome<Arc<Model>> {
        let mut opened = self.opened.clone();
        let _ = timeout_at(self.started + CALL_TIMEOUT, opened.wait_for(Option::is_some)).await;
        Ok(self.opened.borrow().clone().ok_or("the embedding model is still loading")??)
    }

    /// Embeds texts for a tool call that is waiting.
    pub async fn embed(&self, model: &Arc<Model>, texts: Vec<String>) -> Outcome<Vec<Vec<f32>>> {
        if self.overdue.load(Ordering::Relaxed) > 0 {
            return Err(TOO_SLOW.into());
        }
        let mut request = Box::pin(embed_without_timeout(model.clone(), texts));
        if let Ok(vectors) = timeout(CALL_TIMEOUT, &mut request).await {
            return vectors;
        }
        let overdue = self.overdue.clone();
        overdue.fetch_add(1, Ordering::Relaxed);
        tokio::spawn(async move {
            let _ = request.await;
            overdue.fetch_sub(1, Ordering::Relaxed);
        });
        Err(TOO_SLOW.into())
    }

    /// Returns the sum of the vectors of `query` and of its keywords. Alone, a question also
    /// resembles texts that share only its phrasing.
    pub async fn embed_query(&self, query: &str) -> Outcome<Embedding> {
        let model = self.model().await?;
        let texts = [query.to_owned()].into_iter().chain(words::keywords(query)).collect();
        let vectors = self.embed(&model, texts).await?;
        let vector =
            (0..model.dimensions).map(|at| vectors.iter().map(|it| it[at]).sum()).collect();
        Ok(Embedding { model, vector })
    }

    /// Returns how much longer the endpoint has asked to be left alone.
    pub async fn pause(&self) -> Duration {
        self.model().await.map_or(Duration::ZERO, |model| model.pause())
    }

    /// Checks that the model answers, which tells an outage from a text that it rejects.
    pub async fn probe(&self) -> Outcome {
        self.embed_query("ping").await.map(drop)
    }
}

pub async fn embed_without_timeout(
    model: Arc<Model>,
    texts: Vec<String>,
) -> Outcome<Vec<Vec<f32>>> {
    spawn_blocking(move || model.embed(&Vec::from_iter(texts.iter().map(String::as_str)))).await?
}

/// Sleeps exponentially longer after each consecutive failure.
pub async fn back_off(failures: u32) {
    sleep(BACKOFF_MIN.saturating_mul(2_u32.saturating_pow(failures)).min(BACKOFF_MAX)).await;
}

async fn open(source: Source, sender: watch::Sender<Opened>) {
    for failures in 0.. {
        let source = source.clone();
        let opened = spawn_blocking(move || Model::open(&source)).await;
        match opened.unwrap_or_else(|panic| Err(panic.into())) {
            Ok(model) => {
                log(&format!("the embedding model is ready, with the id {}", model.id));
                sender.send_replace(Some(Ok(model.into())));
                return;
            }
            Err(why) => {
                if sender.send_replace(Some(Err(why.to_string()))).is_none() {
                    log(&format!("searching by words until the embedding model works: {why}"));
                }
            }
        }
        back_off(failures).await;
    }
}
