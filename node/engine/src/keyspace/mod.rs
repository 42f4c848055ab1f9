//! The keyspace as command handlers see it.
//!
//! A handler gets a [`ReadContext`] or a [`WriteContext`]: one database as of `now_ms`. Expired
//! keys do not exist. Readers ignore them; writers delete them on access, so that each is counted
//! as expired once.
//!
//! Handlers never mutate the store directly. All writes go through [`store_writer`], including the
//! collection methods in its sibling modules.

pub(crate) mod admission;
mod apply_merge;
pub(crate) mod backfill;
pub(crate) mod consolidation;
pub(crate) mod coverage;
pub mod database_names;
pub(crate) mod database_rules;
mod databases;
pub(crate) mod dedup;
pub(crate) mod derived_updates;
pub(crate) mod event_log;
pub(crate) mod eviction_policy;
mod hashes_and_sets;
pub(crate) mod imported_accesses;
mod indexes;
mod integer_tables;
mod json;
pub(crate) mod key_counts;
mod lists;
pub(crate) mod locks;
mod module_types;
pub(crate) mod ownership;
pub(crate) mod page_lookups;
pub(crate) mod policies;
pub(crate) mod prefetch;
pub(crate) mod shard_map;
mod shard_state;
pub(crate) mod snapshot_and_branch_ids;
pub(crate) mod staged_arguments;
mod store_writer;
mod streams;
mod strings;
pub mod system_records;
pub mod tenant_databases;
pub(crate) mod tenants;
pub(crate) mod transaction_records;
mod zsets;

pub(crate) use hashes_and_sets::MembersPlan;
pub(crate) use json::PlannedChange;
pub(crate) use lists::cost_of;
pub(crate) use shard_state::SYSTEM_RECORD_META;
pub(crate) use store_writer::StoreWriter;
pub(crate) use streams::Growth;
pub(crate) use strings::WRITE_CHUNK_BYTES;
pub(crate) use zsets::{Missing, ZSetPlan};

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use cairn_protocol::command::CommandId;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Writer;
use cairn_store::{Db, DirectCopy, Key, LargeValue, MissingPages, Pin, Record, Type, View};

use crate::base::effects::Effects;
use crate::base::expiry::{exists_at, has_passed};
use crate::base::failure::{Failure, Outcome};
use crate::base::seeded_rng::OpEnv;
use crate::keyspace::admission::AdmissionState;
use crate::keyspace::ownership::Units;
use crate::observe::events::{EventMark, EventName};
use crate::observe::key_versions::KeyVersions;
use crate::observe::recency::{Recency, db_scoped_hash};
use crate::observe::running_script::RunningScript;
use crate::observe::watch::Watches;
use crate::query::budget::Budget;
use crate::values::encoding_limits::Limits;
use crate::values::hashes_and_sets::Members;
use crate::values::string;

/// Whether a lookup updates the key's access metadata (`OBJECT IDLETIME`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Touch {
    /// Record the access.
    #[default]
    Use,
    /// Record the access and report it to the leader, for follower reads.
    Report,
    /// Do not record it: the command reads only metadata, or the client set `CLIENT NO-TOUCH`.
    Peek,
    /// The reader is a tool with a pool of its own, to which merge bases are visible too.
    Offline,
}

/// The context of a read-only command.
pub(crate) struct ReadContext<'a> {
    pub(crate) view: View<'a>,
    pub(crate) recency: &'a Recency,
    /// Unit ownership, which determines the keys visible to clients.
    pub(crate) units: &'a Units,
    pub(crate) db: Db,
    pub(crate) now_ms: u64,
    pub(crate) seed: u64,
    /// A prehashed key, reused to avoid hashing it again.
    pub(crate) hashed: Option<Key<'a>>,
    pub(crate) hold: RootHold,
    /// Whether no other client needs the lock, so that a search may hold it longer.
    pub(crate) is_uncontended: bool,
    /// Whether lookups update access metadata.
    pub(crate) touch: Touch,
    /// The running script's state, if available.
    pub(crate) running: Option<&'a RunningScript>,
    /// The change counters, unless the root is pinned.
    pub(crate) versions: Option<&'a KeyVersions>,
    /// Reply bytes that the caller sends zero-copy from the pool.
    pub(crate) zero_copy: Option<ZeroCopyReply>,
    pub(crate) effects: Effects,
}

/// How a reader keeps the version of the data that it reads from being freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RootHold {
    /// The reader holds the shard's lock. That blocks other clients, so slow reads are deferred and
    /// rerun on a pinned root.
    Lock,
    /// The reader holds a guard that blocks no other client, but lasts only until the call returns.
    Call,
    /// A pin held until the reply is sent, so large values need no copy.
    Pin,
}

/// The payload of a zero-copy bulk reply, excluding its header and final CRLF.
#[derive(Debug, Clone)]
pub struct ZeroCopyReply {
    /// The string value in the pool.
    pub value: LargeValue,
    /// The bytes to send, within the string's bounds.
    pub range: Range<u64>,
    /// The first of those bytes, if they were read past the page cache.
    copy: Option<Arc<DirectCopy>>,
}

impl ZeroCopyReply {
    /// Passes a part of the reply's range to `sink`. `pin` must hold the value.
    ///
    /// # Errors
    /// The pool is corrupt.
    pub fn read<'a>(
        &'a self,
        pin: &'a Pin,
        part: Range<u64>,
        sink: impl FnMut(&'a [u8]),
    ) -> cairn_store::Result<()> {
        match &self.copy {
            Some(copy) => copy.read(pin.large_value(self.value), part, sink),
            None => pin.large_value(self.value).read(part, sink),
        }
    }

    /// Returns the pages that must be fetched next before `part` can be read without blocking.
    pub fn missing_pages(&self, pin: &Pin, part: Range<u64>) -> MissingPages {
        pin.large_value(self.value).missing_pages(self.mapped_part(part))
    }

    /// Returns the same reply without its buffers, which a slow client must not hold.
    #[must_use]
    pub fn without_copy(&self) -> ZeroCopyReply {
        ZeroCopyReply { value: self.value, range: self.range.clone(), copy: None }
    }

    fn mapped_part(&self, part: Range<u64>) -> Range<u64> {
        self.copy.as_ref().map_or(part.clone(), |copy| copy.rest_of(part))
    }
}

/// Maximum string size copied under the lock, about 30 us. A pin costs more: it takes the write
/// lock and forces writers to copy the blocks they touch next.
pub(crate) const COPIED_BYTES_MAX: u64 = 256 << 10;

/// Maximum string bytes scanned under the shard's lock, about 50 us.
pub(crate) const READ_BYTES_MAX: u64 = 256 << 10;

/// Maximum elements visited under the shard's lock, about 100 us.
const LOCKED_ELEMENTS_MAX: u64 = 1000;

impl<'a> ReadContext<'a> {
    /// Creates a context on a root protected by `hold`.
    pub(crate) fn of_view(
        view: View<'a>,
        recency: &'a Recency,
        db: Db,
        at: &OpEnv,
        hold: RootHold,
        touch: Touch,
    ) -> ReadContext<'a> {
        let OpEnv { now_ms, seed } = *at;
        let view = view.at(now_ms);
        ReadContext {
            view,
            recency,
            units: &ownership::ALL,
            db,
            now_ms,
            seed,
            hashed: None,
            hold,
            is_uncontended: false,
            touch,
            running: None,
            versions: None,
            zero_copy: None,
            effects: Effects::default(),
        }
    }

    /// Returns the budget of a query, which defers a slow one if the shard is locked.
    pub(crate) fn query_budget(&self) -> Budget {
        match self.hold {
            RootHold::Lock if self.is_uncontended => Budget::uncontended(),
            hold => Budget::new(hold == RootHold::Lock),
        }
    }

    /// Call before starting a reply over `elements` elements. If they are too many to visit under
    /// the shard's lock, the read is deferred to a pinned root.
    #[inline]
    pub(crate) fn check_element_budget(&self, elements: u64) -> Outcome {
        if self.hold != RootHold::Lock || elements <= LOCKED_ELEMENTS_MAX {
            return Ok(());
        }
        Err(Failure::Deferred)
    }

    /// Defers the read if `len_bytes` is too much to scan under the lock.
    #[inline]
    pub(crate) fn check_scan_budget(&self, len_bytes: u64) -> Outcome {
        if self.hold != RootHold::Lock || len_bytes <= READ_BYTES_MAX {
            return Ok(());
        }
        Err(Failure::Deferred)
    }

    /// Defers the read if `bytes` is too much to copy under the lock.
    pub(crate) fn check_copy_budget(&self, bytes: u64) -> Outcome {
        if self.hold != RootHold::Lock || bytes <= COPIED_BYTES_MAX {
            return Ok(());
        }
        Err(Failure::Deferred)
    }

    /// Replies with an in-bounds range of a string. Large ranges are deferred until the root is
    /// pinned, then sent zero-copy.
    #[inline]
    pub(crate) fn reply_with(
        &mut self,
        record: &Record<'_>,
        range: Range<u64>,
        w: &mut Writer<'_>,
    ) -> Outcome {
        let len_bytes = range.end - range.start;
        match (self.hold, record.value().as_large()) {
            (RootHold::Lock, Some(_)) if len_bytes > COPIED_BYTES_MAX => Err(Failure::Deferred),
            (RootHold::Pin, Some(value)) if len_bytes > COPIED_BYTES_MAX => {
                let copy = record.value().read_direct(range.clone()).map(Arc::new);
                let reply = ZeroCopyReply { value, range, copy };
                // Detect corruption while an error reply is still possible.
                record.value().read(reply.mapped_part(reply.range.clone()), |_| {})?;
                w.bulk_header(len_bytes as usize);
                self.zero_copy = Some(reply);
                Ok(())
            }
            _ => string::reply_range(record, range, w),
        }
    }

    /// Returns the key's record, or `None` if it is missing or expired. Counts a hit or miss.
    #[inline]
    pub(crate) fn find(&mut self, key: &[u8], touch: Touch) -> Outcome<Option<Record<'a>>> {
        let key = reuse_hash(self.hashed, key).unwrap_or_else(|| self.view.key(key));
        self.find_hashed(&key, touch)
    }

    /// Like [`find`](Self::find), for a prehashed key.
    #[inline]
    pub(crate) fn find_hashed(
        &mut self,
        key: &Key<'_>,
        touch: Touch,
    ) -> Outcome<Option<Record<'a>>> {
        match self.view.get(self.db, key)? {
            Some(record) if self.exists(&record)? => {
                self.effects.hits += 1;
                if touch == Touch::Use && self.touch != Touch::Peek {
                    let hash = db_scoped_hash(self.db, key.hash);
                    self.recency.touch_by_read(hash, self.now_ms);
                    if self.touch == Touch::Report {
                        self.recency.buffer_for_leader(hash, self.now_ms);
                    }
                }
                Ok(Some(record))
            }
            _ => {
                self.effects.misses += 1;
                Ok(None)
            }
        }
    }

    /// Returns the hash or set at `key`, or `None` if the key is missing or expired.
    #[inline]
    pub(crate) fn members(&mut self, key: &[u8], ty: Type) -> Outcome<Option<Members<'a>>> {
        match self.find(key, Touch::Use)? {
            Some(record) => Members::of(&self.view, &record, ty).map(Some),
            None => Ok(None),
        }
    }

    /// Returns whether a stored record is live, that is, has not expired.
    #[inline]
    pub(crate) fn exists(&self, record: &Record<'_>) -> cairn_store::Result<bool> {
        exists_at(&self.view, record, self.now_ms)
    }

    /// Whether a scanned record is live and owned by this shard.
    #[inline]
    pub(crate) fn is_visible(&self, record: &Record<'_>) -> cairn_store::Result<bool> {
        Ok(self.exists(record)? && self.units.is_key_visible(self.db, record)?)
    }
}

/// Returns `hashed` if it borrows this exact slice, to avoid rehashing.
#[inline]
fn reuse_hash<'k>(hashed: Option<Key<'k>>, bytes: &[u8]) -> Option<Key<'k>> {
    hashed.filter(|key| std::ptr::eq(key.bytes, bytes))
}

/// The context of a write command.
pub(crate) struct WriteContext<'a> {
    /// Read-only for handlers, which write through this context's methods.
    pub(crate) store: StoreWriter<'a>,
    pub(crate) recency: &'a Recency,
    /// Observers to notify of changes.
    pub(crate) watches: &'a Watches,
    pub(crate) versions: &'a mut KeyVersions,
    /// The command being executed. It determines the keyspace event's name, unless `named`
    /// overrides it.
    pub(crate) command: CommandId,
    pub(crate) named: Option<EventName>,
    /// Thresholds at which encodings change.
    pub(crate) limits: &'a mut Limits,
    pub(crate) admission: &'a mut AdmissionState,
    /// Positions of the operations in this entry that must not be executed.
    pub(crate) denied: &'a mut BTreeSet<u32>,
    /// The effective engine version.
    pub(crate) version: u16,
    /// The engine version in the entry's header.
    pub(crate) entry_version: u16,
    pub(crate) db: Db,
    /// The shard's unit ownership.
    pub(crate) units: &'a Units,
    /// Whether the shard owns the database. If not, only the leader's internal operations run.
    pub(crate) owns_unit: bool,
    /// The keys are migrating from another shard, where they passed their family's quota.
    pub(crate) is_importing: bool,
    pub(crate) now_ms: u64,
    /// Seed for the operation's random choices.
    pub(crate) seed: u64,
    /// The logged operation; None when it is being skipped.
    pub(crate) op: Option<&'a OpRef<'a>>,
    /// The operation, if it adopts staged arguments as values.
    pub(crate) staged: Option<&'a OpRef<'a>>,
    /// A prehashed key, reused to avoid hashing it again.
    pub(crate) hashed: Option<Key<'a>>,
    pub(crate) effects: Effects,
}

impl WriteContext<'_> {
    /// Whether `rule` governs this operation. See [`compat`](crate::base::compat).
    #[inline(always)]
    pub(crate) fn supports(&self, rule: Rule) -> bool {
        rule.is_in(self.version)
    }

    /// Returns a read context, which ignores expired keys instead of deleting them.
    pub(crate) fn as_reader(&self) -> ReadContext<'_> {
        ReadContext {
            view: self.store.view().at(self.now_ms),
            recency: self.recency,
            units: &ownership::ALL,
            db: self.db,
            now_ms: self.now_ms,
            seed: self.seed,
            hashed: None,
            hold: RootHold::Call,
            is_uncontended: false,
            touch: Touch::Use,
            running: None,
            versions: None,
            zero_copy: None,
            effects: Effects::default(),
        }
    }

    /// Builds a key with its slot and hash.
    #[inline]
    pub(crate) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        match reuse_hash(self.hashed, bytes) {
            Some(known) => Key { bytes, ..known },
            None => self.store.key(bytes),
        }
    }

    /// Calls `f` with the key's record, if the key exists now.
    #[inline]
    pub(crate) fn find<T>(
        &mut self,
        key: &Key<'_>,
        f: impl FnOnce(&Record<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        self.find_in(self.db, key, |_, record| f(record))
    }

    /// Like [`find`](Self::find), in any database, and also passes the record's view.
    #[inline]
    pub(crate) fn find_in<T>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        f: impl for<'v> FnOnce(&View<'v>, &Record<'v>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        let view = self.store.view().at(self.now_ms);
        let Some(record) = view.get(db, key)? else { return Ok(None) };
        if exists_at(&view, &record, self.now_ms)? {
            return f(&view, &record).map(Some);
        }
        // Either the key or all of its fields have expired.
        let fields = match has_passed(record.deadline_ms(), self.now_ms) {
            true => None,
            false => view.tree(&record).map(|tree| tree.expired()),
        };
        self.expire(db, key, fields)?;
        Ok(None)
    }

    /// Whether a key with this expiry time is deleted instead of written. A migrating family keeps
    /// its expired keys, since later branch merges need the ones in the merge base.
    #[inline]
    pub(crate) fn expires_immediately(&self, deadline_ms: Option<u64>) -> bool {
        has_passed(deadline_ms, self.now_ms)
            && !(self.is_importing && self.db != Db(0) && self.supports(Rule::BranchBases))
    }

    /// Like [`find`](Self::find), but counts a hit or miss. For commands that reply with the value.
    pub(crate) fn read<T>(
        &mut self,
        key: &Key<'_>,
        f: impl FnOnce(&Record<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        let found = self.find(key, f)?;
        match found {
            Some(_) => self.effects.hits += 1,
            None => {
                self.effects.misses += 1;
                self.emit_event(&EventName::MISSED, key);
            }
        }
        Ok(found)
    }

    /// Returns whether the key exists and has not expired.
    pub(crate) fn exists(&mut self, key: &Key<'_>) -> Outcome<bool> {
        self.exists_in(self.db, key)
    }

    /// Like [`exists`](Self::exists), but in database `db`.
    pub(crate) fn exists_in(&mut self, db: Db, key: &Key<'_>) -> Outcome<bool> {
        Ok(self.find_in(db, key, |_, _| Ok(()))?.is_some())
    }

    /// Overrides the keyspace event name for subsequent changes.
    #[inline]
    pub(crate) fn set_event(&mut self, named: EventName) {
        self.named = Some(named);
    }

    /// Returns the position of the next event, if there are observers.
    pub(crate) fn event_mark(&self) -> Option<EventMark> {
        self.watches.has_observers().then(|| self.watches.events.mark())
    }

    /// Moves the events since `second` ahead of those between `first` and `second`, to match
    /// Redis's order.
    pub(crate) fn reorder_events(&self, first: Option<EventMark>, second: Option<EventMark>) {
        if let (Some(first), Some(second)) = (first, second) {
            self.watches.events.reorder(first, second);
        }
    }

    /// Emits an extra keyspace event, in addition to the one that a change emits automatically.
    #[inline]
    pub(crate) fn emit_event(&self, named: &EventName, key: &Key<'_>) {
        if self.watches.has_observers() {
            self.watches.events.record(named, self.db, key);
        }
    }
}
