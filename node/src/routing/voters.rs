//! Fetches a shard's voters from its leader.
//!
//! A lagging replica has a stale membership or none, and the map includes nodes that have no
//! replica yet.

use std::time::Duration;

use cairn_protocol::cluster::forward::{PeerRequest, decode_voters, index_of};
use cairn_protocol::cluster::message::Forwarded;
use cairn_protocol::ids::{LogIndex, NodeId};

use super::ShardRoute;
use super::remote::RemoteShard;
use super::router::Router;
use crate::shard::replica::Role;
use crate::transport::Class;

const PAUSE: Duration = Duration::from_millis(20);
const REQUEST: PeerRequest = PeerRequest::InStep { upto: None, is_proven: true };

impl ShardRoute {
    /// Returns the current voters, or `None` if no leader is found in time.
    pub async fn voters(&self) -> Option<Vec<NodeId>> {
        let line = match self {
            ShardRoute::Here(router) => router.forwarder(),
            ShardRoute::There(remote) => remote.forwarder(),
        };
        let (mut patience, mut upto) = (line.search_deadline(), None);
        while !patience.has_expired(line.now()) {
            // The local replica may be added or removed between attempts.
            let other = match self {
                ShardRoute::Here(router) => router.fallback().map(ShardRoute::There),
                ShardRoute::There(remote) => remote.local().map(ShardRoute::Here),
            };
            let voters = match other.as_ref().unwrap_or(self) {
                ShardRoute::Here(router) => ask_from_replica(router, &mut upto).await,
                ShardRoute::There(remote) => ask_others(remote).await,
            };
            if voters.as_ref().is_some_and(|voters| !voters.is_empty()) {
                return voters;
            }
            line.sleep(PAUSE).await;
        }
        None
    }
}

async fn ask_from_replica(router: &Router, upto: &mut Option<LogIndex>) -> Option<Vec<NodeId>> {
    let replica = router.replica();
    let Role::Follower(leader) = replica.role() else {
        return (replica.is_standalone() || replica.confirm_leadership().await)
            .then(|| replica.newest_voters());
    };
    let said = router.ask_leader(leader?, REQUEST).await.ok()?;
    let Forwarded::Done { payload, .. } = said else { return None };
    decode_voters(&payload).or_else(|| {
        // Released builds return only an index, so use the local membership once the log reaches
        // it.
        let upto = *upto.get_or_insert(index_of(&payload)?);
        (replica.status().last >= Some(upto)).then(|| replica.newest_voters())
    })
}

async fn ask_others(remote: &RemoteShard) -> Option<Vec<NodeId>> {
    let asked = remote.leader();
    match remote.ask(asked, Class::Replication, REQUEST).await {
        Ok(Forwarded::Done { payload, .. }) => {
            return decode_voters(&payload).or_else(|| Some(remote.nodes()));
        }
        Ok(Forwarded::NotLeader { leader }) => remote.skip_node(asked, leader),
        Err(_) => remote.skip_node(asked, None),
    }
    None
}
