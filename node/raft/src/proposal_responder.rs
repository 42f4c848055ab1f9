//! The callback through which openraft reports a proposal's outcome.
//!
//! Replies are written when the entry is applied. This reports only failures: openraft rejected the
//! proposal, truncated it, or shut down.

use std::any::Any;
use std::marker::PhantomData;
use std::sync::Weak;

use openraft::OptionalSend;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;

use super::state_machine::Applier;
use super::types::TypeConfig;

/// The outcome of a proposal that was not applied here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProposalFailure {
    /// It will never be applied anywhere, so it can be retried.
    NotExecuted,
    /// It was truncated from the local log, but a new leader may still commit it.
    Discarded,
    /// It may have been applied, or may be later.
    Unknown,
}

/// Reports a proposal's failure. Only meaningful for `T = ClientWriteResult`, the only type that
/// openraft uses.
pub struct ProposalResponder<T> {
    group: Weak<dyn Applier>,
    /// The proposal's sequence number within its group.
    proposal: u64,
    done: bool,
    result: PhantomData<fn(T)>,
}

impl<T> ProposalResponder<T> {
    pub(crate) fn new(group: Weak<dyn Applier>, proposal: u64) -> ProposalResponder<T> {
        ProposalResponder { group, proposal, done: false, result: PhantomData }
    }

    fn report_failure(&mut self, end: ProposalFailure) {
        self.done = true;
        if let Some(group) = self.group.upgrade() {
            group.fail_proposal(self.proposal, end);
        }
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalResponder<T> {
    fn on_complete(mut self, result: T) {
        match (&result as &dyn Any).downcast_ref::<ClientWriteResult<TypeConfig>>() {
            // It was never appended.
            Some(Err(ClientWriteError::ForwardToLeader(_))) => {
                self.report_failure(ProposalFailure::NotExecuted)
            }
            Some(Err(ClientWriteError::LogEntryDiscarded(_))) => {
                self.report_failure(ProposalFailure::Discarded)
            }
            Some(Err(_)) => self.report_failure(ProposalFailure::Unknown),
            _ => self.done = true,
        }
    }
}

impl<T> Drop for ProposalResponder<T> {
    fn drop(&mut self) {
        if !self.done {
            self.report_failure(ProposalFailure::Unknown);
        }
    }
}
