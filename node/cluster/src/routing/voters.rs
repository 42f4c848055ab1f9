//! Fetches a shard's voters from its leader.
//!
//! A lagging replica has a stale membership or none, and the map includes nodes that have no
//! replica yet.

use cairn_protocol::cluster::forward::{PeerRequest, decode_voters};
use cairn_protocol::ids::NodeId;
use cairn_transport::Class;

use super::ShardRoute;
use super::dispatch::LeaderSearch;
use super::forwarder::AttemptError;
use super::leader_locator::{Leader, Locator};

const REQUEST: PeerRequest = PeerRequest::ReplicatedCount { upto: None, is_linearizable: true };

impl ShardRoute {
    /// Returns the current voters, or `None` if no leader is found in time.
    pub async fn voters(&self) -> Option<Vec<NodeId>> {
        let mut search = LeaderSearch::new(self.locator());
        loop {
            let voters = ask_leader(search.reroute()).await;
            let voters = voters.filter(|voters| !voters.is_empty());
            if voters.is_some() || !search.wait_to_retry(&AttemptError::NoLeader).await {
                return voters;
            }
        }
    }
}

async fn ask_leader(locator: Locator<'_>) -> Option<Vec<NodeId>> {
    let leader = match locator.leader() {
        Leader::Local(router) => {
            let replica = router.replica();
            return (replica.is_standalone() || replica.confirm_leadership().await)
                .then(|| replica.raft.newest_voters());
        }
        Leader::Remote(leader) => leader,
        Leader::Unknown => return None,
    };
    let response = locator.ask(leader, Class::Replication, REQUEST).await;
    decode_voters(&locator.handle_response(leader, response, true).ok()?.payload)
}
