//! Blobs: blocks that hold a key and its value.

mod overflow_keys;

use crate::alloc::Alloc;
use crate::btree::{Btree, chunk_len, verified_chunk_len};
use crate::error::{Result, StoreError};
use crate::heap::{Cell, Heap, Offset};
use crate::keyspace::View;
use crate::layout::pool::{BIRTH_MASK, BLOCK_MAX, CHUNK_BYTES, HEADER, OFFSET_MASK, blob, kind};
use crate::media::non_temporal_copy;
use crate::persist::Mem;
pub use crate::value_types::{Encoding, Type};
use overflow_keys::{StoredKey, overflow_bytes};
use std::ops::Range;

/// Maximum value size: 512 MiB, as in Redis.
pub const VALUE_MAX_BYTES: u64 = 512 << 20;

/// Maps chunk numbers to chunk offsets.
pub(crate) type Chunks = Btree<1, 1, true>;

/// A value's metadata.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Meta {
    /// The value's type.
    pub ty: Type,
    /// The encoding reported to clients.
    pub encoding: Encoding,
    /// Expiry time, in ms since the Unix epoch.
    pub deadline_ms: Option<u64>,
}

/// A view of a key and its value in the pool.
#[derive(Clone, Copy)]
pub struct Record<'a> {
    pub(crate) at: Offset,
    /// The value's metadata.
    pub meta: Meta,
    name: StoredKey<'a>,
    value: Value<'a>,
}

impl std::fmt::Debug for Record<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Record")
            .field("key", &self.key())
            .field("meta", &self.meta)
            .field("value_len", &self.value.len())
            .finish()
    }
}

/// A stored value, by representation.
#[derive(Clone, Copy)]
pub enum Value<'a> {
    /// In the key's blob.
    Inline(&'a [u8]),
    /// A large value, stored in chunks.
    Chunked(Chunked<'a>),
    /// A tree-backed collection. Use [`crate::View::tree`] to read it.
    Tree(Roots),
}

/// Extra fields in a stream's blob: the accounted size of its metadata list, then the stream-wide
/// metadata words that the engine defines.
pub(crate) type StreamFields = [u64; 1 + blob::STREAM_WORDS];

/// Tree roots and counts of a collection too large for its blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Roots {
    /// Root of the member trie, or of the chunk tree for list elements or stream entries.
    pub(crate) tree: u64,
    pub(crate) len: u64,
    /// Accounted size of the elements.
    pub(crate) bytes: u64,
    /// Root of a sorted set's order tree, a hash's field expiry tree, or a stream's metadata list.
    pub(crate) order: u64,
}

/// A value in chunks of 16,368 bytes. Missing chunks and the tails of short chunks read as zeros.
#[derive(Clone, Copy)]
pub struct Chunked<'a> {
    pub(crate) mem: &'a Mem,
    pub(crate) tree: Offset,
    len: u64,
    /// The reader has already verified the chunks that it will read.
    is_verified: bool,
}

/// A handle to a chunked value that does not borrow the pool. Read it with
/// [`crate::Pin::large_value`], which does not verify it: read the range once before taking a handle.
///
/// While the pin under which it was found is held, equal handles from other roots of that pool
/// denote the same value: a pinned block is never modified or reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LargeValue {
    tree: Offset,
    len: u64,
}

impl LargeValue {
    /// Resolves the handle in the pool that it came from.
    pub(crate) fn resolve(self, mem: &Mem) -> Value<'_> {
        Value::Chunked(Chunked { mem, tree: self.tree, len: self.len, is_verified: true })
    }
}

/// Identifies a value within one pool. Once a value has been pinned, equal ids imply equal bytes: a
/// change writes a new block, and a reused block has a later birth epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ValueId {
    block: Offset,
    birth: u64,
    len: u64,
}

impl View<'_> {
    /// Returns the id of a string in this view. A chunked string keeps its id when it is renamed or
    /// its TTL changes.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when it is outside the pool.
    pub fn value_id(&self, record: &Record<'_>) -> Result<ValueId> {
        let block = match record.value {
            Value::Chunked(Chunked { tree, .. }) if tree != 0 => tree & OFFSET_MASK,
            _ => record.at,
        };
        Ok(ValueId { block, birth: self.mem.word(block)? & BIRTH_MASK, len: record.value.len() })
    }
}

static ZEROS: [u8; CHUNK_BYTES] = [0; CHUNK_BYTES];

impl<'a> Value<'a> {
    /// Length in bytes; 0 for a tree-backed collection.
    pub fn len(&self) -> u64 {
        match self {
            Value::Inline(bytes) => bytes.len() as u64,
            Value::Chunked(chunks) => chunks.len,
            Value::Tree(_) => 0,
        }
    }

    /// Whether the value is a tree-backed collection.
    pub fn is_tree(&self) -> bool {
        matches!(self, Value::Tree(_))
    }

    /// Whether the value's length is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes of an inline value.
    pub fn as_inline(&self) -> Option<&'a [u8]> {
        match self {
            Value::Inline(bytes) => Some(bytes),
            Value::Chunked(_) | Value::Tree(_) => None,
        }
    }

    /// Returns a handle to a chunked value.
    pub fn as_large(&self) -> Option<LargeValue> {
        match self {
            Value::Chunked(Chunked { tree, len, .. }) => {
                Some(LargeValue { tree: *tree, len: *len })
            }
            Value::Inline(_) | Value::Tree(_) => None,
        }
    }

    /// The value, or its first chunk.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when that chunk is corrupt.
    pub fn head(&self) -> Result<&'a [u8]> {
        if let Value::Inline(bytes) = self {
            return Ok(bytes);
        }
        let mut head: &[u8] = &[];
        self.read(0..CHUNK_BYTES as u64, |piece| {
            if head.is_empty() {
                head = piece;
            }
        })?;
        Ok(head)
    }

    /// Passes the bytes of `range`, clamped to the value, to `sink` one chunk at a time.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a chunk is corrupt.
    pub fn read(&self, range: Range<u64>, mut sink: impl FnMut(&'a [u8])) -> Result<()> {
        let range = range.start.min(self.len())..range.end.min(self.len());
        if range.is_empty() {
            return Ok(());
        }
        match self {
            Value::Inline(bytes) => sink(&bytes[range.start as usize..range.end as usize]),
            Value::Chunked(chunks) => chunks.read(range, &mut sink)?,
            Value::Tree(_) => {}
        }
        Ok(())
    }

    /// Returns the pages of `range` that are not in memory. A round may find only those of the value's
    /// tree, so repeat after fetching them.
    pub fn missing_pages(&self, range: Range<u64>) -> crate::MissingPages {
        match self {
            Value::Chunked(chunks) if chunks.mem.is_paged() => {
                chunks.mem.probe(|| chunks.want(range)).err().unwrap_or_default()
            }
            _ => Vec::new(),
        }
    }

    /// Copies the whole value into a vector.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when a chunk is corrupt.
    pub fn to_vec(&self) -> Result<Vec<u8>> {
        let mut out = Vec::with_capacity(self.len().min(VALUE_MAX_BYTES) as usize);
        self.read(0..self.len(), |piece| out.extend_from_slice(piece))?;
        Ok(out)
    }
}

/// Chunks of a paged pool that are read from the disk together.
const READ_AHEAD_CHUNKS: u64 = 128;

impl<'a> Chunked<'a> {
    /// Within a probe, records the missing pages of a range.
    pub(crate) fn want(&self, range: Range<u64>) {
        if range.is_empty() {
            return;
        }
        let size = CHUNK_BYTES as u64;
        let _ = Chunks::visit(self.mem, self.tree, &[range.start / size], &mut |&[n], &[chunk]| {
            let is_wanted = n * size < range.end;
            if is_wanted {
                let len = self.len.saturating_sub(n * size).min(size) as usize;
                let _ = self.mem.check_resident(chunk, HEADER + len);
            }
            Ok(is_wanted)
        });
    }

    fn read(&self, range: Range<u64>, sink: &mut impl FnMut(&'a [u8])) -> Result<()> {
        let size = CHUNK_BYTES as u64;
        let (mut at, mut ahead) = (range.start, 0);
        let last = (range.end - 1) / size;
        Chunks::visit(self.mem, self.tree, &[range.start / size], &mut |&[number], &[chunk]| {
            if number > last {
                return Ok(false);
            }
            if number >= ahead {
                ahead = number + READ_AHEAD_CHUNKS;
                self.mem.read_ahead(|| self.want(number * size..range.end.min(ahead * size)));
            }
            emit_zeros(&mut at, number * size, sink);
            let len = match self.is_verified {
                true => verified_chunk_len(self.mem, chunk)?,
                false => chunk_len(self.mem, chunk)?,
            };
            let bytes = self.mem.bytes(chunk + HEADER as u64, len)?;
            let from = (at - number * size) as usize;
            let to = (range.end - number * size).min(bytes.len() as u64) as usize;
            if from < to {
                sink(&bytes[from..to]);
                at += (to - from) as u64;
            }
            Ok(true)
        })?;
        emit_zeros(&mut at, range.end, sink);
        Ok(())
    }
}

fn emit_zeros<'a>(at: &mut u64, upto: u64, sink: &mut impl FnMut(&'a [u8])) {
    while *at < upto {
        let piece = (upto - *at).min(CHUNK_BYTES as u64);
        cairn_protocol::fuel::burn_bytes(piece as usize);
        sink(&ZEROS[..piece as usize]);
        *at += piece;
    }
}

/// If `is_present`, reads the word at `next` and advances past it.
#[inline(always)]
fn optional_word(mem: &Mem, next: &mut Offset, is_present: bool) -> Result<Option<u64>> {
    if !is_present {
        return Ok(None);
    }
    *next += 8;
    mem.word(*next - 8).map(Some)
}

impl<'a> Record<'a> {
    /// Reads and verifies the blob at `at`.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the block is not a valid blob.
    #[inline]
    pub(crate) fn read(mem: &'a Mem, at: Offset) -> Result<Record<'a>> {
        Record::read_inlined(mem, at)
    }

    /// [`Record::read`] for hot paths: the record stays in registers, and unused fields are not decoded.
    #[inline(always)]
    pub(crate) fn read_inlined(mem: &'a Mem, at: Offset) -> Result<Record<'a>> {
        Record::read_as::<false, true>(mem, at)
    }

    /// Reads a blob whose value is not needed, such as one that was just written or is being
    /// replaced. A trusted blob is not verified.
    #[inline(always)]
    pub(crate) fn read_metadata(mem: &'a Mem, at: Offset) -> Result<Record<'a>> {
        Record::read_as::<false, false>(mem, at)
    }

    #[cold]
    fn read_overflowing(mem: &'a Mem, at: Offset) -> Result<Record<'a>> {
        Record::read_as::<true, true>(mem, at)
    }

    /// Decodes the blob at `at`. `OVERFLOWING` selects the variant for keys stored outside the
    /// blob, so that the common path tests for them only once.
    #[inline(always)]
    fn read_as<const OVERFLOWING: bool, const IS_DATA: bool>(
        mem: &'a Mem,
        at: Offset,
    ) -> Result<Record<'a>> {
        mem.enter(at, None)?;
        let word = mem.word(at)?;
        let mut count = mem.half(at + 8)?;
        if (word >> 48) as u8 != kind::BLOB {
            return Err(StoreError::corrupt("a block where a key should be", at));
        }
        let mut aux = (word >> 56) as u8;
        if aux & blob::TYPE_MASK == blob::NUMBERED {
            (aux, count) = (aux & !blob::TYPE_MASK, count & blob::NON_NUMBER_MASK);
        }
        let (ty, encoding) = (Type::from_u8(aux & blob::TYPE_MASK), Encoding::from_u8(count as u8));
        let (Some(ty), Some(encoding)) = (ty, encoding) else {
            return Err(StoreError::corrupt("a key of an unknown type", at));
        };
        let mut next = at + HEADER as u64;
        let deadline_ms = optional_word(mem, &mut next, aux & blob::DEADLINE != 0)?;
        let long_key = optional_word(mem, &mut next, aux & blob::LONG_KEY != 0)?;
        let nested = aux & blob::NESTED != 0;
        let tree = optional_word(mem, &mut next, nested)?;
        let nested_len = optional_word(mem, &mut next, nested)?;
        let bytes = optional_word(mem, &mut next, nested && ty != Type::String)?;
        let order = optional_word(mem, &mut next, nested && ty != Type::String)?;
        if nested && ty.has_two_lists() {
            next += size_of::<StreamFields>() as u64;
        }
        let mut key_len = long_key.unwrap_or(u64::from(count >> 8 & 0xff));
        if key_len > blob::KEY_INLINE_MAX as u64 {
            if !OVERFLOWING {
                return Record::read_overflowing(mem, at);
            }
            if key_len > blob::KEY_MAX as u64 {
                return Err(StoreError::corrupt("a key that exceeds the maximum length", at));
            }
            key_len = blob::OVERFLOW_FIELDS as u64;
        }
        let inline_len = if nested { 0 } else { (count >> 16) as usize };
        let len = (next - at) as usize + key_len as usize + inline_len;
        if len > BLOCK_MAX {
            return Err(StoreError::corrupt(
                "a key and value that exceed the maximum block size",
                at,
            ));
        }
        cairn_protocol::fuel::burn_bytes(len);
        if IS_DATA { mem.verify_data(at, len) } else { mem.verify(at, len) }?;
        let key = mem.bytes(next, key_len as usize)?;
        let name = if OVERFLOWING { StoredKey::Overflowing(mem) } else { StoredKey::Inline(key) };
        let value = match (tree, nested_len, bytes, order) {
            (Some(tree), Some(len), Some(bytes), Some(order)) => {
                Value::Tree(Roots { tree, len, bytes, order })
            }
            (Some(tree), Some(len), ..) => {
                Value::Chunked(Chunked { mem, tree, len, is_verified: false })
            }
            _ => Value::Inline(mem.bytes(next + key_len, (count >> 16) as usize)?),
        };
        Ok(Record { at, meta: Meta { ty, encoding, deadline_ms }, name, value })
    }

    /// Returns the value.
    #[inline]
    pub fn value(&self) -> Value<'a> {
        self.value
    }

    /// Returns the value's type.
    #[inline]
    pub fn ty(&self) -> Type {
        self.meta.ty
    }

    /// Returns the encoding reported to clients.
    #[inline]
    pub fn encoding(&self) -> Encoding {
        self.meta.encoding
    }

    /// Expiry time, in ms since the Unix epoch.
    #[inline]
    pub fn deadline_ms(&self) -> Option<u64> {
        self.meta.deadline_ms
    }

    /// The record's offset in the pool, for corruption reports.
    pub fn offset(&self) -> u64 {
        self.at
    }

    /// Returns the blob's length, before rounding up to a size class.
    #[inline]
    pub(crate) fn len(&self) -> usize {
        let inline = self.value.as_inline().map_or(0, <[u8]>::len);
        let deadline = self.meta.deadline_ms.is_some();
        blob_len(self.key_len(), inline, deadline, self.nested_fields())
    }

    /// Returns the size of the blob fields that describe the value's trees.
    fn nested_fields(&self) -> usize {
        match self.value {
            Value::Inline(_) => 0,
            Value::Chunked(_) => blob::CHUNKS_FIELDS,
            Value::Tree(_) => roots_fields(self.meta.ty),
        }
    }

    /// Offset of the fields for the value's trees.
    pub(crate) fn fields_at(&self) -> Offset {
        let is_long = match self.name {
            StoredKey::Inline(key) => key.len() > 0xff,
            StoredKey::Overflowing(_) => true,
        };
        self.at + nested_at(is_long, self.meta.deadline_ms.is_some())
    }

    /// Returns the blob's extra stream fields, or zeros unless it is a tree-backed stream.
    pub(crate) fn stream_fields(&self, mem: &Mem) -> Result<StreamFields> {
        let mut fields = StreamFields::default();
        if self.meta.ty.has_two_lists() && self.value.is_tree() {
            for (index, word) in fields.iter_mut().enumerate() {
                *word = mem.word(self.fields_at() + (blob::ROOTS_FIELDS + 8 * index) as u64)?;
            }
        }
        Ok(fields)
    }

    /// Accounted size of the key and value, for MEMORY USAGE and the memory limit. Depends only on
    /// content.
    #[inline]
    pub fn bytes(&self) -> u64 {
        let deadline = self.meta.deadline_ms.is_some();
        match self.value {
            Value::Tree(roots) => {
                let key_len = self.key_len();
                let len = blob_len(key_len, 0, deadline, roots_fields(self.meta.ty));
                let block = crate::alloc::Alloc::block_bytes(len) as u64;
                block + overflow_bytes(key_len) + roots.bytes
            }
            _ => content_bytes(self.key_len(), self.value.len(), deadline),
        }
    }

    /// Whether the value is stored in trees below the blob.
    pub(crate) fn is_nested(&self) -> bool {
        self.value.as_inline().is_none()
    }
}

/// Returns the accounted size of a key and value of these lengths, in bytes. It is the same on
/// every replica, and at least the size of their blocks.
#[inline]
pub fn content_bytes(key_len: usize, value_len: u64, deadline: bool) -> u64 {
    if is_inline(key_len, value_len) {
        let len = blob_len(key_len, value_len as usize, deadline, 0);
        return crate::alloc::Alloc::block_bytes(len) as u64 + overflow_bytes(key_len);
    }
    let blob = blob_len(key_len, 0, true, blob::CHUNKS_FIELDS) as u64;
    blob + overflow_bytes(key_len) + chunks_bytes(value_len)
}

/// Accounted size of `len` bytes stored in chunks.
fn chunks_bytes(len: u64) -> u64 {
    let chunks = len / CHUNK_BYTES as u64;
    let rest = len % CHUNK_BYTES as u64;
    // A tree entry is 16 bytes in a node at least half full.
    chunks * (BLOCK_MAX as u64 + 34)
        + crate::alloc::Alloc::block_bytes(rest as usize + HEADER) as u64
        + 512
}

/// Returns the size of the blob fields that describe a collection's trees.
fn roots_fields(ty: Type) -> usize {
    if ty.has_two_lists() { blob::STREAM_FIELDS } else { blob::ROOTS_FIELDS }
}

/// Returns a blob's length. `nested` is the size of the fields that describe its trees.
pub(crate) fn blob_len(key_len: usize, inline_len: usize, deadline: bool, nested: usize) -> usize {
    nested_at(key_len > 0xff, deadline) as usize + nested + key_bytes_in_blob(key_len) + inline_len
}

/// Returns the key and the value in the bytes of a blob, unless it has any optional field.
pub(crate) fn plain_value_in(block: &[u8]) -> Option<(&[u8], &[u8])> {
    let head = crate::heap::BlockHeader::of_copy(block)?;
    let is_plain = head.kind == kind::BLOB && head.aux & !blob::TYPE_MASK == 0;
    let is_numbered = head.aux == blob::NUMBERED;
    let count = if is_numbered { head.count & blob::NON_NUMBER_MASK } else { head.count };
    let body = block.get(HEADER..).filter(|_| is_plain)?;
    let (key, rest) = body.split_at_checked(count as usize >> 8 & 0xff)?;
    Some((key, rest.get(..count as usize >> 16)?))
}

/// Bytes that a key of this length occupies in its blob.
#[inline]
fn key_bytes_in_blob(key_len: usize) -> usize {
    if key_len > blob::KEY_INLINE_MAX { blob::OVERFLOW_FIELDS } else { key_len }
}

/// Whether the value fits in its key's blob.
pub(crate) fn is_inline(key_len: usize, value_len: u64) -> bool {
    blob_len(key_len, 0, true, 0) as u64 + value_len <= BLOCK_MAX as u64
}

/// The value part of a blob to be written.
pub(crate) enum Body<'a> {
    Inline(&'a [u8]),
    Chunks {
        tree: Offset,
        len: u64,
    },
    /// A tree-backed collection. The [`StreamFields`] are written only for types with two lists.
    Tree(Roots, StreamFields),
}

/// Writes a blob with an inline key, including its CRC.
///
/// # Errors
/// [`StoreError::Full`].
#[inline]
pub(crate) fn write(heap: &mut Heap, key: &[u8], meta: Meta, body: &Body<'_>) -> Result<Offset> {
    debug_assert!(key.len() <= blob::KEY_INLINE_MAX, "a key that is cut off");
    write_as(heap, key.len(), key, meta, body)
}

/// Writes a blob for an overflow key. The caller must then write the key's chunks under
/// [`Record::key_cell`].
///
/// # Errors
/// [`StoreError::Full`].
pub(crate) fn write_overflowing(
    heap: &mut Heap,
    key_len: usize,
    hash: u64,
    meta: Meta,
    body: &Body<'_>,
) -> Result<Offset> {
    let mut fields = [0; blob::OVERFLOW_FIELDS];
    fields[8..].copy_from_slice(&hash.to_le_bytes());
    write_as(heap, key_len, &fields, meta, body)
}

/// Writes a blob for a key of `key_len` bytes. `key` is what the blob stores: the key itself, or
/// the fields that stand in for an overflow key.
#[inline]
fn write_as(
    heap: &mut Heap,
    key_len: usize,
    key: &[u8],
    meta: Meta,
    body: &Body<'_>,
) -> Result<Offset> {
    let words;
    let (inline, nested): (&[u8], &[u64]) = match body {
        Body::Inline(bytes) => (bytes, &[]),
        Body::Chunks { tree, len } => {
            words = [*tree, *len, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
            (&[], &words[..blob::CHUNKS_FIELDS / 8])
        }
        Body::Tree(Roots { tree, len, bytes, order }, [counted, a, b, c, d, e, f, g]) => {
            words = [*tree, *len, *bytes, *order, *counted, *a, *b, *c, *d, *e, *f, *g];
            (&[], &words[..roots_fields(meta.ty) / 8])
        }
    };
    let fields = nested_at(key_len > 0xff, meta.deadline_ms.is_some()) as usize;
    let len = fields + nested.len() * 8 + key.len() + inline.len();
    let mut aux = meta.ty as u8;
    let mut count = meta.encoding as u32 | (inline.len() as u32) << 16;
    if meta.deadline_ms.is_some() {
        aux |= blob::DEADLINE;
    }
    if !nested.is_empty() {
        aux |= blob::NESTED;
    }
    if key_len > 0xff {
        aux |= blob::LONG_KEY;
    } else {
        count |= (key_len as u32) << 8;
    }
    let at = heap.make_sealed(kind::BLOB, aux, count, len)?;
    let mut next = at + HEADER as u64;
    let mut field = |heap: &mut Heap, word: u64| -> Result<()> {
        heap.set(Cell { at: next }, word)?;
        next += 8;
        Ok(())
    };
    if let Some(deadline_ms) = meta.deadline_ms {
        field(heap, deadline_ms)?;
    }
    if key_len > 0xff {
        field(heap, key_len as u64)?;
    }
    for &word in nested {
        field(heap, word)?;
    }
    heap.mem.store(next, key)?;
    heap.mem.store(next + key.len() as u64, inline)?;
    heap.seal(at, len)?;
    Ok(at)
}

/// Overwrites the value, type, encoding and expiry time of an owned blob that is large enough.
///
/// # Errors
/// [`StoreError::Corrupt`] when it is outside the pool.
pub(crate) fn overwrite(
    heap: &mut Heap,
    at: Offset,
    key_len: usize,
    meta: Meta,
    value: &[u8],
) -> Result<()> {
    let head = crate::heap::head(&heap.mem, at)?;
    let aux = head.aux & !blob::TYPE_MASK | meta.ty as u8;
    let count = head.count & 0xff00 | meta.encoding as u32 | (value.len() as u32) << 16;
    heap.set_head(at, kind::BLOB, aux, count)?;
    let deadline = meta.deadline_ms.is_some();
    meta.deadline_ms.map_or(Ok(()), |ms| heap.set(Cell::new(at, HEADER / 8), ms))?;
    let value_at = at + blob_len(key_len, 0, deadline, 0) as u64;
    heap.store(value_at, value)?;
    heap.clear(value_at + value.len() as u64..value_at + u64::from(head.count >> 16))?;
    heap.seal(at, blob_len(key_len, value.len(), deadline, 0))
}

/// Overwrites part of an inline value in an owned blob. Returns false for any other value.
///
/// # Errors
/// [`StoreError::Corrupt`] when it is outside the pool.
pub(crate) fn patch(
    heap: &mut Heap,
    record: &Record<'_>,
    offset: u64,
    bytes: &[u8],
) -> Result<bool> {
    if record.is_nested() || !heap.is_mutable_in_place(record.at)? {
        return Ok(false);
    }
    let (len, value_len) = (record.len(), record.value.len());
    debug_assert!(offset + bytes.len() as u64 <= value_len, "the value keeps its length");
    let at = record.at + len as u64 - value_len + offset;
    heap.store_and_seal((record.at, len), at, bytes).map(|()| true)
}

/// Whether the blob at `at`, whose key has the same hash tag, has this key. A match is not
/// verified. A mismatch is rare and is verified, since a corrupt key would look like a missing one.
///
/// # Errors
/// [`StoreError::Corrupt`] when it is not a blob.
#[inline]
pub(crate) fn has_key(mem: &Mem, at: Offset, key: &[u8]) -> Result<bool> {
    let aux = if mem.trusts(at) { (mem.word(at)? >> 56) as u8 } else { blob::LONG_KEY };
    if aux & blob::LONG_KEY != 0 || (mem.half(at + 8)? >> 8 & 0xff) as usize != key.len() {
        return verified_has_key(mem, at, key);
    }
    const STRING: u8 = Type::String as u8;
    const STREAM: u8 = Type::Stream as u8;
    const MODULE: u8 = Type::Module as u8;
    let nested = match (aux & blob::NESTED != 0, aux & blob::TYPE_MASK) {
        (false, _) => 0,
        (true, STRING) => blob::CHUNKS_FIELDS as u64,
        (true, STREAM | MODULE) => blob::STREAM_FIELDS as u64,
        (true, _) => blob::ROOTS_FIELDS as u64,
    };
    let fields = 8 * u64::from(aux & blob::DEADLINE != 0) + nested;
    let is_equal = mem.bytes(at + HEADER as u64 + fields, key.len())? == key;
    Ok(is_equal || verified_has_key(mem, at, key)?)
}

#[inline(never)]
fn verified_has_key(mem: &Mem, at: Offset, key: &[u8]) -> Result<bool> {
    Record::read(mem, at)?.has_key(key)
}

/// Offset of the fields for the value's trees inside a blob.
fn nested_at(is_long_key: bool, deadline: bool) -> u64 {
    (HEADER + 8 * usize::from(deadline) + 8 * usize::from(is_long_key)) as u64
}

/// Writes the chunks of a large value.
pub(crate) struct ChunkWriter {
    /// The cell that holds the chunk tree's root.
    pub cell: Cell,
}

impl ChunkWriter {
    /// Writes `bytes` at `offset` in the value.
    ///
    /// # Errors
    /// [`StoreError::Full`].
    pub fn write(&self, heap: &mut Heap, mut offset: u64, mut bytes: &[u8]) -> Result<()> {
        let (size, is_long) =
            (CHUNK_BYTES as u64, bytes.len() >= non_temporal_copy::THRESHOLD_BYTES);
        while !bytes.is_empty() {
            let (number, within) = (offset / size, (offset % size) as usize);
            let piece = (CHUNK_BYTES - within).min(bytes.len());
            self.write_chunk(heap, (number, within), &bytes[..piece], is_long)?;
            bytes = &bytes[piece..];
            offset += piece as u64;
        }
        Ok(())
    }

    /// Writes into one chunk. `is_long` marks the bytes as part of a large write.
    fn write_chunk(
        &self,
        heap: &mut Heap,
        (number, within): (u64, usize),
        bytes: &[u8],
        is_long: bool,
    ) -> Result<()> {
        heap.alloc.ensure_headroom()?;
        let old = Chunks::get(&heap.mem, heap.get(self.cell)?, &[number])?.map(|[chunk]| chunk);
        let old_len = match old {
            Some(chunk) => chunk_len(&heap.mem, chunk)?,
            None => 0,
        };
        let new_len = old_len.max(within + bytes.len());
        let mut body = Vec::new();
        let whole: &[u8] = if within == 0 && bytes.len() >= old_len {
            bytes
        } else {
            body.resize(new_len, 0);
            if let Some(chunk) = old {
                body[..old_len].copy_from_slice(heap.mem.bytes(chunk + HEADER as u64, old_len)?);
            }
            body[within..within + bytes.len()].copy_from_slice(bytes);
            &body
        };
        let len = HEADER + whole.len();
        let chunk = heap.make_sealed(kind::CHUNK, 0, whole.len() as u32, len)?;
        if is_long {
            heap.mem.stream_body(
                chunk,
                whole,
                Alloc::block_bytes(len),
                heap.checksums.as_deref(),
            )?;
        } else {
            heap.mem.store(chunk + HEADER as u64, whole)?;
            heap.seal(chunk, len)?;
        }
        Chunks::insert(heap, self.cell, &[number], &[chunk])?;
        if let Some(chunk) = old {
            heap.free(chunk, HEADER + old_len)?;
        }
        Ok(())
    }
}
