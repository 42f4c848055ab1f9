//! Keeps alive the database names that this node's connections have resolved, even while those
//! databases are empty.

use std::collections::BTreeSet;

use cairn_cluster::routing::database_name_cache::NAME_TTL;
use cairn_cluster::routing::multi_shard::{Fanout, NameLookup};
use cairn_host::metrics::ThreadMetrics as Stats;

use crate::Shared;

/// Renews the names periodically, forever.
pub async fn run(shared: &Shared, stats: &Stats) {
    let fanout = Fanout::of_node(&shared.shards, stats);
    loop {
        tokio::time::sleep(NAME_TTL).await;
        shared.name_cache.drop_old();
        let held: BTreeSet<u64> =
            shared.clients.all().iter().flat_map(|client| client.named_numbers()).collect();
        let lookups: Vec<_> = held.iter().copied().map(NameLookup::of_number).collect();
        let answers = held.into_iter().zip(fanout.find_numbers(&lookups).await);
        let gone: BTreeSet<u64> =
            answers.filter(|(_, it)| *it == Ok(None)).map(|(db, _)| db).collect();
        // Close the clients whose database name has expired, which happens only if this node was
        // partitioned for minutes. On reconnecting, they resolve the name to a new database number.
        for client in shared.clients.all().iter().filter(|_| !gone.is_empty()) {
            if !client.named_numbers().is_disjoint(&gone) {
                tracing::warn!(
                    "closing client {}: the number of its database has no name",
                    client.address
                );
                client.kill();
            }
        }
    }
}
