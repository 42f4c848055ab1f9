//! HIGHLIGHT and SUMMARIZE: marks matches in a text and extracts fragments around them.

use std::collections::BTreeSet;
use std::ops::Range;

use super::language::Language;
use super::terms::stem_term;
use super::tokenizer::{TextVersion, spans, word_at};

/// The tags placed around a match.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tags<'a> {
    pub(crate) open: &'a [u8],
    pub(crate) close: &'a [u8],
}

/// The options of SUMMARIZE.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Summary<'a> {
    pub(crate) fragments: usize,
    /// Words per fragment.
    pub(crate) words: usize,
    /// The text appended to each fragment.
    pub(crate) separator: &'a [u8],
}

/// A tokenized text with its matches.
pub(crate) struct Marked<'a> {
    text: &'a [u8],
    /// Each word's byte range and whether it matches.
    words: Vec<(Range<usize>, bool)>,
}

impl<'a> Marked<'a> {
    /// Finds the words that match `terms`, also by stem if a language is given.
    pub(crate) fn new(
        text: &'a [u8],
        terms: &BTreeSet<Vec<u8>>,
        stems: Option<Language>,
        version: TextVersion,
    ) -> Self {
        let words = spans(text, version).map(|span| {
            // Stemming a word takes several steps.
            cairn_protocol::fuel::burn(8);
            let word = word_at(text, span.clone());
            let has_stem = |it: Language| terms.contains(&stem_term(&it.stem(&word, version)));
            (span, terms.contains(&word) || stems.is_some_and(has_stem))
        });
        Marked { text, words: words.collect() }
    }

    /// Returns an upper bound on the word list's size, assuming one byte and one separator per
    /// word.
    pub(crate) fn max_memory_bytes(text: &[u8]) -> u64 {
        (text.len().div_ceil(2) * size_of::<(Range<usize>, bool)>()) as u64
    }

    /// Returns an upper bound on the output size of [`Marked::render`].
    pub(crate) fn max_output_bytes(
        &self,
        tags: Option<Tags<'_>>,
        summary: Option<Summary<'_>>,
    ) -> u64 {
        let beside = tags.map_or(0, |tags| tags.open.len() + tags.close.len())
            + summary.map_or(0, |summary| summary.separator.len());
        let matches = self.words.iter().filter(|(_, is_match)| *is_match).count() as u64;
        self.text.len() as u64 + (matches + 1).saturating_mul(beside as u64)
    }

    /// Returns the text, highlighted if `tags` is given and summarized if `summary` is.
    pub(crate) fn render(&self, tags: Option<Tags<'_>>, summary: Option<Summary<'_>>) -> Vec<u8> {
        let mut out = Vec::new();
        let Some(summary) = summary.filter(|_| !self.words.is_empty()) else {
            self.push(0..self.text.len(), &self.words, tags, &mut out);
            return out;
        };
        for words in self.fragments(summary) {
            let words = &self.words[words];
            self.push(words[0].0.start..words[words.len() - 1].0.end, words, tags, &mut out);
            out.extend_from_slice(summary.separator);
        }
        out
    }

    /// Appends the byte range `part` of the text, highlighting the matches among its `words`.
    fn push(
        &self,
        part: Range<usize>,
        words: &[(Range<usize>, bool)],
        tags: Option<Tags<'_>>,
        out: &mut Vec<u8>,
    ) {
        let mut from = part.start;
        // Adjacent CJK characters share one pair of tags.
        for run in words.chunk_by(|one, next| one.1 == next.1 && one.0.end == next.0.start) {
            if let Some(Tags { open, close }) = tags.filter(|_| run[0].1) {
                let word = run[0].0.start..run[run.len() - 1].0.end;
                out.extend(
                    [&self.text[from..word.start], open, &self.text[word.clone()], close].concat(),
                );
                from = word.end;
            }
        }
        out.extend_from_slice(&self.text[from..part.end]);
    }

    /// Returns the word ranges of the fragments with the most matches, in text order, or the text's
    /// start if none match.
    fn fragments(&self, summary: Summary<'_>) -> Vec<Range<usize>> {
        let (len, count) = (summary.words.clamp(1, self.words.len()), self.words.len());
        // Groups of matches that fit in one fragment: first, last and count.
        let mut groups: Vec<(usize, usize, usize)> = Vec::new();
        for at in (0..count).filter(|at| self.words[*at].1) {
            match groups.last_mut() {
                Some((first, last, matches)) if at - *first < len => {
                    (*last, *matches) = (at, *matches + 1)
                }
                _ => groups.push((at, at, 1)),
            }
        }
        if groups.is_empty() {
            return std::iter::once(0..len).collect();
        }
        groups.sort_by_key(|(.., matches)| std::cmp::Reverse(*matches));
        groups.truncate(summary.fragments.max(1));
        groups.sort_unstable();
        let mut fragments: Vec<Range<usize>> = Vec::new();
        for (at, &(first, last, _)) in groups.iter().enumerate() {
            let context = (summary.words.max(1) - (last + 1 - first)) / 2;
            let earliest = fragments.last().map_or(0, |before| before.end);
            let latest = groups.get(at + 1).map_or(count, |(next, ..)| *next);
            let start = first.saturating_sub(context).max(earliest);
            fragments.push(start..(last + 1).saturating_add(context).min(latest));
        }
        fragments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn highlights_and_summarizes_matches() {
        let terms = BTreeSet::from([b"fox".to_vec(), stem_term(b"jump")]);
        let tags = Some(Tags { open: b"[", close: b"]" });
        let summary = |fragments, words| Some(Summary { fragments, words, separator: b"|" });
        let long = "one two Fox three four five six fox, jumping seven eight.";
        for (text, tags, summary, wanted) in [
            ("", tags, summary(3, 5), ""),
            ("(The FOX jumps!)", tags, None, "(The [FOX] [jumps]!)"),
            ("no such word here", tags, summary(3, 2), "no such|"),
            (long, None, summary(3, 3), "two Fox three|fox, jumping|"),
            (long, tags, summary(1, 4), "six [fox], [jumping] seven|"),
            (long, None, summary(0, 0), "Fox|"),
            ("a fox", None, summary(9, usize::MAX), "a fox|"),
        ] {
            let marked = Marked::new(
                text.as_bytes(),
                &terms,
                Some(Language::default()),
                TextVersion::Unicode,
            );
            let shown = marked.render(tags, summary);
            assert_eq!(String::from_utf8_lossy(&shown), wanted);
            assert!(shown.len() as u64 <= marked.max_output_bytes(tags, summary));
        }
    }
}
