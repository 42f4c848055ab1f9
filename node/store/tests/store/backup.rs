//! Backup files: complete ones from any earlier build are readable; truncated, modified or newer
//! ones are rejected.

use cairn_protocol::artifact::{Artifact, ArtifactId};
use cairn_protocol::ids::ShardId;
use cairn_store::check::check_file;
use cairn_store::layout::backup::{backup_snapshot_name, end, header};
use cairn_store::{
    BackupError, BackupHeader, BackupReader, BackupWriter, Checkpointer, Db, Encoding, Export,
    FrameWriter, Import, Meta, PoolOptions, Store, StoreError, Type,
};
use std::path::{Path, PathBuf};

use crate::common::checkpoint;

const SOURCE: PoolOptions =
    PoolOptions { capacity_bytes: 64 << 20, new_hash_key: [7, 11], new_uuid: [3; 16] };
const TARGET: PoolOptions = PoolOptions { new_uuid: [9; 16], ..SOURCE };
const HASH: Meta = Meta { ty: Type::Hash, encoding: Encoding::Hashtable, deadline_ms: None };

fn text(deadline_ms: Option<u64>) -> Meta {
    Meta { ty: Type::String, encoding: Encoding::Raw, deadline_ms }
}

/// Creates a pool with a variety of sample data.
fn filled(path: &Path) -> (Store, Checkpointer) {
    let (mut store, mut checkpointer, _) = Store::open_file(path, &SOURCE).unwrap();
    let put = |store: &mut Store, name: &[u8], meta, value: &[u8]| {
        store.put(Db(0), &store.key(name), meta, value).unwrap();
    };
    put(&mut store, b"before", text(None), b"the snapshot");
    store.take_snapshot(b"early", 5).unwrap();
    put(&mut store, b"before", text(None), b"and behind it");
    put(&mut store, b"goes", text(Some(1_000_000)), b"one day");
    put(&mut store, b"long", text(None), &[b'x'; 20_000]);
    let hash = store.key(b"hash");
    let fields = |edit: &mut cairn_store::Edit<'_>| -> Result<(), StoreError> {
        (0..50u32).try_for_each(|n| edit.put(&n.to_le_bytes(), &[1; 40]).map(drop))
    };
    store.build(Db(3), &hash, HASH, fields).unwrap();
    store.set_limit_bytes(48 << 20);
    store.set_applied(cairn_protocol::ids::Term(2), cairn_protocol::ids::LogIndex(17), 900);
    checkpoint(&mut store, &mut checkpointer);
    (store, checkpointer)
}

/// A filled pool and an export of its last checkpoint.
fn pool(path: &Path) -> (Store, Export) {
    let (store, _) = filled(path);
    let export = store.export();
    (store, export)
}

const ID: [u8; 16] = [5; 16];

fn about(export: &Export) -> BackupHeader {
    BackupHeader::of(export, ID, "cairn 0.1.0", 1_700_000_000_000)
}

fn write(store: &Store, export: &Export) -> Vec<u8> {
    let about = about(export);
    let mut bytes = Vec::new();
    let mut writer = BackupWriter::begin(&about, export.head(), &mut bytes);
    for number in 0..about.chunks {
        writer.put(&export.chunk(store, number).unwrap().unwrap(), &mut bytes);
    }
    writer.end(&mut bytes);
    bytes
}

/// Writes a two-shard backup: the first shard has no keys, and the other was modified after the
/// backup's snapshot.
fn write_sharded(dir: &Path) -> Vec<u8> {
    let (mut first, mut checkpointer, _) = Store::open_file(&dir.join("first"), &SOURCE).unwrap();
    first.put(Db::STAGE, &first.key(b"map"), text(None), b"of the shards").unwrap();
    first.set_limit_bytes(1 << 20);
    checkpoint(&mut first, &mut checkpointer);
    let (mut store, mut checkpointer) = filled(&dir.join("other"));
    store.take_snapshot(&backup_snapshot_name(&ID), 7).unwrap();
    store.put(Db(0), &store.key(b"late"), text(None), b"behind the moment").unwrap();
    checkpoint(&mut store, &mut checkpointer);
    let pools = [(ShardId::FIRST, &first), (ShardId(7), &store)];
    let exports = pools.map(|(_, store)| store.export());
    let whole = BackupHeader { shards: 2, ..about(&exports[1]) };
    let (mut frame, mut bytes) = FrameWriter::begin(&whole);
    for ((shard, store), export) in pools.iter().zip(&exports) {
        bytes.extend(frame.shard(*shard));
        let pool = write(store, export);
        frame.update(&pool);
        bytes.extend(pool);
    }
    bytes.extend(frame.end());
    bytes
}

/// Reads a whole backup, optionally restoring it to `into`. For shards after the first, the shard
/// number becomes the file extension.
fn read(bytes: &[u8], into: Option<&Path>) -> Result<BackupHeader, BackupError> {
    let mut reader = BackupReader::open(bytes)?;
    loop {
        let (head, shard) = (reader.head().clone(), reader.shard());
        let path = into.map(|path| match shard {
            ShardId::FIRST => path.to_owned(),
            shard => path.with_extension(shard.to_string()),
        });
        let mut import = path.map(|path| Import::begin(&path, head, &TARGET).unwrap());
        while let Some((number, chunk)) = reader.next_chunk()? {
            if let Some(import) = &mut import {
                import.put(number, chunk).unwrap();
            }
        }
        if let Some(import) = import {
            import.finish(&mut |_, _| {}).unwrap();
        }
        if !reader.next_pool()? {
            reader.read_artifacts(|_, _, _| Ok::<_, BackupError>(()))?;
            return Ok(reader.header().clone());
        }
    }
}

fn assert_content(path: &Path) {
    let report = check_file(path, true, &mut |_, _| {}).unwrap();
    assert!(report.is_clean(), "{report:?}");
    let (store, _, _) = Store::open_file(path, &TARGET).unwrap();
    let get = |db: u64, name: &[u8]| store.get(Db(db), &store.key(name)).unwrap().expect("there");
    assert_eq!(get(0, b"before").value().to_vec().unwrap(), b"and behind it");
    assert_eq!(get(0, b"long").value().to_vec().unwrap(), [b'x'; 20_000]);
    assert_eq!(get(0, b"goes").deadline_ms(), Some(1_000_000));
    assert_eq!(store.view().tree(&get(3, b"hash")).unwrap().len(), 50);
    let pin = store.pin_snapshot(b"early").unwrap().expect("snapshots come along");
    let before = pin.view().get(Db(0), &store.key(b"before")).unwrap().expect("there");
    assert_eq!(before.value().to_vec().unwrap(), b"the snapshot");
    assert_eq!((store.limit_bytes(), store.clock_ms(), store.applied().1.0), (48 << 20, 900, 17));
    assert_eq!(store.uuid(), TARGET.new_uuid, "it is a pool of its own");
}

/// Path of the fixture for a format version.
fn fixture(version: u32) -> PathBuf {
    let name = format!("tests/fixtures/backup_v{version}.cairn");
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn fixtures() -> [Vec<u8>; 2] {
    [1, 2].map(|version| std::fs::read(fixture(version)).expect("the fixture"))
}

#[test]
fn backup_round_trips() {
    let dir = tempfile::tempdir().unwrap();
    let (store, export) = pool(&dir.path().join("here"));
    let bytes = write(&store, &export);
    let about = read(&bytes, Some(&dir.path().join("there"))).unwrap();
    assert_eq!((about.keys, about.applied.1.0, about.clock_ms), (4, 17, 900));
    assert_eq!((&*about.written_by, about.begun_ms), ("cairn 0.1.0", 1_700_000_000_000));
    assert_content(&dir.path().join("there"));
}

/// Backups are kept for years. This fixture comes from the first build that supported them.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
fn v1_backup_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    let [bytes, _] = fixtures();
    assert_eq!(read(&bytes, Some(&dir.path().join("there"))).unwrap().keys, 4);
    assert_content(&dir.path().join("there"));
}

/// Reads a fixture from the first build with multi-shard backups, and a backup from this build.
// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
fn multi_shard_backup_stays_readable() {
    let dir = tempfile::tempdir().unwrap();
    let [_, first_one] = fixtures();
    for (number, bytes) in [first_one, write_sharded(dir.path())].iter().enumerate() {
        let there = dir.path().join(format!("there-{number}"));
        let about = read(bytes, Some(&there)).unwrap();
        assert_eq!((about.shards, about.id), (2, ID));
        let (first, _, _) = Store::open_file(&there, &TARGET).unwrap();
        assert_eq!((first.limit_bytes(), first.len(Db(0))), (1 << 20, 0));
        let other = there.with_extension("7");
        let (mut store, _, _) = Store::open_file(&other, &TARGET).unwrap();
        assert!(store.get(Db(0), &store.key(b"late")).unwrap().is_some());
        store.roll_back(&backup_snapshot_name(&ID), true).unwrap();
        assert!(store.get(Db(0), &store.key(b"late")).unwrap().is_none());
        drop(store);
        assert_content(&other);
    }
}

/// Run this manually, once for each new format version.
#[test]
#[ignore = "writes the fixture"]
fn write_the_fixture() {
    let dir = tempfile::tempdir().unwrap();
    assert!(!fixture(2).exists(), "what was written stays as it is");
    std::fs::write(fixture(2), write_sharded(dir.path())).unwrap();
}

// Promise: reference/guarantees.md#snapshots-and-backups
#[test]
fn truncated_backup_is_rejected_at_any_length() {
    for bytes in fixtures() {
        let near_the_end = bytes.len() - 64..bytes.len();
        for len in (0..bytes.len()).step_by(101).chain(0..300).chain(near_the_end) {
            let refused = read(&bytes[..len], None).expect_err("it is not whole");
            assert!(matches!(refused, BackupError::Truncated { .. }), "{len}: {refused}");
        }
    }
}

#[test]
fn a_changed_byte_is_noticed_wherever_it_is() {
    for mut bytes in fixtures() {
        let len = bytes.len();
        // Include the start of the first shard's pool, after the header.
        let first = 0..2 * header::LEN + 4;
        for at in (0..len).step_by(37).chain(first).chain(len - 2 * end::LEN - 4..len) {
            bytes[at] ^= 0x10;
            read(&bytes, None).expect_err("it is damaged");
            bytes[at] ^= 0x10;
        }
        bytes.push(0);
        let refused = read(&bytes, None).expect_err("something follows it").to_string();
        assert!(refused.contains("the data after its end marker"), "{refused}");
    }
}

/// Recomputes the header's checksum.
fn fix_header_crc(bytes: &mut [u8]) {
    bytes[header::CRC..header::CRC + 4].fill(0);
    let crc = crc32fast::hash(&bytes[..header::LEN]);
    bytes[header::CRC..header::CRC + 4].copy_from_slice(&crc.to_le_bytes());
}

#[test]
fn pools_of_another_backup_or_in_another_order_are_refused() {
    let [one, both] = fixtures();
    let (frame, first) = both.split_at(header::LEN);
    let mut other = one.clone();
    other[header::ID] ^= 1;
    fix_header_crc(&mut other);
    for parts in [
        [&[0; 4][..], &other].concat(),
        [&[1, 0, 0, 0][..], &one].concat(),
        [&[0; 4][..], &one, &[0; 4], &one].concat(),
        [&[0; 4][..], both.as_slice()].concat(),
    ] {
        let refused = read(&[frame, &parts].concat(), None).expect_err("not of one piece");
        assert!(refused.to_string().contains("the beginning of a shard"), "{refused}");
    }
    read(&[frame, first].concat(), None).expect("as it was");
}

#[test]
fn newer_and_foreign_formats_are_rejected() {
    let [mut bytes, _] = fixtures();
    for (at, found) in [(header::VERSION, "format 65"), (header::INCOMPAT, "features 0x40")] {
        let mut newer = bytes.clone();
        newer[at] ^= 64;
        fix_header_crc(&mut newer);
        let refused = read(&newer, None).expect_err("it is newer").to_string();
        assert!(refused.contains("cairn 0.1.0") && refused.contains(found), "{refused}");
    }
    bytes[..8].copy_from_slice(b"REDIS001");
    for other in [&bytes[..], b"REDIS", b"hello\n"] {
        assert!(matches!(read(other, None), Err(BackupError::NotABackup)));
    }
}

#[test]
fn artifacts_follow_the_pools_and_are_fully_checksummed() {
    let dir = tempfile::tempdir().unwrap();
    let (store, export) = pool(&dir.path().join("pool"));
    for pools in [write(&store, &export), write_sharded(dir.path())] {
        let whole = BackupHeader { artifacts: 2, ..read(&pools, None).unwrap() };
        let (mut frame, mut bytes) = FrameWriter::begin(&whole);
        frame.update(&pools);
        bytes.extend(pools);
        let behind_pools = bytes.len();
        for content in [&b""[..], b"weights"] {
            let (len_bytes, crc32) = (content.len() as u64, crc32fast::hash(content));
            bytes.extend(frame.artifact(&Artifact { id: ArtifactId(ID), len_bytes, crc32 }));
            frame.update(content);
            bytes.extend(content);
        }
        bytes.extend(frame.end());
        assert_eq!((bytes[8], read(&bytes, None).unwrap()), (3, whole));
        for at in [160, 256 + 80].into_iter().chain(behind_pools..bytes.len()) {
            assert!(read(&bytes[..at], None).is_err(), "cut at {at}");
            bytes[at] ^= 0x80;
            assert!(read(&bytes, None).is_err(), "changed at {at}");
            bytes[at] ^= 0x80;
        }
    }
}
