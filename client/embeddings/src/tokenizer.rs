//! The two tokenizers that BERT models use, configured by `tokenizer.json`. Text that spells a
//! special token, such as `[SEP]`, stays ordinary text.

use std::collections::{HashMap, HashSet};

use serde_json::Value as Json;
use unicode_general_category::get_general_category;
use unicode_normalization::UnicodeNormalization;

/// WordPiece treats longer words as unknown.
const WORD_CHARS_MAX: usize = 100;
/// SentencePiece's default limit.
const PIECE_CHARS_MAX: usize = 16;
/// Lower than the log probability of any piece.
const UNKNOWN_SCORE: f64 = -100.0;
/// A vocabulary with fewer pieces in a script can only spell it. The English BERT has under 500
/// with ideographs and under 200 in any other script, and multilingual models have thousands.
const SCRIPT_PIECES_MIN: usize = 600;
/// The Chinese BERT reads ideographs, and a multilingual model dozens of scripts.
const MULTILINGUAL_SCRIPTS_MIN: usize = 8;
/// A text is cut between words, or after this many tokens of one word.
const UNCUT_TOKENS_MAX: usize = 16;

enum Algorithm {
    WordPiece { lowercases: bool, strips_accents: bool },
    Unigram { scores: Vec<f64> },
}

pub struct Tokenizer {
    algorithm: Algorithm,
    vocabulary: HashMap<String, usize>,
    /// The [scripts](script) that the vocabulary has words in.
    scripts: HashSet<u32>,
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
        let mut counts = HashMap::new();
        for script in vocabulary.keys().filter_map(|piece| piece.chars().find_map(script)) {
            *counts.entry(script).or_insert(0) += 1;
        }
        counts.retain(|_, count| *count >= SCRIPT_PIECES_MIN);
        let (scripts, start, end, unknown) = (counts.into_keys().collect(), start?, end?, unknown?);
        Some(Tokenizer { algorithm, vocabulary, scripts, start, end, unknown })
    }

    /// Returns the whole text as one or more inputs of similar length, each within `tokens_max`.
    pub fn encode(&self, text: &str, tokens_max: usize) -> Vec<Vec<usize>> {
        let words: Vec<_> =
            self.normalize(text).split_whitespace().map(|it| self.word(it)).collect();
        let (total, room) = (words.iter().map(Vec::len).sum::<usize>(), tokens_max.max(3) - 2);
        let target = total.div_ceil(total.div_ceil(room).max(1));
        let (mut inputs, mut tokens) = (Vec::new(), Vec::new());
        let framed = |tokens: &[usize]| [&[self.start], tokens, &[self.end]].concat();
        for run in words.iter().flat_map(|it| it.chunks(UNCUT_TOKENS_MAX.min(room))) {
            if tokens.len() >= target || tokens.len() + run.len() > room {
                inputs.push(framed(&tokens));
                tokens.clear();
            }
            tokens.extend(run);
        }
        inputs.push(framed(&tokens));
        inputs
    }

    /// Returns the share of the text's bytes, without spaces, that are unknown to the vocabulary or
    /// in a script that it can only spell.
    pub fn unread_share(&self, text: &str) -> f64 {
        let (mut unread, mut total) = (0, 0);
        for word in self.normalize(text).split_whitespace() {
            let has_unknown = self.word(word).contains(&self.unknown);
            let is_unread = |letter: &char| match self.algorithm {
                _ if script(*letter).is_some_and(|it| !self.scripts.contains(&it)) => true,
                Algorithm::WordPiece { .. } => has_unknown,
                Algorithm::Unigram { .. } => {
                    has_unknown && !self.vocabulary.contains_key(&letter.to_string())
                }
            };
            unread += word.chars().filter(is_unread).map(char::len_utf8).sum::<usize>();
            total += word.len();
        }
        unread as f64 / total.max(1) as f64
    }

    pub fn is_multilingual(&self) -> bool {
        self.scripts.len() >= MULTILINGUAL_SCRIPTS_MIN
    }

    fn normalize(&self, text: &str) -> String {
        match self.algorithm {
            Algorithm::WordPiece { lowercases, strips_accents } => {
                bert_words(text, lowercases, strips_accents)
            }
            Algorithm::Unigram { .. } => sentencepiece_words(text),
        }
    }

    fn word(&self, word: &str) -> Vec<usize> {
        match &self.algorithm {
            Algorithm::WordPiece { .. } => {
                self.longest_pieces(word).unwrap_or_else(|| vec![self.unknown])
            }
            Algorithm::Unigram { scores } => self.likeliest_pieces(&format!("▁{word}"), scores),
        }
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

fn is_ideograph(letter: char) -> bool {
    matches!(u32::from(letter), 0x3400..=0x4dbf | 0x4e00..=0x9fff | 0xf900..=0xfaff | 0x20000..=0x2fa1f)
}

/// Identifies the script of a letter that is not Latin, by a code point. Most scripts have one
/// aligned block of 128.
fn script(letter: char) -> Option<u32> {
    Some(match u32::from(letter) {
        _ if !letter.is_alphabetic() => return None,
        _ if is_ideograph(letter) => 0x4e00,
        // Latin, and letters that serve as symbols.
        ..0x370 | 0x1d00..0x1f00 | 0x2000..0x2c00 => return None,
        // Greek, Cyrillic, Armenian, Hebrew and Arabic.
        0x370..0x400 | 0x1f00..0x2000 => 0x370,
        0x400..0x530 => 0x400,
        0x530..0x590 => 0x530,
        0x590..0x600 => 0x590,
        0x600..0x700 => 0x600,
        // Hangul, Ethiopic and kana.
        0x1100..0x1200 | 0xac00..0xd7b0 => 0x1100,
        0x1200..0x1380 => 0x1200,
        0x3000..0x3100 => 0x3000,
        code => code & !0x7f,
    })
}

/// Normalizes a text, and puts spaces around punctuation and ideographs.
fn bert_words(text: &str, lowercases: bool, strips_accents: bool) -> String {
    let text = if strips_accents { text.nfd().collect() } else { text.to_owned() };
    let mut words = String::new();
    for letter in text.chars() {
        let category = get_general_category(letter).abbreviation();
        match category {
            _ if letter.is_whitespace() => words.push(' '),
            _ if letter == char::REPLACEMENT_CHARACTER => {}
            "Cc" | "Cf" | "Co" => {}
            "Mn" if strips_accents => {}
            _ if is_ideograph(letter)
                || letter.is_ascii_punctuation()
                || category.starts_with('P') =>
            {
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
