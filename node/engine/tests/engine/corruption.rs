//! Pool corruption is reported, never served or written over.

use std::ops::Range;

use cairn_engine::{Eviction, EvictionPolicy, ExpiryCursor, OpEnv, encode_expire, encode_memory};
use cairn_protocol::checksum;
use cairn_protocol::command::CommandId;
use cairn_protocol::op::{OpRef, encode_op};
use cairn_protocol::resp::{Argv, Writer};
use cairn_store::Db;
use cairn_store::layout::pool::{BLOCK_CRC, HEADER};

use crate::harness::Replica;

fn words(text: &str) -> Vec<Vec<u8>> {
    text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
}

/// Returns a replica with a corrupt key, `damaged`, and an intact one, `sound`.
fn corrupt_replica() -> Replica {
    let mut replica = Replica::new(1_700_000_000_000);
    replica.run(&words("MSET damaged value sound value"));
    replica.restart_corrupted(|bytes| {
        let name = b"damagedvalue";
        let at = bytes.windows(name.len()).rposition(|window| window == name).unwrap();
        // The block's kind is in its header, 16 bytes before a short key without a TTL.
        bytes[at - 16 + 6] = 0;
    });
    replica
}

#[test]
fn read_reports_corruption_and_other_keys_stay_readable() {
    let mut replica = corrupt_replica();
    for command in ["GET damaged", "MGET sound damaged", "STRLEN damaged", "KEYS *"] {
        let reply = String::from_utf8(replica.run(&words(command))).unwrap();
        assert!(reply.starts_with("-CORRUPT ") && reply.ends_with("\r\n"), "{command}: {reply}");
        assert!(reply.contains("at byte ") && reply.contains("cairn check"), "{command}: {reply}");
        assert_eq!(reply.lines().count(), 1, "{command}: {reply}");
    }
    assert_eq!(replica.run(&words("GET sound")), b"$5\r\nvalue\r\n");
}

#[test]
fn write_to_corrupt_key_is_fatal() {
    let mut replica = corrupt_replica();
    let at = OpEnv { now_ms: replica.now_ms, seed: 0 };
    for (command, id) in [("APPEND damaged x", CommandId::Append), ("DEL damaged", CommandId::Del)]
    {
        let (mut op, argv) = (Vec::new(), words(command));
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        encode_op(&mut op, id, 0, Argv::from(&argv[..]));
        let op = OpRef::decode(&op).unwrap();
        let fatal = replica.engine.apply(&op, &at, &mut Writer::suppressed()).unwrap_err();
        let text = fatal.to_string();
        assert!(text.starts_with(&format!("cannot execute '{}': ", id.spec().name)), "{text}");
        assert!(text.contains("at byte "), "{text}");
    }
}

/// Sets the byte at `at` and updates its small block's checksum, so that only decoding can object.
fn forge(bytes: &mut [u8], at: usize, byte: u8) {
    let crc = |bytes: &[u8], block: &Range<usize>| {
        let parts = [&bytes[block.start..][..BLOCK_CRC], &[0; 4], &bytes[block.clone()][HEADER..]];
        parts.into_iter().fold(block.start as u32, checksum::update).to_le_bytes()
    };
    let field = |block: &Range<usize>| block.start + BLOCK_CRC..block.start + HEADER;
    let starts = (at - 64..=at - HEADER).filter(|start| start.is_multiple_of(8));
    let mut blocks =
        starts.flat_map(|start| (32..=128).step_by(8).map(move |len| start..start + len));
    let block = blocks.find(|block| crc(bytes, block) == bytes[field(block)]).unwrap();
    bytes[at] = byte;
    let forged = crc(bytes, &block);
    bytes[field(&block)].copy_from_slice(&forged);
}

/// Returns a replica with a packed hash and set that each have a corrupt length.
fn corrupt_collections() -> Replica {
    let mut replica = Replica::new(1_700_000_000_000);
    replica.run(&words("HSET hash field value other value"));
    replica.run(&words("SADD set member other"));
    replica.restart_corrupted(|bytes| {
        for (value, length) in
            [(&b"\x05field\x05value\x05other"[..], 12), (b"\x06member\x05other", 7)]
        {
            let at = bytes.windows(value.len()).rposition(|window| window == value).unwrap();
            forge(bytes, at + length, 200);
        }
    });
    replica
}

#[test]
fn malformed_packed_collection_is_reported() {
    let mut replica = corrupt_collections();
    for command in [
        "HGETALL hash",
        "HGET hash other",
        "HSCAN hash 0",
        "HRANDFIELD hash -20",
        "SMEMBERS set",
        "SISMEMBER set other",
        "SUNION set nosuch",
        "SORT_RO set",
    ] {
        let reply = String::from_utf8(replica.run(&words(command))).unwrap();
        assert!(reply.starts_with("-CORRUPT a packed collection"), "{command}: {reply}");
        assert!(reply.contains("at byte ") && reply.contains("cairn check"), "{command}: {reply}");
    }
    let at = OpEnv { now_ms: replica.now_ms, seed: 0 };
    for (command, id) in [
        ("HSET hash new value", CommandId::HSet),
        ("HDEL hash other", CommandId::HDel),
        ("SADD set new", CommandId::SAdd),
        ("SPOP set 2", CommandId::SPop),
        ("SUNIONSTORE to set", CommandId::SUnionStore),
    ] {
        let (mut op, argv) = (Vec::new(), words(command));
        let argv: Vec<&[u8]> = argv.iter().map(Vec::as_slice).collect();
        encode_op(&mut op, id, 0, Argv::from(&argv[..]));
        let op = OpRef::decode(&op).unwrap();
        let fatal = replica.engine.apply(&op, &at, &mut Writer::suppressed()).unwrap_err();
        assert!(fatal.to_string().contains("a packed collection"), "{fatal}");
    }
}

/// Returns a replica with 300 keys that expire in sequence. Those in `lost` are corrupt.
fn expiring(lost: &[u64]) -> Replica {
    let mut replica = Replica::new(1_700_000_000_000);
    for n in 0..300 {
        replica.run(&words(&format!("SET key:{n} value-of-{n}- PX {}", 1000 + n)));
    }
    replica.restart_corrupted(|bytes| {
        for n in lost {
            let value = format!("value-of-{n}-").into_bytes();
            let at = bytes.windows(value.len()).rposition(|window| window == value).unwrap();
            bytes[at + 2] ^= 4;
        }
    });
    replica
}

#[test]
#[ignore = "slow"]
fn expiry_skips_corrupt_keys() {
    for lost in [&[0][..], &[150], &[299], &[0, 1, 2, 50, 51, 298]] {
        let mut replica = expiring(lost);
        replica.now_ms += 10_000;
        let mut passed_over = ExpiryCursor::default();
        let (mut deleted, mut unreadable) = (0, 0);
        for round in 0.. {
            assert!(round < 20, "{lost:?}: it comes to no end");
            let expired = replica.engine.expired(replica.now_ms, &mut passed_over, 64);
            unreadable += expired.unreadable;
            assert_eq!(expired.damage.is_some(), expired.unreadable > 0);
            expired.encode(|encode| {
                replica.propose(encode, 0);
                deleted += replica.effects.expired;
            });
            if !expired.has_more {
                break;
            }
        }
        assert_eq!(deleted as usize, 300 - lost.len(), "{lost:?}");
        assert_eq!(unreadable as usize, lost.len(), "{lost:?}");
        assert_eq!(replica.engine.store().len(Db(0)) as usize, lost.len());
        replica.crash_and_recover();
        assert_eq!(replica.engine.store().len(Db(0)) as usize, lost.len());
    }
}

/// Replicas with different corruption still delete exactly the keys in the entry.
#[test]
fn healthy_replicas_expire_the_same_keys_as_a_corrupt_leader() {
    let (mut leader, mut sound) = (expiring(&[0, 7]), expiring(&[]));
    for replica in [&mut leader, &mut sound] {
        replica.run(&words("SET key:9 anew"));
        replica.now_ms += 10_000;
    }
    let expired = leader.engine.expired(leader.now_ms, &mut ExpiryCursor::default(), 1000);
    let mut ops = Vec::new();
    expired.encode(|encode| {
        let mut op = Vec::new();
        encode(&mut op);
        ops.push(op);
    });
    for replica in [&mut leader, &mut sound] {
        let mut deleted = 0;
        for op in &ops {
            replica.propose(|out| out.extend_from_slice(op), 0);
            deleted += replica.effects.expired;
        }
        assert_eq!((deleted, replica.engine.store().len(Db(0))), (297, 3));
    }
    // The key is rewritten after being selected, before the deletion commits.
    sound.run(&words("SET key:0 anew PX 100000"));
    let names = [&b"key:0"[..], b"key:9", b"nosuch", b"key:7"];
    assert_eq!(sound.propose(|out| encode_expire(out, Db(0), names), 0), b":1\r\n");
    assert_eq!(sound.run(&words("MGET key:0 key:9")), b"*2\r\n$4\r\nanew\r\n$4\r\nanew\r\n");
}

#[test]
#[ignore = "slow"]
fn eviction_skips_corrupt_keys() {
    for (name, policy) in EvictionPolicy::NAMES.into_iter().take(7) {
        let mut replica = expiring(&[0, 1, 100, 299]);
        replica.propose(|out| encode_memory(out, 8 << 20), 0);
        let rules = Eviction { policy, samples: 5 };
        let (mut evicted, mut rounds) = (0, 0);
        while rounds < 50 {
            rounds += 1;
            let at = (replica.now_ms, rounds);
            let chosen = replica
                .engine
                .choose_victims(rules, 2000, at, &cairn_engine::EvictingKeys::default())
                .unwrap();
            if chosen.is_empty() {
                break;
            }
            chosen.encode(|encode| {
                replica.propose(encode, 0);
                evicted += replica.effects.evicted;
            });
        }
        // Policies that scan in hash order evict fewer keys, because they skip all keys of a
        // corrupt leaf.
        let most = if name.starts_with("volatile") { 296 } else { 230 };
        assert!(evicted >= most, "{name}: {evicted} in {rounds} rounds");
        assert!(rounds < 50, "{name}: it comes to no end");
    }
}
