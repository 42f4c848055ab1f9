//! Deletes of more keys than fit in one log operation or in the available free space.
//!
//! With copy-on-write, a delete copies the path to each key, and that space is reclaimed only after
//! a checkpoint, which falls between operations. A delete that does not fit is therefore proposed
//! in parts, each waiting for the space freed by earlier ones, so it is never rejected for its
//! size. Such a delete is not atomic.

use std::sync::Arc;

use cairn_cluster::routing::multi_shard::integer_in;
use cairn_cluster::routing::shard_client::ShardClient;
use cairn_engine::{Effects, Estimate};
use cairn_protocol::WireError;
use cairn_protocol::command::Spec;
use cairn_protocol::command::spec::Space;
use cairn_protocol::resp::Argv;
use cairn_replica::capacity;
use cairn_replica::replica::Replica;
use cairn_store::SpaceReserve;

/// Deletes and parts of up to this many keys are never split.
const MIN_PART_KEYS: usize = 16;
/// Keys per operation: about 100 us of work.
const KEYS_PER_OP: usize = 256;
/// Maximum keys per part: a few milliseconds of work.
const MAX_PART_KEYS: usize = 4096;

/// Whether a write must be proposed in parts.
#[inline]
pub(crate) fn is_needed(
    replica: Option<&Arc<Replica>>,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> bool {
    if spec.space != Space::Deleted || argv.len() <= MIN_PART_KEYS + 1 {
        return false;
    }
    let Some(replica) = replica else { return argv.len() > MAX_PART_KEYS };
    fitting(replica, argv.len() - 1) < argv.len() - 1
}

/// Estimates from the local pool how many of `count` keys there is space to delete at once.
fn fitting(replica: &Replica, mut count: usize) -> usize {
    let engine = replica.read_data();
    let demand = |count| Estimate::of_deletes(count as u64).demand(engine.store());
    while count > 0 && !capacity::has_space(engine.store(), &demand(count), SpaceReserve::OneChange)
    {
        count /= 2;
    }
    count
}

/// Deletes the keys in `argv` part by part, accumulating the count and effects in `done`.
///
/// # Errors
/// A part was rejected. Earlier parts have taken effect.
pub(crate) async fn delete(
    shard: &mut ShardClient<'_>,
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
    done: &mut (i64, Effects),
) -> Result<(), WireError> {
    let names: Vec<&[u8]> = argv.iter().skip(1).collect();
    let (mut left, mut limit) = (&names[..], MAX_PART_KEYS);
    while !left.is_empty() {
        let some = &left[..left.len().min(limit)];
        let fits = shard.local().map_or(some.len(), |replica| fitting(replica, some.len()));
        let (now, later) = left.split_at(fits.max(MIN_PART_KEYS).min(some.len()));
        for names in now.chunks(KEYS_PER_OP) {
            let words: Vec<&[u8]> =
                std::iter::once(&argv[0]).chain(names.iter().copied()).collect();
            shard.batch().push_write(spec, db, Argv::from(&words[..]), false);
        }
        shard.run().await;
        if shard.is_lost() {
            break;
        }
        let (mut replies, is_wrong_shard) = (Vec::new(), shard.batch().is_misrouted());
        done.1 += shard.batch().take_replies(&mut replies);
        let refusal = sum_replies(&replies, &mut done.0);
        match refusal {
            Some(_) if is_wrong_shard => return Err(WireError::WrongShard),
            None => (left, limit) = (later, MAX_PART_KEYS.min(limit * 2)),
            // The leader may have less free space than this node. Retrying is safe: each key counts
            // once.
            Some(refusal) if now.len() <= MIN_PART_KEYS => return Err(refusal),
            Some(_) => limit = (now.len() / 4).max(MIN_PART_KEYS),
        }
    }
    Ok(())
}

/// Adds a part's counts to `deleted` and returns its first error.
fn sum_replies(mut replies: &[u8], deleted: &mut i64) -> Option<WireError> {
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
