//! Temporary directories in memory or on disk.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// The storage for a test's data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// tmpfs: `/dev/shm`.
    Memory,
    /// A file system on a disk: the system's temporary directory, or `CAIRN_FILE_DIR`.
    File,
}

impl Medium {
    /// All variants.
    pub const ALL: [Medium; 2] = [Medium::Memory, Medium::File];

    /// Returns the parent of the temporary directories.
    pub fn base(self) -> PathBuf {
        match self {
            Medium::Memory => PathBuf::from("/dev/shm"),
            Medium::File => {
                std::env::var_os("CAIRN_FILE_DIR").map_or_else(std::env::temp_dir, PathBuf::from)
            }
        }
    }
}

/// A temporary directory, removed on drop.
#[derive(Debug)]
pub struct Scratch(TempDir);

impl Scratch {
    /// Creates a directory on `medium`.
    pub fn new(medium: Medium) -> Scratch {
        let made = tempfile::Builder::new().prefix("cairn-test-").tempdir_in(medium.base());
        Scratch(made.expect("a temporary directory can be made"))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        self.0.path()
    }
}

/// Returns a directory's disk usage: allocated blocks, not file lengths.
pub fn disk_bytes(path: &Path) -> u64 {
    use std::os::unix::fs::MetadataExt;
    let Ok(meta) = std::fs::symlink_metadata(path) else { return 0 };
    let own = meta.blocks() * 512;
    let entries = std::fs::read_dir(path).into_iter().flatten().flatten();
    own + entries.map(|entry| disk_bytes(&entry.path())).sum::<u64>()
}
