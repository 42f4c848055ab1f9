//! How text becomes words.
//!
//! Blanks, control characters and punctuation separate words; the underscore does not. A backslash
//! takes punctuation or a blank into the word: `hello\-world` is one word. Before anything else a
//! backslash is an ordinary character. Documents and queries follow the same rules.

use super::case::lower_case;

/// The longest word in bytes. Of a longer one only the beginning counts, here and in queries.
pub(crate) const MAX_WORD: usize = 255;

/// Whether this byte separates words.
pub(crate) fn is_separator(byte: u8) -> bool {
    byte.is_ascii_control() || byte == b' ' || is_punctuation(byte)
}

/// Whether a backslash before this byte takes it into the word.
pub(crate) fn is_escapable(byte: u8) -> bool {
    byte == b'\\' || byte == b'_' || is_punctuation(byte) || byte.is_ascii_whitespace()
}

fn is_punctuation(byte: u8) -> bool {
    byte.is_ascii_punctuation() && byte != b'_' && byte != b'\\'
}

/// The words of a text as they stand there: without backslashes that take something into a word,
/// and not yet in lower case.
pub(crate) struct Words<'a> {
    rest: &'a [u8],
}

impl<'a> Words<'a> {
    /// The words of `text`.
    pub(crate) fn of(text: &'a [u8]) -> Self {
        Self { rest: text }
    }
}

impl Iterator for Words<'_> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let begin = self.rest.iter().position(|&byte| !is_separator(byte))?;
        let (word, len) = take_word(&self.rest[begin..]);
        self.rest = &self.rest[begin + len..];
        Some(word)
    }
}

/// The word at the beginning of `text`, and how many bytes it takes there. None if the text begins
/// with a separator: then both are empty.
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

/// A word as indexes have it: in lower case, and no longer than [`MAX_WORD`].
pub(crate) fn normal_form(word: &[u8]) -> Vec<u8> {
    let mut word = lower_case(word);
    if word.len() > MAX_WORD {
        // A cut never leaves a part of a character behind.
        let begins = |at: &usize| word[*at] & 0b1100_0000 != 0b1000_0000;
        let end = (MAX_WORD - 3..=MAX_WORD).rev().find(begins).unwrap_or(MAX_WORD);
        word.truncate(end);
    }
    word
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        Words::of(text.as_bytes()).map(|word| String::from_utf8(word).unwrap()).collect()
    }

    #[test]
    fn punctuation_separates_unless_a_backslash_stands_before_it() {
        let rows: [(&str, &[&str]); 12] = [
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
