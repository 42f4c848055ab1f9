//! What the console shows of the applications and operators: error replies and the event log.

use std::time::Duration;

use cairn_needs::needs;
use cairn_tests::browser::Browser;
use cairn_tests::cluster::{Cluster, call_ok};
use cairn_tests::http::get;
use cairn_tests::node::Node;
use cairn_tests::process::eventually;
use cairn_tests::scratch::{Medium, Scratch};
use serde_json::Value;

use crate::console::{find, login, run, send, start};
use crate::http::assert_readable;

const TIMEOUT: Duration = Duration::from_secs(60);

fn api(node: &Node, path: &str, headers: &[&str]) -> Value {
    let answer = get(node.console(), &format!("/api/{path}"), headers).expect("an answer");
    serde_json::from_str(&answer.body).expect("JSON")
}

/// Returns these fields of each row, separated by spaces.
fn lines(rows: &Value, fields: &[&str]) -> Vec<String> {
    let text = |it: &Value| it.as_str().map_or_else(|| it.to_string(), str::to_owned);
    let line = |row: &Value| Vec::from_iter(fields.iter().map(|it| text(&row[it]))).join(" ");
    rows.as_array().into_iter().flatten().map(line).collect()
}

fn events(node: &Node) -> Vec<String> {
    lines(&api(node, "events", &[])["events"], &["kind", "user", "subject", "detail"])
}

/// Waits for an event whose kind, user, subject and detail begin with `wanted`.
#[track_caller]
pub fn await_event(node: &Node, wanted: &str) {
    let is_there = || events(node).iter().any(|it| it.starts_with(wanted));
    assert!(eventually(TIMEOUT, is_there), "{wanted}: {:#?}", events(node));
}

/// Waits until some node reports these errors, and returns that status.
#[track_caller]
fn await_errors(node: &Node, wanted: &str) -> Value {
    let mut status = Value::Null;
    let is_there = || {
        status = api(node, "status", &[]);
        let fields = ["command", "code", "client", "count"];
        let mut nodes = status["nodes"].as_array().into_iter().flatten();
        nodes.any(|it| lines(&it["report"]["errors"], &fields).iter().any(|it| it == wanted))
    };
    assert!(eventually(TIMEOUT, is_there), "{wanted}: {status}");
    status
}

fn fail(node: &Node, client: &str, line: &str, times: usize) {
    let mut conn = node.connect();
    conn.say(&format!("CLIENT SETNAME {client}"));
    (0..times).for_each(|_| assert!(conn.say(line).is_error(), "{line}"));
}

// Promise: operations/console.md#error-replies
#[test]
fn failing_clients_raise_an_alert_and_routine_errors_do_not() {
    let (_scratch, node) =
        start(&["SET jobs x", "XGROUP CREATE s g $ MKSTREAM", "ACL SETUSER viewer on >pw +info"]);
    let evalsha = format!("EVALSHA {} 0", "0".repeat(40));
    for line in [&evalsha, "XGROUP CREATE s g $", "CLUSTER SLOTS", "HELLO 4", "FT.INFO none"] {
        fail(&node, "library", line, 10);
    }
    fail(&node, "person", "INCR jobs", 1);
    let status = await_errors(&node, "incr ERR person 1");
    assert_eq!(lines(&status["problems"], &["what"]), [""; 0]);

    fail(&node, "worker", "LLEN jobs", 6);
    let status = await_errors(&node, "llen WRONGTYPE worker 6");
    assert!(status["problems"].to_string().contains("LLEN got WRONGTYPE 6 times"), "{status}");
    let seen = api(&node, "status", &[&login("viewer:pw")]).to_string();
    assert!(seen.contains("LLEN got WRONGTYPE") && !seen.contains("worker"), "{seen}");

    run(&node, "CONFIG RESETSTAT");
    assert!(eventually(TIMEOUT, || api(&node, "status", &[])["problems"][0].is_null()));
}

// Promise: operations/console.md#events
#[test]
fn changes_are_logged_with_their_user_and_without_secrets() {
    let (_scratch, node) = start(&[
        "ACL SETUSER ops on >sesame ~* +@all",
        "ACL SETUSER viewer on >sesame +info",
        "ACL SETUSER ada on >sesame ~* +@all home=ada",
    ]);
    let mut ops = node.connect();
    ops.say("AUTH ops sesame");
    assert!(ops.say("CONFIG SET timeout never").is_error());
    let token = ops.say("CAIRN.TENANT CREATE acme").items()[3].text();
    for line in [
        "CAIRN.IN shop SET cart 1",
        "CAIRN.IN shop FLUSHDB",
        "MULTI",
        "CONFIG SET timeout 500 requirepass sesame",
        "EXEC",
    ] {
        assert!(!ops.say(line).is_error(), "{line}");
    }
    assert!(!ops.call(&["CONFIG", "SET", "requirepass", ""]).expect("a reply").is_error());
    for wanted in [
        "user default ops ACL SETUSER ops on (redacted) ~* +@all",
        "user ops acme CAIRN.TENANT CREATE acme",
        "flushdb ops shop",
        "setting ops timeout requirepass CONFIG SET timeout 500 requirepass (redacted)",
    ] {
        await_event(&node, wanted);
    }
    let all = events(&node).join("\n");
    assert!(["sesame", &token, "never"].iter().all(|it| !all.contains(it)), "{all}");
    for user in ["viewer:sesame", "ada:sesame"] {
        assert!(api(&node, "events", &[&login(user)])["events"].is_null(), "{user}");
    }
    // While `default` is open, a caller who may not run INFO counts as that user.
    ops.say("CONFIG SET requirepass sesame");
    let tenant = login(&format!("acme:{token}"));
    assert_eq!(get(node.console(), "/api/events", &[&tenant]).expect("an answer").status, 401);
    assert_eq!(api(&node, "events", &[&login("ops:sesame")])["events"][0]["kind"], "setting");
}

// Promise: operations/console.md#events
#[test]
fn a_change_and_its_event_are_one_log_entry() {
    let (_scratch, node) = start(&["ACL SETUSER ada on"]);
    for (command, wanted) in [
        ("ACL SETUSER bob on", "user default bob"),
        ("ACL DELUSER ada", "user default ada ACL DELUSER"),
        ("CAIRN.CLUSTER SHARDS 1", "cluster default  CAIRN.CLUSTER SHARDS 1"),
    ] {
        let index = || node.info("raft_applied_index").parse::<u64>().expect("an index");
        let (before, mut conn) = (index(), node.connect());
        assert!(!conn.say(command).is_error());
        assert_eq!(events(&node).iter().filter(|it| it.starts_with(wanted)).count(), 1, "{wanted}");
        assert_eq!(index() - before, 1, "{command}");
    }
}

// Promise: operations/console.md#events
#[test]
#[ignore = "slow"]
fn any_node_shows_forwarded_errors_elections_members_and_resharding() {
    let scratch = Scratch::new(Medium::Memory);
    let mut cluster = Cluster::plan(scratch.path());
    cluster.set("http-port", "0");
    let mut cluster = cluster.started();
    let leader = cluster.leader();
    let (next, last) = ((leader + 1) % 3, (leader + 2) % 3);
    let addresses = cluster.addresses();
    call_ok(addresses[leader], &["SET", "jobs", "x"]);
    // Neither node has enough failures for an alert.
    fail(cluster.node(next), "near", "LPUSH jobs a", 3);
    fail(cluster.node(last), "far", "LPUSH jobs a", 4);
    await_errors(cluster.node(leader), "lpush WRONGTYPE far 4");
    let is_alerted =
        || api(cluster.node(leader), "status", &[]).to_string().contains("WRONGTYPE 7 times");
    assert!(eventually(TIMEOUT, is_alerted));

    cluster.make_leader(next);
    await_event(cluster.node(last), &format!("election  {} leads shard 0", addresses[next]));
    await_event(cluster.node(last), "cluster default  FAILOVER TO");
    let is_accepted = |node: &Node, line: &str| !node.connect().say(line).is_error();
    cluster.kill9(last);
    let remove = format!("CAIRN.RAFT REMOVE {}", addresses[last]);
    let node = cluster.node(next);
    assert!(
        eventually(TIMEOUT, || is_accepted(node, &remove)),
        "{:?}",
        node.connect().say(&remove)
    );
    await_event(node, &format!("leave  {}", addresses[last]));
    assert!(eventually(TIMEOUT, || is_accepted(node, "CAIRN.CLUSTER SHARDS 2")));
    await_event(node, "cluster default  CAIRN.CLUSTER SHARDS 2");
    await_event(node, "reshard   complete; shards: 2; sharded databases: 0");
    let joins = events(node).into_iter().filter(|it| it.starts_with("join"));
    assert_eq!(joins.count(), 3, "a new coordinator repeats none");
}

// Promise: operations/console.md#permissions
#[test]
fn cairns_own_commands_stay_out_of_the_slow_log() {
    let (_scratch, node) = start(&["CONFIG SET slowlog-log-slower-than 0"]);
    run(&node, "CAIRN.CLUSTER STATUS");
    assert_eq!(send(node.console(), &["X-Cairn-Console: page"], "TYPE browsed").status, 200);
    assert_eq!(send(node.console(), &[], "TYPE typed").status, 200);
    let log = run(&node, "SLOWLOG GET -1");
    let words = log.items().iter().flat_map(|entry| entry.items()[3].items());
    let words = Vec::from_iter(words.map(|word| word.text()));
    let has = |word: &str| words.iter().any(|it| it == word);
    assert_eq!(["STATUS", "browsed", "typed"].map(has), [false, false, true], "{words:?}");
}

#[needs(chromium)]
#[test]
#[ignore = "slow"]
fn a_browser_shows_errors_events_and_the_applications_keys() {
    let (scratch, node) = start(&[
        "CAIRN.IN shop MSET cairn:thread:{t} 1 jobs x",
        "CAIRN.IN ada SET plan A",
        "CAIRN.IN ada FLUSHDB",
        "ACL SETUSER <img> on >pw",
        "SET jobs x",
    ]);
    await_event(&node, "user default <img>");
    let browser = &mut Browser::start(&scratch.path().join("browser"));
    browser.open(&format!("http://{}/#/events", node.console()));
    find(browser, "#events td", "ACL SETUSER <img> on (redacted)");
    find(browser, "#events td", "had 1 key");
    assert_readable(browser, "events");

    fail(&node, "library", "CLUSTER SLOTS", 1);
    fail(&node, "<img>worker", "LPUSH jobs a", 9);
    browser.evaluate("location.hash = '/cluster'");
    find(browser, "#problems", "LPUSH got WRONGTYPE");
    find(browser, "#verdict", "1 warning");
    browser.evaluate("location.hash = '/commands'");
    find(browser, "#errors td", "<img>worker");
    assert_readable(browser, "errors");
    browser.evaluate("location.hash = '/memory'");
    find(browser, "#holders td", "shop");

    browser.evaluate("location.hash = '/keys?db=shop'");
    find(browser, "#keys .row", "jobs");
    assert_eq!(browser.evaluate("document.querySelectorAll('#keys .row').length"), 1);
    assert_readable(browser, "own-keys");
    let link = find(browser, "#keys a:not([hidden])", "own keys");
    browser.evaluate(&format!("{link}.click()"));
    find(browser, "#keys .row", "cairn:thread:{t}");
    assert_eq!(browser.complaints, [""; 0]);
}
