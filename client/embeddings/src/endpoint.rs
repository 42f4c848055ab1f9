//! A client of OpenAI's embeddings API.

use std::time::Duration;

use serde_json::{Value as Json, json};
use ureq::Agent;
use ureq::http::{StatusCode, Uri};

use crate::{Outcome, http};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const REPLY_BYTES_MAX: u64 = 32 << 20;
const QUOTED_BYTES_MAX: usize = 300;
/// A text of this size is assumed to fit any model.
const SHORT_TEXT_BYTES: usize = 256;

/// A model behind an OpenAI-compatible service.
#[derive(Clone)]
pub struct Endpoint {
    agent: Agent,
    url: Uri,
    key: Option<String>,
    pub(crate) model: String,
}

impl Endpoint {
    /// Takes a base URL, or the full URL that ends in `/embeddings`. Sends nothing yet.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn new(url: &str, model: &str, key: Option<String>) -> Outcome<Endpoint> {
        let url = full_url(url).ok_or("give a URL such as http://127.0.0.1:11434/v1")?;
        Ok(Endpoint { agent: http::agent(REQUEST_TIMEOUT), url, key, model: model.to_owned() })
    }

    pub(crate) fn embed(&self, texts: &[&str]) -> Outcome<Vec<Vec<f32>>> {
        // The rest of the URL may hold credentials.
        let service = format!("the embeddings endpoint at {}", self.url.host().unwrap_or_default());
        let (status, body) =
            self.post(texts).map_err(|why| format!("no answer from {service}: {why}"))?;
        // Services limit the size of batches and texts, and report that in different ways.
        let may_be_too_large = matches!(status.as_u16(), 400 | 413 | 422 | 500);
        match texts {
            _ if status.is_success() => vectors(&body, texts.len())
                .ok_or_else(|| format!("{service} did not return a vector for each text").into()),
            [_, _, ..] if may_be_too_large => {
                let (first, second) = texts.split_at(texts.len() / 2);
                Ok([self.embed(first)?, self.embed(second)?].concat())
            }
            [text] if may_be_too_large && text.len() > SHORT_TEXT_BYTES => {
                self.embed(&[&text[..text.floor_char_boundary(text.len() / 2)]])
            }
            _ => {
                let body = self.key.iter().fold(body, |body, key| body.replace(key, "KEY"));
                let quoted = &body[..body.floor_char_boundary(QUOTED_BYTES_MAX)];
                Err(format!("{service} answered {status}: {}", quoted.trim()).into())
            }
        }
    }

    fn post(&self, texts: &[&str]) -> Result<(StatusCode, String), ureq::Error> {
        let mut request = self.agent.post(&self.url).content_type("application/json");
        if let Some(key) = &self.key {
            request = request.header("Authorization", format!("Bearer {key}"));
        }
        let mut reply = request.send(json!({"model": self.model, "input": texts}).to_string())?;
        let body = reply.body_mut().with_config().limit(REPLY_BYTES_MAX).read_to_string()?;
        Ok((reply.status(), body))
    }
}

fn full_url(url: &str) -> Option<Uri> {
    let url: Uri = url.parse().ok()?;
    let scheme = url.scheme_str().filter(|it| ["http", "https"].contains(it))?;
    let base = match url.path().trim_end_matches('/') {
        "" => "/v1",
        path => path.strip_suffix("/embeddings").unwrap_or(path),
    };
    let query = url.query().map(|it| format!("?{it}")).unwrap_or_default();
    format!("{scheme}://{}{base}/embeddings{query}", url.authority()?).parse().ok()
}

fn vectors(body: &str, count: usize) -> Option<Vec<Vec<f32>>> {
    let reply: Json = serde_json::from_str(body).ok()?;
    let mut rows = Vec::from_iter(reply["data"].as_array().filter(|it| it.len() == count)?);
    rows.sort_by_key(|row| row["index"].as_u64());
    let number = |it: &Json| Some(it.as_f64()? as f32);
    rows.iter().map(|row| row["embedding"].as_array()?.iter().map(number).collect()).collect()
}
