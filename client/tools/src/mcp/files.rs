//! An agent's files. Each is a string key that holds only the text, because storing a timestamp or
//! an index of paths would cause merge conflicts.

use std::collections::BTreeSet;

use cairn_client::{Cmd, Error, FromValue};
use ring::digest::{SHA256, digest};

use super::pagination::{Page, RESULT_BYTES_MAX};
use super::search::documents::{Document, Kind};
use super::search::indexer::{Indexer, Scope};
use crate::base::json::{Json, json};
use crate::base::{Outcome, scan_keys};
use crate::history::line_diff::TEXT_BYTES_MAX;

pub const KEY_PREFIX: &str = Kind::File.key_prefix();
/// A marker key that each write in a branch sets and deletes. A merge watches it to detect writes
/// to any path.
pub const WRITTEN_KEY: &str = "mcp:written";
/// Retry limit of optimistic writes. Each failed attempt means that another writer succeeded.
pub const ATTEMPTS_MAX: usize = 1000;
const PATH_BYTES_MAX: usize = 512;
const PATHS_PER_PAGE: usize = 200;
const MISSING: &str = "there is no such file: list_files names them, and write_file makes one";

pub struct Files<'a> {
    pub scope: &'a Scope,
    pub indexer: &'a Indexer,
}

impl Files<'_> {
    pub async fn list(&self, prefix: &str, after: &str) -> Outcome<Json> {
        let prefix = if prefix == "." { "" } else { relative(prefix) };
        let mut paths = BTreeSet::new();
        let keep_first = |key: &str| {
            paths.extend(
                key.strip_prefix(KEY_PREFIX)
                    .filter(|it| *it > after && is_path(it))
                    .map(str::to_owned),
            );
            if paths.len() > PATHS_PER_PAGE + 1 {
                paths.pop_last();
            }
        };
        if prefix.len() <= PATH_BYTES_MAX {
            scan_keys(&self.scope.db, &format!("{KEY_PREFIX}{prefix}"), Some("string"), keep_first)
                .await?;
        }
        let mut sizes = self.scope.db.pipeline();
        for path in paths.iter().take(PATHS_PER_PAGE) {
            sizes = sizes.cmd(Cmd::new("STRLEN").arg(key_of(path)?));
        }
        let sizes: Vec<u64> = sizes.query().await?;
        let page = Page::of(
            paths.iter().zip(sizes).map(|(path, bytes)| json!({"path": path, "bytes": bytes})),
        );
        let mut result = json!({"files": page.items});
        if let Some(last) = page.items.last().filter(|_| page.items.len() < paths.len()) {
            result["next_after"] = last["path"].clone();
        }
        Ok(result)
    }

    pub async fn read(&self, path: &str, offset: usize) -> Outcome<Json> {
        let text = self.text(&key_of(path)?).await?.ok_or(MISSING)?;
        let [start, end] =
            [offset, offset + RESULT_BYTES_MAX].map(|at| text.floor_char_boundary(at));
        let mut result = file_metadata(&text);
        result["text"] = json!(text[start..end]);
        if end < text.len() {
            result["next_offset"] = json!(end);
        }
        Ok(result)
    }

    pub async fn write(&self, path: &str, text: &str, version: Option<String>) -> Outcome<Json> {
        let edit = |old: Option<&str>| match (old, &version) {
            _ if old == Some(text) || old.map(version_of) == version => Ok(text.to_owned()),
            (None, _) => Err("the file does not exist: leave `version` out to make it"),
            (_, None) => Err("the file exists: read it and pass its `version`, or use edit_file"),
            _ => Err("the file has changed since that version: read it again"),
        };
        self.change(path, edit).await
    }

    pub async fn edit(&self, path: &str, old_text: &str, new_text: &str) -> Outcome<Json> {
        let edit = |old: Option<&str>| {
            if old_text.is_empty() {
                return Ok([old.unwrap_or_default(), new_text].concat());
            }
            let old = old.ok_or(MISSING)?;
            match old.find(old_text) {
                None => Err(
                    "`old_text` is not in the file: read it again, and copy the passage exactly",
                ),
                first if first == old.rfind(old_text) => Ok(old.replacen(old_text, new_text, 1)),
                _ => Err("`old_text` occurs more than once: give more of the text around it"),
            }
        };
        self.change(path, edit).await
    }

    pub async fn delete(&self, key: &str) -> Outcome<u64> {
        match self.store(Cmd::new("DEL").arg(key)).await {
            // A full database rejects the marker write, but deleting must still work.
            Err(error) if error.code() == Some("OOM") => Ok(self.scope.db.del([key]).await?),
            deleted => Ok(deleted?),
        }
    }

    async fn text(&self, key: &str) -> Outcome<Option<String>> {
        let text = self.scope.db.get(key).await?.map(String::from_utf8).transpose();
        Ok(text.map_err(|_| "the file is not UTF-8 text: it can only be deleted")?)
    }

    /// Updates a file with compare-and-set, running `edit` again after a concurrent write.
    async fn change(
        &self,
        path: &str,
        edit: impl Fn(Option<&str>) -> Result<String, &'static str>,
    ) -> Outcome<Json> {
        let key = key_of(path)?;
        for _ in 0..ATTEMPTS_MAX {
            let old = self.text(&key).await?;
            let new = edit(old.as_deref())?;
            if new.len() > TEXT_BYTES_MAX {
                return Err(format!("a file is limited to {TEXT_BYTES_MAX} bytes: split it").into());
            }
            let set =
                Cmd::new("SET").args([&key, &new]).arg(if old.is_some() { "IFEQ" } else { "NX" });
            if self.store::<Option<()>>(set.args(&old)).await?.is_some() {
                let file = |text| Document::file(relative(path), text);
                let (new, old) = (file(new), old.map(file));
                self.indexer.index(self.scope, &new, old.as_ref()).await;
                let mut result = file_metadata(&new.text);
                if let Some(note) = self.indexer.legibility_note(&new.text, "this file").await {
                    result["note"] = json!(note);
                }
                return Ok(result);
            }
        }
        Err("others keep changing this file, so nothing was written: try again".into())
    }

    async fn store<T: FromValue>(&self, write: Cmd) -> Result<T, Error> {
        if self.scope.branch.is_none() {
            return self.scope.db.call(write).await;
        }
        let all = self.scope.db.pipeline().cmd(write).cmd(Cmd::new("SET").args([WRITTEN_KEY, ""]));
        let (stored, (), _): (_, _, u64) =
            all.cmd(Cmd::new("DEL").arg(WRITTEN_KEY)).query_atomically().await?;
        Ok(stored)
    }
}

fn file_metadata(text: &str) -> Json {
    json!({"bytes": text.len(), "version": version_of(text)})
}

fn version_of(text: &str) -> String {
    hex::encode(&digest(&SHA256, text.as_bytes()).as_ref()[..8])
}

fn relative(path: &str) -> &str {
    path.trim_start_matches("./").trim_start_matches('/')
}

fn is_path(path: &str) -> bool {
    path.len() <= PATH_BYTES_MAX
        && !path.contains(char::is_control)
        && !path.split('/').any(|part| ["", ".", ".."].contains(&part))
}

pub fn key_of(path: &str) -> Outcome<String> {
    match relative(path) {
        path if is_path(path) => Ok(format!("{KEY_PREFIX}{path}")),
        _ => Err(format!(
            "a path is like notes/plan.md, without `..`, and has up to {PATH_BYTES_MAX} bytes"
        )
        .into()),
    }
}
