//! Detects whether any process can still write to a file.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

/// The Linux `fcntl` command that selects the signal sent when a lease is broken.
const F_SETSIG: libc::c_int = 10;

/// Whether any process has the file open or mapped for writing. `file` must be open read-only, and
/// belong to this process's user. The kernel grants a read lease only on a file without writers.
///
/// # Errors
/// The system's, such as a file system without leases.
pub fn has_writers(file: &File) -> io::Result<bool> {
    let request = |command, argument: libc::c_int| {
        // SAFETY: a plain system call on a borrowed descriptor, with an integer as its argument.
        match unsafe { libc::fcntl(file.as_raw_fd(), command, argument) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(()),
        }
    };
    // Opening the file for writing during the lease raises a signal. The default, SIGIO, would kill
    // the process, whereas SIGURG is ignored.
    request(F_SETSIG, libc::SIGURG)?;
    match request(libc::F_SETLEASE, libc::F_RDLCK) {
        Ok(()) => request(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}
