//! A store for tower-sessions.

use async_trait::async_trait;
use tower_sessions_core::SessionStore;
use tower_sessions_core::session::{Id, Record};
use tower_sessions_core::session_store::{Error as StoreError, Result};

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::json::Json;

/// Stores each [web session](crate#web-sessions) as JSON in a string key that expires with the
/// session.
#[derive(Clone, Debug)]
pub struct Sessions {
    client: Client,
    prefix: String,
    is_cache: bool,
}

impl Sessions {
    /// Creates a store in the client's database. Each key is `prefix` followed by the session id.
    #[must_use]
    pub fn new(client: Client, prefix: impl Into<String>) -> Self {
        Self { client, prefix: prefix.into(), is_cache: false }
    }

    /// Like [`Sessions::new`], for the cache of a `CachingSessionStore`: `save` also stores a
    /// missing session, which refills the cache. A request that races with a logout can therefore
    /// restore the session.
    #[must_use]
    pub fn cache(client: Client, prefix: impl Into<String>) -> Self {
        Self { is_cache: true, ..Self::new(client, prefix) }
    }

    fn key(&self, id: &Id) -> String {
        format!("{}{id}", self.prefix)
    }

    /// Stores the record under a SET condition, and returns whether it was stored. A cache ignores
    /// the condition, since its backing store decides which sessions exist and what their ids are.
    async fn set_if(&self, condition: &str, record: &Record) -> Result<bool> {
        let text = Json(record).encode().map_err(|why| StoreError::Encode(why.to_string()))?;
        // SET accepts an expiry time in the past, but it must be positive.
        let deadline_ms = (record.expiry_date.unix_timestamp_nanos() / 1_000_000).max(1) as i64;
        let set =
            Cmd::new("SET").arg(self.key(&record.id)).arg(text).flag(condition, !self.is_cache);
        let reply = self.client.call::<Option<()>>(set.arg("PXAT").int(deadline_ms)).await;
        Ok(reply.map_err(store_error)?.is_some())
    }
}

#[async_trait]
impl SessionStore for Sessions {
    async fn create(&self, record: &mut Record) -> Result<()> {
        while !self.set_if("NX", record).await? {
            record.id = Id::default();
        }
        Ok(())
    }

    async fn save(&self, record: &Record) -> Result<()> {
        // XX keeps a slow request from restoring a session whose user has since logged out.
        self.set_if("XX", record).await.map(drop)
    }

    async fn load(&self, id: &Id) -> Result<Option<Record>> {
        self.client.get_value(self.key(id)).await.map_err(store_error)
    }

    async fn delete(&self, id: &Id) -> Result<()> {
        self.client.del([self.key(id)]).await.map(drop).map_err(store_error)
    }
}

fn store_error(error: Error) -> StoreError {
    match error {
        Error::UnexpectedReply { .. } => StoreError::Decode(error.to_string()),
        _ => StoreError::Backend(error.to_string()),
    }
}
