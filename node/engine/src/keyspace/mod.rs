//! Which keys exist at a given time, and what a handler may do with them.
//!
//! A handler gets a [`ReadContext`] or a [`WriteContext`]: one database of the store as it looks at
//! `now_ms`. A key whose deadline has passed does not exist. Readers only look past it; a writer
//! that meets it deletes it, so that it is counted as expired once.
//!
//! Handlers look at the store and never change it: [`door`] has the verbs that do, and types with parts have theirs
//! in the files beside it, which end there too.

pub(crate) mod admission;
pub(crate) mod backlog;
pub(crate) mod census;
mod databases;
mod door;
pub(crate) mod fetch;
pub(crate) mod following;
mod indexes;
mod json;
mod lists;
pub(crate) mod member_numbers;
mod members;
mod merged;
mod modules;
pub mod names;
pub(crate) mod policy;
pub(crate) mod receipts;
pub(crate) mod rules;
mod shard;
pub(crate) mod shard_map;
pub(crate) mod staged;
mod streams;
mod strings;
pub mod system;
pub(crate) mod tenants;
pub(crate) mod units;
mod zsets;

pub(crate) use door::Door;
pub(crate) use json::Planned;
pub(crate) use lists::cost_of;
pub(crate) use members::Plan;
pub(crate) use shard::RECORD;
pub(crate) use streams::Growth;
pub(crate) use strings::PIECE_BYTES;
pub(crate) use zsets::{Missing, ZSetPlan};

use std::collections::BTreeSet;
use std::ops::Range;

use cairn_protocol::command::CommandId;
use cairn_protocol::op::OpRef;
use cairn_protocol::resp::Writer;
use cairn_store::{Db, Key, LongValue, Record, Type, View};

use crate::base::effects::Effects;
use crate::base::expiry::{exists_at, has_passed};
use crate::base::failure::{Failure, Outcome};
use crate::base::seed::At;
use crate::base::version::FOURTH_ENGINE;
use crate::keyspace::admission::Room;
use crate::keyspace::units::Units;
use crate::observe::events::{EventMark, Named};
use crate::observe::recency::{Recency, in_db};
use crate::observe::running::Running;
use crate::observe::watch::Watches;
use crate::values::limits::Limits;
use crate::values::members::Members;
use crate::values::string;

/// Whether a lookup counts as a use of the key (`OBJECT IDLETIME`).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Touch {
    /// It does.
    #[default]
    Use,
    /// It does, and the leader is to learn of it: a follower reads in its place.
    Report,
    /// It does not: the command is about the key, not about its value, or its client asked for that
    /// (`CLIENT NO-TOUCH`).
    Peek,
}

/// What a reading command sees.
pub(crate) struct ReadContext<'a> {
    pub(crate) view: View<'a>,
    pub(crate) recency: &'a Recency,
    /// Which keys clients may see.
    pub(crate) units: &'a Units,
    pub(crate) db: Db,
    pub(crate) now_ms: u64,
    pub(crate) seed: u64,
    /// A key that was hashed before.
    pub(crate) hashed: Option<Key<'a>>,
    pub(crate) hold: Hold,
    /// Whether any lookup counts as a use.
    pub(crate) touch: Touch,
    /// The script that is being executed, where that can be told.
    pub(crate) running: Option<&'a Running>,
    /// The bytes of the reply that its reader is to take from the pool.
    pub(crate) lent: Option<Lent>,
    pub(crate) effects: Effects,
}

/// What keeps the root in place that a reader reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Hold {
    /// The shard's lock, for which others wait: what takes long is put off.
    Lock,
    /// Something that nobody waits for, and that ends with the call.
    Call,
    /// A pin, which lasts until the reply has been sent: long values need not be copied.
    Pin,
}

/// Bytes of a long string that a reply consists of but for its first line and its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lent {
    /// The string.
    pub value: LongValue,
    /// Which of its bytes; the range lies within it.
    pub range: Range<u64>,
}

/// Bytes of a string up to which they are copied under the lock: some 30 us, and less than a pin
/// costs, which takes the lock for writing and makes writers copy what they touch next.
const COPIED_BYTES_MAX: u64 = 256 << 10;

/// Bytes of a string that a reader may go through while others wait for the shard's lock: some 50 us.
pub(crate) const READ_BYTES_MAX: u64 = 256 << 10;

/// Elements that a reader may go through while others wait for the shard's lock: some 100 us.
const ELEMENTS_AT_ONCE_MAX: u64 = 1000;

impl<'a> ReadContext<'a> {
    /// On a root that is held as `hold` says.
    pub(crate) fn of_view(
        view: View<'a>,
        recency: &'a Recency,
        db: Db,
        at: &At,
        hold: Hold,
        touch: Touch,
    ) -> ReadContext<'a> {
        let At { now_ms, seed } = *at;
        let view = view.at(now_ms);
        ReadContext {
            view,
            recency,
            units: &units::ALL,
            db,
            now_ms,
            seed,
            hashed: None,
            hold,
            touch,
            running: None,
            lent: None,
            effects: Effects::default(),
        }
    }

    /// To be asked before a reply about `elements` elements is begun: a reader that holds the
    /// shard's lock stops here when they are many, and starts over on a pinned root.
    #[inline]
    pub(crate) fn may_take(&self, elements: u64) -> Outcome {
        if self.hold != Hold::Lock || elements <= ELEMENTS_AT_ONCE_MAX {
            return Ok(());
        }
        Err(Failure::Deferred)
    }

    /// The same before so many bytes of a string are read through.
    #[inline]
    pub(crate) fn may_read(&self, len_bytes: u64) -> Outcome {
        if self.hold != Hold::Lock || len_bytes <= READ_BYTES_MAX {
            return Ok(());
        }
        Err(Failure::Deferred)
    }

    /// To be asked before so many bytes are copied.
    pub(crate) fn may_copy(&self, bytes: u64) -> Outcome {
        if self.hold != Hold::Lock || bytes <= COPIED_BYTES_MAX {
            return Ok(());
        }
        Err(Failure::Deferred)
    }

    /// Replies with nothing but a part of a string; `range` lies within it. Long ones are put off
    /// until there is a pin, and lent then.
    #[inline]
    pub(crate) fn reply_with(
        &mut self,
        record: &Record<'_>,
        range: Range<u64>,
        w: &mut Writer<'_>,
    ) -> Outcome {
        let len_bytes = range.end - range.start;
        match (self.hold, record.value().as_long()) {
            (Hold::Lock, Some(_)) if len_bytes > COPIED_BYTES_MAX => Err(Failure::Deferred),
            (Hold::Pin, Some(value)) if len_bytes > COPIED_BYTES_MAX => {
                // What is damaged is noticed while there is an error to answer.
                record.value().read(range.clone(), |_| {})?;
                w.bulk_header(len_bytes as usize);
                self.lent = Some(Lent { value, range });
                Ok(())
            }
            _ => string::reply_range(record, range, w),
        }
    }

    /// The key's record, if it exists now; counts a hit or a miss.
    #[inline]
    pub(crate) fn find(&mut self, key: &[u8], touch: Touch) -> Outcome<Option<Record<'a>>> {
        let key = hashed_before(self.hashed, key).unwrap_or_else(|| self.view.key(key));
        self.find_hashed(&key, touch)
    }

    /// The same for a key whose slot and hash are known.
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
                    let hash = in_db(self.db, key.hash);
                    self.recency.touch_by_read(hash, self.now_ms);
                    if self.touch == Touch::Report {
                        self.recency.keep_for_leader(hash, self.now_ms);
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

    /// The hash or set at the key, if the key exists now.
    #[inline]
    pub(crate) fn members(&mut self, key: &[u8], ty: Type) -> Outcome<Option<Members<'a>>> {
        match self.find(key, Touch::Use)? {
            Some(record) => Members::of(&self.view, &record, ty).map(Some),
            None => Ok(None),
        }
    }

    /// Whether a stored record is a key that exists now.
    #[inline]
    pub(crate) fn exists(&self, record: &Record<'_>) -> cairn_store::Result<bool> {
        exists_at(&self.view, record, self.now_ms)
    }

    /// The same for whoever goes through all there is: some of it may belong to another shard.
    #[inline]
    pub(crate) fn shows(&self, record: &Record<'_>) -> cairn_store::Result<bool> {
        Ok(self.exists(record)? && self.units.shows(self.db, record)?)
    }
}

/// `hashed`, if it is of this very slice: its hash and slot need not be computed again.
#[inline]
fn hashed_before<'k>(hashed: Option<Key<'k>>, bytes: &[u8]) -> Option<Key<'k>> {
    hashed.filter(|key| std::ptr::eq(key.bytes, bytes))
}

/// What a writing command sees and changes.
pub(crate) struct WriteContext<'a> {
    /// To look at; what changes it are this context's verbs.
    pub(crate) store: Door<'a>,
    pub(crate) recency: &'a Recency,
    /// Who is to be told of changes.
    pub(crate) watches: &'a Watches,
    /// What is executed, and how its changes are called where that does not say it.
    pub(crate) command: CommandId,
    pub(crate) named: Option<Named>,
    /// When encodings change.
    pub(crate) limits: &'a mut Limits,
    pub(crate) room: &'a mut Room,
    /// Operations of this entry that are not to be executed, by number.
    pub(crate) denied: &'a mut BTreeSet<u32>,
    /// The engine by whose rules it is executed, ...
    pub(crate) version: u16,
    /// ... and the one that its entry asks for.
    pub(crate) entry_version: u16,
    pub(crate) db: Db,
    /// The shard has the database. Only a leader's own operations are executed where it does not.
    pub(crate) has_unit: bool,
    /// The keys come from another shard, where their family has admitted them.
    pub(crate) is_arriving: bool,
    pub(crate) now_ms: u64,
    /// Where the operation's choices come from.
    pub(crate) seed: u64,
    /// The operation as the log has it; None where it is skipped.
    pub(crate) op: Option<OpRef<'a>>,
    /// The operation, when some of its arguments are to be taken over from the stage.
    pub(crate) staged: Option<OpRef<'a>>,
    /// A key that was hashed before.
    pub(crate) hashed: Option<Key<'a>>,
    pub(crate) effects: Effects,
}

impl WriteContext<'_> {
    /// What a reading command would see in its place: it only looks past keys that have expired.
    pub(crate) fn as_reader(&self) -> ReadContext<'_> {
        ReadContext {
            view: self.store.view().at(self.now_ms),
            recency: self.recency,
            units: &units::ALL,
            db: self.db,
            now_ms: self.now_ms,
            seed: self.seed,
            hashed: None,
            hold: Hold::Call,
            touch: Touch::Use,
            running: None,
            lent: None,
            effects: Effects::default(),
        }
    }

    /// The key with its slot and hash.
    #[inline]
    pub(crate) fn key<'k>(&self, bytes: &'k [u8]) -> Key<'k> {
        match hashed_before(self.hashed, bytes) {
            Some(known) => Key { bytes, ..known },
            None => self.store.key(bytes),
        }
    }

    /// What `f` makes of the key's record, if the key exists now.
    #[inline]
    pub(crate) fn find<T>(
        &mut self,
        key: &Key<'_>,
        f: impl FnOnce(&Record<'_>) -> Outcome<T>,
    ) -> Outcome<Option<T>> {
        self.find_in(self.db, key, |_, record| f(record))
    }

    /// As [`find`](Self::find), in any database, and with the view that the record is of.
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
        // Its own time has passed, or that of each of its fields.
        let fields = match has_passed(record.deadline_ms(), self.now_ms) {
            true => None,
            false => view.tree(&record).map(|tree| tree.expired()),
        };
        self.expire(db, key, fields)?;
        Ok(None)
    }

    /// Whether a key with this deadline is deleted instead of written. A family arrives from another shard with its
    /// expired keys, since merges need those of a base.
    #[inline]
    pub(crate) fn is_too_late(&self, deadline_ms: Option<u64>) -> bool {
        has_passed(deadline_ms, self.now_ms)
            && !(self.is_arriving && self.db != Db(0) && self.version >= FOURTH_ENGINE)
    }

    /// As [`find`](Self::find), counting a hit or a miss: for commands that reply with the value.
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
                self.note_event(&Named::MISSED, key);
            }
        }
        Ok(found)
    }

    /// Whether the key exists now.
    pub(crate) fn exists(&mut self, key: &Key<'_>) -> Outcome<bool> {
        self.exists_in(self.db, key)
    }

    /// As [`exists`](Self::exists), in another database.
    pub(crate) fn exists_in(&mut self, db: Db, key: &Key<'_>) -> Outcome<bool> {
        Ok(self.find_in(db, key, |_, _| Ok(()))?.is_some())
    }

    /// Says how the changes that follow are called for whoever wants to be told, where the command alone
    /// does not say it.
    #[inline]
    pub(crate) fn name_changes(&mut self, named: Named) {
        self.named = Some(named);
    }

    /// Where the next event will stand, if anybody wants to be told.
    pub(crate) fn event_mark(&self) -> Option<EventMark> {
        self.watches.is_attended().then(|| self.watches.events.mark())
    }

    /// Has what was done since `second` told before what was done between `first` and that: Redis does it
    /// in that order.
    pub(crate) fn put_last_first(&self, first: Option<EventMark>, second: Option<EventMark>) {
        if let (Some(first), Some(second)) = (first, second) {
            self.watches.events.put_last_first(first, second);
        }
    }

    /// Tells who wants to know of an event that is no change, or one more than the change itself.
    #[inline]
    pub(crate) fn note_event(&self, named: &Named, key: &Key<'_>) {
        if self.watches.is_attended() {
            self.watches.events.note(named, self.db, key);
        }
    }
}
