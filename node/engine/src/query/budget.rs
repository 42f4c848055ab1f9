//! The work and the memory that one query may take. A query that needs more is an error, never a shorter reply.
//!
//! Memory is charged before it is taken, so a query that is refused has never had more than its budget.

use crate::base::failure::{Failure, Outcome};
use crate::values::json::{Node, Path, Work};

/// Elements that a query may look at: some seconds.
const WORK_MAX: u64 = 100_000_000;
/// Elements that it may look at while others wait for the shard's lock: some 50 us.
const WORK_UNDER_LOCK: u64 = 1000;
/// Bytes that its rows may take.
const MEMORY_MAX: u64 = 1 << 30;
/// Bytes that are copied in the time of one element.
const BYTES_AN_ELEMENT: u64 = 256;
/// Bytes that are searched or compared in that time.
const READ_BYTES_AN_ELEMENT: u64 = 64;
/// Values of a document that a path looks at in that time.
const LOOKS_AN_ELEMENT: u64 = 4;
/// Small steps that are made in that time.
const STEPS_AN_ELEMENT: u64 = 8;

/// The share of both that a query has used.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Budget {
    /// Others wait for the shard's lock: a query that takes long is put off.
    is_brief: bool,
    pub(crate) work: u64,
    bytes: u64,
    /// Bytes that were read, and are too few for an element.
    read_bytes: u64,
}

impl Budget {
    pub(crate) fn new(is_brief: bool) -> Budget {
        Budget { is_brief, ..Budget::default() }
    }

    /// A budget of only so many elements.
    pub(crate) fn of_elements(elements: u64) -> Budget {
        Budget { work: WORK_MAX - elements, ..Budget::default() }
    }

    /// Counts elements that are looked at.
    #[inline]
    pub(crate) fn charge(&mut self, elements: u64) -> Outcome {
        cairn_protocol::fuel::burn(elements.min(1 << 10) as usize);
        self.work = self.work.saturating_add(elements);
        if self.is_brief && self.work > WORK_UNDER_LOCK {
            return Err(Failure::Deferred);
        }
        match self.work <= WORK_MAX {
            true => Ok(()),
            false => Err(Failure::text(format!(
                "ERR this query looks at more than {WORK_MAX} entries of its index, and was given up: ask for less \
                 by adding a filter with few matches"
            ))),
        }
    }

    /// Counts bytes that are searched or compared.
    #[inline]
    pub(crate) fn read(&mut self, bytes: u64) -> Outcome {
        let bytes = self.read_bytes.saturating_add(bytes);
        self.read_bytes = bytes % READ_BYTES_AN_ELEMENT;
        self.charge(bytes / READ_BYTES_AN_ELEMENT)
    }

    /// Counts small steps, such as an addition or the comparison of two numbers.
    #[inline]
    pub(crate) fn step(&mut self, steps: u64) -> Outcome {
        self.read(steps.saturating_mul(READ_BYTES_AN_ELEMENT / STEPS_AN_ELEMENT))
    }

    /// The matches of a path; the values that it looks at are counted.
    pub(crate) fn find<'d>(&mut self, path: &Path, root: Node<'d>) -> Outcome<Vec<Node<'d>>> {
        let mut work = if self.is_brief { Work::under_lock() } else { Work::for_document(&root) };
        let allowed = work.left();
        let matches = path.find_within(root, &mut work)?;
        self.charge((allowed - work.left()) / LOOKS_AN_ELEMENT).map(|()| matches)
    }

    /// Refuses work before it is begun, if it could not be ended.
    pub(crate) fn may_charge(mut self, elements: u64) -> Outcome {
        self.charge(elements)
    }

    /// Refuses bytes before they are made, if they could not be kept.
    pub(crate) fn may_hold(mut self, bytes: u64) -> Outcome {
        self.hold(bytes)
    }

    /// The bytes that are kept now.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.bytes
    }

    /// Gives back all but so many bytes. The work of making them stays charged.
    pub(crate) fn release_to(&mut self, bytes: u64) {
        self.bytes = self.bytes.min(bytes);
    }

    /// Gives back bytes that were freed.
    pub(crate) fn release(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }

    /// Counts bytes that are about to be made and kept.
    pub(crate) fn hold(&mut self, bytes: u64) -> Outcome {
        self.bytes = self.bytes.saturating_add(bytes);
        cairn_protocol::fuel::hold(self.bytes as usize);
        match self.bytes <= MEMORY_MAX || self.is_brief {
            true => self.charge(bytes / BYTES_AN_ELEMENT),
            false => Err(Failure::reply(
                "ERR the rows of this query take more than 1 GiB, and it was given up: ask for fewer documents or \
                 fewer fields",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_past_its_budget_is_an_error() {
        assert!(matches!(Budget::new(true).charge(1001), Err(Failure::Deferred)));
        let mut budget = Budget::new(false);
        assert!(budget.charge(WORK_MAX).is_ok());
        assert!(matches!(budget.charge(1), Err(Failure::Reply(_))));
        let mut budget = Budget::new(false);
        assert!(budget.hold(MEMORY_MAX).is_ok());
        assert!(matches!(budget.hold(1), Err(Failure::Reply(_))));
    }
}
