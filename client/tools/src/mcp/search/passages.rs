//! Splits a text into passages that are short enough to embed.
//!
//! All processes that share a database must split alike, or they delete each other's entries.

use ring::digest::{SHA256, digest};

/// Keeps a heading together with its paragraph.
const BYTES_MIN: usize = 80;
/// About 128 tokens of English. The smallest models embed denser text in several parts.
const BYTES_MAX: usize = 600;

#[derive(Clone, Copy)]
pub struct Passage<'a> {
    pub offset: usize,
    pub text: &'a str,
}

impl Passage<'_> {
    /// Identifies the passage by content, so that edits elsewhere leave its entries valid.
    pub fn digest(&self) -> String {
        hex::encode(&digest(&SHA256, self.text.as_bytes()).as_ref()[..6])
    }
}

pub fn split(text: &str) -> Vec<Passage<'_>> {
    let (mut passages, mut rest) = (Vec::new(), text.trim_start());
    while !rest.is_empty() {
        let (first, others) = rest.split_at(first_len(rest));
        passages.push(Passage { offset: text.len() - rest.len(), text: first.trim_end() });
        rest = others.trim_start();
    }
    passages
}

/// Prefers the first paragraph break, which does not move when earlier paragraphs change.
fn first_len(text: &str) -> usize {
    let [min, max] = [BYTES_MIN, BYTES_MAX].map(|at| text.floor_char_boundary(at));
    let window = &text[min..max];
    let paragraph = ["\n\n", "\n\r\n", "\n#"].iter().filter_map(|it| window.find(it)).min();
    let other =
        ["\n", ". ", "。", " ", ","].iter().find_map(|it| Some(window.rfind(it)? + it.len()));
    paragraph.or(other.filter(|_| max < text.len())).map_or(max, |at| min + at)
}
