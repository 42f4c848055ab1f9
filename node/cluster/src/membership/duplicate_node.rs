//! Detects two processes with one identity. A copy of a member's `--dir` would displace the
//! original, or both would vote under one id. So a starting member first probes every address at
//! which it may be known, for another process that presents its certificate.
//!
//! The address that the other members have on record decides which of the two stops. A node that
//! merely moved finds nothing at its old address.
//!
//! The same probes find a cluster whose release is too old or too new for this build, before the
//! directory is opened.

use std::collections::BTreeSet;
use std::time::Duration;

use cairn_host::entropy;
use cairn_protocol::cluster::message::{Introduce, Member, RefusedCode};
use cairn_protocol::cluster::{Reply, Request};
use cairn_protocol::ids::NodeId;
use cairn_transport::{CallError, SharedTransport};
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::time::{Instant, timeout_at};

use super::bootstrap::Bootstrap;

/// How long startup waits for replies. It takes milliseconds if the peers are up.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);

/// The process that answers at an address.
pub(super) enum ProbeResult {
    /// This process.
    Itself,
    /// Another process with this node's identity.
    Duplicate,
    /// Another node, with its introduction.
    Other(Introduce),
    /// A node whose release does not work with this one, with the remedy.
    Incompatible(String),
}

/// Sends an introduction to `address`. Returns `None` without a reply.
pub(super) async fn introduce(
    bootstrap: &Bootstrap,
    transport: &SharedTransport,
    address: &str,
    within: Duration,
) -> Option<ProbeResult> {
    // Members ignore `met`, so it can carry a nonce by which this process recognizes its own
    // request.
    let mark = Member { node: NodeId(entropy::random_u64()), address: String::new() };
    let mut own = bootstrap.introduction();
    own.met = vec![mark.clone()];
    let answer = transport.call_address(address, Request::Introduce(own), within).await;
    match answer {
        Ok((node, Reply::Introduce(_))) if node == bootstrap.me().node => {
            Some(if bootstrap.has_received_nonce(mark.node) {
                ProbeResult::Itself
            } else {
                ProbeResult::Duplicate
            })
        }
        Ok((_, Reply::Introduce(other))) => Some(ProbeResult::Other(other)),
        Err(CallError::Refused { refused, .. }) if refused.code == RefusedCode::Version => {
            Some(ProbeResult::Incompatible(refused.text))
        }
        _ => None,
    }
}

/// Checks that no other process runs as this node. `members` is the stored membership.
///
/// # Errors
/// A duplicate is running, or only nodes of an incompatible release answer. The message includes the remedy.
pub(super) async fn check(
    bootstrap: &Bootstrap,
    transport: &SharedTransport,
    members: Vec<Member>,
) -> Result<(), String> {
    let me = bootstrap.me();
    let mut known_at = address_of(me.node, &members);
    let mut waiting: BTreeSet<String> = members.into_iter().map(|member| member.address).collect();
    waiting.extend(bootstrap.join().iter().cloned().chain([me.address.clone()]));
    let timeout = bootstrap.scaled_timeout(PROBE_TIMEOUT);
    let ask = |address: String| async move {
        let result = introduce(bootstrap, transport, &address, timeout).await;
        (address, result)
    };
    let mut answers: FuturesUnordered<_> = waiting.iter().cloned().map(ask).collect();
    let (mut probed, mut duplicates) = (waiting.clone(), BTreeSet::new());
    let (mut is_known_to_others, until) = (false, Instant::now() + timeout * 2);
    let mut incompatible = None;
    while let Ok(Some((address, result))) = timeout_at(until, answers.next()).await {
        waiting.remove(&address);
        match result {
            Some(ProbeResult::Duplicate) => drop(duplicates.insert(address)),
            Some(ProbeResult::Other(other)) if other.cluster == bootstrap.identity().cluster => {
                // The peer's record may be newer than this node's pool.
                known_at = address_of(me.node, &other.met).or(known_at);
                is_known_to_others = true;
                if let Some(known_address) =
                    known_at.clone().filter(|known_address| probed.insert(known_address.clone()))
                {
                    waiting.insert(known_address.clone());
                    answers.push(ask(known_address));
                }
            }
            Some(ProbeResult::Incompatible(why)) => incompatible = Some(why),
            _ => {}
        }
        // Skip the remaining replies: nodes that are down would take the full timeout.
        let is_pending = |known_address: &String| waiting.contains(known_address);
        if is_known_to_others
            && !is_pending(&me.address)
            && !known_at.as_ref().is_some_and(is_pending)
        {
            break;
        }
    }
    // One node that was left behind must not keep an upgraded cluster's members from starting.
    if let Some(why) = incompatible.filter(|_| !is_known_to_others) {
        return Err(why);
    }
    match duplicates.first() {
        Some(at) if !duplicates.contains(&me.address) && known_at.as_ref() == Some(&me.address) => {
            tracing::warn!(
                "{}; the cluster recognises this process, so it keeps running",
                duplicate_message(&me, at)
            );
            Ok(())
        }
        Some(at) => Err(refusal(&me, at)),
        None => Ok(()),
    }
}

fn address_of(node: NodeId, members: &[Member]) -> Option<String> {
    members.iter().find(|member| member.node == node).map(|member| member.address.clone())
}

fn duplicate_message(me: &Member, at: &str) -> String {
    format!("another process runs as node {} of this cluster, at {at}", me.node)
}

/// Returns the error with which a duplicate process stops.
pub(super) fn refusal(me: &Member, at: &str) -> String {
    format!(
        "{}: this --dir is a copy of that node's. Start this one with an empty --dir to join as a \
         new member; to replace the other process, stop it first. For an independent copy of the \
         data, take a backup and restore it",
        duplicate_message(me, at)
    )
}
