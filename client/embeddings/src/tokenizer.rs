//! The two tokenizers that BERT models use, configured by `tokenizer.json`. Text that spells a
//! special token, such as `[SEP]`, stays ordinary text.

use std::collections::HashMap;

use serde_json::Value as Json;
use unicode_general_category::get_general_category;
use unicode_normalization::UnicodeNormalization;

/// WordPiece treats longer words as unknown.
const WORD_CHARS_MAX: usize = 100;
/// SentencePiece's default limit.
const PIECE_CHARS_MAX: usize = 16;
/// Lower than the log probability of any piece.
const UNKNOWN_SCORE: f64 = -100.0;

enum Algorithm {
    WordPiece { lowercases: bool, strips_accents: bool },
    Unigram { scores: Vec<f64> },
}

pub struct Tokenizer {
    algorithm: Algorithm,
    vocabulary: HashMap<String, usize>,
    start: usize,
    end: usize,
    unknown: usize,
}

impl Tokenizer {
    /// Returns `None` if the tokenizer is malformed or of another kind.
    pub fn new(json: &Json) -> Option<Tokenizer> {
        let (normalizer, mut vocabulary) = (&json["normalizer"], HashMap::new());
        let (algorithm, special) = match &json["model"]["vocab"] {
            Json::Object(pieces) if normalizer["type"] == "BertNormalizer" => {
                for (piece, id) in pieces {
                    vocabulary.insert(piece.clone(), id.as_u64()? as usize);
                }
                let lowercases = normalizer["lowercase"] == true;
                let strips_accents = normalizer["strip_accents"].as_bool().unwrap_or(lowercases);
                (Algorithm::WordPiece { lowercases, strips_accents }, ["[CLS]", "[SEP]", "[UNK]"])
            }
            Json::Array(pieces) => {
                for (id, piece) in pieces.iter().enumerate() {
                    vocabulary.insert(piece[0].as_str()?.to_owned(), id);
                }
                let scores = pieces.iter().map(|it| it[1].as_f64()).collect::<Option<_>>()?;
                (Algorithm::Unigram { scores }, ["<s>", "</s>", "<unk>"])
            }
            _ => return None,
        };
        let [start, end, unknown] = special.map(|it| vocabulary.remove(it));
        Some(Tokenizer { algorithm, vocabulary, start: start?, end: end?, unknown: unknown? })
    }

    pub fn encode(&self, text: &str, tokens_max: usize) -> Vec<usize> {
        let mut tokens = vec![self.start];
        match &self.algorithm {
            Algorithm::WordPiece { lowercases, strips_accents } => {
                for word in bert_words(text, *lowercases, *strips_accents).split_whitespace() {
                    tokens.extend(self.longest_pieces(word).unwrap_or_else(|| vec![self.unknown]));
                }
            }
            Algorithm::Unigram { scores } => {
                for word in sentencepiece_words(text).split_whitespace() {
                    tokens.extend(self.likeliest_pieces(&format!("▁{word}"), scores));
                }
            }
        }
        tokens.truncate(tokens_max.saturating_sub(1));
        tokens.push(self.end);
        tokens
    }

    fn longest_pieces(&self, mut word: &str) -> Option<Vec<usize>> {
        if word.chars().count() > WORD_CHARS_MAX {
            return None;
        }
        let mut tokens = Vec::new();
        while !word.is_empty() {
            let marker = if tokens.is_empty() { "" } else { "##" };
            let (token, rest) = (1..=word.len()).rev().find_map(|len| {
                let (piece, rest) = word.split_at_checked(len)?;
                Some((*self.vocabulary.get(&[marker, piece].concat())?, rest))
            })?;
            tokens.push(token);
            word = rest;
        }
        Some(tokens)
    }

    /// Segments a word with the Viterbi algorithm.
    fn likeliest_pieces(&self, word: &str, scores: &[f64]) -> Vec<usize> {
        let bounds: Vec<_> = word.char_indices().map(|it| it.0).chain([word.len()]).collect();
        // For each prefix: its best score, and the start and token of its last piece.
        let mut best = vec![(0.0, 0, self.unknown)];
        for end in 1..bounds.len() {
            let unknown = (best[end - 1].0 + UNKNOWN_SCORE, end - 1, self.unknown);
            let choices = (end.saturating_sub(PIECE_CHARS_MAX)..end).filter_map(|start| {
                let token = *self.vocabulary.get(&word[bounds[start]..bounds[end]])?;
                Some((best[start].0 + scores[token], start, token))
            });
            best.push(choices.fold(unknown, |a, b| if b.0 > a.0 { b } else { a }));
        }
        let (mut tokens, mut end) = (Vec::new(), best.len() - 1);
        while end > 0 {
            tokens.push(best[end].2);
            end = best[end].1;
        }
        tokens.reverse();
        tokens.dedup_by(|a, b| a == b && *a == self.unknown);
        tokens
    }
}

/// Normalizes a text, and puts spaces around punctuation and ideographs.
fn bert_words(text: &str, lowercases: bool, strips_accents: bool) -> String {
    let text = if strips_accents { text.nfd().collect() } else { text.to_owned() };
    let mut words = String::new();
    for letter in text.chars() {
        let category = get_general_category(letter).abbreviation();
        let is_ideograph = matches!(
            u32::from(letter),
            0x3400..=0x4dbf | 0x4e00..=0x9fff | 0xf900..=0xfaff | 0x20000..=0x2fa1f
        );
        match category {
            _ if letter.is_whitespace() => words.push(' '),
            _ if letter == char::REPLACEMENT_CHARACTER => {}
            "Cc" | "Cf" | "Co" => {}
            "Mn" if strips_accents => {}
            _ if is_ideograph || letter.is_ascii_punctuation() || category.starts_with('P') => {
                words.extend([' ', letter, ' ']);
            }
            _ if lowercases => words.extend(letter.to_lowercase()),
            _ => words.push(letter),
        }
    }
    words
}

/// Approximates SentencePiece's default normalization, which is NFKC plus rules for invisible
/// characters.
fn sentencepiece_words(text: &str) -> String {
    let letters = text.nfkc().filter(|it| it.is_whitespace() || !it.is_control());
    let is_invisible = |it| matches!(it, '\u{200b}'..='\u{200f}' | '\u{feff}' | '\u{fffd}');
    letters.map(|it| if is_invisible(it) { ' ' } else { it }).collect()
}
