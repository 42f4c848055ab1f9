//! One interface for local and remote models.

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::Outcome;
use crate::endpoint::{Endpoint, SHORT_TEXT_BYTES};
use crate::hub::HubModel;
use crate::local::LocalModel;
use crate::matrix::{dot, normalized};

/// The limit of a vector index.
const DIMENSIONS_MAX: usize = 32_768;
const MULTILINGUAL_MODEL: &str = "sentence-transformers/paraphrase-multilingual-MiniLM-L12-v2";
const UNRELATED_TEXTS: [&str; 2] = ["The invoice is due on Friday", "Owls hunt mice in the forest"];

/// Where a model comes from.
#[derive(Clone)]
pub enum Source {
    /// A folder in the layout of sentence-transformers.
    Folder(PathBuf),
    /// `owner/name` on the Hugging Face hub.
    Hub(HubModel),
    /// A service.
    Endpoint(Endpoint),
}

impl Source {
    /// Interprets `name` as a folder if there is one, and otherwise as a model on the hub.
    ///
    /// # Errors
    /// It can be neither.
    pub fn local(name: &str) -> Outcome<Source> {
        if Path::new(name).is_dir() {
            return Ok(Source::Folder(name.into()));
        }
        let neither = || format!("{name} is neither a folder nor a Hugging Face OWNER/MODEL");
        Ok(Source::Hub(HubModel::named(name).ok_or_else(neither)?))
    }
}

enum Backend {
    Local(Box<LocalModel>),
    Remote(Endpoint),
}

impl Backend {
    fn embed(&self, texts: &[&str]) -> Outcome<Vec<Vec<f32>>> {
        let vectors = match self {
            Backend::Local(model) => model.embed_all(texts),
            Backend::Remote(endpoint) => endpoint.embed(texts),
        }?;
        if vectors.iter().any(|it| it.len() > DIMENSIONS_MAX) {
            return Err("the model returned a vector that is too long".into());
        }
        vectors.into_iter().map(normalized).collect()
    }
}

/// A model that is ready for use.
pub struct Model {
    backend: Backend,
    /// Identifies the vector space, by a local model's files or a remote model's name.
    pub id: String,
    /// The length of each vector.
    pub dimensions: usize,
    /// The cosine similarity of two unrelated texts, which is far above zero for some models.
    pub baseline_similarity: f32,
}

impl Model {
    /// Loads the model, downloading it if necessary, and tries it once.
    ///
    /// # Errors
    /// The model is unreachable, corrupt or unsupported.
    pub fn open(source: &Source) -> Outcome<Model> {
        let backend = match source {
            Source::Folder(folder) => Backend::Local(LocalModel::load(folder)?.into()),
            Source::Hub(model) => Backend::Local(LocalModel::load(&model.fetch()?)?.into()),
            Source::Endpoint(endpoint) => Backend::Remote(endpoint.clone()),
        };
        let checksum = match &backend {
            Backend::Local(model) => model.checksum,
            Backend::Remote(endpoint) => crc32fast::hash(endpoint.model.as_bytes()),
        };
        let probes = backend.embed(&UNRELATED_TEXTS)?;
        let dimensions = probes[0].len();
        Ok(Model {
            backend,
            id: format!("{checksum:08x}-{dimensions}"),
            dimensions,
            baseline_similarity: dot(&probes[0], &probes[1]).max(0.0),
        })
    }

    /// Returns a unit vector for each text. A text beyond the model's input limit gets the mean of
    /// its parts.
    ///
    /// # Errors
    /// The endpoint failed, or the model returned an invalid vector.
    pub fn embed(&self, texts: &[&str]) -> Outcome<Vec<Vec<f32>>> {
        let vectors = self.backend.embed(texts)?;
        if vectors.iter().any(|it| it.len() != self.dimensions) {
            return Err("the model's vectors have changed their length: restart to use them".into());
        }
        Ok(vectors)
    }

    /// Whether the model surely takes `text` in one part.
    pub fn fits(&self, text: &str) -> bool {
        match &self.backend {
            Backend::Local(model) => model.fits(text),
            Backend::Remote(_) => text.len() <= SHORT_TEXT_BYTES,
        }
    }

    /// Returns the share of `text`, from 0 to 1, that is missing from the model's vocabulary. An
    /// endpoint is assumed to read everything.
    pub fn unread_share(&self, text: &str) -> f64 {
        match &self.backend {
            Backend::Local(model) => model.tokenizer.unread_share(text),
            Backend::Remote(_) => 0.0,
        }
    }

    /// Returns the options that select a model with a larger vocabulary.
    pub fn alternative(&self) -> String {
        match &self.backend {
            Backend::Local(model) if !model.tokenizer.is_multilingual() => {
                format!("--embeddings {MULTILINGUAL_MODEL}")
            }
            _ => "--embeddings text-embedding-3-small with --embeddings-url".to_owned(),
        }
    }

    /// Returns how much longer the endpoint has asked to be left alone.
    pub fn pause(&self) -> Duration {
        match &self.backend {
            Backend::Local(_) => Duration::ZERO,
            Backend::Remote(endpoint) => endpoint.throttle.remaining(),
        }
    }
}
