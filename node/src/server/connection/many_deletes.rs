//! Deletes of very many keys: more than one operation of the log can name, or than there is room for at
//! once.
//!
//! Under copy-on-write a delete copies the way to each key, and what it copies comes back only
//! behind commits, which fall between two operations of the log. So one that finds no room whole is
//! proposed in parts, each of which waits for the room that the ones before it have freed: what
//! frees is never refused for being wide. Others may then see some of its keys gone before the rest.

use std::sync::Arc;

use cairn_engine::{Effects, Estimate, LONG_OPERATIONS};
use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::command::spec::Space;
use cairn_protocol::resp::Argv;
use cairn_store::Spare;

use crate::routing::client::ShardClient;
use crate::routing::several::integer_in;
use crate::routing::staging;
use crate::shard::replica::Replica;
use crate::shard::room;

/// Keys of a part that is never parted again, and of a delete that never is.
const KEYS: usize = 16;
/// Keys of one operation: some 100 us.
const KEYS_AT_ONCE: usize = 256;
/// Keys of one part: some milliseconds.
const KEYS_AT_MOST: usize = 4096;

/// Whether a write must be proposed in parts.
#[inline]
pub(crate) fn is_needed(
    replica: Option<&Arc<Replica>>,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> bool {
    if spec.space != Space::Deleted || argv.len() <= KEYS + 1 {
        return false;
    }
    let Some(replica) = replica else { return argv.len() > KEYS_AT_MOST };
    if staging::is_too_long(argv) && !replica.takes_version(LONG_OPERATIONS) {
        return true;
    }
    fitting(replica, argv.len() - 1) < argv.len() - 1
}

/// How many of so many keys find room to be deleted together, as far as this node's pool tells.
fn fitting(replica: &Replica, mut count: usize) -> usize {
    let engine = replica.read_data();
    let demand = |count| Estimate::of_deletes(count as u64).demand(engine.store());
    while count > 0 && !room::takes(engine.store(), &demand(count), Spare::AChange) {
        count /= 2;
    }
    count
}

/// Deletes the keys that `argv` names, part by part; counts in `done` how many there were.
///
/// # Errors
/// What a part was answered: those before it have been done.
pub(crate) async fn delete(
    way: &mut ShardClient<'_>,
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
    done: &mut (i64, Effects),
) -> Result<(), WireError> {
    let names: Vec<&[u8]> = argv.iter().skip(1).collect();
    let (mut left, mut most) = (&names[..], KEYS_AT_MOST);
    while !left.is_empty() {
        let some = &left[..left.len().min(most)];
        let fits = way.local().map_or(some.len(), |replica| fitting(replica, some.len()));
        let (now, later) = left.split_at(fits.max(KEYS).min(some.len()));
        for names in now.chunks(KEYS_AT_ONCE) {
            let words: Vec<&[u8]> =
                std::iter::once(&argv[0]).chain(names.iter().copied()).collect();
            way.batch().push_write(spec, db, Argv::from(&words[..]), false);
        }
        way.run().await;
        if way.is_lost() {
            break;
        }
        let (mut replies, is_elsewhere) = (Vec::new(), way.batch().is_elsewhere());
        done.1 += way.batch().take_replies(&mut replies);
        let refusal = add(&replies, &mut done.0);
        match refusal {
            Some(_) if is_elsewhere => return Err(WireError::Elsewhere),
            None => (left, most) = (later, KEYS_AT_MOST.min(most * 2)),
            // The leader's pool has less room than this one's. What was deleted is so once.
            Some(refusal) if now.len() <= KEYS => return Err(refusal),
            Some(_) => most = (now.len() / 4).max(KEYS),
        }
    }
    Ok(())
}

/// Adds up what the operations of a part were answered; the first that was refused.
fn add(mut replies: &[u8], deleted: &mut i64) -> Option<WireError> {
    let mut refusal = None;
    while let Some(end) = replies.iter().position(|byte| *byte == b'\n') {
        let (reply, rest) = replies.split_at(end + 1);
        replies = rest;
        match integer_in(reply) {
            Ok(count) => *deleted += count,
            Err(error) => refusal = refusal.or(Some(error)),
        }
    }
    refusal
}
