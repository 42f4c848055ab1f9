//! Tests with valid, truncated and corrupt RDB files from Redis and Cairn.

use super::*;
use crate::base::seeded_rng::SeededRng;
use crate::values::rdb::tests::mutated;

/// `SAVE` of redis-server 7.0.15: a function library, and small and large keys of all types in two
/// databases. Some keys have a TTL, and all have an idle time.
const REDIS: &[u8] = include_bytes!("redis-7.0.rdb");

fn read(bytes: &[u8]) -> (Vec<Item>, Result<(), FileError>) {
    let mut items = Vec::new();
    let mut reader = match FileReader::open(bytes) {
        Ok(reader) => reader,
        Err(error) => return (items, Err(error)),
    };
    loop {
        match reader.next_item() {
            Ok(Some(item)) => items.push(item),
            Ok(None) => return (items, Ok(())),
            Err(error) => return (items, Err(error)),
        }
    }
}

/// Formats each key's database, name, expiry time, and string value or RDB type.
fn keys(items: &[Item]) -> Vec<String> {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let shown = items.iter().filter_map(|item| match item {
        Item::Key(FileKey { db, name, deadline_ms, value }) => {
            let value = match value {
                FileValue::String(value) => text(value),
                FileValue::Payload(payload) => {
                    assert!(payload::open(payload).is_some(), "it is sealed");
                    format!("kind {}", payload[0])
                }
                FileValue::Module(module) => format!("module {module}"),
                FileValue::Array => "array".to_owned(),
                FileValue::TooLong(len) => format!("{len} bytes"),
            };
            let deadline = deadline_ms.map_or(String::new(), |ms| format!(" until {ms}"));
            Some(format!("{db} {}{deadline}: {value}", text(name)))
        }
        _ => None,
    });
    let mut shown: Vec<String> = shown.collect();
    shown.sort();
    shown
}

/// Files saved by redis-server 8.8.0 and valkey-server 9.1, with one key of each type.
const REDIS_8: &[u8] = include_bytes!("redis-8.8.rdb");
const VALKEY_9: &[u8] = include_bytes!("valkey-9.1.rdb");

#[test]
fn reads_recent_redis_and_valkey_files() {
    let common = [
        "0 fields: kind 24",
        "0 h: kind 16",
        "0 l: kind 18",
        "0 later until 4102444800000: v",
        "0 s: hello",
        "0 set: kind 20",
        "0 x: kind 21",
        "0 z: kind 17",
    ];
    let (items, ended) = read(VALKEY_9);
    assert_eq!((ended, keys(&items)), (Ok(()), common.map(str::to_owned).to_vec()));
    let (items, ended) = read(REDIS_8);
    let mut wanted = common.map(str::to_owned).to_vec();
    wanted[0] = "0 fields: kind 25".to_owned();
    wanted.extend(["0 array: array", "0 vectors: kind 7"].map(str::to_owned));
    wanted.sort();
    assert_eq!((ended, keys(&items)), (Ok(()), wanted));
    let newer = [b"REDIS0016", &REDIS_8[9..]].concat();
    assert!(read(&newer).1.is_err_and(|error| error.what.contains("version 16")));
}

#[test]
fn a_file_of_redis_is_read() {
    let (items, ended) = read(REDIS);
    assert_eq!(ended, Ok(()));
    let packed = format!("0 packed: {}", "ab".repeat(40));
    let wanted = [
        "0 h: kind 16",
        "0 ints: kind 11",
        "0 l: kind 18",
        "0 later until 4102444800000: v",
        "0 n: -70000",
        &packed,
        "0 s: hello",
        "0 set: kind 2",
        "0 z: kind 17",
        "3 gone until 4102444800001: v",
        "3 h: kind 4",
        "3 ints: kind 2",
        "3 x: kind 19",
        "3 z: kind 5",
    ];
    assert_eq!(keys(&items), wanted);
    let library = items.iter().find_map(|item| match item {
        Item::Library(code) => Some(code),
        _ => None,
    });
    assert!(library.is_some_and(|code| code.starts_with(b"#!lua name=l")));
    assert!(items.contains(&Item::Sizes { keys: 9 }));
}

/// Redis 4 to 6 send scripts to their replicas in these aux fields.
#[test]
fn reads_lua_aux_fields() {
    let file = b"REDIS0009\xfa\x03lua\x08return 1\xfa\x01a\x01b\xff\0\0\0\0\0\0\0\0";
    assert_eq!(read(file), (vec![Item::Script(b"return 1".to_vec())], Ok(())));
}

#[test]
fn truncation_and_corruption_are_detected() {
    for len in 0..REDIS.len() {
        let (_, ended) = read(&REDIS[..len]);
        let error = ended.expect_err("it is not whole");
        assert!(error.is_cut, "{len}: {error}");
    }
    for at in 0..REDIS.len() {
        for bit in 0..8 {
            let mut damaged = REDIS.to_vec();
            damaged[at] ^= 1 << bit;
            let (_, ended) = read(&damaged);
            assert!(ended.is_err(), "byte {at}, bit {bit}");
        }
    }
    let (_, ended) = read(&[REDIS, b"\n"].concat());
    assert_eq!(ended, Ok(()), "what follows is somebody else's");
}

#[test]
fn skipped_and_invalid_records() {
    let file = |version: &str, parts: &[u8]| {
        let mut file = [b"REDIS", version.as_bytes(), parts].concat();
        file.extend([&[END][..], &[0; 8]].concat());
        file
    };
    // The module ID of "MBbloom--" version 3, encoded with six bits per character.
    let letters = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    let letter = |name: u8| letters.iter().position(|letter| *letter == name).expect("a letter");
    let id = b"MBbloom--".iter().fold(0, |id, name| id << 6 | letter(*name) as u64) << 10 | 3;
    let module = [&[0x81][..], &id.to_be_bytes()].concat();
    let values = b"\x01\x05\x02\x40\x80\x03abcd\x04abcdefgh\x05\x03xyz\x00";
    type Wanted = Result<&'static [&'static str], &'static str>;
    let rows: [(&str, Vec<u8>, Wanted); 11] = [
        ("0009", b"\xf8\x05\xf9\x07\x00\x01k\x01v".to_vec(), Ok(&["0 k: v"])),
        ("0012", b"\xf4\x01\x02\x03\xfe\x05\x00\x01k\xc0\x07".to_vec(), Ok(&["5 k: 7"])),
        ("0006", b"\xfd\x01\x00\x00\x00\x00\x01k\x01v".to_vec(), Ok(&["0 k until 1000: v"])),
        ("0012", b"\x19\x01h\x08\x07\x06\x05\x04\x03\x02\x01\x01x".to_vec(), Ok(&["0 h: kind 25"])),
        ("0010", [b"\x07\x01j", &module[..], values].concat(), Ok(&["0 j: module MBbloom--"])),
        ("0010", [b"\xf7", &module[..], b"\x02\x01", values].concat(), Ok(&[])),
        ("0010", b"\x08\x01k\x01v".to_vec(), Err("'k' is of kind 8")),
        ("0015", b"\xf0".to_vec(), Err("of kind 240")),
        ("0015", b"\x20\x01h\x05\x01x".to_vec(), Err("damaged")),
        ("0016", Vec::new(), Err("RDB version 16")),
        ("000x", Vec::new(), Err("not an RDB file")),
    ];
    for (version, parts, wanted) in rows {
        let (items, ended) = read(&file(version, &parts));
        match wanted {
            Ok(wanted) => assert_eq!(
                (keys(&items), ended),
                (wanted.iter().map(|key| (*key).to_owned()).collect(), Ok(()))
            ),
            Err(wanted) => {
                let error = ended.expect_err(wanted).to_string();
                assert!(error.contains(wanted), "{error}");
            }
        }
    }
    let error = read(b"VALKEY081more").1.expect_err("it is newer");
    assert!(error.what.contains("VALKEY081"), "{error}");
}

// Promise: reference/import-export.md#file-import
#[test]
fn templates_and_documents_of_version_15_become_plain_values() {
    let parts: [&[u8]; 5] = [
        b"\xf2\x05\x02\x01a\x01b",
        b"\x1e\x01p\x0e\x0e\0\0\0\x03\0\x05\x01\x81x\x02\x07\x01\xff",
        // A module has attached a number to the next key.
        b"\xf3\x01kmet\x02\x05\x00",
        b"\x20\x01q\x05\x01x\xc0\x07",
        b"\x07\x01j\x81\x45\xe2\x52\x38\xdf\x91\x2c\x04\x05\x04\xd8\x40\x41\x01\x00",
    ];
    let (items, ended) = read(&[&b"REDIS0015"[..], &parts.concat(), &[END], &[0; 8]].concat());
    assert_eq!(ended, Ok(()));
    let hash = b"\x04\x02\x01a\x01x\x01b\x017".to_vec();
    let document = [&[modules::KIND][..], &modules::json(b"[1]")].concat();
    let wanted = [("p", hash.clone()), ("q", hash), ("j", document)].map(|(name, content)| {
        Item::Key(FileKey {
            db: 0,
            name: name.into(),
            deadline_ms: None,
            value: seal_value(content),
        })
    });
    assert_eq!(items, wanted);
}

#[test]
fn round_trip() {
    let mut out = Vec::new();
    let mut writer = FileWriter::begin(&[("by", "somebody")], &mut out);
    writer.library(b"code", &mut out);
    writer.database(3, 70_000, 1, &mut out);
    writer.key(write::STRING, b"a", Some(5), &mut out);
    writer.value(b"\x01v", &mut out);
    writer.key(write::SET, b"b", None, &mut out);
    writer.value(b"\x01", &mut out);
    writer.value(b"\x01m", &mut out);
    writer.end(&mut out);
    let (items, ended) = read(&out);
    assert_eq!(ended, Ok(()));
    assert_eq!(keys(&items), ["3 a until 5: v", "3 b: kind 2"]);
    assert_eq!(items[..2], [Item::Library(b"code".to_vec()), Item::Sizes { keys: 70_000 }]);
}

#[test]
fn declared_lengths_are_not_trusted() {
    // Disable the checksum, so that only the parser can detect the corruption.
    let mut sound = REDIS.to_vec();
    let end = sound.len() - 8;
    sound[end..].fill(0);
    let (mut whole, mut refused) = (0, 0);
    for seed in 0..20_000 {
        let mut draws = SeededRng::new(seed);
        let damaged = mutated(&mut draws, &sound);
        let (items, ended) = read(&damaged);
        match ended {
            Ok(()) => whole += 1,
            Err(_) => refused += 1,
        }
        let bytes = items.iter().map(|item| match item {
            Item::Key(FileKey { name, value: FileValue::String(value), .. }) => {
                name.len() + value.len()
            }
            Item::Key(FileKey { name, value: FileValue::Payload(value), .. }) => {
                name.len() + value.len()
            }
            _ => 0,
        });
        assert!(bytes.sum::<usize>() <= 150 * damaged.len(), "seed {seed}");
    }
    assert!(whole > 500 && refused > 5000, "{whole} {refused}");
}
