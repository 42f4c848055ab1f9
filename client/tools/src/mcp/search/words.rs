//! Turns texts and queries into search terms.

use std::collections::BTreeSet;

use unicode_general_category::get_general_category;
use unicode_normalization::UnicodeNormalization;

/// Never indexed. The fragments come from contractions such as "Ada's" and "didn't".
pub const STOP_WORDS: &str = "\
a about also an and any anything are aren as at be because been being but by could couldn did didn \
does doesn doing for from had has hasn have having her hers him his how i if in into is isn its \
just ll my myself of on or our ours s she should shouldn some something t than that the their \
theirs them then there these they this those to ve very was wasn we were what when where which \
while whom whose why with would wouldn you your yours";
/// Indexed, because they can be names, as in "Will", "IT" and "vitamin D". A query ignores them
/// unless they are capitalized like names or it has no other terms.
const AMBIGUOUS_STOP_WORDS: &str =
    "am can d do don he it know m many may me much must no not please re so tell us who will";

/// Returns the text to index: its tokens, followed by their other spellings.
pub fn indexed(text: &str) -> String {
    let mut words = tokenize(text);
    let joined = join_compounds(text);
    if text.is_ascii() && joined == text {
        return words;
    }
    let mut known: BTreeSet<_> = words.split_whitespace().map(str::to_lowercase).collect();
    for spelling in [text, &joined, &expand_umlauts(text)] {
        for word in tokenize(&fold(spelling)).split_whitespace() {
            if known.insert(word.to_owned()) {
                words.extend([" ", word]);
            }
        }
    }
    words
}

pub fn has_words(text: &str) -> bool {
    !tokenize(text).trim().is_empty()
}

pub struct Term {
    pub text: String,
    /// Has a digit, or a capital other than the query's first letter.
    pub is_name: bool,
    /// Another spelling of a word that has a term already.
    pub is_variant: bool,
}

/// Returns the distinct terms to search for, names first.
pub fn query_terms(query: &str) -> Vec<Term> {
    let (folded, mut terms) = (tokenize(&fold(query)), Vec::new());
    let (plain, mut seen) = (BTreeSet::from_iter(folded.split_whitespace()), BTreeSet::new());
    for (at, word) in indexed(query).split_whitespace().enumerate() {
        let text = word.to_ascii_lowercase();
        let is_name = word.contains(char::is_numeric)
            || word.chars().skip(usize::from(at == 0)).any(char::is_uppercase);
        terms.push(Term { is_name, is_variant: !plain.contains(&*text), text });
    }
    terms.sort_by_key(|it| !it.is_name);
    terms.retain(|it| !is_in(STOP_WORDS, &it.text) && seen.insert(it.text.clone()));
    let is_significant = |it: &Term| it.is_name || !is_in(AMBIGUOUS_STOP_WORDS, &it.text);
    if terms.iter().any(is_significant) {
        terms.retain(is_significant);
    }
    terms
}

/// Returns `query` without its stop words, unless it has none or nothing else.
pub fn keywords(query: &str) -> Option<String> {
    let words =
        query.split(|it: char| it.is_whitespace() || it.is_ascii_punctuation() || it == '’');
    let (dropped, kept): (Vec<_>, Vec<_>) = words
        .filter(|it| !it.is_empty())
        .partition(|it| is_in(STOP_WORDS, &it.to_ascii_lowercase()));
    (!dropped.is_empty() && !kept.is_empty()).then(|| kept.join(" "))
}

/// Returns the Jaccard similarity of two texts' words.
pub fn overlap(a: &str, b: &str) -> f64 {
    let texts = [a, b].map(|it| tokenize(&fold(it)));
    let [a, b] = texts.each_ref().map(|text| {
        BTreeSet::from_iter(text.split_whitespace().filter(|it| !is_in(STOP_WORDS, it)))
    });
    a.intersection(&b).count() as f64 / a.union(&b).count().max(1) as f64
}

fn is_in(list: &str, word: &str) -> bool {
    list.split(' ').any(|it| it == word)
}

/// Removes differences of case, width, ligatures and accents. Marks that are not optional, as in
/// Devanagari and kana, remain.
fn fold(text: &str) -> String {
    let mut folded = String::new();
    for letter in text.nfkd().flat_map(char::to_lowercase) {
        match letter {
            // Accents, and the vowel points of Hebrew and Arabic.
            '\u{300}'..='\u{36f}' | '\u{5b0}'..='\u{5bd}' | '\u{5c1}' | '\u{5c2}' => {}
            '\u{640}' | '\u{64b}'..='\u{65f}' => {}
            // Soft hyphens and joiners.
            '\u{ad}' | '\u{200c}' | '\u{200d}' | '\u{2060}' => {}
            'ß' => folded += "ss",
            'æ' => folded += "ae",
            'œ' => folded += "oe",
            'þ' => folded += "th",
            'đ' | 'ð' => folded.push('d'),
            'ħ' => folded.push('h'),
            'ı' => folded.push('i'),
            'ł' => folded.push('l'),
            'ø' => folded.push('o'),
            'ς' => folded.push('σ'),
            _ => folded.push(letter),
        }
    }
    folded.nfc().collect()
}

/// Spells "Zürich" as "zuerich".
fn expand_umlauts(text: &str) -> String {
    let text = text.nfc().collect::<String>().to_lowercase();
    text.replace('ä', "ae").replace(['ö', 'ø'], "oe").replace('ü', "ue").replace('å', "aa")
}

/// Spells "Wi-Fi" as "WiFi" and "O'Brien" as "OBrien". Contractions remain.
fn join_compounds(text: &str) -> String {
    let is_joint = |at: usize, letter: char| {
        let following = match letter {
            '-' | '\u{2010}' | '\u{2011}' => 1,
            '\'' | '’' => 3,
            _ => return false,
        };
        let mut rest = text[at..].chars().skip(1);
        text[..at].ends_with(char::is_alphabetic)
            && (0..following).all(|_| rest.next().is_some_and(char::is_alphanumeric))
    };
    text.char_indices().filter(|(at, it)| !is_joint(*at, *it)).map(|it| it.1).collect()
}

/// Tokenizes a text into space-separated words, which also strips query operators.
fn tokenize(text: &str) -> String {
    let (mut words, mut previous) = (String::new(), ' ');
    // Thai and Lao have no spaces, and single letters are not selective, so index bigrams.
    let uses_bigrams = |letter: char| ('\u{e00}'..='\u{eff}').contains(&letter);
    for letter in text.chars() {
        let category = || get_general_category(letter).abbreviation();
        match letter {
            _ if letter.is_ascii_alphanumeric() => words.push(letter),
            _ if letter.is_ascii() => words.push(' '),
            // The index drops emoji, so use their code points as tokens. Skip variation selectors.
            _ if category() == "So" => words += &format!(" _{} ", u32::from(letter)),
            '\u{fe00}'..='\u{fe0f}' => {}
            _ if !category().starts_with(['L', 'M', 'N']) => words.push(' '),
            // Chinese and Japanese have no spaces, and Korean has none before its particles.
            '\u{3040}'..='\u{9fff}' | '\u{ac00}'..='\u{d7a3}' => words.extend([' ', letter, ' ']),
            _ if !uses_bigrams(letter) => words.push(letter),
            _ if uses_bigrams(previous) => words.extend([previous, letter, ' ']),
            _ => words.push(' '),
        }
        previous = letter;
    }
    words
}
