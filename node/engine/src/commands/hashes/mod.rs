//! Commands on hashes.

mod counter;
mod edit;
mod expire;
mod get;
mod getex_setex;
mod random;
mod scan;

pub(super) use counter::{hincrby, hincrbyfloat};
pub(super) use edit::{hdel, hmset, hset, hsetnx};
pub(super) use expire::{
    hexpire, hexpireat, hexpiretime, hpersist, hpexpire, hpexpireat, hpexpiretime, hpttl, httl,
};
pub(super) use get::{hexists, hget, hgetdel, hlen, hmget, hstrlen};
pub(super) use getex_setex::{hgetex, hsetex};
pub(super) use random::hrandfield;
pub(super) use scan::{hgetall, hkeys, hscan, hvals};
