//! What openraft is told to report a proposal's end to.
//!
//! Replies are written where the entry is applied; this only says when there will be none: openraft
//! refused the proposal, cut it from the log, or was shut down.

use std::any::Any;
use std::marker::PhantomData;
use std::sync::Weak;

use openraft::OptionalSend;
use openraft::errors::ClientWriteError;
use openraft::raft::ClientWriteResult;
use openraft::raft::responder::Responder;

use super::state_machine::Applier;
use super::types::TypeConfig;

/// How a proposal ended that was not applied here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It never will be, anywhere: it may be proposed again.
    NotExecuted,
    /// It was cut from this node's log, and another leader may have it still. The entries of that leader will tell.
    Discarded,
    /// It may have been, or may yet be.
    Unknown,
}

/// A proposal's end: of use for `T = ClientWriteResult`, which is all that openraft makes of it.
pub struct ProposalResponder<T> {
    group: Weak<dyn Applier>,
    /// The proposal's number in its group.
    proposal: u64,
    done: bool,
    result: PhantomData<fn(T)>,
}

impl<T> ProposalResponder<T> {
    pub(crate) fn new(group: Weak<dyn Applier>, proposal: u64) -> ProposalResponder<T> {
        ProposalResponder { group, proposal, done: false, result: PhantomData }
    }

    fn give_up(&mut self, end: End) {
        self.done = true;
        if let Some(group) = self.group.upgrade() {
            group.give_up(self.proposal, end);
        }
    }
}

impl<T: OptionalSend + 'static> Responder<TypeConfig, T> for ProposalResponder<T> {
    fn on_complete(mut self, result: T) {
        match (&result as &dyn Any).downcast_ref::<ClientWriteResult<TypeConfig>>() {
            // It never came into the log.
            Some(Err(ClientWriteError::ForwardToLeader(_))) => self.give_up(End::NotExecuted),
            Some(Err(ClientWriteError::LogEntryDiscarded(_))) => self.give_up(End::Discarded),
            Some(Err(_)) => self.give_up(End::Unknown),
            _ => self.done = true,
        }
    }
}

impl<T> Drop for ProposalResponder<T> {
    fn drop(&mut self) {
        if !self.done {
            self.give_up(End::Unknown);
        }
    }
}
