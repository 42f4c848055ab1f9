//! JSON documents end to end: after a kill, in files, across shards, and through the client
//! library.

use std::fs;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use cairn_client::Client;
use cairn_client::commands::json::{JsonSetOptions, Precision};
use cairn_store::layout::pool::{JSON, sb};
use cairn_tests::cluster::{Cluster, await_sharded, call_ok};
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::pool_inspection;
use cairn_tests::scratch::{Medium, Scratch};

use crate::backup::{back_up, ok, restore, text};
use crate::import_export::cairn;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns a document of about 3 MB, large enough to be staged and stored in parts.
fn checkpoint(has_writes: bool) -> String {
    let message = |n| format!(r#"{{"id":{n},"content":"{}"}}"#, "a \\\"word\\\" ".repeat(50));
    let messages = (0..5000).map(message).collect::<Vec<_>>().join(",");
    format!(r#"{{"has_writes":{has_writes},"messages":[{messages}]}}"#)
}

#[test]
#[ignore = "slow"]
fn documents_outlive_a_kill_and_travel_in_files() {
    let scratch = Scratch::new(Medium::Memory);
    let dir = |name: &str| scratch.path().join(name);
    let node = NodeOptions::new(&dir("first")).start();
    let (mut conn, mut listener) = (node.connect(), node.connect());
    ok(&mut conn, &["CONFIG", "SET", "notify-keyspace-events", "Kd"]);
    ok(&mut listener, &["SUBSCRIBE", "__keyspace@0__:long"]);
    ok(&mut conn, &["JSON.SET", "long", "$", &checkpoint(false)]);
    let script = r#"return redis.call('JSON.MERGE', KEYS[1], '$', '{"has_writes":true}')"#;
    ok(&mut conn, &["EVAL", script, "1", "long"]);
    for event in ["json.set", "json.merge"] {
        assert_eq!(listener.receive().expect("an event").items()[2].text(), event);
    }
    ok(&mut conn, &["MULTI"]);
    ok(&mut conn, &["JSON.SET", "short", "$", r#"{"n":1}"#]);
    ok(&mut conn, &["JSON.NUMINCRBY", "short", "$.n", "2"]);
    ok(&mut conn, &["EXEC"]);
    let node = node.kill9().start();

    let (file, backup) = (dir("dump.rdb"), back_up(node.address(), scratch.path()));
    let port = node.address().port().to_string();
    cairn(&["export", text(&file), "--host", "127.0.0.1", "--port", &port])
        .expect("it is exported");
    restore(&["--from", text(&backup), "--dir", text(&dir("restored"))], &[])
        .expect("it is restored");
    let [restored, imported] =
        ["restored", "imported"].map(|name| NodeOptions::new(&dir(name)).start());
    cairn(&["import", text(&file), "--to", &imported.address().to_string()])
        .expect("it is imported");
    for node in [node, restored, imported] {
        let mut conn = node.connect();
        assert!(ok(&mut conn, &["JSON.GET", "long"]) == checkpoint(true));
        assert_eq!(ok(&mut conn, &["JSON.GET", "short"]), r#"{"n":3}"#);
        let (options, _) = node.stop();
        cairn(&["check", "--deep", "--dir", text(options.dir())]).expect("the pool is sound");
        // The JSON feature bit must be set, so that older builds reject the pool.
        let mut mask = [0; 4];
        let pool = fs::File::open(pool_inspection::path_of(options.dir(), 0)).expect("a pool");
        pool.read_exact_at(&mut mask, sb::INCOMPAT as u64).expect("a superblock");
        assert_ne!(u32::from_le_bytes(mask) & JSON, 0);
    }
}

#[test]
fn a_file_with_indexes_is_imported_and_they_are_named() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(&scratch.path().join("node")).start();
    // An RDB file with one index, of module type ft_index0, and one document.
    let bytes = [
        &b"REDIS0012\xf7\x81\x7e\xdf\xe2\x9d\xd7\xb1\xd0\x19\x02\x01\x02\x01"[..],
        b"\x05\x06books\0\x02\x33\x02\x01\x05\x06title\0\x02\x00\x05\x05JSON\0\x00",
        b"\x07\x04book\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x03[1]\x00\xff\0\0\0\0\0\0\0\0",
    ];
    let file = scratch.path().join("dump.rdb");
    fs::write(&file, bytes.concat()).expect("written");
    let import = ["import", text(&file), "--to", &node.address().to_string()];
    let refusal = cairn(&import).expect_err("the index would be lost");
    assert!(refusal.contains("the index 'books'"), "{refusal}");
    let said = cairn(&[&import[..], &["--skip-unsupported"]].concat()).expect("it is imported");
    assert!(said.contains("the index 'books'"), "{said}");
    assert_eq!(ok(&mut node.connect(), &["JSON.GET", "book"]), "[1]");
}

#[test]
#[ignore = "slow"]
fn documents_move_between_shards_and_are_set_and_read_across_them() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let leader = cluster.leader();
    let address = cluster.node((leader + 1) % 3).address();
    let keys: Vec<String> = (0..40).map(|n| format!("doc:{n}")).collect();
    let words = |name: &'static str, behind: &[&'static str]| {
        let each = keys.iter().flat_map(|key| [&[&**key], behind].concat());
        [name].into_iter().chain(each).collect::<Vec<&str>>()
    };
    assert_eq!(call_ok(address, &words("JSON.MSET", &["$", r#"{"n":0}"#])).text(), "OK");
    assert_eq!(call_ok(address, &["JSON.SET", "long", "$", &checkpoint(true)]).text(), "OK");
    assert!(!call_ok(address, &["CAIRN.CLUSTER", "SHARDS", "4"]).is_error());
    await_sharded(address, 4, TIMEOUT);
    assert_eq!(call_ok(address, &words("JSON.MSET", &["$.more", "true"])).text(), "OK");
    assert_eq!(call_ok(address, &["JSON.SET", "doc:7", "$.n", "7"]).text(), "OK");
    cluster.kill9(leader);
    let reply = call_ok(address, &[words("JSON.MGET", &[]), vec!["none", "$.*"]].concat());
    let (last, found) = reply.items().split_last().expect("an array");
    assert!(last.is_null() && found.len() == keys.len(), "{reply:?}");
    for (n, text) in found.iter().enumerate() {
        assert_eq!(text.text(), if n == 7 { "[7,true]" } else { "[0,true]" });
    }
    assert!(call_ok(address, &["JSON.GET", "long"]).text() == checkpoint(true));
}

#[test]
fn clients_find_the_module_and_its_category() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let modules = conn.call(&["MODULE", "LIST"]).expect("answered");
    assert!(
        modules.items().iter().any(|module| module.items()[1].text() == "ReJSON"),
        "{modules:?}"
    );
    assert_eq!(conn.call(&["HELLO"]).expect("answered").items().last(), Some(&modules));
    assert!(ok(&mut conn, &["INFO", "modules"]).contains("module:name=ReJSON,ver=80800,"));
    ok(&mut conn, &["ACL", "SETUSER", "agent", "on", ">word", "~doc:*", "+@json"]);
    ok(&mut conn, &["AUTH", "agent", "word"]);
    ok(&mut conn, &["JSON.MSET", "doc:1", "$", "1", "doc:2", "$", "2"]);
    for denied in [
        &["JSON.MGET", "doc:1", "other", "$"][..],
        &["JSON.DEBUG", "MEMORY", "other"],
        &["GET", "doc:1"],
    ] {
        assert!(conn.call(denied).expect("answered").text().starts_with("NOPERM"), "{denied:?}");
    }
}

#[tokio::test]
async fn the_client_library_reads_and_changes_documents() -> Result<(), cairn_client::Error> {
    let (_scratch, node) = standalone_node();
    let client = Client::connect(node.address().to_string()).await?;
    let new = JsonSetOptions { exists: Some(false), precision: Some(Precision::Fp16) };
    let document = r#"{"n":1,"s":"a","b":true,"v":[1,0.12345]}"#;
    assert!(client.json_set("k", "$", document, new).await?);
    assert!(!client.json_set("k", "$", "1", new).await?);
    assert_eq!(client.json_get("k", "$.v").await?.as_deref(), Some("[[1.0,0.1235]]"));
    assert_eq!(client.json_type("k", "$.*").await?, ["integer", "string", "boolean", "array"]);
    assert!(client.json_type("none", "$").await?.is_empty());
    assert_eq!(client.json_num_incr_by("k", "$['n','s']", "2").await?, [Some(3.0), None]);
    assert_eq!(client.json_num_mult_by("k", "$.n", "0.5").await?, [Some(1.5)]);
    assert_eq!(client.json_str_append("k", "$.s", r#""bc""#).await?, [Some(3)]);
    assert_eq!(client.json_str_len("k", "$.s").await?, [Some(3)]);
    assert_eq!(client.json_toggle("k", "$.b").await?, [Some(false)]);
    assert_eq!(client.json_arr_append("k", "$.v", &["7", "8"]).await?, [Some(4)]);
    assert_eq!(client.json_arr_insert("k", "$.v", -1, &["null"]).await?, [Some(5)]);
    assert_eq!(client.json_arr_index("k", "$.v", "null").await?, [Some(3)]);
    assert_eq!(client.json_arr_pop("k", "$.v", -1).await?, [Some("8".to_owned())]);
    assert_eq!(client.json_arr_trim("k", "$.v", 1, 2).await?, [Some(2)]);
    assert_eq!(client.json_arr_len("k", "$['v','n']").await?, [Some(2), None]);
    assert_eq!((client.json_clear("k", "$.v").await?, client.json_del("k", "$.b").await?), (1, 1));
    assert!(client.json_merge("k", "$", r#"{"s":null}"#).await?);
    assert_eq!(client.json_obj_keys("k", "$").await?, [Some(vec!["n".to_owned(), "v".to_owned()])]);
    assert_eq!(client.json_obj_len("k", "$").await?, [Some(2)]);
    client.json_mset(&[("k", "$.n", "5"), ("other", "$", "{}")]).await?;
    let found = client.json_mget(["k", "other", "none"], "$.n").await?;
    assert_eq!(found, [Some("[5]".to_owned()), Some("[]".to_owned()), None]);
    assert_eq!(client.json_document("k").await?.as_deref(), Some(r#"{"n":5,"v":[]}"#));
    Ok(())
}
