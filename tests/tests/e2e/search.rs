//! Indexes on real nodes: after kills and rollbacks, during migration, with cursors, and with
//! restricted users.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use cairn_client::commands::search::{IndexOn, SearchField, SearchOptions};
use cairn_client::commands::vector_sets::{Like, VAddOptions, VSimOptions};
use cairn_client::{Client, Error, Options};
use cairn_tests::bench::send_pipelined;
use cairn_tests::cluster::{Cluster, await_sharded, call_ok, layout, open};
use cairn_tests::node::{NodeOptions, standalone_node};
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(60);
const DOCUMENTS: i64 = 300;
const CREATE: &str = "FT.CREATE notes ON JSON PREFIX 1 note: SCHEMA $.n AS n NUMERIC $.kind AS kind TAG \
                      $.text AS text TEXT $.v AS v VECTOR FLAT 6 TYPE UINT8 DIM 2 DISTANCE_METRIC L2";
/// No query has ties, so each has exactly one correct result.
const QUERIES: [&str; 5] = [
    "FT.SEARCH notes @kind:{k1} SORTBY n DESC LIMIT 3 5",
    "FT.SEARCH notes rare|word WITHSCORES NOCONTENT",
    "FT.SEARCH notes @kind:{k2}=>[KNN~4~@v~$v] PARAMS 2 v zz DIALECT 2 RETURN 1 __v_score",
    "FT.AGGREGATE notes * GROUPBY 1 @kind REDUCE SUM 1 @n AS sum SORTBY 1 @kind",
    "FT.TAGVALS notes kind",
];

/// Splits a command into arguments. `~` stands for a space within an argument.
fn words(command: &str) -> Vec<String> {
    command.split(' ').map(|word| word.replace('~', " ")).collect()
}

fn call(conn: &mut Conn, command: &str) -> Reply {
    conn.call(&words(command)).expect("answered")
}

fn ask(address: SocketAddr, command: &str) -> Reply {
    call_ok(address, &words(command).iter().map(String::as_str).collect::<Vec<_>>())
}

fn note(n: i64) -> String {
    let text =
        format!("word{}{}", "~rare".repeat(usize::from(n % 50 == 0)), "~filler".repeat(n as usize));
    let (kind, vector) = (n % 3, [n % 100, n / 100]);
    format!(
        r#"JSON.SET note:{n} $ {{"n":{n},"kind":"k{kind}","text":"{text}","v":[{},{}]}}"#,
        vector[0], vector[1]
    )
}

/// Writes half of the documents before creating the index, and half after.
fn fill(address: SocketAddr) {
    (0..DOCUMENTS / 2).for_each(|n| drop(ask(address, &note(n))));
    ask(address, CREATE);
    (DOCUMENTS / 2..DOCUMENTS).for_each(|n| drop(ask(address, &note(n))));
    assert!(eventually(TIMEOUT, || count(address) == DOCUMENTS));
}

fn count(address: SocketAddr) -> i64 {
    ask(address, "FT.SEARCH notes * LIMIT 0 0").items()[0].int().expect("a number")
}

fn query_results(address: SocketAddr) -> [Reply; 5] {
    QUERIES.map(|question| ask(address, question))
}

// Promise: reference/search.md#index-consistency
#[test]
fn results_survive_a_kill_and_are_restored_by_a_rollback() {
    let (_scratch, node) = standalone_node();
    fill(node.address());
    let wanted = query_results(node.address());
    assert_eq!(wanted[2].items()[1].text(), "note:299");
    let node = node.kill9().start();
    assert_eq!(query_results(node.address()), wanted);
    for command in [
        "CAIRN.SNAPSHOT CREATE s",
        "DEL note:299",
        "FT.DROPINDEX notes",
        "CAIRN.SNAPSHOT ROLLBACK s",
    ] {
        ask(node.address(), command);
    }
    assert_eq!(query_results(node.address()), wanted);
    ask(node.address(), "DEL note:299");
    assert_eq!(count(node.address()), DOCUMENTS - 1);
}

// Promise: reference/search.md#multiple-shards
#[test]
#[ignore = "slow"]
fn answers_stay_the_same_while_keys_move_and_after_a_leader_dies() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::start(scratch.path());
    let first = cluster.node(0).address();
    fill(first);
    let wanted = query_results(first);
    let mut other = open(first, TIMEOUT).expect("it listens");
    assert!(eventually(TIMEOUT, || {
        ["SELECT 3", CREATE, &note(7)].map(|command| call(&mut other, command))[2].text() == "OK"
    }));
    ask(first, "CAIRN.CLUSTER SHARDS 5");
    loop {
        let is_moving = layout(first)["is_moving"] == true;
        for address in cluster.addresses() {
            let now = query_results(address);
            // Scores count a key twice while a migration has it in two shards.
            assert_eq!((&now[0], &now[2..]), (&wanted[0], &wanted[2..]));
            assert_eq!(count(address), DOCUMENTS);
        }
        if !is_moving {
            break;
        }
    }
    await_sharded(first, 5, TIMEOUT);
    let leader = cluster.leader();
    cluster.kill9(leader);
    for address in cluster.addresses() {
        assert!(
            eventually(TIMEOUT, || query_results(address) == wanted),
            "{:?}",
            query_results(address)
        );
        let finds_one = || {
            let mut conn = open(address, TIMEOUT).expect("it listens");
            let replies = conn.call_all(&["SELECT 3", "FT.SEARCH notes * LIMIT 0 0"].map(words));
            replies.is_ok_and(|replies| {
                !replies[1].is_error() && replies[1].items()[0].int() == Some(1)
            })
        };
        assert!(eventually(TIMEOUT, finds_one));
    }
    let left = cluster.addresses()[0];
    let mut conn = open(left, TIMEOUT).expect("it listens");
    assert_eq!(call(&mut conn, CREATE).text(), "ERR Index already exists");
    let in_script =
        conn.call(&["EVAL", "return redis.call('FT.SEARCH', 'notes', '*')", "1", "note:1"]);
    assert!(
        in_script.expect("answered").is_error(),
        "a script sees one shard, which is not the whole truth"
    );
    assert_eq!(call(&mut conn, "FT.DROPINDEX notes DD").text(), "OK");
    assert_eq!(call(&mut conn, "DBSIZE").int(), Some(0));
    assert!(call(&mut conn, "FT.DROPINDEX notes").text().contains("no such index"));
}

// Promise: reference/search.md#multiple-shards
#[test]
#[ignore = "slow"]
fn indexes_can_be_created_altered_and_dropped_during_migration() {
    let (_scratch, node) = standalone_node();
    let (address, mut conn) = (node.address(), open(node.address(), TIMEOUT).expect("it listens"));
    let (create, alter) = ("FT.CREATE i SCHEMA t TAG", "FT.ALTER i SCHEMA ADD u TAG");
    (0..200).for_each(|n| drop(call(&mut conn, &format!("HSET k{n} t red u blue"))));
    assert_eq!(call(&mut conn, create).text(), "OK");
    // Reshard twice. In the second resharding, each new shard receives keys from several shards.
    for shards in [3, 5] {
        let reply = call(&mut conn, &format!("CAIRN.CLUSTER SHARDS {shards}"));
        assert!(!reply.is_error(), "{reply:?}");
        let is_sharded = || {
            let layout = layout(address);
            layout["is_moving"] == false && layout["shards"][shards]["slots"][0].is_array()
        };
        assert!(eventually(TIMEOUT, || {
            let was_spread = is_sharded();
            assert_eq!(call(&mut conn, "FT.DROPINDEX i").text(), "OK");
            assert!(call(&mut conn, "FT._LIST").items().is_empty());
            assert!(call(&mut conn, alter).text().contains("no such index"));
            for command in [create, alter] {
                assert_eq!(call(&mut conn, command).text(), "OK", "{command}");
            }
            was_spread
        }));
        let found = || ask(address, "FT.SEARCH i @u:{blue} LIMIT 0 0").items()[0].int();
        assert!(eventually(TIMEOUT, || found() == Some(200)), "{:?}", found());
    }
}

// Promise: reference/search.md#cursors
#[test]
#[ignore = "slow"]
fn a_cursor_is_point_in_time_and_private_to_its_user() {
    let (_scratch, node) = standalone_node();
    fill(node.address());
    let (mut conn, mut other) = (node.connect(), node.connect());
    call(&mut other, "ACL SETUSER other on nopass allkeys +@all");
    call(&mut other, "AUTH other x");
    let aggregate = "FT.AGGREGATE notes * LOAD 1 @__key WITHCURSOR COUNT 70";
    let (mut page, mut keys, mut pages) = (call(&mut conn, aggregate), BTreeSet::new(), 1);
    let id = page.items()[1].int().expect("a cursor");
    let read = format!("FT.CURSOR READ notes {id}");
    assert!(call(&mut other, &read).text().contains("Cursor not found"));
    call(&mut conn, "DEL note:299");
    loop {
        keys.extend(page.items()[0].items()[1..].iter().map(|row| row.items()[1].text()));
        if page.items()[1].int() == Some(0) {
            break;
        }
        (page, pages) = (call(&mut node.connect(), &read), pages + 1);
    }
    assert_eq!((keys.len() as i64, pages), (DOCUMENTS, 5));
    assert!(call(&mut conn, &read).text().contains("Cursor not found"));
    for (options, end) in [("", "FT.CURSOR DEL notes"), (" MAXIDLE 1", "PING")] {
        let id =
            call(&mut conn, &format!("{aggregate}{options}")).items()[1].int().expect("a cursor");
        std::thread::sleep(Duration::from_millis(5));
        assert!(!call(&mut conn, &format!("{end} {id}")).is_error());
        assert!(call(&mut conn, &format!("FT.CURSOR READ notes {id}")).is_error());
    }
}

// Promise: reference/search.md#permissions
#[test]
#[ignore = "slow"]
fn an_index_is_for_users_who_may_read_all_its_prefixes() {
    let (_scratch, node) = standalone_node();
    fill(node.address());
    let others =
        ["FT.INFO notes", "FT.PROFILE notes SEARCH QUERY *", "FT.HYBRID notes SEARCH * VSIM @v zz"];
    for (rules, may) in [
        (&["%R~note:*"][..], true),
        (&["~other:*", "(~no* +@search)"], true),
        (&["~note:1*"], false),
        (&["%W~note:*"], false),
        (&["~other:*", "(~note:* +get)"], false),
    ] {
        let mut conn = node.connect();
        let user = [&["ACL", "SETUSER", "u", "reset", "on", "nopass", "+@all"], rules].concat();
        assert_eq!(conn.call(&user).expect("answered").text(), "OK");
        call(&mut conn, "AUTH u x");
        for question in QUERIES.iter().chain(&others) {
            let reply = call(&mut conn, question);
            let is_denied = reply.is_error() && reply.text().starts_with("NOPERM");
            assert_eq!(
                (reply.is_error(), is_denied),
                (!may, !may),
                "{rules:?} {question}: {reply:?}"
            );
        }
        assert!(call(&mut conn, "FT.DROPINDEX notes DD").text().starts_with("NOPERM"));
        call(&mut conn, "MULTI");
        assert!(call(&mut conn, QUERIES[0]).text().starts_with("NOPERM"));
    }
}

#[test]
#[ignore = "slow"]
fn a_new_index_covers_existing_keys_and_dd_deletes_them() {
    let (_scratch, node) = standalone_node();
    let mut conn = node.connect();
    let set = |n| words(&format!("HSET k{n} n {n}"));
    for (numbers, after) in [(0..20, "FT.CREATE i SCHEMA n NUMERIC"), (20..25_000, "PING")] {
        let end = numbers.end;
        send_pipelined(
            node.address(),
            numbers.map(|n| set(n).into_iter().map(String::into_bytes).collect()),
        )
        .expect("taken");
        call(&mut conn, after);
        assert_eq!(call(&mut conn, "FT.SEARCH i * LIMIT 0 0").items()[0].int(), Some(end));
    }
    assert_eq!(call(&mut conn, "FT.DROPINDEX i DD").text(), "OK");
    assert_eq!(call(&mut conn, "DBSIZE").int(), Some(0));
}

#[test]
#[ignore = "slow"]
fn a_small_node_takes_pipelines_of_indexed_documents_until_it_is_full() {
    let scratch = Scratch::new(Medium::Memory);
    let node = NodeOptions::new(scratch.path()).set("memory", "64mb").start();
    let (mut conn, mut taken) = (node.connect(), 0);
    call(&mut conn, CREATE);
    let rest = "x".repeat(20_000);
    let refusal = (0..1000).find_map(|round| {
        let write = |n: u64| {
            let text: Vec<String> =
                (0..100).map(|word| format!("w{}", (n * 31 + word * 977) % 5000)).collect();
            words(&format!(
                r#"JSON.SET note:{n} $ {{"n":{n},"text":"{}","v":[1,2],"rest":"{rest}"}}"#,
                text.join("~")
            ))
        };
        let writes: Vec<_> = (round * 50..round * 50 + 50).map(write).collect();
        let replies = conn.call_all(&writes).expect("answered");
        taken += replies.iter().filter(|reply| !reply.is_error()).count() as i64;
        replies.into_iter().find(Reply::is_error)
    });
    assert!(refusal.expect("it gets full").text().starts_with("OOM"));
    let used = node.number("used_memory");
    assert!(used > 40 << 20, "refused at {used} bytes");
    assert_eq!(count(node.address()), taken);
    assert_eq!(call(&mut conn, "DEL note:0 note:1").int(), Some(2));
    assert_eq!(count(node.address()), taken - 2);
}

#[test]
fn the_client_library_finds_documents_by_their_vectors() {
    let (_scratch, node) = standalone_node();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let told: Result<_, Error> = runtime.expect("a runtime").block_on(async {
        let client = Client::open(Options::new(node.address().to_string())).await?;
        let kind = ["VECTOR", "FLAT", "6", "TYPE", "UINT8", "DIM", "2", "DISTANCE_METRIC", "L2"];
        let field = SearchField { path: b"$.v", name: Some(b"v"), kind: &kind };
        client.ft_create("notes", IndexOn::Json, &[b"note:"], &[field]).await?;
        (1..4).for_each(|n| drop(ask(node.address(), &note(n))));
        let options = SearchOptions {
            fields: Some(&[b"d"]),
            params: &[(b"v", &[2, 3])],
            ..SearchOptions::default()
        };
        client.ft_search("notes", "*=>[KNN 1 @v $v AS d]", options).await
    });
    let wanted = (b"note:2".to_vec(), vec![(b"d".to_vec(), b"9".to_vec())]);
    assert_eq!(told.expect("the node answers").documents, [wanted]);
}

#[test]
fn vector_sets_and_suggestions_move_to_other_shards() -> Result<(), Error> {
    let (_scratch, node) = standalone_node();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let (client, keys) =
            (Client::open(Options::new(node.address().to_string())).await?, ["a", "b", "c"]);
        for key in keys {
            let options = VAddOptions { attributes: Some(r#"{"n":1}"#), ..VAddOptions::default() };
            assert!(client.vadd(key, "east", &[2.0, 0.0], options).await?);
            assert!(client.vadd(key, "north", &[0.0, 2.0], VAddOptions::default()).await?);
            ask(node.address(), &format!("FT.SUGADD words{{{key}}} tea 1"));
        }
        ask(node.address(), "CAIRN.CLUSTER SHARDS 2");
        assert!(eventually(TIMEOUT, || {
            let layout = layout(node.address());
            layout["is_moving"] == false && layout["shards"][2]["slots"][0].is_array()
        }));
        for key in keys {
            let options = VSimOptions { filter: Some(".n == 1"), ..VSimOptions::default() };
            assert_eq!(
                client.vsim(key, Like::Vector(&[0.0, 1.0]), options).await?,
                [(b"east".to_vec(), 0.5)]
            );
            assert_eq!(client.vemb(key, "east").await?, Some(vec![2.0, 0.0]));
            assert_eq!(client.vrange(key, Some(b"east"), 5).await?, [b"north"]);
            assert!(client.vrem(key, "east").await? && client.vinfo(key).await?.is_some());
            assert_eq!(
                ask(node.address(), &format!("FT.SUGGET words{{{key}}} t")).items()[0].text(),
                "tea"
            );
        }
        Ok(())
    })
}
