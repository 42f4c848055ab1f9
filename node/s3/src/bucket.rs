//! Executes requests on the objects below a prefix.

use std::time::Duration;

use bytes::Bytes;
use cairn_protocol::s3::{Entry, Reply, Request};
use futures_util::{StreamExt, TryStreamExt, stream};
use object_store::aws::AmazonS3;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};

use crate::config;
use crate::failure::{CHECK_NETWORK, SET_KEYS, describe, is_missing_object, root_cause};

/// The longest wait for a response, or for its next piece.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);
/// The library does not report an upload's progress, so its timeout allows for a slow link. If the
/// server stops reading, reqwest's `TCP_USER_TIMEOUT` still ends the upload after 30 seconds.
const UPLOAD_BYTES_PER_SECOND_MIN: u64 = 128 << 10;
const CONCURRENT_DELETES: usize = 16;

/// A prefix in a bucket.
pub struct Bucket {
    store: AmazonS3,
    name: String,
    /// Empty, or ends in a slash.
    prefix: String,
}

impl Bucket {
    /// Validates the configuration without contacting any server.
    pub fn open(url: &str) -> Result<Bucket, String> {
        let (name, prefix) = config::parse_url(url)?;
        let store = config::client(name).map_err(|why| format!("{url}: {why}"))?;
        let prefix = if prefix.as_ref().is_empty() { String::new() } else { format!("{prefix}/") };
        Ok(Bucket { store, name: name.to_owned(), prefix })
    }

    /// Executes one request.
    pub async fn execute(&self, request: Request<'_>) -> Reply {
        self.try_execute(request).await.unwrap_or_else(Reply::Failed)
    }

    async fn try_execute(&self, request: Request<'_>) -> Result<Reply, String> {
        self.context("access", "", self.refresh_credentials().await)?;
        match request {
            Request::Put { name, bytes } => {
                self.context("write", &name, self.put(&name, bytes.into_owned().into()).await)
            }
            Request::Get { name, bytes_max } => {
                self.context("read", &name, self.get(&name, bytes_max).await)
            }
            Request::List { dir, after } => {
                self.context("list", &dir, self.list(&dir, &after).await)
            }
            Request::Folders { dir } => self.context("list", &dir, self.folders(&dir).await),
            Request::Delete { names } => {
                let delete =
                    async |name: String| self.context("delete", &name, self.delete(&name).await);
                let deletes = stream::iter(names).map(&delete);
                deletes.buffer_unordered(CONCURRENT_DELETES).try_collect::<()>().await?;
                Ok(Reply::Done)
            }
        }
    }

    /// Runs before each request, so that a credential service's error is not blamed on the bucket.
    async fn refresh_credentials(&self) -> Result<(), String> {
        let fetched = within(STALL_TIMEOUT, self.store.credentials().get_credential()).await?;
        fetched.map(drop).map_err(|error| {
            format!("no credentials ({}); {SET_KEYS}, or attach an IAM role", root_cause(&error))
        })
    }

    async fn put(&self, name: &str, bytes: Bytes) -> Result<Reply, String> {
        let transfer = Duration::from_secs(bytes.len() as u64 / UPLOAD_BYTES_PER_SECOND_MIN);
        let path = self.path(name)?;
        let put = self.store.put(&path, bytes.into());
        within(STALL_TIMEOUT + transfer, put).await?.map_err(describe)?;
        Ok(Reply::Done)
    }

    async fn get(&self, name: &str, bytes_max: u64) -> Result<Reply, String> {
        let object = match within(STALL_TIMEOUT, self.store.get(&self.path(name)?)).await? {
            Err(error) if is_missing_object(&error) => return Ok(Reply::Missing),
            other => other.map_err(describe)?,
        };
        let check_size = |len_bytes| match len_bytes <= bytes_max {
            true => Ok(()),
            false => Err(format!("it exceeds {bytes_max} bytes, so it is damaged or not Cairn's")),
        };
        check_size(object.meta.size)?;
        let mut bytes = Vec::with_capacity(object.meta.size as usize);
        let mut pieces = object.into_stream();
        while let Some(piece) = step(pieces.try_next()).await? {
            bytes.extend_from_slice(&piece);
            check_size(bytes.len() as u64)?;
        }
        Ok(Reply::Object(bytes))
    }

    async fn list(&self, dir: &str, after: &str) -> Result<Reply, String> {
        let folder = self.path(dir)?;
        // Servers may reject an offset outside the folder.
        let mut objects = match after.starts_with(dir) && after != dir {
            true => self.store.list_with_offset(Some(&folder), &self.path(after)?),
            false => self.store.list(Some(&folder)),
        };
        let mut entries = Vec::new();
        while let Some(object) = step(objects.try_next()).await? {
            let name = object.location.as_ref().strip_prefix(&self.prefix);
            if let Some(name) = name.filter(|name| name.starts_with(dir) && *name > after) {
                let modified_ms = object.last_modified.timestamp_millis().try_into().unwrap_or(0);
                entries.push(Entry { name: name.to_owned(), bytes: object.size, modified_ms });
            }
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Reply::Entries(entries))
    }

    async fn folders(&self, dir: &str) -> Result<Reply, String> {
        let listing = step(self.store.list_with_delimiter(Some(&self.path(dir)?))).await?;
        let names = listing.common_prefixes.iter().filter_map(Path::filename);
        let mut names: Vec<_> = names.map(str::to_owned).collect();
        names.sort();
        Ok(Reply::Folders(names))
    }

    async fn delete(&self, name: &str) -> Result<(), String> {
        match within(STALL_TIMEOUT, self.store.delete(&self.path(name)?)).await? {
            Err(error) if !is_missing_object(&error) => Err(describe(error)),
            _ => Ok(()),
        }
    }

    fn path(&self, name: &str) -> Result<Path, String> {
        Path::parse(format!("{}{name}", self.prefix)).map_err(|_| "invalid name".to_owned())
    }

    fn context<T>(&self, verb: &str, name: &str, result: Result<T, String>) -> Result<T, String> {
        result
            .map_err(|why| format!("cannot {verb} s3://{}/{}{name}: {why}", self.name, self.prefix))
    }
}

async fn step<T>(work: impl Future<Output = object_store::Result<T>>) -> Result<T, String> {
    within(STALL_TIMEOUT, work).await?.map_err(describe)
}

async fn within<T>(timeout: Duration, work: impl Future<Output = T>) -> Result<T, String> {
    let done = tokio::time::timeout(timeout, work).await;
    done.map_err(|_| format!("no response for {} seconds; {CHECK_NETWORK}", timeout.as_secs()))
}
