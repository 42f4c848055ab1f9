//! Typed methods by command group. Keys and values may be any byte strings.
//!
//! Deprecated commands that have replacements (GETSET, SETEX, PSETEX, SETNX, SUBSTR, ZRANGEBYSCORE,
//! GEORADIUS and so on) have no method.

pub mod bitmaps;
pub mod blocking;
pub mod connection;
pub mod databases;
pub mod fields;
pub mod geo;
pub mod hashes;
pub mod hyperloglog;
pub mod json;
pub mod keys;
pub mod lists;
pub mod merges;
pub mod pubsub;
pub mod scripts;
pub mod search;
pub mod sets;
pub mod snapshots;
pub mod sort;
pub mod streams;
pub mod strings;
pub mod tenants;
pub mod transactions;
pub mod vector_sets;
pub mod zsets;

use std::time::Duration;

use cairn_protocol::number::parse_u64;

use crate::cmd::Cmd;
use crate::error::Error;

/// A relative or absolute expiry time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    /// A TTL, with millisecond precision.
    In(Duration),
    /// A Unix timestamp in milliseconds.
    AtMs(u64),
}

impl Expiry {
    /// Adds the `PX` or `PXAT` option of SET and GETEX.
    fn add_to(self, cmd: Cmd) -> Cmd {
        match self {
            Self::In(time) => cmd.arg("PX").uint(millis(time)),
            Self::AtMs(at) => cmd.arg("PXAT").uint(at),
        }
    }
}

/// Options of HSCAN and SSCAN.
#[derive(Clone, Copy, Debug, Default)]
pub struct MemberScanOptions<'a> {
    /// Only names that match this pattern.
    pub pattern: Option<&'a [u8]>,
    /// Approximate number of members to examine per call; 0 uses the server's default.
    pub count: u64,
}

impl MemberScanOptions<'_> {
    fn add_to(self, mut cmd: Cmd) -> Cmd {
        if let Some(pattern) = self.pattern {
            cmd = cmd.arg("MATCH").arg(pattern);
        }
        if self.count > 0 {
            cmd = cmd.arg("COUNT").uint(self.count);
        }
        cmd
    }
}

/// Parses the cursor of a SCAN-style reply.
fn cursor(text: &[u8]) -> Result<u64, Error> {
    parse_u64(text).ok_or_else(|| Error::UnexpectedReply {
        wanted: "a cursor",
        got: text.escape_ascii().to_string(),
    })
}

/// Converts to milliseconds, rounding up so that a key never expires early.
fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)
}
