//! CAIRN.MAP: passes a file descriptor for a string or artifact over the Unix socket.

use std::fs::File;
use std::os::fd::AsFd;
use std::sync::Arc;

use cairn_cluster::routing::ShardRoute;
use cairn_cluster::routing::router::Router;
use cairn_engine::{OpEnv, has_passed};
use cairn_host::{clock, entropy};
use cairn_protocol::Cause;
use cairn_protocol::artifact::Artifact;
use cairn_protocol::command::CommandId;
use cairn_protocol::resp::{Argv, Value as Reply, Writer};
use cairn_replica::effects::count_effects;
use cairn_replica::replica::Replica;
use cairn_store::{Db, Lookup, Reach, Record, Type, Value, View};

use super::key_ops::{KeyOpError, KeyOps};
use crate::clients::mapped_values::{MapLimit, MappedSize, MappedValue, Source};
use crate::connection::Disconnected;
use crate::connection::caller::Caller;
use crate::connection::local_reads::ReadAuthority;
use crate::connection::routes::Routes;
use crate::connection::scratch_buffers::Scratch;
use crate::connection::socket::Socket;

const NOT_LOCAL: &str = "ERR CAIRN.MAP passes a descriptor, which requires the Unix socket: \
                         connect to the path that INFO server reports as unixsocket";

/// The result of a lookup in the local replica.
enum LocalLookup {
    Found(Arc<MappedValue>),
    Artifact(Artifact),
    Missing,
    /// Inconclusive: the leader must be asked.
    Unknown,
}

/// Executes CAIRN.MAP for one client.
pub(super) struct MapCommand<'a> {
    caller: &'a Caller,
    routes: &'a mut Routes,
    socket: &'a Socket,
}

impl<'a> MapCommand<'a> {
    pub(super) fn new(caller: &'a Caller, routes: &'a mut Routes, socket: &'a Socket) -> Self {
        MapCommand { caller, routes, socket }
    }

    fn keys(&mut self) -> KeyOps<'_> {
        KeyOps::new(self.caller, self.routes)
    }

    /// Replies with the length of a string or artifact, and attaches its file descriptor.
    pub(in crate::connection) async fn run(
        &mut self,
        scratch: &mut Scratch,
        key: &[u8],
    ) -> Result<(), Disconnected> {
        let opened = self.open_mapped(key).await;
        let mut w = self.caller.writer(&mut scratch.out);
        match opened {
            Ok(Some((file, len_bytes))) if !self.caller.session.is_silent() => {
                w.int(len_bytes as i64);
                self.socket.flush_with(&mut scratch.out, file.as_fd()).await?;
            }
            Ok(_) => w.null(),
            Err(KeyOpError::Reply(text)) => w.error_text(&text),
            Err(KeyOpError::Closed) => return Err(Disconnected),
        }
        Ok(())
    }

    async fn open_mapped(&mut self, key: &[u8]) -> Result<Option<(File, u64)>, KeyOpError> {
        if self.caller.client.unixsocket.is_none() {
            return Err(NOT_LOCAL.to_owned().into());
        }
        let lookup = match &self.routes.current_route() {
            ShardRoute::Local(router) => self.lookup_mapped(router, key).await?,
            ShardRoute::Remote(_) => LocalLookup::Unknown,
        };
        let value = match lookup {
            LocalLookup::Found(value) => value,
            LocalLookup::Artifact(artifact) => return self.open_artifact(artifact).await,
            LocalLookup::Missing => return Ok(None),
            LocalLookup::Unknown => match self.keys().read_key_value(CommandId::Get, key).await {
                Ok(Reply::Bulk(bytes)) => {
                    let source = Source::Fetched(entropy::random_u64());
                    let value = self.reserve(source, bytes.len() as u64)?;
                    fill_in_background(value, move |value| value.fill(Value::Inline(&bytes)))
                        .await?
                }
                Err(KeyOpError::Reply(text)) if Cause::of(&text) == Some(Cause::WrongType) => {
                    match self.keys().artifact_at(key).await? {
                        Some(artifact) => return self.open_artifact(artifact).await,
                        None => return Ok(None),
                    }
                }
                other => return other.map(|_| None),
            },
        };
        let file = value.open().map_err(|why| format!("ERR the value cannot be mapped: {why}"))?;
        Ok(Some((file, value.len_bytes)))
    }

    async fn open_artifact(&self, artifact: Artifact) -> Result<Option<(File, u64)>, KeyOpError> {
        let opened = self
            .socket
            .wait_sending_messages(self.caller.thread.shared.artifacts.open(artifact))
            .await;
        Ok(Some((opened??, artifact.len_bytes)))
    }

    /// Looks up the value in the local replica, once that has all acknowledged writes.
    async fn lookup_mapped(&self, router: &Router, key: &[u8]) -> Result<LocalLookup, KeyOpError> {
        let replica = router.replica();
        let authority = ReadAuthority::of(replica, &self.caller.session);
        if authority.is_none() && !router.catch_up().await {
            return Ok(LocalLookup::Unknown);
        }
        let (mapped, db) = (&self.caller.thread.shared.mapped, Db(self.caller.session.db));
        let still_holds = || authority.is_none_or(|authority| authority.holds(replica));
        if replica.paging.is_on() {
            let lookup =
                Lookup { db, key, members: Vec::new(), reach: Reach::Key, is_write: false };
            Box::pin(replica.prefetch(vec![lookup], &self.caller.thread.stats)).await;
        }
        let (pool, now_ms) = {
            let engine = replica.read_data();
            let now_ms = replica.wall_ms().max(engine.store().clock_ms());
            // STRLEN records the access, and checks that this shard still owns the key.
            let (words, at) = ([&b"STRLEN"[..], key], OpEnv { now_ms, seed: 0 });
            let (spec, touch) = (CommandId::StrLen.spec(), self.caller.session.touch);
            let w = &mut Writer::suppressed();
            match engine.read_or_defer(spec, db, Argv::from(&words), None, touch, &at, w) {
                Ok(effects) if effects.misrouted == 0 => {
                    count_effects(&self.caller.thread.stats, &effects)
                }
                _ => return Ok(LocalLookup::Unknown),
            }
            let (view, pool) = (engine.store().view(), engine.store().uuid());
            let found = match find(&view, db, key, now_ms) {
                Ok(None) => Some(LocalLookup::Missing),
                Ok(Some((record, id))) => match record.artifact() {
                    Some(artifact) => Some(LocalLookup::Artifact(artifact)),
                    None => {
                        mapped.find(Source::Pool(pool, id), clock::now()).map(LocalLookup::Found)
                    }
                },
                Err(()) => Some(LocalLookup::Unknown),
            };
            if let Some(lookup) = found {
                return Ok(if still_holds() { lookup } else { LocalLookup::Unknown });
            }
            (pool, now_ms)
        };
        self.copy_to_mapping(replica, (pool, now_ms), key, still_holds).await
    }

    /// Copies the value from a pinned root. The pin also keeps its id valid, since any later change
    /// writes new blocks.
    async fn copy_to_mapping(
        &self,
        replica: &Replica,
        (pool, now_ms): ([u8; 16], u64),
        key: &[u8],
        still_holds: impl Fn() -> bool,
    ) -> Result<LocalLookup, KeyOpError> {
        let (pinned, db) = (replica.pin(&self.caller.thread.stats), Db(self.caller.session.db));
        let is_here = pinned.has(db, key) && replica.read_data().store().uuid() == pool;
        let (id, len_bytes) = match find(&pinned.view(), db, key, now_ms) {
            Ok(Some((record, id))) if record.ty() == Type::String && is_here && still_holds() => {
                (id, record.value().len())
            }
            _ => return Ok(LocalLookup::Unknown),
        };
        let (value, key) = (self.reserve(Source::Pool(pool, id), len_bytes)?, key.to_vec());
        let copy = move |value: &MappedValue| {
            if let Ok(Some((record, _))) = find(&pinned.view(), db, &key, now_ms) {
                value.fill(record.value());
            }
        };
        fill_in_background(value, copy).await.map(LocalLookup::Found)
    }

    /// Reserves a file for a value. Mapped values share the memory limit with the data, and the
    /// open file limit with the clients.
    pub(in crate::connection) fn reserve(
        &self,
        source: Source,
        len_bytes: u64,
    ) -> Result<Arc<MappedValue>, String> {
        let (shared, settings) = (&self.caller.thread.shared, self.caller.thread.settings());
        let used = |router: &Arc<Router>| router.replica().read_data().store().usage().live_bytes;
        let limit_bytes = match shared.shards.is_sharded() {
            true => settings.memory.unwrap_or_default(),
            false => shared.first_replica().read_data().store().limit_bytes(),
        };
        let bytes = limit_bytes.saturating_sub(shared.shards.local().iter().map(used).sum());
        let files = settings.maxclients.saturating_sub(shared.clients.len() as u64);
        let reserved =
            shared.mapped.reserve((source, len_bytes), MappedSize { bytes, files }, clock::now());
        reserved.map_err(|short| match short {
            MapLimit::Bytes => format!(
                "OOM a mapped value is a copy that counts towards 'maxmemory', and there is no \
                 space for {len_bytes} more bytes: unmap others, or raise the limit"
            ),
            MapLimit::Files => {
                "ERR mapped values and clients together have reached 'maxclients'".to_owned()
            }
        })
    }
}

/// Returns the string or artifact at a key, with its value id. Fails on any other type and on
/// corruption.
fn find<'v>(
    view: &View<'v>,
    db: Db,
    key: &[u8],
    now_ms: u64,
) -> Result<Option<(Record<'v>, cairn_store::ValueId)>, ()> {
    let record = view.get(db, &view.key(key)).map_err(drop)?;
    match record.filter(|record| !has_passed(record.deadline_ms(), now_ms)) {
        None => Ok(None),
        Some(record) if !matches!(record.ty(), Type::String | Type::Artifact) => Err(()),
        Some(record) => Ok(Some((record, view.value_id(&record).map_err(drop)?))),
    }
}

/// Copies the value on a blocking thread.
async fn fill_in_background(
    value: Arc<MappedValue>,
    fill: impl FnOnce(&MappedValue) + Send + 'static,
) -> Result<Arc<MappedValue>, KeyOpError> {
    if value.is_filled() {
        return Ok(value);
    }
    let filled = tokio::task::spawn_blocking(move || {
        fill(&value);
        value
    });
    filled.await.map_err(|_| KeyOpError::Closed)
}
