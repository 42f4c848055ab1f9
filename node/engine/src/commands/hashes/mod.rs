//! Commands on hashes.

mod counter;
mod edit;
mod expire;
mod get;
mod random;
mod scan;
mod with_ttl;

pub(super) use counter::{hincrby, hincrbyfloat};
pub(super) use edit::{hdel, hmset, hset, hsetnx};
pub(super) use expire::{
    hexpire, hexpireat, hexpiretime, hpersist, hpexpire, hpexpireat, hpexpiretime, hpttl, httl,
};
pub(super) use get::{hexists, hget, hgetdel, hlen, hmget, hstrlen};
pub(super) use random::hrandfield;
pub(super) use scan::{hgetall, hkeys, hscan, hvals};
pub(super) use with_ttl::{hgetex, hsetex};
