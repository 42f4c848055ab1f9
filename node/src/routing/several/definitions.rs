//! Changes of indexes. Each shard with keys of a database has all its definitions.
//!
//! The first of these shards decides whether an index exists: it gets an index before the others, and loses it after
//! them. So a command that was interrupted is completed by sending it again.

use std::time::Duration;

use cairn_engine::Inquiry;
use cairn_protocol::WireError;
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use cairn_protocol::slot_map::Unit;
use futures_util::future::join_all;

use super::super::Way;
use super::super::router::Lost;
use super::{Asker, Outcome, PATIENCE, PAUSE, Part};
use crate::ops::clock;

/// For so long the reply to FT.CREATE and FT.ALTER waits for the keys that are there. Libraries search right after it.
const INDEXED_WITHIN: Duration = Duration::from_secs(2);

fn is_error(reply: &[u8]) -> bool {
    reply.starts_with(b"-")
}

/// The first error among replies, or else the first of them.
fn worst(mut replies: Vec<Vec<u8>>) -> Vec<u8> {
    let at = replies.iter().position(|reply| is_error(reply)).unwrap_or(0);
    replies.get_mut(at).map(std::mem::take).unwrap_or_default()
}

impl Asker<'_> {
    /// Has all shards of the database change their definitions.
    pub(super) async fn define(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
    ) -> Result<Outcome, Lost> {
        let words: Vec<Vec<u8>> = argv.iter().map(<[u8]>::to_vec).collect();
        let mut ways = self.ways_of_database();
        // Any other database lies in one shard at a time, and `tell_one` finds that.
        ways.truncate(if self.db == 0 { usize::MAX } else { 1 });
        let shards = ways.split_at_checked(1).ok_or(Lost)?;
        let reply = match spec.id {
            CommandId::FtCreate => self.create(shards, &words).await?,
            CommandId::FtDropIndex => self.drop_index(shards, &words).await?,
            _ => worst(self.tell(spec, &ways, &words).await?),
        };
        if matches!(spec.id, CommandId::FtCreate | CommandId::FtAlter) && !is_error(&reply) {
            let start = clock::now();
            while start.elapsed() < INDEXED_WITHIN
                && self
                    .facts(&ways, &words[1])
                    .await?
                    .iter()
                    .any(|facts| Inquiry::is_indexing(facts))
            {
                tokio::time::sleep(10 * PAUSE).await;
            }
        }
        Ok(Outcome::One(reply))
    }

    /// FT.CREATE. The other shards get the definition that the first has, whoever has given it that.
    async fn create(
        &self,
        (first, others): (&[Way], &[Way]),
        words: &[Vec<u8>],
    ) -> Result<Vec<u8>, Lost> {
        let spec = CommandId::FtCreate.spec();
        let decided = worst(self.tell(spec, first, words).await?);
        let defined = match is_error(&decided) {
            false => Some(words.to_vec()),
            true => Inquiry::creation(&worst(self.facts(first, &words[1]).await?)),
        };
        // The name may be an alias of another index.
        let Some(defined) = defined.filter(|defined| defined[1] == words[1]) else {
            return Ok(decided);
        };
        let mut replies = self.tell(spec, others, &defined).await?;
        replies.retain(|reply| !Inquiry::is_duplicate(reply));
        let has_completed = !replies.is_empty() && defined[1..] == words[1..];
        replies.extend((!has_completed).then_some(decided));
        Ok(worst(replies))
    }

    /// FT.DROPINDEX. With DD each shard deletes some keys at a time, so that other clients get their turn.
    async fn drop_index(
        &self,
        (first, others): (&[Way], &[Way]),
        words: &[Vec<u8>],
    ) -> Result<Vec<u8>, Lost> {
        let mut outcome = None;
        for way in others.iter().chain(first) {
            let reply = loop {
                let reply = self.tell_one(CommandId::FtDropIndex.spec(), way, words).await?;
                if !Inquiry::is_unfinished(&reply) {
                    break reply;
                }
            };
            match is_error(&reply) {
                false => outcome = Some(reply),
                // A shard that has dropped the index before is done.
                true if Inquiry::is_unknown(&reply) => drop(outcome.get_or_insert(reply)),
                true => return Ok(reply),
            }
        }
        outcome.ok_or(Lost)
    }

    /// The parts of FT.INFO that shards have.
    async fn facts(&self, ways: &[Way], index: &[u8]) -> Result<Vec<Vec<u8>>, Lost> {
        let asked = [&b"FT.INFO"[..], index];
        let asked =
            Inquiry::new(CommandId::FtInfo.spec(), self.db, Argv::from(&asked), None).words(1);
        self.tell(CommandId::InternalSearch.spec(), ways, &asked).await
    }

    /// The replies of shards to the same command.
    async fn tell(
        &self,
        spec: &'static Spec,
        ways: &[Way],
        words: &[Vec<u8>],
    ) -> Result<Vec<Vec<u8>>, Lost> {
        join_all(ways.iter().map(|way| self.tell_one(spec, way, words))).await.into_iter().collect()
    }

    /// The reply of one shard; for a database that lies whole in one, of the shard that has it by now.
    async fn tell_one(
        &self,
        spec: &'static Spec,
        way: &Way,
        words: &[Vec<u8>],
    ) -> Result<Vec<u8>, Lost> {
        let (start, unit) = (clock::now(), Unit::of(self.db, b""));
        while start.elapsed() < PATIENCE {
            let table = self.shards.table();
            let way = table.way(table.holder(unit)).filter(|_| self.db > 0).unwrap_or(way);
            let answered = self.ask_all(spec, &[Part::of(way, words)]).await?.pop().ok_or(Lost)?;
            if !answered.is_elsewhere {
                return Ok(answered.reply);
            }
            if self.db > 0 {
                table.note_elsewhere(unit, way.shard());
            }
            tokio::time::sleep(PAUSE).await;
        }
        Ok(format!("-{}\r\n", WireError::TryAgain.text()).into_bytes())
    }
}
