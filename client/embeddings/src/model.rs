//! One interface for local and remote models.

use std::path::PathBuf;

use crate::endpoint::Endpoint;
use crate::local::LocalModel;
use crate::matrix::dot;
use crate::{Outcome, hub};

/// The limit of a vector index.
const DIMENSIONS_MAX: usize = 32_768;
const UNRELATED_TEXTS: [&str; 2] = ["The invoice is due on Friday", "Owls hunt mice in the forest"];

/// Where a model comes from.
#[derive(Clone)]
pub enum Source {
    /// A folder in the layout of sentence-transformers.
    Folder(PathBuf),
    /// `owner/name` on the Hugging Face hub.
    Hub(String),
    /// A service.
    Endpoint(Endpoint),
}

impl Source {
    /// Interprets `name` as a folder if there is one, and otherwise as a model on the hub.
    ///
    /// # Errors
    /// It can be neither.
    pub fn local(name: &str) -> Outcome<Source> {
        match PathBuf::from(name) {
            folder if folder.is_dir() => Ok(Source::Folder(folder)),
            _ if hub::is_model_name(name) => Ok(Source::Hub(name.to_owned())),
            _ => Err(format!("{name} is neither a folder nor a Hugging Face OWNER/MODEL").into()),
        }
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
        };
        vectors?.into_iter().map(normalized).collect()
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
            Source::Hub(name) => Backend::Local(LocalModel::load(&hub::fetch(name)?)?.into()),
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

    /// Returns a unit vector for each text. Text beyond the model's input limit is ignored.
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
}

fn normalized(vector: Vec<f32>) -> Outcome<Vec<f32>> {
    let norm = dot(&vector, &vector).sqrt();
    if !norm.is_normal() || vector.len() > DIMENSIONS_MAX {
        return Err("the model returned a vector that is zero, not finite or too long".into());
    }
    Ok(vector.into_iter().map(|it| it / norm).collect())
}
