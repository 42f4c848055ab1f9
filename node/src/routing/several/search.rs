//! Search in an index that may span shards. Each shard searches its own documents.

use cairn_engine::{Inquiry, Pages, Progress};
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;

use super::super::Way;
use super::super::router::Lost;
use super::{Asker, Outcome, PATIENCE, PAUSE, Part};
use crate::ops::{clock, entropy};

/// Partial results above this size are merged on a blocking thread.
const JOINED_ASIDE_BYTES: usize = 32 << 10;

/// The result of a search.
#[derive(Debug)]
pub enum Searched {
    /// Its reply.
    Answered(Outcome),
    /// The rows of an aggregation with a cursor.
    Pages(Pages),
    /// The index covers keys that the client may not read.
    Denied,
}

impl Asker<'_> {
    /// The shards that may have keys of the database, in the same order on all nodes.
    pub(super) fn ways_of_database(&self) -> Vec<Way> {
        match self.shards.is_spread() {
            true => self.shards.table().ways_of(self.db).cloned().collect(),
            false => vec![Way::Here(self.shards.first().clone())],
        }
    }

    /// Queries an index. `readable` holds the key patterns that the client may read; `None` allows
    /// all.
    ///
    /// # Errors
    /// As [`Asker::execute`].
    pub async fn search(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        readable: Option<Vec<Vec<u8>>>,
    ) -> Result<Searched, Lost> {
        let (mut inquiry, start) = (Inquiry::new(spec, self.db, argv, readable), clock::now());
        loop {
            let ways = self.ways_of_database();
            let words = inquiry.words(ways.len());
            let parts: Vec<Part> = ways.iter().map(|way| Part::of(way, &words)).collect();
            let replies = self.ask_all(CommandId::InternalSearch.spec(), &parts).await?;
            let replies: Vec<Vec<u8>> =
                replies.into_iter().map(|answered| answered.reply).collect();
            let is_long = replies.iter().map(Vec::len).sum::<usize>() > JOINED_ASIDE_BYTES;
            let (proto, elapsed_ms) = (self.proto, clock::nanos_since(start) as f64 / 1e6);
            let take = move || {
                let progress = inquiry.take(&replies, proto, entropy::random_u64(), elapsed_ms);
                (inquiry, progress)
            };
            let progress;
            // Aggregation steps can be expensive even for few rows.
            (inquiry, progress) = match is_long || spec.id != CommandId::FtSearch {
                true => tokio::task::spawn_blocking(take).await.map_err(|_| Lost)?,
                false => take(),
            };
            match progress {
                Progress::Again => {}
                Progress::Unsettled(_) if start.elapsed() < PATIENCE => {
                    tokio::time::sleep(PAUSE).await
                }
                Progress::Unsettled(error) => {
                    return Ok(Searched::Answered(Outcome::Refused(error)));
                }
                Progress::Reply(reply) => return Ok(Searched::Answered(Outcome::One(reply))),
                Progress::Pages(pages) => return Ok(Searched::Pages(pages)),
                Progress::Denied => return Ok(Searched::Denied),
            }
        }
    }
}
