//! The options that choose an embedding model.

use cairn_embeddings::{Endpoint, Source};

use crate::base::Outcome;

pub const MODEL_VARIABLE: &str = "CAIRN_EMBEDDINGS";
pub const URL_VARIABLE: &str = "CAIRN_EMBEDDINGS_URL";
pub const KEY_VARIABLE: &str = "CAIRN_EMBEDDINGS_KEY";
const DEFAULT_MODEL: &str = "sentence-transformers/all-MiniLM-L12-v2";

#[derive(Debug, clap::Args)]
pub struct EmbeddingArgs {
    /// Recall by meaning too, with a Hugging Face model, a folder, or a model of --embeddings-url.
    /// Without MODEL, downloads sentence-transformers/all-MiniLM-L12-v2 (134 MB) and runs it locally
    #[arg(long, env = MODEL_VARIABLE, value_name = "MODEL", num_args = 0..=1, default_missing_value = DEFAULT_MODEL)]
    embeddings: Option<String>,
    /// OpenAI-compatible endpoint that runs the model, such as http://127.0.0.1:11434/v1. Set
    /// CAIRN_EMBEDDINGS_KEY if it needs a key
    #[arg(long, env = URL_VARIABLE, hide_env_values = true, value_name = "URL")]
    embeddings_url: Option<String>,
}

impl EmbeddingArgs {
    pub fn source(self) -> Outcome<Option<Source>> {
        // Hosts pass unset variables as empty strings.
        let [model, url, key] =
            [self.embeddings, self.embeddings_url, std::env::var(KEY_VARIABLE).ok()]
                .map(|it| it.map(|it| it.trim().to_owned()).filter(|it| !it.is_empty()));
        Ok(Some(match (model, url) {
            (None, None) => return Ok(None),
            (None, Some(_)) => {
                return Err("name the endpoint's model with --embeddings MODEL".into());
            }
            (Some(model), None) => Source::local(&model).map_err(|why| {
                format!("--embeddings: {why}. For a service's model, add --embeddings-url")
            })?,
            (Some(model), Some(url)) => Source::Endpoint(
                Endpoint::new(&url, &model, key)
                    .map_err(|why| format!("--embeddings-url: {why}"))?,
            ),
        }))
    }
}
