//! Temporary directories.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// A temporary directory, accessible only to its owner and removed on drop.
#[derive(Debug)]
pub struct TempDir(PathBuf);

impl TempDir {
    /// Creates the directory, replacing any leftover of a killed process.
    ///
    /// # Errors
    /// The directory cannot be created.
    pub fn create(path: PathBuf) -> Result<TempDir, String> {
        let created = remove(&path).and_then(|()| DirBuilder::new().mode(0o700).create(&path));
        created
            .map_err(|error| format!("cannot create the directory {}: {error}", path.display()))?;
        Ok(TempDir(path))
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.0
    }

    /// Keeps the directory instead of removing it on drop.
    pub fn keep(mut self) {
        self.0 = PathBuf::new();
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        // Leftovers are removed before the name is used again.
        let _ = remove(&self.0);
    }
}

/// Removes a directory with its contents, if it exists.
///
/// # Errors
/// An I/O operation fails.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}
