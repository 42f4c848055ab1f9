//! Downloads a model from the Hugging Face hub, once.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use ureq::http::header::LOCATION;
use ureq::http::{Response, StatusCode, Uri};
use ureq::{Agent, Body};

use crate::http::variable;
use crate::local::{CONFIG, OPTIONAL_FILES, TOKENIZER, WEIGHTS};
use crate::throttle::Throttle;
use crate::{Outcome, bert, http};

const FILE_TIMEOUT: Duration = Duration::from_secs(1800);
const FILE_BYTES_MAX: u64 = 4 << 30;
const REDIRECTS_MAX: usize = 10;

/// A model on the Hugging Face hub.
#[derive(Clone)]
pub struct HubModel {
    name: String,
    throttle: Throttle,
}

impl HubModel {
    /// Returns `None` unless `name` has the form `owner/model`.
    pub(crate) fn named(name: &str) -> Option<HubModel> {
        let is_part = |part: &str| {
            part.starts_with(|it: char| it.is_ascii_alphanumeric())
                && part.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
        };
        name.split_once('/').filter(|(owner, model)| is_part(owner) && is_part(model))?;
        Some(HubModel { name: name.to_owned(), throttle: Throttle::default() })
    }

    /// Returns the folder that holds the model. A cached model needs no network.
    pub(crate) fn fetch(&self) -> Outcome<PathBuf> {
        let cache = variable("XDG_CACHE_HOME").map(PathBuf::from);
        let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
        let cache = cache.ok_or("there is no home directory for the model: set XDG_CACHE_HOME")?;
        let folder = cache.join("cairn/models").join(&self.name);
        if !folder.exists() {
            self.download(&folder).map_err(|why| {
                format!("cannot download {} to {}: {why}", self.name, folder.display())
            })?;
        }
        Ok(folder)
    }

    /// Creates `folder` atomically. Concurrent processes wait for the first.
    fn download(&self, folder: &Path) -> Outcome<()> {
        folder.parent().map(fs::create_dir_all).transpose()?;
        let lock = File::create(folder.with_added_extension("lock"))?;
        lock.lock()?;
        if folder.exists() {
            return Ok(());
        }
        let (agent, partial) = (http::agent(FILE_TIMEOUT), folder.with_added_extension("partial"));
        for file in [CONFIG, TOKENIZER].into_iter().chain(OPTIONAL_FILES).chain([WEIGHTS]) {
            self.download_file(&agent, file, &partial.join(file))?;
            if file == CONFIG {
                bert::check_supported(&serde_json::from_slice(&fs::read(partial.join(file))?)?)?;
            }
        }
        Ok(fs::rename(partial, folder)?)
    }

    fn download_file(&self, agent: &Agent, file: &str, to: &Path) -> Outcome<()> {
        let hub = variable("HF_ENDPOINT").unwrap_or_else(|| "https://huggingface.co".to_owned());
        let url = format!("{}/{}/resolve/main/{file}", hub.trim_end_matches('/'), self.name);
        let mut reply = self.get(agent, &url.parse()?)?;
        match reply.status() {
            StatusCode::OK => {}
            StatusCode::NOT_FOUND if OPTIONAL_FILES.contains(&file) => return Ok(()),
            status => {
                let advice = "check the name, and set HF_TOKEN for a private model";
                return Err(format!("the hub answered {status} for {file}: {advice}").into());
            }
        }
        to.parent().map(fs::create_dir_all).transpose()?;
        let mut output = File::create(to)?;
        io::copy(&mut reply.body_mut().with_config().limit(FILE_BYTES_MAX).reader(), &mut output)?;
        Ok(output.sync_all()?)
    }

    /// Follows redirects, and sends the token only to the hub's own scheme, host and port. `ureq`'s
    /// rule for that ignores the port.
    fn get(&self, agent: &Agent, first: &Uri) -> Outcome<Response<Body>> {
        self.throttle.check("the hub")?;
        let mut url = first.clone();
        for _ in 0..=REDIRECTS_MAX {
            let mut request = agent.get(&url).config().proxy(http::proxy(&url)).build();
            if let Some(token) = variable("HF_TOKEN").filter(|_| origin(&url) == origin(first)) {
                request = request.header("Authorization", format!("Bearer {}", token.trim()));
            }
            let reply = request.call()?;
            self.throttle.observe(&reply);
            self.throttle.check("the hub")?;
            match reply.headers().get(LOCATION).filter(|_| reply.status().is_redirection()) {
                Some(location) => url = resolve(&url, location.to_str()?)?,
                None => return Ok(reply),
            }
        }
        Err("the hub redirects too often".into())
    }
}

fn origin(url: &Uri) -> (Option<&str>, Option<String>, u16) {
    let port = url.port_u16().unwrap_or(if url.scheme_str() == Some("https") { 443 } else { 80 });
    (url.scheme_str(), url.host().map(str::to_ascii_lowercase), port)
}

/// Resolves a `Location` header.
fn resolve(base: &Uri, location: &str) -> Outcome<Uri> {
    let (scheme, host) = base.scheme().zip(base.authority()).ok_or("the hub's URL has no host")?;
    let folder = base.path().rsplit_once('/').map_or("", |it| it.0);
    let url = match location.split('/').next() {
        Some("") if location.starts_with("//") => format!("{scheme}:{location}"),
        Some("") => format!("{scheme}://{host}{location}"),
        Some(start) if start.ends_with(':') => location.to_owned(),
        _ => format!("{scheme}://{host}{folder}/{location}"),
    };
    Ok(url.parse()?)
}
