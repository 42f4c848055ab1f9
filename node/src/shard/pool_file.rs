//! Where a replica's pool lies, and how a peer's comes there and takes its place.
//!
//! The pool changes its name and the log forgets what came before it, and a crash may come between
//! the two: a note beside the pool says which entry it brought, so that the next start does not take
//! the log for one that was cut short.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};

use cairn_protocol::ids::{LogIndex, NodeId, Term};
use cairn_store::pool::{Copy, look_at_superblocks};
use cairn_store::{Committer, Head, Import, Imported, Opened, PoolOptions, Store, resume_path};

use super::recency_file::RecencyFile;
use super::stuck_note::StuckNote;
use crate::raft::types::addresses;

/// What the name of a pool ends in whose replica has left its group.
pub const LEFT: &str = "left";

/// What the name of the [`StuckNote`] ends in.
const STUCK: &str = "stuck";

/// The last entry in a pool.
pub type Applied = (Term, LogIndex);

/// The place of a pool.
pub trait PoolLocation: Send + Sync {
    /// Where it is, for messages.
    fn place(&self) -> String;

    /// Opens the pool that lies there, or makes one.
    ///
    /// # Errors
    /// A text that says what, where, and what to do.
    fn open(&self, options: &PoolOptions) -> Result<(Store, Committer, Opened), String>;

    /// Takes in a peer's pool beside it: goes on with what has come of that one before, or begins.
    ///
    /// # Errors
    /// There is no room for it, or the medium failed.
    fn arrive(&self, head: Head, options: &PoolOptions) -> Result<Import, String>;

    /// Removes what has come of a peer's pool, if anything has.
    fn discard_arriving(&self);

    /// Whether another pool may take its place.
    ///
    /// # Errors
    /// Why not, and what to do.
    fn check_replaceable(&self) -> Result<(), String>;

    /// Puts a pool that has arrived in its place, durably, with the note of what it brought.
    ///
    /// # Errors
    /// What failed; the old pool lies there still.
    fn put(&self, imported: Imported) -> Result<(), String>;

    /// Whether the pool there, which holds entries up to `applied`, is a peer's that nothing has
    /// been committed to since it came: the log need not hold what led to it.
    fn has_brought(&self, applied: Applied) -> bool;

    /// Takes note that the log goes on behind what the pool brought.
    fn forget(&self);

    /// Whether the replica has yet to be filled by its group.
    fn is_filling(&self) -> bool {
        false
    }

    /// Takes note, durably, that it is filled.
    fn end_filling(&self) {}

    /// The file in which the record of use is kept, if there is a place for one.
    fn recency(&self) -> Option<RecencyFile> {
        None
    }

    /// The operation at which the replica is stuck, or was.
    fn stuck(&self) -> Option<StuckNote> {
        None
    }

    /// Takes note of that operation, or that there is none.
    fn note_stuck(&self, _note: Option<&StuckNote>) {}
}

/// A file, or a link to a devdax device, at this path.
#[derive(Clone, Debug)]
pub struct PoolFile(PathBuf);

impl PoolFile {
    /// The pool at `path`.
    pub fn new(path: impl Into<PathBuf>) -> PoolFile {
        PoolFile(path.into())
    }

    /// Opens the pool that lies there, or makes one, without waiting for the disk: nothing of it may
    /// be changed before its committer has begun.
    ///
    /// # Errors
    /// A text that says what, where, and what to do.
    pub fn open_early(&self, options: &PoolOptions) -> Result<(Store, Committer, Opened), String> {
        Store::open_file_early(&self.0, options).map_err(|error| error.to_string())
    }

    /// Who was in the pool's group when it was last committed, and where; nobody where that is not
    /// known. O(1), and nothing is opened.
    pub fn members(&self) -> Vec<(NodeId, String)> {
        let copies = look_at_superblocks(&self.0).into_iter().flatten();
        let good = copies.filter_map(|copy| match copy.content {
            Copy::Good(state) => Some(state),
            Copy::Bad(_) => None,
        });
        good.max_by_key(|state| state.sequence).map_or(Vec::new(), |s| addresses(&s.membership))
    }

    /// Where a pool arrives that is to take its place.
    pub fn incoming(&self) -> PathBuf {
        self.beside("incoming")
    }

    /// The note of which entry the last pool that was put here brought.
    fn note(&self) -> PathBuf {
        self.beside("brought")
    }

    /// The note that the replica has yet to be filled by its group.
    fn filling(&self) -> PathBuf {
        self.beside("filling")
    }

    /// Takes note of that, durably, before there is a pool.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn begin_filling(&self) -> Result<(), String> {
        let path = self.filling();
        let written = File::create(&path).and_then(|file| file.sync_all());
        let written = written.and_then(|()| self.sync_folder());
        written.map_err(|error| format!("writing {}: {error}", path.display()))
    }

    /// Takes note, durably, that the replica has left its group: its pool has another name from here on, and
    /// nobody begins with it again.
    ///
    /// # Errors
    /// The medium failed.
    pub fn leave(&self) -> Result<(), String> {
        let renamed = std::fs::rename(&self.0, self.beside(LEFT));
        let renamed = renamed.and_then(|()| self.sync_folder());
        renamed.map_err(|error| format!("{}: {error}", self.0.display()))
    }

    /// Writes the note of the operation at which the replica is stuck.
    ///
    /// # Errors
    /// It cannot be written.
    pub fn write_stuck(&self, note: &StuckNote) -> Result<(), String> {
        let path = self.beside(STUCK);
        std::fs::write(&path, note.to_string())
            .map_err(|error| format!("writing {}: {error}", path.display()))
    }

    /// Whether a pool lies here that was left.
    pub fn is_left(&self) -> bool {
        self.beside(LEFT).exists()
    }

    /// Removes it, and all that lay beside it.
    ///
    /// # Errors
    /// The pool cannot be removed.
    pub fn remove_left(&self) -> Result<(), String> {
        self.note_stuck(None);
        self.recency().iter().for_each(RecencyFile::remove);
        for beside in [self.incoming(), self.note(), self.filling(), resume_path(&self.0)] {
            // Mostly there is none.
            let _ = std::fs::remove_file(beside);
        }
        let left = self.beside(LEFT);
        std::fs::remove_file(&left).map_err(|error| format!("{}: {error}", left.display()))
    }

    fn sync_folder(&self) -> std::io::Result<()> {
        File::open(self.0.parent().unwrap_or(Path::new(".")))?.sync_all()
    }

    fn beside(&self, extension: &str) -> PathBuf {
        let mut name = self.0.as_os_str().to_owned();
        name.push(".");
        name.push(extension);
        name.into()
    }

    /// Writes the note, durably.
    fn write_note(&self, applied: Applied) -> Result<(), String> {
        let path = self.note();
        let write = || {
            let mut file = File::create(&path)?;
            file.write_all(text(applied).as_bytes())?;
            file.sync_all()?;
            self.sync_folder()
        };
        write().map_err(|error| format!("writing {}: {error}", path.display()))
    }

    /// Whether the note is there.
    #[cfg(test)]
    pub(crate) fn has_note(&self) -> bool {
        self.note().exists()
    }
}

fn text((term, index): Applied) -> String {
    format!("{} {}\n", term.0, index.0)
}

impl PoolLocation for PoolFile {
    fn place(&self) -> String {
        self.0.display().to_string()
    }

    fn open(&self, options: &PoolOptions) -> Result<(Store, Committer, Opened), String> {
        Store::open_file(&self.0, options).map_err(|error| error.to_string())
    }

    fn arrive(&self, head: Head, options: &PoolOptions) -> Result<Import, String> {
        Import::resume(&self.incoming(), head, options).map_err(|error| error.to_string())
    }

    fn discard_arriving(&self) {
        // Mostly there is none. What cannot be removed is tried again.
        let _ = std::fs::remove_file(self.incoming());
    }

    fn check_replaceable(&self) -> Result<(), String> {
        match self.0.is_symlink() {
            false => Ok(()),
            true => Err(format!(
                "{} leads to a device: a peer's pool cannot be put there; stop the node, blank the \
                 device and let the node join anew",
                self.0.display()
            )),
        }
    }

    fn put(&self, imported: Imported) -> Result<(), String> {
        self.write_note(imported.head().applied())?;
        imported.install(&self.0).map_err(|error| error.to_string())
    }

    fn has_brought(&self, applied: Applied) -> bool {
        std::fs::read_to_string(self.note()).is_ok_and(|brought| brought == text(applied))
    }

    fn forget(&self) {
        // Left there it does no harm: it speaks of a pool that has nothing new.
        let _ = std::fs::remove_file(self.note());
    }

    fn recency(&self) -> Option<RecencyFile> {
        Some(RecencyFile::new(self.beside("recency")))
    }

    fn stuck(&self) -> Option<StuckNote> {
        StuckNote::parse(&std::fs::read_to_string(self.beside(STUCK)).ok()?)
    }

    fn note_stuck(&self, note: Option<&StuckNote>) {
        match note.map(|note| self.write_stuck(note)) {
            Some(Err(error)) => {
                tracing::warn!("{error}: `cairn repair` will not know of the operation")
            }
            Some(Ok(())) => {}
            // Mostly there is none, and one that stays names an entry which the pool has.
            None => drop(std::fs::remove_file(self.beside(STUCK))),
        }
    }

    fn is_filling(&self) -> bool {
        self.filling().exists()
    }

    fn end_filling(&self) {
        // One that stays keeps the replica from campaigning after the next start, until it has heard from a
        // leader again.
        let _ = std::fs::remove_file(self.filling()).and_then(|()| self.sync_folder());
    }
}
