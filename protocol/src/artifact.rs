//! The descriptor of an artifact (a write-once file). Keys, operations, messages and backups refer
//! to the file by its descriptor; the contents are transferred separately.

use std::fmt;

/// Maximum length of an artifact's key, in bytes.
pub const KEY_BYTES_MAX: usize = 1024;

/// An artifact's random, cluster-wide id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct ArtifactId(pub [u8; 16]);

impl ArtifactId {
    /// Parses the 32 hex digits that [`Display`](fmt::Display) writes.
    #[must_use]
    pub fn parse(text: &str) -> Option<ArtifactId> {
        let id = ArtifactId(u128::from_str_radix(text, 16).ok()?.to_be_bytes());
        (id.to_string() == text).then_some(id)
    }

    /// Returns the id of the staging record that references the artifact until a key does.
    #[must_use]
    pub fn stage(&self) -> &[u8] {
        &self.0[..8]
    }
}

impl fmt::Display for ArtifactId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

/// An artifact's descriptor: enough to locate and verify it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Artifact {
    /// The artifact's id.
    pub id: ArtifactId,
    /// Size in bytes.
    pub len_bytes: u64,
    /// CRC-32 of the contents, as computed by zlib.
    pub crc32: u32,
}

impl Artifact {
    /// Size of an encoded descriptor: id, length and checksum, little-endian.
    pub const BYTES: usize = 28;

    /// Encodes the descriptor.
    #[must_use]
    pub fn encode(&self) -> [u8; Artifact::BYTES] {
        let mut bytes = [0; Artifact::BYTES];
        bytes[..16].copy_from_slice(&self.id.0);
        bytes[16..24].copy_from_slice(&self.len_bytes.to_le_bytes());
        bytes[24..].copy_from_slice(&self.crc32.to_le_bytes());
        bytes
    }

    /// Decodes the descriptor at the start of `bytes`. Returns `None` if they are too short.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Artifact> {
        let (id, rest) = bytes.split_first_chunk()?;
        let (len, rest) = rest.split_first_chunk()?;
        let (len_bytes, crc32) =
            (u64::from_le_bytes(*len), u32::from_le_bytes(*rest.first_chunk()?));
        Some(Artifact { id: ArtifactId(*id), len_bytes, crc32 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptor_encoding_is_stable() {
        let artifact = Artifact { id: ArtifactId([7; 16]), len_bytes: 0x0102, crc32: 0x0304 };
        let bytes = artifact.encode();
        assert_eq!(bytes[15..], [7, 2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0]);
        assert_eq!(Artifact::decode(&bytes), Some(artifact));
        assert_eq!(Artifact::decode(&bytes[1..]), None);
    }

    #[test]
    fn only_canonical_ids_parse() {
        let id = ArtifactId([0x0a; 16]);
        assert_eq!(ArtifactId::parse(&id.to_string()), Some(id));
        for other in [id.to_string().to_uppercase(), id.to_string()[1..].to_owned(), String::new()]
        {
            assert_eq!(ArtifactId::parse(&other), None, "{other}");
        }
    }
}
