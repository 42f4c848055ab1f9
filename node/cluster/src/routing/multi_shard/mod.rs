//! Multi-shard commands: scatters the parts to their shards concurrently and gathers the replies
//! into one [`MergedReply`].
//!
//! The entry point is [`Fanout`], used by connections and by the node itself. [`multi_key`] handles
//! multi-key commands, [`broadcast`] whole-database commands, [`key_counting`] KEYS and DBSIZE,
//! [`search`] and [`index_definitions`] indexes, [`snapshots`] snapshot listings, and [`database_names`] database
//! names.

mod broadcast;
mod database_names;
mod group_scan;
mod index_definitions;
mod key_counting;
mod merged_reply;
mod multi_key;
mod search;
mod shard_reply;
mod snapshots;

use std::time::Duration;

use cairn_engine::Touch;
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::{AnsweredBy, Spec};
use cairn_protocol::once::DedupId;
use cairn_protocol::resp::{Argv, Proto};
use cairn_replica::effects::count_effects;
use futures_util::future::join_all;

pub use database_names::{NameLookup, integer_in};
pub use merged_reply::MergedReply;
pub use multi_key::DEDUP_ARGS_MAX;
pub(super) use multi_key::{args_per_key, shared_args};
pub use search::SearchOutcome;
pub use shard_reply::{LaneReplies, ShardReply, take_lane};

use cairn_host::buffer_budget::Reservation;
use cairn_host::metrics::ThreadMetrics as Stats;
use cairn_replica::batch::{Batch, Submission};

use super::router::UnknownOutcome;
use super::target_shards::{self, Target};
use super::{ShardRoute, Shards};

/// How long to retry a command that a migration blocks. Longer than any cutover.
pub const MIGRATION_TIMEOUT: Duration = Duration::from_secs(10);

/// The context of a multi-shard request.
#[derive(Clone, Copy, Debug)]
pub struct Fanout<'a> {
    /// The shards.
    pub shards: &'a Shards,
    /// The calling thread's counters.
    pub stats: &'a Stats,
    /// The client's session id.
    pub session: u64,
    /// The selected database.
    pub db: u64,
    /// The client's RESP version.
    pub proto: Proto,
    /// How the client's reads update access metadata.
    pub touch: Touch,
    /// Stale reads from local replicas are allowed.
    pub allows_stale: bool,
    /// Restricts the command to shards led here, since Redis Cluster clients query each master
    /// separately.
    pub only_locally_led: bool,
    /// The client's dedup id.
    pub once: Option<DedupId>,
    /// Grows with the shards' replies. Its owner releases it once the reply is sent.
    pub memory: &'a Reservation,
}

/// One shard's part of a command.
struct CommandPart {
    route: ShardRoute,
    words: Vec<Vec<u8>>,
    /// The positions of its keys in the original command.
    keys: Vec<usize>,
}

impl CommandPart {
    /// Creates a part with these arguments and no keys.
    fn of(route: &ShardRoute, words: &[Vec<u8>]) -> CommandPart {
        CommandPart { route: route.clone(), words: words.to_vec(), keys: Vec::new() }
    }
}

impl<'a> Fanout<'a> {
    /// Creates the context for the node's own requests.
    pub fn of_node(shards: &'a Shards, stats: &'a Stats) -> Fanout<'a> {
        Fanout {
            shards,
            stats,
            session: 0,
            db: 0,
            proto: Proto::Resp2,
            touch: Touch::Peek,
            allows_stale: false,
            only_locally_led: false,
            once: None,
            memory: Reservation::uncounted(),
        }
    }

    /// Executes a command on all shards that it involves.
    ///
    /// # Errors
    /// [`UnknownOutcome`] if the outcome is unknown.
    pub async fn execute(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        target: Target,
    ) -> Result<MergedReply, UnknownOutcome> {
        match target {
            Target::Atomic => self.execute_atomically(spec, argv).await,
            Target::Keys(merge) => self.divide(spec, argv, merge).await,
            Target::Database(merge) => self.ask_database(spec, argv, merge).await,
            Target::All(merge) => {
                let routes = self.shards.table().routes().cloned().collect();
                self.broadcast(spec, argv, self.select_shards(spec, routes), merge).await
            }
            Target::AllAtomically => self.describe_snapshots(spec, argv).await,
            Target::Node | Target::Unit(_) => Err(UnknownOutcome),
        }
    }

    /// Executes a command wherever its keys are, sharded or not. Each shard executes its part alone.
    ///
    /// # Errors
    /// As [`Fanout::execute`].
    pub async fn route(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, UnknownOutcome> {
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while start.elapsed() < MIGRATION_TIMEOUT {
            let (is_sharded, table) = (self.shards.is_sharded(), self.shards.table());
            let unit = match is_sharded.then(|| target_shards::of(&table.map, spec, self.db, argv))
            {
                None => None,
                Some(Ok(Target::Unit(unit))) => Some(unit),
                Some(Ok(target)) => return self.execute(spec, argv, target).await,
                Some(Err(refusal)) => return Ok(MergedReply::Refused(refusal)),
            };
            let first = ShardRoute::Local(self.shards.first().clone());
            let route = unit.and_then(|unit| table.route(table.holder(unit))).unwrap_or(&first);
            match self.ask_all(spec, &[CommandPart::of(route, &words)]).await?.pop() {
                Some(answer) if !answer.is_wrong_shard => {
                    return Ok(MergedReply::One(answer.reply));
                }
                _ => unit.into_iter().for_each(|unit| table.record_misroute(unit, route.shard())),
            }
            backoff.wait().await;
        }
        Ok(MergedReply::Refused(WireError::TryAgain))
    }

    /// Executes the batch built by `fill` on one shard.
    ///
    /// # Errors
    /// As [`Fanout::execute`].
    pub async fn ask(
        &self,
        route: &ShardRoute,
        fill: impl FnOnce(&mut Batch),
    ) -> Result<ShardReply, UnknownOutcome> {
        let answer = self.ask_for_each(route, fill).await?;
        let is_wrong_shard = answer.again.iter().any(Option::is_some);
        Ok(ShardReply { reply: answer.replies, is_wrong_shard })
    }

    /// Like [`Self::ask`], but keeps the replies separate.
    pub(super) async fn ask_for_each(
        &self,
        route: &ShardRoute,
        fill: impl FnOnce(&mut Batch),
    ) -> Result<LaneReplies, UnknownOutcome> {
        let mut submission = Submission::new();
        {
            let mut batch = submission.batch();
            batch.set_proto(self.proto);
            batch.set_touch(self.touch);
            batch.set_origin(self.session);
            fill(&mut batch);
        }
        // A standalone node's replica is never stale. In its queue, a read would cost a log entry, and
        // SCRIPT KILL would wait for its script.
        let reads_locally =
            self.allows_stale || route.replica().is_some_and(|it| it.is_standalone());
        if !reads_locally || !route.read_stale(&submission, self.stats).await {
            route.run(&mut submission, self.session, self.stats).await?;
        }
        let take = |batch: &mut Batch, replies: &mut Vec<u8>| {
            count_effects(self.stats, &batch.take_replies(replies));
        };
        take_lane(route, &submission, self.memory, take).await
    }

    /// Executes all parts concurrently and returns the replies in order.
    async fn ask_all(
        &self,
        spec: &'static Spec,
        parts: &[CommandPart],
    ) -> Result<Vec<ShardReply>, UnknownOutcome> {
        let asked = parts.iter().map(|part| {
            let words: Vec<&[u8]> = part.words.iter().map(Vec::as_slice).collect();
            async move {
                let fill = |batch: &mut Batch| {
                    let argv = Argv::from(&words[..]);
                    match spec.answered_by {
                        AnsweredBy::Read => batch.push_read(spec, self.db, argv, false),
                        _ => batch.push_write(spec, self.db, argv, false),
                    }
                };
                self.ask(&part.route, fill).await
            }
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Selects the shards that the command applies to.
    fn select_shards(&self, spec: &'static Spec, routes: Vec<ShardRoute>) -> Vec<ShardRoute> {
        // Redis Cluster clients expect any one master to search all documents.
        let is_whole = spec.shards.spans_indexes();
        if !self.only_locally_led || is_whole {
            return routes;
        }
        let leads = |route: &ShardRoute| route.replica().is_some_and(|replica| replica.leads());
        let is_here = |route: &ShardRoute| route.replica().is_some();
        match routes.iter().any(leads) {
            true => routes.into_iter().filter(leads).collect(),
            false => routes.into_iter().filter(is_here).collect(),
        }
    }
}
