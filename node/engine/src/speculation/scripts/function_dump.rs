//! The FUNCTION DUMP payload: each library's code in RDB encoding, then the RDB version and a
//! checksum.

use crate::values::rdb::{LIBRARY, payload, read_string, write};

/// Why a payload cannot be restored.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum PayloadError {
    /// It is invalid, corrupt, or from a newer Redis.
    Footer,
    /// It contains something other than libraries.
    Content,
}

/// Encodes library sources as a payload.
pub(super) fn dump<'a>(libraries: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = Vec::new();
    for code in libraries {
        out.push(LIBRARY);
        write::push_string(&mut out, code);
    }
    payload::seal(out, payload::VERSION_MAX)
}

/// Decodes a payload into each library's source code.
pub(super) fn restore(payload: &[u8]) -> Result<Vec<Vec<u8>>, PayloadError> {
    let mut rest = payload::open(payload).ok_or(PayloadError::Footer)?;
    let (mut libraries, mut scratch) = (Vec::new(), Vec::new());
    while let Some((&kind, tail)) = rest.split_first() {
        if kind != LIBRARY {
            return Err(PayloadError::Content);
        }
        rest = tail;
        let code = read_string(&mut rest, &mut scratch).map_err(|_| PayloadError::Content)?;
        libraries.push(code.to_vec());
    }
    Ok(libraries)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dump_round_trips_and_detects_corruption() {
        let codes = [vec![b'a'; 10], vec![b'b'; 300], vec![b'c'; 70_000], Vec::new()];
        let payload = dump(codes.iter().map(Vec::as_slice));
        assert_eq!(restore(&payload).as_deref(), Ok(&codes[..]));
        for at in [0, 5, 100, payload.len() - 9, payload.len() - 1] {
            let mut damaged = payload.clone();
            damaged[at] ^= 1;
            assert_eq!(restore(&damaged), Err(PayloadError::Footer), "byte {at}");
        }
        assert_eq!(restore(b"abc"), Err(PayloadError::Footer));
        assert_eq!(restore(&dump(std::iter::empty())), Ok(Vec::new()));
    }

    #[test]
    fn restores_compressed_redis_7_dump() {
        // FUNCTION DUMP of redis-server 7.0.15.
        let payload = b"\xf5\xc3\x40\x54\x40\x59\x1f\x23!lua name=l\nredis.register_func\x09\
            tion(\"f\", \xe0\x00\x0d\x0ak,a) return \x06\x40\x31\x13call(\"get\",\"x\") end)\
            \x0a\x00\x3e\xc2\xcf\xd7\x20\x22\xf6\x81";
        let code = "#!lua name=l\nredis.register_function(\"f\", function(k,a) return \
                    redis.call(\"get\",\"x\") end)";
        assert_eq!(restore(payload), Ok(vec![code.into()]));
    }
}
