//! Patterns with `?` for one character and `*` for any number of them.

use super::characters::{Character, characters};

/// One place of a pattern.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Is(Character),
    One,
    Any,
}

/// A pattern that whole words and tags are held against. A backslash makes `?`, `*` and itself
/// ordinary characters.
#[derive(Clone, Debug)]
pub(crate) struct Pattern(Vec<Place>);

impl Pattern {
    /// Reads a pattern.
    pub(crate) fn new(pattern: &[u8]) -> Self {
        let mut places = Vec::new();
        let mut characters = characters(pattern).peekable();
        while let Some(character) = characters.next() {
            places.push(match character {
                Character::Letter('?') => Place::One,
                // A second star says nothing new, and would only cost time.
                Character::Letter('*') if places.last() == Some(&Place::Any) => continue,
                Character::Letter('*') => Place::Any,
                Character::Letter('\\') => {
                    let special =
                        |next: &Character| matches!(next, Character::Letter('?' | '*' | '\\'));
                    Place::Is(characters.next_if(special).unwrap_or(character))
                }
                _ => Place::Is(character),
            });
        }
        Self(places)
    }

    /// The prefix of every match. An ordered index has to go through only the terms that begin with it.
    pub(crate) fn beginning(&self) -> Vec<u8> {
        let mut beginning = Vec::new();
        for place in &self.0 {
            match place {
                Place::Is(Character::Letter(letter)) => {
                    beginning.extend_from_slice(letter.encode_utf8(&mut [0; 4]).as_bytes());
                }
                Place::Is(Character::Byte(byte)) => beginning.push(*byte),
                Place::One | Place::Any => break,
            }
        }
        beginning
    }

    /// Whether the whole of `text` fits.
    pub(crate) fn matches(&self, text: &[u8]) -> bool {
        let text: Vec<Character> = characters(text).collect();
        let (mut at, mut place) = (0, 0);
        // Where to go on if the rest does not fit: the last star takes one character more. An
        // earlier star need not, since the last one can take whatever it would.
        let mut again = None;
        while at < text.len() {
            match self.0.get(place) {
                Some(Place::Any) => {
                    again = Some((at, place));
                    place += 1;
                }
                Some(Place::One) => (at, place) = (at + 1, place + 1),
                Some(Place::Is(character)) if *character == text[at] => {
                    (at, place) = (at + 1, place + 1);
                }
                _ => match &mut again {
                    Some((taken, star)) => {
                        *taken += 1;
                        (at, place) = (*taken, *star + 1);
                    }
                    None => return false,
                },
            }
        }
        self.0[place..].iter().all(|place| *place == Place::Any)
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
        let pattern = Pattern::new("*a".repeat(100).as_bytes());
        assert!(!pattern.matches("b".repeat(10_000).as_bytes()));
        assert!(pattern.matches("ab".repeat(10_000).replace("ab", "ba").as_bytes()));
    }

    #[test]
    fn matches_begin_with_what_stands_before_the_first_wildcard() {
        assert_eq!(Pattern::new(r"é\*a?b".as_bytes()).beginning(), "é*a".as_bytes());
        assert_eq!(Pattern::new(b"*a").beginning(), b"");
    }
}
