//! Limits of a tenant's batch: its size per scheduling turn, and its budget in speculative
//! execution.
//!
//! A batch has one time limit, so it ends after each potentially slow command. Cheap commands are
//! not timed.

use std::time::Duration;

use cairn_engine::{CommandLimits, Engine, Risk, can_speculate};
use cairn_host::clock;
use cairn_protocol::command::CommandId;
use cairn_protocol::command::spec::Space;
use cairn_protocol::fuel::{self, FuelLimits, LimitExceeded};
use cairn_protocol::op::{OpRef, operations};
use cairn_protocol::{WireError, database};

use super::{Batch, Source, Step};
use crate::capacity::{leaf_operations, may_add};

/// Maximum commands per turn.
const TURN_STEPS: usize = 256;
/// Maximum bytes of writes per turn.
const TURN_BYTES: usize = 64 << 10;
/// Indexing this many bytes of documents takes tens of milliseconds.
const SLOW_INDEXING_BYTES: u64 = 256 << 10;
/// Compiling this much Lua takes about a millisecond.
const LONG_SOURCE_BYTES: u32 = 32 << 10;
/// Units of metered work (fuel) between two checks of the clock.
pub(crate) const STEPS_PER_CLOCK_READ: isize = 2048;

const CANNOT_SPECULATE: WireError = WireError::Static(
    "TIMELIMIT a tenant's transaction cannot contain long commands and continue after ROLLBACK, \
     BRANCH or ADOPT: send that command by itself",
);

const TENANT_SUSPENDED: WireError = WireError::Static(
    "NOPERM the tenant is suspended or deleted, so its waiting commands are not executed",
);

const ABOVE_SHARE: WireError = WireError::Static(
    "OOM the node is full, and this tenant has more than its share: delete keys, or ask for a POLICY that evicts",
);

#[derive(Debug, Default)]
pub(super) struct TenantState {
    family: u64,
    /// The combined risk that the batch's writes exceed the tenant's limits.
    risk: Risk,
    /// Whether any command may need the entire time limit.
    has_slow_command: bool,
    /// Whether any command is so large that its speculation needs a worker thread.
    is_large: bool,
    /// Whether index maintenance may make any of the commands slow.
    has_index_maintenance: bool,
    /// Whether the batch needs a speculation on a worker thread, and has already let other batches go
    /// first.
    is_late: bool,
    /// Whether the batch was removed from the shard's queue without being executed.
    is_dequeued: bool,
    /// Whether the tenant is over its share and may not add data.
    is_above_share: bool,
    /// The limits of its speculative execution.
    allowance: Option<CommandLimits>,
}

impl Batch {
    /// Returns the batch's tenant. If an operator's batch spans several tenants, returns the first.
    #[inline]
    pub fn tenant(&self) -> Option<u64> {
        self.tenant.as_ref().map(|tenant| tenant.family)
    }

    /// Attributes the most recently added step to the tenant that owns `db`, if any.
    #[inline]
    pub(super) fn track_database(&mut self, db: u64) {
        if let Some(family) = database::tenant(db) {
            self.track_tenant(family);
        }
    }

    /// Like [`Self::track_database`], for a transaction.
    #[inline]
    pub(super) fn track_transaction(&mut self, body: &[u8]) {
        if let Some(family) = tenant_in(body) {
            self.track_tenant(family);
        }
    }

    fn track_tenant(&mut self, family: u64) {
        let last = self.steps.last().filter(|step| step.source == Source::Write);
        let bytes = last.map(|Step { len, .. }| &self.writes[self.writes.len() - *len as usize..]);
        let op = bytes.and_then(|bytes| OpRef::decode(bytes).ok());
        if op.is_some_and(|op| tenant_of(&op).is_none()) {
            return;
        }
        let tenant =
            self.tenant.get_or_insert_with(|| TenantState { family, ..TenantState::default() });
        let Some(op) = op else { return };
        let risk = Risk::of(&op);
        tenant.risk.0 += risk.0;
        tenant.has_slow_command |= risk >= Risk::LONG;
        tenant.is_large |=
            risk >= Risk::LONG && last.is_some_and(|step| step.len > LONG_SOURCE_BYTES);
        if risk >= Risk::LONG && !self.scripts && Risk::is_unmeasurable(&op) {
            self.speculation.cut_off(self.steps.len() - 1, CANNOT_SPECULATE);
        }
    }

    /// Whether the batch fills a scheduling turn, so that the tenant's further commands go in the
    /// next batch.
    #[inline]
    pub fn fills_turn(&self) -> bool {
        let is_full = |it: &TenantState| {
            it.has_slow_command
                || it.risk >= Risk::TURN
                || self.steps.len() >= TURN_STEPS
                || self.writes.len() >= TURN_BYTES
                || self.forks
        };
        self.tenant.as_ref().is_some_and(is_full)
    }

    /// Subjects all of the batch's writes to the time limit if they may need expensive index
    /// maintenance, including for indexes that the batch creates.
    pub(crate) fn assess_index_cost(&mut self, engine: &Engine) {
        let has_indexes = engine.has_derived();
        let Some(tenant) = self.tenant.as_mut().filter(|it| has_indexes || it.risk >= Risk::LONG)
        else {
            return;
        };
        let mut sum = 0;
        tenant.has_index_maintenance = leaf_operations(operations(&self.writes)).any(|op| {
            sum += if has_indexes {
                engine.index_maintenance_cost(&op, SLOW_INDEXING_BYTES)
            } else {
                0
            };
            sum >= SLOW_INDEXING_BYTES || matches!(op.command.spec().space, Space::Index)
        });
        if tenant.has_index_maintenance {
            tenant.risk = tenant.risk.max(Risk::LONG);
        }
    }

    /// Whether only speculative execution can show that it stays within its tenant's limits.
    pub(crate) fn is_risky(&self) -> bool {
        self.tenant.as_ref().is_some_and(|tenant| tenant.risk >= Risk::LONG)
    }

    pub(super) fn may_need_speculation(&self) -> bool {
        self.scripts || self.is_risky()
    }

    /// Requires speculative execution within these limits.
    pub(crate) fn limit_to(&mut self, allowance: CommandLimits) {
        self.speculation.is_required |= self.scripts || can_speculate(operations(&self.writes));
        if let Some(tenant) = &mut self.tenant {
            tenant.allowance = Some(allowance);
        }
    }

    /// Rejects all of the batch's writes, because its tenant is suspended.
    pub(crate) fn reject_suspended(&mut self) {
        self.refuse_writes(&TENANT_SUSPENDED, |_| true);
    }

    /// Rejects the batch's writes that may add data. A script's writes are checked as the script
    /// runs.
    pub(crate) fn bar_growth(&mut self) {
        self.refuse_writes(&ABOVE_SHARE, may_add);
        self.tenant.iter_mut().for_each(|it| it.is_above_share = true);
    }

    fn refuse_writes(&mut self, refusal: &WireError, is_refused: fn(&OpRef<'_>) -> bool) {
        let own = self.steps_that_write().filter(|(_, op)| tenant_of(op) == self.tenant());
        let refused = own.filter(|(_, op)| is_refused(op));
        for step in refused.map(|(behind, _)| behind - 1).collect::<Vec<_>>() {
            self.speculation.cut_off(step, refusal.clone());
        }
    }

    /// Returns the error for a script's data-adding writes, if its tenant is over its share.
    pub(super) fn growth_refusal(&self, op: &OpRef<'_>) -> Option<WireError> {
        let tenant = self.tenant.as_ref().filter(|it| it.is_above_share)?;
        (tenant_of(op) == Some(tenant.family)).then_some(ABOVE_SHARE)
    }

    /// Returns the time spent on speculative execution so far.
    pub(crate) fn speculation_time(&self) -> Duration {
        Duration::from_nanos(self.speculation_nanos)
    }

    /// Marks the batch for return to its tenant's queue, if it belongs to `family` and still needs
    /// a time-limited speculation. Returns whether it was marked.
    pub(crate) fn mark_requeued(&mut self, family: u64) -> bool {
        let is_untried = self.needs_speculation() && !self.has_deliveries();
        let is_timed = |it: &&mut TenantState| it.family == family && it.allowance.is_some();
        let Some(tenant) = self.tenant.as_mut().filter(|it| is_untried && is_timed(it)) else {
            return false;
        };
        tenant.is_dequeued = true;
        true
    }

    /// Clears and returns the requeued flag.
    pub(crate) fn take_requeued(&mut self) -> bool {
        self.tenant.as_mut().is_some_and(|it| std::mem::take(&mut it.is_dequeued))
    }

    /// Whether the speculation should go straight to a worker thread, without being tried inline.
    pub(crate) fn needs_long_speculation(&self) -> bool {
        self.may_exceed() || self.tenant.as_ref().is_some_and(|it| it.is_late || it.is_large)
    }

    /// Called when the batch needs a speculation on a worker thread. The first call returns its tenant,
    /// meaning that other batches go first. The second returns `None`.
    pub(crate) fn toggle_late(&mut self) -> Option<u64> {
        let tenant = self.tenant.as_mut()?;
        tenant.is_late = !tenant.is_late;
        self.late_tenant()
    }

    /// Returns the batch's tenant if the batch is letting others go first.
    pub(crate) fn late_tenant(&self) -> Option<u64> {
        self.tenant.as_ref().filter(|tenant| tenant.is_late).map(|tenant| tenant.family)
    }

    /// Creates the time and reply size budget for one speculation. `hold` is the time limit of an
    /// inline run.
    pub(super) fn meter(&self, hold: Option<Duration>) -> Meter {
        let allowance = self.allowance();
        let limit_ms = allowance.map(|it| it.time_limit_ms).filter(|ms| *ms > 0);
        let time = hold.or(limit_ms.map(Duration::from_millis));
        Meter {
            is_on: allowance.is_some(),
            counts_all: self.tenant.as_ref().is_some_and(|it| it.has_index_maintenance),
            left_nanos: time.and_then(|time| time.as_nanos().try_into().ok()).unwrap_or(u64::MAX),
            left_bytes: allowance.map_or(usize::MAX, |it| it.reply_bytes),
        }
    }

    pub(super) fn allowance(&self) -> Option<&CommandLimits> {
        self.tenant.as_ref()?.allowance.as_ref()
    }
}

/// Returns the tenant that sent an operation. Migration and maintenance belong to none.
fn tenant_of(op: &OpRef<'_>) -> Option<u64> {
    match op.command {
        CommandId::InternalExec => tenant_in(op.argv().get(1)?),
        CommandId::InternalAs => database::tenant(op.db),
        command => database::tenant(op.db).filter(|_| !command.spec().is_internal()),
    }
}

fn tenant_in(body: &[u8]) -> Option<u64> {
    let mut parts =
        operations(body).flatten().take_while(|part| part.command != CommandId::InternalUnits);
    parts.find_map(|part| database::tenant(part.db))
}

/// The remaining time and reply bytes of one speculative execution.
pub(super) struct Meter {
    is_on: bool,
    counts_all: bool,
    left_nanos: u64,
    left_bytes: usize,
}

impl Meter {
    /// Whether an operation is metered.
    #[inline]
    pub(super) fn counts(&self, op: &OpRef<'_>) -> bool {
        self.is_on && tenant_of(op).is_some() && (self.counts_all || Risk::of(op) > Risk(0))
    }

    /// Runs a step, within the remaining budget if it `counts`.
    #[inline]
    pub(super) fn run<T>(
        &mut self,
        counts: bool,
        step: impl FnOnce() -> T,
    ) -> Result<T, LimitExceeded> {
        if !counts {
            return Ok(step());
        }
        let deadline = clock::boot_nanos().saturating_add(self.left_nanos);
        let bound = FuelLimits {
            steps: STEPS_PER_CLOCK_READ,
            now: clock::boot_nanos,
            deadline,
            bytes: self.left_bytes,
        };
        fuel::within(bound, || {
            let done = step();
            (self.left_nanos, self.left_bytes) = (fuel::time_left(), fuel::bytes_left());
            done
        })
    }
}
