//! Reads the [event log](cairn_protocol::event) of all shards, and adds the events that belong to no
//! operation on data.

use std::time::Duration;

use cairn_engine::ENGINE_V6;
use cairn_protocol::command::CommandId;
use cairn_protocol::event::{Event, sign};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::{Argv, Limits, Value, ValueDecoder};
use cairn_replica::batch::Batch;
use cairn_store::Db;
use futures_util::future::join_all;
use parking_lot::Mutex;

use super::ShardManager;
use crate::routing::ShardRoute;
use crate::routing::multi_shard::Fanout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// The event of a client's command. The write that makes the change is signed with it, so that both
/// are in one log entry.
#[derive(Debug, Default)]
pub struct PendingEvent(Mutex<Option<Event>>);

impl PendingEvent {
    /// Holds `event`, if there is one.
    pub fn new(event: Option<Event>) -> PendingEvent {
        PendingEvent(Mutex::new(event))
    }

    /// Adds a write to the first shard, which records the event if it changes anything.
    pub fn push_signed(&self, batch: &mut Batch, command: CommandId, db: u64, words: &[&[u8]]) {
        let mut push = |argv: Argv<'_>| batch.push_write(command.spec(), db, argv, false);
        match self.encoded() {
            Some(event) => sign(Argv::from(words), &event, push),
            None => push(Argv::from(words)),
        }
    }

    /// Whether the event has yet to be recorded.
    pub fn is_pending(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Removes the event, once a signed write has recorded it.
    pub fn take(&self) -> Option<Event> {
        self.0.lock().take()
    }

    pub(super) fn encoded(&self) -> Option<Vec<u8>> {
        let mut bytes = Vec::new();
        self.0.lock().as_ref().map(|event| event.encode(&mut bytes)).map(|()| bytes)
    }
}

impl ShardManager {
    /// Records the event of a command that has succeeded without a signed write.
    pub async fn record_unsigned(&self, pending: &PendingEvent) {
        if let Some(event) = pending.take()
            && let Err(why) = self.record_event(&event).await
        {
            let (user, command) = (event.user.escape_ascii(), event.detail.escape_ascii());
            tracing::warn!("the event log may lack '{command}' of user '{user}': {why}");
        }
    }

    /// Returns the events from `since_ms` on, in no particular order.
    ///
    /// # Errors
    /// A shard does not answer.
    pub async fn events(&self, since_ms: u64) -> Result<Vec<Event>, String> {
        let parts: Result<Vec<_>, _> = self.events_by_shard(since_ms).await.into_iter().collect();
        Ok(parts?.concat())
    }

    /// Returns each shard's events from `since_ms` on, or why it does not answer.
    pub async fn events_by_shard(&self, since_ms: u64) -> Vec<Result<Vec<Event>, String>> {
        if !self.has_event_log() {
            return Vec::new();
        }
        let table = self.shards.table();
        let shards = [ShardId::FIRST].into_iter().chain(table.map.shards.keys().copied());
        let reads: Vec<_> = shards.map(|shard| self.shard_events(shard, since_ms)).collect();
        join_all(reads).await
    }

    /// Returns one shard's events from `since_ms` on. Needs [`Self::has_event_log`].
    ///
    /// # Errors
    /// The shard does not answer.
    pub async fn shard_events(&self, shard: ShardId, since_ms: u64) -> Result<Vec<Event>, String> {
        let since = since_ms.to_string();
        let (spec, words) = (CommandId::InternalEvents.spec(), [b"_events", since.as_bytes()]);
        let fill = |batch: &mut Batch| batch.push_read(spec, 0, Argv::from(&words), false);
        let reply = self.ask_event_log(shard, fill).await?;
        let events = reply.as_bytes().and_then(Event::decode_all);
        let events = events.ok_or_else(|| format!("shard {shard} sent invalid events"))?;
        Ok(events.into_iter().map(|it| Event { shard: shard.0.into(), ..it }).collect())
    }

    /// Adds an event, with the time of its log entry.
    ///
    /// # Errors
    /// The first shard does not answer, or a member is too old.
    pub async fn record_event(&self, event: &Event) -> Result<(), String> {
        if !self.has_event_log() {
            return Err("the event log needs all members to be upgraded".to_owned());
        }
        let (spec, mut bytes) = (CommandId::InternalEvent.spec(), Vec::new());
        event.encode(&mut bytes);
        let words = [&b"_event"[..], &bytes];
        let fill =
            |batch: &mut Batch| batch.push_write(spec, Db::STAGE.0, Argv::from(&words), false);
        self.ask_event_log(ShardId::FIRST, fill).await.map(drop)
    }

    /// Whether all members know the event log.
    pub fn has_event_log(&self) -> bool {
        self.shards.first().replica().engine_version() >= ENGINE_V6
    }

    async fn ask_event_log(
        &self,
        shard: ShardId,
        fill: impl FnOnce(&mut Batch),
    ) -> Result<Value, String> {
        let silent = || format!("shard {shard} does not answer");
        let route = match shard {
            ShardId::FIRST => ShardRoute::Local(self.shards.first().clone()),
            _ => self.shards.table().route(shard).ok_or_else(silent)?.clone(),
        };
        // Unlike a plain submission, this costs a standalone node no log entry for each poll.
        let fanout = Fanout::of_node(&self.shards, &self.stats);
        let reply = tokio::select! {
            biased;
            asked = fanout.ask(&route, fill) => asked.map_err(|_| silent())?.reply,
            () = self.sleep(REQUEST_TIMEOUT) => return Err(silent()),
        };
        match ValueDecoder::new(Limits::AUTHENTICATED).decode(&reply).ok().and_then(|it| it.1) {
            Some(Value::Error(why)) => Err(format!("shard {shard}: {why}")),
            reply => reply.ok_or_else(silent),
        }
    }
}
