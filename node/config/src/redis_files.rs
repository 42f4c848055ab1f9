//! RDB and AOF files in a node's directory: detecting them and their origin, choosing which to
//! load, and archiving them after a takeover.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use cairn_engine::Server;
use cairn_engine::rdb::read_string;
use cairn_host::atomic_file;
use serde_json::{Value, json};

use crate::RedisFiles;

/// The subdirectory where Redis's original files are archived.
pub const ORIGINALS_DIR: &str = "redis-original";
/// The file name of the [`RdbRecord`].
pub const RECORD_FILE: &str = "redis-files.json";
/// The auxiliary field by which Cairn marks the RDB files that it writes.
pub const CAIRN_FIELD: &str = "cairn-ver";
/// The auxiliary field in which Cairn passes on the [`Origin`].
pub const ORIGIN_FIELD: &str = "cairn-origin";
/// The auxiliary field holding a save's start time, in Unix seconds.
pub const TIME_FIELD: &str = "ctime";
/// Length of the file prefix that contains the auxiliary fields written by Redis, Valkey or Cairn.
pub const HEAD_BYTES: u64 = 1024;
/// The suffix of the file that lists the parts of an AOF.
pub const MANIFEST_SUFFIX: &str = ".manifest";

/// Whether a file that begins with these bytes is in the RDB format.
pub fn is_rdb(head: &[u8]) -> bool {
    head.starts_with(b"REDIS") || head.starts_with(b"VALKEY")
}

/// The value of an auxiliary field at the start of an RDB file.
pub fn aux_field(head: &[u8], name: &str) -> Option<Vec<u8>> {
    const VERSION_BYTES: usize = 9;
    const AUX_OPCODE: u8 = 250;
    let (mut rest, mut scratch) = (head.get(VERSION_BYTES..).filter(|_| is_rdb(head))?, Vec::new());
    loop {
        rest = rest.strip_prefix(&[AUX_OPCODE])?;
        let is_wanted = read_string(&mut rest, &mut scratch).ok()? == name.as_bytes();
        let value = read_string(&mut rest, &mut scratch).ok()?;
        if is_wanted {
            return Some(value.to_vec());
        }
    }
}

fn aux_field_of(path: &Path, name: &str) -> Option<Vec<u8>> {
    let mut head = Vec::new();
    File::open(path).ok()?.take(HEAD_BYTES).read_to_end(&mut head).ok()?;
    aux_field(&head, name)
}

/// Whether `path` is an RDB file that Cairn wrote, or an AOF directory with no other part. A server
/// moves a single AOF into such a directory before it reads it, and adds a part only if it starts.
pub fn is_written_by_cairn(path: &Path) -> bool {
    match parts_of(path) {
        Some(parts) => parts.iter().all(|part| aux_field_of(part, CAIRN_FIELD).is_some()),
        None => aux_field_of(path, CAIRN_FIELD).is_some(),
    }
}

/// Lists an AOF directory's files, except manifests. Returns `None` if it cannot be listed.
fn parts_of(dir: &Path) -> Option<Vec<PathBuf>> {
    let paths = fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path());
    Some(paths.filter(|path| !path.to_string_lossy().ends_with(MANIFEST_SUFFIX)).collect())
}

/// The server that wrote the files that a node has loaded, and that may take over again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Origin {
    is_valkey: bool,
    /// The major and minor version.
    pub version: [u32; 2],
}

impl Origin {
    /// Reads the header of an RDB file or an AOF, or of an AOF directory's base.
    pub fn of(path: &Path) -> Option<Origin> {
        if let Some(parts) = parts_of(path) {
            return parts.iter().find_map(|part| Origin::of(part));
        }
        let fields = [(ORIGIN_FIELD, ""), ("valkey-ver", "Valkey "), ("redis-ver", "Redis ")];
        fields.into_iter().find_map(|(field, product)| {
            let value = String::from_utf8(aux_field_of(path, field)?).ok()?;
            Origin::parse(&format!("{product}{value}"))
        })
    }

    fn parse(text: &str) -> Option<Origin> {
        let (product, version) = text.split_once(' ')?;
        let mut numbers = version.split('.').map(|number| number.parse().ok());
        Some(Origin {
            is_valkey: product == "Valkey",
            version: [numbers.next()??, numbers.next()??],
        })
    }

    /// Returns the format to save in. For a server without field TTLs it is that of its first
    /// successor with them, which differs only if a field has one.
    pub fn server(self) -> Server {
        match self.is_valkey {
            true if self.version >= [9, 1] => Server::Valkey91,
            true => Server::Valkey90,
            false if self.version >= [8, 8] => Server::Redis88,
            false => Server::Redis74,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor] = self.version;
        write!(f, "{} {major}.{minor}", if self.is_valkey { "Valkey" } else { "Redis" })
    }
}

/// Returns the time at which an RDB file's save began, in Unix seconds.
pub fn save_time(path: &Path) -> Option<u64> {
    String::from_utf8(aux_field_of(path, TIME_FIELD)?).ok()?.parse().ok()
}

/// The Redis data files found in a directory, recognized by name.
#[derive(Debug)]
pub struct DetectedFiles {
    /// The RDB file.
    pub rdb: Option<PathBuf>,
    /// The directory of a multi-part AOF.
    pub aof_dir: Option<PathBuf>,
    /// A single-file AOF.
    pub aof_file: Option<PathBuf>,
}

/// The file or directory to load.
#[derive(Debug, PartialEq, Eq)]
pub struct Source {
    /// Its path.
    pub path: PathBuf,
    /// Whether the source is an AOF rather than an RDB file.
    pub is_aof: bool,
}

impl DetectedFiles {
    /// Finds the files in `dir`. An inaccessible file counts as present, so that loading it fails.
    pub fn find(dir: &Path, names: &RedisFiles) -> DetectedFiles {
        let is_missing = |error: io::Error| error.kind() == io::ErrorKind::NotFound;
        let existing = |name: &str| {
            Some(dir.join(name)).filter(|path| !path.symlink_metadata().is_err_and(is_missing))
        };
        let has_parts = |dir: &PathBuf| has_file(dir, &[MANIFEST_SUFFIX, ".aof", ".rdb"]);
        DetectedFiles {
            rdb: existing(&names.dbfilename),
            aof_dir: existing(&names.appenddirname).filter(has_parts),
            aof_file: existing(&names.appendfilename),
        }
    }

    /// Returns the paths of all files found.
    pub fn paths(&self) -> impl Iterator<Item = &Path> {
        [&self.rdb, &self.aof_dir, &self.aof_file].into_iter().flatten().map(PathBuf::as_path)
    }

    /// Returns the files that Cairn did not write.
    pub fn foreign(&self) -> impl Iterator<Item = &Path> {
        self.paths().filter(|path| !is_written_by_cairn(path))
    }

    /// Chooses the file to load, given the `appendonly` directive.
    ///
    /// # Errors
    /// Redis would ignore an AOF that may have the newest data: the operator must say whether it is
    /// stale.
    pub fn choose(&self, appendonly: Option<bool>) -> Result<Option<Source>, String> {
        // Redis 7 converts a single AOF by writing a manifest first, and moving the file afterwards.
        let aof = match (&self.aof_dir, &self.aof_file) {
            (Some(dir), Some(file)) if parts_of(dir).is_some_and(|parts| parts.is_empty()) => {
                Some(file)
            }
            (dir, file) => dir.as_ref().or(file.as_ref()),
        };
        let (path, is_aof) = match (&self.rdb, aof, appendonly) {
            (None, None, _) => return Ok(None),
            (None, Some(aof), Some(false)) => {
                return Err(format!(
                    "{} holds data of Redis, which `appendonly no` would ignore: start with `--appendonly yes` \
                     to load them, or move them out of the directory",
                    aof.display()
                ));
            }
            (Some(rdb), None, _) | (Some(rdb), _, Some(false)) => (rdb, false),
            (Some(rdb), Some(aof), None) if !is_newer(aof, rdb) => (rdb, false),
            (Some(rdb), Some(aof), None) if is_copy_without_mtime(rdb) => {
                return Err(format!(
                    "{} and {} were copied without their timestamps, so either may be stale: \
                     start with `--appendonly yes` for the first or `--appendonly no` for the \
                     second, or give `cairn import` its path",
                    aof.display(),
                    rdb.display()
                ));
            }
            (_, Some(aof), _) => (aof, true),
        };
        Ok(Some(Source { path: path.clone(), is_aof }))
    }
}

/// Whether a directory has a file with one of these suffixes, or cannot be listed.
fn has_file(dir: &Path, suffixes: &[&str]) -> bool {
    let is_match = |name: &str| suffixes.iter().any(|suffix| name.ends_with(suffix));
    fs::read_dir(dir).map_or(true, |entries| {
        entries.flatten().any(|entry| is_match(&entry.file_name().to_string_lossy()))
    })
}

/// Whether an AOF was written to after the save of an RDB file began.
fn is_newer(aof: &Path, rdb: &Path) -> bool {
    let modified = |path: &Path| fs::metadata(path).ok().map(|it| (it.mtime(), it.mtime_nsec()));
    let parts = fs::read_dir(aof).into_iter().flatten().flatten().map(|entry| entry.path());
    let written = parts.filter_map(|part| modified(&part)).max().or_else(|| modified(aof));
    let saved_at = save_time(rdb).map(|seconds| (seconds.cast_signed(), i64::MAX));
    written > modified(rdb) || saved_at.is_some_and(|saved_at| written > Some(saved_at))
}

/// Whether an RDB file was copied without preserving its mtime. Redis creates the file before it
/// records the save time, so a file created after its save time must be a copy.
fn is_copy_without_mtime(rdb: &Path) -> bool {
    let inspect = || {
        let metadata = fs::metadata(rdb).ok()?;
        let (created, modified) = (metadata.created().ok()?, metadata.modified().ok()?);
        let created_seconds = created.duration_since(UNIX_EPOCH).ok()?.as_secs();
        Some(created_seconds > save_time(rdb)? && modified >= created)
    };
    inspect().unwrap_or(false)
}

/// Returns the pid of a process, visible to this user, that has a file at or below `path` open for
/// writing.
pub fn writer_of(path: &Path) -> Option<u32> {
    let path = fs::canonicalize(path).ok()?;
    // The permissions of a descriptor's symlink reflect its open mode.
    let writes = |fd: &fs::DirEntry| {
        fs::read_link(fd.path()).is_ok_and(|file| file.starts_with(&path))
            && fd.metadata().is_ok_and(|link| link.mode() & 0o200 != 0)
    };
    fs::read_dir("/proc").ok()?.flatten().find_map(|process| {
        let pid = process.file_name().to_str()?.parse().ok()?;
        let mut descriptors = fs::read_dir(process.path().join("fd")).ok()?.flatten();
        descriptors.any(|fd| writes(&fd)).then_some(pid)
    })
}

/// Moves files, durably and in order, into a subdirectory of `dir` and returns its path. Nothing is
/// overwritten.
///
/// # Errors
/// A file cannot be moved.
pub fn move_aside(dir: &Path, paths: &[&Path]) -> Result<PathBuf, String> {
    let destination = |kept: &Path, path: &Path| kept.join(path.file_name().unwrap_or_default());
    let mut kept = dir.join(ORIGINALS_DIR);
    for number in 2.. {
        if paths.iter().all(|path| destination(&kept, path).symlink_metadata().is_err()) {
            break;
        }
        kept = dir.join(format!("{ORIGINALS_DIR}-{number}"));
    }
    for path in paths {
        let moved = fs::create_dir_all(&kept)
            .and_then(|()| atomic_file::rename(path, &destination(&kept, path)));
        moved.map_err(|error| {
            format!(
                "cannot move {} into {}: {error}; this user must be able to rename it, and it must not be a \
                 mount point",
                path.display(),
                kept.display()
            )
        })?;
    }
    Ok(kept)
}

/// Distinguishes an RDB file that the node wrote from a replacement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileId {
    /// The file's [`save_time`] and length, which copying preserves.
    content: [u64; 2],
    /// The file's inode and modification time in nanoseconds.
    file: [u64; 2],
    /// The inode of the node's directory. If the whole directory was copied, `file` is meaningless.
    dir: u64,
}

impl FileId {
    /// Identifies the file at `path`, which is or will be the RDB file of `dir`.
    pub fn of(path: &Path, dir: &Path) -> Option<FileId> {
        let metadata = fs::metadata(path).ok()?;
        let modified = metadata.modified().ok()?.duration_since(UNIX_EPOCH).ok()?;
        Some(FileId {
            content: [save_time(path)?, metadata.len()],
            file: [metadata.ino(), modified.as_nanos() as u64],
            dir: fs::metadata(dir).ok()?.ino(),
        })
    }

    fn to_json(self) -> Value {
        json!([self.content[0], self.content[1], self.file[0], self.file[1], self.dir])
    }

    fn from_json(value: &Value) -> Option<FileId> {
        let at = |at: usize| value[at].as_u64();
        Some(FileId { content: [at(0)?, at(1)?], file: [at(2)?, at(3)?], dir: at(4)? })
    }
}

/// The persistent state of a node that has loaded Redis's files or written an RDB file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RdbRecord {
    /// Whether the node keeps its RDB file up to date, whatever its directives say.
    pub is_kept: bool,
    /// The server whose files were loaded, if they tell.
    pub origin: Option<Origin>,
    /// Whether the data came from an AOF, in which case a Redis that takes over will look for one.
    pub had_aof: bool,
    /// The [`save_time`] of the last file that the node wrote; 0 before the first.
    pub saved_at: u64,
    /// The node shut down cleanly, and the last file has all its data.
    pub is_current: bool,
    /// The last file that the node wrote.
    pub saved: Option<FileId>,
    /// The file that is about to replace `saved`.
    pub next: Option<FileId>,
}

impl RdbRecord {
    /// Whether `rdb` is the file that this node wrote in `dir`. A restored copy counts only if it
    /// matches the node's data.
    pub fn is_own_file(&self, rdb: &Path, dir: &Path) -> bool {
        let Some(found) = FileId::of(rdb, dir) else { return false };
        [self.saved, self.next].into_iter().flatten().any(|known| {
            known.content == found.content
                && (known.file == found.file || known.dir != found.dir || self.is_current)
        })
    }

    /// Reads the record in `dir`, if any.
    ///
    /// # Errors
    /// The record cannot be read.
    pub fn read(dir: &Path) -> Result<Option<RdbRecord>, String> {
        let path = dir.join(RECORD_FILE);
        let text = match fs::read(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(format!("cannot read {}: {error}", path.display())),
        };
        let parse = || {
            let fields: Value = serde_json::from_slice(&text).ok()?;
            Some(RdbRecord {
                is_kept: fields["is_kept"].as_bool().unwrap_or(true),
                origin: fields["origin"].as_str().and_then(Origin::parse),
                had_aof: fields["had_aof"].as_bool()?,
                saved_at: fields["saved_at"].as_u64()?,
                is_current: fields["is_current"].as_bool()?,
                saved: FileId::from_json(&fields["saved"]),
                next: FileId::from_json(&fields["next"]),
            })
        };
        parse().map(Some).ok_or_else(|| {
            format!("{} is corrupt: remove it, and start with --save-rdb yes", path.display())
        })
    }

    /// Durably writes the record to `dir`.
    ///
    /// # Errors
    /// The record cannot be written.
    pub fn write(self, dir: &Path) -> Result<(), String> {
        let fields = json!({
            "is_kept": self.is_kept,
            "origin": self.origin.map(|origin| origin.to_string()),
            "had_aof": self.had_aof,
            "saved_at": self.saved_at,
            "is_current": self.is_current,
            "saved": self.saved.map(FileId::to_json),
            "next": self.next.map(FileId::to_json),
        });
        let path = dir.join(RECORD_FILE);
        let written = atomic_file::write(&path, &format!("{fields:#}\n"));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use cairn_engine::rdb::FileWriter;

    use super::*;

    /// Writes a file with save time 100 and the given modification time.
    fn write(path: &Path, modified_seconds: u64) {
        let mut bytes = Vec::new();
        FileWriter::begin(&[("redis-ver", "8.8.0"), (TIME_FIELD, "100")], &mut bytes);
        fs::create_dir_all(path.parent().expect("a directory")).expect("made");
        fs::write(path, bytes).expect("written");
        let file = File::options().write(true).open(path).expect("opened");
        file.set_modified(UNIX_EPOCH + Duration::from_secs(modified_seconds)).expect("set");
    }

    #[test]
    fn appendonly_chooses_the_file_and_without_it_the_newer_one_counts() {
        const RDB: (&str, u64) = ("dump.rdb", 110);
        const MANIFEST: (&str, u64) = ("appendonlydir/appendonly.aof.manifest", 1);
        let part = |seconds| ("appendonlydir/appendonly.aof.1.incr.aof", seconds);
        for (files, appendonly, wanted) in [
            (vec![RDB], Some(true), Some("dump.rdb")),
            (vec![RDB, MANIFEST, part(50)], Some(true), Some("appendonlydir")),
            (vec![RDB, MANIFEST, part(200)], Some(false), Some("dump.rdb")),
            (vec![RDB, MANIFEST, part(100)], None, Some("dump.rdb")),
            // The AOF was modified during the save.
            (vec![RDB, MANIFEST, part(105)], None, Some("appendonlydir")),
            (vec![RDB, ("appendonly.aof", 200)], None, Some("appendonly.aof")),
            (vec![MANIFEST, part(1), ("appendonly.aof", 200)], None, Some("appendonlydir")),
            (vec![MANIFEST, ("appendonly.aof", 1)], None, Some("appendonly.aof")),
            (vec![MANIFEST, part(1)], Some(false), None),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            files.iter().for_each(|(name, seconds)| write(&dir.path().join(name), *seconds));
            let chosen = DetectedFiles::find(dir.path(), &RedisFiles::default()).choose(appendonly);
            let chosen = chosen.ok().map(|source| source.expect("there is one").path);
            assert_eq!(
                chosen,
                wanted.map(|name| dir.path().join(name)),
                "{files:?} {appendonly:?}"
            );
        }
    }

    #[test]
    fn files_that_are_moved_aside_overwrite_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let dump = dir.path().join("dump.rdb");
        for name in ["redis-original", "redis-original-2", "redis-original-3"] {
            fs::write(&dump, name).expect("written");
            assert_eq!(move_aside(dir.path(), &[&dump]), Ok(dir.path().join(name)));
        }
        let first = fs::read_to_string(dir.path().join("redis-original/dump.rdb"));
        assert_eq!(first.expect("kept"), "redis-original");
    }
}
