//! Checksum verification of artifact files before they are read.
//!
//! A key stores one checksum of the whole file. A full pass that matches it also validates the
//! running checksums at each block boundary. These are cached, so a range read verifies only the
//! blocks that it overlaps. Reads through a mapping cannot be verified, so the whole file is
//! verified before its descriptor is handed out.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::{Arc, OnceLock};

use cairn_protocol::artifact::{Artifact, ArtifactId};
use crc32fast::Hasher;
use parking_lot::Mutex;

use super::file_store::{FileStore, Requester};

/// Distance between running checksums. The checksums of a terabyte take 64 MiB.
const BLOCK_BYTES: u64 = 64 << 10;
/// Read buffer size of a full pass.
const BUFFER_BYTES: u64 = 256 << 10;
/// Files up to this size are verified each time they are handed out, which takes about 1 ms.
const ALWAYS_CHECKED_BYTES: u64 = 4 << 20;

/// Running checksums of a file prefix.
#[derive(Debug, Default)]
pub(super) struct RunningChecksums {
    len_bytes: u64,
    /// The checksum at the end of each block, including a partial last one.
    ends: Vec<u32>,
}

impl RunningChecksums {
    /// Computes the checksums of a whole file.
    pub(super) fn of(file: &File) -> io::Result<RunningChecksums> {
        let mut sums = RunningChecksums::default();
        sums.read_upto(file, file.metadata()?.len()).map(|()| sums)
    }

    /// The checksum of all bytes so far.
    pub(super) fn crc32(&self) -> u32 {
        self.ends.last().copied().unwrap_or(0)
    }

    pub(super) fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// Appends `bytes` to the checksummed prefix.
    pub(super) fn add(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let partial_bytes = self.len_bytes % BLOCK_BYTES;
            let (part, rest) =
                bytes.split_at(bytes.len().min((BLOCK_BYTES - partial_bytes) as usize));
            let sum = crc32_after(self.crc32(), part);
            if partial_bytes > 0 {
                self.ends.pop();
            }
            self.ends.push(sum);
            (self.len_bytes, bytes) = (self.len_bytes + part.len() as u64, rest);
        }
    }

    fn read_upto(&mut self, file: &File, end: u64) -> io::Result<()> {
        let mut buffer = vec![0; (end - self.len_bytes).min(BUFFER_BYTES) as usize];
        while self.len_bytes < end {
            let next = &mut buffer[..(end - self.len_bytes).min(BUFFER_BYTES) as usize];
            file.read_exact_at(next, self.len_bytes)?;
            self.add(next);
        }
        Ok(())
    }

    /// Reads a range and verifies the blocks that it overlaps.
    fn read(&self, file: &File, range: Range<u64>) -> io::Result<Vec<u8>> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let (first, behind) = (range.start / BLOCK_BYTES, range.end.div_ceil(BLOCK_BYTES));
        let (from, to) = (first * BLOCK_BYTES, self.len_bytes.min(behind * BLOCK_BYTES));
        let mut bytes = vec![0; (to - from) as usize];
        file.read_exact_at(&mut bytes, from)?;
        let before = first.checked_sub(1).map_or(0, |block| self.ends[block as usize]);
        if crc32_after(before, &bytes) != self.ends[behind as usize - 1] {
            return Err(checksum_mismatch());
        }
        bytes.truncate((range.end - from) as usize);
        bytes.drain(..(range.start - from) as usize);
        Ok(bytes)
    }
}

fn crc32_after(before: u32, bytes: &[u8]) -> u32 {
    let mut sum = Hasher::new_with_initial(before);
    sum.update(bytes);
    sum.finalize()
}

/// Returns the checksum of a whole file.
///
/// # Errors
/// I/O errors.
pub fn crc32_of(file: &File) -> io::Result<u32> {
    RunningChecksums::of(file).map(|sums| sums.crc32())
}

fn checksum_mismatch() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "its content has changed since it was sealed")
}

/// Whether the error indicates a corrupt file, so that another copy may help.
fn is_corruption(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof)
        || error.raw_os_error() == Some(libc::EIO)
}

/// A file's inode and ctime, used to detect modification. Unlike the mtime, the ctime cannot be set
/// back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileStamp(u64, i64, i64);

impl FileStamp {
    fn of(file: &File) -> io::Result<FileStamp> {
        file.metadata().map(|it| FileStamp(it.ino(), it.ctime(), it.ctime_nsec()))
    }
}

/// Verification state of one stored file. A refetched file gets a new one.
#[derive(Debug, Default)]
pub(super) struct VerificationState {
    sums: OnceLock<RunningChecksums>,
    /// The file's stamp just before its last full verification. The lock makes concurrent readers
    /// share one verification.
    last_verified: Mutex<Option<FileStamp>>,
}

impl VerificationState {
    /// Creates the state of a file that was just sealed or fetched.
    pub(super) fn verified(file: &File, sums: RunningChecksums) -> VerificationState {
        VerificationState { sums: sums.into(), last_verified: FileStamp::of(file).ok().into() }
    }

    /// Refreshes the stamp after the node changed the file's links but not its contents.
    pub(super) fn note_renamed(&self, file: &File) {
        self.last_verified
            .lock()
            .iter_mut()
            .for_each(|it| *it = FileStamp::of(file).unwrap_or(*it));
    }

    /// Verifies the whole file, unless it is large and unchanged since its last pass.
    fn check_whole(&self, file: &File, artifact: &Artifact) -> io::Result<&RunningChecksums> {
        let (mut whole, stamp) = (self.last_verified.lock(), FileStamp::of(file)?);
        let is_known = *whole == Some(stamp) && artifact.len_bytes > ALWAYS_CHECKED_BYTES;
        if let Some(sums) = self.sums.get().filter(|_| is_known) {
            return Ok(sums);
        }
        let sums = self.verify_and_cache(RunningChecksums::of(file)?, artifact)?;
        *whole = Some(stamp);
        Ok(sums)
    }

    /// Caches the checksums of a full pass if they match the artifact.
    fn verify_and_cache(
        &self,
        sums: RunningChecksums,
        artifact: &Artifact,
    ) -> io::Result<&RunningChecksums> {
        match (sums.len_bytes, sums.crc32()) == (artifact.len_bytes, artifact.crc32) {
            true => Ok(self.sums.get_or_init(|| sums)),
            false => Err(checksum_mismatch()),
        }
    }
}

/// An incremental verification pass over one file.
#[derive(Debug)]
pub(super) struct Scrub {
    artifact: Artifact,
    checks: Arc<VerificationState>,
    stamp: Option<FileStamp>,
    sums: RunningChecksums,
}

impl Scrub {
    /// Whether the file is being verified for the first time since the node started.
    pub(super) fn is_first(&self) -> bool {
        self.checks.sums.get().is_none()
    }

    /// Reads the next chunk. Returns false at the end of the file.
    fn step(&mut self, file: &File, len_bytes: u64) -> io::Result<bool> {
        let stamp = *self.stamp.get_or_insert(FileStamp::of(file)?);
        self.sums.read_upto(file, self.artifact.len_bytes.min(self.sums.len_bytes + len_bytes))?;
        if self.sums.len_bytes < self.artifact.len_bytes {
            return Ok(true);
        }
        self.checks.verify_and_cache(std::mem::take(&mut self.sums), &self.artifact)?;
        *self.checks.last_verified.lock() = Some(stamp);
        Ok(false)
    }
}

/// These methods block on I/O. They return `None` if the file is absent, or was corrupt and has
/// been quarantined.
impl FileStore {
    /// Verifies the whole file and returns a descriptor for a client.
    pub(super) fn checked_reader(&self, artifact: &Artifact) -> io::Result<Option<File>> {
        self.with_file(artifact.id, Requester::Client, |file, checks| {
            check_len(&file, artifact)?;
            checks.check_whole(&file, artifact).map(|_| file)
        })
    }

    /// Reads and verifies a range of an artifact.
    pub(super) fn checked_bytes(
        &self,
        artifact: &Artifact,
        range: Range<u64>,
        requester: Requester,
    ) -> io::Result<Option<Vec<u8>>> {
        self.with_file(artifact.id, requester, |file, checks| {
            check_len(&file, artifact)?;
            let sums = checks.sums.get().map_or_else(|| checks.check_whole(&file, artifact), Ok)?;
            sums.read(&file, range)
        })
    }

    /// Reads up to `len_bytes` at `offset` for a peer that sent no checksum. The bytes are verified
    /// only if an earlier verification of the whole file has cached its block checksums.
    pub(super) fn bytes_by_id(
        &self,
        id: ArtifactId,
        offset: u64,
        len_bytes: u64,
    ) -> io::Result<Option<Vec<u8>>> {
        self.with_file(id, Requester::Node, |file, checks| {
            let sums = checks.sums.get();
            let end = sums.map_or(file.metadata()?.len(), RunningChecksums::len_bytes);
            let range = offset.min(end)..offset.saturating_add(len_bytes).min(end);
            if let Some(sums) = sums {
                return sums.read(&file, range);
            }
            let mut bytes = vec![0; (range.end - range.start) as usize];
            file.read_exact_at(&mut bytes, range.start).map(|()| bytes)
        })
    }

    /// Starts a scrub without blocking. Returns `None` if the file is absent.
    pub(super) fn begin_scrub(&self, artifact: Artifact) -> Option<Scrub> {
        let checks = self.checks_of(artifact.id)?;
        Some(Scrub { artifact, checks, stamp: None, sums: RunningChecksums::default() })
    }

    /// Scrubs another `len_bytes`; returns false when done. No descriptor is held between steps, so
    /// the file's space can be freed.
    pub(super) fn scrub_step(&self, scrub: &mut Scrub, len_bytes: u64) -> io::Result<bool> {
        let has_more = self.with_file(scrub.artifact.id, Requester::Scrub, |file, checks| {
            check_len(&file, &scrub.artifact)?;
            Ok(Arc::ptr_eq(checks, &scrub.checks) && scrub.step(&file, len_bytes)?)
        });
        Ok(has_more? == Some(true))
    }

    fn with_file<T>(
        &self,
        id: ArtifactId,
        requester: Requester,
        read: impl FnOnce(File, &Arc<VerificationState>) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let Some((file, checks)) = self.open_file(id, requester)? else { return Ok(None) };
        match read(file, &checks) {
            Err(error) if is_corruption(&error) => {
                self.quarantine(id, &checks, &error);
                Ok(None)
            }
            read => read.map(Some),
        }
    }
}

fn check_len(file: &File, artifact: &Artifact) -> io::Result<()> {
    if file.metadata()?.len() == artifact.len_bytes { Ok(()) } else { Err(checksum_mismatch()) }
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::PermissionsExt;
    use std::path::Path;

    use super::*;
    use crate::artifacts::Draft;
    use crate::artifacts::file_store::HotTierLimits;

    const LEN_BYTES: u64 = 3 * BLOCK_BYTES + 7;

    fn open(dir: &Path) -> Arc<FileStore> {
        Arc::new(FileStore::open(dir, &[], HotTierLimits::default()).expect("a file store"))
    }

    fn seal(store: &Arc<FileStore>, len_bytes: u64) -> (Artifact, Vec<u8>) {
        let bytes: Vec<u8> = (0..len_bytes).map(|at| (at % 251) as u8).collect();
        let draft = Draft::create(store, len_bytes).expect("enough capacity");
        draft.write(0, &bytes).expect("written");
        (draft.seal().expect("sealed"), bytes)
    }

    fn corrupt_byte(store: &FileStore, artifact: &Artifact, at: u64) {
        let path = store.path(0, artifact.id);
        std::fs::set_permissions(&path, Permissions::from_mode(0o644)).expect("its mode");
        let file = File::options().write(true).open(path).expect("writable");
        file.write_all_at(&[255], at).expect("written");
    }

    #[test]
    fn every_range_is_read_whole_before_and_after_a_start() {
        let dir = tempfile::tempdir().expect("a directory");
        let before = open(dir.path());
        let (artifact, bytes) = seal(&before, LEN_BYTES);
        assert_eq!(artifact.crc32, crc32fast::hash(&bytes));
        let edges = [0, 1, BLOCK_BYTES - 1, BLOCK_BYTES, 2 * BLOCK_BYTES + 1, LEN_BYTES];
        for store in [before, open(dir.path())] {
            for (at, from) in edges.into_iter().enumerate() {
                for &to in &edges[at..] {
                    let read = store.checked_bytes(&artifact, from..to, Requester::Node);
                    let wanted = &bytes[from as usize..to as usize];
                    assert!(read.expect("readable").as_deref() == Some(wanted), "{from}..{to}");
                }
            }
        }
    }

    #[test]
    fn checksums_do_not_depend_on_chunking() {
        let bytes: Vec<u8> = (0..LEN_BYTES).map(|at| (at % 253) as u8).collect();
        let [whole, cut] = [bytes.len(), 9999].map(|chunk_bytes| {
            let mut sums = RunningChecksums::default();
            bytes.chunks(chunk_bytes).for_each(|chunk| sums.add(chunk));
            sums.ends
        });
        assert_eq!((whole.len(), &whole), (4, &cut));
    }

    #[test]
    fn every_read_path_detects_corruption_and_quarantines_the_file() {
        type ReadPath = fn(&FileStore, &Artifact, u64) -> bool;
        let read_paths: [ReadPath; 3] = [
            |store, it, _| store.checked_reader(it).expect("no error").is_some(),
            |store, it, at| {
                store.checked_bytes(it, at..at + 1, Requester::Node).expect("no error").is_some()
            },
            |store, it, _| {
                let mut scrub = store.begin_scrub(*it).expect("it exists");
                while store.scrub_step(&mut scrub, 100_000).expect("no error") {}
                store.tier_of(it.id).is_some()
            },
        ];
        let long = ALWAYS_CHECKED_BYTES + 1;
        for (len_bytes, at, restarts) in
            [(LEN_BYTES, 0, true), (LEN_BYTES, 70_000, false), (long, long - 1, false)]
        {
            for serves in read_paths {
                let dir = tempfile::tempdir().expect("a directory");
                let store = open(dir.path());
                let (artifact, _) = seal(&store, len_bytes);
                assert!(serves(&store, &artifact, at));
                // File timestamps have a coarse granularity.
                std::thread::sleep(std::time::Duration::from_millis(20));
                corrupt_byte(&store, &artifact, at);
                let store = if restarts { open(dir.path()) } else { store };
                assert!(!serves(&store, &artifact, at), "byte {at} of {len_bytes}");
                assert!(store.path(0, artifact.id).with_extension("damaged").exists());
                assert!(open(dir.path()).is_corrupt(artifact.id));
            }
        }
    }
}
