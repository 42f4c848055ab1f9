//! The header of every node-to-node message. It can be validated before the body is read: it has
//! its own checksum, and its lengths must be within limits.
//!
//! ```text
//! bytes       field
//!  0      4   magic "CRNP"
//!  4      2   protocol version
//!  6      1   message kind; bit 7 set in replies
//!  7      1   reserved
//!  8      8   feature bits that the receiver must support
//! 16     16   cluster id; zeros: no cluster yet
//! 32      8   from: node id
//! 40      8   to: node id; zero: any node
//! 48      8   request id, echoed in the reply
//! 56      4   shard; all ones: none
//! 60      4   head_len
//! 64      4   payload_len
//! 68      4   crc32 of head and payload
//! 72     12   reserved
//! 84      4   crc32 of bytes 0..84
//! 88
//! ```
//! Little-endian; nonzero reserved bytes are rejected. The magic and the version field never change
//! position, so any two builds can identify each other's version.

use std::fmt;

pub use super::kinds::Kind;
use crate::ids::{ClusterId, NodeId, ShardId};

/// The first bytes of every message.
pub const MAGIC: [u8; 4] = *b"CRNP";
/// This build's protocol version.
pub const VERSION: u16 = 1;
/// The feature bits of this build's Hello.
pub const FEATURES: u16 = READ_BY_RELEASE_0_1 | ENGINE_5 | ENGINE_6;
/// Features that every supported peer has. Release 0.1.0 uses them only if they are advertised.
const READ_BY_RELEASE_0_1: u16 = 1 | 2 | 16 | 32 | 64 | 128 | 1024;
/// The engine can apply entries of version 5. Tells fb6c0cc3 from earlier builds of 0.1.0.
pub const ENGINE_5: u16 = 2048;
/// The engine can apply entries of version 6. A leader proposes none until every member advertises
/// this.
pub const ENGINE_6: u16 = 8192;
/// Not a capability, and so not in [`FEATURES`]: the node runs with `--prefer-follower`.
pub const PREFERS_FOLLOWER: u16 = 4096;
/// Size of an envelope.
pub const BYTES: usize = 88;
/// Maximum head size: enough for a heartbeat of 10,000 groups or an append of 40,000 entries.
pub const HEAD_BYTES_MAX: usize = 1 << 20;
/// Maximum payload size: the largest log record (8 MiB plus framing) fits with headroom.
pub const PAYLOAD_BYTES_MAX: usize = 16 << 20;

const REPLY: u8 = 0x80;
const HEADER_CRC_AT: usize = BYTES - 4;

const _: () = {
    assert!(BYTES == 4 + 2 + 1 + 1 + 8 + 16 + 8 + 8 + 8 + 4 + 4 + 4 + 4 + 12 + 4);
    assert!(BYTES.is_multiple_of(8));
    assert!(HEAD_BYTES_MAX < u32::MAX as usize);
    assert!(PAYLOAD_BYTES_MAX < u32::MAX as usize);
};

/// The header of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// The message type.
    pub kind: Kind,
    /// Whether the message is a reply rather than a request.
    pub is_reply: bool,
    /// Feature bits that the receiver must support.
    pub features: u64,
    /// The sender's cluster.
    pub cluster: ClusterId,
    /// The sender.
    pub from: NodeId,
    /// The recipient; 0 for any node.
    pub to: NodeId,
    /// Chosen by the requester and echoed in the reply.
    pub request_id: u64,
    /// The shard that the message concerns, or [`ShardId::NONE`].
    pub shard: ShardId,
    /// Head size in bytes.
    pub head_len: u32,
    /// Payload size in bytes.
    pub payload_len: u32,
    /// Checksum of head and payload.
    pub body_crc: u32,
}

/// An invalid, unsupported or misaddressed envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EnvelopeError {
    /// The input is shorter than an envelope.
    Short {
        /// The input's length.
        found: usize,
    },
    /// The sender is not a Cairn node.
    Magic {
        /// The bytes found instead of the magic number.
        found: [u8; 4],
    },
    /// A different protocol version.
    Version {
        /// The sender's version.
        found: u16,
    },
    /// The header was corrupted in transit.
    HeaderCrc,
    /// The message requires features that this build does not support.
    Features {
        /// The unsupported feature bits.
        unknown: u64,
    },
    /// The message kind is unknown to this build.
    Kind {
        /// The number of the unknown kind.
        number: u8,
    },
    /// Reserved bytes are set.
    Reserved,
    /// The head exceeds its size limit.
    HeadLen {
        /// The declared size.
        claimed: u32,
    },
    /// The payload exceeds its size limit.
    PayloadLen {
        /// The declared size.
        claimed: u32,
    },
    /// The head or payload was corrupted in transit.
    BodyCrc,
    /// The sender belongs to another cluster.
    Cluster {
        /// The sender's cluster.
        found: ClusterId,
        /// This node's cluster.
        wanted: ClusterId,
    },
    /// The sender's id does not match its certificate.
    From {
        /// The id in the envelope.
        found: NodeId,
        /// The id in the certificate.
        wanted: NodeId,
    },
    /// The message is addressed to another node.
    To {
        /// The intended recipient.
        found: NodeId,
        /// This node's id.
        wanted: NodeId,
    },
}

impl fmt::Display for EnvelopeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Short { found } => {
                write!(f, "message header has {found} bytes, expected {BYTES}")
            }
            Self::Magic { found } => {
                write!(f, "not a message of a cairn node: it starts with {found:02x?}")
            }
            Self::Version { found } => write!(
                f,
                "peer speaks version {found} of the node protocol, this node version {VERSION}: \
                 upgrade the older of the two"
            ),
            Self::HeaderCrc => f.write_str("message header damaged on its way: checksum differs"),
            Self::Features { unknown } => write!(
                f,
                "message needs features {unknown:#x}, this node knows {FEATURES:#x}: upgrade it"
            ),
            Self::Kind { number } => write!(
                f,
                "message of kind {number}, unknown to version {VERSION} of the node protocol"
            ),
            Self::Reserved => f.write_str("message header uses bytes this node does not know"),
            Self::HeadLen { claimed } => {
                write!(f, "message claims a head of {claimed} bytes, limit {HEAD_BYTES_MAX}")
            }
            Self::PayloadLen { claimed } => {
                write!(f, "message claims a payload of {claimed} bytes, limit {PAYLOAD_BYTES_MAX}")
            }
            Self::BodyCrc => f.write_str("message damaged on its way: checksum differs"),
            Self::Cluster { found, wanted } => write!(
                f,
                "message from cluster {found}, this node belongs to {wanted}: check --join and \
                 the secret of the sender"
            ),
            Self::From { found, wanted } => {
                write!(f, "message claims to be from node {found}, its certificate names {wanted}")
            }
            Self::To { found, wanted } => write!(
                f,
                "message for node {found} reached node {wanted}: an address is out of date"
            ),
        }
    }
}

impl std::error::Error for EnvelopeError {}

impl Envelope {
    /// Encodes the envelope.
    #[must_use]
    pub fn encode(&self) -> [u8; BYTES] {
        let mut bytes = [0; BYTES];
        let mut put = |at: usize, field: &[u8]| bytes[at..at + field.len()].copy_from_slice(field);
        put(0, &MAGIC);
        put(4, &VERSION.to_le_bytes());
        put(6, &[self.kind as u8 | if self.is_reply { REPLY } else { 0 }]);
        put(8, &self.features.to_le_bytes());
        put(16, &self.cluster.0);
        put(32, &self.from.0.to_le_bytes());
        put(40, &self.to.0.to_le_bytes());
        put(48, &self.request_id.to_le_bytes());
        put(56, &self.shard.0.to_le_bytes());
        put(60, &self.head_len.to_le_bytes());
        put(64, &self.payload_len.to_le_bytes());
        put(68, &self.body_crc.to_le_bytes());
        let crc = crc32fast::hash(&bytes[..HEADER_CRC_AT]);
        bytes[HEADER_CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Decodes the output of [`Envelope::encode`], ignoring trailing bytes.
    ///
    /// # Errors
    /// The check that failed. The version is checked before the checksum, since another version may
    /// have a different layout.
    pub fn decode(bytes: &[u8]) -> Result<Envelope, EnvelopeError> {
        let short = EnvelopeError::Short { found: bytes.len() };
        let bytes: &[u8; BYTES] = bytes.first_chunk().ok_or(short)?;
        check_frame(bytes)?;
        let number = bytes[6] & !REPLY;
        let envelope = Envelope {
            kind: Kind::from_number(number).ok_or(EnvelopeError::Kind { number })?,
            is_reply: bytes[6] & REPLY != 0,
            features: u64_at(bytes, 8),
            cluster: ClusterId(array_at(bytes, 16)),
            from: NodeId(u64_at(bytes, 32)),
            to: NodeId(u64_at(bytes, 40)),
            request_id: u64_at(bytes, 48),
            shard: ShardId(u32_at(bytes, 56)),
            head_len: u32_at(bytes, 60),
            payload_len: u32_at(bytes, 64),
            body_crc: u32_at(bytes, 68),
        };
        envelope.check_lengths()?;
        Ok(envelope)
    }

    fn check_lengths(&self) -> Result<(), EnvelopeError> {
        if self.head_len as usize > HEAD_BYTES_MAX {
            return Err(EnvelopeError::HeadLen { claimed: self.head_len });
        }
        if self.payload_len as usize > PAYLOAD_BYTES_MAX {
            return Err(EnvelopeError::PayloadLen { claimed: self.payload_len });
        }
        Ok(())
    }

    /// Returns the size of the head and payload, in bytes.
    #[must_use]
    pub fn body_len(&self) -> usize {
        self.head_len as usize + self.payload_len as usize
    }

    /// Validates the addressing. `cluster` and `me` identify the receiver, and `from` is the
    /// connection's authenticated peer. A node without a cluster may exchange only bootstrap
    /// messages. A rejection may come from any cluster, or a node could never learn that it
    /// contacted the wrong one.
    ///
    /// # Errors
    /// [`EnvelopeError::Cluster`], [`EnvelopeError::From`], [`EnvelopeError::To`].
    pub fn check_addressing(
        &self,
        cluster: ClusterId,
        from: NodeId,
        me: NodeId,
    ) -> Result<(), EnvelopeError> {
        let is_cluster_unknown = self.cluster.is_none() || cluster.is_none();
        let introduces =
            matches!(self.kind, Kind::Hello | Kind::Introduce | Kind::Found | Kind::Join);
        let may_differ = is_cluster_unknown && introduces || self.kind == Kind::Refused;
        if self.cluster != cluster && !may_differ {
            return Err(EnvelopeError::Cluster { found: self.cluster, wanted: cluster });
        }
        if self.from != from {
            return Err(EnvelopeError::From { found: self.from, wanted: from });
        }
        if self.to != me && self.to != NodeId(0) {
            return Err(EnvelopeError::To { found: self.to, wanted: me });
        }
        Ok(())
    }
}

/// Checks the magic, version, checksum, features and reserved bytes, before any other field is
/// used.
fn check_frame(bytes: &[u8; BYTES]) -> Result<(), EnvelopeError> {
    let magic = array_at(bytes, 0);
    if magic != MAGIC {
        return Err(EnvelopeError::Magic { found: magic });
    }
    let version = u16::from_le_bytes(array_at(bytes, 4));
    if version != VERSION {
        return Err(EnvelopeError::Version { found: version });
    }
    if u32_at(bytes, HEADER_CRC_AT) != crc32fast::hash(&bytes[..HEADER_CRC_AT]) {
        return Err(EnvelopeError::HeaderCrc);
    }
    let unknown = u64_at(bytes, 8) & !u64::from(FEATURES);
    if unknown != 0 {
        return Err(EnvelopeError::Features { unknown });
    }
    if bytes[7] != 0 || bytes[72..HEADER_CRC_AT].iter().any(|byte| *byte != 0) {
        return Err(EnvelopeError::Reserved);
    }
    Ok(())
}

/// Reads an `N`-byte field. `at` is a constant from the layout, so it is in bounds.
fn array_at<const N: usize>(bytes: &[u8; BYTES], at: usize) -> [u8; N] {
    let mut field = [0; N];
    field.copy_from_slice(&bytes[at..at + N]);
    field
}

fn u32_at(bytes: &[u8; BYTES], at: usize) -> u32 {
    u32::from_le_bytes(array_at(bytes, at))
}

fn u64_at(bytes: &[u8; BYTES], at: usize) -> u64 {
    u64::from_le_bytes(array_at(bytes, at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Envelope {
        Envelope {
            kind: Kind::Append,
            is_reply: true,
            features: 0,
            cluster: ClusterId([0xc1; 16]),
            from: NodeId(0x0102_0304_0506_0708),
            to: NodeId(9),
            request_id: 77,
            shard: ShardId(3),
            head_len: 21,
            payload_len: 1000,
            body_crc: 0xdead_beef,
        }
    }

    /// Decodes the sample after patching bytes and recomputing its checksum.
    fn changed(at: usize, with: &[u8]) -> Result<Envelope, EnvelopeError> {
        let mut bytes = sample().encode();
        bytes[at..at + with.len()].copy_from_slice(with);
        let crc = crc32fast::hash(&bytes[..HEADER_CRC_AT]);
        bytes[HEADER_CRC_AT..].copy_from_slice(&crc.to_le_bytes());
        Envelope::decode(&bytes)
    }

    #[test]
    fn round_trips_in_the_documented_layout() {
        let bytes = sample().encode();
        assert_eq!(Envelope::decode(&bytes), Ok(sample()));
        assert_eq!(&bytes[..8], b"CRNP\x01\x00\x86\x00");
        assert_eq!(bytes[32..40], [8, 7, 6, 5, 4, 3, 2, 1]);
        assert_eq!(
            bytes[48..72],
            *b"\x4d\0\0\0\0\0\0\0\x03\0\0\0\x15\0\0\0\xe8\x03\0\0\xef\xbe\xad\xde"
        );
    }

    #[test]
    fn every_kind_reads_back_as_request_and_reply() {
        for (kind, is_reply) in Kind::ALL.iter().flat_map(|kind| [(*kind, false), (*kind, true)]) {
            let envelope = Envelope { kind, is_reply, ..sample() };
            assert_eq!(Envelope::decode(&envelope.encode()), Ok(envelope));
        }
    }

    #[test]
    fn every_flipped_bit_is_noticed() {
        for bit in 0..BYTES * 8 {
            let mut bytes = sample().encode();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert!(Envelope::decode(&bytes).is_err(), "bit {bit}");
        }
        for len in 0..BYTES {
            let cut = Envelope::decode(&sample().encode()[..len]);
            assert_eq!(cut, Err(EnvelopeError::Short { found: len }));
        }
    }

    #[test]
    fn errors_identify_the_invalid_field() {
        assert_eq!(changed(0, b"HTTP"), Err(EnvelopeError::Magic { found: *b"HTTP" }));
        assert_eq!(changed(4, &[2, 0]), Err(EnvelopeError::Version { found: 2 }));
        assert_eq!(changed(6, &[99]), Err(EnvelopeError::Kind { number: 99 }));
        assert_eq!(changed(7, &[1]), Err(EnvelopeError::Reserved));
        assert_eq!(changed(72, &[1]), Err(EnvelopeError::Reserved));
        assert_eq!(changed(83, &[1]), Err(EnvelopeError::Reserved));
        assert_eq!(changed(15, &[0x80]), Err(EnvelopeError::Features { unknown: 1 << 63 }));
        let over = |max: usize| u32::try_from(max + 1).expect("fits");
        let (head, payload) = (over(HEAD_BYTES_MAX), over(PAYLOAD_BYTES_MAX));
        assert_eq!(changed(60, &head.to_le_bytes()), Err(EnvelopeError::HeadLen { claimed: head }));
        assert_eq!(
            changed(64, &payload.to_le_bytes()),
            Err(EnvelopeError::PayloadLen { claimed: payload })
        );
        assert!(changed(60, &(head - 1).to_le_bytes()).is_ok());
        assert!(changed(64, &(payload - 1).to_le_bytes()).is_ok());
    }

    #[test]
    fn a_version_mismatch_is_reported_first_with_both_versions() {
        let mut bytes = sample().encode();
        bytes[4..6].copy_from_slice(&7u16.to_le_bytes());
        let error = Envelope::decode(&bytes).expect_err("newer");
        let text = error.to_string();
        assert!(text.contains("version 7") && text.contains("version 1"), "{text}");
    }

    #[test]
    fn cluster_sender_and_recipient_are_checked() {
        let (ours, me) = (ClusterId([0xc1; 16]), NodeId(9));
        let from = sample().from;
        assert_eq!(sample().check_addressing(ours, from, me), Ok(()));
        let wanted = ClusterId([2; 16]);
        let found = ours;
        let refused = Err(EnvelopeError::Cluster { found, wanted });
        assert_eq!(sample().check_addressing(wanted, from, me), refused);
        let hello = Envelope { kind: Kind::Hello, ..sample() };
        assert_eq!(hello.check_addressing(wanted, from, me), refused);
        assert_eq!(hello.check_addressing(ClusterId::NONE, from, me), Ok(()));
        let stranger = Envelope { cluster: ClusterId::NONE, ..hello };
        assert_eq!(stranger.check_addressing(ours, from, me), Ok(()));
        let refusal = Envelope { kind: Kind::Refused, ..sample() };
        assert_eq!(refusal.check_addressing(wanted, from, me), Ok(()));
        let append = Envelope { cluster: ClusterId::NONE, ..sample() };
        assert!(append.check_addressing(ours, from, me).is_err());
        assert!(matches!(
            sample().check_addressing(ours, NodeId(1), me),
            Err(EnvelopeError::From { wanted: NodeId(1), .. })
        ));
        assert!(matches!(
            sample().check_addressing(ours, from, NodeId(8)),
            Err(EnvelopeError::To { wanted: NodeId(8), .. })
        ));
        let to_anyone = Envelope { to: NodeId(0), ..sample() };
        assert_eq!(to_anyone.check_addressing(ours, from, NodeId(8)), Ok(()));
    }
}
