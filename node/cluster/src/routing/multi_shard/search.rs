//! Search in an index that may span shards. Each shard searches its own documents.

use std::sync::Arc;

use cairn_engine::{DistributedSearch, Pages, SearchProgress};
use cairn_host::backoff::Backoff;
use cairn_host::{clock, entropy};
use cairn_protocol::command::{CommandId, Spec};
use cairn_protocol::resp::Argv;
use parking_lot::Mutex;

use super::super::ShardRoute;
use super::super::router::UnknownOutcome;
use super::{CommandPart, Fanout, MIGRATION_TIMEOUT, MergedReply};

/// Partial results above this size are merged on a blocking thread.
const OFFLOAD_MERGE_BYTES: usize = 32 << 10;

/// The result of a search.
#[derive(Debug)]
pub enum SearchOutcome {
    /// The complete reply.
    Answered(MergedReply),
    /// The rows of an aggregation with a cursor.
    Pages(Pages),
    /// The index covers keys that the client may not read.
    Denied,
}

impl Fanout<'_> {
    /// Returns routes to the shards that may have keys of the database, in the same order on all
    /// nodes.
    pub(super) fn database_routes(&self) -> Vec<ShardRoute> {
        match self.shards.is_sharded() {
            true => self.shards.table().routes_of(self.db).cloned().collect(),
            false => vec![ShardRoute::Local(self.shards.first().clone())],
        }
    }

    /// Queries an index. `readable` holds the key patterns that the client may read; `None` allows
    /// all.
    ///
    /// # Errors
    /// As [`Fanout::execute`].
    pub async fn search(
        &self,
        spec: &'static Spec,
        argv: Argv<'_>,
        readable: Option<Vec<Vec<u8>>>,
    ) -> Result<SearchOutcome, UnknownOutcome> {
        let search = Arc::new(Mutex::new(DistributedSearch::new(spec, self.db, argv, readable)));
        let (start, mut backoff, account) = (clock::now(), Backoff::fast(), self.memory.account());
        loop {
            let round = account.reservation();
            let routes = self.database_routes();
            let words = search.lock().shard_args(routes.len());
            let parts: Vec<CommandPart> =
                routes.iter().map(|route| CommandPart::of(route, &words)).collect();
            let fanout = Fanout { memory: &round, ..*self };
            let replies = fanout.ask_all(CommandId::InternalSearch.spec(), &parts).await?;
            if replies.iter().any(|it| it.is_wrong_shard) && start.elapsed() < MIGRATION_TIMEOUT {
                drop((replies, round));
                backoff.wait().await;
                continue;
            }
            let replies: Vec<Vec<u8>> =
                replies.into_iter().map(|answered| answered.reply).collect();
            let is_large = replies.iter().map(Vec::len).sum::<usize>() > OFFLOAD_MERGE_BYTES;
            let (proto, elapsed_ms) = (self.proto, clock::nanos_since(start) as f64 / 1e6);
            let search = Arc::clone(&search);
            let take = move || {
                search.lock().process_replies(&replies, proto, entropy::random_u64(), elapsed_ms)
            };
            // Aggregation steps can be expensive even for few rows.
            let progress = match is_large || spec.id != CommandId::FtSearch {
                true => match account.run(take).await {
                    Ok((progress, reserved)) => {
                        self.memory.absorb(reserved);
                        progress
                    }
                    Err(error) => return Ok(SearchOutcome::Answered(MergedReply::Refused(error))),
                },
                false => take(),
            };
            drop(round);
            match progress {
                SearchProgress::Again => {}
                SearchProgress::Unsettled(_) if start.elapsed() < MIGRATION_TIMEOUT => {
                    backoff.wait().await
                }
                SearchProgress::Unsettled(error) => {
                    return Ok(SearchOutcome::Answered(MergedReply::Refused(error)));
                }
                SearchProgress::Reply(reply) => {
                    return Ok(SearchOutcome::Answered(MergedReply::One(reply)));
                }
                SearchProgress::Pages(pages) => return Ok(SearchOutcome::Pages(pages)),
                SearchProgress::Denied => return Ok(SearchOutcome::Denied),
            }
        }
    }
}
