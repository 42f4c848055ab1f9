//! Downloads a model from the Hugging Face hub, once.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, io};

use ureq::Agent;
use ureq::http::StatusCode;

use crate::local::{CONFIG, OPTIONAL_FILES, TOKENIZER, WEIGHTS};
use crate::{Outcome, bert, http};

const FILE_TIMEOUT: Duration = Duration::from_secs(1800);
const FILE_BYTES_MAX: u64 = 4 << 30;

pub fn is_model_name(name: &str) -> bool {
    let is_part = |part: &str| {
        part.starts_with(|it: char| it.is_ascii_alphanumeric())
            && part.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it))
    };
    name.split_once('/').is_some_and(|(owner, model)| is_part(owner) && is_part(model))
}

/// Returns the folder that holds the model. A cached model needs no network.
pub fn fetch(name: &str) -> Outcome<PathBuf> {
    let cache = variable("XDG_CACHE_HOME").map(PathBuf::from);
    let cache = cache.or_else(|| Some(env::home_dir()?.join(".cache")));
    let cache = cache.ok_or("there is no home directory for the model: set XDG_CACHE_HOME")?;
    let folder = cache.join("cairn/models").join(name);
    if !folder.exists() {
        download_model(name, &folder)
            .map_err(|why| format!("cannot download {name} to {}: {why}", folder.display()))?;
    }
    Ok(folder)
}

/// Creates `folder` atomically. Concurrent processes wait for the first.
fn download_model(name: &str, folder: &Path) -> Outcome<()> {
    folder.parent().map(fs::create_dir_all).transpose()?;
    let lock = File::create(folder.with_added_extension("lock"))?;
    lock.lock()?;
    if folder.exists() {
        return Ok(());
    }
    let (agent, partial) = (http::agent(FILE_TIMEOUT), folder.with_added_extension("partial"));
    for file in [CONFIG, TOKENIZER].into_iter().chain(OPTIONAL_FILES).chain([WEIGHTS]) {
        download_file(&agent, name, file, &partial.join(file))?;
        if file == CONFIG {
            bert::check_supported(&serde_json::from_slice(&fs::read(partial.join(file))?)?)?;
        }
    }
    Ok(fs::rename(partial, folder)?)
}

fn download_file(agent: &Agent, name: &str, file: &str, to: &Path) -> Outcome<()> {
    let hub = variable("HF_ENDPOINT").unwrap_or_else(|| "https://huggingface.co".to_owned());
    let mut request =
        agent.get(format!("{}/{name}/resolve/main/{file}", hub.trim_end_matches('/')));
    if let Some(token) = variable("HF_TOKEN") {
        request = request.header("Authorization", format!("Bearer {token}"));
    }
    let mut reply = request.call()?;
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

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|it| !it.is_empty())
}
