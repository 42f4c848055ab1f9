//! Writes a changed document: a small one whole, and only the modified chunks of a large one.

use std::borrow::Cow;
use std::ops::Range;

use cairn_store::{Edit, Result, Store};

use super::document::{Document, DocumentChunks};

/// Maximum size of an unchunked document. It fits a vector of 1,536 doubles plus some text.
pub(crate) const WHOLE_BYTES_MAX: usize = 16_000;
/// Maximum chunk size. With its header, a chunk fills a 4 KiB block.
pub(crate) const CHUNK_BYTES: usize = 4080;
/// A chunk that shrinks below this is merged with the next.
pub(crate) const CHUNK_BYTES_MIN: usize = 1024;

/// A replacement for a byte range.
pub(super) struct Splice<'v> {
    pub(super) range: Range<usize>,
    pub(super) bytes: Cow<'v, [u8]>,
}

impl Splice<'_> {
    pub(super) fn noop(at: usize) -> Self {
        Splice { range: at..at, bytes: Cow::Borrowed(&[]) }
    }

    pub(super) fn growth(&self) -> isize {
        self.bytes.len() as isize - self.range.len() as isize
    }
}

/// An update to a document. It owns its data and does not borrow from the store.
pub(crate) enum DocumentChange {
    /// A replacement for the entire encoded document.
    Whole(Vec<u8>),
    Parts {
        /// The replacements, in document order.
        runs: Vec<ChunkRun>,
        /// The new lengths of all chunks, if any changed.
        lengths: Option<Vec<u8>>,
    },
}

/// A replacement for consecutive chunks.
pub(crate) struct ChunkRun {
    parts: Range<usize>,
    bytes: Vec<u8>,
}

impl DocumentChange {
    /// Builds a change from sorted, non-overlapping splices. `len` is the resulting size in bytes.
    pub(super) fn of(
        document: &Document<'_>,
        splices: &[Splice<'_>],
        len: usize,
    ) -> Result<DocumentChange> {
        match document {
            // Hysteresis, so that a document near the limit does not keep switching representation.
            Document::Chunked(parts) if len > WHOLE_BYTES_MAX / 2 => {
                let runs = runs_of(document, parts, splices)?;
                Ok(DocumentChange::Parts { lengths: lengths_with(parts, &runs), runs })
            }
            _ => spliced(document, 0..document.len_bytes(), splices).map(DocumentChange::Whole),
        }
    }

    /// Returns a change that leaves `document` unmodified.
    pub(crate) fn noop(document: &Document<'_>) -> DocumentChange {
        match document {
            Document::Whole(bytes) => DocumentChange::Whole(bytes.to_vec()),
            Document::Chunked(_) => DocumentChange::Parts { runs: Vec::new(), lengths: None },
        }
    }

    /// Returns the whole document with the change applied.
    pub(crate) fn into_whole(self, document: &Document<'_>) -> Result<Vec<u8>> {
        match (self, document) {
            (DocumentChange::Whole(bytes), _) => Ok(bytes),
            (DocumentChange::Parts { runs, .. }, Document::Chunked(parts)) => {
                let splice = |run: ChunkRun| {
                    let range =
                        parts.range(run.parts.start).start..parts.range(run.parts.end - 1).end;
                    Splice { range, bytes: run.bytes.into() }
                };
                let splices: Vec<_> = runs.into_iter().map(splice).collect();
                spliced(document, 0..document.len_bytes(), &splices)
            }
            (DocumentChange::Parts { .. }, Document::Whole(_)) => {
                Err(super::binary_encoding::corrupt_document())
            }
        }
    }

    /// Returns an upper bound on the content bytes that the change adds.
    pub(crate) fn cost(&self, key_len: usize) -> u64 {
        match self {
            DocumentChange::Whole(bytes) => {
                DocumentChange::cost_of_whole(key_len, bytes.len() as u64)
            }
            DocumentChange::Parts { runs, lengths } => {
                let chunks =
                    runs.iter().flat_map(|run| split_chunks(&run.bytes)).chain(lengths.as_deref());
                chunks.map(|chunk| Store::element_cost(chunk.len() as u64)).sum()
            }
        }
    }

    /// Returns an upper bound on the accounted size of a key with a document of `len` bytes.
    pub(crate) fn cost_of_whole(key_len: usize, len: u64) -> u64 {
        if Store::fits_inline(key_len, len) && len <= WHOLE_BYTES_MAX as u64 {
            return Store::cost(key_len, len);
        }
        let count = len.div_ceil(CHUNK_BYTES as u64);
        let parts =
            count * Store::element_cost(CHUNK_BYTES as u64) + Store::element_cost(2 * count);
        // For a chunked document, the key's record holds a list header instead of the value.
        Store::cost(key_len, 32) + Store::list_cost() + parts
    }

    /// Writes the chunks to the document's list, which must be empty for a whole document.
    pub(crate) fn write_chunks(&self, edit: &mut Edit<'_>) -> Result<()> {
        match self {
            DocumentChange::Whole(bytes) => {
                let lengths =
                    split_chunks(bytes).flat_map(|part| (part.len() as u16).to_le_bytes());
                edit.list_push_back(&lengths.collect::<Vec<u8>>())?;
                split_chunks(bytes).try_for_each(|part| edit.list_push_back(part))
            }
            DocumentChange::Parts { runs, lengths } => {
                // In reverse, so that the indexes of the other runs stay valid.
                runs.iter().rev().try_for_each(|run| run.write(edit))?;
                lengths.iter().try_for_each(|lengths| edit.list_set(0, lengths).map(drop))
            }
        }
    }
}

impl ChunkRun {
    fn write(&self, edit: &mut Edit<'_>) -> Result<()> {
        let (mut index, end) = (self.parts.start as u64 + 1, self.parts.end as u64 + 1);
        for part in split_chunks(&self.bytes) {
            match index < end {
                true => drop(edit.list_set(index, part)?),
                false => edit.list_insert(index, part)?,
            }
            index += 1;
        }
        if index < end { edit.list_remove(index, end - index) } else { Ok(()) }
    }
}

/// Splits `bytes` into as few chunks as possible, of nearly equal size.
fn split_chunks(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let count = bytes.len().div_ceil(CHUNK_BYTES) as u64;
    let border = move |number: u64| (bytes.len() as u64 * number / count) as usize;
    (0..count).map(move |number| &bytes[border(number)..border(number + 1)])
}

/// Returns a range of the document with its splices applied.
fn spliced(
    document: &Document<'_>,
    range: Range<usize>,
    splices: &[Splice<'_>],
) -> Result<Vec<u8>> {
    let growth = splices.iter().map(Splice::growth).sum();
    let (mut out, mut old) =
        (Vec::with_capacity(range.len().saturating_add_signed(growth)), document.start());
    old.skip(range.start);
    for splice in splices.iter().filter(|splice| !is_noop(splice)) {
        old.copy(splice.range.start - old.at, &mut out)?;
        out.extend_from_slice(&splice.bytes);
        old.skip(splice.range.len());
    }
    old.copy(range.end - old.at, &mut out)?;
    Ok(out)
}

fn is_noop(splice: &Splice<'_>) -> bool {
    splice.range.is_empty() && splice.bytes.is_empty()
}

fn runs_of(
    document: &Document<'_>,
    parts: &DocumentChunks<'_>,
    mut splices: &[Splice<'_>],
) -> Result<Vec<ChunkRun>> {
    let mut runs = Vec::new();
    while let Some(skipped) = splices.iter().position(|splice| !is_noop(splice)) {
        splices = &splices[skipped..];
        let first = parts.index_at(splices[0].range.start);
        let (start, mut last) = (parts.range(first).start, first);
        let (mut taken, mut growth) = (0, 0);
        loop {
            while let Some(splice) = splices.get(taken)
                && parts.index_at(splice.range.start) <= last
            {
                last = last.max(parts.index_at(splice.range.end.saturating_sub(1)));
                (taken, growth) = (taken + 1, growth + splice.growth());
            }
            let len = (parts.range(last).end - start).saturating_add_signed(growth);
            if len >= CHUNK_BYTES_MIN || last + 1 == parts.count() {
                break;
            }
            last += 1;
        }
        let bytes = spliced(document, start..parts.range(last).end, &splices[..taken])?;
        runs.push(ChunkRun { parts: first..last + 1, bytes });
        splices = &splices[taken..];
    }
    Ok(runs)
}

/// Returns the lengths of all chunks after writing `runs`, or `None` if they are unchanged.
fn lengths_with(parts: &DocumentChunks<'_>, runs: &[ChunkRun]) -> Option<Vec<u8>> {
    let old = |numbers: Range<usize>| numbers.map(|number| parts.range(number).len());
    if runs.iter().all(|run| split_chunks(&run.bytes).map(<[u8]>::len).eq(old(run.parts.clone()))) {
        return None;
    }
    let (mut lengths, mut done) = (Vec::with_capacity(parts.count() + 1), 0);
    for run in runs {
        lengths.extend(old(done..run.parts.start).chain(split_chunks(&run.bytes).map(<[u8]>::len)));
        done = run.parts.end;
    }
    lengths.extend(old(done..parts.count()));
    Some(lengths.into_iter().flat_map(|len| (len as u16).to_le_bytes()).collect())
}
