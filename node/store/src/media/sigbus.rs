//! SIGBUS handling for mapped files: a truncated file, a disk read error, or a full file system.
//!
//! The fault cannot be recovered from: a substitute zero page could pass as data where nothing is
//! verified. So the process exits immediately, as on `kill -9`, which every medium survives. It
//! first reports the file, offset and remedy, and exits with [`EXIT_CODE`].
//!
//! A signal handler may not allocate, lock or wait, so its state is a fixed table of atomics.
//! Faults outside the table's ranges go to the previous SIGBUS handler.

use std::mem::MaybeUninit;
use std::os::fd::RawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI32, AtomicU8, AtomicU64, AtomicUsize, Ordering};

/// The process exit code after a fault: `EX_IOERR` from sysexits.h.
pub const EXIT_CODE: i32 = 74;

/// Timeout for standard error to become writable.
const STDERR_TIMEOUT_MS: libc::c_int = 200;

/// Maximum tracked mappings. A node has a pool per shard and some log segments.
const SLOTS: usize = 128;

/// A watched mapping that starts at file offset 0. `len` is set last and cleared first, so the
/// handler sees only complete slots.
struct Slot {
    taken: AtomicU8,
    base: AtomicUsize,
    len: AtomicUsize,
    fd: AtomicI32,
}

static TABLE: [Slot; SLOTS] = [const {
    Slot {
        taken: AtomicU8::new(0),
        base: AtomicUsize::new(0),
        len: AtomicUsize::new(0),
        fd: AtomicI32::new(-1),
    }
}; SLOTS];

/// The previous signal action. Set once, on installation.
static PREVIOUS_ACTION: OnceLock<libc::sigaction> = OnceLock::new();
/// Set by the first thread to report a fault, so that messages do not interleave.
static REPORTING: AtomicU64 = AtomicU64::new(0);

/// A guard that keeps a mapping registered with the SIGBUS handler.
#[derive(Debug)]
pub(super) struct Watched(Option<usize>);

/// Watches the mapping of `len` bytes at `base`, which starts at offset 0 of `fd`. If the table is
/// full, faults in it are not handled.
pub(super) fn watch(base: *const u8, len: usize, fd: RawFd) -> Watched {
    install();
    for (number, slot) in TABLE.iter().enumerate() {
        if slot.taken.compare_exchange(0, 1, Ordering::Acquire, Ordering::Relaxed).is_err() {
            continue;
        }
        slot.fd.store(fd, Ordering::Relaxed);
        slot.base.store(base as usize, Ordering::Relaxed);
        slot.len.store(len, Ordering::Release);
        return Watched(Some(number));
    }
    Watched(None)
}

impl Drop for Watched {
    fn drop(&mut self) {
        if let Some(number) = self.0 {
            TABLE[number].len.store(0, Ordering::Release);
            TABLE[number].taken.store(0, Ordering::Release);
        }
    }
}

/// Installs the handler, once per process.
fn install() {
    PREVIOUS_ACTION.get_or_init(|| {
        let mut before = MaybeUninit::<libc::sigaction>::zeroed();
        // SAFETY: only reads the present action into `before`, which is writable and of that type.
        let read = unsafe { libc::sigaction(libc::SIGBUS, std::ptr::null(), before.as_mut_ptr()) };
        assert_eq!(read, 0, "SIGBUS is a signal");
        // SAFETY: the struct was zeroed, which is a valid value, and the successful call filled it
        // in.
        let before = unsafe { before.assume_init() };
        let mut ours = before;
        let handler: extern "C" fn(libc::c_int, *mut libc::siginfo_t, *mut libc::c_void) =
            on_sigbus;
        ours.sa_sigaction = handler as usize;
        ours.sa_flags = libc::SA_SIGINFO | libc::SA_ONSTACK;
        // SAFETY: the handler has the signature that SA_SIGINFO requires and is async-signal-safe.
        // The mask was read from the system.
        let set = unsafe { libc::sigaction(libc::SIGBUS, &ours, std::ptr::null_mut()) };
        assert_eq!(set, 0, "SIGBUS can be handled");
        before
    });
}

extern "C" fn on_sigbus(
    _signal: libc::c_int,
    info: *mut libc::siginfo_t,
    _context: *mut libc::c_void,
) {
    // SAFETY: with SA_SIGINFO the kernel passes a valid siginfo, whose address field is set for
    // SIGBUS.
    let address = unsafe { (*info).si_addr() } as usize;
    let found = TABLE.iter().find(|slot| {
        let len = slot.len.load(Ordering::Acquire);
        let base = slot.base.load(Ordering::Relaxed);
        address >= base && address - base < len
    });
    match found {
        Some(slot) => report(slot, (address - slot.base.load(Ordering::Relaxed)) as u64),
        None => restore_previous_handler(),
    }
}

/// Restores the previous SIGBUS handler after a fault outside the watched mappings. That handler
/// receives the signal when the faulting instruction runs again.
fn restore_previous_handler() {
    if let Some(before) = PREVIOUS_ACTION.get() {
        // SAFETY: this restores an action that the system returned, and `sigaction` is
        // async-signal-safe.
        unsafe { libc::sigaction(libc::SIGBUS, before, std::ptr::null_mut()) };
    }
}

/// Reports the fault and exits.
fn report(slot: &Slot, offset: u64) -> ! {
    if REPORTING.swap(1, Ordering::AcqRel) != 0 {
        // Another thread is reporting and will exit; if it does not, this one does.
        // SAFETY: sleep and _exit are async-signal-safe.
        unsafe {
            libc::sleep(1);
            libc::_exit(EXIT_CODE);
        }
    }
    let mut text = Text { bytes: [0; 1024], len: 0 };
    text.put(b"cairn: stopped: ");
    text.name(slot);
    text.put(b" cannot be accessed at byte ");
    text.number(offset);
    text.reason(slot.fd.load(Ordering::Relaxed), offset);
    // Exit even if standard error is closed or a blocked pipe.
    let mut stderr = libc::pollfd { fd: libc::STDERR_FILENO, events: libc::POLLOUT, revents: 0 };
    // SAFETY: `poll`, `write` and `_exit` are async-signal-safe. The `pollfd` and the buffer are
    // local, and valid for the lengths passed.
    unsafe {
        if retry(|| libc::poll(&mut stderr, 1, STDERR_TIMEOUT_MS) as isize) > 0 {
            retry(|| libc::write(libc::STDERR_FILENO, text.bytes.as_ptr().cast(), text.len));
        }
        libc::_exit(EXIT_CODE)
    }
}

/// Retries a failed system call, which a signal may have interrupted. Bounded, because the process
/// must exit.
fn retry(mut call: impl FnMut() -> isize) -> isize {
    (0..100).map(|_| call()).find(|&outcome| outcome >= 0).unwrap_or(-1)
}

/// A message buffer on the stack.
struct Text {
    bytes: [u8; 1024],
    len: usize,
}

impl Text {
    /// Appends as much as fits.
    fn put(&mut self, bytes: &[u8]) {
        let remaining = &mut self.bytes[self.len..];
        let fits = bytes.len().min(remaining.len());
        remaining[..fits].copy_from_slice(&bytes[..fits]);
        self.len += fits;
    }

    fn number(&mut self, mut number: u64) {
        let mut digits = [0; 20];
        let mut at = digits.len();
        loop {
            at -= 1;
            digits[at] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                break;
            }
        }
        self.put(&digits[at..]);
    }

    /// Appends the file's current path. It is looked up, since log segments are renamed once they
    /// are ready.
    fn name(&mut self, slot: &Slot) {
        let mut link = Text { bytes: [0; 1024], len: 0 };
        link.put(b"/proc/self/fd/");
        link.number(slot.fd.load(Ordering::Relaxed).max(0) as u64);
        let remaining = &mut self.bytes[self.len..];
        // SAFETY: `readlink` is async-signal-safe. The link's name is NUL-terminated, since its
        // buffer is zeroed and much longer. At most `remaining.len()` bytes are written.
        let len = unsafe {
            libc::readlink(
                link.bytes.as_ptr().cast(),
                remaining.as_mut_ptr().cast(),
                remaining.len(),
            )
        };
        match len > 0 {
            true => self.len += len as usize,
            false => self.put(b"a mapped file"),
        }
    }

    fn reason(&mut self, fd: RawFd, offset: u64) {
        match (file_len(fd), free_blocks(fd)) {
            (Some(len), _) if len <= offset => {
                self.put(b": the file was truncated to ");
                self.number(len);
                self.put(
                    b" bytes while the node had it open; restore the directory from a backup or a \
                      peer\n",
                );
            }
            (_, Some(0)) => self.put(
                b": its file system is full; free space there and restart the node: acknowledged writes are preserved\n",
            ),
            _ => self.put(
                b": the storage failed; check the kernel log and the disk, then restart the node \
                 on working storage: `cairn check --deep` reports any corruption\n",
            ),
        }
    }
}

fn file_len(fd: RawFd) -> Option<u64> {
    let mut stat = MaybeUninit::<libc::stat>::zeroed();
    // SAFETY: `fstat` is async-signal-safe and writes only `stat`, for which all zeros is a valid
    // value. It fails if the descriptor has been closed.
    let stat = unsafe { (libc::fstat(fd, stat.as_mut_ptr()) == 0).then(|| stat.assume_init()) };
    stat.map(|stat| stat.st_size as u64)
}

fn free_blocks(fd: RawFd) -> Option<u64> {
    let mut stat = MaybeUninit::<libc::statfs>::zeroed();
    // SAFETY: as for `file_len`; on Linux fstatfs is a plain system call.
    let stat = unsafe { (libc::fstatfs(fd, stat.as_mut_ptr()) == 0).then(|| stat.assume_init()) };
    stat.map(|stat| stat.f_bavail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_released_on_drop() {
        for _ in 0..3 {
            // Use addresses far from any mapping, so that they cannot match another test's fault.
            let held: Vec<Watched> = (0..SLOTS / 2)
                .map(|number| watch(std::ptr::without_provenance(4096 + number), 1, -1))
                .collect();
            assert!(held.iter().all(|watched| watched.0.is_some()));
        }
    }

    #[test]
    fn a_message_is_put_together_without_allocating() {
        let mut text = Text { bytes: [0; 1024], len: 0 };
        text.put(b"at ");
        text.number(0);
        text.put(b", ");
        text.number(u64::MAX);
        assert_eq!(&text.bytes[..text.len], b"at 0, 18446744073709551615");
        text.put(&[b'x'; 2000]);
        assert_eq!(text.len, 1024, "what does not fit is left out");
    }
}
