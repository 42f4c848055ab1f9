//! KEYS and DBSIZE on a sharded database, which must count each key once during a migration.
//!
//! Shards answer at different times, so both or neither may cover a migrating slot. Each shard
//! therefore also reports its slots, and the replies are used only if they cover each slot exactly
//! once.

use cairn_engine::{covers_database, parse_slots_reply};
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::spec::Merge;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_protocol::resp::frame::reply_end;
use futures_util::future::join_all;

use super::super::ShardRoute;
use super::super::router::UnknownOutcome;
use super::broadcast::merged;
use super::{Fanout, MIGRATION_TIMEOUT, MergedReply, ShardReply};

/// One shard's reply and the slot ranges that it covers. An error reply covers no slots.
struct Share {
    reply: Vec<u8>,
    slots: Vec<(u16, u16)>,
}

impl Fanout<'_> {
    /// Whether a command needs [`Fanout::take_census`]. Stale or node-local reads do not need exact
    /// coverage.
    pub(super) fn needs_census(&self, spec: &Spec) -> bool {
        matches!(spec.id, CommandId::Keys | CommandId::DbSize)
            && !self.allows_stale
            && !self.only_locally_led
    }

    /// Queries all shards of the database until the replies cover each slot exactly once.
    pub(super) async fn take_census(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        merge: Merge,
    ) -> Result<MergedReply, UnknownOutcome> {
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while start.elapsed() < MIGRATION_TIMEOUT {
            let routes = self.database_routes();
            let shares =
                join_all(routes.iter().map(|route| self.share_of(route, spec, argv))).await;
            let shares: Vec<_> = shares.into_iter().collect::<Result<_, _>>()?;
            let shares: Vec<Share> = shares.into_iter().flatten().collect();
            let has_failed = shares.iter().any(|share| share.reply.starts_with(b"-"));
            if has_failed
                || covers_database(
                    self.db,
                    shares.iter().flat_map(|share| share.slots.clone()).collect(),
                )
            {
                return Ok(merged(merge, shares.into_iter().map(|share| share.reply).collect()));
            }
            backoff.wait().await;
        }
        Ok(MergedReply::Refused(WireError::TryAgain))
    }

    /// Returns `None` if the shard is blocked, or its slots changed during the request.
    async fn share_of(
        &self,
        route: &ShardRoute,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Option<Share>, UnknownOutcome> {
        let slots = CommandId::InternalSlots.spec();
        let name = [slots.name.as_bytes()];
        let asked = self.ask(route, |batch| {
            batch.push_read(slots, self.db, Argv::from(&name), false);
            batch.push_read(spec, self.db, argv, false);
            batch.push_read(slots, self.db, Argv::from(&name), false);
        });
        let ShardReply { reply: replies, is_wrong_shard } = asked.await?;
        let (before, rest) = replies.split_at(reply_end(&replies).ok_or(UnknownOutcome)?);
        let (reply, after) = rest.split_at(reply_end(rest).ok_or(UnknownOutcome)?);
        let slots = parse_slots_reply(before).unwrap_or_default();
        let counts = !is_wrong_shard && (before == after || reply.starts_with(b"-"));
        Ok(counts.then(|| Share { reply: reply.to_vec(), slots }))
    }
}
