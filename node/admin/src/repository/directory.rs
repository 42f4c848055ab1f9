//! A repository in a directory, with the same layout as in a bucket.

use std::fs::{self, DirEntry, File};
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use cairn_host::{atomic_file, clock};

use super::storage::{Listed, OBJECT_BYTES_MAX, Storage};

pub(super) struct Directory(PathBuf);

/// Names the path in an error, and treats a missing file as `None`.
fn at<T>(path: &Path, result: io::Result<T>) -> Result<Option<T>, String> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some).map_err(|error| format!("{}: {error}", path.display())),
    }
}

impl Directory {
    pub(super) fn open(root: &Path) -> Result<Directory, String> {
        let directory = Directory(root.to_owned());
        directory.path("").map(|_| directory)
    }

    /// Fails without the root, so that a volume that is away does not look empty.
    fn path(&self, name: &str) -> Result<PathBuf, String> {
        match self.0.is_dir() {
            true => Ok(self.0.join(name)),
            false => Err(format!("{} is not a directory: create it first", self.0.display())),
        }
    }

    /// Returns the name of each entry, and whether it is a folder.
    fn entries(&self, dir: &str) -> Result<Vec<(String, bool, DirEntry)>, String> {
        let describe = |entry: io::Result<DirEntry>| {
            let entry = entry?;
            Ok((entry.file_name().to_string_lossy().into(), entry.file_type()?.is_dir(), entry))
        };
        let path = self.path(dir)?;
        let entries = fs::read_dir(&path).and_then(|all| all.map(describe).collect());
        at(&path, entries).map(Option::unwrap_or_default)
    }
}

/// Durably creates the folders above `path`.
fn create_parents(path: &Path) -> io::Result<()> {
    let Some(dir) = path.parent().filter(|dir| !dir.is_dir()) else { return Ok(()) };
    create_parents(dir)?;
    fs::create_dir_all(dir)?;
    File::open(dir.join(".."))?.sync_all()
}

impl Storage for Directory {
    fn put(&self, name: &str, bytes: &[u8]) -> Result<(), String> {
        let path = self.path(name)?;
        let written = create_parents(&path).and_then(|()| atomic_file::replace(&path, bytes));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }

    fn get(&self, name: &str) -> Result<Option<Vec<u8>>, String> {
        let path = self.path(name)?;
        let read = |file: File| {
            let len = file.metadata()?.len().min(OBJECT_BYTES_MAX as u64);
            let mut bytes = Vec::with_capacity(len as usize);
            file.take(len).read_to_end(&mut bytes).map(|_| bytes)
        };
        at(&path, File::open(&path).and_then(read))
    }

    fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>, String> {
        let mut all = Vec::new();
        for (name, is_folder, entry) in self.entries(dir)? {
            let name = format!("{dir}{name}");
            if is_folder {
                all.extend(self.list(&format!("{name}/"), after)?);
            } else if name.as_str() > after
                && let Some(time) =
                    at(&entry.path(), entry.metadata().and_then(|it| it.modified()))?
            {
                let modified_ms = time.duration_since(UNIX_EPOCH).map_or(0, clock::millis);
                all.push(Listed { name, modified_ms });
            }
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    fn folders(&self, dir: &str) -> Result<Vec<String>, String> {
        let entries = self.entries(dir)?.into_iter();
        let mut all: Vec<_> = entries.filter_map(|(name, is, _)| is.then_some(name)).collect();
        all.sort();
        Ok(all)
    }

    fn delete(&self, names: &[String]) -> Result<(), String> {
        for name in names {
            let path = self.path(name)?;
            at(&path, fs::remove_file(&path))?;
            // This succeeds with the folder's last file.
            let _ = path.parent().map(fs::remove_dir);
        }
        Ok(())
    }
}
