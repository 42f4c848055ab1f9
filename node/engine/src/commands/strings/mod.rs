//! Commands on strings.

mod compare;
mod counter;
mod edit;
mod increx;
mod lcs;
mod multi;
mod range;
mod set;

pub(super) use compare::{delex, delifeq};
pub(super) use counter::{decr, decrby, incr, incrby, incrbyfloat};
pub(super) use edit::{StoredString, append, setrange, write_at};
pub(super) use increx::increx;
pub(super) use lcs::lcs;
pub(super) use multi::{mget, mset, msetex, msetnx};
pub(super) use range::{digest, get, getrange, strlen};
pub(super) use set::{getdel, getex, getset, psetex, set, setex, setnx};
