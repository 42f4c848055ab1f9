//! Temporary directories, accessible only to their owner and removed on drop.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tempfile::Builder;
pub use tempfile::TempDir;

/// Creates a directory in `parent` whose name is `prefix` and a random suffix.
///
/// # Errors
/// The directory cannot be created.
pub fn unique(parent: &Path, prefix: &str) -> Result<TempDir, String> {
    create(parent, Builder::new().prefix(prefix))
}

/// Creates the directory `name` in `parent`, replacing any leftover of a killed process.
///
/// # Errors
/// The directory cannot be created.
pub fn named(parent: &Path, name: &str) -> Result<TempDir, String> {
    let path = parent.join(name);
    remove(&path).map_err(|error| format!("cannot remove {}: {error}", path.display()))?;
    create(parent, Builder::new().prefix(name).rand_bytes(0))
}

fn create(parent: &Path, builder: &mut Builder<'_, '_>) -> Result<TempDir, String> {
    let created = builder.permissions(Permissions::from_mode(0o700)).tempdir_in(parent);
    // The error names the path.
    created.map_err(|error| format!("cannot create the directory: {error}"))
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
