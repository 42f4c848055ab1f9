//! Searches that the client's node coordinates: to merge results from several shards, hold a
//! cursor, or pass on the user's key permissions.

use cairn_engine::DistributedSearch;
use cairn_protocol::command::Spec;
use cairn_protocol::resp::Argv;

use super::{Connection, Disconnected};
use crate::ops::clock;
use crate::routing::multi_shard::{MergedReply, SearchOutcome};
use crate::server::acl::selector::{Denied, is_search};
use crate::server::clients::cursors::Owner;

impl Connection {
    /// Whether the shards, which know the index's prefixes, must check a key-restricted user's
    /// search. Not possible in a transaction, which cannot pass them the user's patterns.
    pub(super) fn defers_key_check_to_shards(&self, spec: &'static Spec, argv: Argv<'_>) -> bool {
        is_search(spec)
            && self.session.queue.is_none()
            && matches!(self.session.user.check(spec, self.session.db, argv), Err(Denied::Key(_)))
    }

    /// Whether a search needs this node, though one shard has all its keys.
    pub(super) fn needs_search_coordination(&self, spec: &'static Spec, argv: Argv<'_>) -> bool {
        self.session.is_restricted && self.defers_key_check_to_shards(spec, argv)
            || DistributedSearch::needs_node(spec, argv)
    }

    pub(super) async fn search(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, Disconnected> {
        let (user, shared) = (&self.session.user, &self.thread.shared);
        let is_limited =
            self.session.is_restricted && user.check(spec, self.session.db, argv).is_err();
        let readable = is_limited.then(|| user.readable(spec, self.session.db, argv));
        Ok(
            match self
                .multi_shard_executor()
                .search(spec, argv, readable)
                .await
                .map_err(|_| Disconnected)?
            {
                SearchOutcome::Answered(outcome) => outcome,
                SearchOutcome::Denied => {
                    MergedReply::Refused(self.deny(user, Denied::Key(1), spec, argv))
                }
                SearchOutcome::Pages(pages) => {
                    let owner = Owner { user: user.name().to_vec(), index: argv[1].to_vec() };
                    let node = shared.first_replica().status().node;
                    MergedReply::One(self.encode_reply(|w| {
                        if let Err(error) = shared.cursors.open(
                            pages,
                            (owner, self.session.account()),
                            node,
                            clock::now(),
                            w,
                        ) {
                            w.error(&error);
                        }
                    }))
                }
            },
        )
    }
}
