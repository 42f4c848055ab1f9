//! The DUMP/RESTORE payload: an RDB type byte, the value and a footer.

use super::Crc64;

/// RDB version of Redis 7.0, which all later releases also read.
pub const VERSION: u16 = 10;
/// RDB version of Redis 7.2.
pub const VERSION_MAX: u16 = 11;
/// Size of the footer: version and checksum.
pub const FOOTER_BYTES: usize = 10;

/// Returns the payload without its footer, or `None` if it is truncated, corrupt or too new.
#[must_use]
pub fn open(payload: &[u8]) -> Option<&[u8]> {
    open_up_to(payload, VERSION_MAX)
}

/// Like [`open`], but accepts RDB versions up to `version_max`.
#[must_use]
pub fn open_up_to(payload: &[u8], version_max: u16) -> Option<&[u8]> {
    let (summed, sum) = payload.split_last_chunk::<8>()?;
    let (content, version) = summed.split_last_chunk::<2>()?;
    let is_whole = Crc64::of(summed) == u64::from_le_bytes(*sum);
    (u16::from_le_bytes(*version) <= version_max && is_whole).then_some(content)
}

/// Returns the payload footer. `sum` is the checksum of the preceding bytes.
#[must_use]
pub fn footer(mut sum: Crc64, version: u16) -> [u8; FOOTER_BYTES] {
    let mut footer = [0; FOOTER_BYTES];
    footer[..2].copy_from_slice(&version.to_le_bytes());
    sum.add(&footer[..2]);
    footer[2..].copy_from_slice(&sum.value().to_le_bytes());
    footer
}

/// Appends the footer to `content`.
#[must_use]
pub fn seal(mut content: Vec<u8>, version: u16) -> Vec<u8> {
    let mut sum = Crc64::default();
    sum.add(&content);
    content.extend_from_slice(&footer(sum, version));
    content
}
