//! Reads users at the first shard's leader, and changes them by compare-and-set, so that a stale
//! copy never undoes another client's change.

use std::collections::BTreeMap;
use std::sync::Arc;

use cairn_acl::stored_users::{self, CHANGES};
use cairn_acl::user::{DEFAULT, User};
use cairn_cluster::membership::shards::PendingEvent;
use cairn_cluster::membership::user_sync;
use cairn_cluster::routing::ShardRoute;
use cairn_cluster::routing::multi_shard::{Fanout, MIGRATION_TIMEOUT};
use cairn_config::Settings;
use cairn_engine::system_records::SETTINGS;
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::database::STAGE;
use cairn_protocol::number::parse_u64;
use cairn_protocol::resp::{Limits, Proto, Value, ValueDecoder};
use cairn_protocol::slot_map::Unit;
use cairn_replica::batch::Batch;

use super::password_check::check_tenants;
use crate::Shared;

/// The error returned when a shard does not respond.
pub const IN_DOUBT: WireError =
    WireError::Static("TRYAGAIN no shard has answered for this user: send the command again");

/// A hidden key, its value when it was read, and its new value. `None` means absent.
pub(crate) type Replacement = (Vec<u8>, Option<Vec<u8>>, Option<Vec<u8>>);

/// Some users as they were read, and the edits made to them since.
#[derive(Debug, Default)]
pub(super) struct Draft {
    /// The change count at the time of the read.
    pub changes: u64,
    stored: BTreeMap<Vec<u8>, Vec<u8>>,
    edits: BTreeMap<Vec<u8>, Option<User>>,
}

impl Draft {
    pub fn new(changes: u64, stored: BTreeMap<Vec<u8>, Vec<u8>>) -> Draft {
        Draft { changes, stored, edits: BTreeMap::new() }
    }

    /// Returns a user as it was read.
    pub fn stored(&self, name: &[u8]) -> Option<User> {
        self.stored.get(name).map(|rules| stored_users::parse_stored(name, rules))
    }

    /// Returns a user with the edits.
    pub fn get(&self, name: &[u8]) -> Option<User> {
        self.edits.get(name).cloned().unwrap_or_else(|| self.stored(name))
    }

    /// Returns the default user with the edits, whether or not it is stored.
    pub fn default_user(&self, settings: &Settings) -> User {
        self.get(DEFAULT).unwrap_or_else(|| User::implicit_default(&settings.requirepass))
    }

    /// Replaces or deletes a user, who must be among those that were read.
    pub fn set(&mut self, name: &[u8], user: Option<User>) {
        match user.as_ref().map(User::encode) == self.stored(name).as_ref().map(User::encode) {
            true => self.edits.remove(name),
            false => self.edits.insert(name.to_vec(), user),
        };
    }

    /// Returns the names of the users that were read and found.
    pub fn stored_names(&self) -> Vec<Vec<u8>> {
        self.stored.keys().cloned().collect()
    }

    /// Iterates over the names of the users that differ from what was read.
    pub fn edited(&self) -> impl Iterator<Item = &[u8]> {
        self.edits.keys().map(Vec::as_slice)
    }

    fn replacement(&self, name: &[u8]) -> Replacement {
        let new = self.get(name).as_ref().map(User::encode);
        (stored_users::key(name), self.stored.get(name).cloned(), new)
    }
}

/// Accesses users and tenants through the shard leaders. All errors are replies for the client.
pub struct UserStore<'a> {
    pub(super) shared: &'a Shared,
    fanout: Fanout<'a>,
    event: Option<&'a PendingEvent>,
}

impl<'a> UserStore<'a> {
    /// Creates a store that sends requests on behalf of `fanout`.
    pub fn new(shared: &'a Shared, fanout: Fanout<'a>) -> UserStore<'a> {
        let fanout = Fanout { proto: Proto::Resp3, allows_stale: false, once: None, ..fanout };
        UserStore { shared, fanout, event: None }
    }

    /// Makes the first change of a user or of the settings record `event`.
    #[must_use]
    pub fn signing(self, event: Option<&'a PendingEvent>) -> UserStore<'a> {
        UserStore { event, ..self }
    }

    /// Reads keys of the hidden database.
    pub(crate) async fn read_records(
        &self,
        keys: &[Vec<u8>],
    ) -> Result<Vec<Option<Vec<u8>>>, WireError> {
        let read = |batch: &mut Batch| {
            keys.iter().for_each(|key| stored_users::read_record(batch, key));
        };
        let replies = self.execute_on_shard(None, read).await?;
        let values = replies.iter().map(|value| value.as_bytes().map(<[u8]>::to_vec));
        if replies.len() == keys.len() { Ok(values.collect()) } else { Err(IN_DOUBT) }
    }

    /// Reads users.
    pub(super) async fn read(&self, names: &[&[u8]]) -> Result<Draft, WireError> {
        let mut keys: Vec<_> = names.iter().map(|name| stored_users::key(name)).collect();
        keys.push(CHANGES.to_vec());
        let mut values = self.read_records(&keys).await?;
        let changes = values.pop().flatten().and_then(|count| parse_u64(&count)).unwrap_or(0);
        let found =
            names.iter().zip(values).filter_map(|(name, rules)| Some((name.to_vec(), rules?)));
        Ok(Draft::new(changes, found.collect()))
    }

    /// Makes each replacement whose key still has the old value, and returns which were made. With
    /// `are_users`, also waits until the live nodes enforce them.
    pub(crate) async fn replace(
        &self,
        replacements: &[Replacement],
        are_users: bool,
    ) -> Result<Vec<bool>, WireError> {
        if replacements.is_empty() {
            return Ok(Vec::new());
        }
        let unsigned = PendingEvent::default();
        let event = self.event.filter(|_| are_users || replacements[0].0 == SETTINGS);
        let fill = |batch: &mut Batch| {
            let events = event.into_iter().chain(std::iter::repeat(&unsigned));
            for ((key, old, new), event) in replacements.iter().zip(events) {
                let (command, words) =
                    stored_users::replacement(key, old.as_deref(), new.as_deref());
                event.push_signed(batch, command, STAGE, &words);
            }
            if are_users {
                stored_users::push_count(batch);
            }
        };
        let mut replies = self.execute_on_shard(None, fill).await?;
        let changes = replies.pop_if(|_| are_users);
        let made: Vec<bool> =
            replies.iter().map(|reply| !matches!(reply, Value::Null | Value::Int(0))).collect();
        if let Some(event) = event.filter(|_| made.first() == Some(&true)) {
            event.take();
        }
        if let Some(changes) = changes.filter(|_| made.contains(&true)) {
            self.announce(count_in(&changes)).await;
        }
        if made.len() == replacements.len() { Ok(made) } else { Err(IN_DOUBT) }
    }

    /// Stores the edits of `draft`, except those of users who have changed since they were read.
    /// Returns which were stored, in the order of [`Draft::edited`].
    pub(super) async fn commit(&self, draft: &Draft) -> Result<Vec<bool>, WireError> {
        let default_at = draft.edited().position(|name| name == DEFAULT);
        let check = || check_tenants(self.shared, &draft.default_user(&self.shared.config.get()));
        if default_at.is_some() {
            self.catch_up(draft.changes).await;
            check()?;
        }
        let replacements: Vec<_> = draft.edited().map(|name| draft.replacement(name)).collect();
        let made = self.replace(&replacements, true).await?;
        // A tenant may have been created meanwhile. Its creator also checks after writing, so at
        // least one of the two sees the other.
        if default_at.is_some_and(|at| made[at])
            && let Err(refusal) = check()
        {
            let (key, old, new) = draft.replacement(DEFAULT);
            self.replace(&[(key, new, old)], true).await?;
            return Err(refusal);
        }
        Ok(made)
    }

    /// Applies `edit` to the current version of some users, again after each conflict. Returns the
    /// number of users that it changed.
    pub(super) async fn update(
        &self,
        names: &[&[u8]],
        edit: impl Fn(&mut Draft) -> Result<(), WireError>,
    ) -> Result<usize, WireError> {
        let mut changed = 0;
        loop {
            let mut draft = self.read(names).await?;
            edit(&mut draft)?;
            let made = self.commit(&draft).await?;
            changed += made.iter().filter(|is_made| **is_made).count();
            if made.is_empty() {
                // Another client may have just made the same change.
                self.announce(draft.changes).await;
            }
            if !made.contains(&false) {
                return Ok(changed);
            }
        }
    }

    /// Waits until this node enforces change number `changes`.
    pub(super) async fn catch_up(&self, changes: u64) {
        super::catch_up(self.shared, self.fanout.stats, changes).await;
    }

    /// Waits until all live nodes enforce change number `changes`.
    async fn announce(&self, changes: u64) {
        self.catch_up(changes).await;
        if let Some(peers) = &self.shared.peers {
            user_sync::announce(peers, self.shared.first_replica(), changes).await;
        }
    }

    /// Sends a batch to the shard that owns `family`, or else the first shard, and returns the
    /// replies.
    pub async fn execute_on_shard(
        &self,
        family: Option<u64>,
        fill: impl Fn(&mut Batch),
    ) -> Result<Vec<Value>, WireError> {
        let fanout = &self.fanout;
        let (start, first) = (clock::now(), ShardRoute::Local(Arc::clone(fanout.shards.first())));
        let mut backoff = Backoff::fast();
        while start.elapsed() < MIGRATION_TIMEOUT {
            let (table, unit) = (fanout.shards.table(), family.map(Unit::of_family));
            let route = unit.and_then(|unit| table.route(table.holder(unit))).unwrap_or(&first);
            let answer = fanout.ask(route, &fill).await.map_err(|_| IN_DOUBT)?;
            let Some(unit) = unit.filter(|_| answer.is_wrong_shard) else {
                return values_in(&answer.reply);
            };
            table.record_misroute(unit, route.shard());
            backoff.wait().await;
        }
        Err(IN_DOUBT)
    }
}

/// Decodes all replies, or returns the first error among them.
fn values_in(mut replies: &[u8]) -> Result<Vec<Value>, WireError> {
    let mut values = Vec::new();
    while let Ok((len, Some(value))) = ValueDecoder::new(Limits::AUTHENTICATED).decode(replies) {
        if let Value::Error(text) = value {
            return Err(WireError::Custom(text));
        }
        values.push(value);
        replies = &replies[len..];
    }
    Ok(values)
}

/// Returns the value of an integer reply, or 0 for any other type.
pub fn count_in(value: &Value) -> u64 {
    if let Value::Int(count) = value { count.cast_unsigned() } else { 0 }
}
