//! KEYS and DBSIZE of database 0, which must have each key once, however keys move meanwhile.
//!
//! Each shard answers as of its own moment. Two shards may both answer for a slot that goes from one to the other, or
//! neither may. So each shard also says which slots it has, and the replies count only if they have each slot once.

use cairn_engine::{are_all, slots_in};
use cairn_protocol::WireError;
use cairn_protocol::command::spec::Merge;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::frame::reply_end;
use futures_util::future::join_all;

use super::super::Way;
use super::super::router::Lost;
use super::everywhere::merged;
use super::{Asker, Outcome, PATIENCE, PAUSE, ShardReply};
use crate::ops::clock;

/// One shard's reply, and the runs of slots that it is about. An error is about none.
struct Share {
    reply: Vec<u8>,
    slots: Vec<(u16, u16)>,
}

impl Asker<'_> {
    /// Whether a command is answered by [`Asker::take_census`]. Older builds cannot say which slots they have. A client
    /// that takes old data, or asks for this node's shards, wants no more than these replicas have.
    pub(super) fn needs_census(&self, spec: &Spec) -> bool {
        matches!(spec.id, CommandId::Keys | CommandId::DbSize)
            && !self.takes_stale
            && !self.means_led_here
            && self.shards.first().replica().read_data().store().has_fourth_engine()
    }

    /// Asks all shards of database 0, until their replies have each slot once.
    pub(super) async fn take_census(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        merge: Merge,
    ) -> Result<Outcome, Lost> {
        let start = clock::now();
        while start.elapsed() < PATIENCE {
            let ways = self.ways_of_database();
            let shares = join_all(ways.iter().map(|way| self.share_of(way, spec, argv))).await;
            let shares: Vec<_> = shares.into_iter().collect::<Result<_, _>>()?;
            let shares: Vec<Share> = shares.into_iter().flatten().collect();
            let has_failed = shares.iter().any(|share| share.reply.starts_with(b"-"));
            if has_failed
                || are_all(0, shares.iter().flat_map(|share| share.slots.clone()).collect())
            {
                return Ok(merged(merge, shares.into_iter().map(|share| share.reply).collect()));
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(Outcome::Refused(WireError::TryAgain))
    }

    /// None: the shard holds its clients, or its slots have changed while it answered.
    async fn share_of(
        &self,
        way: &Way,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Option<Share>, Lost> {
        let slots = CommandId::InternalSlots.spec();
        let name = [slots.name.as_bytes()];
        let asked = self.ask(way, |batch| {
            batch.push_read(slots, self.db, Argv::from(&name), false);
            batch.push_read(spec, self.db, argv, false);
            batch.push_read(slots, self.db, Argv::from(&name), false);
        });
        let ShardReply { reply: replies, is_elsewhere } = asked.await?;
        let (before, rest) = replies.split_at(reply_end(&replies).ok_or(Lost)?);
        let (reply, after) = rest.split_at(reply_end(rest).ok_or(Lost)?);
        let slots = slots_in(before).unwrap_or_default();
        let counts = !is_elsewhere && (before == after || reply.starts_with(b"-"));
        Ok(counts.then(|| Share { reply: reply.to_vec(), slots }))
    }
}
