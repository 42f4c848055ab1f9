//! Superblocks: the current root and the pool's metadata.

use crate::error::{Corrupt, Result, StoreError};
use crate::layout::pool::{
    COMPAT, INCOMPAT, MAGIC, RO_COMPAT, SUPERBLOCK, SUPERBLOCK_AT, VERSION, sb,
};
use crate::media::{DeviceMedia, is_device};
use crate::persist::Mem;
use cairn_protocol::ids::{LogIndex, Term};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// A superblock's contents; the fields are described in `layout::pool::sb`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[allow(missing_docs)]
pub struct Superblock {
    pub uuid: [u8; 16],
    pub sequence: u64,
    pub epoch: u64,
    pub ceiling: u64,
    pub root: u64,
    pub applied: (Term, LogIndex),
    pub clock_ms: u64,
    pub hash_key: [u64; 2],
    pub extents: u64,
    pub live_bytes: u64,
    pub snapshots: u64,
    pub limit_bytes: u64,
    /// The [`INCOMPAT`] features that the pool uses.
    pub features: u32,
    pub membership: Vec<u8>,
    pub voids: Vec<(u64, u64)>,
}

/// The result of decoding one superblock copy.
#[derive(Debug)]
pub enum SuperblockCopy {
    /// A valid copy.
    Good(Box<Superblock>),
    /// An invalid copy, with the reason.
    Bad(String),
}

fn put(bytes: &mut [u8], at: usize, word: u64) {
    bytes[at..at + 8].copy_from_slice(&word.to_le_bytes());
}

fn word(bytes: &[u8], at: usize) -> u64 {
    let mut word = [0; 8];
    word.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(word)
}

fn half(bytes: &[u8], at: usize) -> u32 {
    word(bytes, at) as u32
}

impl Superblock {
    /// Encodes the superblock.
    pub fn encode(&self) -> [u8; SUPERBLOCK] {
        let mut b = [0; SUPERBLOCK];
        b[..8].copy_from_slice(&MAGIC);
        for (at, half) in [
            (sb::VERSION, VERSION),
            (sb::COMPAT, COMPAT),
            (sb::INCOMPAT, self.features),
            (sb::RO_COMPAT, RO_COMPAT),
            (sb::MEMBERSHIP_LEN, self.membership.len() as u32),
            (sb::ABORTED_RANGE_COUNT, self.voids.len() as u32),
        ] {
            b[at..at + 4].copy_from_slice(&half.to_le_bytes());
        }
        b[sb::UUID..sb::UUID + 16].copy_from_slice(&self.uuid);
        for (at, value) in [
            (sb::SEQUENCE, self.sequence),
            (sb::EPOCH, self.epoch),
            (sb::CEILING, self.ceiling),
            (sb::ROOT, self.root),
            (sb::APPLIED_TERM, self.applied.0.0),
            (sb::APPLIED_INDEX, self.applied.1.0),
            (sb::CLOCK_MS, self.clock_ms),
            (sb::HASH_KEY, self.hash_key[0]),
            (sb::HASH_KEY + 8, self.hash_key[1]),
            (sb::EXTENTS, self.extents),
            (sb::LIVE_BYTES, self.live_bytes),
            (sb::SNAPSHOTS, self.snapshots),
            (sb::LIMIT_BYTES, self.limit_bytes),
        ] {
            put(&mut b, at, value);
        }
        b[sb::MEMBERSHIP..sb::MEMBERSHIP + self.membership.len()].copy_from_slice(&self.membership);
        for (index, (after, upto)) in self.voids.iter().enumerate() {
            put(&mut b, sb::ABORTED_RANGES + index * 16, *after);
            put(&mut b, sb::ABORTED_RANGES + index * 16 + 8, *upto);
        }
        let crc = crc32fast::hash(&b[..sb::CRC]);
        b[sb::CRC..].copy_from_slice(&crc.to_le_bytes());
        b
    }

    /// Decodes one superblock copy.
    ///
    /// # Errors
    /// [`StoreError::Newer`] if it is intact but in a format that this build does not support.
    pub fn decode(b: &[u8], path: &Path) -> Result<SuperblockCopy> {
        if b.len() != SUPERBLOCK {
            return Ok(SuperblockCopy::Bad("it is truncated".into()));
        }
        if b[..7] != MAGIC[..7] {
            return Ok(SuperblockCopy::Bad("it does not begin with CAIRNPL".into()));
        }
        if crc32fast::hash(&b[..sb::CRC]).to_le_bytes() != b[sb::CRC..] {
            return Ok(SuperblockCopy::Bad("its checksum does not match".into()));
        }
        let newer = |found: String, known: String| StoreError::Newer {
            path: path.to_path_buf(),
            found,
            known,
        };
        let version = half(b, sb::VERSION);
        if version > VERSION {
            return Err(newer(format!("pool format {version}"), format!("up to {VERSION}")));
        }
        let unknown = (half(b, sb::INCOMPAT) & !INCOMPAT) | (half(b, sb::RO_COMPAT) & !RO_COMPAT);
        if unknown != 0 {
            return Err(newer(
                format!("pool format {version} with features {unknown:#x}"),
                format!("format {VERSION} without them"),
            ));
        }
        let membership_len = half(b, sb::MEMBERSHIP_LEN) as usize;
        let voids = half(b, sb::ABORTED_RANGE_COUNT) as usize;
        if membership_len > sb::MEMBERSHIP_MAX || voids > sb::ABORTED_RANGES_MAX {
            return Ok(SuperblockCopy::Bad("its length fields are invalid".into()));
        }
        let mut uuid = [0; 16];
        uuid.copy_from_slice(&b[sb::UUID..sb::UUID + 16]);
        Ok(SuperblockCopy::Good(Box::new(Superblock {
            uuid,
            sequence: word(b, sb::SEQUENCE),
            epoch: word(b, sb::EPOCH),
            ceiling: word(b, sb::CEILING),
            root: word(b, sb::ROOT),
            applied: (Term(word(b, sb::APPLIED_TERM)), LogIndex(word(b, sb::APPLIED_INDEX))),
            clock_ms: word(b, sb::CLOCK_MS),
            hash_key: [word(b, sb::HASH_KEY), word(b, sb::HASH_KEY + 8)],
            extents: word(b, sb::EXTENTS),
            live_bytes: word(b, sb::LIVE_BYTES),
            snapshots: word(b, sb::SNAPSHOTS),
            limit_bytes: word(b, sb::LIMIT_BYTES),
            features: half(b, sb::INCOMPAT),
            membership: b[sb::MEMBERSHIP..sb::MEMBERSHIP + membership_len].to_vec(),
            voids: (0..voids)
                .map(|i| {
                    (word(b, sb::ABORTED_RANGES + i * 16), word(b, sb::ABORTED_RANGES + i * 16 + 8))
                })
                .collect(),
        })))
    }

    /// Writes this superblock to copy `copy`; the next fence makes it durable.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] when the pool ends before it.
    #[track_caller]
    pub(crate) fn put(&self, mem: &Mem, copy: usize) -> Result<()> {
        mem.store(SUPERBLOCK_AT[copy], &self.encode())?;
        mem.flush(SUPERBLOCK_AT[copy], SUPERBLOCK as u64);
        Ok(())
    }

    /// Writes this superblock to copy `copy` and syncs only that. The caller must first fence
    /// everything that it references.
    ///
    /// # Errors
    /// [`StoreError::Io`] when the medium failed; the copy may then be torn, the other is whole.
    #[track_caller]
    pub(crate) fn write(&self, mem: &Mem, copy: usize) -> Result<()> {
        self.put(mem, copy)?;
        Superblock::fence(mem, copy)
    }

    /// Makes copy `copy` durable unchanged. It is stored again, because the kernel treats a page
    /// whose sync failed as clean.
    ///
    /// # Errors
    /// As [`Superblock::write`].
    #[track_caller]
    pub(crate) fn keep(mem: &Mem, copy: usize) -> Result<()> {
        let bytes = mem.bytes(SUPERBLOCK_AT[copy], SUPERBLOCK)?.to_vec();
        mem.store(SUPERBLOCK_AT[copy], &bytes)?;
        mem.flush(SUPERBLOCK_AT[copy], SUPERBLOCK as u64);
        Superblock::fence(mem, copy)
    }

    #[track_caller]
    fn fence(mem: &Mem, copy: usize) -> Result<()> {
        mem.fence_within(SUPERBLOCK_AT[copy], SUPERBLOCK as u64)
    }
}

/// A superblock copy as stored, for display.
#[derive(Debug)]
pub struct SuperblockInfo {
    /// Its file offset.
    pub offset: u64,
    /// Its format version field, even if the copy is invalid.
    pub version: u32,
    /// The feature masks: compat, incompat and ro_compat.
    pub features: [u32; 3],
    /// Its decoded contents.
    pub content: SuperblockCopy,
}

/// Read attempts per copy, since a running node may be writing it.
const READ_ATTEMPTS: usize = 5;

/// Reads both superblock copies of the pool file or device at `path`, in O(1) and without locking,
/// so a node may have it open.
///
/// # Errors
/// [`StoreError::Io`], [`StoreError::Newer`].
pub fn inspect_superblocks(path: &Path) -> Result<[SuperblockInfo; 2]> {
    if is_device(path) {
        let mem = Mem::new(Box::new(DeviceMedia::inspect_unlocked(path)?));
        return Ok([inspect_mapped_copy(&mem, path, 0)?, inspect_mapped_copy(&mem, path, 1)?]);
    }
    let file = File::open(path)
        .map_err(|e| StoreError::io(format!("opening the pool {}", path.display()), e))?;
    Ok([inspect_file_copy(&file, path, 0)?, inspect_file_copy(&file, path, 1)?])
}

fn inspect_file_copy(file: &File, path: &Path, copy: usize) -> Result<SuperblockInfo> {
    let offset = SUPERBLOCK_AT[copy];
    let mut bytes = [0; SUPERBLOCK];
    let mut content = SuperblockCopy::Bad("the file ends before it".into());
    for _ in 0..READ_ATTEMPTS {
        if let Err(e) = file.read_exact_at(&mut bytes, offset) {
            if e.kind() == std::io::ErrorKind::UnexpectedEof {
                break;
            }
            return Err(StoreError::io(format!("reading the pool {}", path.display()), e));
        }
        content = Superblock::decode(&bytes, path)?;
        if matches!(content, SuperblockCopy::Good(_)) {
            break;
        }
    }
    Ok(SuperblockInfo::of(&bytes, offset, content))
}

fn inspect_mapped_copy(mem: &Mem, path: &Path, copy: usize) -> Result<SuperblockInfo> {
    let offset = SUPERBLOCK_AT[copy];
    let mut bytes = vec![0; SUPERBLOCK];
    let mut content = SuperblockCopy::Bad("the device is blank".into());
    for _ in 0..READ_ATTEMPTS {
        let Ok(mapped) = mem.bytes(offset, SUPERBLOCK) else { break };
        bytes.copy_from_slice(mapped);
        content = Superblock::decode(&bytes, path)?;
        if matches!(content, SuperblockCopy::Good(_)) {
            break;
        }
    }
    Ok(SuperblockInfo::of(&bytes, offset, content))
}

impl SuperblockInfo {
    fn of(bytes: &[u8], offset: u64, content: SuperblockCopy) -> SuperblockInfo {
        let features = [sb::COMPAT, sb::INCOMPAT, sb::RO_COMPAT].map(|at| half(bytes, at));
        SuperblockInfo { offset, version: half(bytes, sb::VERSION), features, content }
    }
}

/// The newest valid superblock, and the status of the other copy.
#[derive(Debug)]
pub struct ChosenSuperblock {
    /// The decoded superblock.
    pub superblock: Superblock,
    /// The copy that it was read from: 0 or 1.
    pub copy: usize,
    /// Why the other copy is invalid, if it is: a torn checkpoint or corruption.
    pub other_is_bad: Option<String>,
}

/// Selects the newest valid superblock copy.
///
/// # Errors
/// [`StoreError::Corrupt`] if neither is valid; [`StoreError::Newer`].
pub fn choose_superblock(mem: &Mem) -> Result<ChosenSuperblock> {
    let path = mem.media().path().map_or_else(|| PathBuf::from("(memory)"), Into::into);
    let read = |copy: usize| match mem.bytes(SUPERBLOCK_AT[copy], SUPERBLOCK) {
        Ok(bytes) => Superblock::decode(bytes, &path),
        Err(_) => Ok(SuperblockCopy::Bad("the file ends before it".into())),
    };
    match (read(0)?, read(1)?) {
        (SuperblockCopy::Good(a), SuperblockCopy::Good(b)) => {
            let copy = usize::from(b.sequence > a.sequence);
            let superblock = if copy == 0 { *a } else { *b };
            Ok(ChosenSuperblock { superblock, copy, other_is_bad: None })
        }
        (SuperblockCopy::Good(good), SuperblockCopy::Bad(why)) => {
            Ok(ChosenSuperblock { superblock: *good, copy: 0, other_is_bad: Some(bad(1, &why)) })
        }
        (SuperblockCopy::Bad(why), SuperblockCopy::Good(good)) => {
            Ok(ChosenSuperblock { superblock: *good, copy: 1, other_is_bad: Some(bad(0, &why)) })
        }
        (SuperblockCopy::Bad(a), SuperblockCopy::Bad(b)) => Err(StoreError::Corrupt(Corrupt {
            what: format!(
                "both superblocks are damaged ({a}; the second at byte {}: {b})",
                SUPERBLOCK_AT[1]
            ),
            offset: SUPERBLOCK_AT[0],
            path: Some(path),
        })),
    }
}

fn bad(copy: usize, why: &str) -> String {
    format!("superblock {copy} at byte {} is damaged: {why}", SUPERBLOCK_AT[copy])
}
