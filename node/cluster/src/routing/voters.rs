//! Fetches a shard's voters from its leader.
//!
//! A lagging replica has a stale membership or none, and the map includes nodes that have no
//! replica yet.

use cairn_protocol::cluster::forward::{PeerRequest, decode_voters, index_of};
use cairn_protocol::ids::{LogIndex, NodeId};
use cairn_transport::Class;

use super::ShardRoute;
use super::dispatch::LeaderSearch;
use super::forwarder::AttemptError;
use super::leader_locator::{Leader, Locator};

const REQUEST: PeerRequest = PeerRequest::ReplicatedCount { upto: None, is_linearizable: true };

impl ShardRoute {
    /// Returns the current voters, or `None` if no leader is found in time.
    pub async fn voters(&self) -> Option<Vec<NodeId>> {
        let (mut search, mut upto) = (LeaderSearch::new(self.locator()), None);
        loop {
            let voters = ask_leader(search.reroute(), &mut upto).await;
            let voters = voters.filter(|voters| !voters.is_empty());
            if voters.is_some() || !search.wait_to_retry(&AttemptError::NoLeader).await {
                return voters;
            }
        }
    }
}

async fn ask_leader(locator: Locator<'_>, upto: &mut Option<LogIndex>) -> Option<Vec<NodeId>> {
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
    let payload = locator.handle_response(leader, response, true).ok()?.payload;
    decode_voters(&payload).or_else(|| match locator {
        // Older builds reply with a log index instead of the voters. Use the local membership once
        // the local log reaches that index.
        Locator::Raft(router) => {
            let (replica, upto) = (router.replica(), *upto.get_or_insert(index_of(&payload)?));
            (replica.status().last >= Some(upto)).then(|| replica.raft.newest_voters())
        }
        Locator::Hints(remote) => Some(remote.nodes()),
    })
}
