//! Document storage.
//!
//! A small document is inline in its key's blob. A large one is a store list: the first element
//! holds each chunk's length as a u16, and the chunks follow. Chunk boundaries are arbitrary and
//! independent of the encoding. A list with one element is a small document that did not fit in the
//! blob with its key.

use std::borrow::Cow;
use std::ops::Range;

use cairn_store::{Record, Result, Tree, Type, Value, View};

use super::binary_encoding::{HEADER_BYTES_MAX, Header, corrupt_document};
use super::node::Node;

/// A read-only document.
pub(crate) enum Document<'a> {
    Whole(Cow<'a, [u8]>),
    Chunked(DocumentChunks<'a>),
}

/// The chunks of a large document.
pub(crate) struct DocumentChunks<'a> {
    tree: Tree<'a>,
    /// The end offset of each chunk.
    ends: Vec<u32>,
}

impl<'a> Document<'a> {
    /// Opens the document in `record`. Returns `None` if the key has another type.
    #[inline]
    pub(crate) fn open(view: &View<'a>, record: &Record<'a>) -> Result<Option<Document<'a>>> {
        if record.ty() != Type::Json {
            return Ok(None);
        }
        let Some(tree) = view.tree(record) else {
            return Ok(Some(Document::Whole(contiguous(record.value())?)));
        };
        let first = contiguous(tree.element(0)?.ok_or_else(corrupt_document)?)?;
        if tree.len() == 1 {
            return Ok(Some(Document::Whole(first)));
        }
        let lengths = first.as_chunks().0.iter().map(|len| u32::from(u16::from_le_bytes(*len)));
        let ends = lengths.scan(0u32, |end, len| {
            *end = end.checked_add(len)?;
            Some(*end)
        });
        let ends: Vec<u32> = ends.collect();
        if ends.len() as u64 + 1 != tree.len() {
            return Err(corrupt_document());
        }
        Ok(Some(Document::Chunked(DocumentChunks { tree, ends })))
    }

    /// Wraps an encoded value that is not stored under a key.
    pub(crate) fn of(bytes: &'a [u8]) -> Document<'a> {
        Document::Whole(Cow::Borrowed(bytes))
    }

    /// Returns the root value.
    #[inline]
    pub(crate) fn root(&self) -> Result<Node<'_>> {
        Node::root(self.start())
    }

    /// Returns the size of the binary encoding.
    pub(crate) fn len_bytes(&self) -> usize {
        match self {
            Document::Whole(bytes) => bytes.len(),
            Document::Chunked(parts) => parts.ends.last().map_or(0, |end| *end as usize),
        }
    }

    /// Serializes the whole document as compact JSON.
    pub(crate) fn text(&self) -> Result<Vec<u8>> {
        let mut text = Vec::new();
        self.root()?.print(&mut text)?;
        Ok(text)
    }

    #[inline]
    pub(super) fn start(&self) -> Cursor<'_> {
        match self {
            Document::Whole(bytes) => Cursor { parts: None, at: 0, window: bytes },
            Document::Chunked(parts) => Cursor { parts: Some(parts), at: 0, window: &[] },
        }
    }
}

fn contiguous(value: Value<'_>) -> Result<Cow<'_, [u8]>> {
    match value.as_inline() {
        Some(bytes) => Ok(Cow::Borrowed(bytes)),
        None => value.to_vec().map(Cow::Owned),
    }
}

impl<'a> DocumentChunks<'a> {
    pub(super) fn count(&self) -> usize {
        self.ends.len()
    }

    /// Returns the index of the chunk that contains offset `at`, or the last one if `at` is past
    /// the end.
    pub(super) fn index_at(&self, at: usize) -> usize {
        self.ends.partition_point(|end| *end as usize <= at).min(self.count() - 1)
    }

    /// Returns a chunk's byte range in the document.
    pub(super) fn range(&self, number: usize) -> Range<usize> {
        let start = number.checked_sub(1).map_or(0, |before| self.ends[before]);
        start as usize..self.ends[number] as usize
    }

    /// Returns the bytes from `at` to the end of its chunk. Never empty.
    fn window(&self, at: usize) -> Result<&'a [u8]> {
        let number = self.index_at(at);
        let (part, range) = (self.tree.element(number as u64 + 1)?, self.range(number));
        match part.and_then(|part| part.as_inline()) {
            Some(part) if part.len() == range.len() && at < range.end => {
                Ok(&part[at - range.start..])
            }
            _ => Err(corrupt_document()),
        }
    }
}

/// A position in a document. Loads chunks lazily.
#[derive(Clone, Copy)]
pub(super) struct Cursor<'d> {
    parts: Option<&'d DocumentChunks<'d>>,
    pub(super) at: usize,
    /// The rest of the current chunk; empty until it is loaded.
    window: &'d [u8],
}

impl<'d> Cursor<'d> {
    #[inline]
    pub(super) fn skip(&mut self, len: usize) {
        self.at += len;
        self.window = self.window.get(len..).unwrap_or_default();
    }

    /// Reads `len` bytes, copying them only if they span chunks.
    #[inline]
    pub(super) fn take(&mut self, len: usize) -> Result<Cow<'d, [u8]>> {
        if len > 0 && self.window.is_empty() {
            self.load()?;
        }
        if let Some(bytes) = self.window.get(..len) {
            self.skip(len);
            return Ok(Cow::Borrowed(bytes));
        }
        let mut bytes = Vec::new();
        self.copy(len, &mut bytes)?;
        Ok(Cow::Owned(bytes))
    }

    /// Copies the next `len` bytes to `out`.
    pub(super) fn copy(&mut self, mut len: usize, out: &mut Vec<u8>) -> Result<()> {
        out.reserve(len.min(self.document_bytes()));
        while len > 0 {
            if self.window.is_empty() {
                self.load()?;
            }
            let chunk = &self.window[..len.min(self.window.len())];
            out.extend_from_slice(chunk);
            self.skip(chunk.len());
            len -= chunk.len();
        }
        Ok(())
    }

    /// Reads a value's header, and advances to its body.
    #[inline]
    pub(super) fn read_header(&mut self) -> Result<Header> {
        let (head, len) = match Header::read(self.window) {
            Some(read) => read,
            None => self.read_split_header()?,
        };
        self.skip(len);
        Ok(head)
    }

    fn read_split_header(&mut self) -> Result<(Header, usize)> {
        self.load()?;
        let len = HEADER_BYTES_MAX.min(self.document_bytes() - self.at);
        Header::read(&{ *self }.take(len)?).ok_or_else(corrupt_document)
    }

    fn load(&mut self) -> Result<()> {
        self.window = self.parts.ok_or_else(corrupt_document)?.window(self.at)?;
        Ok(())
    }

    fn document_bytes(&self) -> usize {
        match self.parts {
            Some(parts) => parts.ends.last().map_or(0, |end| *end as usize),
            None => self.at + self.window.len(),
        }
    }
}
