//! Ownership of files that root creates for another user, such as a service account.

use std::fs;
use std::io;
use std::os::unix::fs::{MetadataExt, lchown};
use std::path::Path;

/// The user and group that own a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Owner {
    user: u32,
    group: u32,
}

impl Owner {
    /// Returns the owner of `dir`, or of its nearest existing ancestor.
    pub fn of(dir: &Path) -> Option<Owner> {
        let current_dir = Path::new(".");
        let mut ancestors =
            dir.ancestors().map(|at| if at.as_os_str().is_empty() { current_dir } else { at });
        let found = ancestors.find_map(|at| fs::metadata(at).ok())?;
        Some(Owner { user: found.uid(), group: found.gid() })
    }

    /// Whether the owner is root.
    pub fn is_root(self) -> bool {
        self.user == 0
    }

    /// Recursively changes the owner of `dir`, without following symlinks.
    ///
    /// # Errors
    /// An I/O operation fails.
    pub fn chown_recursive(self, dir: &Path) -> io::Result<()> {
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => self.chown_recursive(&entry.path())?,
                false => self.chown(&entry.path())?,
            }
        }
        self.chown(dir)
    }

    /// Changes the owner of one file, without following a symlink.
    ///
    /// # Errors
    /// This user may not do so, or the file is missing.
    pub fn chown(self, path: &Path) -> io::Result<()> {
        lchown(path, Some(self.user), Some(self.group))
    }
}

/// Whether this process runs as root.
pub fn is_running_as_root() -> bool {
    rustix::process::geteuid().is_root()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_path_has_its_nearest_ancestors_owner() {
        let dir = tempfile::tempdir().expect("a directory");
        let owner = Owner::of(dir.path()).expect("it exists");
        assert_eq!(Owner::of(&dir.path().join("new/deep")), Some(owner));
        assert_eq!(Owner::of(Path::new("nosuch/deep")), Owner::of(Path::new(".")));
    }
}
