//! The sender: pins a root and encodes its reachable blocks as chunks.

use super::chunk::{self, Builder};
use super::{Head, Result, TransferError};
use crate::alloc::slab_at;
use crate::alloc::slab_record::Bits;
use crate::error::{Corrupt, StoreError};
use crate::keyspace::View;
use crate::layout::pool::{BIRTH_MASK, CLASS_BYTES, SLAB, SLABS_PER_EXTENT};
use crate::layout::transfer::SLABS_PER_CHUNK;
use crate::persist::Mem;
use crate::pool::{Pin, Store};
use std::sync::{Arc, LazyLock};

/// A pool's last checkpoint, pinned for sending. Its blocks are not reused while this lives, so a
/// slow transfer retains the blocks that die meanwhile.
pub struct Export {
    pin: Pin,
    head: Head,
    head_crc: u32,
    space_bytes: u64,
    /// The blocks that had died by the checkpoint, which hold deleted data. Sorted at first use,
    /// outside the store's lock.
    dead: LazyLock<Vec<u64>, Box<dyn FnOnce() -> Vec<u64> + Send>>,
}

/// A chunk that is being gathered, slab by slab.
pub struct Chunk {
    next_slab: u64,
    end: u64,
    builder: Builder,
}

impl Store {
    /// Pins the last checkpoint for a snapshot transfer.
    pub fn export(&self) -> Export {
        let (pin, state) = self.pin_checkpoint();
        let head = Head::of(state);
        let slabs = self.heap.alloc.sparse_slabs();
        let space_bytes = slabs.map_or(head.pool_bytes(), |slabs| head.bytes_with(slabs));
        let mut dead = self.dead_blocks();
        let sorted = move || {
            dead.sort_unstable();
            dead
        };
        Export {
            pin,
            head_crc: head.crc(),
            head,
            space_bytes,
            dead: LazyLock::new(Box::new(sorted)),
        }
    }
}

impl Export {
    /// The head, which is sent first.
    pub fn head(&self) -> &Head {
        &self.head
    }

    /// Returns the pool's size, without the free slabs if it is sparse.
    pub fn space_bytes(&self) -> u64 {
        self.space_bytes
    }

    /// Returns a view of the exported data.
    pub fn view(&self) -> View<'_> {
        self.pin.view()
    }

    /// Starts chunk `number`, or returns `None` past the last. Needs no lock, and faults in the
    /// chunk's pages so that gathering under the lock does not wait for the disk.
    pub fn begin(&self, number: u64) -> Option<Chunk> {
        if number >= self.head.chunks() {
            return None;
        }
        let slabs = chunk::slabs_of(number);
        LazyLock::force(&self.dead);
        self.mem().media().warm(slab_at(slabs.start), SLABS_PER_CHUNK * SLAB);
        Some(Chunk { next_slab: slabs.start, end: slabs.end, builder: Builder::new(number) })
    }

    /// Copies the chunk's next slab, at most 64 KiB, from the exported store. Returns whether more
    /// remain. The store's lock may be released between calls.
    ///
    /// # Errors
    /// [`TransferError::Replaced`] when it is another store; [`TransferError::Store`] when a slab
    /// record is corrupt.
    pub fn gather(&self, store: &Store, chunk: &mut Chunk) -> Result<bool> {
        if !Arc::ptr_eq(&store.heap.mem, self.mem()) {
            return Err(TransferError::Replaced);
        }
        if chunk.next_slab < chunk.end {
            self.gather_slab(store, chunk)?;
            chunk.next_slab += 1;
        }
        Ok(chunk.next_slab < chunk.end)
    }

    /// Verifies the chunk's blocks and returns its encoding. Needs no lock.
    ///
    /// # Errors
    /// [`TransferError::Store`] if a block is corrupt.
    pub fn seal(&self, chunk: Chunk) -> Result<Vec<u8>> {
        let number = chunk.end / SLABS_PER_CHUNK - 1;
        let bytes = chunk.builder.finish(self.head_crc);
        for slab in chunk::parse(&bytes, number, self.head_crc, self.head.epoch().0)? {
            if let Some(offset) = slab.first_corrupt() {
                return Err(TransferError::Store(StoreError::Corrupt(Corrupt {
                    what: "a block whose checksum does not match".into(),
                    offset,
                    path: self.mem().media().path().map(Into::into),
                })));
            }
        }
        Ok(bytes)
    }

    /// Gathers and encodes chunk `number` in one call, or returns `None` past the last chunk. A
    /// node that is serving clients uses [`Export::gather`] instead, to release the lock between
    /// slabs.
    ///
    /// # Errors
    /// As [`Export::gather`] and [`Export::seal`].
    pub fn chunk(&self, store: &Store, number: u64) -> Result<Option<Vec<u8>>> {
        let Some(mut chunk) = self.begin(number) else { return Ok(None) };
        while self.gather(store, &mut chunk)? {}
        self.seal(chunk).map(Some)
    }

    fn mem(&self) -> &Arc<Mem> {
        self.pin.mem()
    }

    /// Copies the next slab's blocks into the chunk, as of the exported checkpoint.
    fn gather_slab(&self, store: &Store, chunk: &mut Chunk) -> Result<()> {
        let slab = chunk.next_slab;
        let Some((class, mut bits)) = store.heap.alloc.slab_in_use(slab)? else { return Ok(()) };
        let bytes = u64::from(CLASS_BYTES[class as usize]);
        self.keep_checkpointed(store, (slab, bytes), &mut bits)?;
        chunk.builder.add(slab, class, &bits, |at| self.mem().bytes(at, bytes as usize))
    }

    /// Clears the bits of blocks that died before the checkpoint, or were born after it. A block
    /// with an impossible birth epoch stays, so that it fails verification instead of being left out.
    fn keep_checkpointed(
        &self,
        store: &Store,
        (slab, bytes): (u64, u64),
        bits: &mut Bits,
    ) -> Result<()> {
        // Speculative blocks are one epoch ahead.
        let later = self.head.epoch().0 + 1..=store.heap.epoch + 1;
        let [first, end] = [slab_at(slab), slab_at(slab) + SLAB]
            .map(|bound| self.dead.partition_point(|at| *at < bound));
        let dead = &self.dead[first..end];
        for (index, word) in bits.iter_mut().enumerate() {
            let mut left = *word;
            while left != 0 {
                let bit = left.trailing_zeros();
                left &= left - 1;
                let at = slab_at(slab) + (index as u64 * 64 + u64::from(bit)) * bytes;
                let birth = self.mem().word(at)? & BIRTH_MASK;
                if later.contains(&birth) || birth == 0 || dead.binary_search(&at).is_ok() {
                    *word &= !(1 << bit);
                }
            }
        }
        Ok(())
    }
}

const _: () = assert!(SLABS_PER_EXTENT.is_multiple_of(SLABS_PER_CHUNK));
