//! The CPU time that a connection charges to its tenant.

use std::cell::Cell;

use crate::clients::rate_limit::TIME_SLICE_NS;
use crate::clients::tenant_account::Account;

/// CPU time used in a connection's current time slice.
#[derive(Debug, Default)]
pub(super) struct CpuUsage {
    ns: Cell<u64>,
    /// Time charged in advance and not yet used.
    prepaid_ns: Cell<u64>,
    /// Time used since the last rate limit check.
    slice_ns: Cell<u64>,
}

impl CpuUsage {
    /// Returns the CPU time of the previous run of requests, which predicts that of the next.
    pub(super) fn take_previous_ns(&self) -> u64 {
        self.ns.take()
    }

    /// Records that `nanos` were charged in advance.
    pub(super) fn set_prepaid(&self, nanos: u64) {
        self.prepaid_ns.set(nanos);
    }

    /// Charges `nanos`, using the advance charge first.
    #[inline]
    pub(super) fn charge(&self, account: &Account, nanos: u64) {
        let counted_ns = self.prepaid_ns.get().min(nanos);
        self.prepaid_ns.update(|ns| ns - counted_ns);
        self.ns.update(|ns| ns + nanos);
        self.slice_ns.update(|ns| ns + nanos);
        account.charge(nanos, counted_ns);
    }

    /// Refunds what is left of the advance charge.
    pub(super) fn refund(&self, account: &Account) {
        account.charge(0, self.prepaid_ns.take());
        self.begin_time_slice();
    }

    pub(super) fn begin_time_slice(&self) {
        self.slice_ns.set(0);
    }

    /// Whether the time slice is used up. Checked after potentially slow commands.
    #[inline]
    pub(super) fn has_used_time_slice(&self) -> bool {
        self.slice_ns.get() > TIME_SLICE_NS as u64
    }
}
