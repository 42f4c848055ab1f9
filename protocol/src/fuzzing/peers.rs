//! The fuzz target and sample generator for node-to-node payloads.

use bytes::Bytes;

use super::Rng;
use crate::artifact::{Artifact, ArtifactId};
use crate::cluster::artifacts::{Answer, Need, Needs, Question};
use crate::cluster::deliveries::{Found, LineId, Page, PlaceInLine};
use crate::cluster::forward::Ask;
use crate::cluster::message::{Forward, ForwardKind, Forwarded};
use crate::cluster::{feed, pubsub, several};
use crate::ids::{LogIndex, ShardId};

/// Feeds the input to every decoder. Any value that decodes must round-trip.
pub fn payloads(data: &[u8]) {
    let [first, second, rest @ ..] = data else { return };
    let bytes = Bytes::copy_from_slice(rest);
    let flags = 1 << (first % 32) | 1 << (second % 32);
    let ask = Ask::from(forward(flags, (first / 128).into(), bytes.clone()));
    assert_eq!(Ask::from(Forward::from(ask.clone())), ask);
    comes_back(&bytes, |it| several::decode_commands(&it), several::encode_commands);
    comes_back(&bytes, |it| several::decode_outcomes(&it), |it| several::encode_outcomes(&it));
    comes_back(&bytes, PlaceInLine::decode, |it| it.encode());
    comes_back(&bytes, Page::decode, |it| it.encode());
    comes_back(&bytes, |it| Question::decode(&it), |it| it.encode());
    comes_back(&bytes, |it| Answer::decode((first % 6).into(), it), |it| it.encode().1);
    if let Some(page) = feed::Page::decode(rest) {
        let mut again = feed::encode_head(page.since, page.upto).to_vec();
        page.items.iter().for_each(|item| item.encode(&mut again));
        assert_eq!(feed::Page::decode(&again), Some(page));
    }
    assert_eq!(published(rest, 1), published(rest, usize::MAX), "byte by byte");
}

fn forward(flags: u32, count: u32, payload: Bytes) -> Forward {
    Forward { kind: ForwardKind::Write, session: 3, sequence: 0, resp: 2, flags, count, payload }
}

fn comes_back<T: Clone + PartialEq + std::fmt::Debug>(
    bytes: &Bytes,
    decode: impl Fn(Bytes) -> Option<T>,
    encode: impl Fn(T) -> Bytes,
) {
    if let Some(value) = decode(bytes.clone()) {
        assert_eq!(decode(encode(value.clone())), Some(value));
    }
}

fn published(bytes: &[u8], piece_bytes: usize) -> Result<Vec<pubsub::Item>, pubsub::Malformed> {
    let (mut items, mut found) = (pubsub::Items::default(), Vec::new());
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
            let Ask::Commands(commands) = forward(0, 1, bytes).into() else {
                unreachable!("a message without flags holds commands");
            };
            several::encode_commands(vec![commands; count])
        }
        1 => {
            let done = Forwarded::Done { count: 1, flags: 0, payload: bytes };
            several::encode_outcomes(&vec![Ok(done); count])
        }
        2 => {
            let deliveries = vec![(number, Found::Reply(bytes)); count];
            Page { line: LineId::default(), leader: None, since, upto, deliveries }.encode()
        }
        3 => Question::ReadChecked(artifact, number).encode(),
        4 => {
            let artifacts = vec![Need { artifact, has_key: true, is_held: false }; count];
            Answer::Needs(Needs { shards: vec![ShardId(2); count], artifacts }).encode().1
        }
        5 => {
            let (mut page, what) = (feed::encode_head(since, upto).to_vec(), feed::What::Event(1));
            feed::Item { what, class: 1, index: upto, name: b"set", rest: &bytes }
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
