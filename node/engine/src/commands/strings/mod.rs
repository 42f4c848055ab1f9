//! Commands on strings.

mod conditional_writes;
mod counter;
mod edit;
mod get;
mod increx;
mod lcs;
mod multi_key;
mod set;

pub(super) use conditional_writes::{delex, delifeq};
pub(super) use counter::{decr, decrby, incr, incrby, incrbyfloat};
pub(super) use edit::{StoredString, append, setrange, write_at};
pub(super) use get::{digest, get, getrange, strlen};
pub(super) use increx::increx;
pub(super) use lcs::lcs;
pub(super) use multi_key::{mget, mset, msetex, msetnx};
pub(super) use set::{getdel, getex, getset, psetex, set, setex, setnx};
