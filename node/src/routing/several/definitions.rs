//! Index definition changes across shards. Every shard with keys of a database holds all its
//! definitions. [`Redefinition`] is the protocol, and this module carries its messages.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_engine::{Order, Plan, Redefinition, Survey};
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Argv;
use futures_util::future::join_all;

use super::super::Way;
use super::super::router::Lost;
use super::{Asker, Outcome, PATIENCE, PAUSE, Part, ShardReply};
use crate::ops::clock;

/// How long FT.CREATE and FT.ALTER wait for the backfill, since libraries search right afterwards.
const INDEXED_WITHIN: Duration = Duration::from_secs(2);

impl Asker<'_> {
    /// Applies a definition change on all shards of the database.
    pub(super) async fn define(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Outcome, Lost> {
        // A stale read could cause a needless index rebuild.
        let asker = Asker { takes_stale: false, ..*self };
        let mut change = Redefinition::new(spec.id, self.db, argv);
        let Some(reply) = asker.carry_out(&mut change).await? else {
            return Ok(Outcome::Refused(WireError::TryAgain));
        };
        if matches!(spec.id, CommandId::FtCreate | CommandId::FtAlter) && !reply.starts_with(b"-") {
            let (start, question) = (clock::now(), change.question());
            let is_filling =
                |it: &ShardReply| Survey::read(&it.reply).is_some_and(|it| it.is_filling());
            while start.elapsed() < INDEXED_WITHIN
                && asker.survey(&self.ways_of_database(), &question).await?.iter().any(is_filling)
            {
                tokio::time::sleep(10 * PAUSE).await;
            }
        }
        Ok(Outcome::One(reply))
    }

    /// Runs a change and returns its reply, or `None` if a migration blocked it for too long.
    async fn carry_out(&self, change: &mut Redefinition) -> Result<Option<Vec<u8>>, Lost> {
        let mut last_step = clock::now();
        while last_step.elapsed() < PATIENCE {
            let ways = self.ways_of_database();
            let answers = self.survey(&ways, &change.question()).await?;
            let is_held = answers.iter().any(|answer| answer.is_elsewhere);
            let replies = answers.into_iter().map(|answer| answer.reply);
            let replies: Vec<_> = ways.iter().map(Way::shard).zip(replies).collect();
            let plan = if is_held { Plan::Wait } else { change.plan(&replies, &self.givers()) };
            let has_stepped = match plan {
                Plan::Done(reply) => return Ok(Some(reply)),
                Plan::Wait => false,
                Plan::Tell(orders) => self.tell(&ways, orders, change).await?,
            };
            if let Some(reply) = change.outcome() {
                return Ok(Some(reply));
            }
            match has_stepped {
                true => last_step = clock::now(),
                false => tokio::time::sleep(PAUSE).await,
            }
        }
        Ok(None)
    }

    /// Executes `orders` concurrently. Returns whether any was executed.
    async fn tell(
        &self,
        ways: &[Way],
        orders: Vec<Order>,
        change: &mut Redefinition,
    ) -> Result<bool, Lost> {
        let told = orders.into_iter().map(|order| async move {
            let way = ways.iter().find(|way| way.shard() == order.shard).ok_or(Lost)?;
            let parts = [Part::of(way, &order.words)];
            let answer = self.ask_all(order.command.spec(), &parts).await?.pop().ok_or(Lost)?;
            Ok::<_, Lost>((order, answer))
        });
        let mut has_stepped = false;
        for told in join_all(told).await {
            let (order, answer) = told?;
            if !answer.is_elsewhere {
                change.note(order, answer.reply);
                has_stepped = true;
            }
        }
        Ok(has_stepped)
    }

    /// Returns the source shards of migrations in database 0.
    fn givers(&self) -> BTreeSet<ShardId> {
        let table = self.shards.table();
        let moving = table.map.owned().iter().filter(|owned| owned.shard != owned.before);
        moving.filter(|owned| owned.run.first.db() == 0).map(|owned| owned.before).collect()
    }

    async fn survey(&self, ways: &[Way], question: &[Vec<u8>]) -> Result<Vec<ShardReply>, Lost> {
        let parts: Vec<Part> = ways.iter().map(|way| Part::of(way, question)).collect();
        self.ask_all(CommandId::InternalSearch.spec(), &parts).await
    }

    /// Reads definitions from the first shard that has keys. A shard without keys may have stale
    /// ones.
    pub(super) async fn look_up(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Outcome, Lost> {
        let (start, question) = (clock::now(), Survey::question(b""));
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let has_keys = |it: &ShardReply| {
            !it.is_elsewhere && Survey::read(&it.reply).is_none_or(|survey| survey.has_keys())
        };
        while start.elapsed() < PATIENCE {
            for way in self.ways_of_database() {
                if self.survey(std::slice::from_ref(&way), &question).await?.iter().any(has_keys) {
                    let parts = [Part::of(&way, &words)];
                    let answer = self.ask_all(spec, &parts).await?.pop().ok_or(Lost)?;
                    if !answer.is_elsewhere {
                        return Ok(Outcome::One(answer.reply));
                    }
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(Outcome::Refused(WireError::TryAgain))
    }
}
