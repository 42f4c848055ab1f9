//! Atomic, durable replacement of small files.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// Atomically and durably replaces the contents of `path` with `text`.
///
/// # Errors
/// An I/O operation fails.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let temp_path = path.with_added_extension("new");
    let mut file = File::create(&temp_path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(&temp_path, path)?;
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

/// Replaces an operator's file, which may hold passwords. Preserves owner and mode, and follows
/// symlinks; a new file is readable only by its owner. If the file cannot be replaced by a rename
/// (a bind mount in a container, for example), it is overwritten in place.
///
/// # Errors
/// An I/O operation fails.
pub fn replace(path: &Path, content: &[u8]) -> io::Result<()> {
    use io::ErrorKind::{PermissionDenied, ReadOnlyFilesystem, ResourceBusy};
    let path = &resolve_symlinks(path);
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let swap = || {
        let mut temp = NamedTempFile::new_in(dir)?;
        let file = temp.as_file_mut();
        if let Ok(old) = fs::metadata(path) {
            let new = file.metadata()?;
            if (old.uid(), old.gid()) != (new.uid(), new.gid()) {
                fchown(&*file, Some(old.uid()), Some(old.gid()))?;
            }
            file.set_permissions(old.permissions())?;
        }
        file.write_all(content)?;
        file.sync_all()?;
        temp.persist(path).map_err(io::Error::from)
    };
    let Err(error) = swap() else { return File::open(dir)?.sync_all() };
    if ![PermissionDenied, ReadOnlyFilesystem, ResourceBusy].contains(&error.kind())
        || !path.exists()
    {
        return Err(error);
    }
    let mut file = File::options().write(true).open(path)?;
    file.write_all(content)?;
    file.set_len(content.len() as u64)?;
    file.sync_all()
}

/// Resolves symlinks. The target need not exist.
fn resolve_symlinks(path: &Path) -> PathBuf {
    fs::canonicalize(path).unwrap_or_else(|_| match fs::read_link(path) {
        Ok(to) => path.parent().unwrap_or(path).join(to),
        Err(_) => path.to_owned(),
    })
}

/// Durably renames a file or directory.
///
/// # Errors
/// An I/O operation fails.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    [to, from].into_iter().filter_map(Path::parent).try_for_each(|dir| File::open(dir)?.sync_all())
}
