//! Fuzzy matching.

use super::utf8_chars::{Character, characters};

/// Matches words within a Levenshtein distance.
#[derive(Clone, Debug)]
pub(crate) struct Fuzzy {
    word: Vec<Character>,
    distance: usize,
    /// Edit distance from the text read so far to each prefix of the word.
    row: Vec<usize>,
}

impl Fuzzy {
    /// Creates a matcher for words within `distance` edits of `word`.
    pub(crate) fn new(word: &[u8], distance: u8) -> Self {
        Self { word: characters(word).collect(), distance: usize::from(distance), row: Vec::new() }
    }

    /// Whether `text` is within the distance.
    pub(crate) fn matches(&mut self, text: &[u8]) -> bool {
        self.row.clear();
        self.row.extend(0..=self.word.len());
        for (read, character) in characters(text).enumerate() {
            // Compute only the cells near the diagonal, since the edit distance is at least the
            // difference in length.
            let first = read.saturating_sub(self.distance);
            let mut diagonal = std::mem::replace(&mut self.row[first], read + 1);
            let mut min = read + 1;
            for at in first..self.word.len().min(read + 1 + self.distance) {
                let exchanged = diagonal + usize::from(self.word[at] != character);
                diagonal = self.row[at + 1];
                self.row[at + 1] = exchanged.min(diagonal + 1).min(self.row[at] + 1);
                min = min.min(self.row[at + 1]);
            }
            // Stop early: the row's minimum never decreases, so the text can no longer match.
            if min > self.distance {
                return false;
            }
        }
        self.row[self.word.len()] <= self.distance
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_counted_in_characters() {
        let rows = [
            ("hello", "hello", 0),
            ("hello", "helo", 1),
            ("hello", "hellos", 1),
            ("hello", "hallo", 1),
            ("hello", "ehllo", 2),
            ("", "abc", 3),
            ("abc", "", 3),
            ("café", "cafe", 1),
            ("kitten", "sitting", 3),
        ];
        for (word, text, distance) in rows {
            for allowed in 0..=4 {
                let found = Fuzzy::new(word.as_bytes(), allowed).matches(text.as_bytes());
                assert_eq!(found, allowed >= distance, "{word} {text} {allowed}");
            }
        }
    }
}
