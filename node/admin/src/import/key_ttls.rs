//! Key expiry while an import replicates from a running server.
//!
//! Only the source may expire a key. A write still in transit may extend a TTL, and a target that
//! used its own clock could already have dropped the key. So all expiry times are postponed into
//! the far future during replication, and restored at the end or by the [`guard`](super::guard).

use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::resp::{Argv, Value};

use super::REPLY_TIMEOUT;
use super::target::databases_with_keys;
use crate::args::ConnectArgs;
use crate::connection::Client;

/// Added to each expiry time. Larger than any realistic TTL.
const OFFSET_MS: u64 = 100_000_000_000_000;
/// An expiry time is not postponed if the result would reach this limit, above which Lua numbers
/// are inexact. Such a time is never reached anyway.
const EXPIRY_LIMIT_MS: u64 = 1 << 53;

/// Restores one key's expiry time, unless a client has set a new one.
const RESTORE_SCRIPT: &[u8] = b"local put_off, at = tonumber(ARGV[1]), redis.call('PEXPIRETIME', KEYS[1]) \
    if at >= put_off then redis.call('PEXPIREAT', KEYS[1], string.format('%.0f', at - put_off)) end";

/// Returns the postponed form of an expiry time.
pub(super) fn postponed_ms(expiry_ms: u64) -> u64 {
    let later = expiry_ms.saturating_add(OFFSET_MS);
    if later < EXPIRY_LIMIT_MS { later } else { expiry_ms }
}

/// Returns the index of a write's expiry argument, and its postponed value.
pub(super) fn postpone(write: Argv<'_>) -> Option<(usize, IntText)> {
    let is = |at: usize, words: &[&str]| {
        let word = write.get(at).unwrap_or_default();
        words.iter().any(|other| word.eq_ignore_ascii_case(other.as_bytes()))
    };
    let option_from = |from: usize| {
        let at = (from..write.len()).find(|at| is(*at, &["PXAT", "EXAT", "PX", "EX"]))?;
        Some((at + 1, is(at, &["PXAT", "PX"])))
    };
    let (at, is_ms) = match () {
        () if is(0, &["SET"]) => option_from(3)?,
        () if is(0, &["GETEX"]) => option_from(2)?,
        // Skip the keys and values, which may look like options.
        () if is(0, &["MSETEX"]) => {
            let pairs = usize::try_from(parse_u64(write.get(1)?)?).ok()?;
            option_from(pairs.checked_mul(2)?.checked_add(2)?)?
        }
        () if is(0, &["PEXPIREAT", "PEXPIRE", "PSETEX"]) => (2, true),
        () if is(0, &["EXPIREAT", "EXPIRE", "SETEX"]) => (2, false),
        // Zero means no TTL.
        () if is(0, &["RESTORE"]) && !is(2, &["0"]) => (2, true),
        () => return None,
    };
    let (expiry, unit) = (parse_u64(write.get(at)?)?, if is_ms { 1 } else { 1000 });
    Some((at, IntText::unsigned(postponed_ms(expiry.checked_mul(unit)?) / unit)))
}

/// Asked before each batch of keys whether to go on.
pub(super) type IsWanted<'w> = dyn FnMut() -> Result<bool, String> + 'w;

/// Restores the real expiry times of all keys in the target.
///
/// # Errors
/// The target does not reply, or returns an error.
pub(super) fn restore(target: &ConnectArgs, is_wanted: &mut IsWanted<'_>) -> Result<(), String> {
    scan_keys(target, &[], is_wanted, restore_keys)
}

/// Calls `each` with batches of keys from all databases, with their database selected. `filter`
/// holds extra SCAN arguments.
pub(super) fn scan_keys(
    target: &ConnectArgs,
    filter: &[&[u8]],
    is_wanted: &mut IsWanted<'_>,
    mut each: impl FnMut(&mut Client, Vec<&[u8]>) -> Result<(), String>,
) -> Result<(), String> {
    let mut target = Client::connect(target, REPLY_TIMEOUT)?;
    for db in databases_with_keys(&mut target)? {
        target.select(db)?;
        target
            .scan(filter, |target, keys| if is_wanted()? { each(target, keys) } else { Ok(()) })?;
    }
    Ok(())
}

fn restore_keys(target: &mut Client, mut keys: Vec<&[u8]>) -> Result<(), String> {
    let requests = keys.iter().map(|key| vec![&b"PEXPIRETIME"[..], key]);
    let expiries = target.pipeline(requests)?;
    let mut expiries = expiries.iter();
    let postponed = OFFSET_MS.cast_signed()..EXPIRY_LIMIT_MS.cast_signed();
    keys.retain(|_| matches!(expiries.next(), Some(Value::Int(at)) if postponed.contains(at)));
    let offset = IntText::unsigned(OFFSET_MS);
    let requests =
        keys.iter().map(|key| vec![b"EVAL", RESTORE_SCRIPT, b"1", key, offset.as_bytes()]);
    target.pipeline(requests).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_expiry_argument_is_postponed() {
        for (write, wanted) in [
            ("SET k v PXAT 5", Some("SET k v PXAT 100000000000005")),
            ("set k EX NX ex 5", Some("set k EX NX ex 100000000005")),
            ("SET k v KEEPTTL", None),
            ("SETEX k 5 PX", Some("SETEX k 100000000005 PX")),
            ("GETEX k PX 5", Some("GETEX k PX 100000000000005")),
            ("GETEX k PERSIST", None),
            ("MSETEX 2 a 1 EX 2 XX PXAT 5", Some("MSETEX 2 a 1 EX 2 XX PXAT 100000000000005")),
            ("msetex 1 PXAT 5 KEEPTTL", None),
            ("MSETEX 18446744073709551615 a 1 PXAT 5", None),
            ("pexpireat k 5 GT", Some("pexpireat k 100000000000005 GT")),
            ("EXPIRE k 5", Some("EXPIRE k 100000000005")),
            ("RESTORE k 5 payload ABSTTL", Some("RESTORE k 100000000000005 payload ABSTTL")),
            ("RESTORE k 0 payload", None),
            ("PEXPIREAT k 9223372036854775807", Some("PEXPIREAT k 9223372036854775807")),
            ("PEXPIREAT k -1", None),
            ("PEXPIREAT k", None),
            ("RPUSH k EX 5", None),
        ] {
            let words: Vec<&[u8]> = write.split(' ').map(str::as_bytes).collect();
            let now = postpone(Argv::from(&words[..])).map(|(at, expiry)| {
                let mut words: Vec<&str> = write.split(' ').collect();
                let expiry = String::from_utf8(expiry.as_bytes().to_vec()).expect("digits");
                words[at] = &expiry;
                words.join(" ")
            });
            assert_eq!(now.as_deref(), wanted, "{write}");
        }
    }
}
