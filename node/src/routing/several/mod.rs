//! Commands of several shards: each shard gets its part, all at the same time, and what they say becomes one
//! [`Outcome`].
//!
//! Whoever asks is an [`Asker`]: a client's connection, or any other part of the node that needs an answer of all
//! shards. [`divided`] has the commands whose keys lie in several shards, [`everywhere`] those that concern a whole
//! database, [`census`] those that count its keys, [`search`] and [`definitions`] those about indexes,
//! [`snapshots`] what is known of snapshots, [`names`] the numbers of names.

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

/// Between two questions to shards neither of which has a key: it is on its way from one to the other.
pub const PAUSE: Duration = Duration::from_millis(1);
/// Nothing is on its way for so long.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// For whom several shards are asked, and how.
#[derive(Clone, Copy, Debug)]
pub struct Asker<'a> {
    /// The shards.
    pub shards: &'a Shards,
    /// Where the work is counted.
    pub stats: &'a Stats,
    /// By which number other nodes know the client.
    pub session: u64,
    /// The database that it has chosen.
    pub db: u64,
    /// The protocol in which it is answered.
    pub proto: Proto,
    /// Whether its reads count as uses of their keys.
    pub touch: Touch,
    /// This node's own data will do, however old they are.
    pub takes_stale: bool,
    /// Only the shards that this node leads are meant, as clients of Redis Cluster ask each master for what it has.
    pub means_led_here: bool,
    /// The name that the client has given its command.
    pub once: Option<Once>,
}

/// The part of a command that one shard is asked.
struct Part {
    way: Way,
    words: Vec<Vec<u8>>,
    /// The places of its keys among the arguments of the whole.
    keys: Vec<usize>,
}

impl Part {
    /// The same words for whichever shard.
    fn of(way: &Way, words: &[Vec<u8>]) -> Part {
        Part { way: way.clone(), words: words.to_vec(), keys: Vec::new() }
    }
}

impl Asker<'_> {
    /// Has all shards that a command concerns execute their parts of it.
    ///
    /// # Errors
    /// [`Lost`] when nobody can say what became of it.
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

    /// Has a shard execute what `fill` puts into a batch.
    ///
    /// # Errors
    /// As [`Asker::execute`].
    pub async fn ask(&self, way: &Way, fill: impl FnOnce(&mut Batch)) -> Result<ShardReply, Lost> {
        let answer = self.ask_for_each(way, fill).await?;
        let is_elsewhere = answer.again.iter().any(Option::is_some);
        Ok(ShardReply { reply: answer.replies, is_elsewhere })
    }

    /// The same with the replies told apart.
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

    /// Has each shard execute its part at the same time; the replies in the order of the parts.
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

    /// Of the shards that have a part in a command, those that are meant. Where all keys are to go, all are: a shard
    /// whose leader changes between two masters' turns would keep its own.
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
