//! The fuzz target and sample generator for node-to-node payloads.

use bytes::Bytes;

use super::Rng;
use crate::artifact::{Artifact, ArtifactId};
use crate::cluster::artifacts::{ArtifactReply, ArtifactRequest, NeededArtifact, NeededArtifacts};
use crate::cluster::deliveries::{DeliveryPage, DeliveryResult, QueuePosition, WaitQueueId};
use crate::cluster::forward::PeerRequest;
use crate::cluster::message::{Forward, ForwardKind, Forwarded};
use crate::cluster::{feed, multi_batch, pubsub};
use crate::ids::{LogIndex, ShardId};

/// Feeds the input to every decoder. Any value that decodes must round-trip.
pub fn payloads(data: &[u8]) {
    let [first, second, rest @ ..] = data else { return };
    let bytes = Bytes::copy_from_slice(rest);
    let flags = 1 << (first % 32) | 1 << (second % 32);
    let ask = PeerRequest::from(forward(flags, (first / 128).into(), bytes.clone()));
    assert_eq!(PeerRequest::from(Forward::from(ask.clone())), ask);
    assert_round_trip(&bytes, |it| multi_batch::decode_commands(&it), multi_batch::encode_commands);
    assert_round_trip(
        &bytes,
        |it| multi_batch::decode_outcomes(&it),
        |it| multi_batch::encode_outcomes(&it),
    );
    assert_round_trip(&bytes, QueuePosition::decode, |it| it.encode());
    assert_round_trip(&bytes, DeliveryPage::decode, |it| it.encode());
    assert_round_trip(&bytes, |it| ArtifactRequest::decode(&it), |it| it.encode());
    assert_round_trip(
        &bytes,
        |it| ArtifactReply::decode((first % 6).into(), it),
        |it| it.encode().1,
    );
    if let Some(page) = feed::FeedPage::decode(rest) {
        let mut again = feed::encode_head(page.since, page.upto).to_vec();
        page.items.iter().for_each(|item| item.encode(&mut again));
        assert_eq!(feed::FeedPage::decode(&again), Some(page));
    }
    assert_eq!(decode_pubsub(rest, 1), decode_pubsub(rest, usize::MAX), "byte by byte");
}

fn forward(flags: u32, count: u32, payload: Bytes) -> Forward {
    Forward { kind: ForwardKind::Write, session: 3, sequence: 0, resp: 2, flags, count, payload }
}

fn assert_round_trip<T: Clone + PartialEq + std::fmt::Debug>(
    bytes: &Bytes,
    decode: impl Fn(Bytes) -> Option<T>,
    encode: impl Fn(T) -> Bytes,
) {
    if let Some(value) = decode(bytes.clone()) {
        assert_eq!(decode(encode(value.clone())), Some(value));
    }
}

fn decode_pubsub(
    bytes: &[u8],
    piece_bytes: usize,
) -> Result<Vec<pubsub::PubSubItem>, pubsub::Malformed> {
    let (mut items, mut found) = (pubsub::PubSubDecoder::default(), Vec::new());
    for piece in bytes.chunks(piece_bytes) {
        items.push(piece);
        while let Some(item) = items.next_item()? {
            found.push(item);
        }
    }
    Ok(found)
}

/// Generates a valid payload of a random kind.
pub fn sample_payload(rng: &mut Rng) -> Vec<u8> {
    let (bytes, number, count) = (Bytes::from(rng.bytes(20)), rng.next_u64(), rng.below(4));
    let artifact = Artifact { id: ArtifactId([7; 16]), len_bytes: number, crc32: 9 };
    let (since, upto) = (LogIndex(1), LogIndex(number));
    let payload = match rng.below(7) {
        0 => {
            let PeerRequest::Commands(commands) = forward(0, 1, bytes).into() else {
                unreachable!("a message without flags holds commands");
            };
            multi_batch::encode_commands(vec![commands; count])
        }
        1 => {
            let done = Forwarded::Done { count: 1, flags: 0, payload: bytes };
            multi_batch::encode_outcomes(&vec![Ok(done); count])
        }
        2 => {
            let deliveries = vec![(number, DeliveryResult::Reply(bytes)); count];
            DeliveryPage { line: WaitQueueId::default(), leader: None, since, upto, deliveries }
                .encode()
        }
        3 => ArtifactRequest::ReadChecked(artifact, number).encode(),
        4 => {
            let artifacts = vec![NeededArtifact { artifact, has_key: true, is_held: false }; count];
            ArtifactReply::Needs(NeededArtifacts { shards: vec![ShardId(2); count], artifacts })
                .encode()
                .1
        }
        5 => {
            let (mut page, what) =
                (feed::encode_head(since, upto).to_vec(), feed::FeedItemKind::Event(1));
            feed::FeedItem { what, class: 1, index: upto, name: b"set", rest: &bytes }
                .encode(&mut page);
            page.into()
        }
        _ => {
            let tenant = (count > 1).then_some(number);
            let channel = pubsub::Channel { tenant, is_sharded: false, name: b"news" };
            pubsub::encode_message(channel, &bytes).repeat(count).into()
        }
    };
    payload.into()
}
