//! Index definition changes across shards. Every shard with keys of a database holds all its
//! definitions. [`Redefinition`] is the protocol, and this module carries its messages.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_engine::{IndexSurvey, Redefinition, RedefinitionStep, ShardCommand};
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::ids::ShardId;
use cairn_protocol::resp::Argv;
use futures_util::future::join_all;

use super::super::ShardRoute;
use super::super::router::UnknownOutcome;
use super::{CommandPart, Fanout, MIGRATION_TIMEOUT, MergedReply, ShardReply};

/// How long FT.CREATE and FT.ALTER wait for the backfill, since libraries search right afterwards.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(2);

impl Fanout<'_> {
    /// Applies a definition change on all shards of the database.
    pub(super) async fn define(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, UnknownOutcome> {
        // A stale read could cause a needless index rebuild.
        let fanout = Fanout { allows_stale: false, ..*self };
        let mut change = Redefinition::new(spec.id, self.db, argv);
        let Some(reply) = fanout.carry_out(&mut change).await? else {
            return Ok(MergedReply::Refused(WireError::TryAgain));
        };
        if matches!(spec.id, CommandId::FtCreate | CommandId::FtAlter) && !reply.starts_with(b"-") {
            let (start, survey_args) = (clock::now(), change.survey_args());
            let is_filling = |it: &ShardReply| {
                IndexSurvey::read(&it.reply).is_some_and(|it| it.is_backfilling())
            };
            let mut backoff = Backoff::request();
            while start.elapsed() < BACKFILL_TIMEOUT
                && fanout
                    .survey(&self.database_routes(), &survey_args)
                    .await?
                    .iter()
                    .any(is_filling)
            {
                backoff.wait().await;
            }
        }
        Ok(MergedReply::One(reply))
    }

    /// Runs a change and returns its reply, or `None` if a migration blocked it for too long.
    async fn carry_out(
        &self,
        change: &mut Redefinition,
    ) -> Result<Option<Vec<u8>>, UnknownOutcome> {
        let (mut last_step, mut backoff) = (clock::now(), Backoff::fast());
        while last_step.elapsed() < MIGRATION_TIMEOUT {
            let routes = self.database_routes();
            let answers = self.survey(&routes, &change.survey_args()).await?;
            let is_blocked = answers.iter().any(|answer| answer.is_wrong_shard);
            let replies = answers.into_iter().map(|answer| answer.reply);
            let replies: Vec<_> = routes.iter().map(ShardRoute::shard).zip(replies).collect();
            let plan = if is_blocked {
                RedefinitionStep::Wait
            } else {
                change.plan(&replies, &self.migration_sources())
            };
            let has_stepped = match plan {
                RedefinitionStep::Done(reply) => return Ok(Some(reply)),
                RedefinitionStep::Wait => false,
                RedefinitionStep::Execute(orders) => {
                    self.send_steps(&routes, orders, change).await?
                }
            };
            if let Some(reply) = change.outcome() {
                return Ok(Some(reply));
            }
            match has_stepped {
                true => (last_step, backoff) = (clock::now(), Backoff::fast()),
                false => backoff.wait().await,
            }
        }
        Ok(None)
    }

    /// Executes `orders` concurrently. Returns whether any was executed.
    async fn send_steps(
        &self,
        routes: &[ShardRoute],
        orders: Vec<ShardCommand>,
        change: &mut Redefinition,
    ) -> Result<bool, UnknownOutcome> {
        let requests = orders.into_iter().map(|order| async move {
            let route =
                routes.iter().find(|route| route.shard() == order.shard).ok_or(UnknownOutcome)?;
            let parts = [CommandPart::of(route, &order.words)];
            let answer =
                self.ask_all(order.command.spec(), &parts).await?.pop().ok_or(UnknownOutcome)?;
            Ok::<_, UnknownOutcome>((order, answer))
        });
        let mut has_stepped = false;
        for result in join_all(requests).await {
            let (order, answer) = result?;
            if !answer.is_wrong_shard {
                change.record_reply(order, answer.reply);
                has_stepped = true;
            }
        }
        Ok(has_stepped)
    }

    /// Returns the source shards of the database's migrating slots.
    fn migration_sources(&self) -> BTreeSet<ShardId> {
        let table = self.shards.table();
        let moving = table.map.owned().iter().filter(|owned| owned.shard != owned.before);
        moving
            .filter(|owned| owned.run.first.is_slot() && owned.run.first.db() == self.db)
            .map(|owned| owned.before)
            .collect()
    }

    async fn survey(
        &self,
        routes: &[ShardRoute],
        survey_args: &[Vec<u8>],
    ) -> Result<Vec<ShardReply>, UnknownOutcome> {
        let parts: Vec<CommandPart> =
            routes.iter().map(|route| CommandPart::of(route, survey_args)).collect();
        self.ask_all(CommandId::InternalSearch.spec(), &parts).await
    }

    /// Reads definitions from the first shard that has keys. A shard without keys may have stale
    /// ones.
    pub(super) async fn look_up(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, UnknownOutcome> {
        let (start, survey_args) = (clock::now(), IndexSurvey::request_args(b""));
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let has_keys = |it: &ShardReply| {
            !it.is_wrong_shard
                && IndexSurvey::read(&it.reply).is_none_or(|survey| survey.has_keys())
        };
        let mut backoff = Backoff::fast();
        while start.elapsed() < MIGRATION_TIMEOUT {
            for route in self.database_routes() {
                if self
                    .survey(std::slice::from_ref(&route), &survey_args)
                    .await?
                    .iter()
                    .any(has_keys)
                {
                    let parts = [CommandPart::of(&route, &words)];
                    let answer = self.ask_all(spec, &parts).await?.pop().ok_or(UnknownOutcome)?;
                    if !answer.is_wrong_shard {
                        return Ok(MergedReply::One(answer.reply));
                    }
                }
            }
            backoff.wait().await;
        }
        Ok(MergedReply::Refused(WireError::TryAgain))
    }
}
