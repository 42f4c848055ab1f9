//! Client-side caching: reads are served from memory until the server invalidates their keys.

use std::time::{Duration, Instant};

use cairn_protocol::command::CommandId as Id;
use cairn_protocol::resp::Value;

use crate::client::Client;
use crate::cmd::Cmd;
use crate::error::Error;
use crate::options::Options;
use crate::reply::{FromValue, read};
use crate::request::Request;
use crate::retry::{Effect, RetryState};

/// Maximum age of a cached reply. It bounds staleness during a partition, when a node still answers
/// pings but sends no invalidations.
const AGE_MAX: Duration = Duration::from_secs(60);

/// A [cache](crate#a-cache-in-the-client) of one database. Clones share the cached replies.
#[derive(Clone, Debug)]
pub struct Cache {
    client: Client,
}

impl Client {
    /// Opens a cache of about `bytes_max` bytes for this handle's database, on a dedicated
    /// connection. It reflects the writes of this client and its clones as soon as they return.
    ///
    /// # Errors
    /// See [`Client::open`]. The server must support RESP3 and allow CLIENT TRACKING.
    pub async fn open_cache(&self, bytes_max: usize) -> Result<Cache, Error> {
        let options = self.options().clone().select(self.database_id());
        let options = Options {
            cache_bytes: Some(bytes_max),
            route_to_leaders: false,
            protocol: None,
            ..options
        };
        let client = Client::open(options).await?;
        self.caches().add(client.link());
        Ok(Cache { client })
    }
}

/// # Errors
/// All methods: see [`Error`].
impl Cache {
    /// GET: returns the key's value, from the cache if possible.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, Error> {
        self.call(Cmd::new("GET").arg(key)).await
    }

    /// Runs a single-key read through the cache. An uncacheable command is an [`Error::Usage`].
    pub async fn call<T: FromValue>(&self, mut cmd: Cmd) -> Result<T, Error> {
        cmd.unshare();
        let key = cmd.first_key().filter(|_| cmd.spec().is_some_and(|spec| is_cacheable(spec.id)));
        let key = key.ok_or_else(|| Error::Usage(format!("{} cannot be cached", cmd.name())))?;
        let mut attempts = RetryState::new(self.client.options(), Effect::Read);
        loop {
            let outcome = self.look_up(key, &cmd).await;
            if !attempts.wait_to_retry(outcome.as_ref().map(std::slice::from_ref)).await {
                return read(outcome?);
            }
        }
    }

    /// Evicts the key, so that the next read goes to the server. Useful after another client's write,
    /// whose invalidation may still be on its way.
    pub async fn forget(&self, key: impl AsRef<[u8]>) {
        if let Ok(connection) = self.client.connection().await {
            connection.with_cache(|store| store.forget(key.as_ref()));
        }
    }

    async fn look_up(&self, key: &[u8], cmd: &Cmd) -> Result<Value, Error> {
        let (connection, now) = (self.client.connection().await?, Instant::now());
        let found = connection.with_cache(|store| {
            store.get(key, cmd.cache_key(), now).ok_or_else(|| store.ticket(key))
        });
        let ticket = match found.ok_or(Error::NotSent)? {
            Ok(reply) => return Ok(reply),
            Err(ticket) => ticket,
        };
        // Fetch the TTL too, so that the cached reply expires with the key. The server sends an
        // invalidation only when it deletes the expired key, which may be much later.
        let request = Request::pipeline(None, vec![Cmd::new("PTTL").arg(key), cmd.clone()]);
        let mut replies = self.client.send_on(&connection, request, None).await?;
        let reply: Value = read(replies.pop().unwrap_or(Value::Null))?;
        let ttl_ms: i64 = read(replies.pop().unwrap_or(Value::Null))?;
        let ttl = u64::try_from(ttl_ms).map_or(AGE_MAX, Duration::from_millis).min(AGE_MAX);
        connection.with_cache(|store| store.put(ticket, cmd.cache_key(), &reply, now + ttl));
        Ok(reply)
    }
}

/// Whether the reply depends only on a single key, not on time or randomness.
fn is_cacheable(id: Id) -> bool {
    matches!(id, Id::Get | Id::GetRange | Id::StrLen | Id::JsonGet)
        || matches!(id, Id::HGet | Id::HMGet | Id::HGetAll | Id::HExists | Id::HLen)
        || matches!(id, Id::LIndex | Id::LRange | Id::LLen)
        || matches!(id, Id::SIsMember | Id::SMembers | Id::SCard)
        || matches!(id, Id::ZScore | Id::ZRange | Id::ZCard)
}
