//! Multi-shard commands: scatters the parts to their shards concurrently and gathers the replies
//! into one [`Outcome`].
//!
//! The entry point is [`Asker`], used by connections and by the node itself. [`divided`] handles
//! multi-key commands, [`everywhere`] whole-database commands, [`census`] KEYS and DBSIZE,
//! [`search`] and [`definitions`] indexes, [`snapshots`] snapshot listings, and [`names`] database
//! names.

mod census;
mod definitions;
mod divided;
mod everywhere;
mod names;
mod outcome;
mod reply;
mod search;
mod snapshots;

use std::time::Duration;

use cairn_engine::Touch;
use cairn_protocol::command::{AnsweredBy, CommandId, Spec};
use cairn_protocol::once::Once;
use cairn_protocol::resp::{Argv, Proto};
use futures_util::future::join_all;

pub use divided::NAMED_WORDS_MAX;
pub use names::{NameQuestion, integer_in};
pub use outcome::Outcome;
pub use reply::{LaneReplies, ShardReply, take_lane};
pub use search::Searched;

use super::router::Lost;
use super::target::Target;
use super::{Shards, Way};
use crate::ops::metrics::Shard as Stats;
use crate::shard::batch::{Batch, Submission};

/// Retry delay while a migrating key has no owner.
pub const PAUSE: Duration = Duration::from_millis(1);
/// Longer than any migration cutover.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// The context of a multi-shard request.
#[derive(Clone, Copy, Debug)]
pub struct Asker<'a> {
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
    /// Whether its reads count as uses of their keys.
    pub touch: Touch,
    /// Stale reads from local replicas are allowed.
    pub takes_stale: bool,
    /// Restricts the command to shards led here, since Redis Cluster clients query each master
    /// separately.
    pub means_led_here: bool,
    /// The client's dedup id.
    pub once: Option<Once>,
}

/// One shard's part of a command.
struct Part {
    way: Way,
    words: Vec<Vec<u8>>,
    /// The positions of its keys in the original command.
    keys: Vec<usize>,
}

impl Part {
    /// Creates a part with these arguments and no keys.
    fn of(way: &Way, words: &[Vec<u8>]) -> Part {
        Part { way: way.clone(), words: words.to_vec(), keys: Vec::new() }
    }
}

impl Asker<'_> {
    /// Executes a command on all shards that it involves.
    ///
    /// # Errors
    /// [`Lost`] if the outcome is unknown.
    pub async fn execute(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        target: Target,
    ) -> Result<Outcome, Lost> {
        match target {
            Target::Keys(merge) => self.divide(spec, argv, merge).await,
            Target::Database(merge) => self.ask_database(spec, argv, merge).await,
            Target::All(merge) => {
                let ways = self.shards.table().ways().cloned().collect();
                self.ask_alike(spec, argv, self.means(spec, ways), merge).await
            }
            Target::Together => self.describe_snapshots(spec, argv).await,
            Target::Node | Target::Unit(_) => Err(Lost),
        }
    }

    /// Executes the batch built by `fill` on one shard.
    ///
    /// # Errors
    /// As [`Asker::execute`].
    pub async fn ask(&self, way: &Way, fill: impl FnOnce(&mut Batch)) -> Result<ShardReply, Lost> {
        let answer = self.ask_for_each(way, fill).await?;
        let is_elsewhere = answer.again.iter().any(Option::is_some);
        Ok(ShardReply { reply: answer.replies, is_elsewhere })
    }

    /// Like [`Self::ask`], but keeps the replies separate.
    async fn ask_for_each(
        &self,
        way: &Way,
        fill: impl FnOnce(&mut Batch),
    ) -> Result<LaneReplies, Lost> {
        let mut submission = Submission::new();
        {
            let mut batch = submission.batch();
            batch.set_proto(self.proto);
            batch.set_touch(self.touch);
            batch.set_origin(self.session);
            fill(&mut batch);
        }
        if !self.takes_stale || !way.read_stale(&submission, self.stats).await {
            way.run(&mut submission, self.session, self.stats).await?;
        }
        let take = |batch: &mut Batch, replies: &mut Vec<u8>| {
            self.stats.count_effects(&batch.take_replies(replies));
        };
        take_lane(way, &submission, take).await
    }

    /// Executes all parts concurrently and returns the replies in order.
    async fn ask_all(&self, spec: &'static Spec, parts: &[Part]) -> Result<Vec<ShardReply>, Lost> {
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
                self.ask(&part.way, fill).await
            }
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Selects the shards that the command applies to. A flush always applies to all, or a shard
    /// whose leader changed between two masters' flushes would be missed.
    fn means(&self, spec: &'static Spec, ways: Vec<Way>) -> Vec<Way> {
        // Clients of Redis Cluster ask any one master for all documents.
        let is_whole = spec.shards.spans_indexes();
        let is_flush = matches!(spec.id, CommandId::FlushAll | CommandId::FlushDb);
        if !self.means_led_here || is_whole || is_flush {
            return ways;
        }
        let leads = |way: &Way| way.replica().is_some_and(|replica| replica.leads());
        let is_here = |way: &Way| way.replica().is_some();
        match ways.iter().any(leads) {
            true => ways.into_iter().filter(leads).collect(),
            false => ways.into_iter().filter(is_here).collect(),
        }
    }
}
