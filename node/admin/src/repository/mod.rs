//! A backup repository in a bucket or a directory. `docs/internals/formats.md` has its layout.
//!
//! No object is ever changed, and writers never share a name for different data, so nothing depends
//! on conditional writes.

mod artifacts;
mod catalog;
mod directory;
mod envelope;
mod parts;
mod retention;
mod s3;
mod segments;
mod storage;
mod verify;

use std::sync::Arc;

pub(super) use self::artifacts::artifacts_in;
pub(super) use self::catalog::{LATEST, POINT_DISTANCE_MS_MAX, Target};
pub(super) use self::parts::{PartWriter, base_folder};
pub(super) use self::segments::Segment;

use self::storage::{Listed, Storage};
use crate::args::Location;

/// The key is not stretched, so it must be a random secret and not a password.
const KEY_CHARS_MIN: usize = 32;

/// The kinds of failure that callers treat differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    /// A retry may succeed.
    Unavailable,
    /// An object is missing or corrupt.
    Lost,
    /// The operator must act.
    Fatal,
}

#[derive(Clone, Debug)]
pub(super) struct Error {
    pub(super) fault: Fault,
    pub(super) message: String,
}

pub(super) type Result<T> = std::result::Result<T, Error>;

impl From<String> for Error {
    fn from(message: String) -> Error {
        Error { fault: Fault::Fatal, message }
    }
}

impl From<Error> for String {
    fn from(error: Error) -> String {
        error.message
    }
}

fn unavailable(message: String) -> Error {
    Error { fault: Fault::Unavailable, message }
}

/// A repository, which can hold the backups of several clusters.
#[derive(Clone)]
pub(super) struct Repository {
    storage: Arc<dyn Storage>,
    pub(super) url: Arc<str>,
    secret: Option<Arc<str>>,
}

impl Repository {
    pub(super) fn open(location: &Location, secret: Option<String>) -> Result<Repository> {
        let secret: Option<Arc<str>> = secret.map(|secret| secret.trim().into());
        if secret.as_ref().is_some_and(|secret| secret.len() < KEY_CHARS_MIN) {
            let remedy = "create one with `openssl rand -hex 32`";
            return Err(format!(
                "the backup key needs {KEY_CHARS_MIN} characters or more: {remedy}"
            )
            .into());
        }
        let (storage, url): (Arc<dyn Storage>, _) = match location {
            Location::Bucket(url) => (Arc::new(s3::Bucket::open(url)?), url.clone()),
            Location::Directory(path) => {
                (Arc::new(directory::Directory::open(path)?), path.display().to_string())
            }
        };
        Ok(Repository { storage, url: url.trim_end_matches('/').into(), secret })
    }

    /// Returns a checksum of the location.
    pub(super) fn fingerprint(&self) -> u32 {
        let endpoint =
            std::env::var("AWS_ENDPOINT_URL").ok().filter(|_| self.url.starts_with("s3:"));
        crc32fast::hash(format!("{}{}", endpoint.unwrap_or_default(), self.url).as_bytes())
    }

    pub(super) fn timeline(&self, id: &str) -> Timeline {
        Timeline { repository: self.clone(), id: id.into() }
    }

    /// Returns all timelines, or the `wanted` one.
    pub(super) fn timelines(&self, wanted: Option<&str>) -> Result<Vec<Timeline>> {
        let mut ids = self.storage.folders("").map_err(unavailable)?;
        ids.retain(|id| is_timeline(id));
        match wanted {
            Some(id) if ids.iter().any(|it| it == id) => ids = vec![id.to_owned()],
            None | Some(LATEST) => {}
            Some(id) => return Err(format!("{} has no timeline {id}: see --list", self.url).into()),
        }
        Ok(ids.iter().map(|id| self.timeline(id)).collect())
    }
}

pub(super) fn is_timeline(id: &str) -> bool {
    id.len() == 16 && id.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// How often uploaders and standbys check that the objects of the newest point still exist.
pub(super) const PRESENCE_INTERVAL: std::time::Duration = std::time::Duration::from_secs(60);

/// The backups of one cluster. Names are relative to its folder.
#[derive(Clone)]
pub(super) struct Timeline {
    repository: Repository,
    pub(super) id: Arc<str>,
}

impl Timeline {
    /// Describes the timeline and its encryption.
    pub(super) fn describe(&self) -> String {
        format!(
            "timeline {} ({}encrypted)",
            self.id,
            if self.repository.secret.is_some() { "" } else { "not " }
        )
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.id)
    }

    fn error(&self, name: &str, (fault, what): (Fault, &str)) -> Error {
        let remedy = match fault {
            Fault::Lost => {
                ": the times that need it cannot be restored; `cairn restore --check` lists \
                 all such objects"
            }
            _ => "",
        };
        Error {
            fault,
            message: format!("{}/{} {what}{remedy}", self.repository.url, self.path(name)),
        }
    }

    fn missing(&self, name: &str) -> Error {
        self.error(name, (Fault::Lost, "is missing"))
    }

    pub(super) fn damaged(&self, name: &str) -> Error {
        self.error(name, envelope::DAMAGED)
    }

    pub(super) fn put(&self, name: &str, data: &[u8]) -> Result<()> {
        let (Repository { storage, secret, .. }, path) = (&self.repository, self.path(name));
        let object = envelope::seal(&path, data, secret.as_deref());
        let object = object.map_err(|error| format!("cannot encode {path}: {error}"))?;
        storage.put(&path, &object).map_err(unavailable)
    }

    fn get(&self, name: &str) -> Result<Vec<u8>> {
        let (Repository { storage, secret, .. }, path) = (&self.repository, self.path(name));
        let object = storage.get(&path).map_err(unavailable)?.ok_or_else(|| self.missing(name))?;
        envelope::open(&path, object, secret.as_deref()).map_err(|why| self.error(name, why))
    }

    /// Lists the objects below `dir`, from those whose further name sorts after `after`.
    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>> {
        let (root, dir) = (self.path(""), self.path(dir));
        let after = if after.is_empty() { String::new() } else { format!("{dir}{after}") };
        let listed = self.repository.storage.list(&dir, &after).map_err(unavailable)?;
        let relative =
            |it: Listed| Some(Listed { name: it.name.strip_prefix(&root)?.into(), ..it });
        Ok(listed.into_iter().filter_map(relative).collect())
    }

    fn names(&self, dir: &str) -> Result<std::collections::BTreeSet<String>> {
        Ok(self.list(dir, "")?.into_iter().map(|object| object.name).collect())
    }

    fn folders(&self, dir: &str) -> Result<Vec<String>> {
        self.repository.storage.folders(&self.path(dir)).map_err(unavailable)
    }

    fn delete(&self, names: impl IntoIterator<Item = String>) -> Result<()> {
        let paths: Vec<_> = names.into_iter().map(|name| self.path(&name)).collect();
        self.repository.storage.delete(&paths).map_err(unavailable)
    }
}

/// Formats a time for the start of a name, so that names sort by it.
fn time_prefix(time_ms: u64) -> String {
    format!("{time_ms:013}")
}
