//! Searches that a client's node takes part in: it joins the parts of several shards, keeps a cursor, or says which
//! keys the user may read.

use cairn_engine::Inquiry;
use cairn_protocol::command::Spec;
use cairn_protocol::resp::Argv;

use super::{Connection, Gone};
use crate::ops::clock;
use crate::routing::several::{Outcome, Searched};
use crate::server::acl::selector::{Denied, is_search};
use crate::server::clients::cursors::Owner;

impl Connection {
    /// Whether a search by a user with some keys only is to be judged by the shards, which know the prefixes of its
    /// index. A transaction cannot tell them the user's keys.
    pub(super) fn leaves_keys_to_shards(&self, spec: &'static Spec, argv: Argv<'_>) -> bool {
        is_search(spec)
            && self.session.queue.is_none()
            && matches!(self.session.user.check(spec, self.session.db, argv), Err(Denied::Key(_)))
    }

    /// Whether a search needs this node, though one shard has all its keys.
    pub(super) fn needs_node(&self, spec: &'static Spec, argv: Argv<'_>) -> bool {
        self.session.is_restricted && self.leaves_keys_to_shards(spec, argv)
            || Inquiry::needs_node(spec, argv)
    }

    pub(super) async fn search(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Outcome, Gone> {
        let (user, shared) = (&self.session.user, &self.thread.shared);
        let is_limited =
            self.session.is_restricted && user.check(spec, self.session.db, argv).is_err();
        let readable = is_limited.then(|| user.readable(spec, self.session.db, argv));
        Ok(match self.asker().search(spec, argv, readable).await.map_err(|_| Gone)? {
            Searched::Answered(outcome) => outcome,
            Searched::Denied => Outcome::Refused(self.deny(user, Denied::Key(1), spec, argv)),
            Searched::Pages(pages) => {
                let owner = Owner { user: user.name().to_vec(), index: argv[1].to_vec() };
                let node = shared.first_replica().status().node;
                Outcome::One(self.written(|w| {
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
        })
    }
}
