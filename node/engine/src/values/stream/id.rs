//! Stream entry IDs: a time in milliseconds and a sequence number.

use cairn_protocol::WireError;
use cairn_protocol::resp::Writer;

use super::varint::{ordered_len, push_ordered, take_ordered};

/// Maximum length of an ID in text form.
const TEXT_BYTES_MAX: usize = 127;

/// A stream entry ID.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct StreamId {
    pub(crate) ms: u64,
    pub(crate) seq: u64,
}

/// An ID argument of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum IdArg {
    /// An explicit ID.
    Id(StreamId),
    /// `ms-*`: the next sequence number for that time.
    Next(u64),
}

/// The error for a malformed ID.
pub(crate) const INVALID: WireError =
    WireError::Static("ERR Invalid stream ID specified as stream command argument");

impl StreamId {
    pub(crate) const MIN: StreamId = StreamId { ms: 0, seq: 0 };
    pub(crate) const MAX: StreamId = StreamId { ms: u64::MAX, seq: u64::MAX };

    /// Returns the next ID, or `None` on overflow.
    pub(crate) fn next(self) -> Option<StreamId> {
        match self.seq.checked_add(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId { ms: self.ms.checked_add(1)?, seq: 0 }),
        }
    }

    /// Returns the previous ID, or `None` on underflow.
    pub(crate) fn prev(self) -> Option<StreamId> {
        match self.seq.checked_sub(1) {
            Some(seq) => Some(StreamId { seq, ..self }),
            None => Some(StreamId { ms: self.ms.checked_sub(1)?, seq: u64::MAX }),
        }
    }

    /// Parses an ID. The sequence number defaults to `missing`.
    pub(crate) fn parse(text: &[u8], missing: u64) -> Result<StreamId, WireError> {
        match IdArg::parse(text, missing)? {
            IdArg::Id(id) => Ok(id),
            IdArg::Next(_) => Err(INVALID),
        }
    }

    /// Like [`parse`](Self::parse), but also accepts `-` and `+` for the minimum and maximum.
    pub(crate) fn parse_any(text: &[u8], missing: u64) -> Result<StreamId, WireError> {
        match text {
            b"-" => Ok(StreamId::MIN),
            b"+" => Ok(StreamId::MAX),
            id => StreamId::parse(id, missing),
        }
    }

    /// Writes the ID as a bulk string.
    pub(crate) fn reply(self, w: &mut Writer<'_>) {
        w.stream_id(self.ms, self.seq);
    }

    /// Appends an order-preserving encoding.
    pub(super) fn push_to(self, out: &mut Vec<u8>) {
        push_ordered(out, self.ms);
        push_ordered(out, self.seq);
    }

    /// Returns the number of bytes that [`push_to`](Self::push_to) appends.
    pub(super) fn encoded_len(self) -> usize {
        ordered_len(self.ms) + ordered_len(self.seq)
    }

    /// Decodes the output of [`push_to`](Self::push_to).
    pub(super) fn take_from(bytes: &mut &[u8]) -> Option<StreamId> {
        Some(StreamId { ms: take_ordered(bytes)?, seq: take_ordered(bytes)? })
    }
}

impl IdArg {
    /// Parses an ID whose sequence number may be `*`.
    pub(crate) fn parse(text: &[u8], missing: u64) -> Result<IdArg, WireError> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(INVALID);
        }
        // Redis treats the text as NUL-terminated.
        let text = text.split(|byte| *byte == 0).next().unwrap_or_default();
        let (ms, seq) = match memchr::memchr(b'-', text) {
            Some(at) => (&text[..at], Some(&text[at + 1..])),
            None => (text, None),
        };
        let ms = number(ms).ok_or(INVALID)?;
        match seq {
            Some(b"*") => Ok(IdArg::Next(ms)),
            Some(seq) => Ok(IdArg::Id(StreamId { ms, seq: number(seq).ok_or(INVALID)? })),
            None => Ok(IdArg::Id(StreamId { ms, seq: missing })),
        }
    }
}

/// Parses one part of an ID like `strtoull`, which allows leading whitespace and a sign.
fn number(text: &[u8]) -> Option<u64> {
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let begin = text.iter().position(|byte| !is_space(byte))?;
    let digits = match &text[begin..] {
        [b'+', digits @ ..] if !digits.is_empty() => digits,
        [b'-', zeros @ ..] if !zeros.is_empty() && zeros.iter().all(|digit| *digit == b'0') => {
            return Some(0);
        }
        digits => digits,
    };
    digits.iter().try_fold(0u64, |number, digit| {
        let digit = digit.checked_sub(b'0').filter(|digit| *digit < 10)?;
        number.checked_mul(10)?.checked_add(digit.into())
    })
}

/// A bound of an ID range: `-`, `+`, an ID, or `(` and an ID for an exclusive bound.
pub(crate) struct RangeEnd {
    pub(crate) id: StreamId,
    pub(crate) is_excluded: bool,
}

impl RangeEnd {
    /// Parses a bound. The sequence number defaults to `missing`.
    pub(crate) fn parse(text: &[u8], missing: u64) -> Result<RangeEnd, WireError> {
        match text {
            [b'(', id @ ..] if !id.is_empty() => {
                Ok(RangeEnd { id: StreamId::parse(id, missing)?, is_excluded: true })
            }
            id => Ok(RangeEnd { id: StreamId::parse_any(id, missing)?, is_excluded: false }),
        }
    }

    /// Returns the first included ID when this is the start of a range.
    pub(crate) fn first(self) -> Result<StreamId, WireError> {
        const REFUSAL: WireError = WireError::Static("ERR invalid start ID for the interval");
        if self.is_excluded { self.id.next().ok_or(REFUSAL) } else { Ok(self.id) }
    }

    /// Returns the last included ID when this is the end of a range.
    pub(crate) fn last(self) -> Result<StreamId, WireError> {
        const REFUSAL: WireError = WireError::Static("ERR invalid end ID for the interval");
        if self.is_excluded { self.id.prev().ok_or(REFUSAL) } else { Ok(self.id) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn id(ms: u64, seq: u64) -> StreamId {
        StreamId { ms, seq }
    }

    #[test]
    fn ids_are_read_as_redis_reads_them() {
        let rows: [(&[u8], Option<StreamId>); 16] = [
            (b"5-7", Some(id(5, 7))),
            (b"5", Some(id(5, 3))),
            (b"", None),
            (b"5-", None),
            (b"-5", None),
            (b"007-+1", Some(id(7, 1))),
            (b"5\0x", Some(id(5, 3))),
            (b"18446744073709551615-18446744073709551615", Some(StreamId::MAX)),
            (b"18446744073709551616-0", None),
            (b"5-18446744073709551616", None),
            (b"5-6-7", None),
            (b"\t5- 6", Some(id(5, 6))),
            (b"5 ", None),
            (b"+", None),
            (b"5-*", None),
            (&[b'0'; 128], None),
        ];
        for (text, wanted) in rows {
            assert_eq!(StreamId::parse(text, 3).ok(), wanted, "{}", text.escape_ascii());
        }
        assert_eq!(IdArg::parse(b"5-*", 0), Ok(IdArg::Next(5)));
    }

    #[test]
    fn encoding_preserves_order() {
        let parts = [0, 1, 255, 256, 1 << 40, u64::MAX - 1, u64::MAX];
        let ids: Vec<_> = parts.iter().flat_map(|&ms| parts.map(|seq| id(ms, seq))).collect();
        let bytes = |id: StreamId| {
            let mut out = Vec::new();
            id.push_to(&mut out);
            assert_eq!(StreamId::take_from(&mut &out[..]), Some(id));
            out
        };
        assert!(ids.is_sorted());
        assert!(ids.windows(2).all(|pair| bytes(pair[0]) < bytes(pair[1])));
    }

    #[test]
    fn neighbours() {
        assert_eq!(id(5, 7).next(), Some(id(5, 8)));
        assert_eq!(id(5, u64::MAX).next(), Some(id(6, 0)));
        assert_eq!(id(6, 0).prev(), Some(id(5, u64::MAX)));
        assert_eq!((StreamId::MAX.next(), StreamId::MIN.prev()), (None, None));
    }
}
