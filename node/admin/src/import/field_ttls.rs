//! The TTLs of hash fields while an AOF is replayed or a server is followed.
//!
//! A later command may extend or remove a TTL that has already passed. So all expiry times are
//! postponed meanwhile and restored afterwards, as [`key_ttls`](super::key_ttls) does for
//! keys. Fields need a smaller offset.

use cairn_engine::rdb::{Part, RdbError, downgrade, hash_field_ttls, payload, read_value, write};
use cairn_protocol::number::{IntText, parse_u64};
use cairn_protocol::resp::{Argv, Value};

use super::key_ttls::{IsWanted, scan_keys};
use crate::args::ConnectArgs;
use crate::connection::Client;
use crate::replies::{items, strings};

/// The offset added to expiry times: over a thousand years, and half the range of a field's expiry
/// time.
const OFFSET_MS: u64 = 1 << 45;

/// Restores one field's expiry time, unless a client has set a new one.
const RESTORE_SCRIPT: &[u8] = b"local offset = tonumber(ARGV[1]) \
    local at = redis.call('HPEXPIRETIME', KEYS[1], 'FIELDS', 1, ARGV[2])[1] \
    if at >= offset then \
    redis.call('HPEXPIREAT', KEYS[1], string.format('%.0f', at - offset), 'FIELDS', 1, ARGV[2]) end";

/// Times after the year 3084 are clamped.
fn postponed_ms(expiry_ms: u64) -> u64 {
    expiry_ms.min(OFFSET_MS - 1) + OFFSET_MS
}

/// Returns the index of the argument that holds field expiry times, and its postponed value.
pub(super) fn postpone(write: Argv<'_>) -> Option<(usize, Vec<u8>)> {
    let is = |at: usize, word: &str| {
        write.get(at).is_some_and(|given| given.eq_ignore_ascii_case(word.as_bytes()))
    };
    // Redis and Valkey log these times as Unix milliseconds, whatever the client sent.
    let at = match () {
        () if is(0, "RESTORE") => {
            let known = downgrade::downgrade_payload(write.get(3)?);
            return Some((3, postpone_in_payload(known.as_deref().or(write.get(3))?)?));
        }
        () if is(0, "HPEXPIREAT") => 2,
        () if is(0, "HSETEX") => {
            let mut at = 2;
            while at < write.len() && !is(at, "PXAT") {
                // Options may follow the fields, and a field may have the same name as an option.
                let pairs = write.get(at + 1).and_then(parse_u64).filter(|_| is(at, "FIELDS"));
                at += pairs.map_or(1, |pairs| 2 + 2 * pairs.min(write.len() as u64) as usize);
            }
            at + 1
        }
        () => return None,
    };
    Some((at, postponed_ms(parse_u64(write.get(at)?)?).to_string().into_bytes()))
}

/// Postpones the field expiry times in a RESTORE payload. Returns `None` unless it is a valid hash
/// with field TTLs.
pub(super) fn postpone_in_payload(given: &[u8]) -> Option<Vec<u8>> {
    given.first().filter(|kind| hash_field_ttls::is_kind(**kind))?;
    let (kind, mut value) = payload::open_up_to(given, hash_field_ttls::VERSION)?.split_first()?;
    let (mut count, mut entries) = (0, Vec::new());
    let read = read_value(*kind, &mut value, &mut |part| {
        let (field, value, expiry_ms) = match part {
            Part::Field(field, value) => (field, value, None),
            Part::Expiring(field, value, expiry_ms) => {
                (field, value, Some(postponed_ms(expiry_ms)))
            }
            _ => return Err(RdbError::Malformed),
        };
        entries.extend_from_slice(hash_field_ttls::encode_expiry(expiry_ms, OFFSET_MS).as_bytes());
        write::push_string(&mut entries, field);
        write::push_string(&mut entries, value);
        count += 1;
        Ok(())
    });
    read.ok()?;
    let count = write::length(count);
    let content =
        [&[hash_field_ttls::KIND][..], &OFFSET_MS.to_le_bytes(), count.as_bytes(), &entries];
    Some(payload::seal(content.concat(), hash_field_ttls::VERSION))
}

/// Restores the real expiry times of all fields.
///
/// # Errors
/// The target does not reply, or returns an error.
pub(super) fn restore(target: &ConnectArgs, is_wanted: &mut IsWanted<'_>) -> Result<(), String> {
    scan_keys(target, &[b"TYPE", b"hash"], is_wanted, |target, keys| {
        // Clients may have replaced a hash by another type since the scan.
        let names = target.pipeline_raw(keys.iter().map(|key| vec![&b"HKEYS"[..], key]))?;
        check_replies(target, &names)?;
        let hashes = keys.iter().zip(&names);
        let fields = hashes.flat_map(|(key, names)| strings(names).map(|name| (*key, name)));
        fields
            .collect::<Vec<_>>()
            .chunks(1000)
            .try_for_each(|fields| restore_fields(target, fields))
    })
}

fn restore_fields(target: &mut Client, fields: &[(&[u8], &[u8])]) -> Result<(), String> {
    let requests =
        fields.iter().map(|&(key, name)| vec![b"HPEXPIRETIME", key, b"FIELDS", b"1", name]);
    let times = target.pipeline_raw(requests)?;
    check_replies(target, &times)?;
    let is_postponed =
        |time: &Value| matches!(items(time), [Value::Int(ms)] if *ms >= OFFSET_MS.cast_signed());
    let offset = IntText::unsigned(OFFSET_MS);
    let postponed = fields.iter().zip(&times).filter(|(_, time)| is_postponed(time));
    let requests = postponed
        .map(|(&(key, name), _)| vec![b"EVAL", RESTORE_SCRIPT, b"1", key, offset.as_bytes(), name]);
    let replies = target.pipeline_raw(requests)?;
    check_replies(target, &replies)
}

fn check_replies(target: &Client, replies: &[Value]) -> Result<(), String> {
    replies.iter().try_for_each(|reply| match reply {
        Value::Error(why) if !why.contains("WRONGTYPE") => Err(target.error_message(why)),
        _ => Ok(()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_expiry_time_is_found_at_any_position() {
        for (write, wanted) in [
            ("HPEXPIREAT h 5 NX FIELDS 1 a", Some(2)),
            ("hsetex h FNX PXAT 5 FIELDS 1 a 1", Some(4)),
            ("hsetex h FIELDS 1 PXAT 7 PXAT 5", Some(7)),
            ("HSETEX h KEEPTTL FIELDS 1 PXAT 5", None),
            ("HSETEX h FIELDS 18446744073709551615 PXAT 5", None),
            ("HSET h PXAT 5", None),
        ] {
            let words: Vec<&[u8]> = write.split(' ').map(str::as_bytes).collect();
            let wanted = wanted.map(|at| (at, (OFFSET_MS + 5).to_string().into_bytes()));
            assert_eq!(postpone(Argv::from(&words[..])), wanted, "{write}");
        }
    }
}
