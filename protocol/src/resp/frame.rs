//! Finds the boundaries of concatenated replies without decoding them.

use crate::number::parse_i64;

/// Returns the length of the first reply in `bytes`, or `None` if it is incomplete or malformed.
#[must_use]
pub fn reply_end(bytes: &[u8]) -> Option<usize> {
    let (mut at, mut left) = (0, 1u64);
    while left > 0 {
        let line = &bytes.get(at..)?;
        let end = memchr::memchr(b'\n', line)?;
        let (kind, rest) = line[..end].split_first()?;
        at += end + 1;
        left -= 1;
        let count = || parse_i64(rest.strip_suffix(b"\r")?);
        match kind {
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => {}
            b'$' | b'=' | b'!' => {
                // A negative length means null.
                if let Ok(len) = usize::try_from(count()?) {
                    at = at.checked_add(len)?.checked_add(2)?;
                }
            }
            b'*' | b'~' | b'>' => {
                left = left.checked_add(u64::try_from(count()?).unwrap_or(0))?;
            }
            b'%' => {
                left = left.checked_add(u64::try_from(count()?).unwrap_or(0).checked_mul(2)?)?
            }
            // An attribute is followed by the reply that it describes.
            b'|' => {
                let pairs = u64::try_from(count()?).unwrap_or(0);
                left = left.checked_add(pairs.checked_mul(2)?)?.checked_add(1)?;
            }
            _ => return None,
        }
    }
    (at <= bytes.len()).then_some(at)
}

/// Returns an array reply's element count and encoded elements, or `None` for any other reply.
#[must_use]
pub fn elements(reply: &[u8]) -> Option<(u64, &[u8])> {
    let end = memchr::memchr(b'\n', reply)?;
    let count = parse_i64(reply[..end].strip_prefix(b"*")?.strip_suffix(b"\r")?)?;
    Some((u64::try_from(count).ok()?, &reply[end + 1..]))
}

/// Returns the content of a bulk reply, or `None` for any other reply.
#[must_use]
pub fn bulk(reply: &[u8]) -> Option<&[u8]> {
    let end = memchr::memchr(b'\n', reply)?;
    let len = parse_i64(reply[..end].strip_prefix(b"$")?.strip_suffix(b"\r")?)?;
    reply[end + 1..].get(..usize::try_from(len).ok()?)
}

/// Iterates over the codes of the errors among concatenated replies, including those in arrays.
pub fn error_codes(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        loop {
            if let Some((_, inner)) = elements(bytes) {
                bytes = inner;
                continue;
            }
            let (reply, rest) = bytes.split_at(reply_end(bytes)?);
            bytes = rest;
            if let Some(text) = reply.strip_prefix(b"-") {
                return text.split(u8::is_ascii_whitespace).next();
            }
        }
    })
}

/// Iterates over concatenated replies.
pub fn replies(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || bytes.split_off(..reply_end(bytes)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_end_where_the_next_begins() {
        let replies: [&[u8]; 12] = [
            b"+OK\r\n",
            b"-ERR no\r\n",
            b":-5\r\n",
            b"$-1\r\n",
            b"$0\r\n\r\n",
            b"$3\r\n\r\n\n\r\n",
            b"*-1\r\n",
            b"*0\r\n",
            b"*2\r\n*1\r\n:1\r\n$1\r\nx\r\n",
            b"%1\r\n+a\r\n~2\r\n#t\r\n_\r\n",
            b"|1\r\n+ttl\r\n:1\r\n+OK\r\n",
            b"=7\r\ntxt:abc\r\n",
        ];
        for reply in replies {
            let text = reply.escape_ascii();
            assert_eq!(reply_end(&[reply, b"+next\r\n"].concat()), Some(reply.len()), "{text}");
            for cut in 0..reply.len() {
                assert_eq!(reply_end(&reply[..cut]), None, "{text} cut at {cut}");
            }
        }
        for bad in [&b"?\r\n"[..], b"$x\r\n", b"$9223372036854775807\r\n", b"*x\r\n", b"\r\n"] {
            assert_eq!(reply_end(bad), None);
        }
        assert_eq!(elements(b"*2\r\n:1\r\n:2\r\n"), Some((2, &b":1\r\n:2\r\n"[..])));
        assert_eq!((elements(b"*-1\r\n"), elements(b":1\r\n")), (None, None));
    }
}
