//! Limits the replies that a node copies out of its pools for slow clients, its own or its peers'.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;

/// Counts the copied bytes. Clones share the count.
#[derive(Clone, Debug, Default)]
pub(crate) struct CopyBudget(Arc<AtomicU64>);

impl CopyBudget {
    /// Reserves `bytes` until the result is dropped, unless the total would exceed `bytes_max`.
    pub(crate) fn reserve(&self, bytes: u64, bytes_max: u64) -> Option<CopyReservation> {
        let add = |held: u64| Some(held + bytes).filter(|held| *held <= bytes_max);
        let taken = self.0.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add);
        taken.is_ok().then(|| CopyReservation { budget: self.clone(), bytes })
    }
}

pub(crate) struct CopyReservation {
    budget: CopyBudget,
    bytes: u64,
}

impl CopyReservation {
    /// Keeps the reservation until the last slice of `copy` is dropped.
    pub(super) fn attach(self, copy: Vec<u8>) -> Bytes {
        Bytes::from_owner(ReservedCopy { copy, _reservation: self })
    }
}

impl Drop for CopyReservation {
    fn drop(&mut self) {
        self.budget.0.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

struct ReservedCopy {
    copy: Vec<u8>,
    _reservation: CopyReservation,
}

impl AsRef<[u8]> for ReservedCopy {
    fn as_ref(&self) -> &[u8] {
        &self.copy
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_bounded_together_and_given_back() {
        let budget = CopyBudget::default();
        let reserve = |bytes| budget.clone().reserve(bytes, 100);
        let last_byte = reserve(90).expect("nothing is held yet").attach(vec![0; 90]).slice(89..);
        let rest = reserve(10).expect("10 bytes are left");
        assert!(reserve(1).is_none());
        drop(rest);
        assert!(reserve(11).is_none());
        drop(last_byte);
        assert!(reserve(100).is_some());
    }
}
