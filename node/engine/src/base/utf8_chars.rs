//! Iteration over the characters of text that may be invalid UTF-8.

/// A character or an invalid UTF-8 byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Character {
    /// A valid UTF-8 character.
    Letter(char),
    /// A byte outside any valid UTF-8 sequence.
    Byte(u8),
}

/// Iterates over the characters of `text`, yielding each invalid byte separately.
pub(crate) fn characters(text: &[u8]) -> impl Iterator<Item = Character> {
    text.utf8_chunks().flat_map(|chunk| {
        let letters = chunk.valid().chars().map(Character::Letter);
        letters.chain(chunk.invalid().iter().map(|&byte| Character::Byte(byte)))
    })
}
