//! Suggestion dictionaries, stored as a list sorted by lowercased string.
//!
//! ```text
//! element: the string in lower case | 0 | the string | 0 | body
//! body:    score f32 | payload
//! ```

use cairn_store::list::SeekResult;
use cairn_store::{Edit, Result, Tree, Value};

use super::{EntryVisitor, corrupt_value};
use crate::base::failure::{Failure, Outcome};
use crate::base::lowercase::lower_case;

/// Maximum string length. The lower-case and original forms both fit in an element's first chunk.
pub(crate) const STRING_BYTES_MAX: usize = 1000;
/// Maximum size before the payload. Lower-casing grows a string by at most 50%.
const HEAD_BYTES_MAX: u64 = 3 * STRING_BYTES_MAX as u64;

pub(crate) fn body(score: f32, payload: &[u8]) -> Vec<u8> {
    [&score.to_le_bytes()[..], payload].concat()
}

/// Splits an entry's body into its score and payload.
pub(crate) fn split(body: &[u8]) -> (f32, &[u8]) {
    body.split_first_chunk()
        .map_or((f32::NAN, body), |(score, rest)| (f32::from_le_bytes(*score), rest))
}

pub(super) fn check(string: &[u8], body: &[u8]) -> Outcome {
    if !(1..=STRING_BYTES_MAX).contains(&string.len()) || string.contains(&0) {
        return Err(Failure::reply(
            "ERR a suggestion must be 1 to 1000 bytes and contain no NUL byte",
        ));
    }
    if split(body).0.is_nan() { Err(Failure::reply("ERR invalid score")) } else { Ok(()) }
}

fn head(string: &[u8]) -> Vec<u8> {
    [&lower_case(string)[..], b"\0", string, b"\0"].concat()
}

/// Splits an element into its lowercased string, original string and body.
fn parts(element: &[u8]) -> Result<[&[u8]; 3]> {
    let mut parts = element.splitn(3, |byte| *byte == 0);
    let mut next = || parts.next().ok_or_else(corrupt_value);
    Ok([next()?, next()?, next()?])
}

fn seek(tree: &Tree<'_>, head: &[u8]) -> Result<SeekResult> {
    tree.seek(|element| Ok(element[..element.len().min(head.len())].cmp(head)))
}

pub(super) fn put(edit: &mut Edit<'_>, string: &[u8], body: &[u8]) -> Result<bool> {
    let mut element = head(string);
    let SeekResult { place, is_there: exists } = seek(&edit.tree()?, &element)?;
    element.extend_from_slice(body);
    match exists {
        true => edit.list_set(place, &element).map(|_| false),
        false => edit.list_insert(place, &element).map(|()| true),
    }
}

pub(super) fn remove(edit: &mut Edit<'_>, string: &[u8]) -> Result<()> {
    let SeekResult { place, is_there: exists } = seek(&edit.tree()?, &head(string))?;
    if exists { edit.list_remove(place, 1) } else { Ok(()) }
}

/// Callback for the lower-case string, the original and its score. Returns `false` to stop.
type SuggestionVisitor<'e> = dyn FnMut(&[u8], &[u8], f32) -> bool + 'e;

#[derive(Clone, Copy)]
pub(crate) struct Suggestions<'a>(pub(super) Tree<'a>);

impl Suggestions<'_> {
    pub(crate) fn len(&self) -> u64 {
        self.0.len()
    }

    /// Returns the body stored for `string`.
    pub(crate) fn get(&self, string: &[u8]) -> Result<Option<Vec<u8>>> {
        let SeekResult { place, is_there: exists } = seek(&self.0, &head(string))?;
        let element = self.0.element(place)?.filter(|_| exists && !string.contains(&0));
        element.map(|element| Ok(parts(&element.to_vec()?)?[2].to_vec())).transpose()
    }

    pub(super) fn for_each(&self, each: &mut EntryVisitor<'_>) -> Result<()> {
        self.0.elements(0, false, &mut |element| {
            let element = element.to_vec()?;
            let [_, string, body] = parts(&element)?;
            each(string, body)
        })
    }

    /// Calls `each` in order for the suggestions whose lowercased string sorts at or after `lower`.
    pub(crate) fn walk(&self, lower: &[u8], each: &mut SuggestionVisitor<'_>) -> Result<()> {
        let from = self.0.seek(|element| Ok(element.cmp(lower)))?.place;
        self.0.elements(from, false, &mut |element: Value<'_>| {
            let head = super::bytes(element, 0..element.len().min(HEAD_BYTES_MAX))?;
            let [lower, string, body] = parts(&head)?;
            Ok(each(lower, string, split(body).0))
        })
    }
}
