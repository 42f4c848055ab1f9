//! The few calls into Linux's C library that `std` does not offer.

use std::ffi::{c_int, c_short, c_ulong};
use std::io::{Error, ErrorKind, Result};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const POLLIN: c_short = 1;
const SIGINT: c_int = 2;
const SIGKILL: c_int = 9;
const SIGTERM: c_int = 15;

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

#[repr(C)]
pub struct PollFd {
    fd: c_int,
    events: c_short,
    revents: c_short,
}

unsafe extern "C" {
    fn poll(fds: *mut PollFd, count: c_ulong, timeout_ms: c_int) -> c_int;
    fn signal(number: c_int, handler: extern "C" fn(c_int)) -> usize;
    safe fn kill(pid: c_int, number: c_int) -> c_int;
    pub safe fn getuid() -> u32;
}

impl PollFd {
    pub fn new(fd: c_int) -> PollFd {
        PollFd { fd, events: POLLIN, revents: 0 }
    }

    pub fn is_ready(&self) -> bool {
        self.revents != 0
    }
}

pub fn wait_readable(fds: &mut [PollFd], timeout: Duration) -> Result<()> {
    // SAFETY: the pointer and length describe a slice of `struct pollfd`.
    match unsafe { poll(fds.as_mut_ptr(), fds.len() as c_ulong, timeout.as_millis() as c_int) } {
        0 => Err(ErrorKind::TimedOut.into()),
        ..0 => Err(Error::last_os_error()),
        _ => Ok(()),
    }
}

pub fn kill_process(pid: u32) -> Result<()> {
    if kill(pid as c_int, SIGKILL) == 0 { Ok(()) } else { Err(Error::last_os_error()) }
}

/// Makes SIGINT and SIGTERM set [`is_interrupted`] instead of ending the process.
pub fn catch_interrupts() {
    extern "C" fn record(_: c_int) {
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
    }
    for number in [SIGINT, SIGTERM] {
        // SAFETY: the handler only stores to an atomic, which is async-signal-safe.
        unsafe { signal(number, record) };
    }
}

pub fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}
