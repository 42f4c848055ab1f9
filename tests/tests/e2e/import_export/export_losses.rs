//! `cairn export` keeps what the chosen server can hold, and fails on the rest.

use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::node::standalone_node;

use super::rdb_compatibility::export;
use super::*;
use crate::databases::pipeline;
use crate::shards::check;

// Promise: reference/import-export.md#export
#[test]
#[ignore = "slow"]
fn field_ttls_are_exported_in_the_format_of_the_server() {
    let (scratch, node) = standalone_node();
    pipeline(&mut node.connect(), ["HSETEX h PXAT 4102444800000 FIELDS 1 f v", "HSET h g w"]);
    // As valkey-server 9.1 and redis-server 8.8 write this hash.
    let of_valkey = b"\x16\x01h\x02\x01f\x01v\0\xd8\xc3\x2c\xbb\x03\0\0\x01g\x01w\xff\xff\xff\xff";
    let of_redis = b"\x18\x01h\0\xd8\xc3\x2c\xbb\x03\0\0\x02\x01\x01f\x01v\0\x01g\x01w";
    for (options, header, value, needs) in [
        (&[][..], b"REDIS0012", &of_redis[..], "Redis 7.4"),
        (&["--for", "valkey-9.1"], b"VALKEY080", of_valkey, "Valkey 9.0"),
    ] {
        let file = scratch.path().join(needs);
        let said = export(&node, &file, options).expect("written");
        let bytes = fs::read(&file).expect("written");
        let has_value = bytes.windows(value.len()).any(|part| part == value);
        assert!(bytes.starts_with(header) && has_value, "{}", bytes.escape_ascii());
        assert!(said.contains(needs), "{said}");
    }
}

// Promise: reference/import-export.md#export
#[test]
#[ignore = "slow"]
fn an_export_that_would_lose_data_fails_unless_that_is_accepted() {
    let (scratch, node) = standalone_node();
    let (conn, file) = (&mut node.connect(), scratch.path().join("out.rdb"));
    let group = ["XADD s 1-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"];
    for (lines, server, lost) in [
        (&["CAIRN.CREATE a 1", "CAIRN.SEAL a"][..], "redis-8.8", "1 artifacts"),
        (&["FT.CREATE i SCHEMA f TAG"], "redis-8.8", "1 indexes"),
        (&["CAIRN.DB SNAPSHOT s"], "redis-8.8", "1 snapshots"),
        (&["CAIRN.DB SET TTL 900000"], "redis-8.8", "1 databases' TTLs"),
        (&["HSETEX h EX 900 FIELDS 1 f v"], "older", "1 hashes' field TTLs"),
        (&["VADD v VALUES 1 1 e"], "valkey-9.1", "1 vector sets"),
        (&["XADD s IDMP p i * f v"], "valkey-9.1", "1 streams'"),
        (&["XADD s IDMPAUTO p * f v"], "redis-8.8", "1 streams'"),
        (&[&group[..], &["XNACK s g FAIL IDS 1 1-1"]].concat(), "redis-7.4", "1 streams'"),
    ] {
        check(conn, &[("FLUSHALL", "OK"), ("SELECT 20", "OK"), ("SET k v", "OK")]);
        pipeline(conn, lines);
        let refused = export(&node, &file, &["--for", server]).expect_err(lost);
        assert!(refused.contains(lost) && !file.exists(), "{refused}");
        let said = export(&node, &file, &["--for", server, "--accept-loss", "--quiet"]);
        let said = said.expect("written");
        assert!(said.contains(&format!("left out: {lost}")), "{said}");
        assert_eq!(said.matches("left out").count(), 1, "{said}");
        cairn(&["import", text(&file), "--check"]).expect("it is whole");
        fs::remove_file(&file).expect("removed");
    }
}

// Promise: reference/import-export.md#export
#[test]
#[ignore = "slow"]
fn the_state_of_a_stream_survives_an_export_for_redis_and_an_import() {
    let ((scratch, node), (_data, imported)) = (standalone_node(), standalone_node());
    let (conn, file) = (&mut node.connect(), scratch.path().join("out.rdb"));
    pipeline(conn, ["XADD s 1-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >"]);
    check(conn, &[("XNACK s g FAIL IDS 1 1-1", "1")]);
    let id = ask(conn, &["XADD", "s", "IDMP", "p", "i", "*", "f", "v"]).text();
    assert!(export(&node, &file, &[]).expect("written").contains("needs Redis 8.8"));
    cairn(&["import", text(&file), "--to", &imported.address().to_string()]).expect("imported");
    let conn = &mut imported.connect();
    check(conn, &[("XADD s IDMP p i * f v", &id)]);
    assert_eq!(ask(conn, &["XINFO", "CONSUMERS", "s", "g"]).items().len(), 1);
}

#[needs(disk)]
#[test]
#[ignore = "slow"]
fn a_killed_members_directory_is_not_exported_without_its_last_writes() {
    let scratch = Scratch::new(Medium::File);
    let mut cluster = Cluster::plan_of(scratch.path(), 1);
    cluster.set("epoch-ms", "60000");
    let mut cluster = cluster.started();
    let (dir, file) = (cluster.node(0).dir().to_owned(), scratch.path().join("out.rdb"));
    check(&mut cluster.node(0).connect(), &[("SET k v", "OK")]);
    cluster.kill9(0);
    let refused = cairn(&["export", text(&file), "--dir", text(&dir)]).expect_err("it lacks k");
    assert!(refused.contains("log entries after") && !file.exists(), "{refused}");
    cluster.up(0);
    assert_eq!(call_ok(cluster.node(0).address(), &["GET", "k"]).text(), "v");
    cluster.stop(0);
    let said = cairn(&["export", text(&file), "--dir", text(&dir)]).expect("written");
    assert!(said.contains("1 keys"), "{said}");
}

#[test]
#[ignore = "slow"]
fn an_import_that_would_lose_an_index_fails_unless_that_is_accepted() {
    let aof = redis_directory_takeover::with_aof(&["FT.CREATE i SCHEMA f TAG", "SET k v"]);
    let (_data, node) = standalone_node();
    let args = ["import", text(aof.path()), "--to", &node.address().to_string()];
    assert!(cairn(&args).expect_err("it has an index").contains("the index 'i'"));
    cairn(&[&args[..], &["--skip-unsupported"]].concat()).expect("imported");
    check(&mut node.connect(), &[("GET k", "v")]);
}
