//! Checks each write against the memory limits before it runs. See [`crate::keyspace::admission`]
//! for the rule.

use cairn_protocol::WireError;
use cairn_protocol::compat::Rule;
use cairn_protocol::op::{OpRef, operations};
use cairn_store::{Db, StoreError};

use crate::entry::engine::Engine;
use crate::entry::transaction::is_admitted;
use crate::keyspace::admission::{AdmissionDecision, AdmissionState, ChargedLimits, MemoryGauge};

impl Engine {
    /// Sets whether the next operations may exceed the shard's memory limit because the leader will
    /// evict keys afterwards. The setting lasts until their entry or speculative execution ends.
    #[inline]
    pub fn set_evicts_after(&mut self, evicts_afterwards: bool) {
        self.admission.evicts_afterwards = evicts_afterwards;
    }

    /// Sets whether the current speculative execution may use the space reserved for committed
    /// operations.
    pub fn set_speculation_may_exceed(&mut self, may_exceed: bool) {
        self.admission.speculation_may_exceed = may_exceed;
    }

    /// Whether speculative execution may use the space reserved for committed operations.
    pub fn speculation_may_exceed(&self) -> bool {
        self.admission.speculation_may_exceed
    }

    /// Returns the error that rejects a write, or None if it is admitted.
    #[inline]
    pub(crate) fn admit(&mut self, op: &OpRef<'_>) -> Result<Option<WireError>, StoreError> {
        if !self.store.supports(Rule::WriteAdmission) {
            return Ok(None);
        }
        self.admission.ahead_bytes =
            self.admission.ahead_bytes.saturating_sub(AdmissionState::UNRESERVED_BYTES);
        match &self.admission.verdict {
            AdmissionDecision::Undecided => {
                // The operation's staged arguments are already stored. Exclude them from the usage,
                // so that they do not cause its own rejection.
                let own_bytes = if op.has_staged() { self.staged_bytes(op) } else { 0 };
                self.check_memory_limits(
                    ChargedLimits::of(op.command.spec(), Db(op.db), op.argv()),
                    own_bytes,
                )
            }
            AdmissionDecision::Admitted => Ok(None),
            AdmissionDecision::Refused(rejection) => Ok(Some(rejection.clone())),
        }
    }

    /// Whether the current transaction is an import. Its source has checked that the nodes have
    /// space for it.
    pub(crate) fn bypasses_limit(&self) -> bool {
        self.puts.is_some() && self.store.supports(Rule::SharedLimit)
    }

    /// Makes one admission decision for all operations of a transaction.
    pub(crate) fn admit_transaction(&mut self, op: &OpRef<'_>) {
        if !self.store.supports(Rule::WriteAdmission) {
            return;
        }
        self.admission.verdict = AdmissionDecision::Admitted;
        if is_admitted(op) || self.bypasses_limit() {
            return;
        }
        let mut last = ChargedLimits::default();
        for part in operations(op.argv().get(1).unwrap_or_default()).flatten() {
            let adds = ChargedLimits::of(part.command.spec(), Db(part.db), part.argv());
            if adds == ChargedLimits::default() || std::mem::replace(&mut last, adds) == adds {
                continue;
            }
            self.admission.verdict = match self.check_memory_limits(adds, 0) {
                Ok(None) => continue,
                Ok(Some(rejection)) => AdmissionDecision::Refused(rejection),
                // The operation will hit the same corruption and report it.
                Err(_) => AdmissionDecision::Undecided,
            };
            return;
        }
    }

    /// Returns the error for the first exhausted limit, excluding `own_bytes` from the shard's
    /// usage.
    #[inline(always)]
    pub(super) fn check_memory_limits(
        &mut self,
        adds: ChargedLimits,
        own_bytes: u64,
    ) -> Result<Option<WireError>, StoreError> {
        // Migrated keys already passed their family's quota on the source shard.
        if let Some(db) = adds.to_family.filter(|_| self.puts.is_none())
            && let Some(family) =
                MemoryGauge::of_family(&self.store, db)?.filter(MemoryGauge::is_full)
        {
            return Ok(Some(family.oom_error()));
        }
        if !adds.to_shard {
            return Ok(None);
        }
        let is_full = |shard: &MemoryGauge| {
            MemoryGauge { held_bytes: shard.held_bytes.saturating_sub(own_bytes), ..*shard }
                .is_full()
        };
        Ok(self.admission.gauge_if_near(&self.store).filter(is_full).map(|shard| shard.oom_error()))
    }

    /// Returns the total size of the operation's staged arguments.
    #[inline]
    pub(crate) fn staged_bytes(&self, op: &OpRef<'_>) -> u64 {
        if !op.has_staged() {
            return 0;
        }
        let argv = op.argv();
        let staged = (0..argv.len()).filter(|&at| op.staged(at).is_some());
        let lengths = staged.map(|at| self.record(Db::STAGE, &argv[at]));
        lengths.map(|record| record.map_or(0, |record| record.bytes())).sum()
    }
}
