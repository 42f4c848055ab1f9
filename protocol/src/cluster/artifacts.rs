//! Artifact requests, which any member serves, and their replies.
//!
//! Both are sent as the payload of a [`Forward`](super::message::Forward) with the flag
//! [`ARTIFACTS`](super::forward::ARTIFACTS). A request starts with its kind. Integers are
//! little-endian.

use bytes::Bytes;

use crate::artifact::{Artifact, ArtifactId};
use crate::ids::ShardId;

/// Maximum number of artifact bytes in one reply.
pub const TRANSFER_CHUNK_BYTES: u64 = 1 << 20;

/// An artifact request to another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArtifactRequest {
    /// Store this artifact, fetching it from the sender if needed. Replies with [`ArtifactReply::Stored`],
    /// [`ArtifactReply::InProgress`] or [`ArtifactReply::Failed`].
    Fetch(Artifact),
    /// Send the chunk at this offset. Replies with [`ArtifactReply::Chunk`] or [`ArtifactReply::Failed`].
    Read(ArtifactId, u64),
    /// Like a read, but first verifies the chunk against this descriptor.
    ReadChecked(Artifact, u64),
    /// List the artifacts that the node needs. Replies with [`ArtifactReply::Needs`].
    Needs {
        /// Whether each of the node's replicas must first apply all acknowledged writes of its
        /// shard.
        is_linearizable: bool,
    },
}

/// An artifact that a node needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NeededArtifact {
    /// The artifact's descriptor.
    pub artifact: Artifact,
    /// Whether a key in one of the node's pools references the artifact. If not, it is still being
    /// sealed or is needed by a backup.
    pub has_key: bool,
    /// The node stores its contents.
    pub is_held: bool,
}

/// All artifacts that a node needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NeededArtifacts {
    /// The shards for which the list is complete.
    pub shards: Vec<ShardId>,
    /// The needed artifacts.
    pub artifacts: Vec<NeededArtifact>,
}

/// The reply to a [`ArtifactRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ArtifactReply {
    /// The node has stored the artifact.
    Stored,
    /// The node is still fetching the artifact.
    InProgress,
    /// The request failed, for this reason.
    Failed(String),
    /// A chunk of the artifact.
    Chunk(Bytes),
    /// The artifacts that the node needs.
    Needs(NeededArtifacts),
}

impl ArtifactRequest {
    /// Encodes the request.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        match self {
            ArtifactRequest::Fetch(artifact) => [&[1][..], &artifact.encode()].concat(),
            ArtifactRequest::Read(id, offset) => [&[2][..], &id.0, &offset.to_le_bytes()].concat(),
            ArtifactRequest::ReadChecked(artifact, offset) => {
                [&ArtifactRequest::Read(artifact.id, *offset).encode()[..], &artifact.encode()]
                    .concat()
            }
            ArtifactRequest::Needs { is_linearizable } => vec![3, u8::from(*is_linearizable)],
        }
        .into()
    }

    /// Decodes a request. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<ArtifactRequest> {
        match bytes.split_first()? {
            (1, rest) => Artifact::decode(rest).map(ArtifactRequest::Fetch),
            (2, rest) => {
                let (id, rest) = rest.split_first_chunk()?;
                let (offset, description) = rest.split_first_chunk()?;
                let offset = u64::from_le_bytes(*offset);
                match description {
                    [] => Some(ArtifactRequest::Read(ArtifactId(*id), offset)),
                    _ => Artifact::decode(description)
                        .map(|it| ArtifactRequest::ReadChecked(it, offset)),
                }
            }
            (3, [is_linearizable]) => {
                Some(ArtifactRequest::Needs { is_linearizable: *is_linearizable != 0 })
            }
            _ => None,
        }
    }
}

impl ArtifactReply {
    /// Encodes the reply as its kind, which is sent in the `count` field, and its payload.
    #[must_use]
    pub fn encode(self) -> (u32, Bytes) {
        match self {
            ArtifactReply::Stored => (1, Bytes::new()),
            ArtifactReply::InProgress => (2, Bytes::new()),
            ArtifactReply::Failed(why) => (3, why.into()),
            ArtifactReply::Chunk(bytes) => (4, bytes),
            ArtifactReply::Needs(NeededArtifacts { shards, artifacts }) => {
                let mut bytes = (shards.len() as u32).to_le_bytes().to_vec();
                bytes.extend(shards.iter().flat_map(|shard| shard.0.to_le_bytes()));
                for NeededArtifact { artifact, has_key, is_held } in artifacts {
                    bytes.extend(artifact.encode());
                    bytes.push(u8::from(has_key) | u8::from(is_held) << 1);
                }
                (5, bytes.into())
            }
        }
    }

    /// Decodes a reply. Returns `None` if it is malformed.
    #[must_use]
    pub fn decode(kind: u32, bytes: Bytes) -> Option<ArtifactReply> {
        match kind {
            1 => Some(ArtifactReply::Stored),
            2 => Some(ArtifactReply::InProgress),
            3 => Some(ArtifactReply::Failed(String::from_utf8_lossy(&bytes).into_owned())),
            4 => Some(ArtifactReply::Chunk(bytes)),
            5 => decode_needs(&bytes).map(ArtifactReply::Needs),
            _ => None,
        }
    }
}

fn decode_needs(bytes: &[u8]) -> Option<NeededArtifacts> {
    let (count, rest) = bytes.split_first_chunk()?;
    let (shards, rest) =
        rest.split_at_checked((u32::from_le_bytes(*count) as usize).checked_mul(4)?)?;
    let shards = shards.as_chunks().0.iter().map(|id| ShardId(u32::from_le_bytes(*id))).collect();
    let (needs, []) = rest.as_chunks::<{ Artifact::BYTES + 1 }>() else { return None };
    let need = |bytes: &[u8; Artifact::BYTES + 1]| {
        let (artifact, bits) = (Artifact::decode(bytes)?, bytes[Artifact::BYTES]);
        Some(NeededArtifact { artifact, has_key: bits & 1 != 0, is_held: bits & 2 != 0 })
    };
    Some(NeededArtifacts { shards, artifacts: needs.iter().map(need).collect::<Option<_>>()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    const ARTIFACT: Artifact = Artifact { id: ArtifactId([9; 16]), len_bytes: 5, crc32: 6 };

    #[test]
    fn requests_round_trip_and_truncated_ones_are_rejected() {
        let needs = ArtifactRequest::Needs { is_linearizable: true };
        for request in
            [ArtifactRequest::Fetch(ARTIFACT), ArtifactRequest::Read(ARTIFACT.id, 7), needs]
        {
            let bytes = request.encode();
            assert_eq!(ArtifactRequest::decode(&bytes), Some(request));
            assert!((0..bytes.len()).all(|len| ArtifactRequest::decode(&bytes[..len]).is_none()));
        }
    }

    #[test]
    fn a_checked_read_is_backward_compatible() {
        let (checked, plain) =
            (ArtifactRequest::ReadChecked(ARTIFACT, 7), ArtifactRequest::Read(ARTIFACT.id, 7));
        let bytes = checked.encode();
        assert!(bytes.starts_with(&plain.encode()));
        assert_eq!(ArtifactRequest::decode(&bytes), Some(checked));
        assert_eq!(ArtifactRequest::decode(&bytes[..bytes.len() - 1]), None);
    }

    #[test]
    fn replies_round_trip_and_a_truncated_list_is_rejected() {
        let need = |has_key, is_held| NeededArtifact { artifact: ARTIFACT, has_key, is_held };
        let artifacts = vec![need(true, false), need(false, true)];
        let needs = ArtifactReply::Needs(NeededArtifacts {
            shards: vec![ShardId(0), ShardId(4)],
            artifacts,
        });
        let (failed, piece) =
            (ArtifactReply::Failed("why".into()), ArtifactReply::Chunk("bytes".into()));
        for answer in
            [ArtifactReply::Stored, ArtifactReply::InProgress, failed, piece, needs.clone()]
        {
            let (kind, bytes) = answer.clone().encode();
            assert_eq!(ArtifactReply::decode(kind, bytes), Some(answer));
        }
        let (kind, bytes) = needs.encode();
        assert_eq!(ArtifactReply::decode(kind, bytes.slice(..bytes.len() - 1)), None);
        assert_eq!(ArtifactReply::decode(kind, vec![0xff; 8].into()), None);
    }
}
