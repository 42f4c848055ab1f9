//! Numbered string keys whose values compress to about half.

use std::net::SocketAddr;
use std::ops::Range;

use super::TIMEOUT;
use crate::bench::{key, send_pipelined};
use crate::resp::{Conn, Reply};
use crate::rng::Rng;

/// Length of each value.
pub const VALUE_BYTES: u64 = 1000;

/// Returns the value of key `number`: field names that repeat, each followed by random bytes.
pub fn value(number: u64) -> Vec<u8> {
    let (mut rng, mut value) = (Rng::new(number), Vec::with_capacity(1024));
    while value.len() < VALUE_BYTES as usize {
        value.extend_from_slice(br#""},{"role":"assistant","token":""#);
        (0..4).for_each(|_| value.extend_from_slice(&rng.bits().to_le_bytes()));
    }
    value.truncate(VALUE_BYTES as usize);
    value
}

fn request(db: &str, command: &str, number: u64) -> Vec<Vec<u8>> {
    vec!["CAIRN.IN".into(), db.into(), command.into(), key(number)]
}

/// Sets these keys in database `db`. Any error fails the test.
#[track_caller]
pub fn fill(address: SocketAddr, db: &str, numbers: Range<u64>) {
    let set = |number| {
        let mut set = request(db, "SET", number);
        set.push(value(number));
        set
    };
    send_pipelined(address, numbers.map(set)).expect("every write succeeds");
}

/// Returns those of the keys that do not exist, and asserts that the others have their values.
pub fn missing(address: SocketAddr, db: &str, numbers: Range<u64>) -> Vec<u64> {
    let mut conn = Conn::open_within(address, TIMEOUT).expect("the node accepts connections");
    let mut missing = Vec::new();
    for batch in Vec::from_iter(numbers).chunks(500) {
        let requests = Vec::from_iter(batch.iter().map(|number| request(db, "GET", *number)));
        let replies = conn.call_all(&requests).expect("the node answers");
        for (&number, reply) in batch.iter().zip(replies) {
            match reply.is_null() {
                true => missing.push(number),
                false => assert_eq!(reply, Reply::Bulk(b'$', Some(value(number))), "key {number}"),
            }
        }
    }
    missing
}

/// Asserts that all these keys have their values.
#[track_caller]
pub fn assert_filled(address: SocketAddr, db: &str, numbers: Range<u64>) {
    let missing = missing(address, db, numbers);
    assert!(missing.is_empty(), "{} keys are missing, the first is {}", missing.len(), missing[0]);
}
