//! Reads that bypass the page cache: `O_DIRECT` with Linux's native asynchronous I/O, which unlike
//! io_uring is allowed in containers.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::OpenOptionsExt;

use super::huge_pages::HUGE_PAGE_BYTES;
use super::mmap::Map;
use super::uninterrupted;

/// The size of a [`DirectBuffer`].
pub(crate) const BUFFER_BYTES: usize = HUGE_PAGE_BYTES as usize;
/// Maximum requests in flight for one reader.
const QUEUE_DEPTH: usize = 256;

/// Opens a second descriptor of `file` for direct reads. The file may have been renamed.
pub(super) fn reopen(file: &File) -> io::Result<File> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path)
}

/// An aligned buffer, in a huge page if possible: a device takes contiguous memory as one segment.
pub(crate) struct DirectBuffer(Map);

impl DirectBuffer {
    pub(crate) fn new() -> io::Result<DirectBuffer> {
        let map = Map::reserve(BUFFER_BYTES, BUFFER_BYTES)?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the range is the reservation's aligned part, and nothing points into it yet.
        if unsafe { libc::mprotect(map.base().cast(), BUFFER_BYTES, access) } != 0 {
            return Err(io::Error::last_os_error());
        }
        map.advise(0, HUGE_PAGE_BYTES, libc::MADV_HUGEPAGE);
        Ok(DirectBuffer(map))
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: the range is private, readable and zero-filled, and lives as long as `self`.
        unsafe { std::slice::from_raw_parts(self.0.base(), BUFFER_BYTES) }
    }

    pub(crate) fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: as for `bytes`; the range is writable, and `self` is borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.0.base(), BUFFER_BYTES) }
    }
}

/// The kernel's `struct iocb`. All zeros is a read without options.
#[repr(C)]
#[derive(Default)]
struct Request {
    /// Returned with the completion.
    data: u64,
    key_and_flags: u64,
    opcode_and_priority: u32,
    descriptor: u32,
    address: u64,
    len_bytes: u64,
    offset: u64,
    options: [u64; 2],
}

/// The kernel's `struct io_event`.
#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Completion {
    data: u64,
    request: u64,
    result: i64,
    second_result: i64,
}

const _: () = assert!(size_of::<Request>() == 64 && size_of::<Completion>() == 32);

/// An I/O context without requests in flight. Dropping it takes milliseconds, so reuse it.
pub(crate) struct DirectQueue(libc::c_ulong);

fn count_or_error(result: libc::c_long) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::last_os_error())
}

impl DirectQueue {
    pub(crate) fn new() -> io::Result<DirectQueue> {
        let mut context: libc::c_ulong = 0;
        // SAFETY: `context` is zero and writable.
        count_or_error(unsafe {
            libc::syscall(libc::SYS_io_setup, QUEUE_DEPTH, &raw mut context)
        })?;
        Ok(DirectQueue(context))
    }

    /// Fills each buffer from its offset in `file`, with many requests in flight.
    pub(crate) fn read(self, file: &File, reads: &mut [(u64, &mut [u8])]) -> io::Result<Self> {
        // An error drops `self`, which waits until the kernel no longer writes to the buffers.
        for reads in reads.chunks_mut(QUEUE_DEPTH) {
            let request = |(offset, buffer): &mut (u64, &mut [u8])| Request {
                data: buffer.len() as u64,
                descriptor: file.as_raw_fd() as u32,
                address: buffer.as_mut_ptr().expose_provenance() as u64,
                len_bytes: buffer.len() as u64,
                offset: *offset,
                ..Request::default()
            };
            let mut requests: Vec<_> = reads.iter_mut().map(request).collect();
            let pointers: Vec<*mut Request> = requests.iter_mut().map(std::ptr::from_mut).collect();
            // SAFETY: each request names a buffer that stays exclusively borrowed until the request has
            // completed, or the context is destroyed.
            let submitted = count_or_error(unsafe {
                libc::syscall(libc::SYS_io_submit, self.0, pointers.len(), pointers.as_ptr())
            })?;
            if submitted < pointers.len() {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.complete(submitted)?;
        }
        Ok(self)
    }

    /// Waits for `count` requests, and checks that each has filled its buffer.
    fn complete(&self, mut count: usize) -> io::Result<()> {
        let mut completions = [Completion::default(); QUEUE_DEPTH];
        while count > 0 {
            let (into, no_timeout) = (completions.as_mut_ptr(), std::ptr::null::<libc::timespec>());
            let ended = uninterrupted(|| {
                // SAFETY: `into` has space for `count` completions.
                count_or_error(unsafe {
                    libc::syscall(libc::SYS_io_getevents, self.0, count, count, into, no_timeout)
                })
            })?;
            if completions[..ended].iter().any(|it| u64::try_from(it.result) != Ok(it.data)) {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            count -= ended;
        }
        Ok(())
    }
}

impl Drop for DirectQueue {
    fn drop(&mut self) {
        // SAFETY: the context is ours, and is destroyed only once.
        unsafe { libc::syscall(libc::SYS_io_destroy, self.0) };
    }
}
