//! Slow reads, served from a pinned root without holding the engine lock.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use cairn_engine::{
    CommandLimits, CommandSamples, Effects, Engine, Fatal, OpEnv, Recency, TimeLimits, Touch,
    Units, ZeroCopyReply, cross_shard_error, first_key, read_view, read_zero_copy, state_hash,
};
use cairn_host::clock;
use cairn_protocol::command::Spec;
use cairn_protocol::command::spec::Effort;
use cairn_protocol::compat::Rule;
use cairn_protocol::fuel::{self, FuelLimits};
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Proto, Writer};
use cairn_protocol::{WireError, database};
use cairn_store::{Db, Pin, StoreError, View};

use super::batch::tenant_limits::STEPS_PER_CLOCK_READ;
use super::paging::reader;
use super::tenant_scheduler::TenantPermit;

/// Multiplier of a tenant's time limit for a pinned read, which delays no other client.
const TIME_LIMIT_FACTOR: u64 = 10;

/// How long a reply may pin a root for a slow client.
pub const MAX_PIN_TIME: Duration = Duration::from_secs(1);

/// An immutable point-in-time view of a shard.
pub struct PinnedRoot {
    /// Keeps the root's blocks from being reused.
    pin: Pin,
    /// The keys' access metadata.
    recency: Arc<Recency>,
    /// The units that the shard owned.
    units: Arc<Units>,
    has_index_ownership: bool,
    /// The shard's clock when the root was pinned. Reads must not use an earlier time.
    clock_ms: u64,
    /// Whether reads update the access metadata.
    touch: Touch,
    time_limits: Arc<TimeLimits>,
    samples: Arc<CommandSamples>,
    /// The reading tenant's limits and deadline, shared by all reads of a transaction.
    allowance: OnceLock<(CommandLimits, u64)>,
}

impl PinnedRoot {
    /// Pins the engine's current state, in constant time.
    pub(crate) fn of(engine: &mut Engine) -> PinnedRoot {
        let (recency, units) = (Arc::clone(engine.recency()), Arc::clone(engine.units()));
        let (time_limits, allowance) = (Arc::clone(engine.time_limits()), OnceLock::new());
        let samples = Arc::clone(&engine.command_samples);
        let store = engine.store_mut();
        let clock_ms = store.clock_ms();
        PinnedRoot {
            clock_ms,
            has_index_ownership: store.supports(Rule::IndexOwnership),
            pin: store.pin(),
            recency,
            units,
            touch: Touch::Use,
            time_limits,
            samples,
            allowance,
        }
    }

    /// Sets whether reads update the access metadata.
    pub fn touching(self, touch: Touch) -> PinnedRoot {
        PinnedRoot { touch, ..self }
    }

    /// Returns the effective time of a read requested at `at`.
    pub fn now_ms(&self, at: &OpEnv) -> u64 {
        at.now_ms.max(self.clock_ms)
    }

    /// Returns the pinned data.
    pub fn view(&self) -> View<'_> {
        self.pin.view()
    }

    /// Whether the shard owned `key`.
    pub fn has(&self, db: Db, key: &[u8]) -> bool {
        self.units.owns(db, key)
    }

    /// Whether another shard owned any of a command's keys at pin time. The root may hold stale
    /// copies of them.
    pub fn lacks(&self, spec: &Spec, db: Db, argv: Argv<'_>) -> bool {
        self.units.is_misrouted(spec, db, argv, self.has_index_ownership)
    }

    /// Returns a hash of all data, which is equal on all replicas.
    ///
    /// # Errors
    /// The pool is corrupt.
    pub fn digest(&self) -> Result<u64, StoreError> {
        state_hash(self.pin.view())
    }

    /// Executes a read, without deferring it if it is slow.
    pub fn read(&self, op: &OpRef<'_>, at: &OpEnv, w: &mut Writer<'_>) -> Effects {
        if self.lacks(op.command.spec(), Db(op.db), op.argv()) {
            w.error(&WireError::WrongShard);
            return Effects { misrouted: 1, ..Effects::default() };
        }
        self.bounded(op, w, |w| {
            self.answer(op, at, w, |view, command, at, w| {
                read_view(view, (&self.recency, &self.units), command, self.touch, at, w)
            })
        })
    }

    /// Like [`Self::read`], but returns a large string by reference (zero-copy).
    fn read_zero_copy(
        &self,
        op: &OpRef<'_>,
        at: &OpEnv,
        w: &mut Writer<'_>,
    ) -> (Effects, Option<ZeroCopyReply>) {
        let read = |w: &mut Writer<'_>| {
            self.answer(op, at, w, |view, command, at, w| {
                read_zero_copy(view, (&self.recency, &self.units), command, self.touch, at, w)
            })
        };
        if op.command.spec().effort == Effort::ZeroCopy {
            read(w)
        } else {
            self.bounded(op, w, read)
        }
    }

    /// Runs `read` under the limits of the operation's tenant, if any.
    fn bounded<T: Default>(
        &self,
        op: &OpRef<'_>,
        w: &mut Writer<'_>,
        read: impl FnOnce(&mut Writer<'_>) -> T,
    ) -> T {
        let Some(tenant) = database::tenant(op.db) else { return read(w) };
        let (allowance, deadline) = self.allowance.get_or_init(|| {
            let mut allowance =
                CommandLimits::of(&self.view(), Db(tenant)).with_time_limit(&self.time_limits);
            allowance.time_limit_ms = allowance.time_limit_ms.saturating_mul(TIME_LIMIT_FACTOR);
            let nanos =
                Some(allowance.time_limit_ms.saturating_mul(1_000_000)).filter(|nanos| *nanos > 0);
            (allowance, clock::boot_nanos().saturating_add(nanos.unwrap_or(u64::MAX)))
        });
        let bound = FuelLimits {
            steps: STEPS_PER_CLOCK_READ,
            now: clock::boot_nanos,
            deadline: *deadline,
            bytes: allowance.reply_bytes,
        };
        let start = w.position();
        let read = fuel::within(bound, || fuel::check().map(|()| read(w))).flatten();
        read.unwrap_or_else(|why| {
            w.truncate_to(start);
            w.error(&allowance.limit_error(why));
            T::default()
        })
    }

    fn answer<T: Default>(
        &self,
        op: &OpRef<'_>,
        at: &OpEnv,
        w: &mut Writer<'_>,
        read: impl FnOnce(View<'_>, (&Spec, Db, Argv<'_>), &OpEnv, &mut Writer<'_>) -> Result<T, Fatal>,
    ) -> T {
        self.samples.offer_command(&self.pin.view(), op.command.spec(), Db(op.db), op.argv());
        // The data may have been sharded since the read was routed.
        if !self.units.owns_all()
            && let Some(refusal) = cross_shard_error(
                self.units.sharded(),
                self.units.groups(),
                op.command.spec(),
                op.db,
                op.argv(),
            )
        {
            w.error(&refusal);
            return T::default();
        }
        let at = OpEnv { now_ms: self.now_ms(at), ..*at };
        let start = w.position();
        let command = (op.command.spec(), Db(op.db), op.argv());
        read(self.pin.view(), command, &at, w).unwrap_or_else(|fatal| {
            w.truncate_to(start);
            w.error(&WireError::Corrupt(fatal.to_string()));
            T::default()
        })
    }
}

/// A read's reply, its effects, and its zero-copy value, if any. With a zero-copy value, the reply
/// holds only the header line.
pub type PinnedReply = (Vec<u8>, Effects, Option<ZeroCopyReply>);

/// A self-contained read that can run on any thread.
pub struct PinnedRead {
    pinned: Arc<PinnedRoot>,
    op: Vec<u8>,
    at: OpEnv,
    proto: Proto,
    /// The remainder of a reply that is [copied in parts](Self::run_part): its header, unless that
    /// has been copied, and the rest of its string.
    remainder: Option<(Vec<u8>, ZeroCopyReply)>,
    /// Whether the reply is discarded.
    pub silent: bool,
}

impl PinnedRead {
    /// Creates a read from a parsed command.
    pub fn new(
        pinned: PinnedRoot,
        (spec, db, argv): (&'static Spec, u64, Argv<'_>),
        at: OpEnv,
        proto: Proto,
        silent: bool,
    ) -> PinnedRead {
        let mut op = Vec::new();
        encode_op(&mut op, spec.id, db, argv);
        PinnedRead::of(pinned, op, at, proto, silent)
    }

    /// Creates a read from an encoded operation.
    pub(crate) fn of(
        pinned: PinnedRoot,
        op: Vec<u8>,
        at: OpEnv,
        proto: Proto,
        silent: bool,
    ) -> PinnedRead {
        PinnedRead { pinned: Arc::new(pinned), op, at, proto, remainder: None, silent }
    }

    pub(crate) fn operation(&self) -> OpRef<'_> {
        OpRef::decode(&self.op).expect("encode_op and OpRef::decode agree")
    }

    /// Returns the command's spec.
    pub fn spec(&self) -> &'static Spec {
        self.operation().command.spec()
    }

    /// Returns the command's arguments.
    pub fn argv(&self) -> Argv<'_> {
        self.operation().argv()
    }

    /// Whether a part of its reply has been copied.
    pub fn has_begun(&self) -> bool {
        self.remainder.is_some()
    }

    /// Whether the read must be rerouted to another shard.
    pub(crate) fn is_wrong_shard(&self) -> bool {
        self.pinned.lacks(self.spec(), Db(self.operation().db), self.argv())
    }

    /// Whether it costs only a lookup, because its result is zero-copy.
    pub fn is_brief(&self) -> bool {
        self.spec().effort == Effort::ZeroCopy
    }

    /// Whether it is brief, and its value is small enough to verify without delaying other clients.
    pub fn is_quick_to_verify(&self) -> bool {
        const VERIFIED_BYTES_MAX: u64 = 4 << 20;
        let key = first_key(self.spec(), self.argv());
        let Some(key) = key.filter(|_| self.is_brief()) else { return false };
        let view = self.pinned.view();
        let record = view.get(Db(self.operation().db), &view.key(key)).ok().flatten();
        record.is_none_or(|record| record.value().len() <= VERIFIED_BYTES_MAX)
    }

    /// Acquires a tenant permit, if this is a tenant's slow read.
    pub async fn turn(&self) -> Option<TenantPermit> {
        TenantPermit::for_read(database::tenant(self.operation().db).filter(|_| !self.is_brief()))
            .await
    }

    /// Runs the read. Any zero-copy bytes must be sent after the reply, followed by CRLF.
    pub fn run(&self) -> PinnedReply {
        if let Some((header, lent)) = self.remainder.clone() {
            return (header, Effects::default(), Some(lent));
        }
        let mut out = Vec::new();
        let mut writer = Writer::new(&mut out, self.proto);
        let (effects, lent) = self.pinned.read_zero_copy(&self.operation(), &self.at, &mut writer);
        (out, effects, lent)
    }

    /// Runs the read and returns the complete reply, copied.
    pub fn run_whole(&self) -> Vec<u8> {
        self.run_part(u64::MAX).map_or_else(|error| self.corrupt_reply(&error), |(out, _)| out)
    }

    /// Copies the next part of the reply, with at most `bytes_max` of a large string. Also returns a
    /// read for the remainder.
    ///
    /// # Errors
    /// The pool is corrupt, and the reply has begun.
    pub fn run_part(&self, bytes_max: u64) -> Result<(Vec<u8>, Option<PinnedRead>), StoreError> {
        let (out, _, lent) = self.run();
        self.copy_part(out, lent, bytes_max)
    }

    /// Like [`Self::run_part`], given the result of [`Self::run`].
    pub fn copy_part(
        &self,
        mut out: Vec<u8>,
        lent: Option<ZeroCopyReply>,
        bytes_max: u64,
    ) -> Result<(Vec<u8>, Option<PinnedRead>), StoreError> {
        let Some(mut lent) = lent else { return Ok((out, None)) };
        let has_begun = out.is_empty();
        let part = lent.range.start..lent.range.end.min(lent.range.start.saturating_add(bytes_max));
        lent.range.start = part.end;
        fuel::need_memory((part.end - part.start) as usize);
        out.reserve_exact((part.end - part.start) as usize + 2);
        match lent.read(self.pin(), part, |bytes| out.extend_from_slice(bytes)) {
            Err(error) if !has_begun => {
                return Ok((self.corrupt_reply(&error), None));
            }
            copied => copied?,
        }
        if lent.range.is_empty() {
            out.extend_from_slice(b"\r\n");
            return Ok((out, None));
        }
        let (pinned, op) = (Arc::clone(&self.pinned), self.op.clone());
        Ok((out, Some(PinnedRead { pinned, op, remainder: Some((Vec::new(), lent)), ..*self })))
    }

    fn corrupt_reply(&self, error: &StoreError) -> Vec<u8> {
        let mut out = Vec::new();
        Writer::new(&mut out, self.proto).error(&WireError::Corrupt(error.to_string()));
        out
    }

    /// Returns the pin that holds its zero-copy value.
    pub fn pin(&self) -> &Pin {
        &self.pinned.pin
    }

    /// Whether the pool is larger than memory.
    pub fn is_paged(&self) -> bool {
        self.pinned.view().is_paged()
    }

    /// Reads a range of a zero-copy value from disk, so that sending it does not block.
    pub async fn fetch(&self, lent: &ZeroCopyReply, range: Range<u64>) {
        /// Enough for the value's tree and its chunks.
        const ROUNDS_MAX: usize = 8;
        for _ in 0..ROUNDS_MAX {
            let missing = lent.missing_pages(self.pin(), range.clone());
            if missing.is_empty() {
                return;
            }
            reader::fetch(self.pinned.pin.mem(), missing).await;
        }
    }

    /// Moves the read to the newer root `pinned` if that has the identical bytes, so that the old
    /// pin can be released. `header` is the unsent part of the reply before `lent`.
    pub fn renewed(
        &self,
        pinned: PinnedRoot,
        header: &[u8],
        lent: &ZeroCopyReply,
    ) -> Option<PinnedRead> {
        // A full sync may have replaced the pool meanwhile.
        if !pinned.pin.is_same_pool(&self.pinned.pin) {
            return None;
        }
        // Running the command again would verify, and perhaps read from disk, the whole value.
        let (view, key) = (pinned.view(), first_key(self.spec(), self.argv())?);
        let record = view.get(Db(self.operation().db), &view.key(key)).ok()??;
        if record.value().as_large() != Some(lent.value) {
            return None;
        }
        let (op, remainder) = (self.op.clone(), Some((header.to_vec(), lent.without_copy())));
        Some(PinnedRead { pinned: Arc::new(pinned), op, remainder, ..*self })
    }
}

impl std::fmt::Debug for PinnedRead {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LongRead").field("command", &self.spec().name).finish_non_exhaustive()
    }
}
