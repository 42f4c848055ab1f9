//! A lock file that limits a directory to one process and records its pid.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cairn_store::media::try_lock;

use crate::backoff::Backoff;

/// How long to wait for a killed process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The lock's file name inside `--dir`.
pub const LOCK_FILE: &str = "cairn.lock";

/// An exclusive lock on a directory. The kernel releases it however the process exits, so a stale
/// file locks nothing.
#[derive(Debug)]
pub struct LockFile {
    _file: File,
}

/// Why the directory cannot be locked.
#[derive(Debug)]
pub enum LockError {
    /// Another process holds the lock.
    Held {
        /// The lock file.
        path: PathBuf,
        /// The holder's pid, as recorded in the file.
        pid: String,
    },
    /// The file cannot be opened, locked or written.
    Io {
        /// The lock file.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl std::fmt::Display for LockError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            // Do not change "is in use by the process": released Python packages match it.
            LockError::Held { path, pid } => write!(
                f,
                "{} is in use by the process with pid {pid}: stop it first, or choose another --dir",
                path.parent().unwrap_or(path).display()
            ),
            LockError::Io { path, source } => {
                write!(f, "cannot lock {}: {source}; ", path.display())?;
                let (dir, own) = (path.parent().unwrap_or(path), own_user());
                // Check the file's owner as well as the directory's: root may have created the file
                // in this user's directory.
                let other_owner = [path, dir].into_iter().find_map(|at| {
                    let owner = owner(at).filter(|owner| *owner != own)?;
                    Some((at.display(), owner))
                });
                match other_owner {
                    Some((at, owner)) => write!(
                        f,
                        "{at} belongs to user {owner}, and user {own}, as whom this process runs, must be able \
                         to write to it: chown -R {own} {}",
                        dir.display()
                    ),
                    None => f.write_str("the directory must exist and be writable by this user"),
                }
            }
        }
    }
}

impl std::error::Error for LockError {}

impl LockFile {
    /// Locks the directory `dir`, which must exist, and writes this process's pid to the lock file.
    pub fn acquire(dir: &Path) -> Result<LockFile, LockError> {
        let path = dir.join(LOCK_FILE);
        let start = Instant::now();
        let mut backoff = Backoff::fast();
        loop {
            match Self::open_and_lock(&path) {
                Ok(lock) => return Ok(lock),
                // A script may kill and restart a node immediately, but the kernel releases the
                // lock only after tearing down the process.
                Err(TryLockError::WouldBlock)
                    if is_terminating(&holder(&path)) && start.elapsed() < EXIT_TIMEOUT =>
                {
                    backoff.wait_blocking();
                }
                Err(TryLockError::WouldBlock) => {
                    // Try once more: the holder may have exited between the failed lock and the
                    // check of its process state.
                    let last_attempt = Self::open_and_lock(&path);
                    return last_attempt.map_err(|_| LockError::Held { pid: holder(&path), path });
                }
                Err(TryLockError::Error(source)) => return Err(LockError::Io { path, source }),
            }
        }
    }

    /// Locks `dir` for read-only access: creates no file and needs no write permission. Returns
    /// `None` if there is no lock file.
    ///
    /// # Errors
    /// [`LockError::Held`] while a node runs there.
    pub fn acquire_read_only(dir: &Path) -> Result<Option<LockFile>, LockError> {
        let path = dir.join(LOCK_FILE);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(LockError::Io { path, source }),
        };
        match try_lock(&file) {
            Ok(()) => Ok(Some(LockFile { _file: file })),
            Err(TryLockError::WouldBlock) => Err(LockError::Held { pid: holder(&path), path }),
            Err(TryLockError::Error(source)) => Err(LockError::Io { path, source }),
        }
    }

    fn open_and_lock(path: &Path) -> Result<LockFile, TryLockError> {
        let opened =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
        let mut file = opened.map_err(TryLockError::Error)?;
        try_lock(&file)?;
        write_pid(&mut file).map_err(TryLockError::Error)?;
        Ok(LockFile { _file: file })
    }
}

/// Whether a process is exiting or has SIGKILL pending.
fn is_terminating(pid: &str) -> bool {
    const EXITING: u64 = 0x4;
    const KILLED: u64 = 1 << 8;
    let read = |name| std::fs::read_to_string(format!("/proc/{pid}/{name}")).unwrap_or_default();
    let (stat, status) = (read("stat"), read("status"));
    // After the name, which may contain spaces: state, five numbers, flags.
    let flags = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_whitespace().nth(6));
    let is_exiting =
        flags.and_then(|flags| flags.parse::<u64>().ok()).is_some_and(|f| f & EXITING != 0);
    let pending = status
        .lines()
        .filter_map(|line| line.strip_prefix("ShdPnd:").or(line.strip_prefix("SigPnd:")));
    let is_killed =
        |mask: &str| u64::from_str_radix(mask.trim(), 16).is_ok_and(|mask| mask & KILLED != 0);
    is_exiting || { pending }.any(is_killed)
}

/// Overwrites the pid in place, because truncating can block for a second on a busy disk. A pid has
/// at most seven digits.
fn write_pid(file: &mut File) -> io::Result<()> {
    file.rewind()?;
    writeln!(file, "{:<10}", std::process::id())
}

fn owner(dir: &Path) -> Option<u32> {
    std::fs::metadata(dir).ok().map(|found| found.uid())
}

fn own_user() -> u32 {
    rustix::process::geteuid().as_raw()
}

/// Returns the pid of the lock file's last holder.
pub fn holder(path: &Path) -> String {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(32).read_to_string(&mut text));
    match text.trim() {
        pid if read.is_ok() && !pid.is_empty() => pid.to_owned(),
        _ => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_second_lock_fails_with_the_holders_pid() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let first = LockFile::acquire(dir.path()).expect("the directory is free");
        let refusal = LockFile::acquire(dir.path()).expect_err("the directory is held");
        let text = refusal.to_string();
        assert!(text.contains(&format!("pid {}", std::process::id())), "{text}");
        drop(first);
        LockFile::acquire(dir.path()).expect("free again");
    }

    #[test]
    fn a_missing_directory_is_an_error_that_names_the_file() {
        let refusal = LockFile::acquire(Path::new("/no/such/folder")).expect_err("no folder");
        assert!(refusal.to_string().contains("/no/such/folder/cairn.lock"));
    }

    /// For example, a host directory mounted into a container.
    #[test]
    fn ownership_error_names_both_users() {
        let source = io::Error::from(io::ErrorKind::PermissionDenied);
        // Without root privileges, use a directory that root owns.
        let (path, other) = match own_user() {
            0 => {
                let dir = tempfile::tempdir().expect("a temporary directory");
                std::os::unix::fs::chown(dir.path(), Some(4711), None).expect("root may");
                (dir.keep().join(LOCK_FILE), 4711)
            }
            _ => (Path::new("/").join(LOCK_FILE), 0),
        };
        let text = LockError::Io { path: path.clone(), source }.to_string();
        let expected = format!("belongs to user {other}, and user {},", own_user());
        assert!(text.contains(&expected), "{text}");
        if other == 4711 {
            std::fs::remove_dir(path.parent().expect("a directory")).expect("it is empty");
        }
    }
}
