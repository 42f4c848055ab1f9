//! Finds the shards that hold a database's index definitions: all that have keys of it.

use std::time::Duration;

use cairn_engine::IndexSurvey;
use cairn_host::backoff::Backoff;
use cairn_host::clock;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_protocol::{Cause, WireError};

use super::super::ShardRoute;
use super::super::router::UnknownOutcome;
use super::{CommandPart, Fanout, MIGRATION_TIMEOUT, MergedReply, ShardReply};

/// How long FT.CREATE and FT.ALTER wait for the backfill, since libraries search right afterwards.
const BACKFILL_TIMEOUT: Duration = Duration::from_secs(2);

impl Fanout<'_> {
    /// Changes the indexes or settings of a database that is on one shard. Returns `None`, having
    /// changed nothing, if it is divided by slot.
    ///
    /// # Errors
    /// The outcome is unknown.
    pub async fn define_on_owner(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Option<MergedReply>, UnknownOutcome> {
        let fanout = Fanout { allows_stale: false, ..*self };
        let (mut start, mut backoff) = (clock::now(), Backoff::fast());
        while start.elapsed() < MIGRATION_TIMEOUT {
            if self.shards.is_sharded() && self.shards.table().map.sharded().contains(self.db) {
                return Ok(None);
            }
            match fanout.ask_holder(spec, argv).await? {
                None => backoff.wait().await,
                Some(reply) if Cause::of_reply(&reply) == Some(Cause::KeysLeft) => {
                    start = clock::now()
                }
                Some(reply) if reply.starts_with(b"-") => return Ok(Some(MergedReply::One(reply))),
                Some(_) => return Ok(Some(MergedReply::Done)),
            }
        }
        Ok(Some(MergedReply::Refused(WireError::TryAgain)))
    }

    /// Waits a short while for an index to cover the existing keys.
    pub async fn await_backfill(&self, index: &[u8]) {
        let (fanout, args) =
            (Fanout { allows_stale: false, ..*self }, IndexSurvey::request_args(index));
        let is_filling =
            |it: &ShardReply| IndexSurvey::read(&it.reply).is_some_and(|it| it.is_backfilling());
        let (start, mut backoff) = (clock::now(), Backoff::request());
        while start.elapsed() < BACKFILL_TIMEOUT
            && let Ok(surveys) = fanout.survey(&self.database_routes(), &args).await
            && surveys.iter().any(is_filling)
        {
            backoff.wait().await;
        }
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

    /// Reads definitions.
    pub(super) async fn look_up(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<MergedReply, UnknownOutcome> {
        let (start, mut backoff) = (clock::now(), Backoff::fast());
        while start.elapsed() < MIGRATION_TIMEOUT {
            if let Some(reply) = self.ask_holder(spec, argv).await? {
                return Ok(MergedReply::One(reply));
            }
            backoff.wait().await;
        }
        Ok(MergedReply::Refused(WireError::TryAgain))
    }

    /// Runs a command on the first shard that has keys. One without keys may have stale definitions.
    async fn ask_holder(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Option<Vec<u8>>, UnknownOutcome> {
        let (words, args): (Vec<_>, _) =
            (argv.iter().map(<[u8]>::to_vec).collect(), IndexSurvey::request_args(b""));
        let has_keys = |it: &ShardReply| {
            !it.is_wrong_shard
                && IndexSurvey::read(&it.reply).is_none_or(|survey| survey.has_keys())
        };
        for route in self.database_routes() {
            if self.survey(std::slice::from_ref(&route), &args).await?.iter().any(has_keys) {
                let parts = [CommandPart::of(&route, &words)];
                let answer = self.ask_all(spec, &parts).await?.pop().ok_or(UnknownOutcome)?;
                if !answer.is_wrong_shard {
                    return Ok(Some(answer.reply));
                }
            }
        }
        Ok(None)
    }
}
