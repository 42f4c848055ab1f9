//! The tokenizer.
//!
//! Whitespace, control characters and punctuation separate words; the underscore does not. A
//! backslash escapes punctuation or whitespace: `hello\-world` is one word. Elsewhere a backslash
//! is an ordinary character. Documents and queries follow the same rules.

use std::ops::Range;

use super::lowercase::lower_case;
use super::word_boundaries::{Role, first_role};

/// The tokenizer version. It is fixed for an index's lifetime, and its number is persisted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TextVersion {
    /// Splits only at ASCII separators, and stems words of four or more characters.
    Ascii = 1,
    /// Also splits at [non-ASCII word boundaries](super::word_boundaries), and stems words of four
    /// bytes or more.
    #[default]
    Unicode = 2,
}

/// Longer words are truncated, both when indexing and in queries.
pub(crate) const MAX_WORD_BYTES: usize = 255;

/// Whether this byte separates words.
pub(crate) fn is_separator(byte: u8) -> bool {
    byte.is_ascii_control() || byte == b' ' || is_punctuation(byte)
}

/// Whether a backslash can escape this byte.
pub(crate) fn is_escapable(byte: u8) -> bool {
    byte == b'\\' || byte == b'_' || is_punctuation(byte) || byte.is_ascii_whitespace()
}

fn is_punctuation(byte: u8) -> bool {
    byte.is_ascii_punctuation() && byte != b'_' && byte != b'\\'
}

/// Returns the byte ranges of a text's words.
pub(crate) fn spans(text: &[u8], version: TextVersion) -> impl Iterator<Item = Range<usize>> {
    split(text, move |rest| match *rest {
        [b'\\', next, ..] if is_escapable(next) => (Role::Letter, 2),
        [0x80..=0xff, ..] if version == TextVersion::Unicode => first_role(rest),
        [byte, ..] if is_separator(byte) => (Role::Separator, 1),
        _ => (Role::Letter, 1),
    })
}

/// Splits a word from [`take_word`] at non-ASCII boundaries only.
pub(crate) fn inner_spans(word: &[u8]) -> impl Iterator<Item = Range<usize>> {
    split(word, first_role)
}

fn split(
    text: &[u8],
    first_role: impl Fn(&[u8]) -> (Role, usize),
) -> impl Iterator<Item = Range<usize>> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let mut start = at;
        while at < text.len() {
            match first_role(&text[at..]) {
                (Role::Letter, len) => at += len,
                _ if at > start => break,
                (Role::Separator, len) => (start, at) = (at + len, at + len),
                (Role::Syllable, len) => {
                    at += len;
                    break;
                }
            }
        }
        (at > start).then_some(start..at)
    })
}

/// Whether a word is a CJK character.
pub(crate) fn is_syllable(word: &[u8]) -> bool {
    first_role(word).0 == Role::Syllable
}

/// Returns the normalized word at one of a text's [`spans`].
pub(crate) fn word_at(text: &[u8], span: Range<usize>) -> Vec<u8> {
    let written = &text[span];
    if written.contains(&b'\\') { normal_form(&take_word(written).0) } else { normal_form(written) }
}

/// Like [`word_at`], but reuses a buffer, which avoids an allocation for most words.
#[inline]
pub(crate) fn read_word_at(text: &[u8], span: Range<usize>, word: &mut Vec<u8>) {
    let mut is_plain = span.len() <= MAX_WORD_BYTES;
    word.clear();
    word.extend(text[span.clone()].iter().map(|byte| {
        is_plain &= byte.is_ascii() && *byte != b'\\';
        byte.to_ascii_lowercase()
    }));
    if !is_plain {
        *word = word_at(text, span);
    }
}

/// Returns the unescaped leading word and the bytes consumed. Empty if `text` starts with a
/// separator.
pub(crate) fn take_word(text: &[u8]) -> (Vec<u8>, usize) {
    let mut word = Vec::new();
    let mut at = 0;
    while let Some(&byte) = text.get(at) {
        match text.get(at + 1) {
            Some(&next) if byte == b'\\' && is_escapable(next) => {
                word.push(next);
                at += 2;
            }
            _ if is_separator(byte) => break,
            _ => {
                word.push(byte);
                at += 1;
            }
        }
    }
    (word, at)
}

/// Packs a word's first bytes into an order-preserving integer.
#[inline]
pub(crate) fn head_of(word: &[u8]) -> u64 {
    match word.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => word.iter().rev().fold(0, |head, &byte| head >> 8 | u64::from(byte) << 56),
    }
}

/// Lowercases a word and truncates it to [`MAX_WORD_BYTES`].
pub(crate) fn normal_form(word: &[u8]) -> Vec<u8> {
    let mut word = lower_case(word);
    if word.len() > MAX_WORD_BYTES {
        // Truncate at a character boundary.
        let begins = |at: &usize| word[*at] & 0b1100_0000 != 0b1000_0000;
        let end =
            (MAX_WORD_BYTES - 3..=MAX_WORD_BYTES).rev().find(begins).unwrap_or(MAX_WORD_BYTES);
        word.truncate(end);
    }
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        let word = |span| String::from_utf8(take_word(&text.as_bytes()[span]).0).unwrap();
        spans(text.as_bytes(), TextVersion::Unicode).map(word).collect()
    }

    #[test]
    fn punctuation_separates_unless_escaped() {
        let rows: [(&str, &[&str]); 15] = [
            ("“tea’s”—hot…\u{a0}☕\u{fe0f}now👩\u{200d}💻", &["tea", "s", "hot", "now"]),
            ("iPhone手机。お茶", &["iPhone", "手", "机", "お", "茶"]),
            ("Straße m² 5µs", &["Straße", "m²", "5µs"]),
            ("", &[]),
            (" .,- ", &[]),
            ("hello world", &["hello", "world"]),
            ("foo-bar.baz...bag", &["foo", "bar", "baz", "bag"]),
            (r"hello\-world hello-world", &["hello-world", "hello", "world"]),
            ("hello_world", &["hello_world"]),
            (r"user\.1", &["user.1"]),
            (r"one\ word", &["one word"]),
            (r"a\\b C:\new", &[r"a\b", "C", r"\new"]),
            ("two\u{1}words\nand\tmore\u{7f}", &["two", "words", "and", "more"]),
            ("שלום עולם", &["שלום", "עולם"]),
            (r"last\", &[r"last\"]),
        ];
        for (text, wanted) in rows {
            assert_eq!(words(text), wanted, "{text:?}");
        }
    }

    #[test]
    fn a_long_word_is_cut_between_two_characters() {
        assert_eq!(normal_form(&[b'A'; 300]), [b'a'; 255]);
        let long = format!("a{}", "é".repeat(200));
        assert_eq!(normal_form(long.as_bytes()), format!("a{}", "é".repeat(127)).as_bytes());
        let odd = "é".repeat(200);
        assert_eq!(normal_form(odd.as_bytes()), "é".repeat(127).as_bytes());
        assert_eq!(normal_form(&[0x80; 300]).len(), 255);
    }
}
