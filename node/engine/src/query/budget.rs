//! Per-query work and memory limits. Exceeding one is an error, never a truncated reply.
//!
//! Memory is charged before it is allocated, so even a rejected query stays within its budget.

use crate::base::failure::{Failure, Outcome};
use crate::values::json::{Node, Path, PathBudget};

/// Maximum elements visited per query: a few seconds.
const WORK_MAX: u64 = 100_000_000;
/// Maximum elements visited under the shard's lock: about 50 us.
const WORK_UNDER_LOCK: u64 = 1000;
/// The same if no other client needs the lock: about a millisecond.
const WORK_UNCONTENDED: u64 = 32_000;
/// Maximum size of a query's rows.
const MEMORY_BYTES_MAX: u64 = 1 << 30;
/// Copying this many bytes costs as much as visiting one index element, the unit of work.
const BYTES_PER_ELEMENT: u64 = 256;
/// Searching or comparing this many bytes costs one unit of work.
const READ_BYTES_PER_ELEMENT: u64 = 64;
/// Visiting this many JSON values costs one unit of work.
const VISITS_PER_ELEMENT: u64 = 4;
/// This many cheap steps, such as additions, cost one unit of work.
const STEPS_PER_ELEMENT: u64 = 8;

/// The work and memory that a query has used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Budget {
    /// The work after which a query that holds the shard's lock is deferred and rerun without it.
    defers_after: Option<u64>,
    pub(crate) work: u64,
    bytes: u64,
    /// Bytes read that do not yet add up to one unit of work.
    read_bytes: u64,
}

impl Budget {
    pub(crate) fn new(is_brief: bool) -> Budget {
        Budget { defers_after: is_brief.then_some(WORK_UNDER_LOCK), ..Budget::default() }
    }

    /// Creates the budget of a query that holds a lock which no other client needs.
    pub(crate) fn uncontended() -> Budget {
        Budget { defers_after: Some(WORK_UNCONTENDED), ..Budget::default() }
    }

    /// Creates a budget limited to `elements`.
    pub(crate) fn of_elements(elements: u64) -> Budget {
        Budget { work: WORK_MAX - elements, ..Budget::default() }
    }

    /// Charges for visited elements.
    #[inline]
    pub(crate) fn charge(&mut self, elements: u64) -> Outcome {
        cairn_protocol::fuel::burn(elements.min(1 << 10) as usize);
        self.work = self.work.saturating_add(elements);
        self.check_deferral(0)?;
        match self.work <= WORK_MAX {
            true => Ok(()),
            false => Err(Failure::text(format!(
                "ERR this query scans more than {WORK_MAX} entries of its index and was aborted: \
                 add a more selective filter"
            ))),
        }
    }

    /// Charges for scanning or comparing `bytes` bytes.
    #[inline]
    pub(crate) fn read(&mut self, bytes: u64) -> Outcome {
        let bytes = self.read_bytes.saturating_add(bytes);
        self.read_bytes = bytes % READ_BYTES_PER_ELEMENT;
        self.charge(bytes / READ_BYTES_PER_ELEMENT)
    }

    /// Charges for cheap steps, such as adding or comparing two numbers.
    #[inline]
    pub(crate) fn step(&mut self, steps: u64) -> Outcome {
        self.read(steps.saturating_mul(READ_BYTES_PER_ELEMENT / STEPS_PER_ELEMENT))
    }

    /// Returns a path's matches, charging for the values visited.
    pub(crate) fn find<'d>(&mut self, path: &Path, root: Node<'d>) -> Outcome<Vec<Node<'d>>> {
        let mut work = match self.defers_after {
            Some(_) => PathBudget::under_lock(),
            None => PathBudget::for_document(&root),
        };
        let allowed = work.left();
        let matches = path.find_within(root, &mut work)?;
        self.charge((allowed - work.left()) / VISITS_PER_ELEMENT).map(|()| matches)
    }

    /// Defers the query now if this further work would defer it.
    #[inline]
    pub(crate) fn check_deferral(&self, elements: u64) -> Outcome {
        match self.defers_after {
            Some(max) if self.work.saturating_add(elements) > max => Err(Failure::Deferred),
            _ => Ok(()),
        }
    }

    /// Defers the query if it holds the shard's lock. Call before waiting for the disk.
    pub(crate) fn defer_if_locked(&self) -> Outcome {
        self.check_deferral(u64::MAX)
    }

    /// Checks that this allocation would fit, without charging it.
    pub(crate) fn check_memory(mut self, bytes: u64) -> Outcome {
        self.reserve(bytes)
    }

    /// Returns the memory currently charged.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.bytes
    }

    /// Lowers the memory charge to `bytes`. The work stays charged.
    pub(crate) fn release_to(&mut self, bytes: u64) {
        self.bytes = self.bytes.min(bytes);
    }

    /// Releases the charge for freed memory.
    pub(crate) fn release(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Charges for memory about to be allocated.
    pub(crate) fn reserve(&mut self, bytes: u64) -> Outcome {
        self.bytes = self.bytes.saturating_add(bytes);
        cairn_protocol::fuel::check_size(self.bytes as usize);
        match self.bytes <= MEMORY_BYTES_MAX || self.defers_after.is_some() {
            true => self.charge(bytes / BYTES_PER_ELEMENT),
            false => Err(Failure::reply(
                "ERR the rows of this query take more than 1 GiB, so it was aborted: request \
                 fewer documents or fewer fields",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_query_waits_for_the_disk_under_the_lock() {
        let budgets = [Budget::new(true), Budget::uncontended(), Budget::new(false)];
        assert_eq!(budgets.map(|it| it.defer_if_locked().is_err()), [true, true, false]);
    }

    #[test]
    fn a_query_past_its_budget_is_an_error() {
        assert!(matches!(Budget::new(true).charge(1001), Err(Failure::Deferred)));
        assert!(Budget::uncontended().charge(WORK_UNCONTENDED).is_ok());
        assert!(matches!(Budget::uncontended().charge(32_001), Err(Failure::Deferred)));
        let mut budget = Budget::new(false);
        assert!(budget.charge(WORK_MAX).is_ok());
        assert!(matches!(budget.charge(1), Err(Failure::Reply(_))));
        let mut budget = Budget::new(false);
        assert!(budget.reserve(MEMORY_BYTES_MAX).is_ok());
        assert!(matches!(budget.reserve(1), Err(Failure::Reply(_))));
    }
}
