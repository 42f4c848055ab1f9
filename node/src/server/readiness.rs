//! Whether a node should be sent clients: what `cairn health --ready` asks of it, asked within.

use std::time::Duration;

use cairn_protocol::command::CommandId;
use cairn_protocol::resp::Argv;

use super::Shared;
use crate::ops::metrics::Shard as Stats;
use crate::routing::client::ShardClient;
use crate::shard::batch::{Submission, error_code};
use crate::shard::replica::BEHIND;

/// How long a read through the leader may take, as `cairn health` has it.
const PATIENCE: Duration = Duration::from_secs(2);

/// Why nobody should count on this node, as far as it knows by itself: for the first shard, or for another that
/// it votes on. One that it is only being filled with has enough members without it.
pub fn unready(shared: &Shared) -> Option<String> {
    let here = shared.shards.here();
    let others =
        here.iter().skip(1).map(|shard| shard.replica()).filter(|replica| replica.is_voter());
    [shared.replica()].into_iter().chain(others).find_map(|replica| {
        replica.unready().or_else(|| shared.artifacts.is_behind(replica).then(|| BEHIND.to_owned()))
    })
}

/// Why this node cannot do what clients ask of one; None when it can. `stats` are the calling thread's.
pub async fn why_not_ready(shared: &Shared, stats: &Stats) -> Option<String> {
    if shared.stop.has_begun() {
        return Some("it is stopping".to_owned());
    }
    if let Some(why) = unready(shared) {
        return Some(why);
    }
    // A cheap read, which is only answered by who leads or reaches who does.
    let spec = CommandId::DbSize.spec();
    let mut submission = Submission::new();
    let mut way = ShardClient::new(shared.shards.first(), 0, stats, &mut submission);
    way.batch().push_read(spec, 0, Argv::from(&[&b"DBSIZE"[..]][..]), false);
    if tokio::time::timeout(PATIENCE, way.run()).await.is_err() {
        return Some(format!("nobody who leads answered within {} s", PATIENCE.as_secs()));
    }
    let mut reply = Vec::new();
    way.batch().take_replies(&mut reply);
    let is_answered = !way.is_lost() && reply.first() == Some(&b':');
    (!is_answered).then(|| match error_code(&reply) {
        Some(_) => String::from_utf8_lossy(&reply).trim_start_matches('-').trim_end().to_owned(),
        None => "the leader was lost while it answered".to_owned(),
    })
}
