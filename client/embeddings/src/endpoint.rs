//! A client of OpenAI's embeddings API.

use std::time::Duration;

use serde_json::{Value as Json, json};
use ureq::Agent;
use ureq::http::{StatusCode, Uri};

use crate::matrix::{add, normalized};
use crate::throttle::Throttle;
use crate::{Outcome, http};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const REPLY_BYTES_MAX: u64 = 32 << 20;
const QUOTED_BYTES_MAX: usize = 300;
/// A text of this size is assumed to fit any model.
pub const SHORT_TEXT_BYTES: usize = 256;
/// Some services, such as llama.cpp and Ollama, reject a long input with a 500 and such words.
const SIZE_COMPLAINTS: [&str; 4] = ["too large", "too long", "context length", "context size"];

/// A model behind an OpenAI-compatible service.
#[derive(Clone)]
pub struct Endpoint {
    agent: Agent,
    url: Uri,
    key: Option<String>,
    pub(crate) model: String,
    pub(crate) throttle: Throttle,
}

impl Endpoint {
    /// Takes a base URL, or the full URL that ends in `/embeddings`. Sends nothing yet.
    ///
    /// # Errors
    /// The URL is invalid.
    pub fn new(url: &str, model: &str, key: Option<String>) -> Outcome<Endpoint> {
        let url = full_url(url).ok_or("give a URL such as http://127.0.0.1:11434/v1")?;
        let (agent, throttle) = (http::agent(REQUEST_TIMEOUT), Throttle::default());
        Ok(Endpoint { agent, url, key, model: model.to_owned(), throttle })
    }

    pub(crate) fn embed(&self, texts: &[&str]) -> Outcome<Vec<Vec<f32>>> {
        // The rest of the URL may hold credentials.
        let service = format!("the embeddings endpoint at {}", self.url.host().unwrap_or_default());
        self.throttle.check(&service)?;
        let (status, body) =
            self.post(texts).map_err(|why| format!("no answer from {service}: {why}"))?;
        // Services limit the size of batches and texts, and report that in different ways.
        let may_be_too_large = match status.as_u16() {
            400 | 413 | 422 => true,
            500 => SIZE_COMPLAINTS.iter().any(|it| body.to_lowercase().contains(it)),
            _ => false,
        };
        match texts {
            _ if status.is_success() => vectors(&body, texts.len())
                .ok_or_else(|| format!("{service} did not return a vector for each text").into()),
            [_, _, ..] if may_be_too_large => {
                let (first, second) = texts.split_at(texts.len() / 2);
                Ok([self.embed(first)?, self.embed(second)?].concat())
            }
            [text] if may_be_too_large && text.len() > SHORT_TEXT_BYTES => {
                Ok(vec![self.embed_in_halves(text)?])
            }
            _ => {
                let body = self.key.iter().fold(body, |body, key| body.replace(key, "KEY"));
                let quoted = &body[..body.floor_char_boundary(QUOTED_BYTES_MAX)];
                Err(format!("{service} answered {status}: {}", quoted.trim()).into())
            }
        }
    }

    /// Returns the sum of the unit vectors of both halves.
    fn embed_in_halves(&self, text: &str) -> Outcome<Vec<f32>> {
        let middle = text.floor_char_boundary(text.len() / 2);
        let space = text[..middle].rfind(char::is_whitespace).filter(|at| *at > middle / 2);
        let (first, second) = text.split_at(space.unwrap_or(middle));
        let mut halves = self.embed(&[first, second])?.into_iter().map(normalized);
        let mut sum = halves.next().unwrap_or_else(|| Ok(Vec::new()))?;
        halves.try_for_each(|half| half.map(|half| add(&mut sum, &half)))?;
        Ok(sum)
    }

    fn post(&self, texts: &[&str]) -> Result<(StatusCode, String), ureq::Error> {
        let request = self.agent.post(&self.url).config().proxy(http::proxy(&self.url)).build();
        let mut request = request.content_type("application/json");
        if let Some(key) = &self.key {
            request = request.header("Authorization", format!("Bearer {key}"));
        }
        let mut reply = request.send(json!({"model": self.model, "input": texts}).to_string())?;
        self.throttle.observe(&reply);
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
