//! Sends a checkpoint of the leader's pool in chunks, while the leader keeps serving. After an
//! interruption the same checkpoint is offered again ([`super::offer`]), and the member resumes.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use cairn_host::backoff::Backoff;
use cairn_protocol::cluster::message::{
    SnapshotBegin, SnapshotChunk, SnapshotEnd, SnapshotId, SnapshotProgress, Vote,
};
use cairn_protocol::cluster::{Reply, Request};
use cairn_store::{Export, Head, StoreError, TransferError};
use cairn_transport::CallError;
use futures_util::future::join;
use openraft::type_config::TypeConfigExt;

use super::chunk_reader::read_chunk;
use super::offer::Offer;
use crate::network::Peer;
use crate::state_machine::{Applier, wait_for_engine};
use crate::types::TypeConfig;
use crate::{messages, runtime};

/// Timeout of one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends a pool to `peer` and returns the peer's resulting vote.
///
/// # Errors
/// The peer is unreachable or refuses, or the pool cannot be read.
pub async fn send(
    peer: &Peer,
    offer: &Offer,
    group: Weak<dyn Applier>,
    vote: Vote,
) -> Result<Vote, CallError> {
    let (to, head) = (peer.to(), offer.head());
    let sending = offer.begin(to);
    let broken = |why: String| CallError::Unreachable { to, why };
    let encoded = head.encode();
    let id = id_of(&encoded, head);
    let begin = SnapshotBegin {
        id,
        vote,
        last: None,
        membership_at: None,
        reserve_bytes: offer.export().space_bytes(),
        head: Bytes::from(encoded),
    };
    let mut progress = ask(peer, Request::SnapshotBegin(begin)).await?;
    let (from, chunks) = (progress.next_chunk, head.chunks());
    sending.record_progress(from);
    tracing::info!("sending a snapshot to node {to}, from chunk {from} of {chunks}");
    let read = async |chunk| {
        if let Some(group) = group.upgrade() {
            wait_for_engine(&*group).await;
        }
        if offer.is_withdrawn() {
            let why = "this snapshot is no longer available".to_owned();
            return (Err(broken(why)), runtime::current().now());
        }
        let start = runtime::current().now();
        let payload = read_payload(offer.export(), &group, chunk).map_err(|why| {
            offer.withdraw();
            broken(why)
        });
        // Leave half of this thread's time to clients. Waiting for the peer usually does.
        let now = runtime::current().now();
        (payload, now + (now - start))
    };
    let mut ahead = None;
    while progress.next_chunk < head.chunks() {
        if messages::from_vote(progress.vote) > messages::from_vote(vote) {
            return Ok(progress.vote);
        }
        let chunk = progress.next_chunk;
        let (payload, rested_at) = match ahead.take() {
            Some((number, read)) if number == chunk => read,
            _ => read(chunk).await,
        };
        let (payload, now) = (payload?, runtime::current().now());
        if now < rested_at {
            TypeConfig::sleep(rested_at - now).await;
        }
        let piece = SnapshotChunk { id, vote, chunk, records: 1, payload };
        let following = async {
            if chunk + 1 < chunks { Some((chunk + 1, read(chunk + 1).await)) } else { None }
        };
        let next;
        (next, ahead) = join(ask(peer, Request::SnapshotChunk(piece)), following).await;
        let next = next?;
        if next.next_chunk <= chunk {
            return Err(broken(format!(
                "the snapshot transfer to node {to} is stalled at chunk {chunk}"
            )));
        }
        progress = next;
        sending.record_progress(progress.next_chunk);
    }
    let end = SnapshotEnd { id, vote, chunks: head.chunks() };
    let (mut was_silent, mut steps, mut backoff) = (false, chunks, Backoff::slow());
    loop {
        match ask(peer, Request::SnapshotEnd(end)).await {
            Ok(progress) if progress.installed => {
                sending.arrived();
                return Ok(progress.vote);
            }
            // The peer is still installing. That has no time limit, so count each reply as
            // progress.
            Ok(_) => {
                steps += 1;
                sending.record_progress(steps);
                was_silent = false;
            }
            // Tolerate one timeout: the peer answers the first request only when the installation
            // is complete, but answers a repeated request immediately.
            Err(CallError::Timeout { .. }) if !was_silent => was_silent = true,
            Err(error) => return Err(error),
        }
        TypeConfig::sleep(backoff.next_delay()).await;
    }
}

/// Returns an id that is unique to a pool and checkpoint.
fn id_of(encoded: &[u8], head: &Head) -> SnapshotId {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&head.epoch().0.to_le_bytes());
    // The description ends with its checksum.
    let tail = &encoded[encoded.len().saturating_sub(4)..];
    id[8..8 + tail.len()].copy_from_slice(tail);
    id[12..].copy_from_slice(&(head.applied().1.0 as u32).to_le_bytes());
    SnapshotId(id)
}

/// Reads a chunk. Corruption is also reported to the replica, since a retry would fail too.
fn read_payload(export: &Export, group: &Weak<dyn Applier>, number: u64) -> Result<Bytes, String> {
    let group = group.upgrade().ok_or("the Raft group is gone")?;
    let chunk = read_chunk(export, &*group, number);
    if let Err(TransferError::Store(damage @ StoreError::Corrupt(_))) = &chunk {
        group.cannot_send(damage);
    }
    let chunk = chunk.map_err(|error| error.to_string())?;
    chunk.map(Bytes::from).ok_or_else(|| format!("there is no chunk {number}"))
}

async fn ask(peer: &Peer, request: Request) -> Result<SnapshotProgress, CallError> {
    match peer.ask(request, CHUNK_TIMEOUT).await? {
        Reply::SnapshotBegin(progress)
        | Reply::SnapshotChunk(progress)
        | Reply::SnapshotEnd(progress) => Ok(progress),
        other => {
            let why = format!("{:?} came back", other.kind());
            Err(CallError::BadReply { to: peer.to(), why })
        }
    }
}
