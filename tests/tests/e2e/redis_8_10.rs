//! The commands added in Redis 8.10, checked against its documentation.

use std::time::Duration;

use cairn_client::commands::lists::{End, MoveOptions};
use cairn_client::commands::streams::{Consumer, ReadCaps};
use cairn_client::{Client, Error};
use cairn_tests::cluster::{Cluster, blocked, call_ok};
use cairn_tests::node::standalone_node;
use cairn_tests::process::eventually;
use cairn_tests::resp::{Conn, Reply};
use cairn_tests::scratch::{Medium, Scratch};

const TIMEOUT: Duration = Duration::from_secs(30);

fn words(command: &str) -> Vec<&str> {
    command.split(' ').collect()
}

fn flat(reply: &Reply) -> String {
    match reply {
        Reply::List(_, Some(parts)) => parts.iter().map(flat).collect::<Vec<_>>().join(" "),
        Reply::List(_, None) => "null".to_owned(),
        reply => reply.int().map_or_else(|| reply.text(), |number| number.to_string()),
    }
}

fn ask(conn: &mut Conn, command: &str) -> String {
    flat(&conn.call(&words(command)).expect("answered"))
}

#[track_caller]
fn check(conn: &mut Conn, rows: &[(&str, &str)]) {
    for (command, wanted) in rows {
        assert_eq!(ask(conn, command), *wanted, "{command}");
    }
}

#[test]
fn elements_move_in_the_order_that_is_asked_for() {
    let (_scratch, node) = standalone_node();
    let conn = &mut node.connect();
    // Large elements are stored in a tree.
    for len in [1, 9000] {
        let long = |text: &str| {
            words(text).iter().map(|word| word.repeat(len)).collect::<Vec<_>>().join(" ")
        };
        for (how, moved, there) in [
            ("b LEFT RIGHT", "1", "x 1"),
            ("b LEFT LEFT COUNT 2 OBO", "2 1", "2 1 x"),
            ("b LEFT LEFT COUNT 2 BULK", "1 2", "1 2 x"),
            ("b LEFT RIGHT EXACTLY 2 OBO", "1 2", "x 1 2"),
            ("b RIGHT LEFT count 9 bulk", "1 2 3", "1 2 3 x"),
            ("b RIGHT RIGHT COUNT 2 OBO", "3 2", "x 3 2"),
            ("b RIGHT RIGHT COUNT 2 BULK", "2 3", "x 2 3"),
            ("a LEFT LEFT EXACTLY 2 OBO", "2 1", "2 1 3"),
            ("a LEFT RIGHT COUNT 2 BULK", "1 2", "3 1 2"),
            ("a RIGHT RIGHT COUNT 9 OBO", "3 2 1", "3 2 1"),
        ] {
            check(
                conn,
                &[
                    ("FLUSHDB", "OK"),
                    (&format!("RPUSH a {}", long("1 2 3")), "3"),
                    (&format!("RPUSH b {}", long("x")), "1"),
                    (&format!("LMOVEM a {how}"), &long(moved)),
                    (&format!("LRANGE {} 0 -1", &how[..1]), &long(there)),
                    ("EVAL return(redis.call('llen','a')+redis.call('llen','b')) 0", "4"),
                ],
            );
        }
    }
    check(
        conn,
        &[
            ("LMOVEM a b LEFT LEFT EXACTLY 4 OBO", "null"),
            ("LMOVEM none b LEFT LEFT", "null"),
            ("BLMOVEM a b LEFT LEFT 0.01 EXACTLY 4 OBO", "null"),
            ("BLMOVEM none b LEFT LEFT 0 COUNT 0 OBO", "ERR count should be greater than 0"),
            ("LMOVEM a b LEFT LEFT COUNT 2", "ERR syntax error"),
            ("SET s v", "OK"),
        ],
    );
    assert!(ask(conn, "LMOVEM a s LEFT LEFT COUNT 2 OBO").starts_with("WRONGTYPE"));
    check(conn, &[("LLEN a", "3")]);
}

#[test]
#[ignore = "slow"]
fn followers_move_and_deliver_what_their_leader_does() {
    let scratch = Scratch::new(Medium::Memory);
    let cluster = Cluster::start(scratch.path());
    let leader = cluster.node(cluster.leader());
    assert!(eventually(TIMEOUT, || leader.info("engine_switched") == "1"));
    let follower = cluster.addresses()[(cluster.leader() + 1) % 3];
    let wait = |command| blocked(TIMEOUT, follower, &words(command));
    let got = |mut conn: Conn| flat(&conn.receive().expect("answered"));
    let conn = &mut leader.connect();

    // A client blocked on more elements than the list has keeps its place in the queue, but does
    // not block others.
    let (three, one) = (wait("BLMOVEM a b LEFT RIGHT 0 EXACTLY 3 BULK"), wait("BLPOP a 0"));
    check(conn, &[("RPUSH a 0", "1")]);
    assert_eq!(got(one), "a 0");
    let next = wait("BLMOVEM b c LEFT LEFT 0 COUNT 9 OBO");
    check(conn, &[("RPUSH a 1 2", "2")]);
    let before = leader.number("master_repl_offset");
    std::thread::sleep(Duration::from_millis(300));
    assert!(leader.number("master_repl_offset") < before + 8, "it is tried again and again");
    check(conn, &[("LINSERT a AFTER 2 3", "3")]);
    assert_eq!([three, next].map(got), ["1 2 3", "3 2 1"]);

    let reader = wait("XREAD MAXCOUNT 1 BLOCK 0 STREAMS s $");
    for key in ["s", "t"] {
        (1..=3).for_each(|id| drop(call_ok(follower, &words(&format!("XADD {key} {id} f v")))));
        call_ok(follower, &["XGROUP", "CREATE", key, "g", "0"]);
    }
    assert_eq!(got(reader), "s 1-0 f v");
    // Each entry has 31 bytes.
    for (command, wanted) in [
        ("XREAD COUNT 2 MAXCOUNT 3 STREAMS s t 0 0", "s 1-0 2-0 t 1-0"),
        ("XREAD MAXSIZE 1 STREAMS s t 0 0", "s 1-0"),
        ("XREAD MAXSIZE 62 STREAMS s t 1 0", "s 2-0 3-0"),
        ("XREAD MAXSIZE 63 STREAMS s t 1 0", "s 2-0 3-0 t 1-0"),
        ("XREAD MAXSIZE 0 STREAMS s 0", "ERR MAXSIZE must be a positive integer"),
        (
            "XREAD COUNT 2 MAXCOUNT 1 STREAMS s 0",
            "ERR MAXCOUNT must be greater than or equal to COUNT",
        ),
        ("XREADGROUP GROUP g c MAXSIZE 62 STREAMS s t > >", "s 1-0 2-0"),
        ("XREADGROUP GROUP g c MAXCOUNT 2 STREAMS s t > >", "s 3-0 t 1-0"),
        ("XREADGROUP GROUP g c MAXCOUNT 2 STREAMS t s 0 0", "t 1-0 s 1-0"),
    ] {
        assert_eq!(ask(conn, command).replace(" f v", ""), wanted, "{command}");
    }
    ask(conn, "XREADGROUP GROUP g d CLAIM 0 MAXSIZE 31 STREAMS t s > >");
    check(conn, &[("XPENDING t g", "1 1-0 1-0 d 1"), ("XPENDING s g", "3 1-0 3-0 c 3")]);
    cluster.assert_equal();
}

#[tokio::test]
async fn the_rust_client_supports_the_new_commands() -> Result<(), Error> {
    let (_scratch, node) = standalone_node();
    check(
        &mut node.connect(),
        &[
            ("SADD x a b c", "3"),
            ("SADD y c d e", "3"),
            ("SUNIONCARD 2 x y APPROX LIMIT 4", "4"),
            ("SDIFFCARD 2 x y APPROX", "ERR syntax error"),
            ("RPUSH l 1 2 3", "3"),
            ("XADD s 1 f v", "1-0"),
            ("XADD s 2 f v", "2-0"),
            ("XGROUP CREATE s g 0", "OK"),
            ("FT.CREATE i SCHEMA f TAG", "OK"),
            ("FT.ALIASLIST i", ""),
            ("FT.ALIASADD p i", "OK"),
        ],
    );
    let client = Client::connect(&format!("redis://{}", node.address())).await?;
    for (limit, union, difference) in [(0, 5, 2), (1, 1, 1), (3, 3, 2)] {
        assert_eq!(client.sunion_card(["x", "none", "y"], limit).await?, union);
        assert_eq!(client.sdiff_card(["x", "none", "y"], limit).await?, difference);
    }
    let (how, end) = (MoveOptions { count: 2, exactly: true, keep_order: true }, End::Left);
    assert_eq!(client.blmove_many("l", "m", end, end, how, None).await?, [b"1", b"2"]);
    assert!(client.lmove_many("l", "m", end, end, how).await?.is_empty());
    let caps = ReadCaps { total_bytes: 1, ..ReadCaps::default() };
    assert_eq!(client.xread_capped(&[("s", "0")], caps).await?[0].1.len(), 1);
    let consumer = Consumer { group: "g", name: "c" };
    assert_eq!(client.xread_group_capped(consumer, &[("s", ">")], caps).await?[0].1.len(), 1);
    assert_eq!(client.ft_alias_list("i").await?, [b"p"]);
    assert!(client.ft_alias_list("none").await.is_err());
    Ok(())
}
