//! Searches that the client's node coordinates: to merge results from several shards, hold a
//! cursor, or pass on the user's key permissions.

use cairn_acl::selector::Denied;
use cairn_cluster::routing::multi_shard::{Fanout, MergedReply, SearchOutcome};
use cairn_engine::DistributedSearch;
use cairn_host::clock;
use cairn_protocol::command::Spec;
use cairn_protocol::resp::Argv;

use super::Disconnected;
use super::admission::Admission;
use super::caller::Caller;
use crate::clients::aggregate_cursors::Owner;

/// Whether this node must coordinate a search even though all its keys are on one shard.
pub(super) fn needs_search_coordination(
    caller: &Caller,
    spec: &'static Spec,
    argv: Argv<'_>,
) -> bool {
    caller.session.is_restricted && Admission::new(caller).defers_key_check_to_shards(spec, argv)
        || DistributedSearch::needs_node(spec, argv)
}

pub(super) async fn search(
    caller: &Caller,
    spec: &'static Spec,
    db: u64,
    argv: Argv<'_>,
) -> Result<MergedReply, Disconnected> {
    let (user, shared) = (&caller.session.user, &caller.thread.shared);
    let is_limited = caller.session.is_restricted && user.check(spec, db, argv).is_err();
    let readable = is_limited.then(|| user.readable(spec, db, argv));
    let fanout = Fanout { db, ..caller.multi_shard_executor() };
    Ok(match fanout.search(spec, argv, readable).await.map_err(|_| Disconnected)? {
        SearchOutcome::Answered(outcome) => outcome,
        SearchOutcome::Denied => {
            MergedReply::Refused(Admission::new(caller).deny(user, Denied::Key(1), spec, argv))
        }
        SearchOutcome::Pages(pages) => {
            let owner = Owner { user: user.name().to_vec(), index: argv[1].to_vec() };
            // The cursor has its own reservation.
            caller.client.buffers.replies.set(0);
            let node = shared.first_replica().status().node;
            MergedReply::One(caller.encode_reply(|w| {
                if let Err(error) = shared.cursors.open(
                    pages,
                    (owner, caller.session.account()),
                    node,
                    clock::now(),
                    w,
                ) {
                    w.error(&error);
                }
            }))
        }
    })
}
