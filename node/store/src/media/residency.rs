//! Page cache residency of a file.

use super::mmap::{Map, Sharing};
use super::syscalls::uninterrupted;
use crate::layout::pool::PAGE;
use std::fs::File;
use std::io;

/// Loads the first page of `file` into the page cache, where it outlives this process. On file
/// systems with their own cache (ZFS), only mapped pages are there. Does nothing on kernels before
/// 5.14.
///
/// # Errors
/// The file is empty, or cannot be mapped.
pub fn hold_in_cache(file: &File) -> io::Result<()> {
    // Use `madvise`, because reading the mapped page directly would raise SIGBUS on a disk error.
    first_page(file)?.advise(0, PAGE, libc::MADV_POPULATE_READ);
    Ok(())
}

fn first_page(file: &File) -> io::Result<Map> {
    if uninterrupted(|| file.metadata())?.len() == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let map = Map::reserve(PAGE as usize, PAGE as usize)?;
    map.map(file, 0, PAGE, Sharing::ReadOnly)?;
    Ok(map)
}

/// Whether the first page of `file` is in the page cache. This does not read it, so true means that
/// it was accessed since boot. The file must be open for writing; otherwise the kernel reports all
/// pages as cached.
///
/// # Errors
/// The file is empty, or cannot be mapped.
pub fn is_cached(file: &File) -> io::Result<bool> {
    let mut state = [0];
    first_page(file)?.query_resident(0, &mut state)?;
    Ok(state[0] & 1 == 1)
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    /// Writes with `O_DIRECT` to mimic file systems that bypass the page cache, such as ZFS.
    #[cairn_needs::needs(direct_io)]
    #[test]
    fn what_was_written_elsewhere_is_cached_once_it_is_held() {
        use std::io::Write;
        use std::os::unix::fs::OpenOptionsExt;
        let dir = tempfile::tempdir().unwrap();
        let mut options = std::fs::OpenOptions::new();
        options.read(true).write(true).create(true).custom_flags(libc::O_DIRECT);
        let mut file = options.open(dir.path().join("file")).unwrap();
        let buffer = vec![b'x'; 2 * PAGE as usize];
        let from = buffer.as_ptr().align_offset(PAGE as usize);
        file.write_all(&buffer[from..from + PAGE as usize]).unwrap();
        assert!(!is_cached(&file).unwrap(), "it was written through the page cache");
        hold_in_cache(&file).unwrap();
        assert!(is_cached(&file).unwrap());
    }

    #[test]
    fn what_was_just_written_is_cached_and_what_was_dropped_is_not() {
        let dir = tempfile::tempdir_in(env!("CARGO_MANIFEST_DIR")).unwrap();
        let path = dir.path().join("file");
        std::fs::write(&path, "x").unwrap();
        let file = std::fs::OpenOptions::new().read(true).write(true).open(&path).unwrap();
        assert!(is_cached(&file).unwrap());
        file.sync_all().unwrap();
        // SAFETY: the descriptor is open, and the call is only advisory.
        let advised =
            unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) };
        let is_disk = super::super::medium_in(dir.path()).unwrap() == super::super::Medium::File;
        assert!(advised != 0 || !is_disk || !is_cached(&file).unwrap());
        std::fs::write(&path, "").unwrap();
        assert!(is_cached(&file).is_err());
    }
}
