//! Stop words.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use super::tokenizer::{head_of, normal_form};

/// The default stop words.
pub(crate) const DEFAULT: [&str; 33] = [
    "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it",
    "no", "not", "of", "on", "or", "such", "that", "the", "their", "then", "there", "these",
    "they", "this", "to", "was", "will", "with",
];

/// The defaults packed into integers, for faster comparison.
static HEADS: LazyLock<[u64; DEFAULT.len()]> =
    LazyLock::new(|| DEFAULT.map(|it| head_of(it.as_bytes())));

/// An index's stop words: the default list, or the one given to FT.CREATE.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct StopWords(Option<BTreeSet<Vec<u8>>>);

impl StopWords {
    /// Creates a custom list, which is empty for `STOPWORDS 0`.
    pub(crate) fn only<'a>(words: impl IntoIterator<Item = &'a [u8]>) -> Self {
        Self(Some(words.into_iter().map(normal_form).collect()))
    }

    /// Whether this lowercase word is a stop word.
    pub(crate) fn contains(&self, word: &[u8]) -> bool {
        match &self.0 {
            Some(words) => words.contains(word),
            None => {
                word.last() != Some(&0)
                    && word.len() < 8
                    && HEADS.binary_search(&head_of(word)).is_ok()
            }
        }
    }

    /// Returns the custom stop words, sorted, or `None` for the defaults.
    pub(crate) fn named(&self) -> Option<impl Iterator<Item = &[u8]>> {
        self.0.as_ref().map(|words| words.iter().map(Vec::as_slice))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_has_the_default_words_or_its_own() {
        assert!(DEFAULT.is_sorted());
        let default = StopWords::default();
        assert!(DEFAULT.iter().all(|word| default.contains(word.as_bytes())));
        assert!(!default.contains(b"hello"));
        let own = StopWords::only([&b"Foo"[..], b"bar"]);
        assert!(own.contains(b"foo") && own.contains(b"bar") && !own.contains(b"the"));
        assert_eq!(own.named().unwrap().collect::<Vec<_>>(), [&b"bar"[..], b"foo"]);
        assert!(!StopWords::only([]).contains(b"the"));
    }
}
