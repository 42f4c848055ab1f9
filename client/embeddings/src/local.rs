//! A sentence-transformers model in a folder: tokenizer, encoder and pooling.

use std::io::ErrorKind;
use std::path::Path;
use std::{fs, thread};

use serde_json::Value as Json;

use crate::Outcome;
use crate::bert::{self, Bert};
use crate::matrix::add;
use crate::tokenizer::Tokenizer;
use crate::weights::Weights;

pub const CONFIG: &str = "config.json";
pub const TOKENIZER: &str = "tokenizer.json";
pub const WEIGHTS: &str = "model.safetensors";
const MODULES: &str = "modules.json";
const POOLING: &str = "1_Pooling/config.json";
const LIMITS: &str = "sentence_bert_config.json";
pub const OPTIONAL_FILES: [&str; 3] = [MODULES, POOLING, LIMITS];
/// Attention takes time and memory quadratic in this.
const TOKENS_MAX: u64 = 512;

pub struct LocalModel {
    pub tokenizer: Tokenizer,
    encoder: Bert,
    tokens_max: usize,
    pools_first_token: bool,
    /// Covers the weights and the pooling, so that a model is recognized wherever it is stored.
    pub checksum: u32,
}

impl LocalModel {
    pub fn load(folder: &Path) -> Outcome<LocalModel> {
        Self::read(folder)
            .map_err(|why| format!("cannot load the model in {}: {why}", folder.display()).into())
    }

    fn read(folder: &Path) -> Outcome<LocalModel> {
        let json = |file| read_json(folder, file).map_err(|why| format!("{file}: {why}"));
        let config = json(CONFIG)?;
        bert::check_supported(&config)?;
        let pools_first_token = pools_first_token(&json(MODULES)?, &json(POOLING)?)?;
        let tokenizer = Tokenizer::new(&json(TOKENIZER)?)
            .ok_or("its tokenizer is neither BERT's WordPiece nor a SentencePiece unigram model")?;
        let bytes = fs::read(folder.join(WEIGHTS)).map_err(|why| format!("{WEIGHTS}: {why}"))?;
        let weights = Weights::parse(&bytes).map_err(|why| format!("{WEIGHTS}: {why}"))?;
        let encoder = Bert::new(&config, &weights)?;
        let limit = json(LIMITS)?["max_seq_length"].as_u64().unwrap_or(TOKENS_MAX).min(TOKENS_MAX);
        let tokens_max = encoder.tokens_max().min(limit as usize);
        let checksum = crc32fast::hash(&bytes) ^ u32::from(pools_first_token);
        Ok(LocalModel { tokenizer, encoder, tokens_max, pools_first_token, checksum })
    }

    /// Returns vectors that are not yet normalized. Uses up to two threads.
    pub fn embed_all(&self, texts: &[&str]) -> Outcome<Vec<Vec<f32>>> {
        let embed = |texts: &[&str]| texts.iter().map(|it| self.embed(it)).collect();
        let (first, second) = texts.split_at(texts.len().div_ceil(2));
        if second.is_empty() {
            return embed(first);
        }
        thread::scope(|scope| {
            let second = thread::Builder::new().spawn_scoped(scope, || embed(second))?;
            let mut vectors = embed(first)?;
            vectors.extend(second.join().map_err(|_| "the embedding model has panicked")??);
            Ok(vectors)
        })
    }

    pub fn fits(&self, text: &str) -> bool {
        // Each byte is at most one token. The others are the start, the end and a leading space.
        text.is_ascii() && text.len() + 3 <= self.tokens_max
            || self.tokenizer.encode(text, self.tokens_max).len() == 1
    }

    /// Sums over all parts of the text, in proportion to their length.
    fn embed(&self, text: &str) -> Outcome<Vec<f32>> {
        let mut pooled = Vec::new();
        for part in self.tokenizer.encode(text, self.tokens_max) {
            let states = self.encoder.encode(&part)?;
            pooled.resize(states[0].len(), 0.0);
            for state in &states {
                add(&mut pooled, if self.pools_first_token { &states[0] } else { state });
            }
        }
        Ok(pooled)
    }
}

fn read_json(folder: &Path, file: &str) -> Outcome<Json> {
    match fs::read(folder.join(file)) {
        Err(why) if why.kind() == ErrorKind::NotFound && OPTIONAL_FILES.contains(&file) => {
            Ok(Json::Null)
        }
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

fn pools_first_token(modules: &Json, pooling: &Json) -> Outcome<bool> {
    let is_known = |module: &Json| {
        let name = module["type"].as_str().and_then(|it| it.rsplit('.').next());
        matches!(name, Some("Transformer" | "Pooling" | "Normalize"))
    };
    let is_cls = pooling["pooling_mode_cls_token"] == true || pooling["pooling_mode"] == "cls";
    let is_mean = pooling.is_null()
        || pooling["pooling_mode_mean_tokens"] == true
        || pooling["pooling_mode"] == "mean";
    if is_cls == is_mean || !modules.as_array().into_iter().flatten().all(is_known) {
        return Err("it needs more than mean or CLS pooling: serve it through an endpoint".into());
    }
    Ok(is_cls)
}
