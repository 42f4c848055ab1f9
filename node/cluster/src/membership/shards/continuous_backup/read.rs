//! Reads the committed log of any shard, from whichever replica still has it.

use std::time::Duration;

use cairn_protocol::ids::{LogIndex, ShardId};
use cairn_protocol::slot_map::SHARDS_MAX;
use futures_util::future::join_all;

use super::ShardManager;
use super::messages::{LogRange, MemberRequest, Page};
use crate::artifacts::run_blocking;

/// A reply is copied several times on its way out, so it ends at this fraction of the node's memory,
/// within the bounds below.
const REPLY_DIVISOR: u64 = 128;
const REPLY_BYTES: (u64, u64) = (512 << 10, 4 << 20);
const CONCURRENT_READS: usize = 4;
/// How long a follower may take to apply the requested entries.
const APPLY_TIMEOUT: Duration = Duration::from_millis(50);

impl ShardManager {
    /// Returns the size from which a reply takes no further shards.
    fn reply_bytes(&self) -> usize {
        (self.settings.capacity_bytes / REPLY_DIVISOR).clamp(REPLY_BYTES.0, REPLY_BYTES.1) as usize
    }

    /// Reads a page from each of the first ranges. Returns the outcomes and all records.
    pub async fn read_logs(&self, ranges: &[LogRange]) -> (Vec<Page>, Vec<u8>) {
        let (mut pages, mut records) = (Vec::new(), Vec::new());
        for some in ranges.chunks(CONCURRENT_READS).take(SHARDS_MAX) {
            for read in join_all(some.iter().map(|range| self.read_log(*range))).await {
                records.extend_from_slice(read.as_deref().unwrap_or_default());
                pages.push(read.err().unwrap_or(Page::Read));
            }
            if records.len() >= self.reply_bytes() {
                break;
            }
        }
        (pages, records)
    }

    async fn read_log(&self, range: LogRange) -> Result<Vec<u8>, Page> {
        if let Ok(Some(records)) = self.read_local_log(range).await {
            return Ok(records);
        }
        let leader = self.backup_leader(range.shard).map_err(Page::Unavailable)?;
        let ask = |node| self.ask_member::<bool>(node, MemberRequest::Read(range));
        if let (true, records) = ask(leader).await.map_err(Page::Unavailable)? {
            return Ok(records);
        }
        for node in self.backup_holders(ShardId(range.shard)) {
            match ask(node).await {
                Ok((true, records)) if !records.is_empty() => return Ok(records),
                _ => {}
            }
        }
        Err(Page::Gap)
    }

    /// Returns `None` if the local log does not continue where the range begins.
    pub(super) async fn read_local_log(&self, range: LogRange) -> Result<Option<Vec<u8>>, String> {
        let LogRange { shard, after, upto } = range;
        let replica = self.backup_replica(shard)?;
        if !replica.progress.applies_within(LogIndex(upto.unwrap_or(0)), APPLY_TIMEOUT).await {
            return Err(format!("a replica of shard {shard} is behind"));
        }
        if replica.log_ends_at(after) && replica.applied().0 <= after.index {
            return Ok(Some(Vec::new()));
        }
        let page_bytes = self.reply_bytes() / 2;
        run_blocking(move || replica.read_committed(after, upto, page_bytes)).await
    }
}
