//! Non-ASCII word boundaries.
//!
//! Indexes depend on this table, so it must never change. Symbol and ideograph blocks are included
//! whole, with their unassigned code points.

/// A character's role in tokenization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Part of a word.
    Letter,
    /// Separates words.
    Separator,
    /// A token by itself: Chinese and Japanese use no spaces, and Korean attaches particles to
    /// words.
    Syllable,
}

use Role::{Separator, Syllable};

/// Sorted, inclusive code point ranges and their roles. All other characters are letters.
const RUNS: &[(u32, u32, Role)] = &[
    // Latin-1, except its ordinals, its numbers, the soft hyphen and the micro sign.
    (0x80, 0xa9, Separator),
    (0xab, 0xac, Separator),
    (0xae, 0xb1, Separator),
    (0xb4, 0xb4, Separator),
    (0xb6, 0xb8, Separator),
    (0xbb, 0xbb, Separator),
    (0xbf, 0xbf, Separator),
    (0xd7, 0xd7, Separator),
    (0xf7, 0xf7, Separator),
    // The punctuation of Greek, Armenian, Hebrew, Arabic, Devanagari and Ethiopic.
    (0x37e, 0x37e, Separator),
    (0x387, 0x387, Separator),
    (0x589, 0x58a, Separator),
    (0x5be, 0x5be, Separator),
    (0x60c, 0x60d, Separator),
    (0x61b, 0x61f, Separator),
    (0x66a, 0x66d, Separator),
    (0x6d4, 0x6d4, Separator),
    (0x964, 0x965, Separator),
    (0x1360, 0x1368, Separator),
    // Spaces, dashes, quotes and the ellipsis. Persian has the non-joiner, 200c, inside its words.
    (0x2000, 0x200b, Separator),
    (0x200d, 0x206f, Separator),
    // Currency symbols and combining marks such as keycaps.
    (0x20a0, 0x20ff, Separator),
    // The numero, trademark and information signs.
    (0x2116, 0x2117, Separator),
    (0x2120, 0x2122, Separator),
    (0x2139, 0x2139, Separator),
    // Arrows, operators, boxes, shapes and the older emoji.
    (0x2190, 0x2bff, Separator),
    (0x2e00, 0x2e7f, Separator),
    // Radicals, East Asian punctuation, kana, ideographs and Hangul.
    (0x2e80, 0x2fdf, Syllable),
    (0x3000, 0x3004, Separator),
    (0x3005, 0x3007, Syllable),
    (0x3008, 0x303f, Separator),
    (0x3040, 0x30fa, Syllable),
    (0x30fb, 0x30fb, Separator),
    (0x30fc, 0x9fff, Syllable),
    (0xac00, 0xd7af, Syllable),
    (0xf900, 0xfaff, Syllable),
    // Variation selectors, vertical and small punctuation, and the byte order mark.
    (0xfe00, 0xfe1f, Separator),
    (0xfe30, 0xfe6f, Separator),
    (0xfeff, 0xfeff, Separator),
    // Fullwidth punctuation and halfwidth kana.
    (0xff01, 0xff0f, Separator),
    (0xff1a, 0xff20, Separator),
    (0xff3b, 0xff40, Separator),
    (0xff5b, 0xff65, Separator),
    (0xff66, 0xffdc, Syllable),
    (0xffe0, 0xffff, Separator),
    // Emoji, rare ideographs, and the tag characters used in flags.
    (0x1f000, 0x1fbff, Separator),
    (0x20000, 0x3ffff, Syllable),
    (0xe0000, 0xe01ef, Separator),
];

/// Returns the role and length of the leading non-ASCII character. An invalid UTF-8 byte counts as
/// a letter.
pub(super) fn first_role(text: &[u8]) -> (Role, usize) {
    let chunk = text[..text.len().min(4)].utf8_chunks().next();
    let Some(first) = chunk.and_then(|chunk| chunk.valid().chars().next()) else {
        return (Role::Letter, 1);
    };
    let code = u32::from(first);
    let run = RUNS.get(RUNS.partition_point(|run| run.1 < code)).filter(|run| run.0 <= code);
    (run.map_or(Role::Letter, |run| run.2), first.len_utf8())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_are_sorted_and_disjoint() {
        assert!(RUNS.iter().all(|run| run.0 <= run.1));
        assert!(RUNS.windows(2).all(|pair| pair[0].1 < pair[1].0));
    }
}
