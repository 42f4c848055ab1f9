//! A full sync replaces this replica's pool with a checkpoint of a peer's.
//!
//! The peer reads chunks from [one source](cairn_raft::snapshot::chunk_reader). Here the [`receiver`]
//! stores and verifies them, and [`install`] swaps the pool. Two wire protocols feed the receiver:
//! a leader [pushes](push) to a member that is behind its log, and a member that cannot apply an
//! entry [pulls](pull) from any member that could. A pushed snapshot may first [`discard`] the
//! local pool. A leader that is short of RAM may [`throttle`] its writers.

mod discard;
mod install;
mod pull;
mod push;
mod receiver;
mod throttle;

pub(super) use self::pull::pull_pool_from;
pub(super) use self::receiver::Receiver;
pub(super) use self::throttle::WriteThrottle;
