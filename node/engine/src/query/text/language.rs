//! Supported languages and stemming.

use snowball_stemmers_rs::{Algorithm, Stemmer};

use super::tokenizer::TextVersion;

/// Shorter words are not stemmed.
const MIN_STEMMED: usize = 4;

/// A stemming language.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Language {
    Arabic,
    Armenian,
    Basque,
    Catalan,
    Chinese,
    Danish,
    Dutch,
    #[default]
    English,
    Estonian,
    Finnish,
    French,
    German,
    Greek,
    Hindi,
    Hungarian,
    Indonesian,
    Irish,
    Italian,
    Lithuanian,
    Nepali,
    Norwegian,
    Portuguese,
    Romanian,
    Russian,
    Serbian,
    Spanish,
    Swedish,
    Tamil,
    Turkish,
    Yiddish,
}

/// Each language with its name and stemming algorithm.
const LANGUAGES: [(Language, &str, Algorithm); 30] = [
    (Language::Arabic, "arabic", Algorithm::Arabic),
    (Language::Armenian, "armenian", Algorithm::Armenian),
    (Language::Basque, "basque", Algorithm::Basque),
    (Language::Catalan, "catalan", Algorithm::Catalan),
    // Chinese words are not inflected, so stem only the foreign words in the text, as English.
    (Language::Chinese, "chinese", Algorithm::English),
    (Language::Danish, "danish", Algorithm::Danish),
    (Language::Dutch, "dutch", Algorithm::Dutch),
    (Language::English, "english", Algorithm::English),
    (Language::Estonian, "estonian", Algorithm::Estonian),
    (Language::Finnish, "finnish", Algorithm::Finnish),
    (Language::French, "french", Algorithm::French),
    (Language::German, "german", Algorithm::German),
    (Language::Greek, "greek", Algorithm::Greek),
    (Language::Hindi, "hindi", Algorithm::Hindi),
    (Language::Hungarian, "hungarian", Algorithm::Hungarian),
    (Language::Indonesian, "indonesian", Algorithm::Indonesian),
    (Language::Irish, "irish", Algorithm::Irish),
    (Language::Italian, "italian", Algorithm::Italian),
    (Language::Lithuanian, "lithuanian", Algorithm::Lithuanian),
    (Language::Nepali, "nepali", Algorithm::Nepali),
    (Language::Norwegian, "norwegian", Algorithm::Norwegian),
    (Language::Portuguese, "portuguese", Algorithm::Portuguese),
    (Language::Romanian, "romanian", Algorithm::Romanian),
    (Language::Russian, "russian", Algorithm::Russian),
    (Language::Serbian, "serbian", Algorithm::Serbian),
    (Language::Spanish, "spanish", Algorithm::Spanish),
    (Language::Swedish, "swedish", Algorithm::Swedish),
    (Language::Tamil, "tamil", Algorithm::Tamil),
    (Language::Turkish, "turkish", Algorithm::Turkish),
    (Language::Yiddish, "yiddish", Algorithm::Yiddish),
];

impl Language {
    /// Parses a language name, ignoring case.
    pub(crate) fn named(name: &[u8]) -> Option<Self> {
        let row =
            LANGUAGES.iter().find(|(_, other, _)| name.eq_ignore_ascii_case(other.as_bytes()));
        row.map(|&(language, ..)| language)
    }

    /// Returns the language's English name, in lower case.
    pub(crate) fn name(self) -> &'static str {
        LANGUAGES[self as usize].1
    }

    /// Stems a lowercase word. Short words are returned unchanged.
    pub(crate) fn stem(self, word: &[u8], version: TextVersion) -> Vec<u8> {
        let Ok(text) = std::str::from_utf8(word) else { return word.to_vec() };
        let len = if version == TextVersion::Ascii { text.chars().count() } else { text.len() };
        if len < MIN_STEMMED {
            return word.to_vec();
        }
        let stem = Stemmer::create(LANGUAGES[self as usize].2).stem(text);
        // Keep the word if its stem is empty. Otherwise all words with an empty stem would match
        // each other.
        if stem.is_empty() { word.to_vec() } else { stem.into_owned().into_bytes() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn languages_have_names_and_their_own_rows() {
        for (at, (language, name, _)) in LANGUAGES.iter().enumerate() {
            assert_eq!((*language as usize, language.name()), (at, *name));
            assert_eq!(Language::named(name.to_uppercase().as_bytes()), Some(*language));
        }
        assert_eq!(Language::named(b"klingon"), None);
    }

    /// Stems are replicated state, so a stemmer upgrade must not change them unnoticed.
    #[test]
    fn stems_are_stable() {
        let rows = [
            (Language::English, "running", "run"),
            (Language::English, "hiring", "hire"),
            (Language::English, "studies", "studi"),
            (Language::English, "goodbye", "goodby"),
            (Language::English, "very", "veri"),
            (Language::English, "howdy", "howdi"),
            (Language::English, "run", "run"),
            (Language::English, "has", "has"),
            (Language::English, "705", "705"),
            (Language::German, "stücke", "stuck"),
            (Language::German, "häuser", "haus"),
            (Language::French, "continuellement", "continuel"),
            (Language::Spanish, "corriendo", "corr"),
            (Language::Russian, "книги", "книг"),
            (Language::Italian, "abbandonata", "abbandon"),
            (Language::Turkish, "kitaplar", "kitap"),
        ];
        for (language, word, stem) in rows {
            let found =
                String::from_utf8(language.stem(word.as_bytes(), TextVersion::Unicode)).unwrap();
            assert_eq!(found, stem, "{word} in {}", language.name());
        }
        assert_eq!(Language::English.stem(b"runn\xffing", TextVersion::Unicode), b"runn\xffing");
    }

    /// Stemmers expect real words, but documents can contain anything.
    #[test]
    fn no_language_panics_on_odd_words() {
        let parts = [
            "a", "e", "ing", "ed", "'", "’", "s", "y", "ß", "ü", "ии", "ся", "ال", "ة", "்", "ம",
            "ு", "ά", "ς", "ա", "ը", "\u{307}", "ं", "ा", "中", "😀", "1", "_", "-", "ij", "sch",
        ];
        let mut seed = 7u64;
        let mut draw = |end: usize| {
            seed = seed
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (seed >> 33) as usize % end
        };
        for _ in 0..3000 {
            let word: String = (0..1 + draw(9)).map(|_| parts[draw(parts.len())]).collect();
            for (language, ..) in LANGUAGES {
                assert!(!language.stem(word.as_bytes(), TextVersion::Unicode).is_empty(), "{word}");
            }
        }
    }
}
