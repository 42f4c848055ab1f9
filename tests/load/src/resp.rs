//! Encodes commands and finds the ends of replies, without copying them.

use std::io::{Error, Result};

/// Appends a command.
pub fn encode(out: &mut Vec<u8>, words: &[String]) {
    out.extend(format!("*{}\r\n", words.len()).bytes());
    for word in words {
        out.extend(format!("${}\r\n{word}\r\n", word.len()).bytes());
    }
}

/// The extent of a complete reply.
#[derive(Debug, PartialEq)]
pub struct Frame {
    pub len_bytes: usize,
    /// Whether it is or contains an error or a null.
    pub is_failure: bool,
}

/// Returns the first reply in `input`, or `None` if that is incomplete.
pub fn scan(input: &[u8]) -> Result<Option<Frame>> {
    let (mut at, mut missing, mut is_failure) = (0, 1, false);
    while missing > 0 {
        let rest = input.get(at..).unwrap_or_default();
        let Some(end) = rest.iter().position(|byte| *byte == b'\n') else { return Ok(None) };
        let invalid = || Error::other(format!("invalid reply {}", rest[..end].escape_ascii()));
        let length = |text| str::from_utf8(text).ok().and_then(|it| it.parse::<usize>().ok());
        at += end + 1;
        missing -= 1;
        match &rest[..end] {
            [b'-', ..] | b"$-1\r" | b"*-1\r" => is_failure = true,
            [b'+' | b':', ..] => {}
            [b'$', text @ .., b'\r'] => at += length(text).ok_or_else(invalid)? + 2,
            [b'*', text @ .., b'\r'] => missing += length(text).ok_or_else(invalid)?,
            _ => return Err(invalid()),
        }
    }
    Ok((at <= input.len()).then_some(Frame { len_bytes: at, is_failure }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_complete_with_its_last_byte() {
        for (reply, is_failure) in [
            ("+OK\r\n", false),
            ("$-1\r\n", true),
            ("*2\r\n$3\r\n-\r\n\r\n*1\r\n:-1\r\n", false),
            ("*2\r\n:1\r\n-ERR no\r\n", true),
        ] {
            let (len_bytes, input) = (reply.len(), format!("{reply}+next\r\n").into_bytes());
            assert!((0..len_bytes).all(|len| scan(&input[..len]).unwrap().is_none()), "{reply}");
            assert_eq!(scan(&input).unwrap(), Some(Frame { len_bytes, is_failure }));
        }
        assert!(scan(b"HTTP/1.1 400\r\n").is_err());
    }
}
