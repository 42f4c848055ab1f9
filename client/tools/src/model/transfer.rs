//! Uploads and downloads the files of a model version.

use std::fmt::Display;
use std::fs;
use std::path::{Path, PathBuf};

use cairn_client::Error;
use tokio::fs::File;

use super::catalog::{Catalog, Model, VersionEntry};
use super::{completeness, safetensors};
use crate::base::{Outcome, interrupted, random_id};

/// An upload fails if its node is lost, and restarts on the next node.
const UPLOAD_ATTEMPTS_MAX: u32 = 3;

/// The files to upload: each one's name within the version, and its local path.
type Sources = Vec<(String, PathBuf)>;

/// Stores a file or directory as a new version. Returns the file names and their total size in
/// bytes.
pub async fn push(model: &Model<'_>, version: &str, path: &Path) -> Outcome<(Vec<String>, u64)> {
    if version.is_empty() {
        return Err("the version's name is empty: give one such as v1".into());
    }
    let mut sources = Sources::new();
    collect_sources(path.parent().filter(|_| !path.is_dir()).unwrap_or(path), path, &mut sources)?;
    if sources.is_empty() {
        return Err(path_error(path, "a version needs a file that is not hidden").into());
    }
    let files = sources.iter().map(|(name, _)| name.clone()).collect();
    let entry = VersionEntry { id: random_id()?, files, is_whole: false };
    // Record the files in the catalog first, so that `drop` finds them if this process dies.
    let begin =
        |catalog: &mut Catalog| match catalog.versions.insert(version.to_owned(), entry.clone()) {
            Some(_) => Err(format!(
                "the model has a version '{version}' already: choose another name, or drop it"
            )
            .into()),
            None => Ok(()),
        };
    model.change(&[], begin).await?;
    let outcome = tokio::select! {
        outcome = upload_version(model, version, &entry, &sources) => outcome,
        Ok(()) = interrupted() => Err("the push was interrupted".into()),
    };
    if let Err(error) = &outcome
        && model.remove(version, &entry).await.is_err()
    {
        return Err(format!("{error}; '{version}' keeps its files until you drop it").into());
    }
    Ok((entry.files, outcome?))
}

async fn upload_version(
    model: &Model<'_>,
    version: &str,
    entry: &VersionEntry,
    sources: &Sources,
) -> Outcome<u64> {
    let mut bytes = 0;
    for (name, path) in sources {
        bytes += upload(model, &model.file_key(entry, name), path)
            .await
            .map_err(|why| path_error(path, why))?;
    }
    let finish = |catalog: &mut Catalog| {
        let own = catalog.versions.get_mut(version).filter(|it| it.id == entry.id);
        own.ok_or("the version was dropped meanwhile: push it again")?.is_whole = true;
        Ok(bytes)
    };
    model.change(&[], finish).await
}

async fn upload(model: &Model<'_>, key: &str, path: &Path) -> Outcome<u64> {
    let mut uploads = 1;
    loop {
        let file = File::open(path).await?;
        let len_bytes = file.metadata().await?.len();
        let Err(error) = model.client.put_artifact(key, len_bytes, file).await else {
            return Ok(len_bytes);
        };
        let is_lost = matches!(error, Error::ConnectionLost(_) | Error::NotSent);
        if uploads == UPLOAD_ATTEMPTS_MAX || !(is_lost || error.code() == Some("CLUSTERDOWN")) {
            return Err(error.into());
        }
        uploads += 1;
    }
}

/// Collects files recursively. Follows symlinks, which Hugging Face's cache consists of; the OS
/// reports loops as errors.
fn collect_sources(root: &Path, path: &Path, sources: &mut Sources) -> Outcome {
    let metadata = fs::metadata(path).map_err(|why| path_error(path, why))?;
    if metadata.is_dir() {
        let entries = fs::read_dir(path).and_then(Iterator::collect);
        let mut entries: Vec<fs::DirEntry> = entries.map_err(|why| path_error(path, why))?;
        entries.retain(|it| !it.file_name().as_encoded_bytes().starts_with(b"."));
        entries.sort_by_cached_key(|it| (it.path().is_dir(), it.file_name()));
        return entries.iter().try_for_each(|it| collect_sources(root, &it.path(), sources));
    }
    let name = path.strip_prefix(root)?.to_str().filter(|_| metadata.is_file());
    let name = name
        .ok_or_else(|| path_error(path, "a version takes only plain files with names in UTF-8"))?;
    completeness::check(path).map_err(|why| path_error(path, why))?;
    if name.ends_with(".safetensors") {
        safetensors::check(path)
            .map_err(|why| path_error(path, format!("not a valid safetensors file: {why}")))?;
    }
    sources.push((name.to_owned(), path.to_owned()));
    Ok(())
}

/// Downloads a version into a new directory, which is removed on failure. Returns the size in
/// bytes.
pub async fn pull(model: &Model<'_>, entry: &VersionEntry, dir: &Path) -> Outcome<u64> {
    dir.parent().map_or(Ok(()), fs::create_dir_all).map_err(|why| path_error(dir, why))?;
    fs::create_dir(dir).map_err(|why| path_error(dir, format!("{why}: name a new directory")))?;
    let outcome = tokio::select! {
        outcome = download(model, entry, dir) => outcome,
        Ok(()) = interrupted() => Err("the pull was interrupted".into()),
    };
    outcome.inspect_err(|_| drop(fs::remove_dir_all(dir)))
}

async fn download(model: &Model<'_>, entry: &VersionEntry, dir: &Path) -> Outcome<u64> {
    let mut bytes = 0;
    for name in &entry.files {
        if name.split('/').any(|part| ["", ".", ".."].contains(&part)) {
            return Err(format!("the file '{name}' would lie outside of the directory").into());
        }
        let artifact = model.client.artifact(model.file_key(entry, name)).await?;
        let missing =
            || format!("the file '{name}' was deleted or evicted: push the version again");
        let (artifact, path) = (artifact.ok_or_else(missing)?, dir.join(name));
        fs::create_dir_all(path.parent().unwrap_or(dir)).map_err(|why| path_error(&path, why))?;
        artifact
            .copy_to(File::create_new(&path).await.map_err(|why| path_error(&path, why))?)
            .await?;
        bytes += artifact.len_bytes;
    }
    Ok(bytes)
}

fn path_error(path: &Path, why: impl Display) -> String {
    format!("{}: {why}", path.display())
}
