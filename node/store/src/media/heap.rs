//! An in-process buffer without durability, for tests and for the empty pool of a stopped replica.

#[cfg(any(test, feature = "testing"))]
use super::Pages;
use super::{Media, Medium};
use crate::error::{Result, StoreError};
use std::alloc::{GlobalAlloc, Layout, System, handle_alloc_error};
use std::sync::atomic::{AtomicU64, Ordering};

/// A zeroed, page-aligned buffer with a fixed capacity.
pub struct HeapMedia {
    /// The first page-aligned byte of the allocation.
    base: *mut u8,
    capacity: u64,
    allocated: *mut u8,
    layout: Layout,
    len: AtomicU64,
}

const PAGE: usize = 4096;

/// Minimum allocation. Above 32 MiB glibc maps fresh pages, which cost nothing until touched;
/// smaller allocations are reused and zeroed explicitly.
const MIN_ALLOC_BYTES: usize = if cfg!(miri) { 0 } else { 33 << 20 };

// SAFETY: the buffer is owned, never moves, and is freed only on drop; access to its bytes is
// governed by `Mem`, not by this type.
unsafe impl Send for HeapMedia {}
// SAFETY: as for Send; the only field that changes is atomic.
unsafe impl Sync for HeapMedia {}

impl HeapMedia {
    /// Creates an empty buffer that can grow to `capacity_bytes`.
    pub fn new(capacity_bytes: u64) -> HeapMedia {
        let capacity = capacity_bytes.max(PAGE as u64);
        // With a larger alignment the allocator would zero every page explicitly.
        let layout = Layout::from_size_align((capacity as usize + PAGE).max(MIN_ALLOC_BYTES), 8);
        let layout = layout.expect("the capacity fits in the address space");
        // Bypass the global allocator: one that counts allocations would write the zeros explicitly
        // and so touch every page.
        // SAFETY: the layout has a non-zero size.
        let allocated = unsafe { System.alloc_zeroed(layout) };
        if allocated.is_null() {
            handle_alloc_error(layout);
        }
        // SAFETY: the offset is less than a page, and one extra page was allocated.
        let base = unsafe { allocated.add(allocated.align_offset(PAGE)) };
        HeapMedia { base, capacity, allocated, layout, len: AtomicU64::new(0) }
    }
}

#[cfg(any(test, feature = "testing"))]
impl HeapMedia {
    /// Creates a buffer that contains `bytes` and can grow to `capacity_bytes`.
    pub fn with_bytes(bytes: &[u8], capacity_bytes: u64) -> HeapMedia {
        HeapMedia::with_pages(&Pages::of(bytes), capacity_bytes)
    }

    /// Creates a buffer that contains `pages` and can grow to `capacity_bytes`.
    pub fn with_pages(pages: &Pages, capacity_bytes: u64) -> HeapMedia {
        let len = pages.len_bytes();
        let media = HeapMedia::new(capacity_bytes.max(len));
        // The buffer is zeroed already; untouched pages of it cost nothing.
        for (offset, page) in pages.filled() {
            assert!(offset + page.len() as u64 <= len, "pages lie within their length");
            // SAFETY: the buffer has at least `len` bytes, so the page is inside it (asserted); it
            // is freshly allocated and not shared yet.
            unsafe {
                let at = media.base.add(offset as usize);
                std::ptr::copy_nonoverlapping(page.as_ptr(), at, page.len());
            }
        }
        media.len.store(len, Ordering::Release);
        media
    }
}

impl Drop for HeapMedia {
    fn drop(&mut self) {
        // SAFETY: allocated in `new` with this layout, freed once.
        unsafe { System.dealloc(self.allocated, self.layout) }
    }
}

// SAFETY: the buffer never moves, `base` is page-aligned and valid for `capacity` bytes, and `len`
// never exceeds `capacity`.
unsafe impl Media for HeapMedia {
    fn medium(&self) -> Medium {
        Medium::Heap
    }

    fn base(&self) -> *mut u8 {
        self.base
    }

    fn len(&self) -> u64 {
        self.len.load(Ordering::Acquire)
    }

    fn reserved(&self) -> u64 {
        self.capacity
    }

    fn grow(&self, file_bytes: u64, _backed: &[(u64, u64)]) -> Result<()> {
        if file_bytes > self.capacity {
            return Err(StoreError::Full);
        }
        self.len.fetch_max(file_bytes, Ordering::AcqRel);
        Ok(())
    }

    fn can_shrink(&self) -> bool {
        true
    }

    fn shrink(&self, file_bytes: u64) -> Result<()> {
        let len = self.len.fetch_min(file_bytes, Ordering::AcqRel);
        if file_bytes < len {
            // SAFETY: the range is in the buffer, because `len` never exceeds it; the caller
            // guarantees that it is no longer accessed.
            unsafe {
                let at = self.base.add(file_bytes as usize);
                std::ptr::write_bytes(at, 0, (len - file_bytes) as usize);
            }
        }
        Ok(())
    }

    fn flush(&self, _offset: u64, _len: u64) {}

    fn fence(&self) -> Result<()> {
        Ok(())
    }
}
