//! Dedup records: for each [sender](cairn_protocol::once), the operations of its latest request and
//! their replies. As system records, they survive restarts and snapshot transfers.
//!
//! All replicas record the same operations, since these determine what executes. Replies do not, so
//! a replica low on space omits large ones.
//!
//! ```text
//! name                 value
//! tag                  latest purged timestamp (8), which senders are rejected (1)
//! tag, sender (8)      time_us (8); for each operation: step (1), part (2), form (1), length (4), reply
//! ```

use std::collections::BTreeMap;

use cairn_protocol::once::{DedupId, FIRST_ATOMIC_PART, SenderKind, WINDOW_US};
use cairn_protocol::resp::Proto;
use cairn_store::{Db, Demand, Key, Result, SpaceReserve, Store};

use crate::keyspace::StoreWriter;
use crate::keyspace::shard_state::SYSTEM_RECORD_META;

/// Replies up to this length are always saved, except for tenants.
pub const SMALL_REPLY_BYTES: usize = 128;
/// A tenant's reply up to this length is always saved. Any integer fits.
const TINY_REPLY_BYTES: usize = 24;
const TENANT_BYTES_MIN: u64 = 256 << 10;
/// Each sender kind's records may use the memory limit divided by this, but at least
/// `BUDGET_BYTES_MIN`. That space is in addition to the limit.
const BUDGET_DIVISOR: u64 = 32;
const BUDGET_BYTES_MIN: u64 = 2 << 20;
/// A small shard's budget is that of its node divided by this.
const SMALL_SHARD_DIVISOR: u64 = 8;
/// Larger buffers are freed after use.
const BUFFER_BYTES: usize = 256 << 10;
const TIME_BYTES: usize = 8;

/// Returns the dedup record budget of one sender kind.
pub(crate) fn budget_bytes(store: &Store) -> u64 {
    let limit_bytes = match store.shared_limit_bytes() {
        0 => store.limit_bytes(),
        // The limits of a node's shards are overcommitted, so their budgets follow their size.
        shared_bytes => store.content_bytes().max(shared_bytes / SMALL_SHARD_DIVISOR),
    };
    (limit_bytes / BUDGET_DIVISOR).max(BUDGET_BYTES_MIN)
}

/// Returns a tenant's dedup quota in bytes. It applies separately to the tenant's sender IDs on
/// each node and to its large saved replies in each shard.
pub fn tenant_dedup_bytes(limit_bytes: u64) -> u64 {
    if limit_bytes == 0 {
        u64::MAX
    } else {
        (limit_bytes / BUDGET_DIVISOR / 2).max(TENANT_BYTES_MIN)
    }
}

/// Accounts for the larger replies that this replica has saved for tenants since startup.
#[derive(Debug, Default)]
struct TenantReplies {
    by_sender: BTreeMap<u64, (Db, u64)>,
    by_tenant: BTreeMap<Db, u64>,
}

impl TenantReplies {
    /// Charges a reply to its tenant's quota if it fits. A quarter of the quota is reserved for
    /// small replies.
    fn take(&mut self, store: &Store, (tenant, sender): (Db, u64), len: usize) -> bool {
        let info = store.view().db_info(tenant).ok().flatten().unwrap_or_default();
        let quota_bytes = tenant_dedup_bytes(info.rules.limit_bytes);
        let sum = self.by_tenant.get(&tenant).unwrap_or(&0) + len as u64;
        let fits = sum <= if len > SMALL_REPLY_BYTES { quota_bytes / 4 * 3 } else { quota_bytes };
        if fits {
            // An operator's request may span several tenants. Charge all its replies to the first
            // tenant.
            let (tenant, bytes) = self.by_sender.entry(sender).or_insert((tenant, 0));
            *bytes += len as u64;
            *self.by_tenant.entry(*tenant).or_default() += len as u64;
        }
        fits
    }

    fn release(&mut self, sender: u64) {
        if let Some((tenant, bytes)) = self.by_sender.remove(&sender)
            && let Some(sum) = self.by_tenant.remove(&tenant).filter(|sum| *sum > bytes)
        {
            self.by_tenant.insert(tenant, sum - bytes);
        }
    }
}

/// An operation's outcome as saved in a dedup record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SavedOutcome<'a> {
    /// Execution started, but the reply was not saved.
    NoReply,
    /// The operation did not run, because another shard owned its keys.
    WrongShard,
    /// The operation's reply and its protocol.
    Reply(Proto, &'a [u8]),
}

impl<'a> SavedOutcome<'a> {
    pub(crate) fn encode(self) -> (u8, &'a [u8]) {
        match self {
            SavedOutcome::NoReply => (0, &[]),
            SavedOutcome::WrongShard => (1, &[]),
            SavedOutcome::Reply(Proto::Resp2, reply) => (2, reply),
            SavedOutcome::Reply(Proto::Resp3, reply) => (3, reply),
        }
    }

    pub(crate) fn decode(form: u8, reply: &'a [u8]) -> SavedOutcome<'a> {
        match form {
            1 => SavedOutcome::WrongShard,
            2 => SavedOutcome::Reply(Proto::Resp2, reply),
            3 => SavedOutcome::Reply(Proto::Resp3, reply),
            _ => SavedOutcome::NoReply,
        }
    }
}

/// The reason why deduplication prevents an operation from executing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedupRejection<'a> {
    /// It is a duplicate.
    Duplicate(SavedOutcome<'a>),
    /// It may be a duplicate whose dedup record is gone.
    TooLate,
    /// Its timestamp is so far ahead that the record would be retained too long.
    TooEarly,
    /// The dedup budget is exhausted.
    BudgetExhausted,
}

/// Dedup state shared by all senders of a kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Horizon {
    /// Requests with timestamps up to this are rejected.
    pub(crate) forgotten_us: u64,
    pub(crate) closed: Closed,
}

/// Which senders' new operations are rejected for lack of space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Closed {
    #[default]
    Not,
    /// Only senders without a dedup record are rejected. Known senders mostly overwrite their
    /// record, which needs no new space.
    ToNew,
    ToAll,
}

impl Closed {
    pub(crate) fn decode(byte: u8) -> Closed {
        [Closed::Not, Closed::ToNew, Closed::ToAll][usize::from(byte.min(2))]
    }
}

impl Horizon {
    pub(crate) fn of(store: &Store, kind: SenderKind) -> Result<Horizon> {
        let Some(record) = store.get(Db::STAGE, &store.key(kind.tag()))? else {
            return Ok(Horizon::default());
        };
        let bytes = record.value().to_vec()?;
        let closed = Closed::decode(bytes.get(TIME_BYTES).copied().unwrap_or(0));
        Ok(Horizon { forgotten_us: time_of(&bytes), closed })
    }
}

/// Returns the timestamp at the start of either kind of record.
pub(crate) fn time_of(value: &[u8]) -> u64 {
    value.first_chunk().copied().map_or(0, u64::from_le_bytes)
}

fn name_of((kind, sender): (SenderKind, u64)) -> [u8; 14] {
    let mut name = [0; 14];
    name[..6].copy_from_slice(kind.tag());
    name[6..].copy_from_slice(&sender.to_le_bytes());
    name
}

/// Iterates over a dedup record's operations, with their step and part.
fn operations(dedup_record: &[u8]) -> impl Iterator<Item = ((u8, u16), SavedOutcome<'_>)> {
    let mut rest = dedup_record.get(TIME_BYTES..).unwrap_or_default();
    std::iter::from_fn(move || {
        let (&[step, low, high, form, len @ ..], tail) = rest.split_first_chunk::<8>()?;
        let reply;
        (reply, rest) = tail.split_at_checked(u32::from_le_bytes(len) as usize)?;
        Some(((step, u16::from_le_bytes([low, high])), SavedOutcome::decode(form, reply)))
    })
}

/// Whether a dedup record has a reply with a string, which can be a copy of stored data.
pub(crate) fn has_saved_string(dedup_record: &[u8]) -> bool {
    operations(dedup_record).any(|(_, outcome)| outcome.encode().1.windows(2).any(is_string_start))
}

fn is_string_start(bytes: &[u8]) -> bool {
    matches!(bytes, [b'$' | b'=', b'1'..=b'9'])
}

/// Buffers the open dedup record, so that a pipeline's consecutive operations load and store it
/// only once.
#[derive(Debug, Default)]
pub(crate) struct DedupRecords {
    sender: Option<(SenderKind, u64)>,
    /// Hash of the open record's name.
    hash: u64,
    bytes: Vec<u8>,
    /// The open record's stored size in the pool.
    stored_bytes: u64,
    /// The highest (step, part) in the open record.
    last: Option<(u8, u16)>,
    is_changed: bool,
    /// Cached horizons, by sender kind.
    horizons: [Option<Horizon>; 2],
    tenant_replies: TenantReplies,
}

impl DedupRecords {
    /// Whether a record must be [flushed](Self::flush) before the entry ends.
    #[inline]
    pub(crate) fn is_open(&self) -> bool {
        self.sender.is_some()
    }

    /// Whether the open record belongs to this operation's sender.
    #[inline]
    pub(crate) fn is_open_for(&self, once: &DedupId) -> bool {
        self.sender == Some((once.kind, once.sender))
    }

    /// Discards cached and unflushed state.
    pub(crate) fn discard(&mut self) {
        (self.sender, self.is_changed, self.horizons) = (None, false, [None; 2]);
    }

    /// Flushes and closes the open record.
    pub(crate) fn flush(&mut self, writer: &mut StoreWriter<'_>) -> Result<()> {
        let is_changed = std::mem::take(&mut self.is_changed);
        if let Some(sender) = self.sender.take().filter(|_| is_changed) {
            let name = Key { bytes: &name_of(sender), slot: sender.0.slot(), hash: self.hash };
            // A sender's records usually keep the same length, and can then be written in place.
            match self.bytes.len() {
                len @ ..=SMALL_REPLY_BYTES if len as u64 == self.stored_bytes => {
                    writer.write_record(&name, 0, &self.bytes)?
                }
                _ => writer.put_record(&name, SYSTEM_RECORD_META, &self.bytes)?,
            }
        }
        if self.bytes.capacity() > BUFFER_BYTES {
            self.bytes = Vec::new();
        }
        Ok(())
    }

    /// Flushes the open record and loads that of the operation's sender.
    pub(crate) fn open(&mut self, writer: &mut StoreWriter<'_>, once: &DedupId) -> Result<()> {
        self.flush(writer)?;
        self.read(writer, once)
    }

    /// Loads a sender's record. No record may be open.
    pub(crate) fn read(&mut self, store: &Store, once: &DedupId) -> Result<()> {
        if self.horizons[once.kind as usize].is_none() {
            self.horizons[once.kind as usize] = Some(Horizon::of(store, once.kind)?);
        }
        let sender = (once.kind, once.sender);
        let name = name_of(sender);
        let name = store.key_in(once.kind.slot(), &name);
        self.hash = name.hash;
        self.bytes.clear();
        if let Some(record) = store.get(Db::STAGE, &name)? {
            let value = record.value();
            value.read(0..value.len(), |part| self.bytes.extend_from_slice(part))?;
        }
        (self.sender, self.stored_bytes) = (Some(sender), self.bytes.len() as u64);
        self.last = operations(&self.bytes).map(|(number, _)| number).max();
        Ok(())
    }

    /// Returns an operation's saved outcome. A whole command and its per-shard parts count as
    /// duplicates of each other, and so do its atomic and non-atomic parts.
    fn find(&self, (step, part): (u8, u16)) -> Option<SavedOutcome<'_>> {
        let is_atomic = |part| {
            part >= FIRST_ATOMIC_PART && matches!(self.sender, Some((SenderKind::Client, _)))
        };
        if self.last.is_none_or(|last| last < (step, part) && last != (step, 0)) && !is_atomic(part)
        {
            return None;
        }
        let mut of_step = operations(&self.bytes).filter(|(number, _)| number.0 == step);
        of_step.find_map(|((_, known), saved)| match (known, saved) {
            _ if known == part => Some(saved),
            // The command first ran whole, and is now retried in per-shard parts. Their replies
            // must sum to the original count, so the first part returns it and the others return 0.
            (0, SavedOutcome::Reply(proto, [b':', ..])) if part > 1 => {
                Some(SavedOutcome::Reply(proto, b":0\r\n"))
            }
            (0, SavedOutcome::Reply(_, [b':' | b'+' | b'-', ..])) => Some(saved),
            _ => (known == 0 || part == 0 || is_atomic(known) != is_atomic(part))
                .then_some(SavedOutcome::NoReply),
        })
    }

    /// Returns why an operation must not execute, if so. Its sender's record must be open.
    pub(crate) fn rejection(&self, once: &DedupId, now_ms: u64) -> Option<DedupRejection<'_>> {
        let (known_us, now_us) = (time_of(&self.bytes), now_ms.saturating_mul(1000));
        if known_us == once.time_us
            && let Some(saved) = self.find((once.step, once.part))
        {
            return Some(DedupRejection::Duplicate(saved));
        }
        let horizon = self.horizons[once.kind as usize].unwrap_or_default();
        let is_far = once.kind == SenderKind::Client && once.time_us.abs_diff(now_us) > WINDOW_US;
        match () {
            () if once.time_us < known_us || once.time_us <= horizon.forgotten_us => {
                Some(DedupRejection::TooLate)
            }
            () if is_far => Some(if once.time_us < now_us {
                DedupRejection::TooLate
            } else {
                DedupRejection::TooEarly
            }),
            () if horizon.closed == Closed::ToNew && known_us == 0 => {
                Some(DedupRejection::BudgetExhausted)
            }
            () => (horizon.closed == Closed::ToAll).then_some(DedupRejection::BudgetExhausted),
        }
    }

    /// Whether a reply of this length would be saved. A quarter of the budget is reserved for small
    /// replies.
    pub(crate) fn has_capacity(&self, store: &Store, once: &DedupId, len_bytes: u64) -> bool {
        let own_bytes = if time_of(&self.bytes) == once.time_us { self.bytes.len() } else { 0 };
        let own_bytes = len_bytes.saturating_add(own_bytes as u64);
        let others_bytes = store.view().dedup_bytes(once.kind).saturating_sub(self.stored_bytes);
        own_bytes.saturating_add(others_bytes) <= budget_bytes(store) / 4 * 3
            && len_bytes <= u32::MAX.into()
            && !store.is_storage_full()
            && (own_bytes <= BUFFER_BYTES as u64
                || store.fits_free_slabs(&Demand::of_nodes(own_bytes), SpaceReserve::Deletes))
    }

    /// Returns the outcome to save, without the reply if that exceeds the tenant's quota.
    pub(crate) fn apply_tenant_quota<'k>(
        &mut self,
        store: &Store,
        (once, db): (&DedupId, Db),
        saved: SavedOutcome<'k>,
    ) -> SavedOutcome<'k> {
        if time_of(&self.bytes) != once.time_us {
            self.tenant_replies.release(once.sender);
        }
        let len = saved.encode().1.len();
        let is_free = len <= TINY_REPLY_BYTES || !db.belongs_to_tenant() || store.is_speculating();
        if is_free || self.tenant_replies.take(store, (db.family(), once.sender), len) {
            saved
        } else {
            SavedOutcome::NoReply
        }
    }

    /// Adds an operation that passed the [check](Self::rejection) to the open record. Unless
    /// `must_store` is set, the record is written only if another operation requires it.
    pub(crate) fn add(
        &mut self,
        store: &Store,
        once: &DedupId,
        saved: SavedOutcome<'_>,
        must_store: bool,
    ) {
        let len = saved.encode().1.len();
        let fits = len <= SMALL_REPLY_BYTES || self.has_capacity(store, once, len as u64);
        if time_of(&self.bytes) != once.time_us {
            self.bytes.clear();
            self.bytes.extend_from_slice(&once.time_us.to_le_bytes());
            self.last = None;
        }
        let (form, reply) = if fits { saved } else { SavedOutcome::NoReply }.encode();
        let [low, high] = once.part.to_le_bytes();
        let head = [[once.step, low, high, form], (reply.len() as u32).to_le_bytes()];
        self.bytes.extend_from_slice(head.as_flattened());
        self.bytes.extend_from_slice(reply);
        self.last = self.last.max(Some((once.step, once.part)));
        self.is_changed |= must_store;
    }

    /// Updates the [`Horizon`] of a sender kind, which determines the requests to reject.
    pub(crate) fn move_horizon(
        &mut self,
        writer: &mut StoreWriter<'_>,
        kind: SenderKind,
        change: impl FnOnce(&mut Horizon),
    ) -> Result<()> {
        let before = Horizon::of(writer, kind)?;
        let mut horizon = before;
        change(&mut horizon);
        self.horizons[kind as usize] = Some(horizon);
        if horizon == before {
            return Ok(());
        }
        let value = [&horizon.forgotten_us.to_le_bytes()[..], &[horizon.closed as u8]].concat();
        writer.put_record(&writer.key(kind.tag()), SYSTEM_RECORD_META, &value)
    }

    /// Deletes these senders' records if they are older than `before_us`.
    pub(crate) fn purge(
        &mut self,
        writer: &mut StoreWriter<'_>,
        (kind, before_us): (SenderKind, u64),
        senders: impl Iterator<Item = u64>,
    ) -> Result<()> {
        let mut newest_us = 0;
        for sender in senders {
            self.open(writer, &DedupId { kind, sender, ..DedupId::default() })?;
            // The sender may have sent a new request since the leader's scan.
            if time_of(&self.bytes) < before_us {
                newest_us = newest_us.max(time_of(&self.bytes));
                self.sender = None;
                self.tenant_replies.release(sender);
                writer.remove_record(&writer.key(&name_of((kind, sender))))?;
            }
        }
        self.move_horizon(writer, kind, |it| it.forgotten_us = it.forgotten_us.max(newest_us))
    }

    /// Merges a client dedup record or horizon from a migration's source shard.
    pub(crate) fn merge(
        &mut self,
        writer: &mut StoreWriter<'_>,
        name: &[u8],
        value: &[u8],
    ) -> Result<()> {
        let (kind, time_us) = (SenderKind::Client, time_of(value));
        let Some(sender) = sender_in(kind, name) else {
            return self
                .move_horizon(writer, kind, |it| it.forgotten_us = it.forgotten_us.max(time_us));
        };
        let request = DedupId { kind, sender, time_us, ..DedupId::default() };
        self.open(writer, &request)?;
        for ((step, part), saved) in operations(value) {
            let known_us = time_of(&self.bytes);
            if known_us < time_us || known_us == time_us && self.find((step, part)).is_none() {
                self.add(writer, &DedupId { step, part, ..request }, saved, true);
            }
        }
        Ok(())
    }
}

/// Extracts the sender from a dedup record's name.
pub(crate) fn sender_in(kind: SenderKind, name: &[u8]) -> Option<u64> {
    name.strip_prefix(kind.tag())?.try_into().ok().map(u64::from_le_bytes)
}
