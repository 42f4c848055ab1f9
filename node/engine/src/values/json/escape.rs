//! String escaping. Strings are stored in one canonical escaped form, so equal strings have equal
//! bytes.

use std::borrow::Cow;

/// Returns the number of bytes before the first quote, backslash or control character.
#[inline]
pub(super) fn plain_len(text: &[u8]) -> usize {
    const ONES: u64 = u64::MAX / 255;
    let below = |word: u64, bound: u8| word.wrapping_sub(ONES * u64::from(bound)) & !word;
    let mut at = 0;
    // SWAR, eight bytes at a time. A borrow can cause false positives only after the first match.
    while let Some(bytes) = text[at..].first_chunk() {
        let word = u64::from_le_bytes(*bytes);
        let equal = |byte: u8| below(word ^ (ONES * u64::from(byte)), 1);
        let found = (below(word, 0x20) | equal(b'"') | equal(b'\\')) & (ONES << 7);
        if found != 0 {
            return at + found.trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    let is_plain = |byte: &&u8| !matches!(**byte, ..0x20 | b'"' | b'\\');
    at + text[at..].iter().take_while(is_plain).count()
}

/// Appends a character, escaped if necessary.
pub(super) fn push_char(character: char, out: &mut Vec<u8>) {
    let digit = |value: u32| b"0123456789abcdef"[value as usize & 15];
    let letter = match character {
        '"' => b'"',
        '\\' => b'\\',
        '\u{8}' => b'b',
        '\u{c}' => b'f',
        '\n' => b'n',
        '\r' => b'r',
        '\t' => b't',
        ..' ' => {
            let code = u32::from(character);
            return out.extend_from_slice(&[
                b'\\',
                b'u',
                b'0',
                b'0',
                digit(code >> 4),
                digit(code),
            ]);
        }
        _ => return out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes()),
    };
    out.extend_from_slice(&[b'\\', letter]);
}

/// Appends escaped text, without quotes.
pub(crate) fn escape(mut text: &[u8], out: &mut Vec<u8>) {
    loop {
        let (plain, rest) = text.split_at(plain_len(text));
        out.extend_from_slice(plain);
        let Some((&byte, rest)) = rest.split_first() else { return };
        push_char(byte.into(), out);
        text = rest;
    }
}

/// Appends a step for the escaped member `name` to `path`. Returns the previous length.
pub(crate) fn push_step(path: &mut Vec<u8>, name: &[u8]) -> usize {
    let len = path.len();
    path.extend([&b"[\""[..], name, b"\"]"].into_iter().flatten());
    len
}

/// Decodes the escape sequence after a backslash. Returns the character and the bytes consumed.
pub(super) fn read_escape(text: &[u8]) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let mut digits = text.get(at..at + 4)?.iter();
        digits.try_fold(0, |sum, digit| Some(sum << 4 | char::from(*digit).to_digit(16)?))
    };
    let character = match *text.first()? {
        byte @ (b'"' | b'\\' | b'/') => byte.into(),
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        b'u' => {
            let first = unit(1)?;
            if !(0xd800..0xdc00).contains(&first) {
                return Some((char::from_u32(first)?, 5));
            }
            let second = unit(7).filter(|unit| (0xdc00..0xe000).contains(unit))?;
            let code = 0x10000 + ((first - 0xd800) << 10) + (second - 0xdc00);
            return (text[5..7] == *b"\\u").then_some((char::from_u32(code)?, 11));
        }
        _ => return None,
    };
    Some((character, 1))
}

pub(super) fn unescape(printed: Cow<'_, [u8]>) -> Cow<'_, [u8]> {
    if memchr::memchr(b'\\', &printed).is_none() {
        return printed;
    }
    let (mut text, mut rest) = (Vec::with_capacity(printed.len()), &printed[..]);
    while let Some(at) = memchr::memchr(b'\\', rest) {
        text.extend_from_slice(&rest[..at]);
        let (character, len) = read_escape(&rest[at + 1..]).unwrap_or(('\\', 0));
        text.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
        rest = &rest[at + 1 + len..];
    }
    text.extend_from_slice(rest);
    Cow::Owned(text)
}
