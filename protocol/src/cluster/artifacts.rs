//! Artifact requests, which any member serves, and their replies.
//!
//! Both are sent as the payload of a [`Forward`](super::message::Forward) with the flag
//! [`ARTIFACTS`](super::forward::ARTIFACTS). A request starts with its kind. Integers are
//! little-endian.

use bytes::Bytes;

use crate::artifact::{Artifact, ArtifactId};
use crate::ids::ShardId;

/// Maximum number of artifact bytes in one reply.
pub const PIECE_BYTES: u64 = 1 << 20;

/// An artifact request to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// Store this artifact, fetching it from the sender if needed. Replies with [`Answer::Held`],
    /// [`Answer::UnderWay`] or [`Answer::Failed`].
    Fetch(Artifact),
    /// Send the chunk at this offset. Replies with [`Answer::Piece`] or [`Answer::Failed`].
    Read(ArtifactId, u64),
    /// Like a read, but first verifies the chunk against this descriptor. Older builds treat it as
    /// [`Question::Read`].
    ReadChecked(Artifact, u64),
    /// List the artifacts that the node needs. Replies with [`Answer::Needs`].
    Needs {
        /// Each replica first catches up with all acknowledged writes of its shard.
        is_proven: bool,
    },
}

/// An artifact that a node needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Need {
    /// The artifact.
    pub artifact: Artifact,
    /// A key in one of the node's pools references it. Otherwise it is still being sealed, or a
    /// backup needs it.
    pub has_key: bool,
    /// The node stores its contents.
    pub is_held: bool,
}

/// All artifacts that a node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needs {
    /// The shards for which the list is complete.
    pub shards: Vec<ShardId>,
    /// The artifacts.
    pub artifacts: Vec<Need>,
}

/// The reply to a [`Question`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The node has stored the artifact.
    Held,
    /// The node is fetching it.
    UnderWay,
    /// The request failed, for this reason.
    Failed(String),
    /// A chunk of the artifact.
    Piece(Bytes),
    /// The artifacts that the node needs.
    Needs(Needs),
}

impl Question {
    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            Question::Fetch(artifact) => [&[1][..], &artifact.encode()].concat(),
            Question::Read(id, offset) => [&[2][..], &id.0, &offset.to_le_bytes()].concat(),
            Question::ReadChecked(artifact, offset) => {
                [&Question::Read(artifact.id, *offset).encode()[..], &artifact.encode()].concat()
            }
            Question::Needs { is_proven } => vec![3, u8::from(*is_proven)],
        }
        .into()
    }

    /// Decodes a request. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Question> {
        match bytes.split_first()? {
            (1, rest) => Artifact::decode(rest).map(Question::Fetch),
            (2, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                let (offset, description) = rest.split_first_chunk()?;
                let offset = u64::from_le_bytes(*offset);
                match description {
                    [] => Some(Question::Read(ArtifactId(*id), offset)),
                    _ => Artifact::decode(description).map(|it| Question::ReadChecked(it, offset)),
                }
            }
            (3, [is_proven]) => Some(Question::Needs { is_proven: *is_proven != 0 }),
            _ => None,
        }
    }
}

impl Answer {
    /// Encodes the reply as its kind, which is sent in the `count` field, and its payload.
    #[must_use]
    pub fn encode(self) -> (u32, Bytes) {
        match self {
            Answer::Held => (1, Bytes::new()),
            Answer::UnderWay => (2, Bytes::new()),
            Answer::Failed(why) => (3, why.into()),
            Answer::Piece(bytes) => (4, bytes),
            Answer::Needs(Needs { shards, artifacts }) => {
                let mut bytes = (shards.len() as u32).to_le_bytes().to_vec();
                bytes.extend(shards.iter().flat_map(|shard| shard.0.to_le_bytes()));
                for Need { artifact, has_key, is_held } in artifacts {
                    bytes.extend(artifact.encode());
                    bytes.push(u8::from(has_key) | u8::from(is_held) << 1);
                }
                (5, bytes.into())
            }
        }
    }

    /// Decodes a reply. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(kind: u32, bytes: Bytes) -> Option<Answer> {
        match kind {
            1 => Some(Answer::Held),
            2 => Some(Answer::UnderWay),
            3 => Some(Answer::Failed(String::from_utf8_lossy(&bytes).into_owned())),
            4 => Some(Answer::Piece(bytes)),
            5 => decode_needs(&bytes).map(Answer::Needs),
            _ => None,
        }
    }
}

fn decode_needs(bytes: &[u8]) -> Option<Needs> {
    let (count, rest) = bytes.split_first_chunk()?;
    let (shards, rest) =
        rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(4)?)?;
    let shards = shards.as_chunks().0.iter().map(|id| ShardId(u32::from_le_bytes(*id))).collect();
    let (needs, []) = rest.as_chunks::<{ Artifact::BYTES + 1 }>() else { return None };
    let need = |bytes: &[u8; Artifact::BYTES + 1]| {
        let (artifact, bits) = (Artifact::decode(bytes)?, bytes[Artifact::BYTES]);
        Some(Need { artifact, has_key: bits & 1 != 0, is_held: bits & 2 != 0 })
    };
    Some(Needs { shards, artifacts: needs.iter().map(need).collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARTIFACT: Artifact = Artifact { id: ArtifactId([9; 16]), len_bytes: 5, crc32: 6 };

    #[test]
    fn questions_come_back_and_short_ones_make_no_sense() {
        let needs = Question::Needs { is_proven: true };
        for question in [Question::Fetch(ARTIFACT), Question::Read(ARTIFACT.id, 7), needs] {
            let bytes = question.encode();
            assert_eq!(Question::decode(&bytes), Some(question));
            assert!((0..bytes.len()).all(|len| Question::decode(&bytes[..len]).is_none()));
        }
    }

    #[test]
    fn a_checked_read_begins_as_the_read_that_older_builds_know() {
        let (checked, plain) = (Question::ReadChecked(ARTIFACT, 7), Question::Read(ARTIFACT.id, 7));
        let bytes = checked.encode();
        assert!(bytes.starts_with(&plain.encode()));
        assert_eq!(Question::decode(&bytes), Some(checked));
        assert_eq!(Question::decode(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn answers_come_back_and_a_cut_list_is_no_list() {
        let need = |has_key, is_held| Need { artifact: ARTIFACT, has_key, is_held };
        let artifacts = vec![need(true, false), need(false, true)];
        let needs = Answer::Needs(Needs { shards: vec![ShardId(0), ShardId(4)], artifacts });
        let (failed, piece) = (Answer::Failed("why".into()), Answer::Piece("bytes".into()));
        for answer in [Answer::Held, Answer::UnderWay, failed, piece, needs.clone()] {
            let (kind, bytes) = answer.clone().encode();
            assert_eq!(Answer::decode(kind, bytes), Some(answer));
        }
        let (kind, bytes) = needs.encode();
        assert_eq!(Answer::decode(kind, bytes.slice(..bytes.len() - 1)), None);
        assert_eq!(Answer::decode(kind, vec![0xff; 8].into()), None);
    }
}
