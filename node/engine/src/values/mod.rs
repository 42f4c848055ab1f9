//! How values are kept: one face a type, encodings hidden from the handlers.

pub(crate) mod bitfield;
pub(crate) mod bits;
pub(crate) mod digest;
pub(crate) mod dumped;
mod equal;
pub(crate) mod fields;
pub(crate) mod gathered;
pub(crate) mod geo;
pub(crate) mod hash;
pub(crate) mod hyperloglog;
pub(crate) mod json;
pub(crate) mod lcs;
pub(crate) mod limits;
pub(crate) mod list;
pub(crate) mod long_double;
pub(crate) mod members;
pub(crate) mod packed;
pub mod rdb;
pub(crate) mod set;
pub(crate) mod stream;
pub(crate) mod string;
pub(crate) mod typed;
pub(crate) mod xxh3;
pub(crate) mod zset;
