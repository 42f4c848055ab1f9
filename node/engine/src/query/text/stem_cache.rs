//! A thread-local stem cache. Stemming dominates the cost of processing a word.

use std::cell::RefCell;

use super::language::Language;
use super::tokenizer::TextVersion;

/// Log2 of the slot count; the cache takes half a megabyte.
const BITS: u32 = 14;
/// Maximum length of a cached word or stem.
const WORD_BYTES: usize = 13;

thread_local! {
    static STEMS: RefCell<StemCache> = RefCell::new(StemCache(vec![[0; 2]; 1 << BITS]));
}

/// A stem cache. Each slot holds two integers: a word packed with its length, language and
/// tokenizer version, and its packed stem. No result depends on the cache.
pub(super) struct StemCache(Vec<[u128; 2]>);

impl StemCache {
    pub(super) fn with(work: impl FnOnce(&mut StemCache)) {
        STEMS.with_borrow_mut(work);
    }

    /// Appends the stem of a word.
    pub(super) fn push(
        &mut self,
        word: &[u8],
        (language, version): (Language, TextVersion),
        out: &mut Vec<u8>,
    ) {
        let packed = |word: &[u8]| {
            let mut bytes = [0; 3 + WORD_BYTES];
            bytes[..3].copy_from_slice(&[word.len() as u8, language as u8, version as u8]);
            bytes.get_mut(3..3 + word.len())?.copy_from_slice(word);
            Some(u128::from_le_bytes(bytes))
        };
        let Some(key) = packed(word) else { return out.extend(language.stem(word, version)) };
        let hash = (key as u64 ^ (key >> 64) as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let place = &mut self.0[(hash >> (u64::BITS - BITS)) as usize];
        if place[0] == key {
            let [len, _, _, stem @ ..] = place[1].to_le_bytes();
            return out.extend_from_slice(&stem[..len.into()]);
        }
        let stem = language.stem(word, version);
        *place = packed(&stem).map_or(*place, |stem| [key, stem]);
        out.extend(stem);
    }
}
