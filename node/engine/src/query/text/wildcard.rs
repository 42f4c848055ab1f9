//! Wildcard patterns: `?` matches one character, `*` any number.
//!
//! Matching is single-pass, with the shift-and algorithm of Baeza-Yates and Gonnet: one bit per
//! pattern prefix tracks whether it matches the input so far, and each character updates 64 bits at
//! a time.

use std::collections::BTreeMap;

use super::utf8_chars::{Character, characters};

/// One pattern element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Symbol {
    Is(Character),
    One,
    Any,
}

/// A pattern matched against whole words and tags. A backslash escapes `?`, `*` and itself.
#[derive(Clone, Debug)]
pub(crate) struct Pattern {
    places: Vec<Symbol>,
    /// Minimum match length: the number of non-star symbols.
    len: usize,
    /// Built only once a text is long enough to match, so that a huge pattern alone cannot cause a
    /// huge allocation.
    masks: Option<Masks>,
}

/// State bit sets. In state `n`, the first `n` non-star symbols have matched.
#[derive(Clone, Debug)]
struct Masks {
    /// For each character in the pattern, the states that it can enter.
    named: BTreeMap<Character, Vec<u64>>,
    /// The states that any other character can enter.
    others: Vec<u64>,
    /// States followed by a star, which stay active on any character.
    starred: Vec<u64>,
    /// The currently active states.
    reached: Vec<u64>,
}

impl Masks {
    fn of(places: &[Symbol], len: usize) -> Masks {
        let none = vec![0u64; len / 64 + 1];
        let (mut named, mut others, mut starred) = (BTreeMap::new(), none.clone(), none.clone());
        let mut state = 0;
        for place in places {
            state += usize::from(*place != Symbol::Any);
            let mask = match place {
                Symbol::Is(character) => named.entry(*character).or_insert_with(|| none.clone()),
                Symbol::One => &mut others,
                Symbol::Any => &mut starred,
            };
            mask[state / 64] |= 1 << (state % 64);
        }
        for mask in named.values_mut() {
            mask.iter_mut().zip(&others).for_each(|(word, other)| *word |= other);
        }
        Masks { named, others, starred, reached: none }
    }

    /// Advances by one character. Returns false if no state remains active.
    fn read(&mut self, character: Character) -> bool {
        let entered = self.named.get(&character).unwrap_or(&self.others);
        let (mut carry, mut left) = (0, 0);
        for ((word, entered), starred) in self.reached.iter_mut().zip(entered).zip(&self.starred) {
            (*word, carry) = ((((*word << 1) | carry) & entered) | (*word & starred), *word >> 63);
            left |= *word;
        }
        left != 0
    }
}

impl Pattern {
    /// Parses a pattern.
    pub(crate) fn new(pattern: &[u8]) -> Self {
        let mut places = Vec::new();
        let mut characters = characters(pattern).peekable();
        while let Some(character) = characters.next() {
            places.push(match character {
                Character::Letter('?') => Symbol::One,
                // Consecutive stars are redundant.
                Character::Letter('*') if places.last() == Some(&Symbol::Any) => continue,
                Character::Letter('*') => Symbol::Any,
                Character::Letter('\\') => {
                    let special =
                        |next: &Character| matches!(next, Character::Letter('?' | '*' | '\\'));
                    Symbol::Is(characters.next_if(special).unwrap_or(character))
                }
                _ => Symbol::Is(character),
            });
        }
        let len = places.iter().filter(|place| **place != Symbol::Any).count();
        Self { places, len, masks: None }
    }

    /// Returns the literal prefix of every match, which bounds the term range to scan.
    pub(crate) fn literal_prefix(&self) -> Vec<u8> {
        let mut prefix = Vec::new();
        for place in &self.places {
            match place {
                Symbol::Is(Character::Letter(letter)) => {
                    prefix.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                }
                Symbol::Is(Character::Byte(byte)) => prefix.push(*byte),
                Symbol::One | Symbol::Any => break,
            }
        }
        prefix
    }

    /// Returns the number of 64-bit words updated per character of `text`.
    pub(crate) fn width(&self, text: &[u8]) -> u64 {
        if text.len() < self.len { 0 } else { self.len as u64 / 64 + 1 }
    }

    /// Whether the whole of `text` matches.
    pub(crate) fn matches(&mut self, text: &[u8]) -> bool {
        if text.len() < self.len {
            return false;
        }
        let masks = self.masks.get_or_insert_with(|| Masks::of(&self.places, self.len));
        masks.reached.fill(0);
        masks.reached[0] = 1;
        characters(text).all(|character| masks.read(character))
            && (masks.reached[self.len / 64] >> (self.len % 64)) & 1 == 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_fit_whole_texts() {
        let rows = [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("?", "", false),
            ("hel*", "hello", true),
            ("*llo", "hello", true),
            ("h?l*o", "hello", true),
            ("h?l", "hello", false),
            ("*a*b*", "xxaxxbxx", true),
            ("*ab", "aabab", true),
            ("a**c", "abc", true),
            ("?", "é", true),
            ("??", "é", false),
            (r"a\*", "a*", true),
            (r"a\*", "ab", false),
            (r"a\\b", r"a\b", true),
            (r"a\b", r"a\b", true),
        ];
        for (pattern, text, wanted) in rows {
            assert_eq!(
                Pattern::new(pattern.as_bytes()).matches(text.as_bytes()),
                wanted,
                "{pattern}"
            );
        }
    }

    #[test]
    fn many_stars_cost_little() {
        let mut pattern = Pattern::new("*a".repeat(100).as_bytes());
        assert!(!pattern.matches("b".repeat(10_000).as_bytes()));
        assert!(pattern.matches("ab".repeat(10_000).replace("ab", "ba").as_bytes()));
    }

    #[test]
    fn long_patterns_fit_as_short_ones_do() {
        for len in [62, 63, 64, 65, 127, 128, 2000] {
            let (run, text) =
                ("a".repeat(len), format!("{}b{}", "a".repeat(2 * len), "c".repeat(70)));
            for (pattern, wanted) in [
                (format!("*{run}b*"), true),
                (format!("*{run}c*"), false),
                (format!("*{run}b"), false),
                (format!("{run}*?{}", "c".repeat(70)), true),
                (format!("*{}b*c", "a?".repeat(len)), true),
                (format!("*a{}b*", "a?".repeat(len)), false),
            ] {
                let found = Pattern::new(pattern.as_bytes()).matches(text.as_bytes());
                assert_eq!(found, wanted, "{pattern}");
            }
        }
    }

    #[test]
    fn literal_prefix_ends_at_first_wildcard() {
        assert_eq!(Pattern::new(r"é\*a?b".as_bytes()).literal_prefix(), "é*a".as_bytes());
        assert_eq!(Pattern::new(b"*a").literal_prefix(), b"");
    }
}
