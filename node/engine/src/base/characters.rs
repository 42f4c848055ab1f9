//! Text that need not be UTF-8, one character at a time.

/// A character, or a byte that is part of none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Character {
    /// A character of UTF-8.
    Letter(char),
    /// A byte that is no UTF-8 where it stands.
    Byte(u8),
}

/// The characters of `text`. Each byte that is part of none counts as one by itself.
pub(crate) fn characters(text: &[u8]) -> impl Iterator<Item = Character> {
    text.utf8_chunks().flat_map(|chunk| {
        let letters = chunk.valid().chars().map(Character::Letter);
        letters.chain(chunk.invalid().iter().map(|&byte| Character::Byte(byte)))
    })
}
